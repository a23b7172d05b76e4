//! The delivery tracker. It derives the state of publications and sessions from the recorded facts, for the oracles to check
//! against. It claims only what a client can know for certain; an outcome that no client saw is [`Known::Maybe`].
//!
//! Clients cannot see inside the broker. After a lost CONNACK, a crash that loses data or a disconnect close to the
//! session's expiry, a session may or may not exist. If the client resumes such a session, its subscriptions are
//! unknown too. A subscription is `unsure` from a SUBSCRIBE or UNSUBSCRIBE until the response, and requires the
//! delivery only of messages sent after its `since` time. The oracles skip whatever is uncertain.

pub use crate::session_facts::{Known, Received, SessionFacts};
pub use crate::subscription::{SubFacts, inner};

use crate::facts::{AuthVerdict, Delivery, End, Fact, Publication};
use crate::interventions::Interventions;
use crate::permissions::AccessModel;
use crate::scenario::{ClientSpec, FilterSpec};
use crate::session_facts::AbandonedOwner;
use crate::subscription::is_shared;
use mast_core::settings::{OfflineLimits, Settings};

/// A session with a shorter expiry interval may expire before its client notices the disconnect.
const SHORT_EXPIRY_SECS: u32 = 1_000;
/// The time that the server may need to notice a client's action, in µs.
pub const NOTICE_DELAY_US: u64 = 3_000_000;
/// How long a cluster node's death or a store failure may affect the clients of other nodes.
const RECOVERY_US: u64 = 10_000_000;

/// What is known about all publications, sessions and faults of a run.
#[derive(Debug)]
pub struct DeliveryTracker {
    /// The current time, in µs.
    pub now: u64,
    /// All publications, indexed by UID.
    pub publications: Vec<Publication>,
    /// Each client's session, indexed by client.
    pub sessions: Vec<SessionFacts>,
    /// Each client's configuration.
    pub clients: Vec<ClientSpec>,
    /// The number of crashes so far, including nodes that were only declared dead.
    pub crashes: u32,
    /// The times of crashes, in µs. In a cluster, each crash also adds the time at which its effects are over.
    pub crashed_at: Vec<u64>,
    /// The fault phase is over.
    pub calm: bool,
    /// A crash occurred that the configured durability does not protect against, so acknowledged data may be lost.
    pub crash_may_lose_data: bool,
    /// The number of sessions that had expired when their client tried to resume them.
    pub expired: u64,
    /// The number of PUBLISH packets that clients received with a topic alias.
    pub aliased: u64,
    /// Several nodes share the store.
    pub clustered: bool,
    /// The scenario makes nodes move their clients to other nodes.
    pub moves_clients: bool,
    /// The scenario is quiet: it has no faults and exactly one correct outcome.
    pub quiet: bool,
    /// QoS 0 messages are stored for QoS 1 and 2 subscriptions, like other messages.
    pub keeps_qos0: bool,
    /// The limits of each offline queue.
    pub offline_limits: OfflineLimits,
    /// The shared filters that each client has ever subscribed to.
    worker_filters: Vec<Vec<String>>,
    /// The store has refused an operation or failed to respond.
    pub store_failed: bool,
    /// The time of the last store failure, in µs.
    harmed_at: u64,
    /// A tenant's storage limit or the maximum age may have deleted undelivered messages.
    pub log_was_cut: bool,
    /// When the last injected stall or slowdown of an edge node's link to the cluster ends, in µs.
    pub links_delayed_until: u64,
    /// The authorization rules over time.
    pub permissions: AccessModel,
    /// Erasures, purges, rewinds, memory restrictions and the authorization service's decisions.
    pub(crate) interventions: Interventions,
    /// The broker's limit on a session's unacknowledged deliveries.
    pub(crate) max_inflight_out: u16,
    /// The sum of all forward changes of the wall clock, in µs.
    pub clock_forward: u64,
    /// The part of `clock_forward` in which all nodes were off.
    pub outage_us: u64,
    /// The sum of all backward changes of the wall clock, in µs.
    pub clock_back: u64,
    /// Wall clock changes affect session expiry. This is so after a restart and in a cluster, where only the wall clock can
    /// measure how long a session was offline.
    wall_clock_affects_expiry: bool,
}

