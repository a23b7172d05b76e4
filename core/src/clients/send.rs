//! The hot path of delivery: writes a message to a socket buffer, queues it or leaves it in the log.

use crate::authz::private_topics::is_private;
use crate::clients::{Clients, Followup, rates};
use crate::codec::{self, PublishHead, Version};
use crate::conn::alias::AliasOut;
use crate::conn::outbuf::SHARE_FROM;
use crate::conn::{Conn, message_id};
use crate::erasure::is_blank;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::message::{Message, MessageParts, QoS};
use crate::origin;
use crate::planted::{Planted, is_planted};
use crate::session::feed::{Queued, Source};
use crate::session::outgoing::{Grant, Outgoing};
use crate::session::window::{Inflight, Stage};
use crate::store::position::{Partition, Seq};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::tenant::memory::{Restrictions, SHED_MIN_BYTES};
use crate::time::{Now, Wall};
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Clients {
    /// Like `mark`, and also counts a PUBLISH for the connection's tenant.
    #[inline(always)]
    pub(super) fn mark_sent(dirty: &mut Vec<ConnId>, sent: &mut Vec<(TenantId, u64)>, conn: &mut Conn) {
        Clients::mark(dirty, conn);
        let tenant = conn.tenant();
        match sent.last_mut() {
            Some((last, count)) if *last == tenant => *count += 1,
            _ => sent.push((tenant, 1)),
        }
    }

    /// Advances the stored cursor past a matching message that is not for the session. A partitioned store would queue it.
    pub fn skip_message(&mut self, id: SessionId, item: &Outgoing<'_>) {
        if item.pos.is_some_and(|(partition, _)| partition.0 > 0)
            && let Some(session) = self.session(id)
            && session.mark_cursor_moved()
        {
            self.followups.push(Followup::Moved(id));
        }
    }

    /// Writes a logged message to a connector as a preview. Its packet ID is never acknowledged.
    pub fn send_preview(&mut self, id: ConnId, message: &Arc<Message>, pos: (Partition, Seq), retain: bool) {
        let now = self.now;
        let head = Head {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain,
            packet_id: u16::MAX,
            sub_ids: &[],
            pos: Some(pos),
        };
        self.write(id, |conn| _ = put_publish(conn, &message.parts(), Some(message), &head, now));
    }

    /// Offers a matched message to a session.
    #[inline]
    pub fn offer(
        &mut self,
        id: SessionId,
        item: &mut Outgoing<'_>,
        grant: &Grant,
        restrictions: &Restrictions,
    ) {
        // A session can end between the steps of a large fan-out.
        let Some(session) = self.sessions.get_mut(id.idx, id.generation) else { return };
        if session.tenant() != item.parts.tenant {
            // Impossible, because indexes are per tenant. If it happens anyway, nothing may be sent.
            self.counters.canary += 1;
            return;
        }
        self.rule_work += session.rule_work();
        // A QoS 0 message that was logged for a durable subscription is treated like other logged messages.
        let is_in_log = item.pos.is_some() && grant.qos > QoS::AtMostOnce;
        let kept = is_in_log && !session.receives_only_live(item.parts.props);
        // If the cursor cannot pass the message now, it may be read again, so `pump` decides in its turn.
        let is_denied = !session.may_receive(item.parts.topic, item.parts.props);
        if is_denied && (!kept || item.pos.is_some_and(|pos| session.feed().is_next(pos))) {
            let lost = Lost::parts(&item.parts, item.parts.qos.min(grant.qos));
            let counters = (&mut self.counters, self.system_now);
            self.drops.note(counters, Drop::NotAuthorized, &session.receiver(), &lost);
            if grant.qos > QoS::AtMostOnce && origin::is_command(item.parts.props) {
                let command = item.message();
                self.followups.push(Followup::CommandDropped {
                    session: id,
                    command,
                    reason: Drop::NotAuthorized,
                });
            }
            if kept && let Some(pos) = item.pos {
                session.feed_mut().mark_offered(pos);
                session.note_denied();
            }
            return self.skip_message(id, item);
        }
        let qos = match item.pos {
            Some(_) => session.qos_of_logged(&item.parts, grant.qos),
            None => item.parts.qos.min(grant.qos),
        };
        if qos == QoS::AtMostOnce && !kept {
            self.offer_qos0(id, item, grant, restrictions);
            if is_in_log {
                self.skip_message(id, item);
            }
            return;
        }
        let settings = &self.settings;
        let source = if item.pos.is_some() { Source::Log } else { Source::Live };
        if let Some((partition, seq)) = item.pos
            && !session.feed().overflows((partition, seq))
        {
            if session.feed().read_pos().covers(partition, seq) {
                return;
            }
            if session.feed().is_behind() {
                // Its stored cursor may still show it as caught up, and the shard's watermark would then skip this message.
                if partition.0 == 0 && session.mark_cursor_moved() {
                    self.followups.push(Followup::Moved(id));
                }
                session.feed_mut().leave_to_log((partition, seq));
                if qos == QoS::AtMostOnce {
                    session.feed_mut().leave_qos0(item.parts.topic);
                }
                return;
            }
        }
        let queue_empty = session.feed().pending().is_empty();
        if item.pos.is_some() && session.mark_cursor_moved() {
            // Whether the message is sent, queued or skipped, the stored cursor is now out of date.

            self.followups.push(Followup::Moved(id));
        }
        if session.feed().is_behind()
            || session.feed().is_loaded(settings.queue_messages, settings.queue_bytes)
        {
            session.feed_mut().fall_behind(&self.head);
            if qos == QoS::AtMostOnce {
                session.feed_mut().leave_qos0(item.parts.topic);
            }
            // From SUBACK on, a persistent session's messages are logged, and so are committed messages for
            // any live subscriber. An unlogged message of either kind predates the subscription. It need not
            // be delivered, and would be out of order after logged ones.
            let overflow = match item.pos {
                None => !session.is_persistent() && !item.passed,
                Some(pos) => session.feed().overflows(pos),
            };
            if overflow {
                session.feed_mut().begin_overflow(&self.head);
                session.feed_mut().begin_spill();
                self.counters.spilled += 1;
                self.followups.push(Followup::Spill { session: id, message: item.message() });
            } else if let Some(pos) = item.pos {
                session.feed_mut().leave_to_log(pos);
            }
            return;
        }
        if let Some(pos) = item.pos {
            session.feed_mut().mark_offered(pos);
        }
        // Fast path: the window has room, the queue is empty and no packet ID has to be stored first.
        let direct = qos == QoS::AtLeastOnce || qos == QoS::ExactlyOnce && !session.is_persistent();
        let is_lowered = item.parts.qos == QoS::ExactlyOnce && direct && session.stored().awaits_cursor();
        let overtakes = (item.parts.retain || is_lowered) && session.window().is_reserving(item.parts.topic);
        if queue_empty
            && direct
            && !is_denied
            && !overtakes
            && !session.stored().has_unstored_drop()
            && session.window().has_room()
            && session.conn().is_some()
        {
            let conn =
                session.conn().and_then(|c| self.conns.get_mut(c.idx as usize)).and_then(Option::as_mut);
            if let Some(conn) = conn
                && conn.is_online()
                && !conn.pipeline().is_unsubscribing()
                && !session.is_reloading()
                && conn.out().len() < settings.out_high_water
                && (!conn.quota().limits_deliveries()
                    || rates::take(&mut self.rates, conn, &item.parts, self.now.mono, &mut self.followups))
            {
                let (packet_id, serial) = session.window_mut().next_id();
                let is_command = origin::is_command(item.parts.props);
                let head = Head {
                    dup: false,
                    qos,
                    retain: grant.retain,
                    packet_id,
                    sub_ids: &grant.sub_ids,
                    pos: item.pos,
                };
                if put_publish(conn, &item.parts, item.as_shared(), &head, self.now) {
                    Clients::mark_sent(&mut self.dirty, &mut self.sent, conn);
                    // A clean session never resends, so it needs a body only for a receipt.
                    let message = (session.is_persistent() || is_command).then(|| item.message());
                    session.window_mut().push(Inflight {
                        packet_id,
                        serial,
                        message,
                        pos: item.pos,
                        source,
                        qos,
                        retain: grant.retain,
                        sub_ids: grant.ids(),
                        stage: Stage::Sent,
                        is_command,
                        sent: true,
                        is_purged: false,
                        needs: 0,
                    });
                } else {
                    let lost = Lost::parts(&item.parts, qos);
                    let counters = (&mut self.counters, self.system_now);
                    self.drops.note(counters, Drop::TooLargeForClient, &session.receiver(), &lost);
                    session.note_over_limit();
                    if is_command {
                        let command = item.message();
                        let reason = Drop::TooLargeForClient;
                        self.followups.push(Followup::CommandDropped { session: id, command, reason });
                    }
                }
                return;
            }
        }
        let message = item.message();
        session.feed_mut().push(Queued {
            message,
            pos: item.pos,
            source,
            qos,
            retain: grant.retain,
            sub_ids: grant.sub_ids.clone(),
        });
        if queue_empty {
            self.pump(id);
        }
    }

    /// Delivers a QoS 0 message without using the log, or drops and counts it. A new reason to hold one back also
    /// belongs in `direct.rs`.
    #[inline]
    fn offer_qos0<'a>(
        &mut self,
        id: SessionId,
        item: &mut Outgoing<'a>,
        grant: &Grant,
        restrictions: &Restrictions,
    ) {
        let lost = |item: &Outgoing<'a>| Lost::parts(&item.parts, QoS::AtMostOnce);
        let Some(session) =
            self.sessions.get_mut(id.idx, id.generation).debug_expect("the caller has found the session")
        else {
            return;
        };
        let Some(conn_id) = session.conn() else {
            self.dropped_of(id, Role::Receiver, Drop::OfflineQos0, &lost(item));
            return;
        };
        let conn = self.conns.get_mut(conn_id.idx as usize).and_then(Option::as_mut);
        let Some(conn) = conn.debug_expect("a session's connection exists") else { return };
        // Logged QoS 0 messages are read from the log in order. This one is not logged, because no offline
        // subscriber may receive more, and it would overtake those that the session has yet to read. For a
        // clean session, only the same topic counts: nothing has to be logged for it, and it would lose
        // messages needlessly.
        let keeps = (self.settings.keep_qos0 || origin::is_stored_qos0(item.parts.props))
            && session.is_persistent()
            && !session.receives_only_live(item.parts.props);
        let has_unread = keeps && session.feed().is_behind();
        let overtakes = if grant.qos > QoS::AtMostOnce {
            has_unread || session.feed().may_overtake(item.parts.topic)
        } else {
            // A connector lowers a subscription to stop collecting its messages, so none waits for that backlog.
            has_unread
                && conn.is_connector()
                && session.has_downgraded_backlog(item.parts.topic, &session.feed().floor(&self.head))
        };
        let follows_backlog = grant.qos == QoS::AtMostOnce
            && session.may_have_downgraded_backlog()
            && !conn.is_connector()
            && session.follows_downgraded_backlog(item.parts.topic, &self.head);
        // Pausing publishers is not enough to protect memory: a fan-out multiplies the messages that were already read.
        let tenant = conn.tenant();
        let is_restricted = || restrictions.of(tenant).is_some_and(|restriction| restriction.output);
        let has_backlog_room = || {
            !is_restricted()
                && session
                    .feed()
                    .live_qos0()
                    .has_room(&self.settings, restrictions.qos0_backlog_bytes(tenant))
        };
        let is_blocked = conn.is_slow(self.settings.out_high_water);
        let slow = is_blocked && !has_backlog_room() || conn.is_slow(SHED_MIN_BYTES) && is_restricted();
        if overtakes || !conn.is_online() || slow {
            self.dropped_of(id, Role::Receiver, Drop::SlowConsumerQos0, &lost(item));
            return;
        }
        // A live message must queue after retained copies and after messages delayed by the tenant's rate
        // limit.
        let queued = is_blocked
            || follows_backlog
            || session.feed().has_qos0()
            || item.parts.retain && session.has_unsent_retained(item.parts.topic);
        let held = conn.quota().limits_deliveries()
            && !queued
            && !rates::take(&mut self.rates, conn, &item.parts, self.now.mono, &mut self.followups);
        if queued || held {
            let limited = conn.quota().waits_for_delivery();
            let is_full = session.feed().is_full(self.settings.queue_messages, self.settings.queue_bytes);
            if is_full && (limited || !has_backlog_room()) {
                let reason = if limited { Drop::RateLimited } else { Drop::SlowConsumerQos0 };
                self.dropped_of(id, Role::Receiver, reason, &lost(item));
                return;
            }
            let (message, pos) = (item.message(), None);
            let (retain, sub_ids) = (grant.retain, grant.sub_ids.clone());
            let live = Queued { message, pos, source: Source::Live, qos: QoS::AtMostOnce, retain, sub_ids };
            if follows_backlog && session.feed().is_behind() {
                session.feed_mut().defer(live);
                return;
            }
            let queue_empty = session.feed().pending().is_empty();
            session.feed_mut().push(live);
            if follows_backlog && queue_empty {
                // The rest of the backlog is in the window, and may have been sent already.
                self.pump(id);
            }
            return;
        }
        let head = Head {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: grant.retain,
            packet_id: 0,
            sub_ids: &grant.sub_ids,
            pos: item.pos,
        };
        if item.parts.payload.len() >= SHARE_FROM {
            item.message();
        }
        if put_publish(conn, &item.parts, item.as_shared(), &head, self.now) {
            Clients::mark_sent(&mut self.dirty, &mut self.sent, conn);
        } else {
            self.dropped_of(id, Role::Receiver, Drop::TooLargeForClient, &lost(item));
        }
    }

    /// Queues a message whether the session is live or behind: a retained message, a group delivery or a log
    /// entry.
    pub fn enqueue(&mut self, id: SessionId, queued: Queued) {
        if let Some(session) = self.session(id) {
            session.feed_mut().push(queued);
        }
    }

    /// Sends queued messages while the window and the socket buffer have room.
    pub fn pump(&mut self, id: SessionId) {
        loop {
            let Some(session) = self.sessions.get_mut(id.idx, id.generation) else { return };
            let Some(conn) =
                session.conn().and_then(|c| self.conns.get_mut(c.idx as usize)).and_then(Option::as_mut)
            else {
                return;
            };
            if !conn.is_online() || session.is_reloading() || session.window().has_unsent() {
                return;
            }
            let awaits_cursor = session.stored().awaits_cursor();
            if let Some(next) = session.feed().pending().front()
                && (next.source == Source::Log
                    && (session.permissions().is_some() || is_private(next.message.topic()))
                    || is_blank(next.message.stored_props()))
                && (next.qos == QoS::AtMostOnce || session.window().has_room())
            {
                self.rule_work += session.rule_work();
                if !session.may_receive(next.message.topic(), next.message.stored_props()) {
                    self.finish_front(id, Some(Drop::NotAuthorized));
                    continue;
                }
            }
            let persistent = session.is_persistent();
            let may_repeat = session.may_repeat_next();
            let has_unstored_drop = session.stored().has_unstored_drop();
            let may_have_downgraded_backlog = awaits_cursor && session.may_have_downgraded_backlog();
            let (feed, window) = session.feed_and_window_mut();
            let Some(next) = feed.pending().front() else { break };
            if conn.out().len() >= self.settings.out_high_water {
                // A QoS 0 backlog may never end, so log reads and retained scans do not wait for that.
                if feed.qos0_backlog().messages() == feed.pending().len() {
                    break;
                }
                return;
            }
            if next.message.is_expired(self.now.wall) {
                self.finish_front(id, Some(Drop::Expired));
                continue;
            }
            if feed.is_oversized(next) {
                self.finish_front(id, Some(Drop::OfflineLimit));
                continue;
            }
            if next.qos > QoS::AtMostOnce && (!window.has_room() || conn.pipeline().is_unsubscribing()) {
                return;
            }
            let shared = &next.message;
            let parts = shared.parts();
            // A run of oversized messages needs only one write.
            if has_unstored_drop
                && next.qos == QoS::AtLeastOnce
                && parts.payload.len() < conn.max_packet_out() as usize
            {
                if session.stored_mut().want_drop_stored() {
                    self.followups.push(Followup::Store(id));
                }
                return;
            }
            // The topic's earlier messages may have been queued while the subscription had QoS 2.
            let is_lowered = awaits_cursor && parts.qos == QoS::ExactlyOnce
                || may_have_downgraded_backlog && next.qos == QoS::AtMostOnce;
            if (parts.retain || is_lowered) && next.qos < QoS::ExactlyOnce && window.is_reserving(parts.topic)
            {
                return;
            }
            if conn.quota().limits_deliveries()
                && !rates::take(&mut self.rates, conn, &parts, self.now.mono, &mut self.followups)
            {
                return;
            }
            if next.qos == QoS::AtMostOnce {
                let head = Head {
                    dup: false,
                    qos: next.qos,
                    retain: next.retain,
                    packet_id: 0,
                    sub_ids: &next.sub_ids,
                    pos: next.pos,
                };
                let sent = put_publish(conn, &parts, Some(shared), &head, self.now);
                if sent {
                    Clients::mark_sent(&mut self.dirty, &mut self.sent, conn);
                }
                self.finish_front(id, if sent { None } else { Some(Drop::TooLargeForClient) });
                continue;
            }
            let reserve = next.qos == QoS::ExactlyOnce && persistent;
            let (packet_id, serial) = window.next_id();
            if !reserve {
                let head = Head {
                    dup: may_repeat,
                    qos: next.qos,
                    retain: next.retain,
                    packet_id,
                    sub_ids: &next.sub_ids,
                    pos: next.pos,
                };
                if !put_publish(conn, &parts, Some(shared), &head, self.now) {
                    self.finish_front(id, Some(Drop::TooLargeForClient));
                    continue;
                }
                Clients::mark_sent(&mut self.dirty, &mut self.sent, conn);
            }
            let Some(queued) = session.feed_mut().pop().debug_expect("the message was just sent") else {
                return;
            };
            let stage = if reserve { Stage::Reserving } else { Stage::Sent };
            // One write covers all entries that are in `Reserving` when it is issued.
            if reserve && session.stored_mut().want_cursor() {
                self.followups.push(Followup::Store(id));
            }
            if session.mark_cursor_moved() {
                self.followups.push(Followup::Moved(id));
            }
            if let Source::Retained { replay } = queued.source {
                session.replays_mut().message_left(replay, queued.message.topic());
            }
            let needs = session.stored().version() + 1;
            let is_command = queued.is_command();
            // A clean session never resends, and the body is cheaper to free while it is in the CPU's cache.
            let needs_body = persistent || is_command || queued.source != Source::Live;
            session.window_mut().push(Inflight {
                packet_id,
                serial,
                message: needs_body.then_some(queued.message),
                pos: queued.pos,
                source: queued.source,
                qos: queued.qos,
                retain: queued.retain,
                sub_ids: queued.sub_ids,
                stage,
                is_command,
                sent: !reserve,
                is_purged: false,
                needs,
            });
        }
        let Some(session) = self.sessions.get_mut(id.idx, id.generation) else { return };
        if session.feed().is_behind() && !session.feed().is_reading() {
            self.followups.push(Followup::Read(id));
        }
        if session.has_scans() {
            self.followups.push(Followup::Scan(id));
        }
    }

    /// Removes the first queued message without adding it to the window. `drop` is the reason if it was not
    /// sent.
    fn finish_front(&mut self, id: SessionId, drop: Option<Drop>) {
        let Some(session) =
            self.sessions.get_mut(id.idx, id.generation).debug_expect("the caller has found the session")
        else {
            return;
        };
        let Some(queued) = session.feed_mut().pop().debug_expect("the caller has seen the message") else {
            return;
        };
        if let Some(reason) = drop {
            let lost = Lost::message(&queued.message, queued.qos);
            self.drops.note((&mut self.counters, self.system_now), reason, &session.receiver(), &lost);
            if queued.is_command() {
                let command = Arc::clone(&queued.message);
                self.followups.push(Followup::CommandDropped { session: id, command, reason });
            }
            if reason == Drop::NotAuthorized {
                session.note_denied();
            } else if matches!(reason, Drop::TooLargeForClient | Drop::OfflineLimit)
                && queued.source == Source::Log
                && queued.qos > QoS::AtMostOnce
            {
                session.note_over_limit();
            }
        }
        if let Source::Group { group, delivery } = queued.source {
            self.followups.push(Followup::Settled { group, delivery, session: id, done: true });
        }
        let mut ended = false;
        if let Source::Retained { replay } = queued.source {
            ended = session.replays_mut().message_left(replay, queued.message.topic());
        }
        if (queued.pos.is_some() || ended) && session.mark_cursor_moved() {
            self.followups.push(Followup::Moved(id));
        }
    }

    /// Sends or resends an in-flight message.
    pub fn send_inflight(&mut self, id: SessionId, index: usize, dup: bool) {
        let Some(session) =
            self.sessions.get_mut(id.idx, id.generation).debug_expect("the caller has found the session")
        else {
            return;
        };
        let Some(conn) = session
            .conn()
            .and_then(|c| self.conns.get_mut(c.idx as usize))
            .and_then(Option::as_mut)
            .debug_expect("only an attached session sends")
        else {
            return;
        };
        let Some(entry) =
            session.window().inflight().get(index).debug_expect("the caller has found the entry")
        else {
            return;
        };
        let Some(message) = entry.message.clone().debug_expect("only an entry with a body is sent") else {
            return;
        };
        let parts = message.parts();
        let head = Head {
            dup,
            qos: entry.qos,
            retain: entry.retain,
            packet_id: entry.packet_id,
            sub_ids: &entry.sub_ids,
            pos: entry.pos,
        };
        if dup && conn.quota().limits_deliveries() {
            // Resends from an earlier connection are charged to the rate but never wait for it.
            rates::charge(&mut self.rates, &parts, self.now.mono);
        }
        let failed = if !dup && message.is_expired(self.now.wall) {
            // It expired while its packet ID was being stored, before delivery had started [MQTT-3.3.2-5].
            Some(Drop::Expired)
        } else if is_blank(parts.props) {
            Some(Drop::NotAuthorized)
        } else if put_publish(conn, &parts, Some(&message), &head, self.now) {
            Clients::mark_sent(&mut self.dirty, &mut self.sent, conn);
            None
        } else {
            // Too large for this connection, whose limit may be lower than before. Treat it as delivered
            // [MQTT-3.1.2-25].
            Some(Drop::TooLargeForClient)
        };
        if let Some(reason) = failed {
            let lost = Lost::message(&message, entry.qos);
            let counters = (&mut self.counters, self.system_now);
            self.drops.note(counters, reason, &session.receiver(), &lost);
            if entry.may_be_command() {
                let command = Arc::clone(&message);
                self.followups.push(Followup::CommandDropped { session: id, command, reason });
            }
            if reason == Drop::TooLargeForClient && entry.source == Source::Log {
                session.note_over_limit();
            }
            let removed = session.window_mut().remove(index);
            if session.mark_cursor_moved() {
                self.followups.push(Followup::Moved(id));
            }
            if let Some(Source::Group { group, delivery }) = removed.map(|r| r.source) {
                self.followups.push(Followup::Settled { group, delivery, session: id, done: true });
            }
        }
    }
}

