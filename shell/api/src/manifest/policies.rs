//! Tenants, limits, rules and bans as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted, commit, spec_of, typed};
use super::format::{RULES, Resource, Spec, ban_name};
use crate::wire::{Body, Caller, Names, check_description};
use crate::{bans, limits, tenants};
use mast_admin::node::removed_tenants;
use mast_admin::objects::bans::BanObject;
use mast_admin::objects::plans::AssignmentObject;
use mast_admin::objects::rules::{self, NODE, RuleSpec, RulesObject};
use mast_admin::resources::plans::{self, Joining};
use mast_admin::resources::rules::check_replacement;
use mast_admin::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::model::records::{LimitObject, TenantObject};
use mast_base::timestamp::rfc3339;
use mast_config::kind::{Kind, Raw, Value as Setting};
use mast_config::tenant_limits::own_keys;
use mast_core::time::Wall;
use mast_net::auth::permissions::Reader;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

pub(super) fn time_of(text: Option<String>) -> Result<Option<u64>, Mistakes> {
    let Some(text) = text else { return Ok(None) };
    mast_config::bans::expiry(&text).map(|time| Some(time.0)).map_err(|problem| Mistakes::at("", problem))
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct TenantKeys {
    /// In the file of a tenant or a plan.
    description: String,
}

impl Declarable for TenantObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        spec_of(&TenantKeys { description: self.description.clone() })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (TenantKeys { description }, name) = (wanted.typed()?, wanted.tenant());
        check_description(&description).map_err(|problem| problem.at("description"))?;
        if former.is_some_and(|former| former.ending) || wanted.caller.admin.control.is_unloaded(&name) {
            wanted.caller.tenant(&name)?;
        }
        if removed_tenants::is_removed(&wanted.caller.admin, &name) {
            return Err(removed_tenants::problem(&name).into());
        }
        if former.is_some_and(|former| former.description != description) {
            tenants::owned_by_file(&wanted.caller.admin, &name)
                .map_err(|problem| problem.at("description"))?;
        }
        Ok(TenantObject { name, description, created: 0, ending: false })
    }

    fn id(&self) -> (Option<String>, String) {
        (Some(self.name.clone()), String::new())
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let name = resource.tenant.clone()?;
        let stored = admin.state().get::<Self>(&[&name]).map(|stored| stored.value.clone());
        let of_file = admin.control.is_of_file(&name);
        stored.or(of_file.then_some(TenantObject {
            name,
            description: String::new(),
            created: 0,
            ending: false,
        }))
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        !admin.control.is_of_file(&self.name)
    }

    /// A transaction only creates tenants.
    fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        let name = &self.name;
        if admin.state().is_being_restored(name) {
            return Err(mast_admin::jobs::restore::online::problem(name));
        }
        if removed_tenants::is_removed(admin, name) {
            return Err(removed_tenants::problem(name));
        }
        if admin.control.id_of(name).is_some() || admin.state().get::<Self>(&[name]).is_some() {
            return Err(Problem::exists("tenant", "apply again"));
        }
        if batch.written::<AssignmentObject>(name).is_none() {
            plans::assign(admin, batch, name, None, Joining::NewTenant)?;
        }
        batch.put(&admin.state(), TenantObject { created: batch.time(), ..self })
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        let mut new = Vec::new();
        for Change { former, object: TenantObject { name, description, .. } } in changes {
            if former.is_some() {
                let change = tenants::TenantChange { description: Some(description), plan: None };
                tenants::update(caller.duplicate(), name, change).await?;
            } else {
                new.push(tenants::NewTenant { name, description, plan: None, adopt: false });
            }
        }
        tenants::add(caller, &new).await
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for tenant in objects {
            tenants::delete(caller.duplicate(), Names(tenant.name)).await?;
        }
        Ok(())
    }
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct LimitKeys {
    value: Value,
    /// Count violations without enforcing the limit.
    observe: bool,
}

fn limit_kind(name: &str) -> Option<Kind> {
    own_keys().find(|key| key.name == name).map(|key| key.kind)
}

pub(super) fn parse_limit(tenant: String, name: String, spec: &Spec) -> Result<LimitObject, Mistakes> {
    let LimitKeys { value, observe } = typed(spec, &json!({}))?;
    let Some(kind) = limit_kind(&name) else {
        return Err(Mistakes::at("", super::schema::unknown("limit", &name, own_keys().map(|key| key.name))));
    };
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let Some(Setting::Limit(_, Some(value))) = kind.parse(&Raw::Untyped(text)) else {
        return Err(Mistakes::at("value", format!("{name} takes {}", kind.accepts())));
    };
    Ok(LimitObject { tenant, name, value, observe })
}

impl Declarable for LimitObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        let text = match limit_kind(&self.name) {
            Some(Kind::Limit(unit)) => Setting::Limit(unit, Some(self.value)).to_string(),
            _ => self.value.to_string(),
        };
        // A limit's TOML is also JSON.
        let mut spec = spec_of(&json!({ "observe": self.observe }));
        spec.insert("value".to_owned(), serde_json::from_str(&text).unwrap_or_default());
        spec
    }

    async fn build(wanted: &Wanted<'_>, _: Option<&Self>) -> Result<Self, Mistakes> {
        let limit = parse_limit(wanted.tenant(), wanted.name(), &wanted.spec)?;
        limits::check_stored(&wanted.caller.admin, &limit)?;
        Ok(limit)
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        limits::check_stored(admin, self).is_ok()
    }
}

