//! Renews this node's lease and reacts when nodes join, drain or depart. The remaining nodes divide a departed node's
//! sessions by hash: offline ones at once, the rest after a grace period. [Dormant](dormant) ones go to one custodian.
//!
//! A *lease* is a record in the store that a node rewrites four times per lease period to show that it is
//! alive. Any node deletes a lease that has expired, and all nodes treat that deletion as the node's
//! departure.

use crate::cluster::links::Epoch;
use crate::cluster::moving::{MoveOrder, REDIRECT_INTERVAL_MS};
use crate::cluster::node_key;
use crate::codec::Reason;
use crate::ids::{ConnId, NodeId, ShardIx};
use crate::invariant::DebugExpect;
use crate::peer::PeerMsg;
use crate::peer::sequenced::SequencedMessage;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::quota::nodes;
use crate::raw::{In, Out};
use crate::session::ClientKey;
use crate::shard::Shard;
use crate::shard::cluster::{RemoteSession, dormant};
use crate::store::port::{Expect, Write};
use crate::store::position::{Position, Seq};
use crate::store::read::ReadResult;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

/// Format of a node's record.
const FORMAT: u8 = 1;
/// The flag after the format byte that marks a draining node.
const LEAVING: u8 = 1;
/// Maximum number of concurrent session takeovers per shard.
const MAX_CONCURRENT_TAKEOVERS: usize = 128;
/// Interval between checks for sessions to take over, in ms.
const TAKEOVER_INTERVAL_MS: u64 = 100;
/// The same interval while there is nothing to take over before a grace period ends.
const IDLE_INTERVAL_MS: u64 = 1000;
/// The longest lease while a group is declared, in ms. A group pauses until its leader's lease has expired.
const GROUP_LEASE_MS: u64 = 5000;

impl Shard {
    /// Handles a sequenced message from a shard of another node. If that shard has restarted the link, the
    /// group memberships that used it are renewed first.
    pub(crate) fn link_message(&mut self, from: NodeId, shard: ShardIx, sequenced: SequencedMessage) {
        let now = self.cx.clients.now.mono;
        match self.cx.links.check_epoch((from, shard), &sequenced, now) {
            Epoch::Current => {}
            Epoch::Contested => return,
            Epoch::Replaced(former) => self.groups.link_reset(&mut self.cx, &self.quotas, former),
        }
        if let Some((sender, msg)) =
            self.cx.links.receive((from, shard), sequenced, now, &mut self.cx.effects)
        {
            self.handle_peer(sender, msg);
        }
    }

    /// Announces new link epochs to a node that has returned. It may have missed the deletion of its lease.
    fn reopen_links(&mut self, node: NodeId) {
        for shard in self.cx.links.shards_of(node) {
            let number = self.cx.number_of(node, shard);
            self.cx.send_remote(number, None);
        }
    }

    /// Whether this shard renews the node's lease.
    fn renews_lease(&self) -> bool {
        self.cx.is_clustered() && self.cx.me == ShardIx(0)
    }

    /// Starts renewing the lease, once the stored state is restored.
    pub(crate) fn begin_lease(&mut self) {
        let (Some(cluster), Some(membership)) = (&self.cluster, &self.cx.membership) else { return };
        let owners = cluster
            .remote_sessions
            .values()
            .map(|e| e.owner)
            .chain(self.groups.leaders())
            .chain(cluster.owner_index.owners());
        let departed: BTreeSet<NodeId> = owners.filter(|node| !membership.is_live(*node)).collect();
        for node in departed {
            self.depart(node, 0);
        }
        dormant::follow_membership(self);
        nodes::schedule_report(&mut self.cx);
        if self.renews_lease() {
            self.lease_due();
        }
    }