impl DeliveryTracker {
    /// Creates the tracker for a run that has not started.
    #[must_use]
    pub fn new(clients: &[ClientSpec]) -> DeliveryTracker {
        DeliveryTracker {
            now: 0,
            publications: Vec::new(),
            sessions: clients.iter().map(|_| SessionFacts::new()).collect(),
            clients: clients.to_vec(),
            crashes: 0,
            crashed_at: Vec::new(),
            calm: false,
            crash_may_lose_data: false,
            expired: 0,
            aliased: 0,
            clustered: false,
            moves_clients: false,
            quiet: false,
            keeps_qos0: false,
            offline_limits: Settings::default().offline,
            worker_filters: clients.iter().map(|_| Vec::new()).collect(),
            store_failed: false,
            harmed_at: 0,
            log_was_cut: false,
            links_delayed_until: 0,
            permissions: AccessModel::default(),
            interventions: Interventions::default(),
            max_inflight_out: u16::MAX,
            clock_forward: 0,
            outage_us: 0,
            clock_back: 0,
            wall_clock_affects_expiry: false,
        }
    }

    /// The shared filters that a client has ever subscribed to.
    #[must_use]
    pub fn worker_filters(&self, client: usize) -> Vec<String> {
        self.worker_filters[client].clone()
    }

    /// Whether a client has a persistent session that has been in this group at QoS 2 without ever leaving it. No failure may
    /// repeat its QoS 2 messages, unless the configured durability lets a crash lose stored data.
    #[must_use]
    pub fn is_exactly_once_member(&self, client: usize, filter: &str) -> bool {
        let session = &self.sessions[client];
        let is_persistent =
            session.expiry > 0 && !session.discarded_state && self.alive_now(client) == Known::Yes;
        is_persistent
            && !self.crash_may_lose_data
            && filter.starts_with("$share/")
            && session.subs.get(filter).is_some_and(|sub| sub.granted == 2 && !sub.leaving)
            && !session.former.iter().any(|former| former == filter)
    }

    /// Whether a group member's session may have ended during a QoS 2 delivery of this publication. Such a message must not
    /// go to another member, so the group may lose it.
    #[must_use]
    pub fn may_hold_begun(&self, filter: &str, tenant: u8, publication: &Publication) -> bool {
        let sent = publication.sent_at.unwrap_or(0);
        // An edge that is cut off learns late that a client has replaced its session elsewhere.
        let may_linger = self.clustered && self.is_near_store_failure(sent);
        publication.qos == 2
            && (0..self.clients.len()).any(|client| {
                self.clients[client].tenant == tenant
                    && self.worker_filters[client].iter().any(|f| f == filter)
                    && (self.sessions[client].began_at > sent
                        || may_linger
                            && self.sessions[client].incarnation > 1
                            && self.sessions[client].began_at + RECOVERY_US > sent)
            })
    }

    /// The Session Present value that the server must return for the client's pending CONNECT.
    #[must_use]
    pub fn present_expected(&self, client: usize) -> Known {
        let session = &self.sessions[client];
        if session.connect_clean {
            return Known::No;
        }
        // The server may have responded at any time since the CONNECT, because the client may read the CONNACK late.
        self.alive_since(client, session.asked_at)
    }

    /// Whether the session exists now, given its expiry interval.
    #[must_use]
    pub fn alive_now(&self, client: usize) -> Known {
        self.alive_since(client, self.now)
    }

