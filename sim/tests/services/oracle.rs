//! What a service guarantees. Each payload starts with its message's number, so the oracle needs nothing from the relay.

use mast_core::codec::{Publish, Reason};
use mast_core::ids::TenantId;
use std::collections::{BTreeMap, BTreeSet};

pub struct Sent {
    /// For a backend's publish, `None` means that it is forbidden.
    pub tenant: Option<TenantId>,
    /// As the tenant sees them.
    pub topic: String,
    pub response_topic: Option<String>,
    pub padding: usize,
}

#[derive(Default)]
pub struct Oracle {
    /// The tenant that each name stands for now.
    pub selected: BTreeMap<String, TenantId>,
    sent: Vec<Sent>,
    /// The messages that a backend has acknowledged.
    acknowledged: BTreeSet<usize>,
    /// The messages that a device has received.
    arrived: BTreeSet<usize>,
    /// The publishes whose PUBACK reported success.
    confirmed: BTreeSet<usize>,
}

fn is_durable(sent: &Sent) -> bool {
    sent.topic.starts_with("tele/")
}

impl Oracle {
    /// Returns the message's number and payload.
    pub fn send(&mut self, sent: Sent) -> (usize, Vec<u8>) {
        let number = self.sent.len();
        let payload = [&(number as u64).to_be_bytes()[..], &vec![7; sent.padding]].concat();
        self.sent.push(sent);
        (number, payload)
    }

    fn find(&self, publish: &Publish<'_>) -> (usize, &Sent) {
        let (number, padding) = publish.payload.split_first_chunk::<8>().expect("a numbered payload");
        let number = u64::from_be_bytes(*number) as usize;
        let sent = self.sent.get(number).expect("a message that was sent");
        assert_eq!(padding.len(), sent.padding, "message {number} has another payload");
        (number, sent)
    }

    /// Checks a delivery to a backend that has `seen` these messages, and returns its number.
    pub fn delivered(&self, publish: &Publish<'_>, seen: &BTreeSet<usize>) -> usize {
        let (number, sent) = self.find(publish);
        let (name, topic) = publish.topic.split_once('/').expect("a tenant's name");
        assert!(
            sent.tenant.is_some() && self.selected.get(name) == sent.tenant.as_ref(),
            "message {number} has crossed tenants"
        );
        assert_eq!(topic, sent.topic);
        assert!(is_durable(sent) || topic.starts_with("live/"), "{topic} is outside the grants");
        let response_topic = sent.response_topic.as_ref().map(|own| format!("{name}/{own}"));
        assert!(publish.props.response_topic().is_none_or(|given| Some(given) == response_topic.as_deref()));
        for (earlier, other) in self.sent[..number].iter().enumerate() {
            let precedes = is_durable(sent) && other.tenant == sent.tenant && other.topic == sent.topic;
            let is_done = seen.contains(&earlier) || self.acknowledged.contains(&earlier);
            assert!(!precedes || is_done, "message {number} has overtaken {earlier}");
        }
        number
    }

    pub fn acknowledge(&mut self, number: usize) {
        self.acknowledged.insert(number);
    }

    /// Checks a message that a tenant's device has received.
    pub fn arrived(&mut self, tenant: TenantId, publish: &Publish<'_>) {
        let (number, sent) = self.find(publish);
        assert_eq!(sent.tenant, Some(tenant), "message {number} has crossed tenants");
        assert_eq!(publish.topic, sent.topic);
        assert_eq!(publish.props.response_topic(), sent.response_topic.as_deref());
        assert!(self.arrived.insert(number), "message {number} has arrived twice");
    }

    /// Checks the PUBACK of a backend's publish. MQTT 3.x has no `reason`.
    pub fn answered(&mut self, number: usize, reason: Option<Reason>) {
        let is_forbidden = self.sent[number].tenant.is_none();
        assert!(
            reason.is_none_or(|reason| (reason == Reason::NOT_AUTHORIZED) == is_forbidden),
            "{number}: {reason:?}"
        );
        if !is_forbidden && reason.is_none_or(|reason| !reason.is_error()) {
            self.confirmed.insert(number);
        }
    }

    /// Checks that nothing is lost, and returns how many messages were acknowledged in each direction.
    pub fn finish(&self) -> [usize; 2] {
        assert_eq!(self.confirmed.difference(&self.arrived).next(), None, "an acknowledged publish is lost");
        for (number, sent) in self.sent.iter().enumerate().filter(|(_, sent)| is_durable(sent)) {
            let is_owed = self.selected.values().any(|tenant| sent.tenant == Some(*tenant));
            assert!(!is_owed || self.acknowledged.contains(&number), "message {number} is lost");
        }
        [self.acknowledged.len(), self.confirmed.len()]
    }
}