    /// Starts the search for the sessions of a node that has no lease, and after `delay_ms` its grace period.
    fn depart(&mut self, node: NodeId, delay_ms: u64) {
        if self.cx.loaders.contains(&node) {
            return;
        }
        if let Some(cluster) = self.cluster.as_mut() {
            cluster.owner_index.add(node);
        }
        let now = self.cx.clients.now.mono;
        if self
            .cx
            .membership
            .as_mut()
            .is_some_and(|membership| membership.depart(node, now.after_millis(delay_ms)))
        {
            self.cx.set_timer(now, Timer::Inherit);
        }
    }

    /// Repeats the search for a departed node's sessions, without extending a grace period that is running.
    pub(crate) fn search_again(&mut self, node: NodeId) {
        if !self.cx.membership.as_ref().is_some_and(|membership| membership.is_departed(node)) {
            self.depart(node, 0);
        } else if let Some(cluster) = &mut self.cluster {
            cluster.owner_index.add(node);
        }
    }

    /// Shortens the lease while a group is declared, and restores it afterwards.
    pub(crate) fn adapt_lease(&mut self) {
        let now = self.cx.clients.now.mono;
        let Some(membership) = &mut self.cx.membership else { return };
        let is_wanted = self.cx.policies.has_groups();
        let lease_ms = membership.config().lease_ms;
        if let Some((configured_ms, _)) = self.cx.short_lease.take_if(|_| !is_wanted) {
            membership.set_lease_ms(configured_ms, now);
        } else if is_wanted && lease_ms > GROUP_LEASE_MS {
            membership.set_lease_ms(GROUP_LEASE_MS, now);
            self.cx.short_lease = Some((lease_ms, now));
            if self.renews_lease() && !self.cx.restoring {
                self.cx.set_timer(now, Timer::Lease);
            }
        }
    }

    /// Renews this node's lease and deletes the expired ones.
    pub(crate) fn lease_due(&mut self) {
        let now = self.cx.clients.now.mono;
        let Some(membership) = self.cx.membership.as_ref().debug_expect("only a cluster node has a lease")
        else {
            return;
        };
        let expired = membership.expired(now);
        let period = membership.config().lease_ms * 1000;
        if let Some((_, due)) = &mut self.cx.short_lease {
            if now < *due {
                // This timer predates `adapt_lease`, which has set another.
                return;
            }
            *due = now.after_micros(period / 4);
        }
        self.cx.set_timer(now.after_micros(period / 4), Timer::Lease);
        self.renew_lease();
        for (node, revision) in expired {
            let delete = Write::Delete { key: node_key(node), expect: Expect::Revision(revision) };
            self.cx.commit(Op::Lease, alloc::vec![delete], self.cx.durability());
        }
    }

    /// Writes this node's record.
    pub(crate) fn renew_lease(&mut self) {
        if !self.renews_lease() || self.cx.draining {
            return;
        }
        let Some(node) = self.cx.node() else { return };
        let leaving = self.redirects.is_active();
        let mut value = Out(alloc::vec![FORMAT]);
        value.u8(if leaving { LEAVING } else { 0 });
        value.position(&self.cx.clients.head);
        let value = Bytes::from(value.0);
        let put = Write::Put { key: node_key(node), value, expect: Expect::Any };
        let durability = self.cx.durability();
        self.cx.commit(Op::Lease, alloc::vec![put], durability);
    }

