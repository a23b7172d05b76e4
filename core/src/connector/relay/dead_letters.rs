//! Hands the messages that keep failing to the driver, which stores them as a connector's dead letters, and sends those again.

use super::Relay;
use super::failures::{Fault, MessageKey, Next};
use super::links::{self, LinkId};
use super::window::{Receipt, Source};
use crate::codec::{Packet, PropsBuf, Publish, Reason};
use crate::conn::message_id;
use crate::connector::DeadLetter;
use crate::ids::TenantId;
use crate::origin::{self, Origin};
use crate::time::{Mono, Wall};
use crate::topic;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// The most dead letters that wait for room in the backend's window.
const MAX_RESENDS: usize = 16;

/// A message that must become a dead letter. See [`Failures::start_storing`](super::Failures::start_storing).
#[derive(Debug)]
pub struct Rejection {
    /// The message.
    pub key: MessageKey,
    fault: Fault,
    packet: Bytes,
}

impl Rejection {
    /// The properties and the payload of its dead letter.
    #[must_use]
    pub fn dead_letter(&self, time: Wall) -> (PropsBuf, &[u8]) {
        let Some(Packet::Publish(publish)) = links::decode(&self.packet) else {
            unreachable!("a rejection is made from a decoded PUBLISH")
        };
        let Publish { topic, retain, props, .. } = publish;
        let (id, has_origin) = message_id::decode(props.subscription_ids());
        let (sender, payload) =
            if has_origin { origin::split(publish.payload) } else { (&[][..], publish.payload) };
        let (reason, origin) = (self.fault.reason(), Origin::decode(sender));
        (DeadLetter { topic, reason, id, time, retain, origin }.props_after(props), payload)
    }
}

/// Identifies one call of [`Relay::resend`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResendId(u64);

/// A message that is acknowledged once its dead letter is stored.
#[derive(Debug)]
struct Unstored {
    key: MessageKey,
    source: Source,
    /// Its tenant then delivers it again, for another attempt.
    due: Mono,
}

#[derive(Debug)]
struct Resend {
    id: ResendId,
    link: LinkId,
    packet: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    rejections: Vec<Rejection>,
    unstored: Vec<Unstored>,
    resends: VecDeque<Resend>,
    last_resend: u64,
    pub resent: Vec<(ResendId, bool)>,
}

impl DeadLetters {
    pub fn link_closed(&mut self, link: LinkId) {
        self.unstored.retain(|unstored| unstored.source.link != link);
    }
}

impl Relay {
    /// The messages whose dead letters the driver should store.
    pub fn take_rejections(&mut self) -> Vec<Rejection> {
        core::mem::take(&mut self.dead_letters.rejections)
    }

    /// Sends the message of a dead letter to the backend. `letter` is the PUBLISH of the collecting session.
    ///
    /// `None` if the backend has no subscription for it, or too many are waiting.
    pub fn resend(&mut self, now: Mono, tenant: TenantId, letter: Bytes) -> Option<ResendId> {
        let link = self.members.link_of(tenant)?;
        let packet = DeadLetter::original_packet(letter, now)?;
        let Some(Packet::Publish(publish)) = links::decode(&packet) else { return None };
        let mut filters = self.subscriptions.of_tenant(&self.members.tenant(tenant)?.name);
        let is_wanted = filters.any(|(filter, _)| topic::matches(filter, publish.topic));
        if !is_wanted || self.end().is_some() || self.dead_letters.resends.len() >= MAX_RESENDS {
            return None;
        }
        self.dead_letters.last_resend += 1;
        let id = ResendId(self.dead_letters.last_resend);
        self.dead_letters.resends.push_back(Resend { id, link, packet });
        Some(id)
    }

    /// The resends that the backend has acknowledged (true), or cannot be sent (false). One that times out is not reported.
    pub fn take_resent(&mut self) -> Vec<(ResendId, bool)> {
        core::mem::take(&mut self.dead_letters.resent)
    }

    /// Sends the next dead letter. Returns whether there was one.
    pub(super) fn send_resend(&mut self, now: Mono) -> bool {
        let Some(Resend { id, link, packet }) = self.dead_letters.resends.pop_front() else { return false };
        let source = Source { link, receipt: Receipt::Resend(id), key: None, has_failed: false };
        let reason = match links::decode(&packet) {
            Some(Packet::Publish(publish)) if self.links.owner(link).is_some() => {
                self.deliver(now, source, &publish, now)
            }
            _ => Some(Reason::UNSPECIFIED_ERROR),
        };
        if let Some(reason) = reason {
            self.finish(source, reason);
        }
        true
    }

    pub(super) fn reject(
        &mut self,
        now: Mono,
        key: MessageKey,
        source: Source,
        packet: &Bytes,
        fault: Fault,
    ) {
        self.dead_letters.rejections.push(Rejection { key, fault, packet: packet.clone() });
        let due = now.after_millis(self.options.ack_timeout_ms);
        self.dead_letters.unstored.push(Unstored { key, source, due });
    }

    /// Acknowledges the messages whose dead letters are stored. The others time out like any unacknowledged message.
    pub(super) fn check_dead_letters(&mut self, now: Mono) {
        let failures = &self.trials.failures;
        let is_stored = |unstored: &mut Unstored| failures.next(unstored.key) == Some(Next::Acknowledge);
        for unstored in Vec::from_iter(self.dead_letters.unstored.extract_if(.., is_stored)) {
            self.finish(unstored.source, Reason::SUCCESS);
        }
        for unstored in
            Vec::from_iter(self.dead_letters.unstored.extract_if(.., |unstored| now >= unstored.due))
        {
            self.report_timeout(unstored.source.link);
            self.drop_link(now, unstored.source.link);
        }
    }
}
