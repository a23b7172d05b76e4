//! Splits received bytes into packets and dispatches them to their handlers.

use crate::codec::{self, Packet, PacketType, Property, PropsBuf, Reason, Version, Violation};
use crate::conn::decisions::Decisions;
use crate::conn::handshake::CredentialCheck;
use crate::conn::{Conn, protocol_error};
use crate::context::meter::{FILTER_WORK, Meter};
use crate::delivery::{flow_control, permissions, qos};
use crate::effect::Effect;
use crate::identity::Claims;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::shard::parts::{LargePacket, Part};
use crate::tenant::limits::Row;
use alloc::boxed::Box;
use bytes::Bytes;

/// The work assumed for the packets of a connection's turn, in addition to their deliveries and filters.
const CONNECTION_WORK: u32 = 1024;
/// The size of a PUBACK without a reason code.
const SHORT_PUBACK_BYTES: u32 = 4;
const PINGRESP: [u8; 2] = [0xD0, 0x00];

impl Shard {
    pub(crate) fn received(&mut self, id: ConnId, bytes: &[u8]) {
        self.cx.clients.counters.bytes_in += bytes.len() as u64;
        let Some(conn) = self.cx.clients.conn(id) else { return };
        if conn.is_closing() {
            return;
        }
        if conn.unprocessed().is_empty() && conn.may_process() {
            self.received_in_place(id, bytes);
            return;
        }
        let mut bytes = bytes;
        if conn.may_process() {
            // Copy only enough to complete the buffered frame, and process the rest in place. Copying the
            // whole read tripled the cost of 1 KiB messages.
            bytes = conn.complete_frame(bytes);
            self.process_held(id);
            let Some(conn) = self.cx.clients.live_conn(id) else { return };
            if conn.is_closing() || bytes.is_empty() {
                return;
            }
            if conn.unprocessed().is_empty() && conn.may_process() {
                self.received_in_place(id, bytes);
                return;
            }
            // Either several frames were buffered and the last is also incomplete, or processing is blocked.
            conn.buffer(bytes);
            self.process_held(id);
            return;
        }
        conn.buffer(bytes);
        self.check_pause(id);
    }

    /// Processes bytes without copying them, and buffers the remainder.
    fn received_in_place(&mut self, id: ConnId, bytes: &[u8]) {
        let used = self.process(id, bytes);
        let rest = &bytes[used..];
        if !rest.is_empty()
            && let Some(conn) = self.cx.clients.conn(id)
        {
            conn.buffer(rest);
        }
        self.check_pause(id);
    }

    /// Processes buffered input, unless the connection is blocked.
    pub(crate) fn process_held(&mut self, id: ConnId) {
        let Some(conn) = self.cx.clients.conn(id) else { return };
        if conn.may_process() && !conn.unprocessed().is_empty() {
            let hold = conn.take_unprocessed();
            let used = self.process(id, &hold);
            self.successors.note_processed(id, used);
            if let Some(conn) = self.cx.clients.conn(id) {
                conn.return_unprocessed(hold, used);
            }
        }
        self.check_pause(id);
    }

