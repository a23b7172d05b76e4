//! The features that a tenant has turned on or declared, apart from its rules and limits.

pub mod gap;

use self::gap::Gap;
use crate::declared::{Declared, GroupPolicy, StreamPolicy};
use crate::erasure::{Erasure, is_erased};
use crate::history::StreamIdentity;
use crate::ids::TenantId;
use crate::message::Message;
use crate::store::position::Position;
use crate::tenant::map::TenantMap;
use crate::time::Wall;
use crate::topic::FilterSet;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How a tenant's authorization service is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServicePolicy {
    /// Decisions are valid only for one revision of the settings.
    pub revision: u64,
    /// How long a decision is cached, in milliseconds.
    pub cache_ttl_ms: u64,
}

/// Where the history of a stream begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Tells its positions from those of another stream.
    pub identity: StreamIdentity,
    /// Where the log ended when the stream was created or restored.
    pub start: Position,
    /// A restore has left a gap before this time.
    pub gap_before: Option<Wall>,
}

/// One tenant's features. By default, all are off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantPolicy {
    /// Keep a retained `$presence/<client>` message for each client.
    pub presence: bool,
    /// Publish the outcomes of commands under `$receipts/`.
    pub receipts: bool,
    /// Keep Sparkplug birth certificates.
    pub sparkplug: bool,
    /// The client events that connectors want, as [bits](crate::connector::ClientEvent::bit).
    pub client_events: u8,
    /// Set if an authorization service decides on publishes and subscriptions.
    pub service: Option<ServicePolicy>,
    /// The QoS 0 messages that are stored and queued.
    pub queued_qos0: FilterSet,
    /// The QoS 0 messages that streams and connectors keep. They are not queued for clients.
    pub history_qos0: FilterSet,
    /// New messages follow the erasure with this number, whether or not that has finished.
    pub erasure_number: u64,
    /// `None` instead of an empty list.
    erasures: Option<Arc<Vec<Erasure>>>,
    /// `None` without groups and streams.
    declared: Option<Declared>,
    /// By the stream's filter.
    histories: BTreeMap<Box<str>, History>,
    /// By the name of a group, or the client ID of a session. Oldest first.
    gaps: BTreeMap<Box<str>, Vec<Gap>>,
}

impl TenantPolicy {
    /// Declares a group.
    pub fn declare_group(&mut self, name: &str, policy: GroupPolicy) {
        self.declared.get_or_insert_default().groups.insert(name.into(), policy);
    }

    /// Declares a stream.
    pub fn declare_stream(&mut self, policy: StreamPolicy, history: History) {
        self.histories.insert(policy.filter.clone(), history);
        self.declared.get_or_insert_default().streams.push(policy);
    }

    /// Makes a declared group, or the session with this client ID, skip a part of the log that follows its other gaps. A session
    /// skips only what it reads from the log.
    pub fn add_gap(&mut self, reader: &str, gap: Gap) {
        self.gaps.entry(reader.into()).or_default().push(gap);
    }

    #[inline]
    pub(crate) fn gaps_of(&self, reader: &str) -> &[Gap] {
        self.gaps.get(reader).map_or(&[], Vec::as_slice)
    }

    /// Makes the messages that an erasure covers unreadable.
    pub fn add_erasure(&mut self, erasure: Erasure) {
        Arc::make_mut(self.erasures.get_or_insert_default()).push(erasure);
    }

    pub(crate) const fn erasures(&self) -> Option<&Arc<Vec<Erasure>>> {
        self.erasures.as_ref()
    }

    fn erasure_list(&self) -> &[Erasure] {
        self.erasures().map_or(&[], |active| active.as_slice())
    }

    /// The erasures that have begun or ended since `former`.
    pub(crate) fn changed_erasures(&self, former: &TenantPolicy) -> Vec<Erasure> {
        let begun = self.erasure_list().iter().filter(|erasure| !former.erasure_list().contains(erasure));
        let ended = former.erasure_list().iter().filter(|erasure| !self.erasure_list().contains(erasure));
        begun.chain(ended).cloned().collect()
    }

