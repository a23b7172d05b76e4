//! Handles repeats: PUBLISH packets that follow another in the same input, and differ from it only in packet ID and payload.
//! Neither time nor settings change within an input, so the first packet's validation and authorization hold for all.
//!
//! The result must equal that of `publish.rs`. Any packet that needs a further decision is left to it.
//! `core/tests/repeat_equivalence.rs` compares the two.

use crate::codec::{self, Frame, Publish};
use crate::conn::Conn;
use crate::conn::outbuf::SHARE_FROM;
use crate::delivery::offline::is_offline_full;
use crate::identity::RESERVED_PREFIX;
use crate::ids::{ConnId, SessionId, SessionUid};
use crate::message::QoS;
use crate::origin::{PropsScratch, may_be_copy};
use crate::route_cache::{Peers, is_same_bytes};
use crate::session::outgoing::Outgoing;
use crate::session::will::cap_expiry;
use crate::shard::Shard;
use crate::shard::fanout::LocalRoute;
use crate::shard::publish::sample_publish;
use crate::tenant::mount::{Content, MountedMessage, TenantTopic};

/// Lets tests compare this path with `publish.rs`. It has no influence on a shard's output, so snapshots omit it.
#[derive(Debug, Default)]
pub(super) struct Probe {
    is_disabled: bool,
    handled: u64,
}

impl Probe {
    pub const fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub const fn handled(&self) -> u64 {
        self.handled
    }
}

/// What the repeats have in common with the first packet.
struct Pattern<'a> {
    first_byte: u8,
    topic: &'a str,
    qos: QoS,
    is_v5: bool,
    max_packet: u32,
}

/// What is particular to one repeat.
struct Repeat<'a> {
    packet_id: u16,
    payload: &'a [u8],
    packet_len: usize,
}

impl Pattern<'_> {
    /// The packet at the start of `input`, if it is a complete and valid repeat.
    #[inline(always)]
    fn read<'b>(&self, input: &'b [u8]) -> Option<Repeat<'b>> {
        let frame = codec::cut(input, self.max_packet).ok()??;
        let (topic_len, rest) = frame.body.split_first_chunk::<2>()?;
        let (topic, mut rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*topic_len)))?;
        if frame.first != self.first_byte || !is_same_bytes(topic, self.topic.as_bytes()) {
            return None;
        }
        let mut packet_id = 0;
        if self.qos != QoS::AtMostOnce {
            let (id, tail) = rest.split_first_chunk::<2>()?;
            packet_id = core::num::NonZeroU16::new(u16::from_be_bytes(*id))?.get();
            rest = tail;
        }
        if self.is_v5 {
            // The length of the properties.
            let [0, payload @ ..] = rest else { return None };
            rest = payload;
        }
        (!may_be_copy(rest)).then_some(Repeat { packet_id, payload: rest, packet_len: frame.total })
    }
}

/// The destinations of messages that only have to be routed.
struct DirectRoute {
    local: LocalRoute,
    peers: Peers,
}

impl DirectRoute {
    /// `None` if `Shard::accept` may do more with a message than to route it on this node.
    fn find(
        shard: &mut Shard,
        id: ConnId,
        topic: TenantTopic<'_>,
        qos: QoS,
        publisher: SessionUid,
    ) -> Option<DirectRoute> {
        if shard.may_log(topic, qos) && may_store_or_refuse(shard, topic)
            || shard.cx.policies.of(topic.tenant()).sparkplug
            || shard.cx.has_other_nodes()
            || !shard.work.is_empty()
            || shard.cx.clients.conn(id)?.publishes().has_stored_keys()
        {
            return None;
        }
        let peers = if shard.cx.shards > 1 {
            let version = shard.cx.tenants.get(topic.tenant().0 as usize)?.remote_version;
            Peers::from(shard.publisher_cache.as_ref()?.peers(topic.local(), version)?)
        } else {
            Peers::new()
        };
        Some(DirectRoute { local: shard.local_route(topic, qos, publisher)?, peers })
    }

    /// Returns false, and changes nothing, if this message needs `Shard::accept`.
    #[inline(always)]
    fn send(&self, shard: &mut Shard, item: &mut Outgoing<'_>) -> bool {
        // `Shard::route` serves other shards first. That can make a large payload shared, and a subscriber's largest shared
        // payload does not count towards its high-water mark.
        if !self.peers.is_empty() && item.parts.payload.len() >= SHARE_FROM {
            return false;
        }
        if !self.local.deliver(&mut shard.cx, item) {
            return false;
        }
        for peer in &self.peers {
            shard.cx.route_to(*peer, item);
        }
        true
    }

    /// False only if the topic certainly has no subscriber.
    fn may_match(&self) -> bool {
        !self.peers.is_empty() || !matches!(self.local, LocalRoute::Nobody)
    }
}

/// Whether a persistent subscription may match the topic. Only `Shard::accept` matches it under a budget, so an unknown result counts.
fn may_store_or_refuse(shard: &mut Shard, topic: TenantTopic<'_>) -> bool {
    !shard.has_cached_matches(topic) || shard.wants_log(topic) || is_offline_full(&mut shard.cx, topic)
}

