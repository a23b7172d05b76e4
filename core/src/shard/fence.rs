//! Orders a SUBSCRIBE after every message that was acknowledged before it was sent.
//!
//! A publisher's shard acknowledges a message once the store has announced its commit to all shards. Another shard may not
//! have read that announcement or finished its fan-out yet. A subscription that began in between would receive the message
//! live, and a retained one without its RETAIN flag. A SUBSCRIBE therefore waits at a fence until its shard has read the
//! messages that were in its mailbox, and has delivered the commits among them. In a cluster, a CONNECT waits in the same
//! way for session records.
//!
//! The *fence* is thus a point in the shard's own input. In a cluster it is preceded by a *barrier*: a store
//! read that completes once every commit that any node had acknowledged has been announced to this shard. For a
//! SUBSCRIBE, only the messages that match its filters count.

use crate::authz::Request;
use crate::cluster::links::is_remote;
use crate::codec;
use crate::conn::handshake::Admission;
use crate::effect::Effect;
use crate::ids::{ConnId, TenantId};
use crate::message::QoS;
use crate::peer::{GroupJoin, PeerMsg};
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::shard::fanout::Work;
use crate::store::position::Seq;
use crate::store::read::Read;
use crate::topic;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// How long a SUBSCRIBE waits for this node to catch up, in ms. That only saves work, so it goes on regardless.
const CATCH_UP_MS: u64 = 1000;

/// Counts the batches of commits that the store has announced, and holds the requests that wait for their delivery.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    /// Batches of commits or notices that the store has announced.
    pub announced: u64,
    /// Batches delivered; they are delivered in order.
    pub delivered: u64,
    /// Connections whose SUBSCRIBE waits, each with the value of `delivered` that it waits for.
    waiting: Vec<(u64, ConnId)>,
    /// CONNECTs that wait in the same way.
    arrivals: Vec<Arrival>,
    /// Connections whose SUBSCRIBE waits for both its barrier and its retained messages.
    loading: Vec<ConnId>,
    /// Tenant deletion steps that wait in the same way, each with the token of its admin request.
    pub tenant_deletions: Vec<(u64, u64, TenantId)>,
}

crate::field::fields! { Commits { announced, delivered, waiting, arrivals, loading, tenant_deletions } }

/// A CONNECT whose store barrier has completed, so all earlier writes have been announced.
#[derive(Debug)]
struct Arrival {
    /// The value of `Commits::delivered` that it waits for.
    until: u64,
    conn: ConnId,
    admission: Box<Admission>,
    /// The barrier's sequence, and whether the store reported a session.
    at: (Seq, bool),
}

crate::field::fields! { Arrival { until, conn, admission, at } }

