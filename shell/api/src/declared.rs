//! The steps that the routes for groups and streams share.

use super::change::describe_errors;
use super::owner::Owner;
use super::plans::owned_by_plan;
use super::wire::{Caller, Part, json_response, page_of};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::resources::declared::{self, Declaration};
use mast_admin::resources::plans::copies::is_of_plan;
use mast_admin::state::Stored;
use mast_base::model::problem::Problem;
use mast_config::given::Settings;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredSettings {
    /// The keys of the section in the configuration file. `null` restores a key's default.
    pub settings: BTreeMap<String, Value>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct DeclarationView {
    name: String,
    /// `file`: the configuration sets it. `plan`: the tenant's plan does. `store`: this API does.
    pub owner: Owner,
    /// All keys, including those that have their default.
    pub settings: BTreeMap<String, Value>,
    pub revision: u64,
}

impl DeclarationView {
    pub fn of<T: Declaration>(caller: &Caller, stored: &Stored<T>) -> DeclarationView {
        let mut name = stored.value.name();
        let owner = if T::is_of_file(&caller.admin.control.config(), &name) {
            Owner::File
        } else if is_of_plan::<T>(&caller.admin.state(), &name[0], &name[1]) {
            Owner::Plan
        } else {
            Owner::Store
        };
        DeclarationView {
            name: name.pop().unwrap_or_default(),
            owner,
            settings: stored.value.settings(),
            revision: stored.revision,
        }
    }
}

pub(super) fn find<T: Declaration>(caller: &Caller, tenant: &str, name: &str) -> Result<Stored<T>, Problem> {
    caller.tenant(tenant)?;
    caller.admin.state().get::<T>(&[tenant, name]).cloned().ok_or_else(|| Problem::missing(T::KIND))
}

/// Responds with a page of a tenant's groups or streams.
pub(super) fn list<T: Declaration, V: Serialize>(
    caller: &Caller,
    tenant: &str,
    part: &Part,
    view: impl Fn(&Stored<T>) -> V,
) -> Result<Response, Problem> {
    caller.tenant(tenant)?;
    let all = Vec::from_iter(caller.admin.state().of_tenant::<T>(tenant).cloned());
    let views = all.iter().map(|stored| (stored.value.own_name().to_owned(), view(stored)));
    Ok(json_response(200, &page_of(views, part)?))
}

pub(super) fn may_change<T: Declaration>(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    let (kind, control) = (T::KIND, &caller.admin.control);
    if T::is_of_file(&control.config(), &[tenant.to_owned(), name.to_owned()]) {
        let (key, file) = (format!("[tenant.{tenant}.{kind}.{name}]"), control.file_for(caller.reader()));
        return Err(Problem::of_file(&format!("this {kind}"), &key, file.as_deref()));
    }
    if is_of_plan::<T>(&caller.admin.state(), tenant, name) {
        return Err(owned_by_plan(&format!("this {kind}")));
    }
    Ok(())
}

pub(super) fn parse<T: Declaration>(tenant: &str, name: &str, settings: &Settings) -> Result<T, Problem> {
    T::parse(tenant, name, settings).map_err(|errors| {
        let (key, what) = describe_errors(&errors, &format!("tenant.{tenant}.{}.{name}.", T::KIND));
        let field = T::KEYS.iter().map(|known| known.name).chain(["name"]).find(|known| *known == key);
        Problem {
            field,
            ..Problem::invalid(what, "correct the settings; docs/configuration.md describes them")
        }
    })
}

/// Creates or replaces an object. With `merge`, it must exist, and the keys that the request omits stay.
pub(super) async fn write<T: Declaration>(
    caller: Caller,
    (tenant, name): (String, String),
    change: DeclaredSettings,
    merge: bool,
) -> Result<(Caller, Stored<T>), Problem> {
    caller.tenant(&tenant)?;
    let stored = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        may_change::<T>(&caller, &tenant, &name)?;
        let former = admin.state().get::<T>(&[&tenant, &name]).cloned();
        caller.check_match(former.as_ref().map_or(0, |former| former.revision))?;
        let mut settings = match &former {
            Some(former) if merge => former.value.settings(),
            None if merge => return Err(Problem::missing(T::KIND)),
            _ => Settings::new(),
        };
        settings.extend(change.settings);
        settings.retain(|_, value| !value.is_null());
        let (value, revision) =
            declared::store(&admin, &caller.who, parse::<T>(&tenant, &name, &settings)?).await?;
        Ok((caller, Stored { value, revision }, former.is_none()))
    });
    let (caller, stored, is_new) = stored.await?;
    declared::start_or_undo(&caller.admin, stored.value.clone(), is_new).await?;
    Ok((caller, stored))
}

pub(super) async fn delete<T: Declaration>(
    caller: Caller,
    (tenant, name): (String, String),
) -> Result<Response, Problem> {
    let (id, own) = (caller.tenant(&tenant)?, name.clone());
    may_change::<T>(&caller, &tenant, &name)?;
    let stop = move |admin: Arc<Admin>| async move { T::stop(&admin, id, &own).await };
    caller.delete::<T, _>(T::KIND, &[&tenant, &name], |_, _| Ok(()), stop).await
}
