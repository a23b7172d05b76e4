//! Applies [erasures](crate::erasure) to the messages in a shard's memory.

use crate::delivery::permissions;
use crate::erasure::erase;
use crate::options::ShardOptions;
use crate::shard::{Shard, delayed};
use alloc::vec::Vec;

/// Runs when an erasure begins, and again when it ends, because messages are read from the store until it has blanked them.
pub(super) fn follow_options(shard: &mut Shard, former: &ShardOptions) {
    let changed = shard.cx.options.changed_erasures(former);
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
        delayed::erase(shard, id, erasures);
    }
    shard.groups.erase(&changed);
    permissions::refresh_tenants(&mut shard.cx, |tenant| changed.contains_key(&tenant));
}
