//! Applies [erasures](crate::erasure) to the messages in a shard's memory.

use crate::delivery::permissions;
use crate::erasure::erase;
use crate::ids::TenantId;
use crate::policy::TenantPolicies;
use crate::shard::{Shard, delayed};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// Runs when an erasure begins, and again when it ends, because messages are read from the store until it has blanked them.
pub(super) fn follow_policies(shard: &mut Shard, former: &TenantPolicies, tenants: &BTreeSet<TenantId>) {
    let changes_of =
        |tenant: &TenantId| (*tenant, shard.cx.policies.of(*tenant).changed_erasures(former.of(*tenant)));
    let changed =
        BTreeMap::from_iter(tenants.iter().map(changes_of).filter(|(_, erasures)| !erasures.is_empty()));
    if changed.is_empty() {
        return;
    }
    crate::context::survey::note_erasure(&mut shard.cx);
    let affected =
        shard.cx.clients.sessions.active().filter(|(_, session)| changed.contains_key(&session.tenant()));
    for id in Vec::from_iter(affected.map(|(id, _)| id)) {
        let Some(session) = shard.cx.clients.live_session(id) else { continue };
        let Some(erasures) = changed.get(&session.tenant()) else { continue };
        session.feed_mut().erase(erasures);
        for message in session.window_mut().bodies_mut() {
            erase(erasures, message);
        }
        delayed::holders::erase(shard, id, erasures);
    }
    for tenant in changed.keys() {
        delayed::discard_erased(shard, *tenant);
    }
    shard.groups.erase(&changed);
    shard.receipts.erase(&changed);
    permissions::refresh_tenants(&mut shard.cx, |tenant| changed.contains_key(&tenant));
}
