//! The context that a shard lends to its components: sessions, connections and tenants, and the means to send messages,
//! use the store and set timers. It calls no component.

#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod meter;
pub(crate) mod survey;
mod tenants;

use crate::activity::{Kind, Recorder};
use crate::clients::Clients;
use crate::cluster::custody::Custody;
use crate::cluster::demand::Demand;
use crate::cluster::links::{self, Links};
use crate::cluster::membership::Membership;
use crate::codec::{self, AckKind, Reason};
use crate::config::{ShardConfig, ShardIdentity};
use crate::conn::decisions::DecisionTable;
use crate::conn::handshake::Admission;
use crate::context::meter::Meter;
use crate::effect::{Effect, LogEvent};
use crate::field::{put_skipped, take_default};
use crate::ids::{ConnId, NodeId, SessionId, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::origin::{Origin, PropsScratch};
use crate::peer::PeerMsg;
use crate::peer::batch::{BATCHED_MAX, RouteBatch};
use crate::pending::ops::{Op, Ops};
use crate::pending::timer::Timer;
use crate::policy::TenantPolicies;
use crate::rng::Rng;
use crate::session::ClientKey;
use crate::session::outgoing::Outgoing;
use crate::session::table::SessionTable;
use crate::store::port::{Durability, Write};
use crate::store::position::Position;
use crate::store::read::Read;
use crate::sys::Counters;
use crate::sys::drops::DropStats;
use crate::tenant::Tenancy;
use crate::tenant::memory::Restrictions;
use crate::tenant_state::Tenants;
use crate::time::{Mono, Now};
use crate::timeline::Timeline;
use crate::timer::Wheel;
use crate::topic::ListId;
use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The interval at which operations are checked for timeouts.
const OP_TIMEOUT_CHECK_MS: u64 = 500;
const RETRY_MS: u64 = 200;

/// The state that all components of a shard share.
#[derive(Debug)]
pub(crate) struct Context {
    pub me: ShardIx,
    pub shards: u16,
    pub rng: Rng,
    pub hash_seed: u64,
    pub interest_seed: u64,
    pub clients: Clients,
    pub tenants: Tenants,
    pub tenancy: Tenancy,
    /// Counts changes of settings and rules, starting at 1.
    pub rules_version: u64,
    pub meter: Meter,
    /// `None` on a single node.
    pub membership: Option<Membership>,
    pub links: Links,
    pub demand: Demand,
    pub restoring: bool,
    /// Shards that have not reported their restored interest yet. Until they have, every message counts as wanted.
    pub restoring_shards: BTreeSet<ShardIx>,
    pub draining: bool,
    pub restrictions: Restrictions,
    pub policies: TenantPolicies,
    /// See [`ShardConfig::loaders`].
    pub loaders: BTreeSet<NodeId>,
    pub timeline: Timeline,
    /// How often [`Context::first_serial`] was called.
    serials: u64,
    pub decisions: DecisionTable,
    /// Set while declared groups shorten the lease: the configured period in ms, and when the next renewal is due.
    pub short_lease: Option<(u64, Mono)>,
    /// A drain waits for this shard's groups until this time at most.
    pub drain_ends: Mono,
    /// The store has reported that it cannot commit until more of its nodes return. What can do without it does not wait.
    pub lacks_quorum: bool,
    pub custody: Custody,
    pub survey: survey::Survey,
    /// The next session slot whose backlog has yet to follow a change of the limits.
    pub backlog_review: Option<u32>,
    /// A complete pass whose needs the driver has yet to take.
    finished_survey: Option<Box<survey::Pass>>,
    pub activity: Recorder,
    /// Connections whose buffered input can be processed again.
    pub resumable: Vec<ConnId>,
    /// Admitted connections whose session is no longer busy.
    pub readmit: Vec<(ConnId, Box<Admission>)>,
    pub effects: Vec<Effect>,
    /// Scratch space for topic matching.
    pub lists: Vec<ListId>,
    /// Scratch space for a message's origin and properties.
    pub props: Option<Box<PropsScratch>>,
    pub ops: Ops,
    pub wheel: Wheel<Timer>,
    /// Messages from this shard to itself.
    pub own_messages: VecDeque<PeerMsg>,
    /// Small unlogged messages for each other shard, collected until the next poll.
    batches: Vec<RouteBatch>,
    /// The pending timers that were set by [`Context::arm_once`].
    armed: Vec<Timer>,
    next_token: u64,
}

crate::field::fields! {
    Context {
        me, shards, rng, hash_seed, interest_seed, clients, tenants, tenancy, rules_version, meter, membership, links, demand,
        restoring, restoring_shards, restrictions, policies, loaders, timeline, serials, decisions, short_lease, drain_ends, lacks_quorum, custody, survey, backlog_review, draining, resumable, readmit, ops, wheel, own_messages, batches, armed, next_token;
        activity(put_skipped, take_default), effects(put_skipped, take_default),
        lists(put_skipped, take_default), props(put_skipped, take_default), finished_survey(put_skipped, take_default)
    }
}

impl Context {
    pub fn new(identity: ShardIdentity, config: ShardConfig, now: Now) -> Context {
        // Drivers derive shard seeds by addition, and the generator steps by a constant. Without mixing, neighbouring shards
        // would draw the same session identities.
        let mut rng = Rng::new(Rng::new(identity.seed ^ u64::from(identity.shard.0) << 48).next_u64());
        let hash_seed = rng.next_u64();
        let mut cx = Context {
            me: identity.shard,
            shards: identity.shards.max(1),
            rng,
            hash_seed,
            interest_seed: identity.interest_seed,
            clients: Clients {
                now,
                system_now: now,
                settings: Box::new(config.settings),
                sessions: SessionTable::default(),
                conns: Vec::new(),
                dirty: Vec::new(),
                head: Position::start(),
                counters: Counters::default(),
                followups: Vec::new(),
                sent: Vec::new(),
                rule_work: 0,
                rates: Default::default(),
                drops: DropStats::new(hash_seed),
            },
            tenants: Tenants::default(),
            tenancy: Tenancy::default(),
            rules_version: 1,
            meter: Default::default(),
            membership: identity.cluster.map(Membership::new),
            links: Links::new(identity.cluster.map(|cluster| cluster.node)),
            restoring: true,
            demand: Demand::default(),
            restoring_shards: (0..identity.shards).map(ShardIx).filter(|s| *s != identity.shard).collect(),
            draining: false,
            restrictions: Default::default(),
            policies: config.policies,
            loaders: config.loaders,
            timeline: Timeline::default(),
            activity: Recorder::default(),
            short_lease: Default::default(),
            drain_ends: Default::default(),
            lacks_quorum: Default::default(),
            custody: Default::default(),
            survey: Default::default(),
            backlog_review: Default::default(),
            finished_survey: None,
            serials: Default::default(),
            decisions: Default::default(),
            props: None,
            resumable: Vec::new(),
            readmit: Vec::new(),
            effects: Vec::new(),
            lists: Vec::new(),
            ops: Ops::default(),
            wheel: Wheel::new(now.mono),
            own_messages: VecDeque::new(),
            batches: (0..identity.shards).map(|_| RouteBatch::default()).collect(),
            armed: Vec::new(),
            next_token: 1,
        };
        cx.set_tenancy(config.tenancy);
        cx
    }

    /// Whether this step has done so much work that the rest has to wait for a later one.
    #[inline]
    pub(crate) fn is_step_over(&self) -> bool {
        self.meter.is_exhausted(self.clients.settings.step_budget)
    }

    /// Charges the permission checks of recent deliveries to the step.
    #[inline]
    pub(crate) fn charge_rule_work(&mut self) {
        self.meter.charge(core::mem::take(&mut self.clients.rule_work));
    }

    /// A random number from which to count a publisher's messages.
    pub(crate) fn first_serial(&mut self) -> u64 {
        use core::hash::BuildHasher;
        self.serials += 1;
        foldhash::quality::FixedState::with_seed(self.hash_seed).hash_one(self.serials)
    }

    /// The encoded origin of a message that the broker publishes for a client now.
    pub(crate) fn origin_on_behalf_of(
        &mut self,
        tenant: TenantId,
        client_id: &str,
        username: Option<&str>,
    ) -> Vec<u8> {
        let mut encoded = Vec::new();
        let serial = self.first_serial();
        let erasure_number = self.policies.of(tenant).erasure_number;
        let origin = Origin::new(self.clients.system_now.wall, client_id, username);
        Origin { serial, erasure_number, ..origin }.encode(&mut encoded);
        encoded
    }

    /// Begins a commit.
    pub(crate) fn commit(&mut self, op: Op, mut writes: Vec<Write>, class: Durability) -> crate::ids::OpId {
        if self.is_clustered() {
            crate::cluster::records::index_owner(self.node().unwrap_or_default(), &self.custody, &mut writes);
        }
        let id = self.begin(op);
        self.effects.push(Effect::Commit { op: id, writes, class });
        id
    }

    /// Begins a read.
    pub(crate) fn read(&mut self, op: Op, read: Read) -> crate::ids::OpId {
        let id = self.begin(op);
        self.effects.push(Effect::Read { op: id, read });
        id
    }

    pub(crate) fn begin(&mut self, op: Op) -> crate::ids::OpId {
        let deadline = self.clients.now.mono.after_millis(self.clients.settings.store_deadline_ms);
        self.arm_op_timeouts();
        self.ops.begin(deadline, op)
    }

    /// Sends to a shard, which may be this one.
    pub(crate) fn send(&mut self, to: ShardIx, msg: PeerMsg) {
        if to == self.me {
            self.own_messages.push_back(msg);
        } else if links::is_remote(to) {
            self.send_remote(to, Some(Box::new(msg)));
        } else {
            self.send_batch(to);
            self.effects.push(Effect::Peer { to, msg });
        }
    }

    pub(crate) fn send_remote(&mut self, to: ShardIx, msg: Option<Box<PeerMsg>>) {
        if self.links.send(to, msg, &mut self.effects) {
            self.arm_once(Timer::Retransmit, links::RESEND_MS);
        }
    }

    /// The local number of any node's shard.
    pub(crate) fn number_of(&mut self, node: NodeId, shard: ShardIx) -> ShardIx {
        self.links.number_of(node, shard, self.clients.now.mono)
    }

    /// Requests a filter's messages from the cluster.
    pub(crate) fn add_demand(&mut self, tenant: TenantId, filter: &str) {
        if self.is_clustered() {
            self.demand.add(tenant, filter);
        }
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = ShardIx> + use<> {
        let me = self.me;
        (0..self.shards).map(ShardIx).filter(move |s| *s != me)
    }

    pub(crate) fn log(&mut self, event: LogEvent) {
        self.effects.push(Effect::Log(event));
    }

    /// The durability class that acknowledgements wait for.
    pub(crate) fn durability(&self) -> Durability {
        self.clients.settings.durability
    }

    /// Schedules a retry of failed session loads and group elections.
    pub(crate) fn arm_retry(&mut self) {
        self.arm_once(Timer::RetryFailed, RETRY_MS);
    }

    /// Whether this node has lost contact with the store, which may still serve other nodes.
    pub(crate) fn is_cut_off(&self) -> bool {
        let (now, timeout_ms) = (self.clients.now.mono, self.clients.settings.store_deadline_ms);
        self.membership.as_ref().is_some_and(|membership| membership.is_cut_off(now, timeout_ms))
    }

    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.is_live(node))
    }

    #[inline]
    pub(crate) const fn is_clustered(&self) -> bool {
        self.membership.is_some()
    }

    /// The node that takes over a client's session.
    pub(crate) fn successor_for(&self, (tenant, client): &ClientKey) -> Option<NodeId> {
        self.membership.as_ref()?.successor(&self.tenants.get(tenant.0 as usize)?.name, client)
    }

    /// This node's ID; `None` outside a cluster.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.membership.as_ref().map(|membership| membership.config().node)
    }

    /// Whether another node holds a lease.
    #[inline]
    pub(crate) fn has_other_nodes(&self) -> bool {
        self.membership.as_ref().is_some_and(|all| all.nodes().any(|node| node != all.config().node))
    }

    /// Whether a node is draining.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.is_leaving(node))
    }

    /// Records something about a session's client, if it still has the session.
    pub(crate) fn record_activity(&mut self, id: SessionId, kind: impl FnOnce() -> Kind) {
        if let Some(session) = self.clients.sessions.get(id.idx, id.generation)
            && !crate::identity::is_http_session(session.client_id())
        {
            self.activity.record(session.tenant(), session.client_id(), self.clients.system_now.wall, kind);
        }
    }

    /// Adds a connection's traffic to its tenant's counters, and records it for its client.
    pub(crate) fn report_traffic(&mut self, slot: usize) {
        let Some(conn) = self.clients.conns.get_mut(slot).and_then(Option::as_mut) else { return };
        let Some(tenant) = self.tenants.state_mut(conn.tenant()) else { return };
        conn.traffic_mut().move_to(&mut tenant.counters);
        if let (session, Some(counts), false) =
            (conn.session(), conn.traffic_mut().take_counts(), conn.is_closing())
        {
            self.record_activity(session, || Kind::Traffic(counts));
        }
    }

    /// Records the last traffic of a connection that is closing. Its tenant's counters get it once the socket is closed.
    pub(crate) fn report_counts(&mut self, id: ConnId) {
        if let Some((session, counts)) =
            self.clients.conn(id).map(|conn| (conn.session(), conn.traffic_mut().final_counts()))
        {
            self.record_activity(session, || Kind::Traffic(counts));
        }
    }

    /// How long a drained client's will is held back: as long as after a node failure.
    pub(crate) fn will_hold_secs(&self) -> u32 {
        let Some(config) = self.membership.as_ref().map(Membership::config) else { return 0 };
        let millis =
            self.short_lease.map_or(config.lease_ms, |(configured_ms, _)| configured_ms) + config.grace_ms;
        u32::try_from(millis.div_ceil(1000)).unwrap_or(u32::MAX)
    }

    /// Writes an acknowledgement.
    pub(crate) fn put_ack(&mut self, id: ConnId, kind: codec::AckKind, packet_id: u16, reason: Reason) {
        let ends = match kind {
            AckKind::PubAck | AckKind::PubComp => true,
            AckKind::PubRec => reason.is_error(),
            AckKind::PubRel => false,
        };
        if let (true, Some(conn)) = (ends, self.clients.conn(id)) {
            conn.publishes_mut().finish();
        }
        self.clients
            .write(id, |conn| codec::put_ack(kind, packet_id, reason, conn.version(), conn.out_mut().tail()));
    }

    /// Marks a connection whose held bytes may be processable again.
    pub(crate) fn resume_input(&mut self, id: ConnId) {
        let Some(conn) = self.clients.conn(id) else { return };
        if conn.unblock() {
            self.resumable.push(id);
        }
    }

    /// Routes a message to another shard. Small messages are batched.
    #[inline(always)]
    pub(crate) fn route_to(&mut self, to: ShardIx, item: &mut Outgoing<'_>) {
        if item.parts.payload.len() + item.parts.props.len() > BATCHED_MAX {
            let message = item.message();
            self.send(to, PeerMsg::Route { message });
            return;
        }
        let Some(batch) = self.batches.get_mut(to.0 as usize).debug_expect("every shard has a batch") else {
            return;
        };
        batch.push(&item.parts);
        if batch.is_full() {
            self.send_batch(to);
        }
    }

    /// Sends a shard's batch, which must precede any other message to it.
    pub(crate) fn send_batch(&mut self, to: ShardIx) {
        let Some(batch) = self.batches.get_mut(to.0 as usize).filter(|b| !b.is_empty()) else { return };
        let batch = Box::new(batch.take_all());
        self.effects.push(Effect::Peer { to, msg: PeerMsg::Routes(batch) });
    }

    pub(crate) fn new_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    pub(crate) fn arm_op_timeouts(&mut self) {
        self.arm_once(Timer::OpTimeouts, OP_TIMEOUT_CHECK_MS);
    }

    pub(crate) fn arm_flush(&mut self) {
        self.arm_once(Timer::Flush, self.clients.settings.cursor_flush_ms);
    }

    /// Sets a timer unless it is already pending.
    pub(crate) fn arm_once(&mut self, timer: Timer, delay_ms: u64) {
        if !self.armed.contains(&timer) {
            self.armed.push(timer);
            self.set_timer(self.clients.now.mono.after_millis(delay_ms), timer);
        }
    }

    /// Allows a timer that has fired to be set again.
    pub(crate) fn disarm(&mut self, timer: Timer) {
        self.armed.retain(|armed| *armed != timer);
    }

    pub(crate) fn set_timer(&mut self, at: Mono, timer: Timer) {
        self.wheel.insert(at, timer);
    }
}
