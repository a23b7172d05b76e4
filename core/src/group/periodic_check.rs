//! The periodic check of the groups that a shard leads.

use super::leader::group_ref;
use super::{Group, Groups};
use crate::context::Context;
use crate::peer::PeerMsg;
use crate::peer::delivery::Recall;
use crate::pending::timer::Timer;

const CHECK_INTERVAL_MS: u64 = 1000;
/// An offline member of an ordered group loses its keys after this long.
const OFFLINE_MS: u64 = 2000;
/// An idle group stores its cursor this often. Otherwise it would count the log that was trimmed meanwhile as lost.
const CURSOR_REFRESH_MS: u64 = 60_000;

pub(super) fn arm_check(cx: &mut Context) {
    cx.arm_once(Timer::GroupCheck, CHECK_INTERVAL_MS);
}

impl Groups {
    /// Handles [`Timer::GroupCheck`].
    pub(crate) fn run_periodic_check(&mut self, cx: &mut Context) {
        let now = cx.clients.now.mono;
        self.check_departures(cx);
        for id in self.ids(|group| group.roster.is_waiting()) {
            self.read_next(cx, id);
        }
        let awaits_members = self.awaits_claims(cx);
        for id in self.ids(|group| group.kind.has_policy() || !group.leavers.is_empty()) {
            arm_check(cx);
            let Some(group) = self.live(id) else { continue };
            group.recall_from_leavers(cx, id);
            group.recall_keys(cx, id);
            group.check_inherited(cx, id);
            group.look_up_keys(cx, id);
            // A limit must not skip the inherited messages of a member that has yet to report them.
            if !(awaits_members || group.roster.is_waiting()) || group.keys().is_none() {
                group.apply_limits(cx, id);
            }
            if group.keys().is_some() {
                group.retry_withheld();
            }
            let Some(state) = group.kind.policy_state_mut() else { continue };
            if group.cursor.is_needed() && now >= state.refreshed.after_millis(CURSOR_REFRESH_MS) {
                state.refreshed = now;
                group.cursor.note_moved(cx);
            }
            self.assign(cx, id);
        }
    }
}

impl Group {
    /// Takes keys back from the members that are offline or stalled, if another member can have them.
    fn recall_keys(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(state) = self.kind.policy_state().filter(|state| state.keys.is_some()) else { return };
        let (now, timeout_ms) = (cx.clients.now.mono, state.policy.ack_timeout_ms);
        let receiving = self.members.iter().filter(|member| member.window > 0).count();
        for member in self.members.iter_mut().filter(|member| member.held > 0) {
            if receiving <= usize::from(member.window > 0) {
                continue;
            }
            let group = group_ref(cx.me, id);
            if member.away_since.is_some_and(|since| now.micros_since(since) / 1000 >= OFFLINE_MS) {
                cx.send(member.at.shard, Recall::Offline.encode(group, member.at));
            }
            // A member without a window can be connected, for example if it is departing.
            if now.micros_since(member.progress.at) / 1000 >= timeout_ms {
                member.progress.at = now;
                cx.send(member.at.shard, Recall::Stalled.encode(group, member.at));
            }
        }
    }

    /// Asks the connected members whether they have completed their inherited messages.
    fn check_inherited(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(keys) = self.kind.keys_mut() else { return };
        keys.release_inherited(&self.members);
        for member in
            self.members.iter().filter(|member| member.window > 0 && keys.has_inherited_from(member))
        {
            cx.send(
                member.at.shard,
                PeerMsg::GroupRequest { group: group_ref(cx.me, id), member: member.at },
            );
        }
    }
}
