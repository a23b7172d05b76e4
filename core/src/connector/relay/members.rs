//! Keeps a backend's subscriptions in place in each selected tenant. A tenant's receiving link is a member of its groups.

use super::grants::Grants;
use super::links::{LinkId, Links, Role};
use super::subscriptions::{ALL_TENANTS, Subscriptions};
use super::tenant::Tenant;
use crate::codec::{FiltersBuf, NamesBuf, Packet, Property, Props, SubOptions, Subscribe, Unsubscribe};
use crate::connector::next_id;
use crate::ids::TenantId;
use crate::message::QoS;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// The most links that wait for their CONNACK.
const MAX_CONNECTING: usize = 128;
const RESPONSE_TIMEOUT_MS: u64 = 30_000;
/// The pause before a link is opened again doubles from this up to [`MAX_RETRY_MS`].
const MIN_RETRY_MS: u64 = 100;
/// Also the pause before a refused filter is sent again.
const MAX_RETRY_MS: u64 = 5_000;

#[derive(Debug)]
struct Connection {
    link: LinkId,
    last_id: u16,
    /// The inner filter of each SUBSCRIBE that awaits its SUBACK.
    requests: BTreeMap<u16, Box<str>>,
    /// It fails at this time unless a response arrives.
    due: Mono,
    refused: BTreeSet<Box<str>>,
    retry_at: Mono,
}

#[derive(Debug)]
enum State {
    /// No subscription has applied to the tenant yet.
    Unused,
    /// It waits for one of the [`MAX_CONNECTING`] places.
    Queued,
    Open(Connection),
    Failed {
        retry_at: Mono,
    },
}

#[derive(Debug)]
struct Member {
    tenant: Tenant,
    state: State,
    retry_ms: u64,
}

/// What is needed to subscribe in a tenant.
pub(super) struct Wanted<'a> {
    pub service: &'a str,
    pub grants: &'a Grants,
    pub subscriptions: &'a Subscriptions,
}

impl Wanted<'_> {
    pub fn internal_filter(&self, tenant: &Tenant, inner: &str) -> Option<String> {
        tenant.internal_filter(self.service, self.grants, inner)
    }
}

impl Connection {
    /// Sends SUBSCRIBE, unless the backend no longer wants the filter or it gets nothing in this tenant.
    fn subscribe(&mut self, now: Mono, links: &mut Links, wanted: &Wanted<'_>, tenant: &Tenant, inner: &str) {
        let own = wanted.subscriptions.of_tenant(&tenant.name).filter(|(other, _)| *other == inner);
        let Some((_, subscription)) = own.last() else { return };
        let Some(internal) = wanted.internal_filter(tenant, inner) else { return };
        // The relay itself applies the QoS and No Local.
        let options = SubOptions { qos: QoS::AtLeastOnce, no_local: false, ..subscription.options };
        let mut filters = FiltersBuf::new();
        filters.push(&internal, options).unwrap_or_default();
        self.last_id = next_id(self.last_id);
        if self.requests.is_empty() {
            self.due = now.after_millis(RESPONSE_TIMEOUT_MS);
        }
        self.requests.insert(self.last_id, inner.into());
        let packet =
            Subscribe { packet_id: self.last_id, props: Props::EMPTY, filters: filters.as_filters() };
        links.send(self.link, &Packet::Subscribe(packet));
    }
}

/// What a publish needs to know about the tenant that it names.
#[derive(Debug)]
struct Named {
    id: TenantId,
    is_selected: bool,
}

#[derive(Debug, Default)]
pub(super) struct Members {
    all: BTreeMap<TenantId, Member>,
    ids: BTreeMap<Box<str>, Named>,
    queued: VecDeque<TenantId>,
    connecting: BTreeSet<TenantId>,
}

impl Members {
    fn id_of(&self, name: &str) -> Option<TenantId> {
        self.ids.get(name).map(|known| known.id)
    }

    /// The tenant of this name, unless the service only has a backlog there.
    pub fn selected_id(&self, name: &str) -> Option<TenantId> {
        self.ids.get(name).filter(|known| known.is_selected).map(|known| known.id)
    }

    pub fn tenant(&self, id: TenantId) -> Option<&Tenant> {
        self.all.get(&id).map(|member| &member.tenant)
    }

