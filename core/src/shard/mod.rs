//! The shard: one single-threaded state machine that owns many connections and sessions.
//!
//! Driver contract: one [`Shard::handle`], then [`Shard::poll`] until [`Step::Idle`], executing the
//! effects and writing the dirty sockets in between; then wait for the wake-up time or an input.

pub mod input;

mod admin;
mod certificates;
mod close;
pub(crate) mod cluster;
mod complete;
mod connect;
mod delayed;
mod delete_tenant;
mod erasures;
pub(crate) mod fanout;
mod fanout_queue;
pub(crate) mod fence;
mod lifecycle;
mod log_needs;
mod notices;
mod owner_checks;
mod parts;
pub mod preflight;
mod presence;
mod publish;
pub(crate) mod publish_checks;
mod receive;
mod reconfigure;
mod refused_filters;
mod repeats;
mod replay;
mod restore;
mod schedule;
mod service_checks;
mod stats;
pub(crate) mod suback;
mod subscribe;
mod successors;
mod timeouts;
mod timers;
mod unstored;
mod will;

pub use crate::report::memory::MemorySweep;
pub use delayed::{cancels_delayed_publishes, moves_delayed_publishes};
pub use schedule::FanoutBacklog;
pub use stats::Census;
pub use successors::MAX_INHERITED_BYTES;

use crate::cluster::moving::Redirects;
use crate::config::{ShardConfig, ShardIdentity};
use crate::conn::Conn;
use crate::conn::applicant::Applicant;
use crate::conn::outbuf::OutBuf;
use crate::context::Context;
use crate::delivery::discards::Discards;
use crate::delivery::expiry::ExpirySweep;
use crate::delivery::receipt_commits::Receipts;
use crate::field::{put_skipped, take_default};
use crate::group::Groups;
use crate::group::ended_replays::EndedReplays;
use crate::ids::ConnId;
use crate::pending::timer::Timer;
use crate::persistence::Persistence;
use crate::quota::Quotas;
use crate::retained::scan::Scans;
use crate::route_cache::{RouteCache, RouteTable};
use crate::session::deadlines::Deadlines;
use crate::shard::cluster::Cluster;
use crate::shard::cluster::claims::ClaimSweep;
use crate::shard::cluster::takeover_turns::TakeoverTurns;
use crate::shard::fence::Commits;
use crate::shard::input::{Input, Outbox, Step};
use crate::shard::parts::Parts;
use crate::shard::restore::Restoring;
use crate::shard::schedule::{FanoutLoad, Kind, Schedule};
use crate::shard::suback::PendingSubAck;
use crate::slab::Slab;
use crate::time::{Mono, Now};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A gap of this many ms between calls means that the process stalled, because a timer fires every
/// [`timers::FLOOR_MS`].
const STALL_MS: u64 = 2 * timers::FLOOR_MS;
/// Number of entries queued behind a large fan-out above which the shard applies backpressure.
const WORK_MAX: usize = 4096;
/// The follow-up buffer is reused up to this capacity.
const KEPT_FOLLOWUPS: usize = 1024;

