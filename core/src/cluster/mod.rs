//! What a shard knows of the other nodes that share its store: who owns which session, who is there, how far their idle
//! sessions have come. All of it comes from the store's one order of records, which every node follows, so nobody has to
//! be asked and all agree (docs/adr/0005).
//!
//! A session is on one node at a time. Its client may come back to any: that node writes the session's record under
//! its own name, on condition that nobody else did meanwhile, and reads the rest ([`bring`]). The former owner sees the
//! record go by and lets go. Whatever it had under way is refused, since every write of a session depends on its record.

pub mod cast;
pub mod mail;
pub mod moving;
pub mod wire;

pub(crate) mod bring;
pub(crate) mod groups;
pub(crate) mod lease;
pub(crate) mod rejoin;
pub(crate) mod strays;

pub use lease::node_key;

use crate::cluster::bring::Bringing;
use crate::cluster::groups::{Candidacy, Led};
use crate::cluster::lease::{Departure, Neighbour};
use crate::cluster::mail::Link;
use crate::cluster::moving::Moving;
use crate::cluster::strays::Strays;
use crate::codec::Reason;
use crate::group::GroupName;
use crate::ids::{ConnId, NodeId, SessionId, SessionUid, TenantId};
use crate::planted::{Planted, is_planted};
use crate::session::record::{SessionRecord, decode_watermark};
use crate::shard::Shard;
use crate::shard::input::LogEvent;
use crate::shard::ops::Op;
use crate::shard::peer::{GroupJoin, GroupRef, Settled};
use crate::store::key::{Key, Space};
use crate::store::port::{CommittedRecord, Expect, Write};
use crate::store::position::{Position, Seq};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// How a node takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// This node.
    pub node: NodeId,
    /// A node that was not heard of for so long is gone, ms.
    pub lease_ms: u64,
    /// How long the sessions of a node that is gone wait for it or their clients, before another takes them over and sends
    /// their wills, ms.
    pub grace_ms: u64,
}

/// Watermarks of one shard's life that are remembered: one a second is written.
const MARKS_KEPT: usize = 64;

/// A client: its tenant and its id.
pub(crate) type ClientKey = (TenantId, Box<str>);

/// A session that another node owns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Elsewhere {
    pub owner: NodeId,
    pub uid: SessionUid,
    pub revision: Seq,
    /// Its client is disconnected, so a takeover need not wait for the grace period.
    pub offline: bool,
}

/// See the module. Each shard follows the clients that would be its own.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub config: ClusterConfig,
    pub elsewhere: BTreeMap<ClientKey, Elsewhere>,
    /// Watermarks by the run of the shard that wrote them, with their place in the order.
    marks: BTreeMap<u64, VecDeque<(Seq, Position)>>,
    pub nodes: BTreeMap<NodeId, Neighbour>,
    /// Since when this node hears of its own renewals without a break.
    pub hears_since: Mono,
    /// When it went on after it had stood still.
    pub woke: Mono,
    /// Nodes that are gone and have left something.
    pub departed: BTreeMap<NodeId, Departure>,
    pub bringing: BTreeMap<ClientKey, Bringing>,
    /// The timer that looks after what is brought here is armed.
    pub looking: bool,
    /// What the records of groups say.
    pub led: BTreeMap<GroupName, Led>,
    /// Groups that this shard wants to lead.
    pub candidacies: BTreeMap<GroupName, Candidacy>,
    /// Groups without members whose record could not be removed yet.
    pub unleading: Vec<GroupName>,
    /// Joins of this shard's sessions that are not answered, by token.
    pub joins: BTreeMap<u64, GroupJoin>,
    /// The timer that sends them again is armed.
    pub joining: bool,
    /// Places in groups of sessions that went from here.
    pub strays: Strays,
    /// Shards of other nodes, by their number here.
    pub links: Vec<Link>,
    /// The timer that sends letters again is armed.
    pub resending: bool,
    /// Of this node's clients to others.
    pub moving: Moving,
}

crate::field::fields! {
    Cluster {
        config, elsewhere, marks, nodes, hears_since, woke, departed, bringing, looking, led, candidacies, unleading, joins,
        joining, strays, links, resending, moving,
    }
}

impl Cluster {
    pub fn new(config: ClusterConfig) -> Cluster {
        Cluster {
            config,
            elsewhere: BTreeMap::new(),
            marks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            hears_since: Mono::default(),
            woke: Mono::default(),
            departed: BTreeMap::new(),
            bringing: BTreeMap::new(),
            looking: false,
            led: BTreeMap::new(),
            candidacies: BTreeMap::new(),
            unleading: Vec::new(),
            joins: BTreeMap::new(),
            joining: false,
            strays: Strays::default(),
            links: Vec::new(),
            resending: false,
            moving: Moving::default(),
        }
    }

