//! Handles a backend's packets.

use super::crossing::Inbound;
use super::members::Wanted;
use super::subscriptions::{ALL_TENANTS, Filter, Subscription};
use super::{PendingSubAck, Relay};
use crate::codec::{
    self, Ack, Packet, Props, Publish, Reason, SubAck, SubOptions, Subscribe, Unsubscribe, Violation,
};
use crate::conn::alias::AliasError;
use crate::message::QoS;
use crate::shard::publish_checks::check_publish;
use crate::time::Mono;
use crate::topic;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

/// A SUBACK waits at most this long for the tenants. The others join later.
const SUBACK_TIMEOUT_MS: u64 = 5_000;

impl Relay {
    pub(super) fn handle(&mut self, now: Mono, packet: &Packet<'_>) -> Result<(), Violation> {
        codec::check_from_client(packet)?;
        match packet {
            Packet::PubAck(ack) => {
                let Some((key, source)) = self.backend.acknowledged(now, ack.packet_id) else {
                    return Ok(());
                };
                self.trials.acknowledged(now, key);
                self.release_withheld(now);
                if let Some(source) = source {
                    self.finish(source, Reason::SUCCESS);
                }
                Ok(())
            }
            Packet::Publish(publish) => self.publish(now, publish),
            Packet::Subscribe(subscribe) => {
                self.subscribe(now, subscribe);
                Ok(())
            }
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(unsubscribe),
            Packet::PingReq => self.backend.respond(&Packet::PingResp),
            Packet::Disconnect(_) => Err(super::BACKEND_LEFT),
            _ => Err(Violation::protocol("a service cannot send this packet", "")),
        }
    }

    fn resolve_alias(&mut self, alias: u16, name: &str) -> Result<String, Violation> {
        let resolved = if name.is_empty() {
            self.aliases.get(alias).map(String::from)
        } else {
            self.aliases.set(alias, name).map(|()| String::from(name))
        };
        resolved.map_err(|error| match error {
            AliasError::Range => {
                Violation::new(Reason::TOPIC_ALIAS_INVALID, "topic alias above the maximum", "MQTT-3.3.2-9")
            }
            AliasError::Unknown => Violation::protocol("topic alias was never set", ""),
        })
    }