    /// Whether the session existed between `from` and now. The result is `Maybe` unless it is the same for that whole
    /// period.
    fn alive_since(&self, client: usize, from: u64) -> Known {
        let session = &self.sessions[client];
        let expiry = u64::from(session.expiry) * 1_000_000;
        if session.abandoned_owner != AbandonedOwner::No {
            return Known::Maybe;
        }
        match (session.alive, session.left) {
            // The client went offline at `left`. The session certainly exists until shortly before its expiry. It has
            // certainly expired shortly after that only if the server must have `noticed` the disconnect promptly and
            // the store has not failed. Changes of the wall clock widen the uncertain period.
            (Known::Yes, Some((left, noticed))) => {
                // Only mast's own retention ends an MQTT 3.1.1 session, and that pauses during an outage.
                let paused = if self.clients[client].v5 { 0 } else { self.outage_us };
                let (forward, back) = if self.wall_clock_affects_expiry {
                    (self.clock_forward - paused, self.clock_back)
                } else {
                    (0, 0)
                };
                if self.now + NOTICE_DELAY_US + forward < left + expiry {
                    Known::Yes
                } else if noticed && !self.store_failed && from > left + expiry + NOTICE_DELAY_US + back {
                    Known::No
                } else {
                    Known::Maybe
                }
            }
            (alive, _) => alive,
        }
    }

