//! Delays a node's shutdown briefly, so that its groups do not repeat messages afterwards.
//!
//! In a cluster, another node takes the groups over from their stored cursors. It would repeat to a clean session any QoS 2
//! message that a cursor lists as unacknowledged. The groups therefore assign nothing more, and wait for those deliveries.
//!
//! A single node only takes messages back from the sessions that have unsubscribed (`leavers.rs`). After a restart, both the
//! group and such a session would send them. The periodic check repeats the request for a client that is still connected.

use super::{Group, Groups};
use crate::context::Context;
use crate::message::QoS;
use crate::pending::timer::Timer;

/// How long a node that shuts down waits for its groups' deliveries to be settled.
const DRAIN_MS: u64 = 3000;

impl Groups {
    /// Starts the wait, if any group needs it.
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
        let is_in_time = cx.clients.now.mono < cx.drain_ends;
        is_in_time && self.slab.iter().any(|(_, _, group)| group.delays_drain(cx.is_clustered()))
    }
}

impl Group {
    fn delays_drain(&self, is_clustered: bool) -> bool {
        let could_repeat =
            if is_clustered { self.has_unsettled_qos_2() } else { self.shares_messages_with_leavers() };
        could_repeat || self.cursor.is_changed()
    }

    /// Whether a member may be in the middle of a QoS 2 delivery.
    fn has_unsettled_qos_2(&self) -> bool {
        self.outstanding.values().any(|sent| sent.queued.qos == QoS::ExactlyOnce)
            && self.members.iter().any(|member| member.held > 0 && member.qos == QoS::ExactlyOnce)
    }
}
