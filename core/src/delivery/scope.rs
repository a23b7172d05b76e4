//! Finds the reader of a pending read, so that the store counts only the messages that it would receive.

use super::discards::Discards;
use crate::context::Context;
use crate::ids::OpId;
use crate::pending::ops::{AdminRead, Op};
use crate::store::partitioned::BacklogScope;

/// `None` unless the read can count a session's messages.
pub(crate) fn of_session_read(cx: &Context, discards: &Discards, op: OpId) -> Option<BacklogScope> {
    match cx.ops.get(op)? {
        Op::Page { session }
        | Op::Preview { session, .. }
        | Op::Bound { session }
        | Op::Backlog { session }
        | Op::Expire { session, .. }
        | Op::Count { session, .. }
        | Op::Inspect {
            purpose:
                AdminRead::Purge(session, ..)
                | AdminRead::Peek(session)
                | AdminRead::PeekWithBodies(session, _)
                | AdminRead::PeekFurther(session, _),
            ..
        } => {
            let session = cx.clients.sessions.get(session.idx, session.generation)?;
            Some(BacklogScope::of_session(session.client_id()))
        }
        Op::Discarded => Some(discards.reading()?.scope()),
        _ => None,
    }
}
