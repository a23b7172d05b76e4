//! Passes a tenant's messages to the backend, and their acknowledgements back.

use super::Relay;
use super::failures::MessageKey;
use super::inbox::Received;
use super::links::{self, LinkId};
use super::trials::Turn;
use super::window::{Receipt, Source};
use crate::codec::{self, AckKind, Packet, Publish, PublishHead, Reason, Version};
use crate::conn::message_id;
use crate::message::QoS;
use crate::origin::{self, Origin};
use crate::time::Mono;

impl Relay {
    /// Returns false if the message has to wait for its trial.
    pub(super) fn forward(&mut self, now: Mono, link: LinkId, received: &Received) -> bool {
        let Some(Packet::Publish(publish)) = links::decode(&received.packet) else {
            self.link_closed(now, link);
            return true;
        };
        let mut source = Source { link, receipt: Receipt::None, key: None, has_failed: false };
        if publish.qos != QoS::AtMostOnce {
            let (id, _) = message_id::decode(publish.props.subscription_ids());
            source.receipt = Receipt::Tenant(publish.packet_id);
            source.key = self.links.owner(link).zip(id).map(|((tenant, _), id)| MessageKey { tenant, id });
        }
        match self.take_turn(now, &mut source, &received.packet) {
            Turn::Later => return false,
            Turn::Taken => {}
            Turn::Send => {
                if let Some(reason) = self.deliver(now, source, &publish, received.at) {
                    self.counts.dropped += u64::from(reason.is_error());
                    self.trials.finished(source.key);
                    self.finish(source, reason);
                }
            }
        }
        true
    }

    /// Acknowledges a message to its source. A tenant counts an error as a drop.
    pub(super) fn finish(&mut self, source: Source, reason: Reason) {
        match source.receipt {
            Receipt::Tenant(packet_id) => self.links.write(source.link, |out| {
                codec::put_ack(AckKind::PubAck, packet_id, reason, Version::V5, out)
            }),
            Receipt::Resend(id) => self.dead_letters.resent.push((id, !reason.is_error())),
            Receipt::None => {}
        }
    }

    /// Sends a message to the backend. Returns the reason code for its tenant, unless that has to wait for the backend's PUBACK.
    pub(super) fn deliver(
        &mut self,
        now: Mono,
        source: Source,
        publish: &Publish<'_>,
        received_at: Mono,
    ) -> Option<Reason> {
        let (id, _) = self.links.owner(source.link)?;
        let member = self.members.tenant(id)?;
        let tenant = &*member.name;
        // The link has subscribed only within the grants, so this is a second line of defence.
        if !member.may_receive(&self.options.grants, publish.topic) {
            return Some(Reason::NOT_AUTHORIZED);
        }
        let (_, has_origin) = message_id::decode(publish.props.subscription_ids());
        let (sender, payload) =
            if has_origin { origin::split(publish.payload) } else { (&[][..], publish.payload) };
        let is_own = || Origin::decode(sender).is_some_and(|origin| self.links.is_own(origin.client_id));
        let Some(matched) = self.subscriptions.matching(tenant, publish.topic, is_own) else {
            return Some(Reason::SUCCESS);
        };
        if !self.outbound.set(tenant, publish.topic, publish.props) {
            return Some(Reason::QUOTA_EXCEEDED);
        }
        let waited_secs = u32::try_from(now.micros_since(received_at) / 1_000_000).unwrap_or(u32::MAX);
        let head = PublishHead {
            dup: false,
            qos: matched.qos.min(publish.qos),
            retain: publish.retain,
            topic: &self.outbound.topic,
            packet_id: 0,
            alias: None,
            // [MQTT-3.3.2-6]
            expiry: publish.props.message_expiry().map(|left| left.saturating_sub(waited_secs).max(1)),
            sub_ids: &matched.ids,
            props: &self.outbound.props,
            payload_len: payload.len(),
        };
        if !self.backend.deliver(now, head, payload, source) {
            return Some(Reason::QUOTA_EXCEEDED);
        }
        self.counts.delivered += 1;
        (head.qos == QoS::AtMostOnce).then_some(Reason::SUCCESS)
    }
}