    /// Updates the tracker with a new fact.
    pub fn take(&mut self, fact: &Fact) {
        let now = self.now;
        match fact {
            Fact::ConnectSent { client, link, clean, .. } => {
                let alive = self.alive_now(*client);
                let spec = &self.clients[*client];
                // MQTT 3.1.1 has no expiry interval: a clean session ends with its connection, and others last a week.
                let expiry = match (spec.v5, *clean) {
                    (true, _) => spec.expiry_secs,
                    (false, true) => 0,
                    (false, false) => 7 * 24 * 3600,
                };
                let session = &mut self.sessions[*client];
                session.alive = alive;
                if session.abandoned_owner == AbandonedOwner::Now {
                    session.abandoned_owner = AbandonedOwner::Before;
                }
                session.link = Some(*link);
                session.asked_at = now;
                session.auth_refused = false;
                session.connect_clean = *clean;
                session.discarded_state |= *clean;
                session.connect_expiry = expiry;
            }
            Fact::Connected { client, present, .. } => self.connected(*client, *present),
            Fact::Refused { client, .. } => self.connect_not_confirmed(*client),
            Fact::Ended { client, link, end, was_online } => self.ended(*client, *link, *end, *was_online),
            Fact::SubscribeSent { client, packet_id, filters, id } => {
                self.subscribe_sent(*client, *packet_id, filters, *id);
            }
            Fact::Subscribed { client, packet_id, codes } => self.subscribed(*client, *packet_id, codes),
            Fact::UnsubscribeSent { client, packet_id, filters } => {
                let session = &mut self.sessions[*client];
                session.sent += 1;
                session.pending.insert(*packet_id, (filters.clone(), false, session.sent));
                for filter in filters {
                    if let Some(sub) = session.subs.get_mut(filter) {
                        sub.leaving = true;
                        sub.unsure = true;
                        sub.since = None;
                    }
                }
            }
            Fact::Unsubscribed { client, packet_id, codes } => {
                let session = &mut self.sessions[*client];
                let Some((filters, _, order)) = session.pending.remove(packet_id) else { return };
                for (i, filter) in filters.iter().enumerate() {
                    // MQTT 3.1.1 has no reason codes, so a missing code means success.
                    let is_later_subscribe = |(f, subscribe, at): &(Vec<String>, bool, u64)| {
                        *subscribe && *at > order && f.contains(filter)
                    };
                    let has_pending_request = session.pending.values().any(is_later_subscribe);
                    if has_pending_request && let Some(sub) = session.subs.get_mut(filter) {
                        // The subscription was interrupted, so only messages after the new SUBACK are required.
                        sub.since = None;
                    }
                    if codes.get(i).is_none_or(|c| *c < 0x80)
                        && !has_pending_request
                        && let Some(sub) = session.subs.remove(filter)
                    {
                        session.changed_ids.push(sub.id);
                        session.former.push(filter.clone());
                    }
                }
            }
            Fact::PublishSent { uid, client, dup, .. } => {
                // If the session was resumed from an unknown state, the broker may not recognize a resend as a
                // duplicate.
                self.publications[*uid as usize].doubtful |=
                    *dup && self.sessions[*client].subscriptions_unknown;
                let publication = &mut self.publications[*uid as usize];
                if publication.sent_at.is_none() {
                    publication.sent_at = Some(now);
                    publication.link = self.sessions[*client].link;
                }
                publication.sends += 1;
            }
            Fact::PublishForgotten { uid, .. } => self.publications[*uid as usize].forgotten = true,
            Fact::PublishAcked { uid, reason, .. } => {
                let publication = &mut self.publications[*uid as usize];
                if *reason < 0x80 {
                    publication.acked_at.get_or_insert(now);
                } else {
                    publication.refused = true;
                }
            }
            // Authentication failed, or the client violated the AUTH exchange (`AuthSpoiled`). Before CONNACK, that
            // leaves the session untouched.
            Fact::AuthDecided { client, link, verdict: AuthVerdict::Refuse(_) }
            | Fact::AuthSpoiled { client, link, .. } => {
                let session = &mut self.sessions[*client];
                session.auth_refused |= session.link == Some(*link) && !session.online;
            }
            Fact::ClockSet { by_ms } => {
                let by = by_ms.unsigned_abs() * 1000;
                if *by_ms > 0 {
                    self.clock_forward += by
                } else {
                    self.clock_back += by
                }
                // When a session moves to another node, the wall clocks determine its offline time.
                self.wall_clock_affects_expiry |= self.clustered;
            }
            Fact::Delivered(delivery) => self.delivered(delivery),
            Fact::Crashed { .. } => self.crashed(),
            // The server handles this disconnect only after earlier packets, so the expiry interval starts at an
            // unknown later time.
            Fact::EndWaits { client, link } => {
                let session = &mut self.sessions[*client];
                if let Some((_, noticed)) = session.left.as_mut().filter(|_| session.link == Some(*link)) {
                    *noticed = false;
                }
            }
            // An older, abandoned CONNECT took the session over and may have replaced it.
            Fact::LateConnect { client, .. } => {
                let session = &mut self.sessions[*client];
                session.alive = Known::Maybe;
                session.subscriptions_unknown = true;
                session.abandoned_owner = AbandonedOwner::Now;
            }
            // => Fault injection has stopped.
            Fact::Calm => self.calm = true,
            Fact::Restarted => self.wall_clock_affects_expiry = self.clock_forward + self.clock_back > 0,
            // These facts change nothing here. For the server's DISCONNECT (`Goodbye`) and a takeover (`Overtaken`),
            // `Ended` records the end of the connection.
            Fact::Goodbye { .. }
            | Fact::Overtaken { .. }
            | Fact::PublishDone { .. }
            | Fact::AuthDecided { .. }
            | Fact::AuthContinued { .. }
            | Fact::Reauthenticated { .. }
            | Fact::AllGone => {}
        }
    }

    /// Records that the store refused an operation or failed to respond.
    pub fn harm(&mut self) {
        self.store_failed = true;
        self.harmed_at = self.now;
    }

    /// Whether a store failure may have affected a message sent at `sent` µs: the last one came later or shortly before.
    #[must_use]
    pub fn is_near_store_failure(&self, sent: u64) -> bool {
        self.store_failed && sent <= self.harmed_at + RECOVERY_US
    }