    pub(crate) const fn declared(&self) -> Option<&Declared> {
        self.declared.as_ref()
    }

    /// Whether a stream holds all messages of a filter or topic.
    #[inline]
    pub(crate) fn is_in_stream(&self, filter: &str) -> bool {
        self.declared().is_some_and(|declared| declared.stream_of(filter).is_some())
    }

    /// The position after which a reader of `filter` begins if it has none of its own.
    pub(crate) fn history_start(&self, filter: &str) -> Position {
        let stream = self.declared().and_then(|declared| declared.stream_of(filter));
        let history = stream.and_then(|stream| self.histories.get(&stream.filter));
        history.map(|history| history.start.clone()).unwrap_or_default()
    }

    /// Whether a replay of the stream with this filter starts in a gap that a restore has left.
    pub(crate) fn has_history_gap(&self, filter: &str, since: Wall) -> bool {
        self.histories.get(filter).and_then(|history| history.gap_before).is_some_and(|end| since < end)
    }

    /// When the stream with this filter was created. `None` if `position` is not valid for it.
    pub(crate) fn check_position(&self, filter: &str, position: &str) -> Option<Wall> {
        let own = &self.histories.get(filter)?.identity;
        let all = self.histories.values().map(|history| &history.identity);
        own.accepts(position, all).then(|| own.created())
    }
}

/// The policies of all tenants. Copies share their memory.
#[derive(Clone, Debug, Default)]
pub struct TenantPolicies(TenantMap<Arc<TenantPolicy>>);

impl TenantPolicies {
    /// A tenant's policy.
    #[inline]
    pub(crate) fn of(&self, tenant: TenantId) -> &TenantPolicy {
        static NOTHING: TenantPolicy = TenantPolicy {
            presence: false,
            receipts: false,
            sparkplug: false,
            client_events: 0,
            service: None,
            queued_qos0: FilterSet::EMPTY,
            history_qos0: FilterSet::EMPTY,
            erasure_number: 0,
            erasures: None,
            declared: None,
            histories: BTreeMap::new(),
            gaps: BTreeMap::new(),
        };
        self.0.get(tenant).map_or(&NOTHING, Arc::as_ref)
    }

    /// A tenant's policy, to be changed.
    pub fn entry(&mut self, tenant: TenantId) -> &mut TenantPolicy {
        Arc::make_mut(self.0.entry(tenant).get_or_insert_default())
    }

    /// Replaces a tenant's policy. An equal one stays shared with the copies.
    pub fn set(&mut self, tenant: TenantId, policy: TenantPolicy) {
        if *self.of(tenant) != policy {
            let is_default = policy == TenantPolicy::default();
            self.0.set(tenant, (!is_default).then(|| Arc::new(policy)));
        }
    }

    /// The tenants whose policy differs from that in `former`.
    #[must_use]
    pub fn changed_since(&self, former: &TenantPolicies) -> BTreeSet<TenantId> {
        let mut changed = BTreeSet::new();
        self.0.differing(&former.0, &mut changed);
        changed
    }

    /// Whether a message has been erased, or is being erased.
    pub(crate) fn is_erased(&self, message: &Message) -> bool {
        is_erased(self.of(message.tenant).erasure_list(), message.topic(), message.stored_props())
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.0.iter().any(|(_, policy)| policy.declared().is_some_and(|declared| !declared.groups.is_empty()))
    }
}

crate::field::newtypes!(TenantPolicies);
crate::field::fields! {
    ServicePolicy { revision, cache_ttl_ms }
    History { identity, start, gap_before }
    TenantPolicy {
        presence, receipts, sparkplug, client_events, service, queued_qos0, history_qos0, erasure_number, erasures, declared,
        histories, gaps,
    }
}