    /// The rest of a topic or filter, if its first level names a closed tenant.
    fn in_closed_tenant<'a>(&self, topic: &'a str) -> Option<&'a str> {
        let (tenant, rest) = topic.split_once('/')?;
        self.closed.iter().any(|name| name == tenant).then_some(rest)
    }

    /// An alias stands for the whole topic, so the tenant and the grants are checked at each use.
    fn publish(&mut self, now: Mono, publish: &Publish<'_>) -> Result<(), Violation> {
        if publish.qos == QoS::ExactlyOnce {
            let why = "a service publishes at QoS 0 or 1";
            return Err(Violation::new(Reason::QOS_NOT_SUPPORTED, why, "MQTT-3.2.2-11"));
        }
        let aliased =
            publish.props.topic_alias().map(|alias| self.resolve_alias(alias, publish.topic)).transpose()?;
        let name = aliased.as_deref().unwrap_or(publish.topic);
        // A violation must end the backend's connection. On a link, it would fail other publishes.
        check_publish(&self.options.settings, publish, name, false)?;
        let is_granted =
            |topic: &str| self.options.grants.may_publish(self.options.settings.split_delay(topic).1);
        if self.in_closed_tenant(name).is_some_and(is_granted) {
            self.publishes.refuse(publish, Reason::UNSPECIFIED_ERROR);
            return Ok(());
        }
        let inbound = Inbound::parse(name, publish.props).filter(|inbound| is_granted(inbound.topic));
        let target = inbound.and_then(|inbound| Some((self.members.selected_id(inbound.tenant)?, inbound)));
        let Some((tenant, inbound)) = target else {
            self.counts.refused += 1;
            self.publishes.refuse(publish, Reason::NOT_AUTHORIZED);
            return Ok(());
        };
        self.counts.published += 1;
        let own = Publish { dup: false, topic: inbound.topic, props: inbound.props.as_props(), ..*publish };
        self.publishes.send(now, &mut self.links, tenant, own);
        Ok(())
    }

    /// Sends the PUBACKs that are known, in order.
    pub(super) fn acknowledge_publishes(&mut self) -> Result<(), Violation> {
        while let Some((packet_id, reason)) = self.publishes.next_ack() {
            // MQTT 3.x has no reason code. As for any client, a forbidden publish is acknowledged, and a failed one is not.
            if !self.backend.version().is_v5() && reason.is_error() && reason != Reason::NOT_AUTHORIZED {
                return Err(Violation::new(
                    Reason::UNSPECIFIED_ERROR,
                    "a tenant has not stored a publish",
                    "",
                ));
            }
            self.backend.respond(&Packet::PubAck(Ack { packet_id, reason, props: Props::EMPTY }))?;
        }
        Ok(())
    }

    fn permitted<'a>(&self, text: &'a str) -> Result<Filter<'a>, Reason> {
        if text.starts_with("$share/") {
            return Err(Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        topic::check_filter(text, &self.options.settings.topic_limits)
            .map_err(|_| Reason::TOPIC_FILTER_INVALID)?;
        if self.in_closed_tenant(text).is_some_and(|inner| self.options.grants.may_subscribe(inner)) {
            return Filter::parse(text).ok_or(Reason::NOT_AUTHORIZED);
        }
        let filter = Filter::parse(text).ok_or(Reason::NOT_AUTHORIZED)?;
        let wanted = Wanted::of(&self.options, &self.subscriptions);
        let is_served = |id| {
            self.members
                .tenant(id)
                .is_some_and(|tenant| tenant.accepts(wanted.service, wanted.grants, filter.inner))
        };
        let is_granted_in_all =
            filter.tenant == ALL_TENANTS && self.options.grants.may_subscribe(filter.inner);
        if is_granted_in_all || self.members.chosen_by(filter.tenant).into_iter().any(is_served) {
            Ok(filter)
        } else {
            Err(Reason::NOT_AUTHORIZED)
        }
    }

    fn subscribe(&mut self, now: Mono, packet: &Subscribe<'_>) {
        let mut ack = PendingSubAck {
            packet_id: packet.packet_id,
            codes: Vec::new(),
            awaited: BTreeSet::new(),
            due: now.after_millis(SUBACK_TIMEOUT_MS),
        };
        for (text, options) in packet.filters.iter() {
            let options = SubOptions { qos: options.qos.min(QoS::AtLeastOnce), ..options };
            let subscription = Subscription { options, id: packet.props.subscription_id() };
            let code = if ack.codes.len() >= self.options.settings.max_filters_per_subscribe as usize {
                Reason::QUOTA_EXCEEDED
            } else {
                self.subscribe_one(now, text, subscription, &mut ack)
            };
            ack.codes.push(code.0);
        }
        self.subacks.push(ack);
    }

    fn subscribe_one(
        &mut self,
        now: Mono,
        text: &str,
        subscription: Subscription,
        ack: &mut PendingSubAck,
    ) -> Reason {
        let filter = match self.permitted(text) {
            Ok(filter) => filter,
            Err(reason) => return reason,
        };
        if !self.subscriptions.insert(filter, subscription) {
            return Reason::QUOTA_EXCEEDED;
        }
        let wanted = Wanted::of(&self.options, &self.subscriptions);
        for tenant in self.members.chosen_by(filter.tenant) {
            if self.members.subscribe(now, &mut self.links, &wanted, tenant, filter.inner) {
                ack.awaited.insert(tenant);
            }
        }
        Reason(subscription.options.qos as u8)
    }

    /// Sends the SUBACKs whose tenants have all responded, or have had their time.
    pub(super) fn acknowledge_subscriptions(&mut self, now: Mono) -> Result<(), Violation> {
        for ack in Vec::from_iter(self.subacks.extract_if(.., |ack| ack.awaited.is_empty() || now >= ack.due))
        {
            self.is_delivering |= ack.codes.iter().any(|code| !Reason(*code).is_error());
            let packet = SubAck { packet_id: ack.packet_id, props: Props::EMPTY, codes: &ack.codes };
            self.backend.respond(&Packet::SubAck(packet))?;
        }
        Ok(())
    }

    fn unsubscribe(&mut self, packet: &Unsubscribe<'_>) -> Result<(), Violation> {
        let mut codes = Vec::new();
        for text in packet.filters.iter() {
            let Some(filter) = Filter::parse(text).filter(|filter| self.subscriptions.remove(*filter)) else {
                codes.push(Reason::NO_SUBSCRIPTION_EXISTED.0);
                continue;
            };
            let wanted = Wanted::of(&self.options, &self.subscriptions);
            for tenant in self.members.chosen_by(filter.tenant) {
                self.members.unsubscribe(&mut self.links, &wanted, tenant, filter.inner);
            }
            codes.push(Reason::SUCCESS.0);
        }
        self.backend.respond(&Packet::UnsubAck(SubAck {
            packet_id: packet.packet_id,
            props: Props::EMPTY,
            codes: &codes,
        }))
    }
}
