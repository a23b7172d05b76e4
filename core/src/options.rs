//! The settings of a shard that can grow: origins, stored QoS 0, declared groups and streams, and presence. Every new
//! setting goes here, because programs can construct the released [`Settings`](crate::settings::Settings).

use crate::declared::{Declared, GroupPolicy, StreamPolicy};
use crate::erasure::{Erasure, is_erased};
use crate::field::Added;
use crate::history::StreamIdentity;
use crate::ids::{NodeId, TenantId};
use crate::message::Message;
use crate::store::position::Position;
use crate::time::Wall;
use crate::timeline::Timeline;
use crate::topic;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How a tenant's authorization service is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServicePolicy {
    /// Decisions are valid only for one revision of the settings.
    pub revision: u64,
    pub cache_ttl_ms: u64,
}

crate::field::fields! { ServicePolicy { revision, cache_ttl_ms } }

/// Up to this many filters are compared one by one.
const MATCH_ONE_BY_ONE: usize = 16;

/// By default, messages have no [origin](crate::origin), and only [`Settings::keep_qos0`](crate::settings::Settings)
/// stores QoS 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardOptions {
    /// See [`ShardOptions::order_downgrades`].
    orders_downgrades: Added<bool, 51>,
    /// See [`ShardOptions::store_cursors_with_records`].
    stores_cursors_with_records: Added<bool, 50>,
    /// See [`ShardOptions::store_purges`].
    stores_purges: Added<bool, 49>,
    /// See [`ShardOptions::await_predecessors`].
    awaits_predecessors: Added<bool, 48>,
    /// See [`ShardOptions::hide_tenant_deletions`].
    hides_tenant_deletions: Added<bool, 47>,
    /// See [`ShardOptions::list_refused_filters`].
    lists_refused_filters: Added<bool, 46>,
    /// See [`ShardOptions::delay_publishes`].
    delays_publishes: Added<bool, 45>,
    /// See [`ShardOptions::route_unstored`].
    routes_unstored: Added<bool, 44>,
    /// See [`ShardOptions::answer_pings_early`].
    answers_pings_early: Added<bool, 43>,
    /// The tenants whose QoS 0 backlogs may use more than `qos0_backlog_bytes`.
    spared_backlog_bytes: Added<BTreeMap<TenantId, usize>, 42>,
    /// See [`ShardOptions::add_loader`]. The values are unused.
    loaders: Added<BTreeMap<NodeId, bool>, 41>,
    /// The tenants with receipts. The values are unused.
    receipts: Added<BTreeMap<TenantId, bool>, 31>,
    cursor_fields: Added<bool, 13>,
    emqx_prefixes: Added<bool, 11>,
    erasure_numbers: Added<BTreeMap<TenantId, u64>, 10>,
    /// The filters of the streams that keep QoS 0 messages. The values are unused.
    history_qos0: Added<BTreeMap<TenantId, BTreeMap<Box<str>, bool>>, 12>,
    /// By tenant and stream filter, the time before which a restore has left a gap.
    history_gaps: Added<BTreeMap<TenantId, BTreeMap<Box<str>, Wall>>, 20>,
    /// By tenant and stream filter, where the log ended when the stream was created or restored.
    history_starts: Added<BTreeMap<TenantId, BTreeMap<Box<str>, Position>>, 27>,
    checks_owners: Added<bool, 9>,
    qos0_backlog_bytes: Added<usize, 8>,
    erasures: Added<BTreeMap<TenantId, Arc<Vec<Erasure>>>, 7>,
    services: Added<BTreeMap<TenantId, ServicePolicy>, 6>,
    /// The tenants with Sparkplug birth certificates. The values are unused.
    sparkplug: Added<BTreeMap<TenantId, bool>, 5>,
    cursor_pages: Added<bool, 4>,
    timeline: Added<Timeline, 3>,
    /// By tenant and filter.
    identities: Added<BTreeMap<TenantId, BTreeMap<Box<str>, StreamIdentity>>>,
    adds_origin: bool,
    hides_usernames: bool,
    /// The filters of each tenant, and under `None` those of all tenants. The values are unused.
    stored_qos0: BTreeMap<Option<TenantId>, BTreeMap<Box<str>, bool>>,
    declared: BTreeMap<TenantId, Declared>,
    /// The tenants with presence messages. The values are unused.
    presence: BTreeMap<TenantId, bool>,
}