/// Handles the repeats of `first`, which was just handled, at the start of `input`. Returns the number of bytes consumed.
pub(super) fn handle(
    shard: &mut Shard,
    id: ConnId,
    frame: &Frame<'_>,
    first: &Publish<'_>,
    input: &[u8],
) -> usize {
    let now = shard.cx.clients.now.mono;
    let Some(conn) = shard.cx.clients.conn(id) else { return 0 };
    let pattern = Pattern {
        first_byte: frame.first,
        topic: first.topic,
        qos: first.qos,
        is_v5: conn.version().is_v5(),
        max_packet: conn.max_packet_in(),
    };
    if shard.repeats.is_disabled
        || conn.quota().limits_packets()
        || !is_repeatable(first)
        || pattern.read(input).is_none()
    {
        return 0;
    }
    // The repeats have the topic and flags of `first`, so its cached decision is theirs. If `first` had to be examined, the
    // next packet takes the general path and can start a run.
    if shard.cx.decisions.get(id).is_some_and(|decisions| !decisions.allows_publish(frame, now)) {
        return 0;
    }
    let session = conn.session();
    shard.publisher_cache = conn.take_route_cache();
    let is_allowed = shard.publisher_cache.as_ref().is_some_and(|cache| {
        cache.has_topic(first.topic, shard.cx.rules_version) && cache.denied.is_none() && !cache.per_publish
    });
    let mut used = 0;
    if is_allowed && let Some(mut props) = shard.cx.props.take() {
        used = accept_all(shard, id, session, &pattern, &mut props, input);
        shard.cx.props = Some(props);
    }
    let cache = shard.publisher_cache.take();
    if let Some(conn) = shard.cx.clients.conn(id) {
        conn.return_route_cache(cache);
    }
    used
}

fn is_repeatable(publish: &Publish<'_>) -> bool {
    publish.qos != QoS::ExactlyOnce
        && !publish.retain
        && publish.props.is_empty()
        && !may_be_copy(publish.payload)
        && !publish.topic.starts_with(RESERVED_PREFIX)
}

/// Whether the connection's next PUBLISH neither has to wait nor exceeds its window.
#[inline(always)]
fn is_ready(conn: &Conn, qos: QoS) -> bool {
    conn.may_process()
        && (qos == QoS::AtMostOnce || !(conn.publishes().is_window_full() || conn.acks().is_closing()))
}

/// Counts and accepts authorized repeats. `props` still holds the origin of the first packet.
#[inline(never)]
fn accept_all(
    shard: &mut Shard,
    id: ConnId,
    session_id: SessionId,
    pattern: &Pattern<'_>,
    props: &mut PropsScratch,
    input: &[u8],
) -> usize {
    let Some(session) = shard.cx.clients.session(session_id) else { return 0 };
    let topic = session.mount().mount(pattern.topic);
    let publisher = session.uid();
    let qos = pattern.qos;
    let now = shard.cx.clients.now;
    let expires =
        cap_expiry(None, &shard.cx.clients.settings).map(|secs| now.wall.after_secs(u64::from(secs)));
    let mut direct = DirectRoute::find(shard, id, topic, qos, publisher);
    let mut rest = input;
    let mut messages = 0u64;
    let mut payload_bytes = 0u64;
    while !shard.cx.is_step_over()
        && let Some(Repeat { packet_id, payload, packet_len }) = pattern.read(rest)
        && let Some(conn) = shard.cx.clients.conn(id)
        && is_ready(conn, qos)
    {
        rest = &rest[packet_len..];
        messages += 1;
        payload_bytes += payload.len() as u64;
        conn.packet_received(packet_len, now.mono);
        if qos != QoS::AtMostOnce {
            conn.publishes_mut().begin();
        }
        if let Some(count) = conn.traffic_mut().count_publish() {
            sample_publish(&mut shard.cx, id, session_id, topic, count, payload.len());
        }
        if let Some(cache) = &mut shard.publisher_cache {
            props.set_serial((id, publisher), cache.next_serial(|| shard.cx.first_serial()));
        }
        let props = props.bytes();
        // Building the message twice is quicker than copying it.
        let message =
            || MountedMessage::new(topic, Content { qos, retain: false, expires, publisher, props, payload });
        if let Some(route) = &direct {
            if route.send(shard, &mut Outgoing::borrowed(message())) {
                shard.finish_routed(id, topic.tenant(), qos, packet_id, route.may_match());
                continue;
            }
            direct = None;
        }
        shard.accept(id, session_id, packet_id, message());
    }
    shard.repeats.handled += messages;
    shard.cx.clients.counters.publish_in += messages;
    if let Some(tenant) = shard.cx.tenants.state_mut(topic.tenant()) {
        tenant.counters.publish_in += messages;
        tenant.counters.publish_bytes_in += payload_bytes;
    }
    input.len() - rest.len()
}
