//! Routes that show the users and rules that come from files. Only a global caller sees paths, and the files of the node.

use super::Routes;
use super::overview::TenantQuery;
use super::users::UserQuery;
use super::wire::{Caller, Names, Page, Params, Part, json_response, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::objects::rules::RuleSpec;
use mast_base::model::problem::Problem;
use mast_base::user_file::Limit;
use mast_config::kind::Switch;
use mast_config::rules::RuleKeys;
use mast_config::{Config, Listener};
use mast_core::activity::contains;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
pub struct FileUser {
    pub name: String,
    /// `tenant`, `node`, or `listener NAME`.
    pub source: String,
    pub file: Option<String>,
    /// The password would be cheap to guess from its hash.
    #[serde(default)]
    pub weak_hash: bool,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ConfiguredRules {
    /// The `[[rule]]` tables of the tenant or of the node, in evaluation order.
    pub rules: Vec<RuleSpec>,
    pub acl_files: Vec<AclText>,
    /// `allow` or `deny`: the outcome if there are rules, none matches, and no ACL file applies.
    #[schema(value_type = String, required)]
    pub default_access: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct AclText {
    /// `tenant`, `node`, or `listener NAME`.
    pub source: String,
    pub file: Option<String>,
    /// The file as it is now, even if it has not been reloaded. Null if it is unreadable or above 1 MiB.
    pub text: Option<String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_file_users)).routes(routes!(read_configured_rules))
}

fn shown_path(caller: &Caller, path: &Path) -> Option<String> {
    caller.tenant.is_none().then(|| path.display().to_string())
}

/// The listeners whose clients belong to a tenant, unless their credentials name another.
fn listeners_of<'a>(config: &'a Config, tenant: &'a str) -> impl Iterator<Item = &'a Listener> {
    config.listeners.iter().filter(move |listener| {
        listener.tenant.as_deref().or(config.default_tenant.as_deref()) == Some(tenant)
    })
}

/// Lists the users of the password files that apply to a tenant.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/file-users", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), UserQuery),
    responses((status = 200, body = Page<FileUser>), (status = "4XX", body = Problem)))]
async fn list_file_users(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<UserQuery>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let requester = caller.requester();
    let list = move || {
        let (config, auth, search) =
            (caller.admin.control.config(), &caller.admin.control.auth, query.search.unwrap_or_default());
        let (common, mut files) = (auth.passwords().map(|verifier| verifier.logins()), Vec::new());
        let own = config.tenant_sections.get(&tenant).and_then(|section| section.password_file.as_ref());
        files.extend(
            own.zip(common.clone()).map(|(path, logins)| ("tenant".to_owned(), path, logins, Some(&*tenant))),
        );
        for listener in listeners_of(&config, &tenant).filter(|_| caller.tenant.is_none()) {
            let (source, path, logins) = match &listener.password_file {
                Some(path) => {
                    (format!("listener {}", listener.name), Some(path), auth.logins_at(&listener.name))
                }
                None => {
                    ("node".to_owned(), config.auth.password_file.as_ref(), common.as_ref().map(Arc::clone))
                }
            };
            files.extend(path.zip(logins).map(|(path, logins)| (source, path, logins, None)));
        }
        let mut users = BTreeMap::new();
        for (source, path, logins, owner) in &files {
            for (_, file) in logins.files().filter(|(of, _)| of == owner) {
                for name in file.users().filter(|name| contains(name, &search)) {
                    let weak_hash = file.find(name).is_some_and(|hash| hash.is_weak());
                    users.insert(format!("{name}\n{source}"), (name, source, path, weak_hash));
                }
            }
        }
        let Page { items, total, next } =
            page_of(users.into_iter(), &Part { limit: query.limit, after: query.after })?;
        let view = |(name, source, path, weak_hash): (&str, &String, &&PathBuf, bool)| FileUser {
            name: name.to_owned(),
            source: source.clone(),
            file: shown_path(&caller, path),
            weak_hash,
        };
        Ok(json_response(
            200,
            &Page::<FileUser> { items: items.into_iter().map(view).collect(), total, next },
        ))
    };
    requester.compute(list).await
}

fn spec_of(keys: &RuleKeys) -> Option<RuleSpec> {
    let RuleKeys {
        name,
        effect,
        action,
        topics,
        tenants,
        users,
        client_ids,
        groups,
        sources,
        attributes,
        qos,
        retain,
    } = keys;
    let spec = json!({
        "name": name, "effect": effect.as_str(), "action": action.as_str(), "topics": topics, "tenants": tenants,
        "users": users, "client_ids": client_ids, "groups": groups, "sources": sources,
        "attributes": BTreeMap::from_iter(attributes.iter().filter_map(|text| text.split_once('='))),
        "qos": Vec::from_iter(qos.iter().filter_map(|level| level.parse::<u8>().ok())),
        "retain": (*retain != Switch::Auto).then_some(*retain == Switch::On),
    });
    serde_json::from_value(spec).ok()
}

/// Shows the rules and ACL files that the configuration gives a tenant, or without one the node.
#[utoipa::path(get, path = "/api/v1/configured-rules", tag = "rules",
    params(TenantQuery),
    responses((status = 200, body = ConfiguredRules), (status = "4XX", body = Problem)))]
async fn read_configured_rules(
    caller: Caller,
    Params(query): Params<TenantQuery>,
) -> Result<Response, Problem> {
    let (tenant, requester) = (query.resolve(&caller)?, caller.requester());
    let read = move || {
        let config = caller.admin.control.config();
        let own = tenant.as_ref().and_then(|tenant| config.tenant_sections.get(tenant)?.acl_file.as_ref());
        let mut files = Vec::from_iter(own.map(|path| ("tenant".to_owned(), path)));
        if caller.tenant.is_none() {
            files.extend(
                config.auth.acl_file.as_ref().filter(|_| own.is_none()).map(|path| ("node".to_owned(), path)),
            );
            let listeners = config.listeners.iter().filter(|listener| {
                tenant
                    .as_deref()
                    .is_none_or(|tenant| listeners_of(&config, tenant).any(|own| own.name == listener.name))
            });
            files.extend(listeners.filter_map(|listener| {
                Some((format!("listener {}", listener.name), listener.acl_file.as_ref()?))
            }));
        }
        let acl_files = files.into_iter().map(|(source, path)| AclText {
            source,
            file: shown_path(&caller, path),
            text: Limit::mebibytes(1).read_text(path).ok(),
        });
        let rules = config.rule_keys.get(&tenant).into_iter().flatten().filter_map(spec_of);
        Ok(json_response(
            200,
            &ConfiguredRules {
                rules: rules.collect(),
                acl_files: acl_files.collect(),
                default_access: Some(config.auth.default_access.as_str().to_owned()),
            },
        ))
    };
    requester.compute(read).await
}
