//! Passes a backend's publishes to its tenants, and returns their PUBACKs in the backend's order [MQTT-4.6.0-2].
//!
//! Each tenant has a link for publishing only, because on one connection publishes and subscription changes wait for each other.

use super::links::{LinkId, Links, Role};
use crate::codec::{Packet, Publish, Reason};
use crate::ids::TenantId;
use crate::message::QoS;
use crate::time::Mono;
use alloc::collections::{BTreeMap, VecDeque};

/// The backend's Receive Maximum.
pub(super) const MAX_UNACKNOWLEDGED: u16 = 256;
/// A tenant that leaves a publish unanswered for this long loses its link, because the others' PUBACKs wait for it.
const PUBACK_TIMEOUT_MS: u64 = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Awaited { link: LinkId, due: Mono },
    Known(Reason),
}

#[derive(Debug)]
struct Pending {
    /// The backend's. The link uses it too.
    packet_id: u16,
    outcome: Outcome,
}

impl Pending {
    fn awaits(&self, wanted: LinkId) -> bool {
        matches!(self.outcome, Outcome::Awaited { link, .. } if link == wanted)
    }
}

#[derive(Debug, Default)]
pub(super) struct Publishes {
    links: BTreeMap<TenantId, LinkId>,
    pending: VecDeque<Pending>,
}

impl Publishes {
    pub fn is_full(&self) -> bool {
        self.pending.len() >= usize::from(MAX_UNACKNOWLEDGED)
    }

    pub fn link_of(&self, tenant: TenantId) -> Option<LinkId> {
        self.links.get(&tenant).copied()
    }

    /// `publish` has the tenant's own topics.
    pub fn send(&mut self, now: Mono, links: &mut Links, tenant: TenantId, publish: Publish<'_>) {
        let link = *self.links.entry(tenant).or_insert_with(|| links.open(tenant, Role::Publisher, &[]));
        links.send(link, &Packet::Publish(publish));
        if publish.qos != QoS::AtMostOnce {
            let outcome = Outcome::Awaited { link, due: now.after_millis(PUBACK_TIMEOUT_MS) };
            self.pending.push_back(Pending { packet_id: publish.packet_id, outcome });
        }
    }

    pub fn refuse(&mut self, publish: &Publish<'_>, reason: Reason) {
        if publish.qos != QoS::AtMostOnce {
            let outcome = Outcome::Known(reason);
            self.pending.push_back(Pending { packet_id: publish.packet_id, outcome });
        }
    }

    pub fn acknowledged(&mut self, link: LinkId, packet_id: u16, reason: Reason) {
        let is_answered = |pending: &&mut Pending| pending.packet_id == packet_id && pending.awaits(link);
        if let Some(pending) = self.pending.iter_mut().find(is_answered) {
            pending.outcome = Outcome::Known(reason);
        }
    }

    /// Reports that a tenant's link has been closed. Its unanswered publishes may or may not be stored.
    pub fn closed(&mut self, tenant: TenantId) {
        let Some(link) = self.links.remove(&tenant) else { return };
        for pending in self.pending.iter_mut().filter(|pending| pending.awaits(link)) {
            pending.outcome = Outcome::Known(Reason::UNSPECIFIED_ERROR);
        }
    }

    /// The packet ID and reason code of the next PUBACK.
    pub fn next_ack(&mut self) -> Option<(u16, Reason)> {
        let Pending { packet_id, outcome: Outcome::Known(reason) } = *self.pending.front()? else {
            return None;
        };
        self.pending.pop_front();
        Some((packet_id, reason))
    }

    /// The link that has kept the next PUBACK waiting for too long.
    pub fn overdue(&self, now: Mono) -> Option<LinkId> {
        match self.pending.front()?.outcome {
            Outcome::Awaited { link, due } => (now >= due).then_some(link),
            Outcome::Known(_) => None,
        }
    }
}