    /// A node's lease was written or deleted.
    pub(crate) fn node_seen(&mut self, number: &[u8], value: Option<&[u8]>, seq: Seq) {
        let (Ok(number), Some(membership)) = (number.try_into(), &mut self.cx.membership) else { return };
        let node = NodeId(u64::from_be_bytes(number));
        let own = node == membership.config().node;
        if let Some(value) = value {
            if let (Some(cluster), Some(head)) =
                (&mut self.cluster, value.get(2..).and_then(|rest| In(rest).position()))
            {
                cluster.heads.insert(node, head);
            }
            let leaving = value.get(1) == Some(&LEAVING);
            let has_returned = own && membership.has_lapsed(self.cx.clients.now.mono);
            let joined = membership.renewed(node, seq, leaving, self.cx.clients.now.mono);
            if has_returned {
                self.claim_all_clients();
            }
            if leaving && own {
                self.begin_redirects();
            }
            if joined && !own {
                dormant::follow_membership(self);
                self.reopen_links(node);
                self.groups.node_returned(&mut self.cx, &self.quotas, node);
                self.quotas.repeat_usage();
            }
        } else if own {
            // The next renewal restores the lease. Each session that another node takes meanwhile is noticed by its record.
            self.groups.lease_lost(&mut self.cx, &self.quotas);
        } else if let Some(silent_ms) = membership.silent_ms(node, self.cx.clients.now.mono)
            && let Some(last_renewal) = membership.revoke(node)
        {
            // Connected clients keep the configured lease. A node that was not silent has given its lease up.
            let delay_ms = match self.cx.short_lease {
                Some((configured_ms, _)) if silent_ms > GROUP_LEASE_MS / 2 => {
                    configured_ms.saturating_sub(silent_ms)
                }
                Some(_) | None => 0,
            };
            self.depart(node, delay_ms);
            dormant::follow_membership(self);
            let head = self.cluster.as_mut().and_then(|cluster| cluster.heads.remove(&node));
            self.groups.forget_node(
                &mut self.cx,
                &mut self.quotas,
                node,
                &head.unwrap_or_else(|| Position::from_iter([last_renewal])),
            );
        }
    }

    /// Reads the next page of each departed node's sessions, unless too many takeovers are in progress.
    fn read_owned(&mut self) {
        if let Some(cluster) =
            self.cluster.as_mut().filter(|cluster| cluster.takeovers.len() < MAX_CONCURRENT_TAKEOVERS)
        {
            cluster.owner_index.read(&mut self.cx);
        }
    }

    /// Takes over this node's share of a page of a departed node's sessions.
    pub(crate) fn owned_read(&mut self, node: NodeId, result: ReadResult) {
        let Some((due, more)) = self
            .cluster
            .as_mut()
            .and_then(|cluster| cluster.owner_index.page_read(&mut self.cx, node, result))
        else {
            return;
        };
        for client in due {
            if self.cx.tenants.session_of(&client).is_none() {
                self.take_over(client, None);
            }
        }
        if more {
            self.read_owned();
        }
    }

    /// Takes over the sessions of departed nodes that are due.
    pub(crate) fn inherit_due(&mut self) {
        self.read_owned();
        let now = self.cx.clients.now.mono;
        let (Some(cluster), Some(membership)) = (&self.cluster, &self.cx.membership) else { return };
        let room = MAX_CONCURRENT_TAKEOVERS.saturating_sub(cluster.takeovers.len());
        let due = |e: &RemoteSession| membership.may_take_over(e.owner, e.offline, now);
        let soon = now.after_millis(IDLE_INTERVAL_MS);
        let busy = membership.first_grace_end().is_some_and(|at| at <= soon)
            || cluster.owner_index.is_busy()
            || cluster.remote_sessions.values().any(due);
        let inherited: Vec<ClientKey> = cluster
            .remote_sessions
            .iter()
            .filter(|(client, e)| due(e) && !cluster.takeovers.contains_key(client))
            .filter(|(client, _)| self.cx.serves(client.0))
            .filter(|(client, _)| {
                self.cx.successor_for(client) == self.cx.node()
                    && self.cx.tenants.session_of(client).is_none()
            })
            .take(room)
            .map(|(client, _)| client.clone())
            .collect();
        // A departure can end once the node owns no more sessions.
        let owners: alloc::collections::BTreeSet<NodeId> =
            cluster.remote_sessions.values().map(|e| e.owner).chain(cluster.owner_index.owners()).collect();
        let Some(membership) = self.cx.membership.as_mut().debug_expect("the membership was just found")
        else {
            return;
        };
        let (departure_ended, to_query) = membership.review_departures(&owners, self.cx.shards - 1, now);
        if membership.first_grace_end().is_some() {
            self.cx
                .set_timer(if busy { now.after_millis(TAKEOVER_INTERVAL_MS) } else { soon }, Timer::Inherit);
        }
        for node in to_query {
            for peer in self.cx.peers() {
                self.cx.send(peer, PeerMsg::Remains { node, any: None });
            }
        }
        if departure_ended {
            self.groups.delete_abandoned(&mut self.cx, &self.quotas);
        }
        for client in inherited {
            self.take_over(client, None);
        }
    }