impl Shard {
    /// Whether a SUBSCRIBE may be handled now. If not, the connection resumes once it has passed the fence.
    pub(crate) fn may_subscribe(&mut self, id: ConnId, frame: &codec::Frame<'_>) -> bool {
        let me = self.cx.me;
        let single_shard = self.cx.shards == 1;
        let shared = self.cx.is_clustered();
        // A node that is cut off cannot learn what other nodes have acknowledged, however long it waits. It may also only
        // have stalled, which `pass_fences` checks.
        let cut_off = self.cx.is_cut_off() || self.cx.lacks_quorum && !self.has_persistent_session(id);
        let all_delivered = self.commits.announced == self.commits.delivered;
        let Some(conn) = self.cx.clients.live_conn(id) else { return false };
        if conn.has_passed_fence() || (single_shard && all_delivered && !shared) {
            return self.is_fanned_out(id);
        }
        let tenant = conn.tenant();
        let has_caught_up = conn.has_caught_up();
        conn.wait_at_fence(cut_off);
        let mut barrier = Read::Barrier;
        if shared {
            let filters = self.permitted_filters(id, frame);
            let uses_log = !cut_off && self.cx.is_clustered();
            let is_new = |(filter, ..): &(Cow<'_, str>, QoS, bool)| !self.cx.demand.covers(tenant, filter);
            if uses_log && !has_caught_up && filters.iter().any(is_new) {
                self.catch_up(id);
                return false;
            }
            self.want_filters(id, tenant, &filters, uses_log);
            if uses_log {
                let filters = filters.into_iter().map(|(filter, ..)| filter.into()).collect();
                barrier = Read::FilterBarrier { tenant, filters };
            }
        }
        if shared && !cut_off {
            // The barrier covers the messages that other nodes have acknowledged.
            self.cx.read(Op::Fence { conn: id }, barrier);
        } else if single_shard && !shared {
            self.commits.waiting.push((self.commits.announced, id));
        } else {
            // `Context::send` would bypass the driver's mailbox and overtake the announcements in it.
            self.cx.effects.push(Effect::Peer { to: me, msg: PeerMsg::Fence { conn: id } });
        }
        false
    }

    fn has_persistent_session(&mut self, id: ConnId) -> bool {
        let session = self.cx.clients.conn(id).map(|conn| conn.session());
        session.and_then(|id| self.cx.clients.session(id)).is_some_and(|session| session.is_persistent())
    }

    /// Moves this node to the end of the log before it requests new topics. They are announced from its position on, which
    /// can be seconds old, and the SUBSCRIBE would have to wait for all their messages since.
    fn catch_up(&mut self, conn: ConnId) {
        let deadline = self.cx.clients.now.mono.after_millis(CATCH_UP_MS);
        let op = self.cx.ops.begin(deadline, Op::CatchUp { conn });
        self.cx.arm_op_timeouts();
        self.cx.effects.push(Effect::Read { op, read: Read::Barrier });
    }

    pub(crate) fn caught_up(&mut self, id: ConnId) {
        if let Some(conn) = self.cx.clients.conn(id).filter(|conn| conn.waits_at_fence()) {
            conn.catch_up();
            self.cx.resumable.push(id);
        }
    }

    /// The topic filters of a SUBSCRIBE that are valid and permitted, each with its QoS and whether it wants retained messages.
    pub(super) fn permitted_filters<'a>(
        &mut self,
        id: ConnId,
        frame: &codec::Frame<'a>,
    ) -> Vec<(Cow<'a, str>, QoS, bool)> {
        let mut filters = Vec::new();
        let Some((session, version, tenant)) =
            self.cx.clients.live_conn(id).map(|conn| (conn.session(), conn.version(), conn.tenant()))
        else {
            return filters;
        };
        let Ok(codec::Packet::Subscribe(packet)) = codec::decode(frame, version) else { return filters };
        for (filter, options) in
            packet.filters.iter().take(self.cx.clients.settings.max_filters_per_subscribe as usize)
        {
            let standard = self.cx.clients.settings.standard_filter(filter);
            // Both spellings end with the inner filter.
            let shared = topic::split_share(&standard)
                .ok()
                .flatten()
                .map(|shared| &filter[filter.len() - shared.filter.len()..]);
            let inner =
                shared.map(Cow::from).or_else(|| Some(self.split_since(tenant, filter)?.filter.into()));
            let retained = inner.is_none() && options.retain_handling < 2;
            let filter = inner.unwrap_or(filter.into());
            let valid = topic::check_filter(&filter, &self.cx.clients.settings.topic_limits).is_ok()
                && !self.cx.decisions.denies(id, &filter);
            if !valid {
                continue;
            }
            let Some(session) = self.cx.clients.session(session) else { continue };
            if session.permissions().is_none_or(|permissions| {
                permissions.check(&Request::subscribe(&filter, options.qos)).allowed
            }) {
                filters.push((filter, options.qos, retained));
            }
        }
        filters
    }

