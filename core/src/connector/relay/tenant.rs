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
        // A filter that is not granted was accepted as a former one, perhaps of another tenant.
        if self.has_group(grants, inner) || !grants.may_subscribe(inner) {
            let own = (self.is_selected && grants.is_durable(inner)).then_some(inner);
            return self.first_backlog(inner).or(own).map(of_group);
        }
        self.is_selected.then(|| inner.into())
    }

    /// The oldest former filter that precedes `inner`: one that shares topics with it, or with a later one that precedes it.
    fn first_backlog(&self, inner: &str) -> Option<&str> {
        let mut preceding = Vec::<&str>::new();
        for former in self.former_topics.iter().rev() {
            if topic::overlap(former, inner) || preceding.iter().any(|later| topic::overlap(former, later)) {
                preceding.push(former);
            }
        }
        preceding.pop()
    }

    /// Whether a group has, or has had, exactly this filter.
    fn has_group(&self, grants: &Grants, inner: &str) -> bool {
        grants.is_durable(inner) || self.former_topics.iter().any(|former| former == inner)
    }

    /// Whether this tenant is a reason to accept a new subscription to `inner`.
    pub(super) fn accepts(&self, service: &str, grants: &Grants, inner: &str) -> bool {
        (self.has_group(grants, inner) || grants.may_subscribe(inner))
            && self.internal_filter(service, grants, inner).is_some()
    }

    pub(super) fn may_receive(&self, grants: &Grants, name: &str) -> bool {
        self.is_selected && grants.may_receive(name)
            || self.former_topics.iter().any(|former| topic::matches(former, name))
    }
}