/// Coordinates the components of one shard: it dispatches inputs to them and runs the flows that span several.
#[derive(Debug)]
pub struct Shard {
    pub(crate) cx: Context,
    pub(crate) quotas: Quotas,
    pub(crate) groups: Groups,
    pub(crate) scans: Scans,
    pub(crate) persistence: Persistence,
    pub(crate) expiry: ExpirySweep,
    pub(crate) deadlines: Deadlines,
    pub(crate) redirects: Redirects,
    successors: successors::Successors,
    delays: delayed::Delays,
    receipts: Receipts,
    discards: Discards,
    ended_replays: EndedReplays,
    owner_checks: owner_checks::OwnerChecks,
    claims: ClaimSweep,
    takeover_turns: TakeoverTurns,
    /// `None` on a single node.
    pub(crate) cluster: Option<Box<Cluster>>,
    /// Pending SUBACKs and UNSUBACKs.
    pub(crate) pending_acks: Slab<PendingSubAck>,
    /// The entry of `pending_acks` that waits for the response with a given token. The responses come from
    /// other shards and from group leaders.
    pub(crate) tokens: hashbrown::HashMap<u64, (u32, u32), foldhash::fast::FixedState>,
    /// Fan-outs that are too large for one step or come from the store, and whatever has to wait behind them.
    pub(crate) work: fanout_queue::FanoutQueue,
    pub(crate) commits: Commits,
    pub(crate) restored: Restoring,
    parts: Parts,
    schedule: Schedule,
    fanout_load: FanoutLoad,
    repeats: repeats::Probe,
    /// The route cache of the connection whose PUBLISH is being handled.
    pub(crate) publisher_cache: Option<Box<RouteCache>>,
    /// The route cache for messages from other shards and from the log.
    pub(crate) routes: RouteTable,
    started: Mono,
    /// A reused buffer for the timers that are due.
    fired: Vec<(Mono, Timer)>,
}

crate::field::fields! {
    Shard {
        cx, quotas, groups, scans, persistence, expiry, deadlines, redirects, successors, delays, receipts, discards, owner_checks, ended_replays, takeover_turns, claims, cluster, pending_acks, tokens, work, commits,
        restored, parts, schedule, publisher_cache, routes, started;
        fired(put_skipped, take_default), fanout_load(put_skipped, take_default), repeats(put_skipped, take_default)
    }
}

impl Shard {
    /// An empty shard. Its first inputs must be [`Input::Restore`], ending with `Restored::End`.
    #[must_use]
    pub fn new(identity: ShardIdentity, config: ShardConfig, now: Now) -> Shard {
        let cx = Context::new(identity, config, now);
        let mut shard = Shard {
            quotas: Quotas::default(),
            groups: Groups::default(),
            scans: Scans::default(),
            persistence: Persistence::default(),
            expiry: ExpirySweep::default(),
            deadlines: Deadlines::default(),
            redirects: Redirects::default(),
            successors: Default::default(),
            delays: Default::default(),
            receipts: Default::default(),
            discards: Default::default(),
            ended_replays: Default::default(),
            owner_checks: Default::default(),
            claims: Default::default(),
            takeover_turns: Default::default(),
            cluster: cx.is_clustered().then(Box::default),
            pending_acks: Slab::default(),
            tokens: hashbrown::HashMap::with_hasher(foldhash::fast::FixedState::with_seed(cx.hash_seed)),
            work: fanout_queue::FanoutQueue::default(),
            commits: Commits::default(),
            restored: Restoring::default(),
            parts: Default::default(),
            schedule: Default::default(),
            fanout_load: FanoutLoad::default(),
            repeats: repeats::Probe::default(),
            publisher_cache: None,
            routes: RouteTable::new(cx.hash_seed),
            started: now.mono,
            fired: Vec::new(),
            cx,
        };
        shard.quotas.apply_limits(&mut shard.cx);
        shard.arm_periodic();
        shard
    }

    #[inline]
    fn set_time(&mut self, now: Now) {
        self.cx.clients.system_now = now;
        let steady = Now { wall: self.cx.timeline.steady(now), ..now };
        let before = core::mem::replace(&mut self.cx.clients.now, steady);
        if now.mono.micros_since(before.mono) > STALL_MS * 1000
            && let Some(membership) = &mut self.cx.membership
        {
            membership.resume(now.mono);
        }
    }

