//! The will of a connection, and when it goes out.

use crate::authz::{Access, Request, Verdict};
use crate::codec::Will as WillPacket;
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::planted::{Planted, is_planted};
use crate::session::absences::Due;
use crate::session::outgoing::Outgoing;
use crate::session::persistence;
use crate::session::rights;
use crate::settings::Settings;
use crate::shard::Shard;
use crate::shard::ops::Op;
use crate::store::port::{CommitResult, Refusal, Write};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Pause before a will that was refused is tried again, ms.
const RETRY_MS: u64 = 1000;

/// A will message, kept with the session [MQTT-3.1.2-7].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Will {
    pub qos: QoS,
    pub retain: bool,
    pub delay_secs: u32,
    pub expiry_secs: Option<u32>,
    pub topic: Box<str>,
    /// Forwardable properties, raw, in order [MQTT-3.1.3-10].
    pub props: Box<[u8]>,
    pub payload: Box<[u8]>,
}

impl Will {
    /// The will of a CONNECT.
    pub fn from_packet(will: &WillPacket<'_>, settings: &Settings) -> Will {
        let mut props = Vec::new();
        will.props.forwardable(&mut props);
        Will {
            qos: will.qos,
            retain: will.retain,
            delay_secs: will.props.will_delay().unwrap_or(0).min(settings.will_delay_max),
            expiry_secs: cap_expiry(will.props.message_expiry(), settings),
            topic: Box::from(will.topic),
            props: props.into_boxed_slice(),
            payload: Box::from(will.payload),
        }
    }

    /// The message to publish at `now`: its expiry starts only here (MQTT 5, 3.1.3.2.4).
    pub fn message(&self, tenant: TenantId, publisher: SessionUid, now: Wall) -> Arc<Message> {
        Message::new(&MessageParts {
            tenant,
            qos: self.qos,
            retain: self.retain,
            expires: self.expiry_secs.map(|s| now.after_secs(u64::from(s))),
            publisher,
            topic: &self.topic,
            props: &self.props,
            payload: &self.payload,
        })
    }
}

/// Message Expiry Interval under the operator's bound.
pub(crate) fn cap_expiry(asked: Option<u32>, settings: &Settings) -> Option<u32> {
    match (asked, settings.message_expiry_max) {
        (asked, 0) => asked,
        (Some(secs), max) => Some(secs.min(max)),
        (None, max) => Some(max),
    }
}

impl Shard {
    /// The one decision on a will that is due: publishes it, at most once. Returns the write that must go
    /// into the same commit as whatever ends its cause; a will that needs no store is routed at once, but `again`, when it
    /// may have gone out by a write without an answer.
    pub(crate) fn fire_will(&mut self, id: SessionId, again: bool) -> Vec<Write> {
        let wall = self.cx.plane.now.wall;
        let Some(session) = self.cx.plane.session(id) else { return Vec::new() };
        let Some(will) = session.will.take() else { return Vec::new() };
        if is_planted(Planted::WillTwice) {
            session.will = Some(will.clone());
        }
        let message = will.message(session.mount.tenant(), session.uid, wall);
        let stored = session.stored.revision.is_some();
        // Rights may have been taken away between CONNECT and now.
        let request = Request::publish(message.topic(), message.qos, message.retain);
        let verdict = Verdict::before_rules(&request)
            .or_else(|| session.rights.as_ref().map(|rights| rights.check(&request)))
            .unwrap_or(Verdict::OPEN);
        if !verdict.allowed {
            let lost = Lost::message(&message, message.qos);
            self.cx.plane.dropped_of(id, Role::Publisher, Drop::NotAuthorized, &lost);
            rights::note_denied(&mut self.cx, id, Access::Publish, message.topic(), verdict);
            return Vec::new();
        }
        if self.is_over_match_budget(message.tenant, message.topic(), message.qos) {
            // Nobody is there to be told. An absent session that is full gets a will all the same.
            let lost = Lost::message(&message, message.qos);
            self.cx.plane.dropped_of(id, Role::Publisher, Drop::MatchBudget, &lost);
            return Vec::new();
        }
        // With a record in the store, what may go out once alone goes out by the write that says so: a crash in
        // between would send it again.
        let once = stored && (again || message.qos != QoS::AtLeastOnce);
        match self.append_of(&message, once) {
            Some(append) => alloc::vec![Write::Append(append)],
            None => {
                self.route(&mut Outgoing::shared(&message, None));
                Vec::new()
            }
        }
    }

