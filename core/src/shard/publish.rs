//! Handles a client's PUBLISH: refuses it, stores it before acknowledging it, or routes it immediately.
//!
//! `authorize_publish` validates the packet, detects QoS 2 duplicates and checks permissions. `accept` then
//! applies the limits and decides whether to store the message. It does so if the message is retained, if a
//! persistent subscriber may need it, if its QoS 2 packet ID has to be stored, or if it could otherwise
//! overtake an earlier message that is being stored. A stored message is acknowledged in `publish_stored`,
//! and delivered when the store announces it (`fanout.rs`).
//!
//! `repeats.rs` skips the checks whose result cannot differ from the previous packet's. Any other check belongs there too.

use crate::authz::{Access, Request, Verdict};
use crate::codec::{AckKind, Publish, Reason, Version, Violation};
use crate::conn::Conn;
use crate::conn::acks::AckState;
use crate::conn::alias::AliasError;
use crate::context::Context;
use crate::delivery::offline;
use crate::delivery::permissions::{self, Requester};
use crate::identity::RESERVED_PREFIX;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::message::{MessageParts, QoS};
use crate::origin::Origin;
use crate::pending::ops::{InboundId, Op, RetainReservation};
use crate::persistence;
use crate::planted::{Planted, is_planted};
use crate::session::outgoing::Outgoing;
use crate::session::record::inbound_tail;
use crate::session::will::cap_expiry;
use crate::shard::Shard;
use crate::shard::complete::reason_of;
use crate::shard::publish_checks::{check_publish, is_broker_publish, violation};
use crate::shard::{delayed, unstored};
use crate::store::key::Space;
use crate::store::port::Durability;
use crate::store::port::{Append, CommitResult, Expect, Refusal, Write};
use crate::store::position::EMBEDDED;
use crate::sys::drops::{Lost, Role};
use crate::sys::{Drop, Refused};
use crate::tenant::limits::Row;
use crate::tenant::memory::max_unreleased_v3;
use crate::tenant::mount::{Content, MountedMessage, TenantTopic};
use crate::topic::emqx;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Records a PUBLISH that stands for `count`, and chooses the connection's next sample.
#[cold]
pub(super) fn sample_publish(
    cx: &mut Context,
    id: ConnId,
    session: SessionId,
    topic: TenantTopic<'_>,
    count: u64,
    payload_len: usize,
) {
    let wall = cx.clients.system_now.wall;
    let client = cx.clients.session(session).map_or("", |session| session.client_id());
    let gap = cx.activity.sample(topic.tenant(), client, topic.local(), count, payload_len, wall);
    if let Some(conn) = cx.clients.live_conn(id) {
        conn.traffic_mut().sample_after(gap);
    }
}

/// The packet that responds to a PUBLISH.
pub(super) const fn ack_kind(qos: QoS) -> Option<AckKind> {
    match qos {
        QoS::AtMostOnce => None,
        QoS::AtLeastOnce => Some(AckKind::PubAck),
        QoS::ExactlyOnce => Some(AckKind::PubRec),
    }
}

impl Shard {
    pub(crate) fn handle_publish(
        &mut self,
        id: ConnId,
        session: SessionId,
        publish: &Publish<'_>,
    ) -> Result<(), Violation> {
        self.cx.clients.counters.publish_in += 1;
        let aliased;
        let topic = match publish.props.topic_alias() {
            None => publish.topic,
            Some(alias) => {
                aliased = self.resolve_alias(id, alias, publish.topic)?;
                &aliased
            }
        };
        self.publish_to_topic(id, session, publish, topic)
    }

    fn resolve_alias(&mut self, id: ConnId, alias: u16, topic: &str) -> Result<String, Violation> {
        let Some(conn) = self.cx.clients.live_conn(id) else { return Ok(String::new()) };
        let tenant = conn.tenant();
        let named = if topic.is_empty() {
            conn.aliases_in().get(alias).map(String::from)
        } else {
            conn.aliases_in_mut().set(alias, topic).map(|()| String::from(topic))
        };
        named.map_err(|error| match error {
            AliasError::Range => {
                self.quotas.count_limit_hit(tenant, Row::TopicAliasMaximum);
                violation(Reason::TOPIC_ALIAS_INVALID, "topic alias 0 or above the maximum", "MQTT-3.3.2-9")
            }
            AliasError::Unknown => violation(Reason::PROTOCOL_ERROR, "topic alias was never set", ""),
        })
    }

