//! The liveness oracle: once faults end, every edge becomes ready and the store finishes its work, without new client traffic.
//! That sessions and groups then receive their backlogs is checked by the loss oracles, before anything else is published.
//!
//! The *janitor* is the one node that currently trims the log.

use crate::facts::Fact;
use crate::world::World;
use crate::world::event::Event;
use mast_core::sys::Drop;

/// The time that the cluster gets to recover after a fault, in µs.
pub(in crate::world) const RECOVERY: u64 = 12_000_000;
const CHECK_INTERVAL: u64 = 1_000_000;

impl World {
    /// Runs every second. Unless a fault was recent, every running edge must accept writes.
    pub(in crate::world) fn check_ready(&mut self) {
        self.schedule(self.now + CHECK_INTERVAL, Event::CheckReady);
        let now = self.now;
        let joint = self.joint();
        if now < joint.faults.over_at + RECOVERY {
            return;
        }
        let mut health = joint
            .edges
            .iter()
            .enumerate()
            .filter_map(|(node, edge)| Some((node, edge.as_ref()?.store()?.health())));
        if let Some((node, health)) = health.find(|(_, health)| !health.writable) {
            self.fail(
                "liveness",
                &format!("edge {node} is not ready: {}", health.reason.unwrap_or_default()),
            );
        }
    }

    /// Clients have been idle for a while, so the store must be too.
    pub(in crate::world) fn check_store_at_rest(&mut self) {
        let joint = self.joint();
        let stuck = joint.edges.iter().enumerate().find_map(|(node, edge)| {
            let Some((edge, store)) = edge.as_ref().and_then(|edge| Some((edge, edge.store()?))) else {
                return Some(format!("edge {node} has not started"));
            };
            // Lease renewals and periodic flushes go on.
            let busy = edge.pending_operations() > 8;
            (busy || store.health().full).then(|| {
                format!(
                    "edge {node} has {} operations pending: {:?}",
                    edge.pending_operations(),
                    store.health()
                )
            })
        });
        let outbox = Some(joint.outbox_entries()).filter(|entries| !entries.is_empty());
        if let Some(how) = stuck.or_else(|| outbox.map(|entries| format!("the outbox holds {entries:?}"))) {
            self.fail("liveness", &how);
        }
    }

    /// All sessions ended a while ago, so the janitor must have removed every message.
    pub(in crate::world) fn check_log_is_trimmed(&mut self) {
        let logged = self.joint().logged();
        if let Some(subject) = logged.first() {
            self.fail(
                "liveness",
                &format!("the log still holds {} messages, such as {subject}", logged.len()),
            );
        }
    }

    /// Marks what the run has reached, and releases the store.
    pub(in crate::world) fn finish_joint(&mut self) {
        let Some(joint) = &self.joint else { return };
        joint.script.clear();
        self.hash.number(joint.hash());
        let deliveries = || {
            self.facts.iter().filter_map(|(_, fact)| {
                if let Fact::Delivered(delivery) = fact { Some(delivery) } else { None }
            })
        };
        let queued = deliveries()
            .filter(|delivery| delivery.uid.is_some_and(|uid| joint.read_from_queues.contains(&uid)));
        self.marks.many("a message was delivered from an offline queue", queued.count() as u64);
        let successor = joint.knobs.recreated_tenant.map(|tenant| tenant + 1);
        let recreated =
            deliveries().filter(|delivery| Some(self.clients[delivery.client].spec.tenant) == successor);
        self.marks.many("a recreated tenant received a message", recreated.count() as u64);
        self.marks.many("a gap in the log was counted", self.drops[Drop::LogTrimmed as usize]);
    }
}
