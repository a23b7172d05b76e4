//! Splits received bytes into packets and dispatches them to their handlers.

use crate::codec::{self, Packet, PacketType, Property, PropsBuf, Reason, Version, Violation};
use crate::conn::handshake::AuthQuestion;
use crate::conn::{Conn, Phase, Reauth, protocol_error};
use crate::delivery::{permissions, qos};
use crate::effect::Effect;
use crate::identity::Claims;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::tenant::limits::Row;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// Reading pauses once a connection that is not yet online has buffered more than this many bytes.
const HOLD_MAX: usize = 8 * 1024;
/// Reading pauses at this many appends in flight per connection. This bounds stored QoS 0 publishes, which
/// Receive Maximum does not cover.
const APPENDS_MAX: u32 = 1000;

impl Shard {
    pub(crate) fn received(&mut self, id: ConnId, bytes: &[u8]) {
        self.cx.plane.counters.bytes_in += bytes.len() as u64;
        let Some(conn) = self.cx.plane.conn(id) else { return };
        if conn.phase == Phase::Closing {
            return;
        }
        if conn.hold.is_empty() && may_process(conn) {
            self.received_in_place(id, bytes);
            return;
        }
        let mut bytes = bytes;
        if may_process(conn) {
            // Copy only enough to complete the buffered frame, and process the rest in place. Copying the
            // whole read tripled the cost of 1 KiB messages.
            bytes = complete_frame(&mut conn.hold, bytes);
            self.process_held(id);
            let Some(conn) = self.cx.plane.conn(id) else { return };
            if conn.phase == Phase::Closing || bytes.is_empty() {
                return;
            }
            if conn.hold.is_empty() && may_process(conn) {
                self.received_in_place(id, bytes);
                return;
            }
            // Either several frames were buffered and the last is also incomplete, or processing is blocked.
            conn.hold.extend_from_slice(bytes);
            self.process_held(id);
            return;
        }
        conn.hold.extend_from_slice(bytes);
        self.check_pause(id);
    }

    /// Processes bytes without copying them, and buffers the remainder.
    fn received_in_place(&mut self, id: ConnId, bytes: &[u8]) {
        let used = self.process(id, bytes);
        let rest = &bytes[used..];
        if !rest.is_empty()
            && let Some(conn) = self.cx.plane.conn(id)
            && conn.phase != Phase::Closing
        {
            conn.hold.extend_from_slice(rest);
        }
        self.check_pause(id);
    }

    /// Processes buffered input, unless the connection is blocked.
    pub(crate) fn process_held(&mut self, id: ConnId) {
        let Some(conn) = self.cx.plane.conn(id) else { return };
        if may_process(conn) && !conn.hold.is_empty() {
            let mut hold = core::mem::take(&mut conn.hold);
            let used = self.process(id, &hold);
            if let Some(conn) = self.cx.plane.conn(id)
                && conn.phase != Phase::Closing
            {
                if used == hold.len() {
                    hold.clear();
                    // An idle connection holds no buffer.
                    if hold.capacity() > 4096 {
                        hold = Vec::new();
                    }
                } else {
                    hold.drain(..used);
                }
                conn.hold = hold;
            }
        }
        self.check_pause(id);
    }

    /// Pauses or resumes reading, depending on whether the connection is blocked.
    pub(crate) fn check_pause(&mut self, id: ConnId) {
        let Some(conn) = self.cx.plane.conn(id) else { return };
        let blocked = !may_process(conn);
        let want = conn.phase != Phase::Closing
            && blocked
            && (conn.hold.len() > HOLD_MAX || conn.phase == Phase::Online);
        if want != conn.paused {
            conn.paused = want;
            let limited = want && conn.quota.limited && (acks_block(conn) || conn.awaits_window());
            let tenant = conn.mount.tenant();
            self.cx.effects.push(if want { Effect::Pause { conn: id } } else { Effect::Resume { conn: id } });
            if limited {
                self.quotas.count_limit_hit(tenant, Row::ReceiveMaximum);
            }
        }
        self.end_if_read(id);
    }

