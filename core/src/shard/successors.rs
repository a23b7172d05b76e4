//! Keeps a takeover from discarding the QoS 0 publishes of the session's previous connection, which may be waiting for an
//! authorization service or a rate limit. The client does not send them again.
//!
//! If the client has ended that connection with a DISCONNECT, the new one *inherits* the publishes. They precede its own input, and
//! pass the same limits and checks.
//!
//! Otherwise the CONNECT waits until the previous connection closes, because its socket may hold more publishes and a DISCONNECT.
//! It also waits while that connection has inherited publishes left. A client that reconnects in a loop would otherwise cancel
//! every authorization request, and collect publishes until they exceed [`MAX_INHERITED_BYTES`].

use crate::codec::{self, Packet, PacketType, PropsBuf, Publish, Reason, prop_id};
use crate::conn::alias::AliasesIn;
use crate::conn::handshake::Admission;
use crate::context::Context;
use crate::ids::ConnId;
use crate::message::QoS;
use crate::pending::timer::Timer;
use crate::quota::Quotas;
use crate::shard::Shard;
use crate::shard::publish_checks::check_publish;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The maximum size of the publishes that a connection inherits from its predecessor. Before a takeover, a driver should read even
/// a paused connection this far ahead, so that the shard finds its DISCONNECT.
pub const MAX_INHERITED_BYTES: usize = 256 << 10;
/// Clients commonly give up on a CONNACK after five seconds or more.
const MAX_WAIT_MS: u64 = 2_000;
/// The first byte of a PUBLISH with QoS 0, without its RETAIN flag.
const QOS0_PUBLISH: u8 = (PacketType::Publish as u8) << 4;

#[derive(Debug)]
enum Successor {
    Waiting {
        conn: ConnId,
        admission: Box<Admission>,
    },
    /// This CONNECT has waited long enough. A limit may still refuse it, so the previous connection stays open.
    TimedOut(ConnId),
}

crate::field::variants! { Successor { 0 Waiting { conn, admission }, 1 TimedOut(conn) } }