    /// The last watermark of a shard's run that was written before `seq`: a later one may have passed messages that came
    /// when the session was no longer there.
    pub fn mark_before(&self, run: u64, seq: Seq) -> Option<&Position> {
        self.marks.get(&run)?.iter().rev().find(|(at, _)| *at < seq).map(|(_, position)| position)
    }

    /// A tenant has ended on all nodes.
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.elsewhere.retain(|client, _| client.0 != tenant);
        self.bringing.retain(|client, _| client.0 != tenant);
        self.led.retain(|name, _| name.0 != tenant);
        self.candidacies.retain(|name, _| name.0 != tenant);
        self.unleading.retain(|name| name.0 != tenant);
        self.joins.retain(|_, join| join.tenant != tenant);
        self.strays.forget_tenant(tenant);
        self.links.iter_mut().for_each(|link| link.forget_tenant(tenant));
    }

    fn note_mark(&mut self, run: u64, seq: Seq, position: Position) {
        let marks = self.marks.entry(run).or_default();
        marks.push_back((seq, position));
        if marks.len() > MARKS_KEPT {
            marks.pop_front();
        }
    }
}

impl Shard {
    /// This node, if it shares its store with others.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.cluster.as_ref().map(|c| c.config.node)
    }

    /// A shared record was written, here or on another node.
    pub(crate) fn record_seen(&mut self, record: &CommittedRecord) {
        let Some((space, tenant, rest)) = record.key.split() else { return };
        match space {
            Space::Session => {
                let Some(tenant) = self.tenancy.registry.id(tenant) else { return };
                let Ok(client) = core::str::from_utf8(rest) else { return };
                if self.shard_for(tenant, client) != self.me {
                    return;
                }
                let owner = match &record.value {
                    None => None,
                    Some(value) => match SessionRecord::decode(value) {
                        Some(session) => Some(Elsewhere {
                            owner: session.node,
                            uid: session.uid,
                            revision: record.seq,
                            offline: session.away_since.is_some(),
                        }),
                        None => {
                            self.log(LogEvent::BadRecord { space: "session" });
                            return;
                        }
                    },
                };
                self.owner_seen((tenant, Box::from(client)), owner, record.seq);
            }
            Space::Watermark => {
                if let (Some(cluster), Some((run, position))) =
                    (&mut self.cluster, record.value.as_deref().and_then(decode_watermark))
                {
                    cluster.note_mark(run, record.seq, position);
                }
            }
            Space::Node => self.node_seen(rest, record.value.as_deref(), record.seq),
            Space::Group => {
                if let Some(tenant) = self.tenancy.registry.id(tenant) {
                    self.group_seen(tenant, rest, record.value.as_deref(), record.seq);
                }
            }
            Space::Admin | Space::Filter | Space::Cursor | Space::Window | Space::Inbound => {}
        }
    }

    /// A session's record says who owns it; `None` = the session ended.
    fn owner_seen(&mut self, client: ClientKey, owner: Option<Elsewhere>, seq: Seq) {
        let me = self.node();
        self.settle_strays(&client, owner.map(|session| session.uid));
        let here = self.session_of(&client);
        let Some(cluster) = &mut self.cluster else { return };
        let Some(elsewhere) = owner.filter(|session| Some(session.owner) != me) else {
            if cluster.elsewhere.get(&client).is_some_and(|e| e.revision < seq) {
                cluster.elsewhere.remove(&client);
            }
            let (ours, brings) = (owner.is_some(), cluster.bringing.contains_key(&client));
            match here.and_then(|id| self.plane.session(id)) {
                // A write that was given up came late: the session is this node's, and nobody here knows it.
                None if ours && !brings => self.bring_later(client),
                // The same, and its client has come again meanwhile: the record goes when this session ends.
                Some(session) if ours && !session.busy && session.stored.revision.is_none() => {
                    session.stored.revision = Some(seq);
                }
                // Another node took it and ended it, and of the two writes only the last was heard.
                Some(session)
                    if !ours
                        && !session.busy
                        && session.persistent
                        && session.stored.revision.is_some_and(|revision| revision < seq) =>
                {
                    if let Some(id) = here {
                        self.lose_session(id);
                    }
                }
                // The record is gone: nothing is left for the end of this session to remove.
                Some(session) if !ours && !session.busy && !session.persistent => {
                    session.stored.revision = session.stored.revision.filter(|revision| *revision > seq);
                }
                _ => {}
            }
            return;
        };
        // While a CONNECT is with the store, its answer will tell.
        let connects = |s: &crate::session::Session| s.busy && s.conn.is_some();
        let known = here
            .and_then(|id| self.plane.session(id))
            .map(|s| (s.stored.revision, s.stored.since, connects(s)));
        if known.is_some_and(|(revision, since, _)| revision.unwrap_or(since) > seq) {
            // It came here after that.
            return;
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.elsewhere.insert(client, elsewhere);
        }
        if let (Some(id), Some((_, _, false))) = (here, known) {
            self.lose_session(id);
        }
    }

    /// The session of a client on this shard.
    pub(crate) fn session_of(&self, (tenant, client): &ClientKey) -> Option<SessionId> {
        self.tenants.get(tenant.0 as usize)?.clients.get(client).copied()
    }

    pub(crate) fn client_of(&mut self, id: SessionId) -> Option<ClientKey> {
        self.plane.session(id).map(|s| (s.mount.tenant(), s.client_id.clone()))
    }

    /// A session is another node's: it goes from here without a trace in the store, and without its will.
    pub(crate) fn lose_session(&mut self, id: SessionId) {
        let Some(session) = self.plane.session(id) else { return };
        session.will = None;
        session.stored.revision = None;
        session.stored.unsure = false;
        session.expiry_secs = 0;
        session.busy = false;
        let mut groups = Vec::new();
        if session.persistent {
            // It goes on elsewhere, and is a member of its groups from there.
            groups.extend(session.subscriptions.values_mut().filter_map(|s| s.group.take()));
        }
        let (persistent, uid, conn) = (session.persistent, session.uid, session.conn);
        let client = (session.mount.tenant(), session.client_id.clone());
        if let Some(conn) = conn {
            let hold = self.plane.conn(conn).map(|state| core::mem::take(&mut state.hold));
            self.count_unprocessed(conn, id, &hold.unwrap_or_default());
            self.plane.counters.takeovers += 1;
            self.log(LogEvent::TakenOver { conn });
            // [MQTT-3.1.4-3]
            self.disconnect(conn, Reason::SESSION_TAKEN_OVER);
        }
        if persistent {
            self.return_unsent(id, Settled::Unsure);
        }
        // Unless it ended with its connection.
        let writes = self.end_session_writes(id);
        debug_assert!(writes.is_empty(), "nothing of it is ours to write");
        if persistent {
            // Nor does it leave a group that it was joining: its place there is the other node's now.
            let joins =
                self.cluster.iter().flat_map(|c| &c.joins).filter(|(_, join)| join.member.session == id);
            let group = GroupRef { leader: self.me, idx: 0, generation: 0 };
            for token in joins.map(|(token, _)| *token).collect::<Vec<_>>() {
                self.joined(token, id, group, false);
                self.stray(&client, uid, id, token);
            }
            for group in groups {
                let token = self.new_token();
                self.stray(&client, uid, id, token);
                self.stray_joined(token, group, true);
            }
        }
    }

    /// A session's record was written here, as `last`. False if another node has written it since: it is gone then.
    pub(crate) fn still_owned(&mut self, id: SessionId, last: Seq) -> bool {
        let Some(client) = self.client_of(id) else { return true };
        let Some(cluster) = &mut self.cluster else { return true };
        match cluster.elsewhere.get(&client) {
            Some(elsewhere) if elsewhere.revision > last => {
                self.lose_session(id);
                false
            }
            Some(_) => {
                cluster.elsewhere.remove(&client);
                true
            }
            None => true,
        }
    }

    /// Makes a session's writes depend on its record, so that whoever lost the session can write nothing more of it.
    pub(crate) fn guard(&mut self, id: SessionId, writes: &mut Vec<Write>) {
        if is_planted(Planted::EpochUnchecked) {
            return;
        }
        // Nor can it replace a retained message that is newer. Other messages go without: most commits are one of these.
        let lasts = |write: &Write| !matches!(write, Write::Append(append) if !append.retain);
        if !writes.iter().any(lasts) {
            return;
        }
        let Some(revision) = self.plane.session(id).and_then(|s| s.stored.revision) else { return };
        let Some((tenant, client)) = self.client_of(id) else { return };
        let key = self.key(tenant, Space::Session, &[client.as_bytes()]);
        if !writes.iter().any(|w| key_of(w) == Some(&key)) {
            writes.insert(0, Write::Check { key, expect: Expect::Revision(revision) });
        }
    }

    /// The session whose writes an operation makes, where they do not depend on its record by themselves.
    pub(crate) fn unguarded(&mut self, op: &Op) -> Option<SessionId> {
        match op {
            Op::Publish { conn, .. } => self.plane.conn(*conn).map(|c| c.session),
            Op::Release { session, .. } => Some(*session),
            Op::Gate { idx, generation } => self.gates.get(*idx, *generation).map(|g| g.session),
            _ => None,
        }
    }

    /// Whether other nodes are there to be told of unlogged messages.
    pub(crate) fn has_neighbours(&self) -> bool {
        self.cluster.as_ref().is_some_and(|c| c.nodes.keys().any(|node| *node != c.config.node))
    }

    /// A connection that was admitted and waits for its session.
    pub(crate) fn still_connecting(&mut self, id: ConnId) -> bool {
        self.plane.conn(id).is_some_and(|c| c.phase == crate::conn::Phase::Connecting)
    }
}

fn key_of(write: &Write) -> Option<&Key> {
    match write {
        Write::Append(_) => None,
        Write::Put { key, .. } | Write::Delete { key, .. } | Write::Check { key, .. } => Some(key),
    }
}