crate::field::fields! { ShardOptions { orders_downgrades, stores_cursors_with_records, stores_purges, awaits_predecessors, hides_tenant_deletions, lists_refused_filters, delays_publishes, routes_unstored, answers_pings_early, spared_backlog_bytes, loaders, receipts, cursor_fields, emqx_prefixes, erasure_numbers, history_qos0, history_gaps, history_starts, checks_owners, qos0_backlog_bytes, erasures, services, sparkplug, cursor_pages, timeline, identities, adds_origin, hides_usernames, stored_qos0, declared, presence } }

impl ShardOptions {
    /// Makes ages follow steady time. Set it before the first record is restored.
    pub fn set_timeline(&mut self, timeline: Timeline) {
        *self.timeline = timeline;
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Names the owner of the sessions and groups that a restore is still writing. It has no lease, yet the shards leave its
    /// records alone. They take them over once the options no longer name it.
    pub fn add_loader(&mut self, node: NodeId) {
        self.loaders.insert(node, true);
    }

    pub(crate) fn loaders(&self) -> impl Iterator<Item = NodeId> {
        self.loaders.keys().copied()
    }

    pub(crate) fn is_loader(&self, node: NodeId) -> bool {
        self.loaders.contains_key(&node)
    }

    /// Promises that the driver responds to [`Shard::owner_check`](crate::shard::Shard::owner_check).
    pub fn check_owners(&mut self) {
        *self.checks_owners = true;
    }

    pub(crate) fn checks_owners(&self) -> bool {
        *self.checks_owners
    }

    /// The most memory that one receiver's QoS 0 messages may use while its socket buffer is full. The default is none.
    pub fn set_qos0_backlog_bytes(&mut self, bytes: usize) {
        *self.qos0_backlog_bytes = bytes;
    }

    /// Makes a single node whose store is full still deliver QoS 0 messages, retained messages and wills to connected
    /// subscribers, at QoS 0.
    pub fn route_unstored(&mut self) {
        *self.routes_unstored = true;
    }

    pub(crate) fn routes_unstored(&self) -> bool {
        *self.routes_unstored
    }

    /// Makes `$delayed/SECONDS/TOPIC` a delayed publish, if EMQX's prefixes are on.
    pub fn delay_publishes(&mut self) {
        *self.delays_publishes = true;
    }

    /// The delay in seconds that a topic asks for, and the topic without that prefix.
    #[inline]
    pub(crate) fn split_delay<'a>(&self, topic: &'a str) -> (u32, &'a str) {
        if self.has_emqx_prefixes() && *self.delays_publishes {
            topic::emqx::split_delay(topic).unwrap_or((0, topic))
        } else {
            (0, topic)
        }
    }

    /// Keeps the removal of a deleted tenant's retained messages from the subscribers that it still has.
    pub fn hide_tenant_deletions(&mut self) {
        *self.hides_tenant_deletions = true;
    }

    pub(crate) fn hides_tenant_deletions(&self) -> bool {
        *self.hides_tenant_deletions
    }

    /// Lists the filters that limits refuse among the denials.
    pub fn list_refused_filters(&mut self) {
        *self.lists_refused_filters = true;
    }

    pub(crate) fn lists_refused_filters(&self) -> bool {
        *self.lists_refused_filters
    }

    /// Keeps a QoS 0 message from overtaking the stored ones of a subscription that was lowered to QoS 0.
    pub fn order_downgrades(&mut self) {
        *self.orders_downgrades = true;
    }

    pub(crate) fn orders_downgrades(&self) -> bool {
        *self.orders_downgrades
    }