impl PartialEq for Successor {
    fn eq(&self, other: &Successor) -> bool {
        match (self, other) {
            (Successor::Waiting { conn, .. }, Successor::Waiting { conn: other, .. })
            | (Successor::TimedOut(conn), Successor::TimedOut(other)) => conn == other,
            _ => false,
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Successors {
    /// The latest CONNECT for each online connection's session, by that connection's index.
    by_predecessor: BTreeMap<u32, Successor>,
    /// The inherited bytes that a connection has yet to process, by its index. Never 0.
    inherited: BTreeMap<u32, usize>,
}

crate::field::fields! { Successors { by_predecessor, inherited } }

impl Successors {
    /// Moves the publishes that `conn` can inherit out of `predecessor`, which is about to be disconnected.
    pub fn hand_over(
        &mut self,
        cx: &mut Context,
        quotas: &Quotas,
        conn: ConnId,
        admission: &Admission,
        predecessor: ConnId,
    ) {
        let Some(inheritance) = Inheritance::find(cx, quotas, conn, admission, predecessor) else { return };
        let now = cx.clients.now.mono;
        let Some(former) = cx.clients.live_conn(predecessor) else { return };
        let input = former.take_unprocessed();
        former.return_unprocessed(input, inheritance.disconnect_at);
        let stored_keys = former.publishes().stored_keys(now);
        let Some(heir) = cx.clients.live_conn(conn) else { return };
        let own = heir.take_unprocessed();
        heir.buffer(&inheritance.publishes);
        heir.buffer(&own);
        // The publishes must not overtake the earlier ones that are on their way through the store.
        for key in stored_keys {
            heir.publishes_mut().stored_unobserved(key, now);
        }
        self.inherited.insert(conn.idx, inheritance.publishes.len());
    }

    /// Notes that a connection has processed `bytes` of its buffered input.
    pub fn note_processed(&mut self, conn: ConnId, bytes: usize) {
        let Some(left) = self.inherited.get_mut(&conn.idx) else { return };
        *left = left.saturating_sub(bytes);
        if *left == 0 {
            self.forget(conn);
        }
    }

    /// Forgets that a connection has inherited publishes.
    pub fn forget(&mut self, conn: ConnId) {
        self.inherited.remove(&conn.idx);
    }

    /// Continues the CONNECT that waits for a closing connection.
    pub fn release(&mut self, cx: &mut Context, predecessor: ConnId) {
        if let Some(Successor::Waiting { conn, admission }) = self.by_predecessor.remove(&predecessor.idx) {
            cx.readmit.push((conn, admission));
        }
    }

    /// Continues the CONNECT that has waited too long for `predecessor`.
    pub fn time_out(&mut self, cx: &mut Context, predecessor: ConnId) {
        // Its index may belong to another connection by now.
        if cx.clients.is_online(predecessor)
            && let Some(Successor::Waiting { conn, admission }) = self.by_predecessor.remove(&predecessor.idx)
        {
            self.by_predecessor.insert(predecessor.idx, Successor::TimedOut(conn));
            cx.readmit.push((conn, admission));
        }
    }

    pub fn has_waiting(&self) -> bool {
        self.by_predecessor.values().any(|successor| matches!(successor, Successor::Waiting { .. }))
    }
}

/// The QoS 0 publishes that wait before a connection's DISCONNECT.
struct Inheritance {
    /// The packets, without topic aliases, which end with their connection.
    publishes: Vec<u8>,
    /// The offset of the DISCONNECT in the unprocessed input.
    disconnect_at: usize,
    /// Other packets wait too, and a takeover would discard them.
    has_other_packets: bool,
}

impl Inheritance {
    /// `None` if there are no such publishes, or `conn` cannot process them in place of `predecessor`.
    fn find(
        cx: &mut Context,
        quotas: &Quotas,
        conn: ConnId,
        admission: &Admission,
        predecessor: ConnId,
    ) -> Option<Inheritance> {
        let clients = &cx.clients;
        let heir = clients.conns.get(conn.idx as usize)?.as_deref()?;
        let former = clients.conns.get(predecessor.idx as usize)?.as_deref()?;
        let session = clients.sessions.get(former.session().idx, former.session().generation)?;
        let version = former.version();
        // The publishes are authorized as the new connection's, so it must have exactly the same permissions.
        let has_same_login =
            former.username() == heir.username() && *session.claims() == admission.identity.claims;
        if !former.is_online() || !has_same_login || heir.version() != version {
            return None;
        }
        let mut found = Inheritance { publishes: Vec::new(), disconnect_at: 0, has_other_packets: false };
        let mut new_aliases: BTreeMap<u16, &str> = BTreeMap::new();
        let mut props = PropsBuf::new();
        while found.publishes.len() <= MAX_INHERITED_BYTES {
            cx.meter.charge(1);
            let input = &former.unprocessed()[found.disconnect_at..];
            let frame = codec::cut(input, former.max_packet_in()).ok()??;
            match codec::decode(&frame, version).ok()? {
                Packet::Disconnect(disconnect) => {
                    // Any other DISCONNECT publishes the will, which has to follow the publishes.
                    let raises_zero_expiry = session.expiry_secs() == 0
                        && disconnect.props.session_expiry().is_some_and(|secs| secs != 0);
                    let is_normal = disconnect.reason == Reason::SUCCESS && !raises_zero_expiry;
                    return (is_normal && !found.publishes.is_empty()).then_some(found);
                }
                Packet::Publish(publish) => {
                    let topic = resolve_topic(&publish, former.aliases_in(), &mut new_aliases)?;
                    // The new connection must not be closed for an invalid packet of the previous one.
                    let (_, target) = clients.settings.split_delay(topic);
                    check_publish(&clients.settings, &publish, target, false).ok()?;
                    if publish.qos == QoS::AtMostOnce {
                        if !quotas.accepts_qos0(former.tenant(), target, publish.retain) {
                            return None;
                        }
                        props.clear();
                        for property in publish.props.iter().filter(|p| p.id() != prop_id::TOPIC_ALIAS) {
                            props.push(&property).ok()?;
                        }
                        let packet = Packet::Publish(Publish { topic, props: props.as_props(), ..publish });
                        if packet.encoded_len(version) > heir.max_packet_in() as usize {
                            return None;
                        }
                        packet.encode(version, &mut found.publishes).ok()?;
                    } else {
                        found.has_other_packets = true;
                    }
                }
                Packet::PingReq => {}
                _ => found.has_other_packets = true,
            }
            found.disconnect_at += frame.total;
        }
        None
    }
}

/// The topic of a buffered PUBLISH; `None` if its alias is invalid. `new` collects the aliases that buffered packets set.
fn resolve_topic<'a>(
    publish: &Publish<'a>,
    known: &'a AliasesIn,
    new: &mut BTreeMap<u16, &'a str>,
) -> Option<&'a str> {
    let Some(alias) = publish.props.topic_alias() else { return Some(publish.topic) };
    if alias > known.max() {
        return None;
    }
    if !publish.topic.is_empty() {
        new.insert(alias, publish.topic);
    }
    new.get(&alias).copied().or_else(|| known.get(alias).ok())
}

fn has_waiting_qos0(cx: &mut Context, id: ConnId) -> bool {
    let Some(conn) = cx.clients.conn(id).filter(|conn| conn.is_online()) else { return false };
    let mut input = conn.unprocessed();
    let mut examined = 0;
    let found = loop {
        match codec::cut(input, conn.max_packet_in()) {
            Ok(Some(frame)) if frame.first & !1 == QOS0_PUBLISH => break true,
            Ok(Some(frame)) if frame.first >> 4 != PacketType::Disconnect as u8 => {
                input = &input[frame.total..]
            }
            Ok(_) | Err(_) => break false,
        }
        examined += 1;
    };
    cx.meter.charge(examined);
    found
}

/// Returns true if the CONNECT has to wait for `predecessor`. Only the latest CONNECT waits.
pub(super) fn must_wait(shard: &mut Shard, conn: ConnId, admission: &Admission, predecessor: ConnId) -> bool {
    let cx = &mut shard.cx;
    let successors = &mut shard.successors.by_predecessor;
    if successors.get(&predecessor.idx) == Some(&Successor::TimedOut(conn))
        || !has_waiting_qos0(cx, predecessor)
    {
        return false;
    }
    // An earlier CONNECT that waits has to be refused, or it would take the session from this one.
    let follows_waiting = matches!(successors.get(&predecessor.idx), Some(Successor::Waiting { .. }));
    let may_inherit_now = !follows_waiting && !shard.successors.inherited.contains_key(&predecessor.idx);
    if may_inherit_now
        && Inheritance::find(cx, &shard.quotas, conn, admission, predecessor)
            .is_some_and(|found| !found.has_other_packets)
    {
        return false;
    }
    let successor = Successor::Waiting { conn, admission: Box::new(admission.clone()) };
    match successors.insert(predecessor.idx, successor) {
        Some(Successor::Waiting { conn: displaced, .. }) => {
            shard.refuse_admission(displaced, Reason::SERVER_BUSY)
        }
        Some(Successor::TimedOut(_)) | None => {
            cx.set_timer(cx.clients.now.mono.after_millis(MAX_WAIT_MS), Timer::Predecessor(predecessor));
        }
    }
    true
}
