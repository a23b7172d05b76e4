//! Who is in which shared subscription, as the sessions see it and as the leaders do. At rest both are the same: a session
//! without its place gets nothing, and a place without its session holds what others should have.

use crate::group::Groups;
use crate::ids::{SessionUid, TenantId};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// A session's place in a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The tenant of session and group.
    pub tenant: TenantId,
    /// `$share/<group>/…`.
    pub group: Box<str>,
    /// The inner filter.
    pub filter: Box<str>,
    /// Whose.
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
