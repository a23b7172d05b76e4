//! The hazards of allowing topics by client ID to a login that can choose that ID, and so any device's topics.

use super::Hazard;
use super::access::{denies_other_topics, may_affect, users_of};
use super::counting::Probe;
use super::view::View;
use crate::node::client_binding;
use crate::objects::kinds::{AuthenticatorObject, IdentityObject, RulesObject};
use crate::objects::rules::{NODE, RuleSpec, compile};
use crate::state::catalog::Catalog;
use mast_base::model::consequences::Effect;
use mast_base::model::records::Object;
use mast_config::given::Settings;
use mast_config::tenant_identity::Part;
use mast_core::authz::RuleList;
use mast_net::auth::AuthState;
use mast_net::auth::client_binding::{ClientIdRules, Unbound};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of both the node's authenticator and a tenant's identity part.
const JWT: &str = Part::Jwt.name();
const UNBOUND_ACL: &str = "acl_claim is set without client_id_claim, so a token whose ACL has ${clientid} reaches the topics of any client ID";

/// Compiles only the rules whose topics may contain the client ID.
fn candidates(owner: &str, specs: &[RuleSpec]) -> Arc<RuleList> {
    let mentions_id = |topic: &String| topic.contains("%c") || topic.contains("clientid");
    let specs = Vec::from_iter(specs.iter().filter(|spec| spec.topics.iter().any(mentions_id)).cloned());
    compile(owner, &specs).unwrap_or_default()
}

/// A list of the configuration file hides the stored one.
fn list_of(view: View<'_>, owner: &str, of_file: Option<&Arc<RuleList>>) -> Option<Arc<RuleList>> {
    of_file.cloned().or_else(|| Some(candidates(owner, &view.get::<RulesObject>(&[owner])?.rules)))
}

/// The rule lists of a view. Those of the node and the plans are compiled once.
struct Lists<'a> {
    view: View<'a>,
    node: Option<Arc<RuleList>>,
    plans: BTreeMap<&'a str, Arc<RuleList>>,
}

impl<'a> Lists<'a> {
    fn new(view: View<'a>) -> Lists<'a> {
        Lists { view, node: list_of(view, NODE, view.config.rules.node.as_ref()), plans: BTreeMap::new() }
    }

    fn plan_list(&mut self, tenant: &str) -> Option<Arc<RuleList>> {
        let plan = self.view.plan_of(tenant)?;
        let rules = plan.rules.as_ref()?;
        let list = self.plans.entry(&plan.name).or_insert_with(|| candidates(&plan.rule_owner(), rules));
        Some(Arc::clone(list))
    }

    /// Calls `find` if the tenant has rules that allow topics by client ID.
    fn search(
        &mut self,
        tenant: &str,
        find: impl FnOnce(&ClientIdRules<'_>) -> Option<String>,
    ) -> Option<String> {
        let own = list_of(self.view, tenant, self.view.config.rules.tenants.get(tenant));
        let of_plan = self.plan_list(tenant);
        let rules =
            ClientIdRules::of_lists(tenant, self.node.as_deref(), &[own.as_deref(), of_plan.as_deref()])?;
        find(&rules)
    }

    fn exposure(&mut self, auth: &AuthState, tenant: &str) -> Option<String> {
        let state = self.view.state;
        self.search(tenant, |rules| client_binding::exposure(rules, auth, state, tenant))
    }
}

fn opening(view: View<'_>, catalog: &Catalog, tenant: &str, object: &str, cause: String) -> Hazard {
    Hazard {
        effect: Effect::Opens,
        tenant: tenant.to_owned(),
        object: object.to_owned(),
        cause,
        probe: Probe::sessions(tenant),
        users: users_of(view, catalog, tenant),
    }
}

/// One hazard for each tenant that gets its first rule with `%c` for such a login.
pub(super) fn of_rules(
    before: View<'_>,
    after: View<'_>,
    auth: &AuthState,
    catalog: &Catalog,
    tenants: &[String],
) -> Vec<Hazard> {
    let changes_node = after.is_reloaded || after.changes::<RulesObject>(&[NODE]);
    let tenants =
        Vec::from_iter(tenants.iter().filter(|tenant| changes_node || may_affect(before, after, tenant)));
    let mut hazards = Vec::new();
    if tenants.is_empty() {
        return hazards;
    }
    let mut old = Lists::new(before);
    let mut new = Lists::new(after);
    for tenant in tenants {
        if let Some(cause) = new.exposure(auth, tenant)
            && old.exposure(auth, tenant).is_none()
        {
            // Nobody may be there to confirm a reload, and its refusal would leave open what the new rules close.
            if after.is_reloaded && !denies_other_topics(before, tenant) {
                continue;
            }
            hazards.push(opening(before, catalog, tenant, RulesObject::KIND, cause));
        }
    }
    hazards
}

fn names_claim(settings: &Settings, key: &str) -> bool {
    settings.get(key).and_then(Value::as_str).is_some_and(|claim| !claim.is_empty())
}

/// Whether an issuer's tokens work with any client ID.
fn is_unbound(settings: &Settings) -> bool {
    !names_claim(settings, "client_id_claim")
}

/// Whether an issuer's tokens can have an ACL and work with any client ID. What an ACL says is known only at the login.
fn has_unbound_acls(settings: &Settings) -> bool {
    names_claim(settings, "acl_claim") && is_unbound(settings)
}

/// The kind and the settings of the node's stored issuer, and of the tenant's.
fn issuers<'a>(view: View<'a>, tenant: &str) -> [(&'static str, Option<&'a Settings>); 2] {
    let of_node = view.get::<AuthenticatorObject>(&[JWT]).filter(|jwt| jwt.enabled);
    let own = view.get::<IdentityObject>(&[tenant, JWT]);
    [
        (AuthenticatorObject::KIND, of_node.map(|jwt| &jwt.settings)),
        (IdentityObject::KIND, own.map(|jwt| jwt.settings.expose())),
    ]
}

/// One hazard for each issuer of a tenant that comes to accept any client ID, if an ACL or a rule can allow topics by that ID.
pub(super) fn of_tokens(
    before: View<'_>,
    after: View<'_>,
    catalog: &Catalog,
    tenants: &[String],
) -> Vec<Hazard> {
    let mut lists = None;
    let mut hazards = Vec::new();
    for tenant in tenants {
        for ((_, old), (kind, new)) in issuers(before, tenant).into_iter().zip(issuers(after, tenant)) {
            let cause = if new.is_some_and(has_unbound_acls) && !old.is_some_and(has_unbound_acls) {
                Some(UNBOUND_ACL.to_owned())
            } else if new.is_some_and(is_unbound) && !old.is_some_and(is_unbound) {
                let lists = lists.get_or_insert_with(|| Lists::new(after));
                lists.search(tenant, |rules| rules.exposure(std::iter::once(Unbound::Tokens)))
            } else {
                None
            };
            hazards
                .extend(cause.map(|cause| opening(before, catalog, tenant, &format!("{kind}/{JWT}"), cause)));
        }
    }
    hazards
}