    /// Handles the complete packets in `buf` until one has to wait. Returns the number of bytes consumed.
    fn process(&mut self, id: ConnId, buf: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let Some(conn) = self.cx.plane.conn(id) else { return buf.len() };
            if conn.phase == Phase::Closing {
                return buf.len();
            }
            if !may_process(conn) {
                return at;
            }
            let (max_packet, limited) = (conn.max_packet_in, conn.quota.limited);
            let (session, version, tenant) = (conn.session, conn.version, conn.mount.tenant());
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
            if conn.defer(frame.first) {
                return at;
            }
            if limited && self.quotas.must_wait(&mut self.cx, id, session, &frame) {
                return at;
            }
            if frame.first >> 4 == PacketType::Subscribe as u8 && !self.may_subscribe(id, &frame) {
                return at;
            }
            if frame.first >> 4 == PacketType::Unsubscribe as u8 && !self.is_fanned_out(id) {
                return at;
            }
            if frame.first >> 4 == PacketType::Auth as u8 && !self.may_reauthenticate(id) {
                return at;
            }
            if limited {
                self.quotas.observe_packet(tenant, frame.total);
            }
            at += frame.total;
            // Only complete packets reset the keep alive timer; a trickle of bytes does not.
            let now = self.cx.plane.now.mono;
            if let Some(conn) = self.cx.plane.conn(id) {
                conn.last_seen = now;
                conn.traffic.received(frame.total);
            }
            // A `Packet` is as large as a CONNECT, so it is neither built for a PUBLISH nor moved.
            let outcome = if frame.first >> 4 == PacketType::Publish as u8 {
                codec::decode_publish(&frame, version)
                    .and_then(|publish| self.publish_in(id, session, &publish))
            } else {
                match &codec::decode(&frame, version) {
                    Ok(packet) => self.dispatch(id, session, version, packet),
                    Err(violation) => Err(*violation),
                }
            };
            if let Err(violation) = outcome {
                // Errors inside a second CONNECT are irrelevant, and DISCONNECT has no reason codes for them.
                let second = frame.first >> 4 == PacketType::Connect as u8;
                let violation = if second { second_connect() } else { violation };
                self.violation(id, violation);
                return buf.len();
            }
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
            Packet::Publish(publish) => self.publish_in(id, session, publish),
            Packet::PubAck(ack) => qos::puback(&mut self.cx, session, ack.packet_id),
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
                self.cx.plane.write(id, |conn| conn.out.tail().extend_from_slice(&[0xD0, 0x00]));
                Ok(())
            }
            Packet::Disconnect(disconnect) => {
                codec::check_from_client(packet)?;
                self.disconnect_in(id, session, disconnect)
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
        let Some(conn) = self.cx.plane.conn(id) else { return Ok(()) };
        let Some(method) = conn.auth_method.clone() else {
            return Err(protocol_error("AUTH without an authentication method in CONNECT", "MQTT-4.12.0-6"));
        };
        if auth.props.auth_method() != Some(&*method) {
            return Err(protocol_error("AUTH with another method than CONNECT had", "MQTT-4.12.1-1"));
        }
        if auth.reason != Reason::REAUTHENTICATE && auth.reason != Reason::CONTINUE_AUTHENTICATION {
            return Err(protocol_error("AUTH with a reason that a client may not send", "MQTT-3.15.2-1"));
        }
        conn.reauth = Reauth::Asked;
        let session = conn.session;
        let client_id = self.cx.plane.session(session).map_or_else(|| Box::from(""), |s| s.client_id.clone());
        let data = auth.props.auth_data().map(Bytes::copy_from_slice);
        let op = self.cx.begin(Op::Auth { conn: id });
        let question = AuthQuestion::Step { client_id, method, data };
        self.cx.effects.push(Effect::Auth { op, conn: id, question });
        Ok(())
    }

    /// Checking a credential can be slow, so a connection has one check at a time. Another AUTH waits, as do
    /// all packets after it.
    fn may_reauthenticate(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.cx.plane.conn(id) else { return false };
        if conn.reauth != Reauth::Idle {
            conn.reauth = Reauth::Followed;
        }
        conn.reauth == Reauth::Idle
    }

