//! Delays the response to a session's purge until its cursor is stored. A crash before that would bring the messages back.

use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::{Inspected, PurgeCounts};
use crate::context::Context;
use crate::ids::SessionId;
use crate::pending::ops::{AdminCommit, Op, PendingPurge};
use crate::persistence;
use crate::store::port::{CommitResult, Durability, Refusal};

/// A disconnect or reconnect of the client can delay the write of the cursor by a few commits.
const MAX_ATTEMPTS: u8 = 4;

pub(super) fn begin(cx: &mut Context, token: u64, session: SessionId, counts: PurgeCounts) {
    commit(cx, token, PendingPurge { session, counts, attempts: 0, has_cursor: false });
}

fn commit(cx: &mut Context, token: u64, mut purge: PendingPurge) {
    let id = purge.session;
    let cursor = if cx.clients.is_attached(id) { persistence::extra_cursor_write(cx, id) } else { None };
    purge.attempts += 1;
    purge.has_cursor = cursor.is_some();
    // An offline session's cursor is written together with its record, so this only waits for that commit.
    let mut writes = alloc::vec![cursor.unwrap_or_else(persistence::write_barrier)];
    if purge.has_cursor {
        persistence::make_conditional(cx, id, &mut writes);
    }
    cx.commit(Op::Admin { token, purpose: AdminCommit::Purge(purge) }, writes, Durability::Synced);
}

/// Returns `None` if another commit follows.
pub(crate) fn committed(
    cx: &mut Context,
    token: u64,
    purge: PendingPurge,
    result: &CommitResult,
) -> Option<AdminResponse> {
    let is_done = matches!(result, CommitResult::Done { .. });
    let is_clustered = cx.is_clustered();
    let session = cx.clients.session(purge.session);
    let is_stored = purge.has_cursor
        || match &session {
            Some(session) => session.conn().is_none() && !session.stored().has_unstored_offline_cursor(),
            // It has ended, or another node has taken it over with the cursor that it found.
            None => !is_clustered,
        };
    if is_done && is_stored {
        return Some(AdminResponse::Inspected(Inspected::Purged(purge.counts)));
    }
    let may_succeed = is_done || matches!(result, CommitResult::Refused(Refusal::Conflict { .. }));
    if may_succeed && session.is_some() && purge.attempts < MAX_ATTEMPTS {
        commit(cx, token, purge);
        return None;
    }
    Some(AdminResponse::Failed(CommitResult::Unknown))
}
