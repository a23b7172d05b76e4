//! A backend's subscriptions. The first level of a filter chooses tenants, and the rest applies within each of them.

use crate::codec::SubOptions;
use crate::message::QoS;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use smallvec::SmallVec;

/// The first level that chooses every selected tenant.
pub(super) const ALL_TENANTS: &str = "+";
/// The most filters with the same first level. Each message is compared with those of its tenant, and those for all tenants.
const MAX_PER_TENANT: usize = 64;
const MAX_FILTERS: usize = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Filter<'a> {
    /// A tenant's name, or [`ALL_TENANTS`].
    pub tenant: &'a str,
    pub inner: &'a str,
}

impl<'a> Filter<'a> {
    /// `None` if it can match no topic of a tenant.
    pub fn parse(text: &'a str) -> Option<Filter<'a>> {
        let (tenant, inner) = if text == "#" { (ALL_TENANTS, "#") } else { text.split_once('/')? };
        (!inner.is_empty()).then_some(Filter { tenant, inner })
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Subscription {
    pub options: SubOptions,
    pub id: Option<u32>,
}

/// How a message is sent to the backend.
#[derive(Debug, Default)]
pub(super) struct Matched {
    pub qos: QoS,
    pub ids: SmallVec<u32, 2>,
}

type Filters = BTreeMap<Box<str>, Subscription>;

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    by_tenant: BTreeMap<Box<str>, Filters>,
    count: usize,
}

impl Subscriptions {
    /// Adds or replaces a subscription. Returns false if there is no room for it.
    pub fn insert(&mut self, filter: Filter<'_>, subscription: Subscription) -> bool {
        let own = self.by_tenant.get(filter.tenant);
        if !own.is_some_and(|own| own.contains_key(filter.inner)) {
            if self.count >= MAX_FILTERS || own.is_some_and(|own| own.len() >= MAX_PER_TENANT) {
                return false;
            }
            self.count += 1;
        }
        self.by_tenant.entry(filter.tenant.into()).or_default().insert(filter.inner.into(), subscription);
        true
    }

    /// Returns whether the subscription existed.
    pub fn remove(&mut self, filter: Filter<'_>) -> bool {
        let Some(own) = self.by_tenant.get_mut(filter.tenant) else { return false };
        let existed = own.remove(filter.inner).is_some();
        if own.is_empty() {
            self.by_tenant.remove(filter.tenant);
        }
        self.count -= usize::from(existed);
        existed
    }

    /// The subscriptions that apply in a tenant, each with its inner filter. That can occur twice.
    pub fn of_tenant<'a>(
        &'a self,
        tenant: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Subscription)> + use<'a> {
        let lists = self.by_tenant.get(ALL_TENANTS).into_iter().chain(self.by_tenant.get(tenant));
        lists.flatten().map(|(inner, subscription)| (&**inner, subscription))
    }

    /// `None` if only No Local subscriptions match a message that `is_own`.
    pub fn matching(&self, tenant: &str, name: &str, is_own: impl Fn() -> bool) -> Option<Matched> {
        let mut found: Option<Matched> = None;
        let mut is_withheld = false;
        for (_, subscription) in self.of_tenant(tenant).filter(|(inner, _)| topic::matches(inner, name)) {
            if subscription.options.no_local && is_own() {
                is_withheld = true;
                continue;
            }
            let matched = found.get_or_insert_default();
            matched.qos = matched.qos.max(subscription.options.qos);
            matched.ids.extend(subscription.id);
        }
        if found.is_some() || is_withheld {
            return found;
        }
        // It is from a former, wider group, or was on its way when the backend unsubscribed [MQTT-3.10.4-3]. Its group would never
        // send it again.
        Some(Matched { qos: QoS::AtLeastOnce, ids: SmallVec::new() })
    }
}
