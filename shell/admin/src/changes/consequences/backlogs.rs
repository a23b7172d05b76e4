//! Counts the offline sessions whose queued messages a change of rules would deny.
//!
//! One pass over each edge's sessions serves all tenants, because a node rule or a plan can concern any number of them. A queue is
//! read only if the rules for one of its subscriptions become stricter.

use super::access::may_affect;
use super::counting::{COUNT_TIMEOUT, Count, REPLY_TIMEOUT, inspect};
use super::view::View;
use crate::Admin;
use crate::objects::kinds::RulesObject;
use crate::objects::rules::{NODE, RuleSpec, compile};
use mast_base::model::consequences::{Consequence, Effect};
use mast_base::model::records::Object;
use mast_base::task;
use mast_cluster::members::{ApiRequest, Question, Recipients, Reply};
use mast_config::{Config, DefaultAccess};
use mast_core::admin_request::inspect::{Inspected, Inspection, MAX_SHOWN};
use mast_core::admin_request::narrowed::NarrowedSession;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::ShardIx;
use mast_core::tenant::Tenancy;
use mast_core::tenant::rules::Rules;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The path of the request for another edge's tally, which exists only between edges.
pub const URI: &str = "/internal/denied-backlogs";

/// The stored rules after a change, as far as it concerns them.
#[derive(Default, Serialize, Deserialize)]
struct Draft {
    /// By their owner: the node, a tenant or a plan.
    lists: BTreeMap<String, Vec<RuleSpec>>,
    changes_node: bool,
    /// The tenants whose own rules or plan's rules change, each with the owner of its plan's list.
    tenants: BTreeMap<String, Option<String>>,
}

impl Draft {
    fn add_list(&mut self, view: View<'_>, owner: &str) {
        if let Some(stored) = view.get::<RulesObject>(&[owner]) {
            self.lists.insert(owner.to_owned(), stored.rules.clone());
        }
    }

    fn add_tenant(&mut self, view: View<'_>, tenant: &str) {
        self.add_list(view, tenant);
        let plan = view.plan_of(tenant);
        if let Some(plan) = plan
            && let Some(rules) = &plan.rules
        {
            self.lists.entry(plan.rule_owner()).or_insert_with(|| rules.clone());
        }
        self.tenants.insert(tenant.to_owned(), plan.map(|plan| plan.rule_owner()));
    }

    /// The rules that the shards would get. A list of the configuration file hides the stored one.
    fn applied_to(&self, active: Tenancy, config: &Config) -> Option<Rules> {
        let mut rules = active.rules;
        let mut stored = BTreeMap::new();
        for (owner, specs) in &self.lists {
            stored.insert(owner.clone(), compile(owner, specs).ok()?);
        }
        if self.changes_node {
            rules.set_node(config.rules.node.as_ref().or(stored.get(NODE)).cloned());
            rules.set_allow_otherwise(config.auth.default_access == DefaultAccess::Allow);
        }
        for (tenant, plan) in &self.tenants {
            let Some(id) = active.registry.id(tenant) else { continue };
            let own = config.rules.tenants.get(tenant).or(stored.get(tenant));
            match (own, plan.as_ref().and_then(|owner| stored.get(owner))) {
                (Some(own), Some(of_plan)) => rules.give_ordered(id, Arc::new(own.followed_by(of_plan))),
                (Some(list), None) | (None, Some(list)) => rules.give_ordered(id, Arc::clone(list)),
                (None, None) => rules.remove_ordered(id),
            }
        }
        Some(rules)
    }
}

/// One edge's sessions that would lose messages. The default stands for an edge that has not responded.
#[derive(Default, Serialize, Deserialize)]
struct Tally {
    by_tenant: BTreeMap<String, Count>,
    is_complete: bool,
}

impl Tally {
    fn of(&self, tenant: &str) -> Count {
        let counted = self.by_tenant.get(tenant).copied().unwrap_or(Count::ZERO);
        if self.is_complete { counted } else { counted.plus(Count::UNKNOWN) }
    }
}

/// 1 if the session would lose a message, and 0 if not. `None` if that is unknown.
async fn count_session(admin: &Admin, shard: ShardIx, session: &NarrowedSession) -> Option<Count> {
    let tenant = session.tenant;
    let request = AdminRequest::SessionWithBacklog { tenant, client: session.client.clone() };
    let backlog = match admin.shard_rpc().request(shard, request).await.ok()?.0 {
        // If the store has failed, only `lag` covers the messages in the log.
        AdminResponse::Session(info) => {
            u64::from(info.inflight) + u64::from(info.queued).max(info.lag.unwrap_or(0))
        }
        AdminResponse::Missing => 0,
        _ => return None,
    };
    if backlog == 0 {
        return Some(Count::ZERO);
    }
    let peek = Inspection::Queue { tenant, client: session.client.clone() };
    let Inspected::Queue(first) = inspect(admin, shard, peek).await? else { return None };
    if first.iter().any(|(message, _)| session.loses(message)) {
        return Some(Count::exactly(1));
    }
    let has_seen_all = first.len() < MAX_SHOWN && first.len() as u64 == backlog;
    has_seen_all.then_some(Count::ZERO)
}