    /// Continues the input of the next connection that was interrupted at the end of a step.
    pub(super) fn step_connection(&mut self, budget: &mut u32) {
        *budget = budget.saturating_sub(CONNECTION_WORK);
        let Some(id) = self.schedule.next_connection() else { return };
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.pipeline_mut().set_yielded(false);
            self.process_held(id);
        }
    }

    /// Pauses or resumes reading, depending on whether the connection is blocked.
    pub(crate) fn check_pause(&mut self, id: ConnId) {
        let reads_ahead =
            self.cx.decisions.get(id).is_some_and(Decisions::is_waiting) && self.respond_to_waiting_pings(id);
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        if conn.update_pause(reads_ahead) {
            let paused = conn.is_paused();
            let limited = paused && conn.quota().limits_packets() && conn.is_held_by_receive_maximum();
            let tenant = conn.tenant();
            self.cx.effects.push(if paused {
                Effect::Pause { conn: id }
            } else {
                Effect::Resume { conn: id }
            });
            if limited {
                self.quotas.count_limit_hit(tenant, Row::ReceiveMaximum);
            }
        }
        self.close_if_finished(id);
    }

    /// Answers the pings behind a packet that waits for the authorization service, because the client would take the silence
    /// for a dead connection. Returns false if pings have to wait.
    #[cold]
    fn respond_to_waiting_pings(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.cx.clients.conn(id).filter(|conn| conn.is_online()) else { return false };
        let (pings, examined) = conn.take_pings();
        self.cx.meter.charge(examined);
        for _ in 0..pings {
            self.count_packet(id, None, PINGRESP.len());
            self.cx.clients.write(id, |conn| conn.out_mut().tail().extend_from_slice(&PINGRESP));
        }
        true
    }

    /// Handles the complete packets in `buf` until one has to wait. Returns the number of bytes consumed.
    fn process(&mut self, id: ConnId, buf: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let is_step_over = self.cx.is_step_over();
            let Some(conn) = self.cx.clients.live_conn(id) else { return buf.len() };
            if conn.is_closing() {
                return buf.len();
            }
            if !conn.may_process() {
                return at;
            }
            let max_packet = conn.max_packet_in();
            let limited = conn.quota().limits_packets();
            let session = conn.session();
            let version = conn.version();
            let tenant = conn.tenant();
            let frame = match codec::cut(&buf[at..], max_packet) {
                Ok(Some(frame)) => frame,
                Ok(None) => return at,
                Err(violation) => {
                    if limited && violation.reason == Reason::PACKET_TOO_LARGE {
                        self.quotas.count_limit_hit(tenant, Row::PacketSize);
                    }
                    self.violation(id, violation);
                    return buf.len();
                }
            };
            if is_step_over {
                conn.pipeline_mut().set_yielded(true);
                self.schedule.add_connection(tenant, id);
                return at;
            }
            if conn.defer(frame.first) || !super::service_checks::is_decided(self, id, &frame) {
                return at;
            }
            if !super::delayed::may_proceed(self, id, &frame) {
                return at;
            }
            let is_subscribe = frame.first >> 4 == PacketType::Subscribe as u8;
            let is_unsubscribe = frame.first >> 4 == PacketType::Unsubscribe as u8;
            if is_subscribe || is_unsubscribe {
                match self.handle_part(id, session, &frame) {
                    Ok(Part::NotNeeded) => {}
                    Ok(Part::Waits) => return at,
                    Ok(Part::More) => continue,
                    Ok(Part::Last) => {
                        self.cx.decisions.end_packet(id);
                        self.count_packet(id, limited.then_some(tenant), frame.total);
                        at += frame.total;
                        continue;
                    }
                    Err(violation) => {
                        self.violation(id, violation);
                        return buf.len();
                    }
                }
            }
            if limited && self.quotas.must_wait(&mut self.cx, id, session, &frame) {
                return at;
            }
            if is_subscribe && !self.may_subscribe(id, &frame) || is_unsubscribe && !self.is_fanned_out(id) {
                return at;
            }
            if frame.first >> 4 == PacketType::Auth as u8
                && self.cx.clients.conn(id).is_none_or(Conn::defer_auth)
            {
                return at;
            }
            self.count_packet(id, limited.then_some(tenant), frame.total);
            at += frame.total;
            // A `Packet` is as large as a CONNECT, so it is neither built for a PUBLISH or PUBACK nor moved.
            let outcome = if frame.first >> 4 == PacketType::Publish as u8 {
                codec::decode_publish(&frame, version).and_then(|publish| {
                    self.handle_publish(id, session, &publish)?;
                    if buf.get(at) == Some(&frame.first) {
                        at += super::repeats::handle(self, id, &frame, &publish, &buf[at..]);
                    }
                    Ok(())
                })
            } else if let Some(packet_id) = codec::short_puback(&frame) {
                // The packets of a connection with limits are checked one by one.
                let following = if limited { &[] } else { &buf[at..] };
                self.handle_pubacks(id, session, packet_id, following).map(|used| at += used)
            } else {
                match &codec::decode(&frame, version) {
                    Ok(packet) => self.dispatch(id, session, version, packet),
                    Err(violation) => Err(*violation),
                }
            };
            self.cx.decisions.end_packet(id);
            if let Err(violation) = outcome {
                // Errors inside a second CONNECT are irrelevant, and DISCONNECT has no reason codes for them.
                let second = frame.first >> 4 == PacketType::Connect as u8;
                let violation = if second { second_connect() } else { violation };
                self.violation(id, violation);
                return buf.len();
            }
        }
    }

    /// Handles a short PUBACK together with those at the start of `following`. Returns the number of bytes consumed there.
    fn handle_pubacks(
        &mut self,
        id: ConnId,
        session: SessionId,
        first: u16,
        following: &[u8],
    ) -> Result<usize, Violation> {
        let mut used = 0;
        let others = core::iter::from_fn(|| {
            let frame = codec::cut(&following[used..], SHORT_PUBACK_BYTES).ok()??;
            let packet_id = codec::short_puback(&frame)?;
            used += frame.total;
            Some(packet_id)
        });
        let outcome =
            qos::pubacks(&mut self.cx, session, core::iter::once(first).chain(others), Reason::SUCCESS);
        for _ in 0..used / SHORT_PUBACK_BYTES as usize {
            self.count_packet(id, None, SHORT_PUBACK_BYTES as usize);
        }
        outcome.map(|()| used)
    }

    /// Handles the next part of a SUBSCRIBE or UNSUBSCRIBE, if it has too many filters for one step.
    fn handle_part(
        &mut self,
        id: ConnId,
        session: SessionId,
        frame: &codec::Frame<'_>,
    ) -> Result<Part, Violation> {
        let Some(conn) = self.cx.clients.live_conn(id) else { return Ok(Part::Waits) };
        let version = conn.version();
        let limited = conn.quota().limits_packets();
        if !self.parts.has_packet(id) {
            let filter_work =
                FILTER_WORK + self.cx.clients.live_session(session).map_or(0, |s| s.rule_work());
            let settings = &self.cx.clients.settings;
            let part_len = (Meter::input_limit(settings.step_budget) as usize / filter_work).max(1);
            let max_filters = settings.max_filters_per_subscribe as usize;
            if let Some(packet) = LargePacket::check(frame, version, part_len, max_filters)? {
                self.cx.meter.charge(packet.filters);
                self.begin_parts(id, session, &packet);
            }
        }
        let ack =
            self.parts.serial_ack(id).and_then(|(idx, generation)| self.pending_acks.get(idx, generation));
        if ack.is_some_and(|ack| ack.pending > 1)
            && self.cx.clients.conn(id).is_some_and(|conn| conn.wait_for_subscriptions())
        {
            return Ok(Part::Waits);
        }
        let Some(body) = self.parts.next_body(id, frame) else { return Ok(Part::NotNeeded) };
        let part = codec::Frame { first: frame.first, body: &body, total: frame.total };
        if limited && self.quotas.must_wait(&mut self.cx, id, session, &part) {
            return Ok(Part::Waits);
        }
        let is_subscribe = frame.first >> 4 == PacketType::Subscribe as u8;
        let may_proceed = if is_subscribe { self.may_subscribe(id, &part) } else { self.is_fanned_out(id) };
        if !may_proceed {
            return Ok(Part::Waits);
        }
        self.dispatch(id, session, version, &codec::decode(&part, version)?)?;
        if self.parts.advance(id, &body) {
            return Ok(Part::More);
        }
        self.end_parts(id);
        Ok(Part::Last)
    }

    /// Counts a complete packet. `limited` is its tenant, if that has limits on packets.
    #[inline]
    fn count_packet(&mut self, id: ConnId, limited: Option<TenantId>, len: usize) {
        if let Some(tenant) = limited {
            self.quotas.observe_packet(tenant, len);
        }
        let now = self.cx.clients.now.mono;
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.packet_received(len, now);
        }
    }

    fn dispatch(
        &mut self,
        id: ConnId,
        session: SessionId,
        version: Version,
        packet: &Packet<'_>,
    ) -> Result<(), Violation> {
        match packet {
            Packet::Publish(publish) => self.handle_publish(id, session, publish),
            Packet::PubAck(ack) => {
                if ack.reason != Reason::SUCCESS
                    && self.cx.clients.conn(id).is_some_and(|conn| conn.is_connector())
                {
                    qos::count_dropped_by_connector(&mut self.cx, session, ack.packet_id, ack.reason);
                }
                qos::puback(&mut self.cx, session, ack.packet_id, ack.reason)
            }
            Packet::PubRec(ack) => qos::pubrec(&mut self.cx, id, session, ack.packet_id, ack.reason),
            Packet::PubRel(ack) => {
                qos::pubrel(&mut self.cx, id, session, ack.packet_id);
                Ok(())
            }
            Packet::PubComp(ack) => qos::pubcomp(&mut self.cx, session, ack.packet_id),
            Packet::Subscribe(subscribe) => self.subscribe(id, session, subscribe),
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(id, session, unsubscribe),
            Packet::PingReq => {
                // [MQTT-3.12.4-1]
                self.cx.clients.write(id, |conn| conn.out_mut().tail().extend_from_slice(&PINGRESP));
                Ok(())
            }
            Packet::Disconnect(disconnect) => {
                codec::check_from_client(packet)?;
                self.handle_disconnect(id, session, disconnect)
            }
            Packet::Auth(auth) if flow_control::applies(&mut self.cx.clients, session) => {
                flow_control::handle_auth(&mut self.cx, &self.quotas, id, session, auth)
            }
            Packet::Auth(auth) if version == Version::V5 => self.reauthenticate(id, auth),
            // [MQTT-3.1.0-2]
            Packet::Connect(_) => Err(second_connect()),
            Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp
            | Packet::Auth(_) => Err(protocol_error("packet that a client may not send", "")),
        }
    }

    /// Starts a re-authentication step (MQTT 5, 4.12.1). It must use the Authentication Method of the
    /// CONNECT.
    fn reauthenticate(&mut self, id: ConnId, auth: &codec::Auth<'_>) -> Result<(), Violation> {
        let Some(conn) = self.cx.clients.live_conn(id) else { return Ok(()) };
        let Some(method) = conn.auth_method().map(Box::<str>::from) else {
            return Err(protocol_error("AUTH without an authentication method in CONNECT", "MQTT-4.12.0-6"));
        };
        if auth.props.auth_method() != Some(&*method) {
            return Err(protocol_error("AUTH with another method than CONNECT had", "MQTT-4.12.1-1"));
        }
        if auth.reason != Reason::REAUTHENTICATE && auth.reason != Reason::CONTINUE_AUTHENTICATION {
            return Err(protocol_error("AUTH with a reason that a client may not send", "MQTT-3.15.2-1"));
        }
        conn.begin_auth();
        let session = conn.session();
        let client_id = self
            .cx
            .clients
            .session(session)
            .map_or_else(|| Box::from(""), |s| Box::<str>::from(s.client_id()));
        let data = auth.props.auth_data().map(Bytes::copy_from_slice);
        let op = self.cx.begin(Op::Auth { conn: id });
        let credential_check = CredentialCheck::Step { client_id, method, data };
        self.cx.effects.push(Effect::Auth { op, conn: id, credential_check });
        Ok(())
    }

    pub(crate) fn reauthenticated(&mut self, id: ConnId, response: crate::conn::handshake::AuthOutcome) {
        use crate::conn::handshake::AuthOutcome;
        let Some(conn) = self.cx.clients.conn(id) else { return };
        if conn.end_auth() {
            self.cx.resume_input(id);
        }
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        let method = Box::<str>::from(conn.auth_method().unwrap_or_default());
        let (reason, data) = match response {
            AuthOutcome::Continue { data } => (Reason::CONTINUE_AUTHENTICATION, Some(data)),
            AuthOutcome::Accept { identity, data } => {
                let same = self.cx.clients.conn(id).map(|c| (c.tenant(), c.username().map(Box::from)));
                let expires = identity.expires;
                let claims = identity.claims;
                if same != Some((identity.tenant, identity.principal)) {
                    // Re-authentication must not change the session's tenant or user.
                    self.disconnect(id, Reason::NOT_AUTHORIZED);
                    return;
                }
                // The new credential's expiry and claims replace the old ones.
                if let Some(conn) = self.cx.clients.conn(id) {
                    conn.renew_credential(expires);
                }
                self.renew_claims(id, claims);
                (Reason::SUCCESS, data)
            }
            AuthOutcome::Refuse { reason } => {
                // [MQTT-4.12.1-2] Some reason codes are valid only in a CONNACK [MQTT-3.14.2-1].
                let reason = if reason.in_disconnect() { reason } else { Reason::NOT_AUTHORIZED };
                self.disconnect(id, reason);
                return;
            }
        };
        let mut props = PropsBuf::new();
        let fits = props.push(&Property::AuthMethod(&method)).is_ok()
            && data.is_none_or(|d| props.push(&Property::AuthData(&d)).is_ok());
        let packet = Packet::Auth(codec::Auth { reason, props: props.as_props() });
        let mut failed = !fits;
        self.cx
            .clients
            .write(id, |conn| failed |= packet.encode(conn.version(), conn.out_mut().tail()).is_err());
        if failed {
            self.disconnect(id, Reason::UNSPECIFIED_ERROR);
        }
    }

    /// Applies the claims from a re-authentication, and updates the permissions if they changed.
    fn renew_claims(&mut self, id: ConnId, claims: Claims) {
        let Some(session_id) = self.cx.clients.live_conn(id).map(|c| c.session()) else { return };
        let clients = &mut self.cx.clients;
        if let Some(Some(conn)) = clients.conns.get_mut(id.idx as usize) {
            conn.origin_mut().follow(&claims, &clients.settings);
        }
        // The connection may have closed during the check, and its session with it.
        let Some(session) = self.cx.clients.session(session_id) else { return };
        if !session.renew_claims(claims) {
            return;
        }
        if let Some(decisions) = self.cx.decisions.get_mut(id) {
            decisions.clear_cache();
        }
        let Some(session) = self
            .cx
            .clients
            .sessions
            .get(session_id.idx, session_id.generation)
            .debug_expect("the session was just found")
        else {
            return;
        };
        let permissions = permissions::resolve(
            &self.cx,
            session.tenant(),
            session.principal(),
            session.client_id(),
            session.claims(),
        );
        permissions::apply(&mut self.cx, session_id, permissions);
    }

    /// Resumes throttled publishers in order, each with an equal share of the tokens.
    pub(crate) fn wake_publishers(&mut self, tenant: TenantId) {
        let Some(mut round) = self.quotas.begin_round(self.cx.clients.now.mono, tenant) else { return };
        while let Some(conn) = self.quotas.next_publisher(&mut self.cx.clients, &mut round) {
            self.process_held(conn);
        }
        self.quotas.schedule_publishers(&mut self.cx, tenant);
    }
}

/// [MQTT-3.1.0-2]
const fn second_connect() -> Violation {
    protocol_error("second CONNECT on a connection", "MQTT-3.1.0-2")
}