    pub(crate) fn reauthenticated(&mut self, id: ConnId, answer: crate::conn::handshake::AuthAnswer) {
        use crate::conn::handshake::AuthAnswer;
        let Some(conn) = self.cx.plane.conn(id) else { return };
        if core::mem::take(&mut conn.reauth) == Reauth::Followed {
            self.cx.unhold(id);
        }
        let Some(conn) = self.cx.plane.conn(id) else { return };
        let method = conn.auth_method.clone().unwrap_or_default();
        let (reason, data) = match answer {
            AuthAnswer::Continue { data } => (Reason::CONTINUE_AUTHENTICATION, Some(data)),
            AuthAnswer::Accept { identity, data } => {
                let same = self.cx.plane.conn(id).map(|c| (c.mount.tenant(), c.username.clone()));
                let expires = identity.expires;
                let claims = identity.claims;
                if same != Some((identity.tenant, identity.principal)) {
                    // Re-authentication must not change the session's tenant or user.
                    self.disconnect(id, Reason::NOT_AUTHORIZED);
                    return;
                }
                // The new credential's expiry and claims replace the old ones.
                if let Some(conn) = self.cx.plane.conn(id) {
                    conn.expires = expires;
                }
                self.claim_anew(id, claims);
                (Reason::SUCCESS, data)
            }
            AuthAnswer::Refuse { reason } => {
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
        self.cx.plane.write(id, |conn| failed |= packet.encode(conn.version, conn.out.tail()).is_err());
        if failed {
            self.disconnect(id, Reason::UNSPECIFIED_ERROR);
        }
    }

    /// Applies the claims from a re-authentication, and updates the permissions if they changed.
    fn claim_anew(&mut self, id: ConnId, claims: Claims) {
        let Some(session_id) = self.cx.plane.conn(id).map(|c| c.session) else { return };
        let Some(session) = self.cx.plane.session(session_id) else { return };
        // The address and the listener belong to the connection, not to the credential.
        let claims =
            Claims { source: session.claims.source, ..claims }.with_listener(session.claims.listener());
        if session.claims == claims {
            return;
        }
        session.claims = claims;
        let (tenant, user) = (session.mount.tenant(), session.principal.clone());
        let (client_id, claims) = (session.client_id.clone(), session.claims.clone());
        let rights = permissions::rights_of(&self.cx, tenant, user.as_deref(), &client_id, &claims);
        permissions::give_rights(&mut self.cx, session_id, rights);
    }

    /// Resumes throttled publishers in order, each with an equal share of the tokens.
    pub(crate) fn wake_publishers(&mut self, tenant: TenantId) {
        let Some(mut round) = self.quotas.begin_round(&mut self.cx, tenant) else { return };
        while let Some(conn) = self.quotas.next_publisher(&mut self.cx, &mut round) {
            self.process_held(conn);
        }
        self.quotas.schedule_publishers(&mut self.cx, tenant);
    }
}

/// Moves the bytes that complete the first frame into `hold`, and returns the rest. If the frame's length is
/// incomplete or invalid, moves at most a fixed header and leaves the verdict to the decoder.
fn complete_frame<'a>(hold: &mut Vec<u8>, mut bytes: &'a [u8]) -> &'a [u8] {
    /// Maximum length of a fixed header.
    const HEADER: usize = 5;
    while let Some((&byte, rest)) = bytes.split_first()
        && codec::needed(hold).is_none()
        && hold.len() < HEADER
    {
        hold.push(byte);
        bytes = rest;
    }
    let missing = codec::needed(hold).map_or(0, |total| total.saturating_sub(hold.len()));
    let (own, rest) = bytes.split_at(missing.min(bytes.len()));
    hold.extend_from_slice(own);
    rest
}

/// Whether the connection's next packet can be processed now.
pub(crate) fn may_process(conn: &Conn) -> bool {
    conn.phase == Phase::Online
        && conn.quota.wait.is_none()
        && conn.appends_total < APPENDS_MAX
        && !conn.fence.is_waiting()
        && !conn.pipeline.is_blocked()
        && conn.reauth != Reauth::Followed
        && !conn.is_deaf()
        && !acks_block(conn)
}

/// MQTT 3.x has no Receive Maximum, so the broker stops reading where an MQTT 5 client would have to stop
/// sending.
fn acks_block(conn: &Conn) -> bool {
    conn.version != Version::V5 && conn.acks.len() >= conn.acks_max as usize
}

/// [MQTT-3.1.0-2]
const fn second_connect() -> Violation {
    protocol_error("second CONNECT on a connection", "MQTT-3.1.0-2")
}