    pub fn ids(&self) -> Vec<TenantId> {
        self.all.keys().copied().collect()
    }

    /// The tenants that the first level of a filter chooses.
    pub fn chosen_by(&self, first_level: &str) -> Vec<TenantId> {
        if first_level == ALL_TENANTS { self.ids() } else { Vec::from_iter(self.id_of(first_level)) }
    }

    pub fn link_of(&self, id: TenantId) -> Option<LinkId> {
        match &self.all.get(&id)?.state {
            State::Open(connection) => Some(connection.link),
            State::Unused | State::Queued | State::Failed { .. } => None,
        }
    }

    /// Adds or updates a tenant. The link of one that has changed must be closed first.
    pub fn insert(&mut self, tenant: &Tenant, subscriptions: &Subscriptions) {
        self.ids.insert(tenant.name.clone(), Named { id: tenant.id, is_selected: tenant.is_selected });
        if let Some(member) = self.all.get_mut(&tenant.id) {
            if member.tenant != *tenant {
                member.tenant = tenant.clone();
                if matches!(member.state, State::Unused) {
                    member.state = State::Queued;
                    self.queued.push_back(tenant.id);
                }
            }
            return;
        }
        let is_wanted = subscriptions.of_tenant(&tenant.name).next().is_some();
        let state = if is_wanted { State::Queued } else { State::Unused };
        self.queued.extend(is_wanted.then_some(tenant.id));
        self.all.insert(tenant.id, Member { tenant: tenant.clone(), state, retry_ms: MIN_RETRY_MS });
    }

    /// Its link must be closed first.
    pub fn remove(&mut self, id: TenantId) {
        debug_assert_eq!(self.link_of(id), None);
        if let Some(member) = self.all.remove(&id) {
            self.ids.remove(&member.tenant.name);
            self.queued.retain(|other| *other != id);
        }
    }

    /// Applies a new subscription in a tenant. Returns whether a response is to be expected soon.
    pub fn subscribe(
        &mut self,
        now: Mono,
        links: &mut Links,
        wanted: &Wanted<'_>,
        id: TenantId,
        inner: &str,
    ) -> bool {
        let Some(member) = self.all.get_mut(&id) else { return false };
        if wanted.internal_filter(&member.tenant, inner).is_none() {
            return false;
        }
        match &mut member.state {
            State::Open(connection) => {
                connection.subscribe(now, links, wanted, &member.tenant, inner);
            }
            State::Unused => {
                member.state = State::Queued;
                self.queued.push_back(id);
            }
            State::Queued => {}
            State::Failed { .. } => return false,
        }
        true
    }

    /// Ends a subscription in a tenant, unless another of the backend's needs it.
    pub fn unsubscribe(&mut self, links: &mut Links, wanted: &Wanted<'_>, id: TenantId, inner: &str) {
        let Some(Member { tenant, state: State::Open(connection), .. }) = self.all.get_mut(&id) else {
            return;
        };
        let Some(internal) = wanted.internal_filter(tenant, inner) else { return };
        let mut others = wanted.subscriptions.of_tenant(&tenant.name);
        if others.any(|(other, _)| wanted.internal_filter(tenant, other).as_ref() == Some(&internal)) {
            return;
        }
        let mut names = NamesBuf::new();
        names.push(&internal).unwrap_or_default();
        connection.last_id = next_id(connection.last_id);
        let packet =
            Unsubscribe { packet_id: connection.last_id, props: Props::EMPTY, filters: names.as_names() };
        links.send(connection.link, &Packet::Unsubscribe(packet));
    }