    /// Makes every write of a session's record include its cursor, until the cursor of its last disconnect is stored.
    pub fn store_cursors_with_records(&mut self) {
        *self.stores_cursors_with_records = true;
    }

    pub(crate) fn stores_cursors_with_records(&self) -> bool {
        *self.stores_cursors_with_records
    }

    /// Makes the response to a session's purge wait for the write of its cursor.
    pub fn store_purges(&mut self) {
        *self.stores_purges = true;
    }

    pub(crate) fn stores_purges(&self) -> bool {
        *self.stores_purges
    }

    /// Makes a takeover wait briefly if the previous connection has unprocessed QoS 0 publishes.
    pub fn await_predecessors(&mut self) {
        *self.awaits_predecessors = true;
    }

    pub(crate) fn awaits_predecessors(&self) -> bool {
        *self.awaits_predecessors
    }

    /// Makes a PINGREQ overtake the packets that wait for an authorization service.
    pub fn answer_pings_early(&mut self) {
        *self.answers_pings_early = true;
    }

    pub(crate) fn answers_pings_early(&self) -> bool {
        *self.answers_pings_early
    }

    /// Sets exceptions to [`ShardOptions::set_qos0_backlog_bytes`].
    pub fn set_spared_backlog_bytes(&mut self, bytes: BTreeMap<TenantId, usize>) {
        *self.spared_backlog_bytes = bytes;
    }

    pub(crate) fn qos0_backlog_bytes(&self, tenant: TenantId) -> usize {
        self.spared_backlog_bytes.get(&tenant).copied().unwrap_or(*self.qos0_backlog_bytes)
    }

    /// Whether `$queue/` is a shared subscription, `$exclusive/` is refused, and `$delayed/` is reserved.
    pub fn set_emqx_prefixes(&mut self, on: bool) {
        *self.emqx_prefixes = on;
    }

    pub(crate) fn has_emqx_prefixes(&self) -> bool {
        *self.emqx_prefixes
    }

