//! The hazards of allowing topics by client ID to a login that can choose that ID, and so any device's topics.

use super::Hazard;
use super::access::{may_affect, users_of};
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
use mast_net::auth::client_binding::ClientIdRules;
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

    fn exposure(&mut self, auth: &AuthState, tenant: &str) -> Option<String> {
        let own = list_of(self.view, tenant, self.view.config.rules.tenants.get(tenant));
        let of_plan = self.plan_list(tenant);
        let rules =
            ClientIdRules::of_lists(tenant, self.node.as_deref(), &[own.as_deref(), of_plan.as_deref()])?;
        client_binding::exposure(&rules, auth, self.view.state, tenant)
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
    let changes_node = after.changes::<RulesObject>(&[NODE]);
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
            hazards.push(opening(before, catalog, tenant, RulesObject::KIND, cause));
        }
    }
    hazards
}

/// Whether an issuer's tokens can have an ACL and work with any client ID. What an ACL says is known only at the login.
fn has_unbound_acls(settings: &Settings) -> bool {
    let is_set = |key: &str| settings.get(key).and_then(Value::as_str).is_some_and(|claim| !claim.is_empty());
    is_set("acl_claim") && !is_set("client_id_claim")
}

/// One hazard for each tenant whose own issuer, or the node's, comes to accept such tokens.
pub(super) fn of_tokens(
    before: View<'_>,
    after: View<'_>,
    catalog: &Catalog,
    tenants: &[String],
) -> Vec<Hazard> {
    let of_node = |view: View<'_>| {
        view.get::<AuthenticatorObject>(&[JWT])
            .is_some_and(|jwt| jwt.enabled && has_unbound_acls(&jwt.settings))
    };
    let of_tenant = |view: View<'_>, tenant: &str| {
        view.get::<IdentityObject>(&[tenant, JWT]).is_some_and(|jwt| has_unbound_acls(jwt.settings.expose()))
    };
    let opens_node = of_node(after) && !of_node(before);
    let mut hazards = Vec::new();
    for tenant in tenants {
        let kind = if opens_node {
            AuthenticatorObject::KIND
        } else if of_tenant(after, tenant) && !of_tenant(before, tenant) {
            IdentityObject::KIND
        } else {
            continue;
        };
        hazards.push(opening(before, catalog, tenant, &format!("{kind}/{JWT}"), UNBOUND_ACL.to_owned()));
    }
    hazards
}