    /// Opens the links of as many queued tenants as may connect at once. Returns those that no subscription applies to any more.
    ///
    /// `window` gives the most unacknowledged messages of one tenant.
    pub fn open_queued(
        &mut self,
        now: Mono,
        links: &mut Links,
        wanted: &Wanted<'_>,
        window: impl Fn(TenantId) -> u16,
        with_origins: bool,
    ) -> Vec<TenantId> {
        let mut unused = Vec::new();
        while self.connecting.len() < MAX_CONNECTING
            && let Some(id) = self.queued.pop_front()
        {
            let Some(member) = self.all.get_mut(&id) else { continue };
            let tenant = &member.tenant;
            let mut filters =
                BTreeSet::from_iter(wanted.subscriptions.of_tenant(&tenant.name).map(|(inner, _)| inner));
            filters.retain(|inner| wanted.internal_filter(tenant, inner).is_some());
            if filters.is_empty() {
                member.state = State::Unused;
                unused.push(id);
                continue;
            }
            let mut properties = vec![Property::ReceiveMaximum(window(id))];
            properties.extend(with_origins.then_some(Property::UserProperty(super::ORIGIN_PROPERTY, "true")));
            let mut connection = Connection {
                link: links.open(id, Role::Receiver, &properties),
                last_id: 0,
                requests: BTreeMap::new(),
                due: Mono::NEVER,
                refused: BTreeSet::new(),
                retry_at: now,
            };
            for inner in filters {
                connection.subscribe(now, links, wanted, tenant, inner);
            }
            member.state = State::Open(connection);
            self.connecting.insert(id);
        }
        unused
    }

    pub fn connected(&mut self, id: TenantId) {
        self.connecting.remove(&id);
    }

    /// Handles a SUBACK. Returns whether it was the last that the tenant owed.
    pub fn answered(&mut self, now: Mono, id: TenantId, packet_id: u16, is_granted: bool) -> bool {
        let Some(Member { state: State::Open(connection), retry_ms, .. }) = self.all.get_mut(&id) else {
            return false;
        };
        let Some(inner) = connection.requests.remove(&packet_id) else { return false };
        connection.due = now.after_millis(RESPONSE_TIMEOUT_MS);
        if is_granted {
            *retry_ms = MIN_RETRY_MS;
        } else {
            connection.refused.insert(inner);
            connection.retry_at = now.after_millis(MAX_RETRY_MS);
        }
        connection.requests.is_empty()
    }

    /// Reports that a tenant's link has been closed. It is opened again after a pause.
    pub fn closed(&mut self, now: Mono, id: TenantId) {
        self.connecting.remove(&id);
        if let Some(member) = self.all.get_mut(&id) {
            member.state = State::Failed { retry_at: now.after_millis(member.retry_ms) };
            member.retry_ms = (member.retry_ms * 2).min(MAX_RETRY_MS);
        }
    }

    /// Repeats what has failed, and returns the links that do not respond. One that `is_waiting` is not being read.
    pub fn check(
        &mut self,
        now: Mono,
        links: &mut Links,
        wanted: &Wanted<'_>,
        is_waiting: impl Fn(LinkId) -> bool,
    ) -> Vec<LinkId> {
        let mut silent = Vec::new();
        for (id, member) in &mut self.all {
            match &mut member.state {
                State::Failed { retry_at } if now >= *retry_at => {
                    member.state = State::Queued;
                    self.queued.push_back(*id);
                }
                State::Open(connection) if !connection.requests.is_empty() => {
                    if is_waiting(connection.link) {
                        connection.due = now.after_millis(RESPONSE_TIMEOUT_MS);
                    }
                    silent.extend((now >= connection.due).then_some(connection.link));
                }
                State::Open(connection) if now >= connection.retry_at => {
                    for inner in core::mem::take(&mut connection.refused) {
                        connection.subscribe(now, links, wanted, &member.tenant, &inner);
                    }
                }
                State::Unused | State::Queued | State::Open(_) | State::Failed { .. } => {}
            }
        }
        silent
    }

    /// Whether links are wanted, but no tenant has accepted one.
    pub fn is_cut_off(&self) -> bool {
        let is_connected = |(id, member): (&TenantId, &Member)| {
            matches!(member.state, State::Open(_)) && !self.connecting.contains(id)
        };
        self.all.values().any(|member| !matches!(member.state, State::Unused))
            && !self.all.iter().any(is_connected)
    }

    /// The number of tenants in which a subscription is not in place.
    pub fn missing(&self) -> usize {
        let is_missing = |member: &&Member| match &member.state {
            State::Unused => false,
            State::Open(connection) => !connection.requests.is_empty() || !connection.refused.is_empty(),
            State::Queued | State::Failed { .. } => true,
        };
        self.all.values().filter(is_missing).count()
    }
}