/// The PUBLISH fields that differ between deliveries of one message.
pub(super) struct Head<'a> {
    pub dup: bool,
    pub qos: QoS,
    pub retain: bool,
    pub packet_id: u16,
    pub sub_ids: &'a [u32],
    pub pos: Option<(Partition, Seq)>,
}

/// The remaining Message Expiry Interval in seconds [MQTT-3.3.2-6]. Rounded up, because 0 would mean expired.
fn expiry_left(expires: Wall, now: Wall) -> u32 {
    let left = expires.millis_since(now).div_ceil(1000).min(u64::from(u32::MAX)) as u32;
    if is_planted(Planted::ExpiryNotCounted) { left.saturating_add(3600) } else { left }
}

/// Encodes a PUBLISH into the connection's buffer. Returns false if it exceeds the client's Maximum Packet
/// Size [MQTT-3.1.2-24].
#[inline(always)]
pub(super) fn put_publish(
    conn: &mut Conn,
    parts: &MessageParts<'_>,
    shared: Option<&Arc<Message>>,
    head: &Head<'_>,
    now: Now,
) -> bool {
    if conn.tenant() != parts.tenant {
        // Impossible, because indexes are per tenant. If it happens anyway, nothing may be sent.
        return false;
    }
    let is_bare = conn.takes_bare_publishes()
        && head.sub_ids.is_empty()
        && parts.expires.is_none()
        && origin::split(parts.props).1.is_empty();
    if !is_bare {
        return put_publish_with_props(conn, parts, shared, head, now);
    }
    // Most deliveries have no properties, and the constants remove most of the encoder.
    let out = PublishHead {
        dup: head.dup,
        qos: head.qos,
        retain: head.retain,
        topic: parts.topic,
        packet_id: head.packet_id,
        alias: None,
        expiry: None,
        sub_ids: &[],
        props: &[],
        payload_len: parts.payload.len(),
    };
    let is_written =
        fits(conn, &out) && codec::put_publish_head(&out, conn.version(), conn.out_mut().tail()).is_ok();
    if is_written {
        conn.put_payload(parts.payload, shared);
    }
    is_written
}