async fn scan(
    admin: &Admin,
    draft: Arc<Draft>,
    config: Arc<Config>,
    by_tenant: &mut BTreeMap<String, Count>,
) -> Option<()> {
    let active = admin.control.active_tenancy();
    let registry = active.registry.clone();
    let compiled = task::spawn_blocking(move || draft.applied_to(active, &config)).await;
    let rules = Arc::new(compiled.ok()??);
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let mut slot = Some(0);
        while let Some(from) = slot {
            let page = Inspection::Narrowed { rules: Arc::clone(&rules), from };
            let Inspected::Narrowed(sessions, next) = inspect(admin, shard, page).await? else { return None };
            for session in sessions {
                let Some(tenant) = registry.name(session.tenant) else { continue };
                let count = count_session(admin, shard, &session).await.unwrap_or(Count::UNKNOWN);
                let sum = by_tenant.entry(tenant.to_owned()).or_insert(Count::ZERO);
                *sum = sum.plus(count);
            }
            slot = next;
        }
    }
    Some(())
}

async fn tally_here(admin: &Admin, draft: Arc<Draft>, config: Arc<Config>) -> Tally {
    let mut by_tenant = BTreeMap::new();
    let outcome = tokio::time::timeout(COUNT_TIMEOUT, scan(admin, draft, config, &mut by_tenant)).await;
    Tally { by_tenant, is_complete: matches!(outcome, Ok(Some(()))) }
}

async fn tallies_elsewhere(admin: &Admin, draft: &Draft) -> Vec<Tally> {
    let Some(edge) = admin.edge.get() else { return Vec::new() };
    let request = ApiRequest::internal(URI, json!(draft));
    let responses = edge.members.ask(Recipients::Edges, &Question::Api(request), REPLY_TIMEOUT).await;
    let replies = responses
        .replies
        .into_values()
        .map(|reply| serde_json::from_value::<Tally>(reply.body).unwrap_or_default());
    replies.chain(responses.silent.iter().map(|_| Tally::default())).collect()
}

/// Responds to another edge's request for this one's tally.
pub async fn reply(admin: &Admin, query: Value) -> Reply {
    let Ok(draft) = serde_json::from_value::<Draft>(query) else {
        return Reply { status: 400, body: Value::Null };
    };
    let tally = tally_here(admin, Arc::new(draft), admin.control.config()).await;
    Reply { status: 200, body: json!(tally) }
}

/// A change of rules, which may deny queued messages.
pub(super) struct RuleChange {
    draft: Arc<Draft>,
    /// The tenants that it concerns. Only these may appear in a response.
    tenants: Vec<String>,
    /// The new configuration, if the change is a reload. That concerns only this edge.
    reloaded: Option<Arc<Config>>,
}

impl RuleChange {
    /// `None` if the rules of these tenants stay the same.
    pub fn of(before: View<'_>, after: View<'_>, tenants: &[String]) -> Option<RuleChange> {
        let changes_node = after.changes::<RulesObject>(&[NODE])
            || before.config.rules.node != after.config.rules.node
            || before.config.auth.default_access != after.config.auth.default_access;
        let mut draft = Draft { changes_node, ..Draft::default() };
        if changes_node {
            draft.add_list(after, NODE);
        }
        for tenant in tenants {
            let changes_file =
                before.config.rules.tenants.get(tenant) != after.config.rules.tenants.get(tenant);
            if changes_file || may_affect(before, after, tenant) {
                draft.add_tenant(after, tenant);
            }
        }
        let tenants = if changes_node { tenants.to_vec() } else { draft.tenants.keys().cloned().collect() };
        if tenants.is_empty() {
            return None;
        }
        let reloaded = after.is_reloaded.then(|| Arc::new(after.config.clone()));
        Some(RuleChange { draft: Arc::new(draft), tenants, reloaded })
    }

    async fn tallies(&self, admin: &Admin) -> Vec<Tally> {
        let draft = Arc::clone(&self.draft);
        if let Some(config) = &self.reloaded {
            return vec![tally_here(admin, draft, Arc::clone(config)).await];
        }
        let (own, mut all) = tokio::join!(
            tally_here(admin, draft, admin.control.config()),
            tallies_elsewhere(admin, &self.draft)
        );
        all.push(own);
        all
    }

    /// One for each tenant that has, or may have, such sessions.
    pub async fn consequences(&self, admin: &Admin) -> Vec<Consequence> {
        let tallies = self.tallies(admin).await;
        let mut consequences = Vec::new();
        for tenant in &self.tenants {
            let count = tallies.iter().fold(Count::ZERO, |sum, tally| sum.plus(tally.of(tenant)));
            if count == Count::ZERO {
                continue;
            }
            let denies = if count.known == 0 { "may deny" } else { "deny" };
            let sessions = count.of("offline session");
            consequences.push(Consequence {
                effect: Effect::Deletes,
                tenant: tenant.clone(),
                object: RulesObject::KIND.to_owned(),
                count: count.known,
                is_lower_bound: count.is_lower_bound,
                message: format!(
                    "tenant {tenant}: the new rules {denies} queued messages of {sessions}; a client that reconnects loses them"
                ),
            });
        }
        consequences
    }
}
