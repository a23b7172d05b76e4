//! Spreads the ends of a session's many replays over time. Each is a group, whose end takes a write and a message to every
//! shard. Nobody else can join such a group, so the delay affects no delivery.

use crate::context::Context;
use crate::ids::TenantId;
use crate::peer::{GroupRef, MemberRef, PeerMsg};
use crate::pending::timer::Timer;
use crate::pending::turns::TenantTurns;

/// A session with up to this many subscriptions ends all of them at once.
pub(crate) const MAX_AT_ONCE: usize = 64;
const PER_INTERVAL: usize = 8;
const INTERVAL_MS: u64 = 20;

/// Each new replay ends one of these, so they never outnumber the replays that existed at one time.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct EndedReplays {
    waiting: TenantTurns<(GroupRef, MemberRef)>,
}

crate::field::fields! { EndedReplays { waiting } }

impl EndedReplays {
    pub fn push(&mut self, cx: &mut Context, tenant: TenantId, group: GroupRef, member: MemberRef) {
        self.waiting.push(tenant, (group, member));
        cx.arm_once(Timer::EndedReplays, INTERVAL_MS);
    }

    pub fn end_one(&mut self, cx: &mut Context) {
        if let Some((group, member)) = self.waiting.pop() {
            cx.send(group.leader, PeerMsg::GroupLeave { group, member });
        }
    }

    pub fn timer_due(&mut self, cx: &mut Context) {
        (0..PER_INTERVAL).for_each(|_| self.end_one(cx));
        if !self.waiting.is_empty() {
            cx.arm_once(Timer::EndedReplays, INTERVAL_MS);
        }
    }
}