    /// Handles a successful CONNACK.
    fn connected(&mut self, client: usize, present: bool) {
        let now = self.now;
        let expected = self.present_expected(client);
        let session = &mut self.sessions[client];
        if !present && !session.connect_clean && session.incarnation > 0 && session.expiry > 0 {
            self.expired += 1;
        }
        // Start a new incarnation if the session is new, or if it was resumed although its existence was uncertain. In
        // the second case, its subscriptions are unknown.
        if !present {
            session.begin(false, now);
        } else if expected != Known::Yes {
            session.begin(true, now);
        }

        session.alive = Known::Yes;
        // In a cluster, the abandoned CONNECT may still be loading the session on another node.
        if session.abandoned_owner == AbandonedOwner::Before && !self.clustered {
            session.abandoned_owner = AbandonedOwner::No;
        }
        session.subscriptions_unknown |= session.abandoned_owner == AbandonedOwner::Now;
        session.expected_present = expected;
        session.expiry = session.connect_expiry;
        session.online = true;
        session.left = None;
        session.changed_at = now;
        session.pending.clear();
        for sub in session.subs.values_mut() {
            // A SUBSCRIBE or UNSUBSCRIBE without a response may or may not have taken effect.
            if sub.since.is_none() || sub.leaving {
                sub.unsure = true;
                sub.ever = true;
            }
        }
    }

    /// Handles a CONNECT that was refused, or whose outcome the client never saw.
    fn connect_not_confirmed(&mut self, client: usize) {
        let now = self.now;
        let session = &mut self.sessions[client];
        if session.auth_refused {
            // Authentication fails before the session is touched.
            return;
        }
        let expiry = session.expiry;
        let clean = session.connect_clean;
        session.alive = match session.alive {
            // The session may have been resumed and left again, which restarts its expiry interval.
            Known::Yes if !clean && expiry > 0 => Known::Yes,
            Known::Yes | Known::Maybe | Known::No => Known::Maybe,
        };
        if session.alive == Known::Yes {
            session.left = session.left.map(|(left, _)| (left, false)).or(Some((now, false)));
        }
    }

    /// Handles the end of a connection, unless the client has already opened a newer one.
    fn ended(&mut self, client: usize, link: usize, end: End, was_online: bool) {
        let now = self.now;
        if end == End::Clean {
            for publication in self.publications.iter_mut().filter(|p| p.link == Some(link)) {
                publication.inheritable = publication.qos == 0 && !publication.will;
            }
        }
        if self.sessions[client].link != Some(link) {
            return;
        }
        if !was_online {
            self.connect_not_confirmed(client);
            return;
        }
        let session = &mut self.sessions[client];
        let expiry = session.expiry;
        session.online = false;
        session.was_offline = true;
        session.changed_at = now;
        let noticed = match end {
            End::Clean | End::WithWill | End::Cut | End::ByServer => true,
            End::Vanished | End::Abandoned | End::Crash => false,
        };
        session.left = Some((now, noticed));
        if (end == End::ByServer || self.moves_clients) && expiry < SHORT_EXPIRY_SECS {
            // A client that was not reading learns late that the server disconnected it.
            session.alive = Known::Maybe;
        }
        if expiry == 0 {
            // The session ends when the server notices the close, or at the latest on takeover.
            session.alive = Known::Maybe;
        }
    }

    /// Records that a cluster node died or was declared dead, at some point between these times in µs.
    pub fn died(&mut self, times: &[u64]) {
        self.crashes += 1;
        for at in times {
            // The effects last until the other nodes have noticed and taken over.
            self.crashed_at.extend([*at, at + RECOVERY_US]);
        }
    }

    /// Handles a node's crash, which may have disconnected any client.
    fn crashed(&mut self) {
        if self.clustered {
            self.died(&[self.now]);
        } else {
            self.crashes += 1;
            self.crashed_at.push(self.now);
        }
        for client in 0..self.sessions.len() {
            let session = &mut self.sessions[client];
            session.was_offline = true;

            if self.crash_may_lose_data {
                session.alive = Known::Maybe;
                session.subscriptions_unknown = true;
            }
        }
    }

