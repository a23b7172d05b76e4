//! A shard's part in deleting old messages from a cluster's partitioned log. The store finds the stored
//! cursors by itself, so a shard reports only the positions of readers that have none. A shard that was cut
//! off during a trim also has to skip the messages that it missed.

use crate::context::Context;
use crate::delivery::discards::Discards;
use crate::delivery::pages;
use crate::group::Groups;
use crate::ids::{ConnId, TenantId};
use crate::pending::ops::Op;
use crate::quota::Quotas;
use crate::session::Subscription;
use crate::store::partitioned::ALL_TOPICS;
use crate::store::position::Position;
use crate::store::read::Read;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The most filters of discarded backlogs in a report, which has to fit into one record.
const MAX_DISCARDED_FILTERS: usize = 64;

/// Reports what lagging readers without a stored cursor still need.
pub(crate) fn report_low_water(cx: &mut Context, groups: &mut Groups, discards: &Discards, request: u64) {
    groups.refresh_cursors(cx);
    let lagging = cx
        .clients
        .sessions
        .active()
        .filter(|(_, session)| !session.is_persistent() && session.feed().is_behind());
    let sessions =
        lagging.map(|(_, session)| ((session.tenant(), ALL_TOPICS), session.feed().read_pos().clone()));
    let discarded = discards
        .unread()
        .flat_map(|backlog| {
            backlog.queues().map(move |filter| ((backlog.tenant(), filter), backlog.floor().clone()))
        })
        .take(MAX_DISCARDED_FILTERS);
    let mut floors: BTreeMap<(TenantId, Box<str>), Position> = BTreeMap::new();
    for ((tenant, filter), floor) in sessions.chain(groups.unstored_floors(&cx.clients.head)).chain(discarded)
    {
        floors.entry((tenant, filter.into())).or_insert_with(|| floor.clone()).lower_to(&floor);
    }
    cx.read(Op::LowWaterReport, Read::LowWater { request, floors: floors.into_iter().collect() });
}

/// Moves the head to `end`. Persistent sessions read the skipped messages from their offline queues. How many a clean session
/// has lost is unknown, so it counts as one.
///
/// Returns the connections to close, because only the end of its session tells a clean subscriber of the loss. A group's
/// member is not among them: the group has the backlog, and may be led by another node.
#[must_use]
pub(crate) fn skip_gap(
    cx: &mut Context,
    quotas: &Quotas,
    groups: &mut Groups,
    end: &Position,
) -> Vec<ConnId> {
    let mut to_close = Vec::new();
    let head = cx.clients.head.clone();
    let readers = cx
        .clients
        .sessions
        .active()
        .filter(|(_, session)| session.subscriptions().values().any(Subscription::is_durable));
    for id in readers.map(|(id, _)| id).collect::<Vec<_>>() {
        let Some(session) = cx.clients.session(id) else { continue };
        let is_clean = !session.is_persistent();
        let has_missed = is_clean && session.durable_subscriptions().next().is_some();
        let closing = session.conn().filter(|_| has_missed);
        if closing.is_none() {
            session.feed_mut().fall_behind(&head);
        }
        if is_clean {
            cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &Lost::unseen(1, None));
        }
        match closing {
            Some(conn) => to_close.push(conn),
            None => pages::read_next(cx, quotas, id),
        }
    }
    groups.read_missed(cx);
    cx.clients.head.raise_to(end);
    to_close
}
