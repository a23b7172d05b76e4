//! The bans of the store, indexed so that adding or removing one does not depend on the others.

use mast_config::ban_match::BanCandidate;
use mast_config::bans::{Ban, Banned};
use mast_core::time::Wall;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The scope of bans for all tenants. It is not a valid tenant name.
const ALL_TENANTS: &str = "";

#[derive(Default)]
pub(super) struct StoredBans {
    by_id: BTreeMap<String, Arc<Ban>>,
    /// By tenant. Only scopes that have bans.
    scopes: BTreeMap<String, Scope>,
    /// The expiry time in milliseconds and the ID of each ban that expires.
    expiries: BTreeSet<(u64, String)>,
}

/// Bans by the text of their target. A target has several only while an expired ban awaits its removal.
type ByTarget = BTreeMap<String, Vec<Arc<Ban>>>;

#[derive(Default)]
struct Scope {
    count: usize,
    /// Indexed by [`target_of`].
    targets: [ByTarget; 4],
}

const CLIENTS: usize = 0;
const USERS: usize = 1;
const PATTERNS: usize = 2;
const NETWORKS: usize = 3;

fn target_of(ban: &Ban) -> (usize, String) {
    match &ban.who {
        Banned::Client(id) => (CLIENTS, id.clone()),
        Banned::User(user) => (USERS, user.clone()),
        Banned::Pattern(pattern) => (PATTERNS, pattern.clone()),
        Banned::Address(network) => (NETWORKS, network.to_string()),
    }
}

fn scope_of(ban: &Ban) -> &str {
    ban.tenant.as_deref().unwrap_or(ALL_TENANTS)
}

impl StoredBans {
    pub fn insert(&mut self, ban: Ban) {
        self.remove(&ban.id);
        let ban = Arc::new(ban);
        let (scope, (kind, target)) =
            (self.scopes.entry(scope_of(&ban).to_owned()).or_default(), target_of(&ban));
        scope.count += 1;
        scope.targets[kind].entry(target).or_default().push(Arc::clone(&ban));
        self.expiries.extend(ban.until.map(|until| (until.0, ban.id.clone())));
        self.by_id.insert(ban.id.clone(), ban);
    }

    pub fn remove(&mut self, id: &str) {
        let Some(ban) = self.by_id.remove(id) else { return };
        if let Some(until) = ban.until {
            self.expiries.remove(&(until.0, ban.id.clone()));
        }
        let (Some(scope), (kind, target)) = (self.scopes.get_mut(scope_of(&ban)), target_of(&ban)) else {
            return;
        };
        let mut same = scope.targets[kind].remove(&target).unwrap_or_default();
        same.retain(|other| other.id != id);
        if !same.is_empty() {
            scope.targets[kind].insert(target, same);
        }
        scope.count -= 1;
        if scope.count == 0 {
            self.scopes.remove(scope_of(&ban));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn get(&self, id: &str) -> Option<&Arc<Ban>> {
        self.by_id.get(id)
    }

    /// One tenant's bans, or all.
    pub fn list(&self, tenant: Option<&str>) -> Vec<Arc<Ban>> {
        let Some(tenant) = tenant else { return self.by_id.values().cloned().collect() };
        let targets = self.scopes.get(tenant).into_iter().flat_map(|scope| &scope.targets);
        targets.flat_map(BTreeMap::values).flatten().cloned().collect()
    }

    /// The number of bans with the tenant of `ban`, and an active one that also has its target.
    pub fn like(&self, ban: &Ban, now: Wall) -> (usize, Option<Arc<Ban>>) {
        let (Some(scope), (kind, target)) = (self.scopes.get(scope_of(ban)), target_of(ban)) else {
            return (0, None);
        };
        (
            scope.count,
            scope.targets[kind].get(&target).into_iter().flatten().find(|same| same.is_active(now)).cloned(),
        )
    }

    /// The IDs of the bans that have expired.
    pub fn expired(&self, now: Wall) -> impl Iterator<Item = &str> {
        self.expiries.iter().take_while(move |(until, _)| *until <= now.0).map(|(_, id)| id.as_str())
    }

    pub fn find(&self, client: &BanCandidate<'_>, now: Wall) -> Option<&Arc<Ban>> {
        let scopes =
            [ALL_TENANTS].into_iter().chain(client.tenant).filter_map(|scope| self.scopes.get(scope));
        let candidates = scopes.flat_map(|Scope { targets, .. }| {
            let scanned = targets[PATTERNS].values().chain(targets[NETWORKS].values());
            scanned
                .chain(targets[CLIENTS].get(client.client_id))
                .chain(client.user.and_then(|user| targets[USERS].get(user)))
        });
        candidates.flatten().find(|ban| ban.holds(client, now))
    }
}
