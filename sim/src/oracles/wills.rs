//! Checks that a will is published exactly once after an unclean disconnect, and never after a clean one.
//!
//! Each tenant's observer, a well-behaved client, subscribes to `will/#`. When a connection (`link`) ends, its will
//! becomes required, forbidden or optional. Later facts can make it optional: the server may not have read the
//! DISCONNECT, or the client may have reconnected within the will delay. Duplicates are reported at once, and missing
//! or forbidden wills at the end of the run.

use super::{FinalState, Oracle};
use crate::facts::{AuthVerdict, End, Fact, Uid};
use crate::scenario::Role;
use crate::tracker::{DeliveryTracker, NOTICE_DELAY_US};
use mast_core::sys::Drop;
use std::collections::{BTreeMap, BTreeSet};

/// Whether a will must be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Required {
    /// Either outcome is allowed: the connection was never accepted, is still open, or ended in an unknown way.
    Maybe,
    /// Its connection ended uncleanly.
    Yes,
    /// Its connection ended cleanly.
    No,
}

/// What is known about the will of one connection.
#[derive(Debug)]
struct Will {
    client: usize,
    /// When its CONNECT was sent, µs.
    sent_at: u64,
    /// When its connection ended, µs.
    ended_at: u64,
    required: Required,
    /// The broker handled the close at an unknown later time, because earlier packets had to wait.
    close_was_delayed: bool,
    /// How often the observer received the will.
    deliveries: u32,
    /// The will arrived after a clean disconnect. This is reported only at rest, because a later fact may show that the
    /// broker had not read the DISCONNECT.
    after_clean_end: bool,
}

/// Compares the wills that observers receive with the way each connection ended.
#[derive(Debug, Default)]
pub struct Wills {
    /// By publication.
    wills: BTreeMap<Uid, Will>,
    /// The will of each connection.
    of_link: BTreeMap<usize, Uid>,
    /// Connections that the server closes, because authentication failed or the client's next connection took over.
    ended_by_server: BTreeSet<usize>,
}

impl Oracle for Wills {
    fn name(&self) -> &'static str {
        "wills"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::ConnectSent { client, link, will: Some(uid), .. } => {
                self.client_reconnects(*client, tracker);
                self.wills.insert(
                    *uid,
                    Will {
                        client: *client,
                        sent_at: tracker.now,
                        ended_at: 0,
                        required: Required::Maybe,
                        close_was_delayed: false,
                        deliveries: 0,
                        after_clean_end: false,
                    },
                );
                self.of_link.insert(*link, *uid);
                Ok(())
            }
            Fact::Ended { link, end, was_online, .. } => {
                self.ended(*link, *end, *was_online, tracker.now);
                Ok(())
            }
            Fact::Delivered(d)
                if tracker.clients[d.client].role == Role::Observer && !d.retain && !d.repeated =>
            {
                self.will_delivered(d.uid, d.qos, tracker)
            }
            // The server does not read a DISCONNECT that follows a failed authentication.
            Fact::AuthDecided { link, verdict: AuthVerdict::Refuse(_) | AuthVerdict::Silence, .. } => {
                self.ended_by_server.insert(*link);
                self.may_be_unread(*link);
                Ok(())
            }
            // The client's next connection took over before the server had read all of this one. The DISCONNECT may be
            // among the unread bytes.
            Fact::Overtaken { link, .. } => {
                self.ended_by_server.insert(*link);
                self.may_be_unread(*link);
                Ok(())
            }
            // The server accepted the CONNECT of an older, abandoned connection late. That takes the session over from
            // the current connection.
            Fact::LateConnect { client, .. } => {
                if let Some(link) = tracker.sessions[*client].link {
                    self.ended_by_server.insert(link);
                }
                Ok(())
            }
            // The connection has ended, but the server handles that only after earlier packets that wait for a rate
            // limit or the store. In a cluster, the client may reconnect to another node before then.
            Fact::EndWaits { link, .. } => {
                if let Some(will) = self.of_link.get(link).and_then(|uid| self.wills.get_mut(uid)) {
                    will.close_was_delayed = true;
                }
                if tracker.clustered {
                    self.may_be_unread(*link);
                }
                Ok(())
            }
            // A client that reconnects, or tries to, before the will delay ends may cancel its will.
            Fact::ConnectSent { client, .. } => {
                self.client_reconnects(*client, tracker);
                Ok(())
            }
            // These facts do not affect a will. For the server's DISCONNECT (`Goodbye`) and a client's invalid AUTH
            // exchange (`AuthSpoiled`), `Ended` records how the connection ends. `Calm` and `AllGone` only mark phases
            // of the run.
            Fact::Delivered(_)
            | Fact::Connected { .. }
            | Fact::Refused { .. }
            | Fact::Goodbye { .. }
            | Fact::SubscribeSent { .. }
            | Fact::Subscribed { .. }
            | Fact::UnsubscribeSent { .. }
            | Fact::Unsubscribed { .. }
            | Fact::PublishSent { .. }
            | Fact::PublishAcked { .. }
            | Fact::PublishDone { .. }
            | Fact::PublishForgotten { .. }
            | Fact::Crashed { .. }
            | Fact::AuthDecided { verdict: AuthVerdict::Accept | AuthVerdict::Continue, .. }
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
        // Observers are offline only briefly. But if their node stalled and then died, their offline queues may overflow.
        let queues_overflowed =
            tracker.clustered && tracker.crashes > 0 && rest.drops[Drop::OfflineLimit as usize] > 0;
        for (uid, will) in &self.wills {
            if will.after_clean_end {
                return Err(format!(
                    "will {uid} of client {} was published after a clean disconnect",
                    will.client
                ));
            }
            let publication = &tracker.publications[*uid as usize];
            // A required will must reach the observer only if it has QoS 1 or 2, the observer had subscribed, and no
            // fault, limit or authorization rule can have lost it.
            let delivery_guaranteed = publication.qos > 0
                && is_watched(publication.tenant, will.sent_at, tracker)
                && !tracker.store_failed
                && !tracker.crash_may_lose_data
                // A client that is moved to another node and reconnects has no will published, even if its connection broke.
                && !tracker.moves_clients
                && !queues_overflowed
                && rest.trimmed_for(publication.tenant, "observer", tracker) == 0
                && !tracker.permissions.is_restricted(&publication.topic);
            if will.required == Required::Yes && will.deliveries == 0 && delivery_guaranteed {
                return Err(format!("will {uid} of client {} was never delivered", will.client));
            }
        }
        Ok(())
    }
}

