//! Applies [erasures](crate::erasure) to the messages in a shard's memory.

use crate::codec::Reason;
use crate::delivery::permissions;
use crate::erasure::erase;
use crate::identity::CONNECTOR_PREFIX;
use crate::options::ShardOptions;
use crate::shard::Shard;
use alloc::vec::Vec;

/// Runs when an erasure begins, and again when it ends, because messages are read from the store until it has blanked them.
pub(super) fn follow_options(shard: &mut Shard, former: &ShardOptions) {
    let changed = shard.cx.options.changed_erasures(former);
    if changed.is_empty() {
        return;
    }
    let mut connectors = Vec::new();
    for session in shard.cx.clients.sessions.values_mut() {
        let Some(erasures) = changed.get(&session.tenant()) else { continue };
        session.feed_mut().erase(erasures);
        let bodies = session.window_mut().bodies_mut();
        let has_sent = bodies.fold(false, |any, message| erase(erasures, message) | any);
        if has_sent && session.client_id().starts_with(CONNECTOR_PREFIX) {
            connectors.extend(session.conn());
        }
    }
    shard.groups.erase(&changed);
    // A connector keeps retrying the messages that it has received, until its connection ends.
    for conn in connectors {
        shard.disconnect(conn, Reason::ADMINISTRATIVE_ACTION);
    }
    permissions::refresh_tenants(&mut shard.cx, |tenant| changed.contains_key(&tenant));
}