/// Whether a PUBLISH is within the client's Maximum Packet Size.
#[inline(always)]
fn fits(conn: &Conn, out: &PublishHead<'_>) -> bool {
    let max = conn.max_packet_out();
    max == u32::MAX || codec::publish_len(out, conn.version()) <= max as usize
}

/// The general case of [`put_publish`].
#[inline(never)]
fn put_publish_with_props(
    conn: &mut Conn,
    parts: &MessageParts<'_>,
    shared: Option<&Arc<Message>>,
    head: &Head<'_>,
    now: Now,
) -> bool {
    let v5 = conn.version() == Version::V5;
    let mut alias = if v5 { conn.aliases_out().lookup(parts.topic) } else { AliasOut::None };
    let (topic, alias_number) = match alias {
        AliasOut::None => (parts.topic, None),
        AliasOut::New(alias) => (parts.topic, Some(alias)),
        AliasOut::Known(alias) => ("", Some(alias)),
    };
    let (origin, props) = origin::split(parts.props);
    let (mut ids, mut prefix) = (None, &[][..]);
    if conn.is_connector() {
        let number = head.pos.map(|(_, seq)| origin::serial(origin).unwrap_or(seq.0));
        ids = Some(message_id::encode(
            number.map(|number| message_id::of(parts.publisher, number)),
            !origin.is_empty(),
        ));
        prefix = origin;
    }
    let with_origin = conn.origin().is_wanted().then(|| conn.origin().with_user_properties(parts.props));
    let mut out = PublishHead {
        dup: head.dup,
        qos: head.qos,
        retain: head.retain,
        topic,
        packet_id: head.packet_id,
        alias: alias_number,
        expiry: parts.expires.map(|at| expiry_left(at, now.wall)),
        sub_ids: ids.as_deref().unwrap_or(head.sub_ids),
        props: with_origin.as_ref().map_or(props, |props| props.as_props().raw()),
        payload_len: prefix.len() + parts.payload.len(),
    };
    if !fits(conn, &out) {
        // An alias adds three bytes, so the packet may fit without it.
        alias = AliasOut::None;
        (out.topic, out.alias) = (parts.topic, None);
        if !fits(conn, &out) {
            return false;
        }
    }
    if codec::put_publish_head(&out, conn.version(), conn.out_mut().tail()).is_err() {
        return false;
    }
    if !prefix.is_empty() {
        conn.out_mut().put_payload(prefix);
    }
    conn.put_payload(parts.payload, shared);
    if let AliasOut::New(alias) = alias {
        conn.aliases_out_mut().sent(parts.topic, alias);
    }
    true
}