/// Whether the tenant's observer subscribed to wills before `since`.
fn is_watched(tenant: u8, since: u64, tracker: &DeliveryTracker) -> bool {
    tracker.clients.iter().zip(&tracker.sessions).any(|(spec, session)| {
        spec.role == Role::Observer
            && spec.tenant == tenant
            && !session.subscriptions_unknown
            && session.subs.get("will/#").is_some_and(|s| s.since.is_some_and(|at| at < since))
    })
}

impl Wills {
    /// Makes the client's wills optional if their delay may not have ended yet.
    fn client_reconnects(&mut self, client: usize, tracker: &DeliveryTracker) {
        // A node that restores the session from its record does not count the time by which the clock was set back.
        let back = if tracker.crashes > 0 { tracker.clock_back } else { 0 };
        for (uid, will) in &mut self.wills {
            let delay = u64::from(tracker.publications[*uid as usize].delay_secs) * 1_000_000;
            let early = delay > 0
                && (will.close_was_delayed || tracker.now < will.ended_at + delay + NOTICE_DELAY_US + back);
            if will.client == client && will.required == Required::Yes && early {
                will.required = Required::Maybe;
            }
        }
    }

    /// Allows a connection's will, because the server may not have read its DISCONNECT.
    fn may_be_unread(&mut self, link: usize) {
        let will = self.of_link.get(&link).and_then(|uid| self.wills.get_mut(uid));
        if let Some(will) = will.filter(|w| w.required == Required::No) {
            (will.required, will.after_clean_end) = (Required::Maybe, false);
        }
    }

    /// Decides from the way a connection ended whether its will is required. `was_online` means that the client had
    /// received a successful CONNACK.
    fn ended(&mut self, link: usize, end: End, was_online: bool, now: u64) {
        let Some(will) = self.of_link.get(&link).and_then(|uid| self.wills.get_mut(uid)) else { return };
        if !was_online {
            return;
        }
        will.ended_at = now;
        will.required = match end {
            End::WithWill | End::Cut => Required::Yes,
            // The DISCONNECT counts only if the server was not already closing the connection.
            End::Clean if !self.ended_by_server.contains(&link) => Required::No,
            // The server may never notice a vanished client, or the client may return within the will delay. In a crash, the
            // client may have been in the middle of disconnecting.
            End::Clean | End::Vanished | End::Abandoned | End::ByServer | End::Crash => Required::Maybe,
        };
    }

    /// Counts a delivery to an observer if it is a will. A will may repeat only after a fault or a move between nodes,
    /// and at QoS 2 only after a crash that loses acknowledged data.
    fn will_delivered(&mut self, uid: Option<Uid>, qos: u8, tracker: &DeliveryTracker) -> Result<(), String> {
        let Some((uid, will)) = uid.and_then(|uid| self.wills.get_mut(&uid).map(|w| (uid, w))) else {
            return Ok(());
        };
        will.deliveries += 1;
        // An observer that is moved to another node may not have acknowledged the will, and then receives it again.
        let undisturbed = tracker.crashes == 0 && !tracker.store_failed && !tracker.moves_clients;
        will.after_clean_end |= will.required == Required::No && undisturbed;
        let lost_what_was_acked = tracker.crash_may_lose_data && tracker.crashes > 0;
        if will.deliveries > 1 && (qos == 2 || undisturbed) && !lost_what_was_acked {
            return Err(format!(
                "will {uid} of client {} was delivered {} times",
                will.client, will.deliveries
            ));
        }
        Ok(())
    }
}