    fn publish_to_topic(
        &mut self,
        id: ConnId,
        session_id: SessionId,
        publish: &Publish<'_>,
        topic: &str,
    ) -> Result<(), Violation> {
        // The shard holds the connection's cache for the duration of this publish.
        self.publisher_cache = self.cx.clients.conn(id).and_then(Conn::take_route_cache);
        let outcome = self.authorize_publish(id, session_id, publish, topic);
        let cache = self.publisher_cache.take();
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.return_route_cache(cache);
        }
        outcome
    }

    /// Validates a PUBLISH, enforces Receive Maximum, acknowledges a QoS 2 duplicate and checks the client's
    /// permissions. A message that passes goes on to `accept`.
    fn authorize_publish(
        &mut self,
        id: ConnId,
        session_id: SessionId,
        publish: &Publish<'_>,
        topic: &str,
    ) -> Result<(), Violation> {
        let mut copy;
        let mut copied_origin = None;
        let publish = if crate::origin::may_be_copy(publish.payload)
            && let Some(session) = self.cx.clients.session(session_id)
            && session.is_privileged()
        {
            copy = *publish;
            copied_origin = crate::origin::take_from_copy(session.client_id(), &mut copy.payload);
            &copy
        } else {
            publish
        };
        let emqx_prefixes = self.cx.clients.settings.emqx_prefixes;
        let (delay_secs, topic) = self.cx.clients.settings.split_delay(topic);
        let rules = self.cx.rules_version;
        let known_topic = self.publisher_cache.as_ref().is_some_and(|c| c.has_topic(topic, rules));
        check_publish(&self.cx.clients.settings, publish, topic, known_topic)?;
        let limited =
            self.cx.clients.conn(id).filter(|conn| conn.quota().limits_packets()).map(|conn| conn.tenant());
        // These limits end the connection, and with it a service's other publishes.
        if let Some(tenant) = limited
            && !self.cx.clients.is_service(session_id)
        {
            self.quotas.check_limited(&mut self.cx.clients, id, tenant, publish, topic)?;
        }
        let wall = self.cx.clients.system_now.wall;
        let expiry = cap_expiry(publish.props.message_expiry(), &self.cx.clients.settings);
        let Some(session) = self.cx.clients.live_session(session_id) else { return Ok(()) };
        let mount = session.mount();
        let uid = session.uid();
        let known = publish.qos == QoS::ExactlyOnce && session.inbound().is_accepted(publish.packet_id);
        let unreleased = session.inbound().len();
        let client_id_len = session.client_id().len();
        let stores_id = publish.qos == QoS::ExactlyOnce
            && session.is_persistent()
            && !session.inbound().contains(publish.packet_id);
        if !known_topic || self.publisher_cache.as_ref().is_some_and(|c| c.per_publish) {
            self.cx.meter.charge(session.rule_work());
            let request = Request::publish(topic, publish.qos, publish.retain);
            let reserved =
                if is_broker_publish(session, topic) { None } else { Verdict::before_rules(&request) };
            let reserved = reserved.or(super::presence::protect(
                emqx_prefixes,
                self.cx.policies.of(mount.tenant()),
                topic,
            ));
            let (denied, per_publish) = match (reserved, session.permissions()) {
                (None, Some(permissions)) if !session.owns_dead_letter_topic(topic) => {
                    let verdict = permissions.check(&request);
                    (Some(verdict).filter(|v| !v.allowed), permissions.asks_quality())
                }
                (decided, _) => (decided, false),
            };
            let cache = self.publisher_cache.get_or_insert_default();
            if known_topic {
                cache.denied = denied;
            } else {
                cache.reset_for(topic, rules, denied, per_publish);
            }
        }
        let by_service = self.cx.decisions.denies(id, topic).then_some(Verdict::NOT_GRANTED_BY_SERVICE);
        let denied = self.publisher_cache.as_ref().and_then(|c| c.denied).or(by_service);
        let Some(mut conn) = self.cx.clients.live_conn(id) else { return Ok(()) };
        let version = conn.version();
        if let Some(count) = conn.traffic_mut().count_publish() {
            sample_publish(&mut self.cx, id, session_id, mount.mount(topic), count, publish.payload.len());
            let Some(same) = self.cx.clients.live_conn(id) else { return Ok(()) };
            conn = same;
        }
        let pending =
            publish.qos == QoS::ExactlyOnce && conn.acks().contains(AckKind::PubRec, publish.packet_id);
        if publish.qos > QoS::AtMostOnce {
            if conn.acks().is_closing() {
                // The client sends it again, after the one that was refused.
                return Ok(());
            }
            // QoS 1 counts until PUBACK and QoS 2 until PUBCOMP, on this connection only (MQTT 5, 4.9).
            let over_window = version == Version::V5 && conn.publishes().is_window_full();
            let v3_limit = || max_unreleased_v3(client_id_len, self.cx.restrictions.of(mount.tenant()));
            if over_window || stores_id && unreleased >= conn.max_unreleased(v3_limit()) {
                self.quotas.count_limit_hit(mount.tenant(), Row::ReceiveMaximum);
                return Err(violation(
                    Reason::RECEIVE_MAXIMUM_EXCEEDED,
                    "more unacknowledged publishes than Receive Maximum",
                    "MQTT-3.3.4-7",
                ));
            }
            conn.publishes_mut().begin();
        }
        if publish.qos == QoS::ExactlyOnce && (known || pending) {
            // [MQTT-4.3.3-10] A duplicate: acknowledge it without delivering it again. If the original's
            // append is still in flight, its completion sends the PUBREC.
            if !pending {
                self.ack_now(id, AckKind::PubRec, publish.packet_id, Reason::SUCCESS);
            }
            return Ok(());
        }
        // A connector's own copies were counted when their messages arrived.
        let is_copy = topic.starts_with(RESERVED_PREFIX) && denied.is_none();
        if !is_copy && let Some(tenant) = self.cx.tenants.state_mut(mount.tenant()) {
            tenant.counters.publish_in += 1;
            tenant.counters.publish_bytes_in += publish.payload.len() as u64;
        }
        if let Some(verdict) = denied {
            permissions::note_denial(
                &mut self.cx,
                Requester::Session(session_id),
                Access::Publish,
                topic,
                verdict,
            );
            let lost = Lost::packet(topic, publish.qos, publish.payload);
            self.cx.clients.dropped_of(session_id, Role::Publisher, Drop::NotAuthorized, &lost);
            let is_too_long = emqx_prefixes && emqx::is_delay_too_long(topic);
            let state = if is_too_long { AckState::DelayTooLong } else { AckState::Denied(verdict) };
            self.deny(id, version, publish, state);
            return Ok(());
        }
        if delay_secs > 0 {
            delayed::accept(self, id, session_id, &Publish { topic, ..*publish }, delay_secs);
            return Ok(());
        }
        let mut scratch = self.cx.props.take().unwrap_or_default();
        let is_stored_qos0 = publish.qos == QoS::AtMostOnce && self.cx.stores_qos0(mount.tenant(), topic);
        let is_history_only = is_stored_qos0
            && !self.cx.clients.settings.keep_qos0
            && !self.cx.queues_qos0(mount.tenant(), topic);
        let serial = self.publisher_cache.get_or_insert_default().next_serial(|| self.cx.first_serial());
        let Some(session) = self.cx.clients.live_session(session_id) else { return Ok(()) };
        let origin = Origin::new(wall, session.client_id(), session.principal());
        let erasure_number = self.cx.policies.of(mount.tenant()).erasure_number;
        let props = if let Some(copied) = copied_origin {
            let props = scratch.start();
            Origin { time: wall, serial, is_stored_qos0, is_history_only, ..copied }.encode(props);
            props
        } else {
            scratch.start_with(
                (id, uid),
                Origin { erasure_number, serial, is_stored_qos0, is_history_only, ..origin },
            )
        };
        if !publish.props.is_empty() {
            publish.props.forwardable(props);
            if publish.qos > QoS::AtMostOnce
                && self.cx.policies.of(mount.tenant()).receipts
                && crate::receipt::requested_id(&publish.props).is_some()
            {
                crate::origin::mark_as_command(props);
            }
        }
        let content = Content {
            qos: publish.qos,
            retain: publish.retain,
            expires: expiry.map(|secs| self.cx.clients.now.wall.after_secs(u64::from(secs))),
            publisher: uid,
            props,
            payload: publish.payload,
        };
        self.accept(id, session_id, publish.packet_id, MountedMessage::new(mount.mount(topic), content));
        self.cx.props = Some(scratch);
        Ok(())
    }

    /// Responds to an unauthorized publish. MQTT 5 has a reason code for it. MQTT 3.x can only acknowledge or
    /// close [MQTT-3.3.5-2 of 3.1.1]; like other brokers, mast acknowledges and drops the message. QoS 0 gets
    /// no response.
    fn deny(&mut self, id: ConnId, version: Version, publish: &Publish<'_>, denial: AckState) {
        let Some(kind) = ack_kind(publish.qos) else { return };
        let state = if version == Version::V5 { denial } else { AckState::Ready(Reason::SUCCESS) };
        self.ack_in_order(id, kind, publish.packet_id, state);
    }

    /// Sends an acknowledgement as soon as the earlier ones have been sent.
    fn ack_now(&mut self, id: ConnId, kind: AckKind, packet_id: u16, reason: Reason) {
        self.ack_in_order(id, kind, packet_id, AckState::Ready(reason));
    }

    #[inline]
    fn ack_in_order(&mut self, id: ConnId, kind: AckKind, packet_id: u16, state: AckState) {
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        if conn.acks().is_empty() {
            self.put_publish_ack(id, kind, packet_id, state);
        } else {
            conn.acks_mut().push(kind, packet_id, state);
        }
    }

    /// Refuses a publish because of a limit; nothing is stored or delivered. MQTT 5 gets 0x97. MQTT 3.x has
    /// no such code, so the connection is closed. QoS 0 is dropped and counted.
    pub(super) fn refuse(
        &mut self,
        id: ConnId,
        session: SessionId,
        packet_id: u16,
        kind: Option<AckKind>,
        parts: &MessageParts<'_>,
        refusal: (Refused, AckState),
    ) {
        let (refused, state) = refusal;
        let Some(kind) = kind else {
            let lost = Lost::parts(parts, parts.qos);
            self.cx.clients.dropped_of(session, Role::Publisher, refused.as_drop(), &lost);
            return;
        };
        self.cx.clients.counters.refusals[refused as usize] += 1;
        // A local connector repeats a refused copy, so those that it has sent after it must not be accepted.
        let is_copy =
            self.cx.clients.session(session).is_some_and(|s| crate::origin::publishes_copies(s.client_id()));
        if !is_copy && self.cx.clients.conn(id).is_some_and(|c| c.version() == Version::V5) {
            self.ack_in_order(id, kind, packet_id, state);
        } else {
            self.disconnect_in_order(id, kind, packet_id, Reason::QUOTA_EXCEEDED);
        }
    }

    /// The limit that refuses a publish to this topic, if any.
    fn refused_by_limit(&mut self, topic: TenantTopic<'_>, qos: QoS) -> Option<Refused> {
        if self.is_over_match_budget(topic, qos) {
            return Some(Refused::MatchBudget);
        }
        (qos > QoS::AtMostOnce && offline::is_offline_full(&mut self.cx, topic))
            .then_some(Refused::OfflineFull)
    }

    /// Checks the limits for an authorized publish, then commits it or routes it directly to its subscribers.
    pub(super) fn accept(
        &mut self,
        id: ConnId,
        session_id: SessionId,
        packet_id: u16,
        parts: MountedMessage<'_>,
    ) {
        let topic = parts.tenant_topic();
        let kind = ack_kind(parts.qos);
        if let Some(refused) = self.refused_by_limit(topic, parts.qos) {
            self.refuse(id, session_id, packet_id, kind, &parts, (refused, AckState::Refused(refused)));
            return;
        }
        let mut retained = None;
        if parts.retain && !parts.payload.is_empty() {
            if self.cx.restrictions.of(parts.tenant).is_some_and(|restriction| restriction.retained) {
                let refusal = (Refused::RetainedLimit, AckState::OverMemoryShare);
                return self.refuse(id, session_id, packet_id, kind, &parts, refusal);
            }
            let size = parts.size() as u64;
            match self.quotas.acquire_retained(&mut self.cx, id, topic, size) {
                Ok(held) => retained = held.then(|| (parts.tenant, Box::from(parts.topic))),
                Err(()) => {
                    let refusal = (Refused::RetainedLimit, AckState::Refused(Refused::RetainedLimit));
                    return self.refuse(id, session_id, packet_id, kind, &parts, refusal);
                }
            }
        }
        if self.cx.policies.of(parts.tenant).sparkplug {
            super::certificates::store_birth(self, id, session_id, &parts);
        }
        let has_stored_keys = self.cx.clients.conn(id).is_some_and(|c| c.publishes().has_stored_keys());
        let follows_append = has_stored_keys && {
            let key = self.order_key(parts.topic, parts.qos);
            let now = self.cx.clients.now.mono;
            self.cx.clients.conn(id).is_some_and(|c| c.publishes_mut().must_be_stored(key, now))
        };
        let mut log = self.may_log(topic, parts.qos) && self.wants_log(topic);
        if log
            && parts.qos == QoS::AtMostOnce
            && !crate::origin::is_history_only(parts.props)
            && offline::is_offline_full(&mut self.cx, topic)
        {
            // QoS 0 cannot be refused, so only online subscribers receive it.
            let lost = Lost::parts(&parts, parts.qos);
            self.cx.clients.dropped_of(session_id, Role::Publisher, Drop::OfflineLimit, &lost);
            log = false;
        }
        let durable_id = parts.qos == QoS::ExactlyOnce
            && self.cx.clients.session(session_id).is_some_and(|s| s.is_persistent() && s.is_stored());
        // A stored packet ID must be committed with its message, or a retry could deliver the message twice.
        if !(log || parts.retain || follows_append || durable_id) {
            if parts.qos == QoS::ExactlyOnce
                && let Some(session) = self.cx.clients.session(session_id)
            {
                session.inbound_mut().accept(packet_id);
            }
            let qos = parts.qos;
            let matched = self.route(&mut Outgoing::borrowed(parts));
            self.finish_routed(id, topic.tenant(), qos, packet_id, matched);
            return;
        }
        // The message is committed anyway, so log it for live subscribers that are behind. If it were spilled
        // instead, it would follow messages that were logged after it.
        let log = log || parts.qos > QoS::AtMostOnce && self.wants_live(topic);
        if !log && !parts.retain && parts.qos > QoS::AtMostOnce {
            self.cx.activity.count_unrouted(parts.tenant);
        }
        let mut writes = Vec::with_capacity(if durable_id || self.cx.is_clustered() { 2 } else { 1 });
        let mut append = Append {
            message: parts.to_shared(),
            partition: EMBEDDED,
            log,
            retain: parts.retain,
            spill: None,
        };
        if self.route_without_quorum(&mut append) {
            // The connection's next packets must not wait for this commit.
            let op = Op::Event { message: Arc::clone(&append.message) };
            self.cx.commit(op, alloc::vec![Write::Append(append)], self.cx.durability());
            return;
        }
        let live = unstored::applies_to(&mut self.cx, session_id, &append.message)
            .then(|| Arc::clone(&append.message));
        writes.push(Write::Append(append));
        self.cx.clients.counters.appended += 1;
        let inbound = self.begin_inbound(session_id, parts.qos, packet_id, &mut writes);
        let key = self.order_key(parts.topic, parts.qos);
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        let number = kind.map(|kind| conn.acks_mut().push(kind, packet_id, AckState::Waiting));
        conn.publishes_mut().begin_append(key);
        let op = Op::Publish { conn: id, number, key, live, inbound, retained };
        if number.is_none() && !log && !self.cx.is_clustered() {
            // No acknowledgement waits for it, so it shares the store's next sync.
            self.cx.commit(op, writes, Durability::Stored);
        } else {
            persistence::commit_for(&mut self.cx, session_id, op, writes);
        }
        if is_planted(Planted::AckBeforeStore)
            && let (Some(number), Some(conn)) = (number, self.cx.clients.conn(id))
        {
            conn.acks_mut().resolve(number, AckState::Ready(Reason::SUCCESS));
        }
    }

    /// Reserves the packet ID of a QoS 2 publish that is about to be committed, and adds its write if the session is stored.
    #[inline]
    pub(super) fn begin_inbound(
        &mut self,
        session_id: SessionId,
        qos: QoS,
        packet_id: u16,
        writes: &mut Vec<Write>,
    ) -> Option<InboundId> {
        if qos != QoS::ExactlyOnce {
            return None;
        }
        let session = self.cx.clients.session(session_id)?;
        let again = session.inbound_mut().begin_write(packet_id);
        if session.is_persistent() && session.is_stored() && !is_planted(Planted::Qos2IdForgotten) {
            let (tenant, client_id) = session.client_key();
            let uid = session.uid();
            let parts: [&[u8]; 2] = [client_id.as_bytes(), &inbound_tail(uid, packet_id)];
            // The message and its packet ID are committed atomically, so the message is neither duplicated nor lost.
            writes.push(Write::Put {
                key: self.cx.tenants.key(tenant, Space::Inbound, &parts),
                value: bytes::Bytes::from_static(&[1]),
                expect: Expect::Absent,
            });
        }
        Some(InboundId { session: session_id, packet_id, again })
    }

    /// Acknowledges a message that was routed without being stored.
    #[inline(always)]
    pub(super) fn finish_routed(
        &mut self,
        id: ConnId,
        tenant: TenantId,
        qos: QoS,
        packet_id: u16,
        matched: bool,
    ) {
        if !matched {
            self.cx.activity.count_unrouted(tenant);
        }
        if let Some(kind) = ack_kind(qos) {
            let reason = self.reason_matched(id, matched);
            self.ack_now(id, kind, packet_id, reason);
        }
    }

    /// Without a quorum, a QoS 0 message goes to its subscribers now. Its commit then only updates the retained message.
    /// Returns whether that is the case.
    pub(super) fn route_without_quorum(&mut self, append: &mut Append) -> bool {
        if !self.cx.lacks_quorum || append.message.qos != QoS::AtMostOnce || append.log {
            return false;
        }
        self.route(&mut Outgoing::shared(&append.message, None));
        append.mark_delivered();
        true
    }

    /// The success code for a publish. Only MQTT 5 can report that no subscriber matched.
    fn reason_matched(&mut self, id: ConnId, matched: bool) -> Reason {
        let v5 = self.cx.clients.conn(id).is_some_and(|c| c.version() == Version::V5);
        if matched || !v5 { Reason::SUCCESS } else { Reason::NO_MATCHING_SUBSCRIBERS }
    }

    /// Handles the result of a publish's commit. `number` identifies its queued acknowledgement and is `None`
    /// at QoS 0. `key` is its `order_key`, `inbound` its QoS 2 packet ID, and `retained` the quota that it
    /// has reserved.
    pub(crate) fn publish_stored(
        &mut self,
        id: ConnId,
        number: Option<u64>,
        key: u64,
        inbound: Option<InboundId>,
        retained: Option<RetainReservation>,
        result: &CommitResult,
    ) {
        if !matches!(result, CommitResult::Done { .. })
            && let Some((tenant, topic)) = retained
        {
            self.quotas.retain_failed(&mut self.cx, tenant, &topic);
        }
        let mut reason = reason_of(result);
        // An earlier attempt with the same packet ID may be stored, whatever happened to this one. Part 0 can
        // conflict only in a cluster, where it means that another node now owns the session.
        let lost =
            inbound.is_some() && matches!(result, CommitResult::Refused(Refusal::Conflict { part: 0, .. }));
        let is_refused_retry = inbound.is_some_and(|i| i.again)
            && matches!(result, CommitResult::Refused(r) if !matches!(r, Refusal::Conflict { .. }));
        let unknown = lost || matches!(result, CommitResult::Unknown) || is_refused_retry;
        if inbound.is_some() && !lost && matches!(result, CommitResult::Refused(Refusal::Conflict { .. })) {
            // The packet ID is already stored, so this is a duplicate of an accepted message.
            reason = Reason::SUCCESS;
        }
        if let Some(InboundId { session, packet_id, .. }) = inbound
            && !unknown
            && let Some(session) = self.cx.clients.session(session)
        {
            session.inbound_mut().end_write(packet_id, !reason.is_error());
        }
        let now = self.cx.clients.now.mono;
        let has_other_nodes = self.cx.has_other_nodes();
        let Some(conn) = self.cx.clients.conn(id) else { return };
        conn.publishes_mut().end_append(key);
        if number.is_none() && has_other_nodes && !matches!(result, CommitResult::Refused(_)) {
            conn.publishes_mut().stored_unobserved(key, now);
        }
        let v5 = conn.version() == Version::V5;
        match number {
            None => {
                if reason.is_error() {
                    let session = conn.session();
                    let lost = Lost::unseen(1, Some(QoS::AtMostOnce));
                    self.cx.clients.dropped_of(session, Role::Publisher, Drop::StoreRefused, &lost);
                }
            }
            // No reason code means "unknown", so disconnect and let the client's retry with the same ID
            // decide.
            Some(_) if unknown && inbound.is_some() && !is_refused_retry => {
                self.disconnect(id, Reason::UNSPECIFIED_ERROR);
                return;
            }
            Some(number) => {
                let state = match result {
                    // MQTT 3.x has no failure codes, and none fits a retry whose first attempt may be stored.
                    _ if reason.is_error() && !v5 || is_refused_retry => {
                        AckState::Disconnect(Reason::UNSPECIFIED_ERROR)
                    }
                    CommitResult::Refused(Refusal::Full) => AckState::StoreFull,
                    CommitResult::Refused(Refusal::TooLarge) => AckState::TooLargeToStore,
                    _ => AckState::Ready(reason),
                };
                conn.acks_mut().resolve(number, state);
                while let Some(conn) = self.cx.clients.conn(id)
                    && let Some(ack) = conn.acks_mut().pop_ready()
                {
                    self.put_publish_ack(id, ack.kind, ack.packet_id, ack.state);
                }
                self.disconnect_if_refused(id);
            }
        }
        self.cx.resume_input(id);
    }

    /// The key of the publishes of one connection that must stay in order: those with the same topic and QoS.
    pub(super) fn order_key(&self, topic: &str, qos: QoS) -> u64 {
        use core::hash::{BuildHasher, Hash, Hasher};
        let mut hasher = foldhash::fast::FixedState::with_seed(self.cx.hash_seed).build_hasher();
        topic.hash(&mut hasher);
        (qos as u8).hash(&mut hasher);
        hasher.finish()
    }

    /// Whether such messages are stored for offline sessions.
    #[inline(always)]
    pub(super) fn may_log(&self, topic: TenantTopic<'_>, qos: QoS) -> bool {
        qos > QoS::AtMostOnce
            || self.cx.clients.settings.keep_qos0
            || self.cx.stores_qos0(topic.tenant(), topic.local())
    }

    /// Whether a persistent session or a durable group on any shard may need this topic logged.
    pub(crate) fn wants_log(&mut self, topic: TenantTopic<'_>) -> bool {
        let tenant = topic.tenant().0 as usize;
        let topic = topic.local();
        if self.cx.is_clustered() {
            // The subscriptions on other nodes are unknown.
            return true;
        }
        if self.cx.policies.of(crate::ids::TenantId(tenant as u32)).is_in_stream(topic) {
            return true;
        }
        if !self.cx.restoring_shards.is_empty() || self.groups.is_rejoining() {
            // After startup, log everything until the other shards have announced their interest and the
            // groups have rejoined.
            return true;
        }
        let Some(tenant) = self.cx.tenants.get_mut(tenant) else { return false };
        if !tenant.durable().is_empty() {
            let generation = tenant.durable().generation();
            let known = self.publisher_cache.as_ref().and_then(|c| c.durable(topic, generation));
            let matched = known.unwrap_or_else(|| {
                self.cx.lists.clear();
                tenant.durable().matches(topic, &mut self.cx.lists);
                let matched = !self.cx.lists.is_empty();
                if let Some(cache) = &mut self.publisher_cache {
                    cache.set_durable(topic, generation, matched);
                }
                matched
            });
            if matched {
                return true;
            }
        }
        tenant.remote.iter().any(|r| !r.durable.is_empty() && r.durable.may_match(topic))
    }

    /// Handles the result of deleting a stored QoS 2 packet ID after its PUBREL, and sends the PUBCOMP if
    /// that succeeded.
    pub(crate) fn release_stored(
        &mut self,
        conn: ConnId,
        id: SessionId,
        packet_id: u16,
        result: &CommitResult,
    ) {
        if let Some(conn) = self.cx.clients.conn(conn) {
            conn.pipeline_mut().end_release();
        }
        self.cx.resume_input(conn);
        match result {
            CommitResult::Done { .. } => {
                if let Some(session) = self.cx.clients.session(id) {
                    session.inbound_mut().release(packet_id);
                }
                if self.cx.clients.conn(conn).is_some_and(|c| c.is_online()) {
                    self.cx.put_ack(conn, AckKind::PubComp, packet_id, Reason::SUCCESS);
                }
            }
            // Send no PUBCOMP. The client keeps the packet ID and repeats the PUBREL on its next connection.
            CommitResult::Refused(_) | CommitResult::Unknown => {
                self.disconnect(conn, Reason::UNSPECIFIED_ERROR)
            }
        }
    }
}
