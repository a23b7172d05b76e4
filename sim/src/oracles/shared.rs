//! Checks shared subscriptions. Each message goes to exactly one member. A QoS 1 message may repeat only after a member left
//! or a node died. A persistent member's QoS 2 message never repeats. No message is lost while a member's
//! session exists.
//!
//! A group is identified by its tenant and its full `$share/name/filter`. Its members are the clients with the role
//! `Worker`, which subscribe to nothing else. Each delivery is recorded under its group and checked for duplicates. At
//! the end of the run, every message that the group had to deliver must have a recorded receiver.

use super::loss::{OVERHEAD, is_excused, use_up};
use super::removals::Removals;
use super::{FinalState, Oracle};
use crate::facts::{AuthVerdict, Delivery, Fact, Uid};
use crate::interventions::backlogs::group_of;
use crate::scenario::Role;
use crate::session_facts::AbandonedOwner;
use crate::tracker::{DeliveryTracker, Known, SessionFacts, SubFacts};
use mast_core::declared::{OrderKey, is_anchor};
use mast_core::sys::Drop;
use std::collections::{BTreeMap, BTreeSet};

/// The deliveries of one message to one group.
#[derive(Debug, Default)]
struct Receivers {
    /// The receiving client of each delivery.
    members: Vec<usize>,
    /// The number of deliveries at QoS 2 without the DUP flag.
    qos2: u32,
    /// The client and session incarnation of each delivery at QoS 2, except the resends to the same client.
    started_by: Vec<(usize, u32)>,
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

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::Delivered(delivery) => self.delivered(delivery, tracker),
            Fact::Ended { client, .. }
            | Fact::UnsubscribeSent { client, .. }
            | Fact::Connected { client, .. } => {
                self.membership_changed(*client, tracker);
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
            // These facts need no handling here. They include the server's DISCONNECT (`Goodbye`), a connection that
            // the server has not read to its end (`Overtaken`, `EndWaits`) and a client's invalid AUTH exchange
            // (`AuthSpoiled`), because `Ended` records the disconnect itself. `Calm` (faults stop) and `AllGone` (all
            // clients have left) only mark phases of the run.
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

    fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
        for (client, session) in tracker.sessions.iter().enumerate() {
            // Only a member whose session certainly exists, with known subscriptions, obliges its group to deliver.
            if tracker.clients[client].role != Role::Worker
                || session.alive != Known::Yes
                || session.subscriptions_unknown
            {
                continue;
            }
            // Skip a subscription with an unacknowledged SUBSCRIBE or UNSUBSCRIBE (`unsure`), which may not exist, and
            // one granted at QoS 0, which may lose messages.
            for sub in session.subs.values().filter(|s| s.shared() && !s.unsure && s.granted > 0) {
                // A declared group keeps its backlog until a member other than its anchor receives it.
                let can_receive = |(other, facts): (usize, &SessionFacts)| {
                    !is_anchor(&tracker.clients[other].name) && facts.subs.contains_key(&sub.spec.filter)
                };
                // A member that lacks permission for a part of the filter receives nothing.
                let name = &tracker.clients[client].name;
                let is_permitted =
                    tracker.permissions.may_join(name, sub.inner(), 0, tracker.now) == Known::Yes;
                if is_permitted && tracker.sessions.iter().enumerate().any(can_receive) {
                    self.check_nothing_lost(client, sub, tracker, rest)?;
                }
            }
        }
        Ok(())
    }
}

impl SharedGroups {
    /// Records the time at which a member connected, disconnected or unsubscribed.
    fn membership_changed(&mut self, client: usize, tracker: &DeliveryTracker) {
        let spec = &tracker.clients[client];
        if spec.role == Role::Worker {
            // A worker subscribes to a single shared filter.
            for filter in tracker.worker_filters(client) {
                self.membership_changed_at.insert((spec.tenant, filter), tracker.now);
            }
        }
    }