    /// The number of offline sessions of departed nodes plus the number of takeovers for which no client waits. An
    /// unfinished search for such sessions counts as one more.
    pub(crate) fn orphans(&self) -> usize {
        let Some(cluster) = &self.cluster else { return 0 };
        let orphaned = cluster.remote_sessions.iter().filter(|(_, e)| e.offline && !self.cx.is_live(e.owner));
        orphaned.filter(|(client, _)| self.cx.serves(client.0)).count()
            + cluster.takeovers.values().filter(|takeover| !takeover.is_wanted()).count()
            + usize::from(cluster.owner_index.is_busy())
    }

    /// Tells the shard `from` whether this shard still knows of sessions that the departed `node` owns.
    pub(crate) fn report_remaining_sessions(&mut self, from: ShardIx, node: NodeId) {
        let any = self.cluster.as_ref().is_some_and(|c| {
            c.remote_sessions.values().any(|e| e.owner == node)
                || c.owner_index.owners().any(|owner| owner == node)
        });
        self.cx.send(from, PeerMsg::Remains { node, any: Some(any) });
    }

    pub(crate) fn remaining_sessions_reported(&mut self, node: NodeId, any: bool) {
        if let Some(membership) = &mut self.cx.membership {
            membership.remains_reported(node, any, self.cx.clients.now.mono);
        }
    }

    /// Whether a session that `owner` had is to be taken over here.
    pub(crate) fn inherits(&self, client: &ClientKey, owner: NodeId) -> bool {
        !self.cx.is_live(owner) && self.cx.successor_for(client) == self.cx.node()
    }

    /// Starts or cancels draining this node's clients to other nodes.
    pub(crate) fn move_clients(&mut self, order: Option<MoveOrder>) {
        if self.cx.is_clustered() {
            self.redirects.set_order(order);
            self.renew_lease();
            self.begin_redirects();
        }
    }

    fn begin_redirects(&mut self) {
        if self
            .cx
            .membership
            .as_ref()
            .is_some_and(|membership| self.redirects.try_start(&self.cx.clients, membership))
        {
            self.redirect_due_clients();
        }
    }

    pub(crate) fn redirect_due_clients(&mut self) {
        let Some(due) = self.redirects.take_due(&self.cx.clients) else { return };
        for id in due {
            self.redirect_client(id);
        }
        // A connection whose CONNACK waits for the store moves afterwards.
        if self.cx.clients.conns.iter().flatten().any(|c| !c.is_closing()) {
            self.cx.arm_once(Timer::Move, REDIRECT_INTERVAL_MS);
        }
    }

    fn redirect_client(&mut self, id: ConnId) {
        let session = self.cx.clients.conn(id).map(|c| c.session());
        if let Some(session) =
            session.and_then(|s| self.cx.clients.session(s)).filter(|s| s.conn() == Some(id))
        {
            session.redirect();
        }
        self.cx.clients.counters.moved += 1;
        let reference = self.redirects.next_reference(&mut self.cx.effects);
        self.disconnect_with_props(id, Reason::USE_ANOTHER_SERVER, reference.as_props());
    }

    /// Refuses a CONNECT that has to go to another node. False if it may stay.
    pub(crate) fn refuse_if_redirecting(&mut self, id: ConnId) -> bool {
        if !self.redirects.is_active() {
            return false;
        }
        let reference = self.redirects.next_reference(&mut self.cx.effects);
        self.refuse_with_props(id, Reason::USE_ANOTHER_SERVER, reference.as_props());
        true
    }
}
