//! A full group makes room by dropping the member that has been offline for the longest time, as with workers that use a new
//! client ID at each start. That session keeps its subscription, and joins again if its client returns.

use super::{Group, Member};
use crate::ids::SessionUid;

impl Group {
    /// `None` if each member is connected or holds messages, or needs a backlog that `newcomer` would not keep.
    pub(super) fn member_to_replace(&self, newcomer: &Member) -> Option<SessionUid> {
        let is_replaceable = |member: &&Member| {
            member.persistent
                && member.window == 0
                && member.held == 0
                && member.holds.is_empty()
                && member.qos <= newcomer.qos
        };
        if !newcomer.persistent {
            return None;
        }
        // A member without a time has been offline since the last restart.
        self.members
            .iter()
            .filter(is_replaceable)
            .min_by_key(|member| member.away_since)
            .map(|member| member.at.uid)
    }
}