    /// Requests the filters of a SUBSCRIBE from the cluster, so that they are in effect after its barrier.
    /// With `preload`, the SUBSCRIBE also waits for their retained messages.
    fn want_filters(
        &mut self,
        id: ConnId,
        tenant: TenantId,
        filters: &[(Cow<'_, str>, QoS, bool)],
        preload: bool,
    ) {
        filters.iter().for_each(|(filter, ..)| self.cx.add_demand(tenant, filter));
        let retained = filters.iter().filter(|(.., retained)| preload && *retained);
        let filters = Vec::from_iter(retained.map(|(filter, ..)| Box::from(&**filter)));
        if !filters.is_empty() {
            self.commits.loading.push(id);
            self.cx.send(self.cx.home(tenant), PeerMsg::RetainedLoad { tenant, filters, conn: id });
        }
    }

    /// True if no message accepted earlier still waits for its fan-out. Otherwise the connection resumes later.
    pub(crate) fn is_fanned_out(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.cx.clients.live_conn(id) else { return false };
        let done = !conn.wait_for_fanouts(!self.work.is_empty());
        if !done {
            self.work.push(conn.tenant(), Work::Resume { conn: id }, false);
        }
        done
    }

    /// A group receives its messages on its leader's shard, which the fence on the member's shard does not cover. A
    /// SUBSCRIBE that creates a group therefore also waits for the fan-outs that are queued there.
    pub(super) fn admit_join(&mut self, join: Box<GroupJoin>) {
        let is_from_other_shard = join.member.shard != self.cx.me && !is_remote(join.member.shard);
        // Another member may have created the group since this member's previous join was queued.
        if is_from_other_shard
            && !self.work.is_empty()
            && (self.groups.is_new(&join) || self.work.has_earlier_join(&join))
        {
            self.work.push(join.tenant, Work::Join(join), false);
        } else {
            self.groups.join(&mut self.cx, &mut self.quotas, *join);
        }
    }

    /// Resumes a connection after the fan-outs that it waited for have finished.
    pub(crate) fn fanned_out(&mut self, id: ConnId) {
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.fanouts_done();
            self.cx.resumable.push(id);
        }
    }

    /// Handles the end of a CONNECT's store barrier in a cluster. The records that locate its session were announced
    /// before that, but may still be queued behind fan-outs.
    pub(crate) fn connect_barrier_done(
        &mut self,
        conn: ConnId,
        admission: Box<Admission>,
        at: Option<(Seq, bool)>,
    ) {
        let until = self.commits.announced;
        match at {
            Some(at) if until > self.commits.delivered => {
                self.commits.arrivals.push(Arrival { until, conn, admission, at });
            }
            _ => self.session_located(conn, admission, at),
        }
    }

    /// Handles the end of a SUBSCRIBE's barrier, or the loading of its retained messages. If it waits for both, the first
    /// call only removes it from `loading`.
    pub(crate) fn fence_reached(&mut self, conn: ConnId) {
        if let Some(at) = self.commits.loading.iter().position(|id| *id == conn) {
            self.commits.loading.swap_remove(at);
            return;
        }
        self.commits.waiting.push((self.commits.announced, conn));
        self.pass_fences();
    }

    /// Resumes the SUBSCRIBEs, CONNECTs and tenant deletions whose commits have been delivered.
    pub(crate) fn pass_fences(&mut self) {
        let delivered = self.commits.delivered;
        let mut waiting = core::mem::take(&mut self.commits.waiting);
        for (_, id) in waiting.extract_if(.., |(until, _)| *until <= delivered) {
            let cut_off = self.cx.is_cut_off() || self.cx.lacks_quorum;
            let Some(conn) = self.cx.clients.conn(id).filter(|conn| conn.waits_at_fence()) else { continue };
            if conn.pass_fence(!cut_off) {
                self.cx.resumable.push(id);
            } else {
                // The process had only stalled: its mailbox held the missing lease renewals.
                self.cx.read(Op::Fence { conn: id }, Read::Barrier);
            }
        }
        self.commits.waiting = waiting;
        let ready: Vec<Arrival> = self.commits.arrivals.extract_if(.., |a| a.until <= delivered).collect();
        for Arrival { conn, admission, at, .. } in ready {
            self.session_located(conn, admission, Some(at));
        }
        for (until, token, tenant) in core::mem::take(&mut self.commits.tenant_deletions) {
            if until > delivered {
                self.commits.tenant_deletions.push((until, token, tenant));
            } else {
                self.end_tenant(token, tenant);
            }
        }
    }
}