    /// Processes one input. [`Shard::poll`] returns the resulting effects.
    pub fn handle(&mut self, now: Now, input: Input<'_>) {
        self.set_time(now);
        match input {
            Input::Received { conn, bytes } => self.received(conn, bytes),
            Input::Admit { conn, admission } => self.admit(conn, admission),
            Input::Ended { conn } => self.handle_ended(conn),
            Input::Closed { conn } => self.handle_closed(conn),
            Input::Peer { from, msg } => self.handle_peer(from, msg),
            Input::Committed(batch) => {
                self.commits.announced += 1;
                self.scans.announced(&batch, self.cx.is_clustered());
                self.discards.announced(&batch);
                self.fanout_load.announced(batch.entries.len());
                self.work.push_committed(batch);
            }
            Input::CommitDone { op, result } => self.commit_done(op, result),
            Input::ReadDone { op, result } => self.read_done(op, result),
            Input::AuthDone { op, response } => self.auth_done(op, response),
            Input::Restore(record) => self.restore(&record),
            Input::Broadcast { from, broadcast_message } => self.handle_broadcast(from, broadcast_message),
            Input::Sequenced { from, shard, sequenced } => self.link_message(from, shard, sequenced),
            Input::Notices(notices) => {
                self.commits.announced += 1;
                self.work.push_notices(notices);
            }
            Input::Decided { op, decision } => service_checks::decided(self, op, decision),
            Input::OwnerChecked { conn, status } => owner_checks::finish(self, conn, status),
            Input::Tick => {}
            Input::Reconfigure(config) => reconfigure::apply(self, *config),
            // These cause no work, so the driver need not poll after them.
            Input::ListedUser(conn) => return self.owner_checks.note_listed(conn),
            Input::Restrict(restrictions) => {
                self.cx.restrictions = restrictions;
                return;
            }
            Input::Timeline(timeline) => {
                self.cx.timeline = timeline;
                return self.set_time(now);
            }
            Input::Unread { conn, unread } => {
                if let Some(conn) = self.cx.clients.conn(conn) {
                    conn.set_unread(unread, now.mono);
                }
                return;
            }
            Input::AdminRequest { token, request } => self.admit_admin(token, request),
            Input::ShedLoad => self.shed_load(),
            Input::Move(order) => self.move_clients(order),
            Input::Drain { reason } => self.drain(reason),
        }
        self.finish_input();
    }

    /// Like [`Input::Restore`], without a copy of the record. Every shard sees all records, and keeps few of them.
    pub(crate) fn restore_borrowed(&mut self, now: Now, record: &crate::store::port::Restored) {
        self.set_time(now);
        self.restore(record);
        self.finish_input();
    }

    #[inline]
    fn finish_input(&mut self) {
        self.run_timers();
        self.settle();
    }

    /// Does a bounded amount of pending work and moves the effects to `out`.
    pub fn poll(&mut self, now: Now, out: &mut Outbox) -> Step {
        self.set_time(now);
        self.cx.meter.take();
        let mut budget = self.cx.clients.settings.step_budget.max(1);
        while self.do_work(&mut budget) {
            self.settle();
            budget = budget.saturating_sub(self.cx.meter.take());
            if budget == 0 {
                self.schedule.end_step();
                break;
            }
        }
        self.poll_effects(now, out)
    }

    /// Like [`Shard::poll`], but leaves the pending work for later. A driver calls it to serve other inputs promptly while
    /// there is a lot of that work.
    pub fn poll_effects(&mut self, now: Now, out: &mut Outbox) -> Step {
        self.set_time(now);
        self.settle();
        self.cx.meter.take();
        out.dirty.append(&mut self.cx.clients.dirty);
        for id in &out.dirty {
            if let Some(conn) = self.cx.clients.conn(*id) {
                conn.mark_clean();
            }
        }
        for peer in self.cx.peers() {
            self.cx.send_batch(peer);
        }
        self.cx.links.acknowledge(&mut self.cx.effects);
        self.cx.demand.take_changes(&mut out.interest);
        out.effects.append(&mut self.cx.effects);
        // The check takes linear time, so a larger shard runs it only from a timer.
        #[cfg(debug_assertions)]
        if self.cx.clients.conns.len() + self.cx.clients.sessions.len() <= 64 {
            self.cx.clients.check_invariants();
        }
        self.cx.clients.sessions.pack_resting();
        out.drained = self.cx.draining && self.is_quiet();
        if self.has_work() { Step::More } else { Step::Idle { wake: self.next_timer() } }
    }