    /// Handles a SUBSCRIBE. Its subscriptions are `unsure` until the SUBACK.
    fn subscribe_sent(&mut self, client: usize, packet_id: u16, filters: &[FilterSpec], id: u32) {
        let now = self.now;
        let session = &mut self.sessions[client];
        session.sent += 1;
        let names = filters.iter().map(|f| f.filter.clone()).collect();
        session.pending.insert(packet_id, (names, true, session.sent));
        for spec in filters {
            if is_shared(&spec.filter) {
                if !session.ever_shared.contains(&spec.filter) {
                    session.ever_shared.push(spec.filter.clone());
                }
                if !self.worker_filters[client].contains(&spec.filter) {
                    self.worker_filters[client].push(spec.filter.clone());
                }
            } else {
                session.subscribes.push(spec.filter.clone());
            }
            let ever = session.ever_qos.entry(spec.filter.clone()).or_default();
            *ever = (*ever).max(spec.qos);
            match session.subs.get_mut(&spec.filter) {
                Some(sub) => {
                    if sub.spec.no_local != spec.no_local || spec.qos == 0 || sub.granted == 0 {
                        // The old and new options may require different deliveries.
                        sub.since = None;
                    }
                    sub.spec = spec.clone();
                    session.changed_ids.push(sub.id);
                    sub.id = id;
                    sub.unsure = true;
                }
                None => {
                    let sub = SubFacts {
                        spec: spec.clone(),
                        id,
                        asked: now,
                        since: None,
                        granted: 0,
                        granted_to: 0,
                        ever: false,
                        leaving: false,
                        unsure: true,
                    };
                    session.subs.insert(spec.filter.clone(), sub);
                }
            }
        }
    }

    /// Handles a SUBACK. A granted subscription becomes certain unless another request for its filter is pending.
    fn subscribed(&mut self, client: usize, packet_id: u16, codes: &[u8]) {
        let (now, store_failed) = (self.now, self.store_failed);
        let session = &mut self.sessions[client];
        let Some((filters, _, order)) = session.pending.remove(&packet_id) else { return };
        for (filter, code) in filters.iter().zip(codes) {
            if *code >= 0x80 {
                // The filter was refused. If it was subscribed before, its state is now unknown.
                let has_pending_request =
                    session.pending.values().any(|(f, subscribe, _)| *subscribe && f.contains(filter));
                match session.subs.get_mut(filter) {
                    Some(sub) if sub.ever || has_pending_request => {
                        sub.since = None;
                        sub.unsure = true;
                    }
                    Some(_) | None => {
                        if let Some(sub) = session.subs.remove(filter).filter(|_| store_failed) {
                            // The subscription was active until the store failed, so messages may be queued for it.
                            session.changed_ids.push(sub.id);
                        }
                    }
                }
                continue;
            }
            let has_pending_request = session.pending.values().any(|(f, _, _)| f.contains(filter));
            if let Some(sub) = session.subs.get_mut(filter) {
                // SUBACKs may be reordered, so keep the QoS granted to the latest SUBSCRIBE.
                if order >= sub.granted_to {
                    (sub.granted, sub.granted_to) = (*code, order);
                }
                sub.ever = true;
                if !has_pending_request {
                    sub.unsure = false;
                    sub.leaving = false;
                    sub.since.get_or_insert(now);
                }
            }
        }
    }

    /// Counts a delivery for its session, unless it is a QoS 2 resend that the client discards (`repeated`).
    fn delivered(&mut self, delivery: &Delivery) {
        let Some(uid) = delivery.uid else { return };
        if delivery.repeated {
            return;
        }
        // A QoS 2 resend with DUP is not a duplicate by the server if the client discarded its own session state.
        let discarded_state = self.sessions[delivery.client].discarded_state;
        let received = self.sessions[delivery.client].received.entry(uid).or_default();
        if discarded_state && delivery.dup && delivery.qos == 2 && received.qos2 > 0 {
            received.forgotten += 1;
            return;
        }
        if delivery.retain {
            received.retained += 1;
        } else {
            received.plain += 1;
        }
        match delivery.qos {
            0 => received.qos0 += 1,
            2 => received.qos2 += 1,
            _ => {}
        }
    }
}
