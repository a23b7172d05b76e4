//! What a service reaches in one tenant: all that it is granted, or only the backlog that it has accepted there.

use super::grants::Grants;
use crate::declared::service_group;
use crate::ids::TenantId;
use crate::topic;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// A tenant that a service selects, or in which it still has a backlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenant {
    /// A tenant that reuses a name has another ID.
    pub id: TenantId,
    /// The first level of its topics.
    pub name: Box<str>,
    /// The number of its latest erasure. When this changes, its messages are read again.
    pub erasure_number: u64,
    /// Whether the grants apply in it.
    pub is_selected: bool,
    /// The filters of the groups that only deliver their backlog, oldest first.
    pub former_topics: Vec<String>,
}

impl Tenant {
    /// A selected tenant without erasures or former groups.
    #[must_use]
    pub fn selected(id: TenantId, name: &str) -> Tenant {
        Tenant { id, name: name.into(), erasure_number: 0, is_selected: true, former_topics: Vec::new() }
    }

    /// The filter with which a link serves a backend's subscription to `inner`. `None` if that gets nothing in this tenant.
    ///
    /// A durable subscription first gets the backlog of each former group that shares topics with it, so those stay in order.
    pub(super) fn internal_filter(&self, service: &str, grants: &Grants, inner: &str) -> Option<String> {
        let of_group = |filter: &str| format!("$share/{}/{filter}", service_group(service, filter));
        if grants.is_durable(inner) || self.former_topics.iter().any(|former| former == inner) {
            let former = self.former_topics.iter().find(|former| topic::overlap(former, inner));
            return former.map(String::as_str).or(self.is_selected.then_some(inner)).map(of_group);
        }
        (self.is_selected && grants.may_subscribe(inner)).then(|| inner.into())
    }

    pub(super) fn may_receive(&self, grants: &Grants, name: &str) -> bool {
        self.is_selected && grants.may_receive(name)
            || self.former_topics.iter().any(|former| topic::matches(former, name))
    }
}