    /// Records a delivery to a group member, and checks that it is not an unexplained duplicate.
    fn delivered(&mut self, delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
        let spec = &tracker.clients[delivery.client];
        // `repeated` marks a QoS 2 resend that the client recognizes by its packet ID and hides from its application,
        // so it is not a delivery. `dup`, used below, is only the DUP flag, which any resend has.
        let Some(uid) = delivery.uid.filter(|_| spec.role == Role::Worker && !delivery.repeated) else {
            return Ok(());
        };
        let filters = tracker.worker_filters(delivery.client);
        let [filter] = filters.as_slice() else { return Ok(()) };
        let key = (spec.tenant, filter.clone());
        let changed_at = self.membership_changed_at.get(&key).copied().unwrap_or(0);
        let publication = &tracker.publications[uid as usize];
        let receivers = self.receivers.entry((key.0, key.1, uid)).or_default();
        receivers.members.push(delivery.client);
        // Do not count QoS 2 resends. A client forgets its packet IDs when it sends a Clean Start CONNECT. If that
        // CONNECT is refused, the server keeps the session and resends later, and the client cannot recognize the
        // resend: it has `dup` but not `repeated`.
        receivers.qos2 += u32::from(delivery.qos == 2 && !delivery.dup);
        let copies = 1 + tracker.interventions.backlogs.repeats(filter, publication);
        // After a crash, even the first PUBLISH that a member gets can have the DUP flag.
        let is_resend =
            delivery.dup && receivers.started_by.iter().any(|(member, _)| *member == delivery.client);
        if delivery.qos == 2 && !is_resend {
            let is_still_member = |&&(member, incarnation): &&(usize, u32)| {
                tracker.sessions[member].incarnation == incarnation
                    && tracker.is_exactly_once_member(member, filter)
            };
            let earlier = receivers.started_by.iter().filter(is_still_member).count();
            if earlier >= copies as usize && !publication.doubtful {
                return Err(format!(
                    "QoS 2 {uid} of a persistent member went to {:?} of {filter}",
                    receivers.members
                ));
            }
            receivers.started_by.push((delivery.client, tracker.sessions[delivery.client].incarnation));
        }
        let sent = publication.sent_at.unwrap_or(0);
        let failed_auth = self.failed_auth.iter().any(|other| {
            tracker.clients[*other].tenant == spec.tenant && tracker.worker_filters(*other).contains(filter)
        });
        // A failure of the authorization service can disconnect a receiver before it notices, too.
        let mut links = receivers.members.iter().filter_map(|member| tracker.sessions[*member].link);
        let failed_service = links.any(|link| tracker.interventions.service.has_failed(link));
        // So can a CONNECT that the receiver has abandoned, if another node accepts it late.
        let is_contested = |member: &usize| tracker.sessions[*member].abandoned_owner == AbandonedOwner::Now;
        let may_be_taken_over = receivers.members.iter().any(is_contested);
        // The group may have a new leader, which does not know of the progress that the store failed to save.
        let leader_may_change = tracker.clustered && tracker.is_near_store_failure(sent);
        // A second delivery is an error only if nothing can have caused it: no membership change or crash since the
        // message was sent, and no resend by the publisher. Scenarios that move clients between nodes are exempt,
        // because a moved member notices its disconnect late.
        // An ordered group disconnects a member that stalls, which may notice that only later.
        let policy = filter.split('/').nth(1).and_then(crate::scenario::declared::policy_of);
        let may_time_out =
            policy.is_some_and(|policy| policy.single_active || policy.order != OrderKey::None);
        let undisturbed = !failed_auth
            && !failed_service
            && !may_be_taken_over
            && !may_time_out
            && !tracker.moves_clients
            && !leader_may_change
            && changed_at < sent
            && tracker.crashed_at.iter().all(|at| *at < sent)
            && publication.sends <= 1;
        if receivers.members.len() > copies as usize && undisturbed {
            return Err(format!("{uid} went to {:?} of {filter} without a cause", receivers.members));
        }
        // If the end of a session could not be stored, the session is loaded again and its group restarts from the
        // beginning.
        let may_restart = tracker.clustered && tracker.store_failed;
        let no_crash_or_restart = tracker.crashes == 0 && !may_restart;
        // Without a crash, QoS 2 must not repeat even if its receiver has left the group. The exception is a `doubtful`
        // publication: its publisher resent it in what may be a different session, where the broker treats it as a new message.
        if receivers.qos2 > copies && publication.qos == 2 && !publication.doubtful && no_crash_or_restart {
            return Err(format!("QoS 2 {uid} went to {:?} of {filter}", receivers.members));
        }
        Ok(())
    }

    /// Checks that some member received each message that a group with a live member must deliver.
    fn check_nothing_lost(
        &self,
        client: usize,
        sub: &SubFacts,
        tracker: &DeliveryTracker,
        rest: &FinalState,
    ) -> Result<(), String> {
        let tenant = tracker.clients[client].tenant;
        // The number of messages that the group may have lost to a storage limit. The filter's second level is the
        // ShareName.
        let mut trim_allowance =
            rest.trimmed_for(tenant, sub.spec.filter.split('/').nth(1).unwrap_or_default(), tracker);
        let mut names = vec!["", sub.spec.filter.split('/').nth(1).unwrap_or_default()];
        // A limit can also delete a message that is in flight to a member. It is then counted for that member.
        for (member, spec) in tracker.clients.iter().enumerate() {
            if spec.tenant == tenant && tracker.worker_filters(member).contains(&sub.spec.filter) {
                names.push(&spec.name);
                trim_allowance += rest.counted_for(tenant, &spec.name, tracker);
            }
        }
        let mut expired = rest.dropped_for(Drop::Expired, tenant, names.iter().copied());
        let mut removals = Removals::new(rest, tenant, group_of(&sub.spec.filter), &names);
        for publication in &tracker.publications {
            let Some(sent) = publication.sent_at else { continue };
            // Skip messages that the group need not deliver or that cannot be traced: those of another tenant, at QoS
            // 0, with an empty payload and hence no UID (`clear`), not matching, sent before the SUBACK (`since`), not
            // guaranteed to any receiver (`is_excused`), or on a topic that authorization rules may deny.
            if publication.tenant != tenant
                || publication.qos == 0
                || publication.clear
                || !sub.matches(&publication.topic)
                || sub.since.is_none_or(|since| since >= sent)
                || is_excused(publication, tracker)
                || tracker.permissions.is_restricted(&publication.topic)
            {
                continue;
            }
            // A message is dropped if it exceeds the chosen member's Maximum Packet Size.
            let size = publication.topic.len() + publication.size + OVERHEAD;
            if tracker.clients.iter().any(|c| c.max_packet > 0 && size > c.max_packet as usize) {
                continue;
            }
            let key = (tenant, sub.spec.filter.clone(), publication.uid);
            // A QoS 2 message may be lost if a member's session may have ended after its delivery had begun
            // (`may_hold_begun`), because it must not be sent to another member [MQTT-4.8.2-5].
            // It must then be counted, unless the node that knew of it has failed or lost the session.
            if !self.receivers.contains_key(&key) {
                let may_be_uncounted = tracker.crashes > 0 || tracker.clustered && tracker.store_failed;
                let may_be_abandoned = tracker.may_hold_begun(&sub.spec.filter, tenant, publication);
                if publication.expiry_secs > 0 && use_up(&mut expired)
                    || may_be_abandoned && may_be_uncounted
                    || removals.explain(publication, may_be_abandoned, tracker)
                    || use_up(&mut trim_allowance)
                {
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