pub(super) fn check_rules(admin: &Admin, of: &str, tables: Vec<Spec>) -> Result<Vec<RuleSpec>, Mistakes> {
    let (mut list, mut mistakes) = (Vec::new(), Mistakes::default());
    let sample = json!({ "effect": "allow" });
    for (at, table) in tables.iter().enumerate() {
        let rule = typed::<RuleSpec>(table, &sample)
            .map(|rule| rule.numbered(at))
            .and_then(|rule| Ok(rules::build(of, std::slice::from_ref(&rule)).map(|_| rule)?));
        match rule {
            Ok(rule) => list.push(rule),
            Err(found) => found
                .0
                .into_iter()
                .for_each(|one| mistakes.add(&format!("{RULES}.{at}.{}", one.key), one.message)),
        }
    }
    mistakes.check("", check_replacement(admin, of, &list));
    mistakes.or(list)
}

impl Declarable for RulesObject {
    fn spec(&self) -> Spec {
        Spec::from([(RULES.to_owned(), json!(self.rules))])
    }

    async fn build(wanted: &Wanted<'_>, _: Option<&Self>) -> Result<Self, Mistakes> {
        let (caller, of) = (wanted.caller, wanted.resource.tenant.clone().unwrap_or_else(|| NODE.to_owned()));
        caller.admin.control.rules_owned_by_file(&of, caller.reader())?;
        let tables = serde_json::from_value(json!(wanted.spec.get(RULES)))
            .map_err(|_| Mistakes::at("", "write each rule as a [[rule]] table"))?;
        let admin = std::sync::Arc::clone(&caller.admin);
        let check = move || Ok(check_rules(&admin, &of, tables).map(|rules| RulesObject { of, rules }));
        caller.requester().compute(check).await?
    }

    fn id(&self) -> (Option<String>, String) {
        (Some(self.of.clone()).filter(|of| of != NODE), String::new())
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        Some(admin.state().get::<Self>(&[resource.tenant.as_deref().unwrap_or(NODE)])?.value.clone())
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        admin.control.rules_owned_by_file(&self.of, Reader::Tenant).is_ok()
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct BanKeys {
    /// A pattern in which `*` matches any text.
    client_id: Option<String>,
    user: Option<String>,
    /// An address or a network.
    address: Option<String>,
    /// A time such as 2030-01-31T12:00:00Z. Default: permanent.
    until: Option<String>,
    reason: String,
}

impl BanKeys {
    fn object(self, tenant: Option<String>, id: String, until: Option<u64>) -> BanObject {
        let BanKeys { client_id, user, address, reason, .. } = self;
        BanObject { id, tenant, client_id, user, address, until, reason }
    }
}

impl Declarable for BanObject {
    fn spec(&self) -> Spec {
        let BanObject { client_id, user, address, reason, until, .. } = self.clone();
        spec_of(&BanKeys { client_id, user, address, until: until.map(rfc3339), reason })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (keys, mut mistakes): (BanKeys, _) = (wanted.typed()?, Mistakes::default());
        let until = mistakes.check("until", time_of(keys.until.clone())).flatten();
        let ban = keys.object(
            wanted.resource.tenant.clone(),
            former.map(|former| former.id.clone()).unwrap_or_default(),
            until,
        );
        let checked = bans::check(wanted.caller, &ban, former.is_some()).await;
        if mistakes.check("", checked).is_some() && ban_name(&wanted.spec) != wanted.resource.name {
            mistakes.add("", format!("the name of this ban is {}", ban_name(&wanted.spec)));
        }
        // A lockout already covers the file's ban, which must neither shorten nor replace it.
        mistakes.or(former.filter(|former| former.is_lockout()).cloned().unwrap_or(ban))
    }

    fn id(&self) -> (Option<String>, String) {
        (self.tenant.clone(), ban_name(&self.spec()))
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let (key, text) = resource.name.split_once(':')?;
        let keys: BanKeys = serde_json::from_value(json!({ key: text })).ok()?;
        let like = keys.object(resource.tenant.clone(), String::new(), None).ban().ok()?;
        let same = admin.control.auth.bans.stored_like(&like, Wall(admin.now())).1?;
        Some(admin.state().get::<Self>(&[&same.id])?.value.clone())
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        // Pruning must not let a stolen device or a suspended tenant back in.
        !self.is_void(admin) && !self.is_lockout()
    }

    fn is_void(&self, admin: &Admin) -> bool {
        self.until.is_some_and(|until| until <= admin.now())
    }

    fn room(&self, caller: &Caller) -> Option<(String, usize)> {
        let (count, _) =
            caller.admin.control.auth.bans.stored_like(&self.ban().ok()?, Wall(caller.admin.now()));
        Some((
            format!("the limit of {} bans per tenant", bans::BANS_MAX),
            bans::BANS_MAX.saturating_sub(count),
        ))
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { former, object } in changes {
            if former.is_some() {
                commit(caller, vec![object], Vec::new()).await?;
            } else {
                let BanObject { tenant, client_id, user, address, reason, until, .. } = object;
                let new = bans::NewBan { tenant, client_id, user, address, reason, expires_in: None, until };
                bans::create(caller.duplicate(), Body(new)).await?;
            }
        }
        Ok(())
    }
}
