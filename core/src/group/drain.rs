//! Hands a node's groups over when it shuts down.

use super::{Group, Groups};
use crate::context::Context;
use crate::message::QoS;
use crate::pending::timer::Timer;

/// How long a node that shuts down waits for its groups' deliveries to be settled.
const DRAIN_MS: u64 = 3000;

impl Groups {
    /// Starts to hand this node's groups over. They assign nothing more, so that their final cursors list no QoS 2 message
    /// that a member may still complete. The next leader would repeat it to a clean session.
    ///
    /// A single node only takes messages back from the sessions that have unsubscribed. The periodic check repeats that for
    /// a client that is still connected.
    pub(crate) fn begin_drain(&mut self, cx: &mut Context) {
        let has_to_wait = if cx.is_clustered() {
            self.slab.len() > 0
        } else {
            let ids = self.ids(Group::shares_messages_with_leavers);
            for &id in &ids {
                if let Some(group) = self.live(id) {
                    group.recall_from_leavers(cx, id);
                }
            }
            !ids.is_empty()
        };
        if has_to_wait {
            cx.drain_ends = cx.clients.now.mono.after_millis(DRAIN_MS);
            cx.set_timer(cx.drain_ends, Timer::GroupCheck);
        }
    }

    /// Whether a drain still has to wait for an acknowledgement or a cursor write.
    pub(crate) fn is_handing_over(&self, cx: &Context) -> bool {
        let is_awaited = |group: &Group| {
            let has_unsettled = if cx.is_clustered() {
                group.outstanding.values().any(|sent| sent.queued.qos == QoS::ExactlyOnce)
                    && group.members.iter().any(|member| member.held > 0 && member.qos == QoS::ExactlyOnce)
            } else {
                group.shares_messages_with_leavers()
            };
            has_unsettled || group.cursor.is_changed()
        };
        cx.clients.now.mono < cx.drain_ends && self.slab.iter().any(|(_, _, group)| is_awaited(group))
    }
}
