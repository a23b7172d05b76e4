//! Lists group memberships, so that tests can compare the sessions' view with the leaders'. The two agree once no message is
//! in transit. Otherwise a session would receive nothing, or a stale member would hold messages that others should receive.

use crate::group::Groups;
use crate::ids::{SessionUid, TenantId};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// A session's membership in a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The tenant of the session and the group.
    pub tenant: TenantId,
    /// The ShareName from `$share/<group>/…`.
    pub group: Box<str>,
    /// The filter without that prefix.
    pub filter: Box<str>,
    /// The member's session.
    pub session: SessionUid,
}

impl Groups {
    /// The members of the groups led here, each with whether it is receiving.
    pub(crate) fn members(&self) -> BTreeSet<(Place, bool)> {
        let of_group = |group: &crate::group::Group| {
            let place = |member: &crate::group::Member| Place {
                tenant: group.tenant,
                group: group.name.clone(),
                filter: group.filter.clone(),
                session: member.at.uid,
            };
            group.members.iter().map(|m| (place(m), m.window > 0)).collect::<BTreeSet<_>>()
        };
        self.slab.iter().flat_map(|(_, _, group)| of_group(group)).collect()
    }
}
