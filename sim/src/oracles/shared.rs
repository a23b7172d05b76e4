//! Checks shared subscriptions. Each message goes to exactly one member. A QoS 1 message may repeat only after a member left
//! or a node died. No message is lost while a member's session exists.

use super::loss::{OVERHEAD, is_excused};
use super::{FinalState, Oracle};
use crate::facts::{AuthVerdict, Delivery, Fact, Uid};
use crate::ledger::{DeliveryTracker, Known, SubFacts};
use crate::scenario::Role;
use std::collections::{BTreeMap, BTreeSet};

/// The members that received a message, and the number of its first QoS 2 deliveries.
#[derive(Debug, Default)]
struct Receivers {
    members: Vec<usize>,
    qos2: u32,
}

/// Tracks which members of each group received each message. Only clients with the role `Worker` count.
#[derive(Debug, Default)]
pub struct SharedGroups {
    /// By tenant, full filter and publication.
    receivers: BTreeMap<(u8, String, Uid), Receivers>,
    /// When a member last connected, disconnected or unsubscribed, by tenant and full filter.
    membership_changed_at: BTreeMap<(u8, String), u64>,
    /// Members whose re-authentication failed and that have not reconnected yet.
    failed_auth: BTreeSet<usize>,
}

impl Oracle for SharedGroups {
    fn name(&self) -> &'static str {
        "shared groups"
    }

    fn take(&mut self, fact: &Fact, ledger: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::Delivered(delivery) => self.delivered(delivery, ledger),
            Fact::Ended { client, .. }
            | Fact::UnsubscribeSent { client, .. }
            | Fact::Connected { client, .. } => {
                self.membership_changed(*client, ledger);
                Ok(())
            }
            // The server will disconnect this member, but the client may learn that only after the redelivery.
            Fact::AuthDecided { client, verdict: AuthVerdict::Refuse(_) | AuthVerdict::Silence, .. } => {
                self.failed_auth.insert(*client);
                Ok(())
            }
            Fact::ConnectSent { client, .. } => {
                self.failed_auth.remove(client);
                Ok(())
            }
            Fact::Refused { .. }
            | Fact::Goodbye { .. }
            | Fact::SubscribeSent { .. }
            | Fact::Subscribed { .. }
            | Fact::Unsubscribed { .. }
            | Fact::PublishSent { .. }
            | Fact::PublishAcked { .. }
            | Fact::PublishDone { .. }
            | Fact::PublishForgotten { .. }
            | Fact::Crashed { .. }
            | Fact::LateConnect { .. }
            | Fact::Overtaken { .. }
            | Fact::EndWaits { .. }
            | Fact::AuthDecided { .. }
            | Fact::AuthSpoiled { .. }
            | Fact::AuthContinued { .. }
            | Fact::Reauthenticated { .. }
            | Fact::ClockSet { .. }
            | Fact::Restarted
            | Fact::Calm
            | Fact::AllGone => Ok(()),
        }
    }

    fn at_rest(&mut self, ledger: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
        for (client, session) in ledger.sessions.iter().enumerate() {
            if ledger.clients[client].role != Role::Worker
                || session.alive != Known::Yes
                || session.subscriptions_unknown
            {
                continue;
            }
            for sub in session.subs.values().filter(|s| s.shared() && !s.unsure && s.granted > 0) {
                self.check_nothing_lost(client, sub, ledger, rest)?;
            }
        }
        Ok(())
    }
}

impl SharedGroups {
    fn membership_changed(&mut self, client: usize, ledger: &DeliveryTracker) {
        let spec = &ledger.clients[client];
        if spec.role == Role::Worker {
            // A worker subscribes to a single shared filter.
            for filter in ledger.worker_filters(client) {
                self.membership_changed_at.insert((spec.tenant, filter), ledger.now);
            }
        }
    }

    fn delivered(&mut self, delivery: &Delivery, ledger: &DeliveryTracker) -> Result<(), String> {
        let spec = &ledger.clients[delivery.client];
        let Some(uid) = delivery.uid.filter(|_| spec.role == Role::Worker && !delivery.repeated) else {
            return Ok(());
        };
        let filters = ledger.worker_filters(delivery.client);
        let [filter] = filters.as_slice() else { return Ok(()) };
        let key = (spec.tenant, filter.clone());
        let changed_at = self.membership_changed_at.get(&key).copied().unwrap_or(0);
        let publication = &ledger.publications[uid as usize];
        let receivers = self.receivers.entry((key.0, key.1, uid)).or_default();
        receivers.members.push(delivery.client);
        // Resends are not counted. A client that discarded its state for a clean CONNECT that was refused would take one as
        // new.
        receivers.qos2 += u32::from(delivery.qos == 2 && !delivery.dup);
        let sent = publication.sent_at.unwrap_or(0);
        let failed_auth = self.failed_auth.iter().any(|other| {
            ledger.clients[*other].tenant == spec.tenant && ledger.worker_filters(*other).contains(filter)
        });
        // The group may have a new leader, which does not know of the progress that the store failed to save.
        let leader_may_change = ledger.clustered && ledger.is_near_store_failure(sent);
        // A member that is moved to another node learns of that late.
        let undisturbed = !failed_auth
            && !ledger.moves_clients
            && !leader_may_change
            && changed_at < sent
            && ledger.crashed_at.iter().all(|at| *at < sent)
            && publication.sends <= 1;
        if receivers.members.len() > 1 && undisturbed {
            return Err(format!("{uid} went to {:?} of {filter} without a cause", receivers.members));
        }
        // If the end of a session could not be stored, the session is loaded again and its group restarts from the
        // beginning.
        let may_restart = ledger.clustered && ledger.store_failed;
        let settled = ledger.crashes == 0 && !may_restart;
        if receivers.qos2 > 1 && publication.qos == 2 && !publication.doubtful && settled {
            return Err(format!("QoS 2 {uid} went to {:?} of {filter}", receivers.members));
        }
        Ok(())
    }

    /// Checks that some member received each message that a group with a live member must deliver.
    fn check_nothing_lost(
        &self,
        client: usize,
        sub: &SubFacts,
        ledger: &DeliveryTracker,
        rest: &FinalState,
    ) -> Result<(), String> {
        let tenant = ledger.clients[client].tenant;
        let mut trimmed =
            rest.trimmed_for(tenant, sub.spec.filter.split('/').nth(1).unwrap_or_default(), ledger);
        for publication in &ledger.publications {
            let Some(sent) = publication.sent_at else { continue };
            if publication.tenant != tenant
                || publication.qos == 0
                || publication.clear
                || !sub.matches(&publication.topic)
                || sub.since.is_none_or(|since| since >= sent)
                || is_excused(publication, ledger)
                || ledger.rights.is_restricted(&publication.topic)
            {
                continue;
            }
            // A message is dropped if it exceeds the chosen member's Maximum Packet Size.
            let size = publication.topic.len() + publication.size + OVERHEAD;
            if ledger.clients.iter().any(|c| c.max_packet > 0 && size > c.max_packet as usize) {
                continue;
            }
            let key = (tenant, sub.spec.filter.clone(), publication.uid);
            if !self.receivers.contains_key(&key)
                && !ledger.may_hold_begun(&sub.spec.filter, tenant, publication)
            {
                if trimmed > 0 {
                    trimmed -= 1;
                    continue;
                }
                return Err(format!(
                    "{} lost {publication:?}, though the session of client {client} exists",
                    sub.spec.filter
                ));
            }
        }
        Ok(())
    }
}