    /// A will's delay is over, or there is none.
    pub(crate) fn will_due(&mut self, id: SessionId) {
        let (now, hold_secs) = (self.cx.plane.now, self.cx.will_hold_secs());
        let Some(session) = self.cx.plane.session(id).filter(|s| s.away.is_some()) else { return };
        let Some(will) = session.will.as_ref().filter(|_| session.conn.is_none()) else { return };
        let left = session.absence_left(will.delay_secs, hold_secs, now);
        if session.busy && session.stored.revision.is_some() || left > 0 {
            self.absences.set(id, Due::Will, now.mono.after_millis(left.max(20)));
            return;
        }
        if session.stored.unsure {
            // First the record alone: only then is it known what a conflict of the will's write means.
            session.busy = true;
            let write = persistence::session_write(&mut self.cx, id);
            let class = self.cx.class();
            self.cx.commit(Op::Away { session: id, cursor: false }, alloc::vec![write], class);
            self.absences.set(id, Due::Will, now.mono.after_millis(RETRY_MS));
            return;
        }
        self.send_will(id, false);
    }

    fn send_will(&mut self, id: SessionId, again: bool) {
        let found = self.cx.plane.session(id).and_then(|s| Some((s.mount.tenant(), s.will.clone()?)));
        let Some((tenant, will)) = found else { return };
        let mut writes = self.fire_will(id, again);
        let stored = !writes.is_empty();
        let Some(session) = self.cx.plane.session(id) else { return };
        if session.stored.revision.is_some() {
            session.busy = true;
            // Will and "it is sent" are one commit, so it goes out once.
            writes.push(persistence::session_write(&mut self.cx, id));
        }
        if writes.is_empty() {
            return;
        }
        let class = self.cx.class();
        // A will that needed no storing is out already, whatever becomes of the record.
        let op = if stored {
            Op::Will { tenant, session: id, will, again }
        } else {
            Op::Away { session: id, cursor: false }
        };
        self.cx.commit(op, writes, class);
    }

    /// Whether a session's will waits for nothing but its sending.
    pub(crate) fn will_is_due(&mut self, id: SessionId) -> bool {
        let (now, hold_secs) = (self.cx.plane.now, self.cx.will_hold_secs());
        let Some(session) = self.cx.plane.session(id).filter(|s| s.away.is_some()) else { return false };
        let Some(will) = &session.will else { return false };
        session.conn.is_none() && session.absence_left(will.delay_secs, hold_secs, now) == 0
    }

    /// The will is stored, or not. What was refused is tried again. What got no answer is, too, where the
    /// session's record tells the difference: the second try meets a conflict if the first was applied.
    pub(crate) fn will_stored(
        &mut self,
        (tenant, id): (TenantId, SessionId),
        will: Box<Will>,
        again: bool,
        result: &CommitResult,
    ) {
        if self.cx.is_clustered()
            && matches!(result, CommitResult::Unknown | CommitResult::Refused(Refusal::Conflict { .. }))
        {
            // Whether it went out stands in the session's record.
            self.doubt_session(id);
            return;
        }
        let recorded = self.cx.plane.session(id).is_some_and(|s| s.stored.revision.is_some());
        let retry = match result {
            CommitResult::Done { .. } => None,
            CommitResult::Refused(Refusal::Conflict { .. }) => {
                if again {
                    // The first try was applied: the record moved by it.
                    self.away_stored(id, &CommitResult::Unknown);
                    self.away_stored(id, result);
                    return;
                }
                None
            }
            CommitResult::Refused(_) => Some(again),
            CommitResult::Unknown => recorded.then_some(true),
        };
        if let (Some(again), Some(session)) = (retry, self.cx.plane.session(id))
            && session.waiting.is_none()
            && session.conn.is_none()
        {
            session.will = Some(will);
            // The next write may be another one: rights may be gone, say.
            session.stored.unsure |= *result == CommitResult::Unknown;
            if again {
                self.send_will(id, true);
                return;
            }
            session.busy = false;
            let at = self.cx.plane.now.mono.after_millis(RETRY_MS);
            self.absences.set(id, Due::Will, at);
            return;
        }
        if !matches!(result, CommitResult::Done { .. }) {
            // The session may be over by now.
            let client_id = self.cx.plane.session(id).map(|s| s.client_id.clone()).unwrap_or_default();
            let who = Party { tenant, role: Role::Publisher, name: &client_id };
            let lost = Lost::packet(&will.topic, will.qos, &will.payload);
            self.cx.plane.dropped(Drop::StoreRefused, &who, &lost);
        }
        self.away_stored(id, result);
    }

    /// Whether a session is one of a client that was moved, and its will still waits for it to come back.
    pub(crate) fn awaits_moved(&mut self, id: SessionId) -> bool {
        let (now, hold_secs) = (self.cx.plane.now, self.cx.will_hold_secs());
        self.cx.plane.session(id).is_some_and(|s| s.awaits_moved(hold_secs, now))
    }
}
