//! The work that a shard repeats each second for the groups that it leads.
//!
//! It applies backlog limits, takes messages back from sessions that do not acknowledge them, and retries whatever waits for a
//! member. The timer runs only while a group has a policy (`declared_and_replays.rs`) or waits for a session.

use super::leader::group_ref;
use super::{Group, Groups};
use crate::context::Context;
use crate::peer::PeerMsg;
use crate::peer::delivery::Recall;
use crate::pending::timer::Timer;
use crate::time::Mono;

const CHECK_INTERVAL_MS: u64 = 1000;
/// An offline member of an ordered group loses its keys after this long.
const OFFLINE_MS: u64 = 2000;
/// An idle group stores its cursor this often. Otherwise it would count the log that was trimmed meanwhile as lost.
const CURSOR_REFRESH_MS: u64 = 60_000;

/// Schedules the next check, unless one is scheduled already.
pub(super) fn arm_check(cx: &mut Context) {
    cx.arm_once(Timer::GroupCheck, CHECK_INTERVAL_MS);
}

impl Groups {
    /// Handles [`Timer::GroupCheck`].
    pub(crate) fn run_periodic_check(&mut self, cx: &mut Context) {
        self.check_departures(cx);
        for id in self.ids(|group| group.roster.is_waiting()) {
            self.read_next(cx, id);
        }
        let awaits_restored_members = self.awaits_claims(cx);
        for id in self.ids(|group| group.kind.has_policy() || !group.leavers.is_empty()) {
            arm_check(cx);
            let Some(group) = self.live(id) else { continue };
            group.recall_from_leavers(cx, id);
            group.recall_keys(cx, id);
            group.check_inherited(cx, id);
            group.look_up_keys(cx, id);
            // A limit must not skip the inherited messages of a member that has yet to report them.
            let awaits_members = awaits_restored_members || group.roster.is_waiting();
            let may_skip_inherited = awaits_members && group.is_ordered();
            if !may_skip_inherited {
                group.apply_limits(cx, id);
            }
            if group.is_ordered() {
                group.retry_withheld();
            }
            if !group.kind.has_policy() {
                continue;
            }
            group.refresh_cursor(cx);
            self.assign(cx, id);
        }
    }
}

impl Group {
    /// Takes keys back from the members that are offline or stalled, if another member can have them.
    fn recall_keys(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(state) = self.kind.policy_state().filter(|state| state.keys.is_some()) else { return };
        let ack_timeout_ms = state.policy.ack_timeout_ms;
        let now = cx.clients.now.mono;
        let millis_since = |earlier: Mono| now.micros_since(earlier) / 1000;
        let group = group_ref(cx.me, id);
        let receivers = self.members.iter().filter(|member| member.window > 0).count();
        for member in self.members.iter_mut().filter(|member| member.held > 0) {
            let other_receivers = receivers - usize::from(member.window > 0);
            if other_receivers == 0 {
                continue;
            }
            let is_offline = member.away_since.is_some_and(|since| millis_since(since) >= OFFLINE_MS);
            if is_offline {
                cx.send(member.at.shard, Recall::Offline.encode(group, member.at));
            }
            // Both can be true. A member without a window may still be connected, for example after it has unsubscribed.
            let is_stalled = millis_since(member.progress.at) >= ack_timeout_ms;
            if is_stalled {
                member.progress.at = now;
                cx.send(member.at.shard, Recall::Stalled.encode(group, member.at));
            }
        }
    }

    /// Releases the keys of the inherited messages that are complete, and asks the connected members about the others.
    fn check_inherited(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(keys) = self.kind.keys_mut() else { return };
        keys.release_inherited(&self.members);
        let group = group_ref(cx.me, id);
        for member in &self.members {
            if member.window > 0 && keys.has_inherited_from(member) {
                cx.send(member.at.shard, PeerMsg::GroupRequest { group, member: member.at });
            }
        }
    }

    /// Has the cursor stored once per [`CURSOR_REFRESH_MS`], even if no message has moved it.
    fn refresh_cursor(&mut self, cx: &mut Context) {
        let Some(state) = self.kind.policy_state_mut() else { return };
        let now = cx.clients.now.mono;
        let is_due = now >= state.refreshed.after_millis(CURSOR_REFRESH_MS);
        if is_due && self.cursor.is_needed() {
            state.refreshed = now;
            self.cursor.note_moved(cx);
        }
    }
}