    /// The filter under which a session holds the subscription that a client calls `raw`.
    pub(crate) fn standard_filter<'a>(&self, raw: &'a str) -> Cow<'a, str> {
        if self.has_emqx_prefixes() { topic::emqx::standard_filter(raw) } else { Cow::Borrowed(raw) }
    }

    /// Whether the store reads cursor pages. It must not be turned off again.
    pub fn set_cursor_pages(&mut self, on: bool) {
        *self.cursor_pages = on;
    }

    pub(crate) fn has_cursor_pages(&self) -> bool {
        *self.cursor_pages
    }

    /// Whether every node of the cluster reads the optional fields of a group's cursor.
    pub fn set_cursor_fields(&mut self, on: bool) {
        *self.cursor_fields = on;
    }

    pub(crate) fn has_cursor_fields(&self) -> bool {
        *self.cursor_fields
    }

    /// Whether new messages get an origin. Every node that may read them must understand it.
    pub const fn set_origin(&mut self, on: bool) {
        self.adds_origin = on;
    }

    /// See [`ShardOptions::set_origin`].
    #[inline]
    #[must_use]
    pub const fn adds_origin(&self) -> bool {
        self.adds_origin
    }

    /// Whether subscribers that ask for origins get them without the user. It applies from their next connection on.
    pub const fn hide_usernames(&mut self, on: bool) {
        self.hides_usernames = on;
    }

    pub(crate) const fn hides_usernames(&self) -> bool {
        self.hides_usernames
    }

    /// Stores the QoS 0 messages that match a valid `filter`, in one tenant or in all.
    pub fn store_qos0(&mut self, tenant: Option<TenantId>, filter: &str) {
        self.stored_qos0.entry(tenant).or_default().insert(filter.into(), true);
    }

    /// Stores the QoS 0 messages of a stream's `filter`, without queuing them for clients.
    pub fn store_qos0_in_history(&mut self, tenant: TenantId, filter: &str) {
        self.history_qos0.entry(tenant).or_default().insert(filter.into(), true);
    }

    /// Keeps a retained `$presence/<client>` message for each client of a tenant.
    pub fn show_presence(&mut self, tenant: TenantId) {
        self.presence.insert(tenant, true);
    }

    #[inline]
    pub(crate) fn shows_presence(&self, tenant: TenantId) -> bool {
        self.presence.contains_key(&tenant)
    }

    pub(crate) fn has_same_presence(&self, other: &ShardOptions) -> bool {
        self.presence == other.presence
    }

    /// Makes the replays of a stream report a gap if they start before this time.
    pub fn add_history_gap(&mut self, tenant: TenantId, filter: &str, before: Wall) {
        self.history_gaps.entry(tenant).or_default().insert(filter.into(), before);
    }

    pub(crate) fn has_history_gap(&self, tenant: TenantId, filter: &str, since: Wall) -> bool {
        self.history_gaps.get(&tenant).and_then(|gaps| gaps.get(filter)).is_some_and(|end| since < *end)
    }

    /// Notes where the log ended when the stream with this filter was created or restored.
    pub fn start_history_after(&mut self, tenant: TenantId, filter: &str, start: Position) {
        self.history_starts.entry(tenant).or_default().insert(filter.into(), start);
    }

    /// The position after which a reader of `filter` begins if it has none of its own.
    pub(crate) fn history_start(&self, tenant: TenantId, filter: &str) -> Position {
        let stream = self.declared(tenant).and_then(|declared| declared.stream_of(filter));
        let start = stream.and_then(|stream| self.history_starts.get(&tenant)?.get(&*stream.filter));
        start.cloned().unwrap_or_default()
    }

    /// Makes the messages that an erasure covers unreadable.
    pub fn add_erasure(&mut self, tenant: TenantId, erasure: Erasure) {
        Arc::make_mut(self.erasures.entry(tenant).or_default()).push(erasure);
    }

    /// Makes a tenant's new messages follow its erasure with this number, whether or not that has finished.
    pub fn raise_erasure_number(&mut self, tenant: TenantId, number: u64) {
        let latest = self.erasure_numbers.entry(tenant).or_default();
        *latest = number.max(*latest);
    }

    #[inline]
    pub(crate) fn erasure_number(&self, tenant: TenantId) -> u64 {
        self.erasure_numbers.get(&tenant).copied().unwrap_or(0)
    }

    pub(crate) fn erasures(&self, tenant: TenantId) -> Option<&Arc<Vec<Erasure>>> {
        self.erasures.get(&tenant)
    }

    /// Whether a message has been erased, or is being erased.
    pub(crate) fn is_erased(&self, message: &Message) -> bool {
        let active = self.erasures(message.tenant).map_or(&[][..], |active| active.as_slice());
        is_erased(active, message.topic(), message.stored_props())
    }

    /// The erasures that have begun or ended since `former`.
    pub(crate) fn changed_erasures(&self, former: &ShardOptions) -> BTreeMap<TenantId, Vec<Erasure>> {
        let mut changed = BTreeMap::<_, Vec<_>>::new();
        for (one, other) in [(self, former), (former, self)] {
            for (tenant, erasures) in one.erasures.iter() {
                let is_common = |erasure| other.erasures(*tenant).is_some_and(|all| all.contains(erasure));
                for erasure in erasures.iter().filter(|erasure| !is_common(erasure)) {
                    changed.entry(*tenant).or_default().push(erasure.clone());
                }
            }
        }
        changed
    }

    /// Sends a tenant's publishes and subscriptions to its authorization service. A new `revision` discards the cached decisions.
    pub fn use_service(&mut self, tenant: TenantId, revision: u64, cache_ttl_ms: u64) {
        self.services.insert(tenant, ServicePolicy { revision, cache_ttl_ms });
    }

    pub(crate) fn service(&self, tenant: TenantId) -> Option<ServicePolicy> {
        self.services.get(&tenant).copied()
    }

    /// The tenants that have gained or lost their service since `former`.
    pub(crate) fn toggled_services(&self, former: &ShardOptions) -> BTreeSet<TenantId> {
        let all = self.services.keys().chain(former.services.keys()).copied();
        all.filter(|tenant| self.services.contains_key(tenant) != former.services.contains_key(tenant))
            .collect()
    }

    pub(crate) fn has_same_services(&self, other: &ShardOptions) -> bool {
        self.services == other.services
    }

    /// Keeps a tenant's Sparkplug birth certificates.
    pub fn keep_births(&mut self, tenant: TenantId) {
        self.sparkplug.insert(tenant, true);
    }

    #[inline]
    pub(crate) fn keeps_births(&self, tenant: TenantId) -> bool {
        !self.sparkplug.is_empty() && self.sparkplug.contains_key(&tenant)
    }

    pub(crate) fn has_same_sparkplug(&self, other: &ShardOptions) -> bool {
        self.sparkplug == other.sparkplug
    }

    /// Publishes the outcomes of a tenant's commands under `$receipts/`. It needs [origins](ShardOptions::set_origin).
    pub fn send_receipts(&mut self, tenant: TenantId) {
        self.receipts.insert(tenant, true);
    }

    #[inline]
    pub(crate) fn sends_receipts(&self, tenant: TenantId) -> bool {
        self.receipts.contains_key(&tenant)
    }

    pub(crate) fn has_same_receipts(&self, other: &ShardOptions) -> bool {
        self.receipts == other.receipts
    }

    /// Declares a group of a tenant.
    pub fn declare_group(&mut self, tenant: TenantId, name: &str, policy: GroupPolicy) {
        self.declared.entry(tenant).or_default().groups.insert(name.into(), policy);
    }

    /// Declares a stream of a tenant.
    pub fn declare_stream(&mut self, tenant: TenantId, policy: StreamPolicy) {
        self.declared.entry(tenant).or_default().streams.push(policy);
    }

    #[inline]
    /// Identifies the history of the stream with this filter.
    pub fn identify_stream(&mut self, tenant: TenantId, filter: &str, identity: StreamIdentity) {
        self.identities.entry(tenant).or_default().insert(filter.into(), identity);
    }

    /// When the stream with this filter was created. `None` if `position` is not valid for it.
    pub(crate) fn check_position(
        &self,
        tenant: TenantId,
        filter: &str,
        position: &str,
    ) -> Option<crate::time::Wall> {
        let Some(streams) = self.identities.get(&tenant) else { return Some(Default::default()) };
        streams.get(filter).filter(|own| own.accepts(position, streams.values())).map(StreamIdentity::created)
    }

    pub(crate) fn declared(&self, tenant: TenantId) -> Option<&Declared> {
        self.declared.get(&tenant)
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.declared.values().any(|declared| !declared.groups.is_empty())
    }

    /// Whether a stream holds all messages of a filter or topic.
    #[inline]
    pub(crate) fn is_in_stream(&self, tenant: TenantId, filter: &str) -> bool {
        self.declared(tenant).is_some_and(|declared| declared.stream_of(filter).is_some())
    }

    #[inline(always)]
    pub(crate) fn stores_qos0(&self, tenant: TenantId, name: &str) -> bool {
        self.queues_qos0(tenant, name)
            || !self.history_qos0.is_empty() && Self::matches(self.history_qos0.get(&tenant), name)
    }

    #[inline(always)]
    pub(crate) fn queues_qos0(&self, tenant: TenantId, name: &str) -> bool {
        !self.stored_qos0.is_empty()
            && [None, Some(tenant)].iter().any(|of| Self::matches(self.stored_qos0.get(of), name))
    }

    fn matches(filters: Option<&BTreeMap<Box<str>, bool>>, name: &str) -> bool {
        let Some(filters) = filters else { return false };
        if filters.len() <= MATCH_ONE_BY_ONE {
            return filters.keys().any(|filter| topic::matches(filter, name));
        }
        let mut found = false;
        topic::ordered::for_each_match(filters, name, |_| found = true);
        found
    }
}