    /// Whether too many messages are queued behind a large fan-out. While this is true, the driver should
    /// read neither publishers nor messages from other shards.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.work.len() > WORK_MAX
    }

    /// The messages that wait for their fan-out.
    #[must_use]
    pub fn fanout_backlog(&self) -> FanoutBacklog {
        self.fanout_load.backlog(self.work.len())
    }

    /// Takes the next tenant that has had expensive messages on this shard, with the number of subscriptions and index
    /// nodes that the most expensive one visited. A driver can read less from such a tenant at a time.
    pub fn pop_expensive_tenant(&mut self) -> Option<(crate::ids::TenantId, usize)> {
        self.fanout_load.pop_expensive()
    }

    /// The connection that a CONNECT with this client ID would take over.
    #[must_use]
    pub fn connection_of(&self, tenant: crate::ids::TenantId, client_id: &str) -> Option<ConnId> {
        let session = *self.cx.tenants.get(tenant.0 as usize)?.clients.get(client_id)?;
        self.cx.clients.sessions.get(session.idx, session.generation)?.conn()
    }

    /// For tests: makes every PUBLISH take the general path.
    pub const fn disable_repeats(&mut self) {
        self.repeats.disable();
    }

    /// For tests: the number of PUBLISH packets that took the fast path for repeats.
    #[must_use]
    pub const fn repeats_handled(&self) -> u64 {
        self.repeats.handled()
    }

    /// The clients that wait for their CONNACK, and that no session lists as connected yet.
    pub fn applicants(&self) -> impl Iterator<Item = Applicant<'_>> {
        let all = self.cx.clients.conns.iter().flatten().filter_map(|conn| conn.applicant());
        all.filter(|applicant| self.client_on(applicant.conn).is_none())
    }

    /// For tests: whether a CONNECT waits for its session's previous connection.
    #[must_use]
    pub fn has_waiting_successor(&self) -> bool {
        self.successors.has_waiting()
    }

    /// The tenant and client ID of the session that a connection is attached to.
    #[must_use]
    pub fn client_on(&self, id: ConnId) -> Option<(crate::ids::TenantId, alloc::boxed::Box<str>)> {
        let conn = self.cx.clients.conns.get(id.idx as usize)?.as_ref()?;
        let session = self.cx.clients.sessions.connected(conn.session())?;
        (session.conn() == Some(id)).then(|| session.client_key())
    }

    /// The estimated memory of the subscriptions that a CONNECT would resume or end. The time for that grows with it.
    #[must_use]
    pub fn subscription_bytes_for(&self, admission: &crate::conn::handshake::Admission) -> u64 {
        let id = self.cx.tenants.client(admission.identity.tenant, &admission.client_id);
        id.and_then(|id| self.cx.clients.sessions.get(id.idx, id.generation))
            .filter(|session| session.may_be_claimed_for(admission.identity.principal.as_deref()))
            .map_or(0, |session| session.subscription_bytes())
    }

    /// The received bytes of a connection that are not processed yet. They start at a packet.
    pub fn unprocessed(&self, id: ConnId) -> &[u8] {
        self.cx
            .clients
            .conns
            .get(id.idx as usize)
            .and_then(Option::as_ref)
            .map_or(&[], |conn| conn.unprocessed())
    }

    /// A connection's pending output.
    pub fn output(&mut self, conn: ConnId) -> Option<&mut OutBuf> {
        self.cx.clients.conn(conn).map(Conn::out_mut)
    }

    /// Reports that the driver has written `n` bytes of a connection's output.
    pub fn wrote(&mut self, now: Now, id: ConnId, n: usize) {
        self.set_time(now);
        self.cx.clients.counters.bytes_out += n as u64;
        let low = self.cx.clients.settings.out_high_water / 2;
        let Some(conn) = self.cx.clients.conn(id) else { return };
        conn.wrote(n, now.mono);
        if conn.out().len() > low {
            return;
        }
        let session = conn.session();
        let paused = conn.is_paused();
        if paused {
            // It may have been paused because it was not reading its responses.
            self.cx.resume_input(id);
        }
        let waits = self.cx.clients.session(session).is_some_and(|s| s.has_more_to_send());
        if waits {
            self.cx.clients.pump(session);
        }
        if waits || paused {
            self.settle();
        }
    }

    /// Runs all work that needs no budget: buffered input, waiting CONNECTs, messages to this shard and
    /// follow-ups.
    pub(crate) fn settle(&mut self) {
        loop {
            if let Some(conn) = self.cx.resumable.pop() {
                self.process_held(conn);
            } else if let Some((conn, admission)) = self.cx.readmit.pop() {
                self.retry_connect(conn, admission);
            } else if let Some(msg) = self.cx.own_messages.pop_front() {
                self.handle_peer(self.cx.me, msg);
            } else if !self.cx.clients.followups.is_empty() {
                let mut batch = core::mem::take(&mut self.cx.clients.followups);
                for followup in batch.drain(..) {
                    self.follow_up(followup);
                }
                if self.cx.clients.followups.is_empty() && batch.capacity() <= KEPT_FOLLOWUPS {
                    self.cx.clients.followups = batch;
                }
            } else {
                self.cx.charge_rule_work();
                return self.count_sent();
            }
        }
    }

    fn count_sent(&mut self) {
        for (tenant, count) in self.cx.clients.sent.drain(..) {
            self.cx.clients.counters.publish_out += count;
            if let Some(tenant) = self.cx.tenants.get_mut(tenant.0 as usize) {
                tenant.counters.publish_out += count;
            }
        }
    }

    fn has_work(&self) -> bool {
        let background = self.scans.has_ready() || self.persistence.is_flushing() || self.schedule.has_work();
        background || !self.work.is_empty() || !self.cx.clients.followups.is_empty()
    }

    fn do_work(&mut self, budget: &mut u32) -> bool {
        if self.persistence.is_flushing() {
            // The flush goes first, or it would starve under overload.
            self.persistence.step_flush(&mut self.cx, budget);
            return true;
        }
        match self.schedule.choose(!self.work.is_empty(), self.scans.has_ready()) {
            Some(Kind::Fanout) => self.step_fanout(budget),
            Some(Kind::Scans) => self.scans.step(&mut self.cx, budget),
            Some(Kind::Input) => self.step_connection(budget),
            Some(Kind::Deadlines) => self.run_deadlines(),
            None => return false,
        }
        true
    }

    fn is_quiet(&self) -> bool {
        self.cx.ops.is_empty()
            && self.work.is_empty()
            && self.cx.clients.conns.iter().all(Option::is_none)
            && !self.groups.is_handing_over(&self.cx)
    }

    /// What clients have done. It is collected only on request, and has no influence on any output.
    pub const fn activity(&mut self) -> &mut crate::activity::Recorder {
        &mut self.cx.activity
    }

    /// Whether a connection has published, so that reading it may increase memory use.
    pub fn has_published(&mut self, id: ConnId) -> bool {
        self.cx.clients.conn(id).is_some_and(|conn| conn.has_published())
    }

    /// A connection's tenant and, once it has published, the publisher ID that its messages carry.
    pub fn publisher_of(
        &mut self,
        id: ConnId,
    ) -> Option<(crate::ids::TenantId, Option<crate::ids::SessionUid>)> {
        let conn = self.cx.clients.conn(id)?;
        let tenant = conn.tenant();
        let session = conn.has_published().then(|| conn.session());
        Some((tenant, session.and_then(|id| self.cx.clients.session(id).map(|session| session.uid()))))
    }
}
