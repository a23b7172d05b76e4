//! Closing connections, whether the client, the broker or the network ends them.

use crate::codec::{
    self, Ack, AckKind, Disconnect, Packet, PacketType, Property, Props, PropsBuf, Reason, Version, Violation,
};
use crate::conn::Conn;
use crate::conn::acks::AckState;
use crate::conn::disconnected::Disconnected;
use crate::delivery::permissions;
use crate::effect::{Effect, LogEvent};
use crate::ids::{ConnId, SessionId};
use crate::message::QoS;
use crate::pending::timer::Timer;
use crate::report::client_events::{self, ClientEvent};
use crate::session::{ExpiryClock, Subscription};
use crate::shard::Shard;
use crate::sys::drops::{Lost, Role};
use crate::sys::{Cut, Drop};
use crate::tenant::memory::{OVER_SHARE, Restriction, SHED_MIN_BYTES};
use crate::topic::emqx;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// Visits the QoS 0 messages in unprocessed input, up to a DISCONNECT or a malformed packet.
pub(super) fn for_each_qos0(
    mut input: &[u8],
    max_packet: u32,
    version: Version,
    mut visit: impl FnMut(&Lost<'_>),
) {
    while let Ok(Some(frame)) = codec::cut(input, max_packet) {
        match codec::decode(&frame, version) {
            Ok(Packet::Publish(publish)) if publish.qos == QoS::AtMostOnce => {
                visit(&Lost::packet(publish.topic, publish.qos, publish.payload));
            }
            Ok(Packet::Disconnect(_)) | Err(_) => return,
            Ok(_) => {}
        }
        input = &input[frame.total..];
    }
}

impl Shard {
    /// Disconnects a client for a protocol violation, with the reason code that the specification requires
    /// [MQTT-4.13.1-1].
    pub(crate) fn violation(&mut self, id: ConnId, violation: Violation) {
        self.cx.clients.counters.violations += 1;
        self.cx.log(LogEvent::Violation {
            conn: id,
            reason: violation.reason.0,
            why: violation.why,
            statement: violation.statement,
        });
        self.disconnect(id, violation.reason);
    }

    /// Closes a connection from the broker's side. An MQTT 5 client that has its CONNACK receives the reason
    /// [MQTT-3.14.0-1]. The session treats this as an abnormal disconnect.
    pub(crate) fn disconnect(&mut self, id: ConnId, reason: Reason) {
        self.disconnect_with_props(id, reason, Props::EMPTY);
    }

    /// Like `disconnect`, with properties. They are omitted if the packet would be too large for the client.
    pub(crate) fn disconnect_with_props(&mut self, id: ConnId, reason: Reason, props: Props<'_>) {
        let Some(conn) = self.cx.clients.conn(id) else { return };
        if conn.is_closing() {
            return;
        }
        if conn.version() == Version::V5 && conn.is_online() {
            let max = conn.max_packet_out() as usize;
            let with = |props| Packet::Disconnect(Disconnect { reason, props });
            let fits = |packet: &Packet<'_>| packet.encoded_len(Version::V5) <= max;
            if let Some(packet) = [with(props), with(Props::EMPTY)].iter().find(|packet| fits(packet)) {
                let mut failed = false;
                self.cx
                    .clients
                    .write(id, |conn| failed = packet.encode(conn.version(), conn.out_mut().tail()).is_err());
                debug_assert!(!failed, "the broker's DISCONNECT always encodes");
            }
        }
        self.close_with_cause(id, true, true, Disconnected::ByBroker(reason));
    }

    /// Detaches the connection from its session, and tells the driver to close it once its output is written.
    pub(crate) fn close(&mut self, id: ConnId, publish_will: bool) {
        self.close_with_cause(id, publish_will, true, Disconnected::Lost);
    }

    fn close_with_cause(&mut self, id: ConnId, publish_will: bool, flush: bool, how: Disconnected) {
        let Some(conn) = self.cx.clients.conn(id).filter(|c| !c.is_closing()) else { return };
        let session = conn.session();
        self.cx.effects.push(Effect::Close { conn: id, flush });
        self.mark_closing(id, session, publish_will, how);
    }

    /// Marks the connection as closing and detaches it from its session.
    fn mark_closing(&mut self, id: ConnId, session: SessionId, publish_will: bool, how: Disconnected) {
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        let was_online = conn.is_online();
        let hold = conn.begin_close();
        if was_online
            && conn.is_counted()
            && let Some(tenant) = self.cx.tenants.state_mut(conn.tenant())
        {
            tenant.connections.closed(self.cx.clients.now.mono);
        }
        self.count_unprocessed(id, session, &hold);
        let will = publish_will && !self.has_pending_disconnect(id, session, &hold);
        if was_online && let Some(state) = self.cx.clients.session(session) {
            let how = if will == publish_will { how } else { Disconnected::ByClient(Reason::SUCCESS) };
            state.record_disconnect(how);
            let details = match how {
                Disconnected::Lost => [("by", "network"), ("reason", "connection lost")],
                Disconnected::ByClient(reason) => [("by", "client"), ("reason", reason.name())],
                Disconnected::ByBroker(reason) => [("by", "broker"), ("reason", reason.name())],
            };
            client_events::emit(&mut self.cx, session, ClientEvent::Disconnect, &details);
            self.cx.report_counts(id);
            self.cx.record_activity(session, || crate::activity::Kind::Disconnected(how));
        }
        self.detach(id, session, will, was_online);
        self.end_parts(id);
        self.successors.release(&mut self.cx, id);
    }

    /// Counts the QoS 0 messages that still waited in a closed connection's buffer. The client resends the others.
    pub(crate) fn count_unprocessed(&mut self, id: ConnId, session: SessionId, hold: &[u8]) {
        let Some((max, version)) = self.cx.clients.live_conn(id).map(|c| (c.max_packet_in(), c.version()))
        else {
            return;
        };
        for_each_qos0(hold, max, version, |lost| {
            self.cx.clients.dropped_of(session, Role::Publisher, Drop::ConnectionClosed, lost);
        });
    }

    /// Whether the unprocessed input contains a DISCONNECT that discards the will [MQTT-3.14.4-3]. It counts
    /// even though the broker had not reached it yet.
    fn has_pending_disconnect(&mut self, id: ConnId, session: SessionId, hold: &[u8]) -> bool {
        if hold.is_empty() {
            return false;
        }
        let Some(conn) = self.cx.clients.conn(id) else { return false };
        let max = conn.max_packet_in();
        let version = conn.version();
        let mut at = 0;
        while let Ok(Some(frame)) = codec::cut(&hold[at..], max) {
            if frame.first >> 4 == PacketType::Disconnect as u8 {
                return match codec::decode(&frame, version) {
                    Ok(Packet::Disconnect(packet)) => self
                        .change_expiry(id, session, &packet)
                        .is_ok_and(|()| packet.reason == Reason::SUCCESS),
                    Ok(_) | Err(_) => false,
                };
            }
            at += frame.total;
        }
        false
    }

    /// Handles the end of the client's stream.
    pub(crate) fn handle_ended(&mut self, id: ConnId) {
        let Some(conn) = self.cx.clients.conn(id) else { return };
        conn.end_input();
        self.close_if_finished(id);
    }

    /// Closes a connection whose stream has ended, once all its complete packets are processed and
    /// acknowledged.
    pub(crate) fn close_if_finished(&mut self, id: ConnId) {
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        if conn.is_finished() {
            self.close(id, true);
        }
    }

    /// Frees a connection whose socket has closed.
    pub(crate) fn handle_closed(&mut self, id: ConnId) {
        let Some(conn) = self.cx.clients.conn(id) else { return };
        let session = conn.session();
        if !conn.is_closing() {
            self.mark_closing(id, session, true, Disconnected::Lost);
        }
        self.cx.clients.counters.disconnects += 1;
        self.cx.decisions.set(id, None);
        self.owner_checks.forget(id);
        self.successors.forget(id);
        if let Some(mut conn) = self.cx.clients.conns[id.idx as usize].take()
            && let Some(tenant) = self.cx.tenants.state_mut(conn.tenant())
        {
            conn.traffic_mut().move_to(&mut tenant.counters);
        }
    }

    /// Sheds load under memory pressure: frees empty output buffers, and disconnects an eighth of the connections that hold
    /// much memory and may be shed, largest first. Their output is discarded, because a DISCONNECT queued after it would not
    /// get through.
    pub(crate) fn shed_load(&mut self) {
        self.cx.clients.conns.iter_mut().flatten().for_each(|conn| conn.out_mut().shrink_if_idle());
        let conns = self.cx.clients.conns.iter().flatten().filter(|conn| conn.is_online());
        let sized = conns.map(|conn| (self.sheddable_bytes(conn), conn.id()));
        let mut large: Vec<(usize, ConnId)> = sized.filter(|(bytes, _)| *bytes >= SHED_MIN_BYTES).collect();
        large.sort_by_key(|(bytes, id)| (Reverse(*bytes), id.idx));
        for (_, id) in large.iter().take(large.len().div_ceil(8)) {
            self.cx.clients.counters.cuts[Cut::Memory as usize] += 1;
            self.close_with_cause(*id, true, false, Disconnected::ByBroker(Reason::SERVER_BUSY));
        }
    }

    /// The memory for which a connection may be closed, under its tenant's restriction.
    fn sheddable_bytes(&self, conn: &Conn) -> usize {
        let unrestricted =
            Restriction { shed_qos0: self.cx.restrictions.is_empty(), ..Restriction::default() };
        let restriction = self.cx.restrictions.of(conn.tenant()).unwrap_or(unrestricted);
        let Some(session) = self.cx.clients.sessions.get(conn.session().idx, conn.session().generation)
        else {
            return 0;
        };
        let input = if restriction.shed_input { conn.unprocessed().len() } else { 0 };
        if restriction.shed_consumers {
            let unacknowledged =
                session.window().inflight().iter().filter_map(|entry| entry.message.as_ref());
            let unacknowledged: usize = unacknowledged.map(|message| message.size()).sum();
            return input + conn.out().len().max(unacknowledged) + session.feed().pending_bytes();
        }
        let sheds_output = restriction.shed_qos0
            && conn.out().len() >= SHED_MIN_BYTES
            && !session.subscriptions().values().any(Subscription::is_durable);
        input + if sheds_output { conn.out().len() + session.feed().pending_bytes() } else { 0 }
    }

    /// Handles a DISCONNECT from the client.
    pub(crate) fn handle_disconnect(
        &mut self,
        id: ConnId,
        session: SessionId,
        disconnect: &Disconnect<'_>,
    ) -> Result<(), Violation> {
        self.change_expiry(id, session, disconnect)?;
        // [MQTT-3.14.4-3] Only 0x00 discards the will. 0x04 requests it, and any other reason is abnormal
        // too.
        self.close_with_cause(
            id,
            disconnect.reason != Reason::SUCCESS,
            true,
            Disconnected::ByClient(disconnect.reason),
        );
        Ok(())
    }

    /// Applies the Session Expiry Interval of a DISCONNECT.
    fn change_expiry(
        &mut self,
        id: ConnId,
        session: SessionId,
        disconnect: &Disconnect<'_>,
    ) -> Result<(), Violation> {
        let tenant = self.cx.clients.conn(id).map(|c| c.tenant());
        let max = tenant.map_or(self.cx.clients.settings.session_expiry_max, |t| {
            self.quotas.caps(&self.cx.clients.settings, t).session_expiry
        });
        if let Some(expiry) = disconnect.props.session_expiry() {
            let Some(state) = self.cx.clients.session(session) else { return Ok(()) };
            if state.expiry_secs() == 0 && expiry != 0 {
                // MQTT 5, 3.14.2.2.2
                return Err(Violation {
                    reason: Reason::PROTOCOL_ERROR,
                    why: "DISCONNECT raises a session expiry of 0",
                    statement: "",
                });
            }
            let granted = expiry.min(max);
            state.set_expiry(granted);
            state.set_expiry_clock(ExpiryClock::of(Some(expiry), granted));
        }
        Ok(())
    }

    /// Disconnects all clients and stores all sessions.
    pub(crate) fn drain(&mut self, reason: Reason) {
        self.cx.draining = true;
        let ids: alloc::vec::Vec<ConnId> = self.cx.clients.conns.iter().flatten().map(|c| c.id()).collect();
        for id in ids {
            if self.cx.clients.is_online(id) {
                self.disconnect(id, reason);
            } else {
                self.close(id, true);
            }
        }
        crate::delivery::sharing::keep_started(&mut self.cx);
        self.groups.begin_drain(&mut self.cx);
        // An unfinished flush would leave the groups to the next one, which never comes.
        self.groups.flush_cursors(&mut self.cx);
        self.flush_cursors();
    }

    /// Takes an ordered group's messages back from a member that does not acknowledge them.
    pub(crate) fn disconnect_stalled_member(
        &mut self,
        group: crate::peer::GroupRef,
        id: crate::ids::SessionId,
    ) {
        // A client that is still connecting has had no chance to acknowledge anything.
        if self.cx.clients.is_attached(id)
            && let Some(conn) = self.cx.clients.session(id).and_then(|session| session.conn())
        {
            let why = "no message of an ordered group was acknowledged within its ack_timeout";
            let props = permissions::reason_string(&mut self.cx.clients, conn, why);
            self.disconnect_with_props(conn, Reason::ADMINISTRATIVE_ACTION, props.as_props());
        }
        crate::delivery::sharing::return_inflight(&mut self.cx, id, Some(group));
    }

    /// Disconnects a client in place of an acknowledgement, after the earlier ones.
    pub(super) fn disconnect_in_order(&mut self, id: ConnId, kind: AckKind, packet_id: u16, reason: Reason) {
        if let Some(conn) = self.cx.clients.live_conn(id) {
            conn.acks_mut().push(kind, packet_id, AckState::Disconnect(reason));
            self.disconnect_if_refused(id);
        }
    }

    /// A client with a backlog first gets time to receive some, because that may be what has filled the store.
    pub(super) fn disconnect_if_refused(&mut self, id: ConnId) {
        const BACKLOG_TIME_MS: u64 = 1000;
        let Some(conn) = self.cx.clients.conn(id) else { return };
        let Some(reason) = conn.acks().due_disconnect() else { return };
        let session = conn.session();
        if self
            .cx
            .clients
            .session(session)
            .is_none_or(|session| session.feed().is_idle() && session.window().inflight().is_empty())
        {
            self.disconnect(id, reason);
        } else {
            self.cx.set_timer(self.cx.clients.now.mono.after_millis(BACKLOG_TIME_MS), Timer::Refused(id));
        }
    }

    /// Writes the acknowledgement of a publish whose outcome is known.
    pub(crate) fn put_publish_ack(&mut self, id: ConnId, kind: AckKind, packet_id: u16, state: AckState) {
        match state {
            AckState::Waiting | AckState::Disconnect(_) => {}
            AckState::Ready(reason) => self.cx.put_ack(id, kind, packet_id, reason),
            AckState::Refused(refused) => self.put_quota_ack(id, kind, packet_id, refused.why()),
            AckState::StoreFull => {
                let why = if self.cx.is_clustered() {
                    "the tenant has used its share of the store (cluster.max_bytes), or the store's write queue is full"
                } else {
                    "the tenant has used its share of the store (store.max_bytes or the disk), or the store's write queue is full"
                };
                self.put_quota_ack(id, kind, packet_id, why);
            }
            AckState::OverMemoryShare => self.put_quota_ack(id, kind, packet_id, OVER_SHARE),
            AckState::TooManyDelayed => {
                let why = if self.cx.is_clustered() {
                    "delayed publishes may take half of the tenant's log_bytes and of cluster.max_bytes, divided among the edges"
                } else {
                    "delayed publishes may take half of the tenant's log_bytes and of store.max_bytes"
                };
                self.put_quota_ack(id, kind, packet_id, why);
            }
            AckState::DelayTooLong => {
                self.put_explained_ack(id, kind, packet_id, Reason::NOT_AUTHORIZED, emqx::DELAY_TOO_LONG);
            }
            AckState::TooLargeToStore => {
                self.put_quota_ack(
                    id,
                    kind,
                    packet_id,
                    "the message or its topic is too large for the store",
                );
            }
            AckState::Denied(verdict) => {
                let tenant = self.cx.clients.conn(id).map(|c| c.tenant());
                let props = match tenant {
                    Some(tenant) if self.cx.clients.settings.explain_denials => {
                        let why = permissions::reason_of_denial(&self.cx.tenancy, tenant, verdict);
                        permissions::explanation(&mut self.cx.clients, id, &why)
                    }
                    _ => PropsBuf::new(),
                };
                self.put_negative_ack(id, kind, packet_id, Reason::NOT_AUTHORIZED, &props);
            }
        }
    }

    fn put_quota_ack(&mut self, id: ConnId, kind: AckKind, packet_id: u16, why: &str) {
        self.put_explained_ack(id, kind, packet_id, Reason::QUOTA_EXCEEDED, why);
    }

    /// Writes a PUBACK or PUBREC that refuses, with `why` as its Reason String if the client wants one.
    fn put_explained_ack(&mut self, id: ConnId, kind: AckKind, packet_id: u16, reason: Reason, why: &str) {
        let mut props = PropsBuf::new();
        let wanted = self.cx.clients.conn(id).is_some_and(|c| c.wants_problem_info())
            && props.push(&Property::ReasonString(why)).is_ok();
        let props = if wanted { props } else { PropsBuf::new() };
        self.put_negative_ack(id, kind, packet_id, reason, &props);
    }

    /// Writes a negative PUBACK or PUBREC, with a Reason String if it fits the client's Maximum Packet Size
    /// [MQTT-3.4.2-2], [MQTT-3.5.2-2]. Only used for MQTT 5.
    fn put_negative_ack(
        &mut self,
        id: ConnId,
        kind: AckKind,
        packet_id: u16,
        reason: Reason,
        props: &PropsBuf,
    ) {
        let props = props.as_props();
        let wanted = !props.is_empty();
        let ack = Ack { packet_id, reason, props };
        let packet = match kind {
            AckKind::PubRec => Packet::PubRec(ack),
            AckKind::PubAck | AckKind::PubRel | AckKind::PubComp => Packet::PubAck(ack),
        };
        if !(wanted && self.cx.clients.write_if_fits(id, &packet)) {
            self.cx.put_ack(id, kind, packet_id, reason);
            return;
        }
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.publishes_mut().finish();
        }
    }
}
