//! The ledger: what follows from the facts about publications and sessions. It claims only what a client
//! can know for sure; where an outcome was never seen it says "maybe".

pub use crate::session_facts::{Known, Received, SessionFacts};
pub use crate::subscription::{SubFacts, inner};

use crate::facts::{AuthVerdict, Delivery, End, Fact, Publication};
use crate::rights::Rights;
use crate::scenario::{ClientSpec, FilterSpec};
use crate::session_facts::Haunted;

/// Sessions with less to live may be over before their client looks, seconds.
const SOON: u32 = 1_000;
/// Time that the server may need to notice what a client did, µs.
pub const SLACK: u64 = 3_000_000;
/// How long the death of a node of a cluster may be felt by clients of others, µs.
const AFTERMATH: u64 = 10_000_000;

/// See the module.
#[derive(Debug)]
pub struct Ledger {
    /// Now, µs.
    pub now: u64,
    /// By uid.
    pub publications: Vec<Publication>,
    /// By client.
    pub sessions: Vec<SessionFacts>,
    /// The clients.
    pub clients: Vec<ClientSpec>,
    /// Crashes so far.
    pub crashes: u32,
    /// Times of crashes, µs.
    pub crashed_at: Vec<u64>,
    /// Faults are over.
    pub calm: bool,
    /// What is lost in a crash need not come back: the durability class does not cover it.
    pub crash_excuses: bool,
    /// Sessions that were over when their client came back for them.
    pub expired: u64,
    /// PUBLISH packets that came with a topic alias.
    pub aliased: u64,
    /// Several nodes share the store.
    pub clustered: bool,
    /// Nodes send their clients away in this run.
    pub sends_away: bool,
    /// The scenario is a quiet one.
    pub quiet: bool,
    /// Subscriptions of QoS 1 and 2 get messages of QoS 0 as surely as others.
    pub keeps_qos0: bool,
    /// Absent sessions keep only a few messages.
    pub offline_limited: bool,
    /// By client: shared filters that it has ever sent.
    worker_filters: Vec<Vec<String>>,
    /// The store has refused or not answered something.
    pub store_harmed: bool,
    /// When it last did, µs.
    harmed_at: u64,
    /// A storage limit has deleted messages, or the log was trimmed without an edge.
    pub log_was_cut: bool,
    /// Who may do what.
    pub rights: Rights,
    /// By how much the wall clock was set forward, and back, in all, µs.
    pub clock_forward: u64,
    /// See `clock_forward`.
    pub clock_back: u64,
    /// The node restarted after its clock was set: only wall time knows how long sessions were away.
    clock_counts: bool,
}

impl Ledger {
    /// Before anything.
    #[must_use]
    pub fn new(clients: &[ClientSpec]) -> Ledger {
        Ledger {
            now: 0,
            publications: Vec::new(),
            sessions: clients.iter().map(|_| SessionFacts::new()).collect(),
            clients: clients.to_vec(),
            crashes: 0,
            crashed_at: Vec::new(),
            calm: false,
            crash_excuses: false,
            expired: 0,
            aliased: 0,
            clustered: false,
            sends_away: false,
            quiet: false,
            keeps_qos0: false,
            offline_limited: false,
            worker_filters: clients.iter().map(|_| Vec::new()).collect(),
            store_harmed: false,
            harmed_at: 0,
            log_was_cut: false,
            rights: Rights::default(),
            clock_forward: 0,
            clock_back: 0,
            clock_counts: false,
        }
    }

    /// Shared filters that a client has ever asked for.
    #[must_use]
    pub fn worker_filters(&self, client: usize) -> Vec<String> {
        self.worker_filters[client].clone()
    }

    /// True if a member that is gone for good, or can't be asked, may have begun a QoS 2 delivery of it.
    #[must_use]
    pub fn may_hold_begun(&self, filter: &str, tenant: u8, publication: &Publication) -> bool {
        publication.qos == 2
            && (0..self.clients.len()).any(|client| {
                self.clients[client].tenant == tenant
                    && self.worker_filters[client].iter().any(|f| f == filter)
                    && self.sessions[client].began_at > publication.sent_at.unwrap_or(0)
            })
    }

    /// What the server must say about Session Present to the CONNECT that is under way.
    #[must_use]
    pub fn present_expected(&self, client: usize) -> Known {
        let session = &self.sessions[client];
        if session.connect_clean {
            return Known::No;
        }
        // The client may have left the answer unread for long.
        self.alive_since(client, session.asked_at)
    }

    /// Whether the session is there now, as far as time alone tells.
    #[must_use]
    pub fn alive_now(&self, client: usize) -> Known {
        self.alive_since(client, self.now)
    }

    /// Whether the session was there at some time since `from`.
    fn alive_since(&self, client: usize, from: u64) -> Known {
        let session = &self.sessions[client];
        let expiry = u64::from(session.expiry) * 1_000_000;
        if session.haunted != Haunted::No {
            return Known::Maybe;
        }
        match (session.alive, session.left) {
            (Known::Yes, Some((left, noticed))) => {
                let (forward, back) =
                    if self.clock_counts { (self.clock_forward, self.clock_back) } else { (0, 0) };
                if self.now + SLACK + forward < left + expiry {
                    Known::Yes
                } else if noticed && !self.store_harmed && from > left + expiry + SLACK + back {
                    Known::No
                } else {
                    Known::Maybe
                }
            }
            (alive, _) => alive,
        }
    }

    /// Takes a fact in.
    pub fn take(&mut self, fact: &Fact) {
        let now = self.now;
        match fact {
            Fact::ConnectSent { client, link, clean, .. } => {
                let alive = self.alive_now(*client);
                let spec = &self.clients[*client];
                let expiry = match (spec.v5, *clean) {
                    (true, _) => spec.expiry_secs,
                    (false, true) => 0,
                    (false, false) => 7 * 24 * 3600,
                };
                let session = &mut self.sessions[*client];
                session.alive = alive;
                if session.haunted == Haunted::Now {
                    session.haunted = Haunted::Before;
                }
                session.link = Some(*link);
                session.asked_at = now;
                session.auth_refused = false;
                session.connect_clean = *clean;
                session.gave_up |= *clean;
                session.connect_expiry = expiry;
            }
            Fact::Connected { client, present, .. } => self.connected(*client, *present),
            Fact::Refused { client, .. } => self.unsettled(*client),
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
                    // 3.1.1 has no codes: it worked.
                    let later = |(f, subscribe, at): &(Vec<String>, bool, u64)| {
                        *subscribe && *at > order && f.contains(filter)
                    };
                    let again = session.pending.values().any(later);
                    if again && let Some(sub) = session.subs.get_mut(filter) {
                        // It was away in between: what is owed begins with the new one.
                        sub.since = None;
                    }
                    if codes.get(i).is_none_or(|c| *c < 0x80)
                        && !again
                        && let Some(sub) = session.subs.remove(filter)
                    {
                        session.changed_ids.push(sub.id);
                        session.former.push(filter.clone());
                    }
                }
            }
            Fact::PublishSent { uid, client, dup, .. } => {
                self.publications[*uid as usize].doubtful |= *dup && self.sessions[*client].blind;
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
                // A session that goes to another node was away for as long as the wall clocks say.
                self.clock_counts |= self.clustered;
            }
            Fact::Delivered(delivery) => self.delivered(delivery),
            Fact::Crashed { .. } => self.crashed(),
            Fact::EndWaits { client, link } => {
                let session = &mut self.sessions[*client];
                if let Some((_, noticed)) = session.left.as_mut().filter(|_| session.link == Some(*link)) {
                    *noticed = false;
                }
            }
            Fact::LateConnect { client, .. } => {
                let session = &mut self.sessions[*client];
                session.alive = Known::Maybe;
                session.blind = true;
                session.haunted = Haunted::Now;
            }
            Fact::Calm => self.calm = true,
            Fact::Restarted => self.clock_counts = self.clock_forward + self.clock_back > 0,
            Fact::Goodbye { .. }
            | Fact::Overtaken { .. }
            | Fact::PublishDone { .. }
            | Fact::AuthDecided { .. }
            | Fact::AuthContinued { .. }
            | Fact::Reauthenticated { .. }
            | Fact::AllGone => {}
        }
    }

    /// The store refuses something, or does not answer.
    pub fn harm(&mut self) {
        self.store_harmed = true;
        self.harmed_at = self.now;
    }

    /// Whether what was sent at `sent`, µs, may feel that the store was in trouble, then or before.
    #[must_use]
    pub fn is_near_harm(&self, sent: u64) -> bool {
        self.store_harmed && sent <= self.harmed_at + AFTERMATH
    }

    fn connected(&mut self, client: usize, present: bool) {
        let now = self.now;
        let expected = self.present_expected(client);
        let session = &mut self.sessions[client];
        if !present && !session.connect_clean && session.incarnation > 0 && session.expiry > 0 {
            self.expired += 1;
        }
        if !present {
            session.begin(false, now);
        } else if expected != Known::Yes {
            session.begin(true, now);
        }
        if self.clustered {
            // It may come from another node, which had no time to take back what it had refused.
            session.doubt_refusals();
        }
        session.alive = Known::Yes;
        // On another node its CONNECT may still be on the way to the session.
        if session.haunted == Haunted::Before && !self.clustered {
            session.haunted = Haunted::No;
        }
        session.blind |= session.haunted == Haunted::Now;
        session.expected_present = expected;
        session.expiry = session.connect_expiry;
        session.online = true;
        session.left = None;
        session.changed_at = now;
        session.pending.clear();
        for sub in session.subs.values_mut() {
            // What was never answered stays unknown.
            if sub.since.is_none() || sub.leaving {
                sub.unsure = true;
                sub.ever = true;
            }
        }
    }

    /// A CONNECT was sent and not accepted, or nobody knows.
    fn unsettled(&mut self, client: usize) {
        let now = self.now;
        let session = &mut self.sessions[client];
        if session.auth_refused {
            // Authentication comes before anything that touches a session.
            return;
        }
        let expiry = session.expiry;
        let clean = session.connect_clean;
        session.alive = match session.alive {
            // A resumed session may have been resumed and left once more: its time begins anew.
            Known::Yes if !clean && expiry > 0 => Known::Yes,
            Known::Yes | Known::Maybe | Known::No => Known::Maybe,
        };
        if session.alive == Known::Yes {
            session.left = session.left.map(|(left, _)| (left, false)).or(Some((now, false)));
        }
    }

    fn ended(&mut self, client: usize, link: usize, end: End, was_online: bool) {
        let now = self.now;
        if self.sessions[client].link != Some(link) {
            return;
        }
        if !was_online {
            self.unsettled(client);
            return;
        }
        let session = &mut self.sessions[client];
        let expiry = session.expiry;
        session.online = false;
        session.was_away = true;
        session.changed_at = now;
        let noticed = match end {
            End::Clean | End::WithWill | End::Cut | End::ByServer => true,
            End::Vanished | End::Abandoned | End::Crash => false,
        };
        session.left = Some((now, noticed));
        if (end == End::ByServer || self.sends_away) && expiry < SOON {
            // A client that did not read for a while learns late that the server left it.
            session.alive = Known::Maybe;
        }
        if expiry == 0 {
            // Gone as soon as the server notices; a takeover ends it at the latest.
            session.alive = Known::Maybe;
        }
    }

    /// A node of a cluster was taken for gone at some time between these, µs.
    pub fn died(&mut self, times: &[u64]) {
        self.crashes += 1;
        for at in times {
            // Until the others have noticed and gone on for it.
            self.crashed_at.extend([*at, at + AFTERMATH]);
        }
    }

    fn crashed(&mut self) {
        if self.clustered {
            self.died(&[self.now]);
        } else {
            self.crashes += 1;
            self.crashed_at.push(self.now);
        }
        for client in 0..self.sessions.len() {
            let session = &mut self.sessions[client];
            session.was_away = true;
            session.doubt_refusals();
            if self.crash_excuses {
                session.alive = Known::Maybe;
                session.blind = true;
            }
        }
    }

    fn subscribe_sent(&mut self, client: usize, packet_id: u16, filters: &[FilterSpec], id: u32) {
        let now = self.now;
        let session = &mut self.sessions[client];
        session.sent += 1;
        let names = filters.iter().map(|f| f.filter.clone()).collect();
        session.pending.insert(packet_id, (names, true, session.sent));
        for spec in filters {
            if spec.filter.starts_with("$share/") {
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
                        // What is owed under the old options and under the new ones may differ.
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

    fn subscribed(&mut self, client: usize, packet_id: u16, codes: &[u8]) {
        let (now, harmed) = (self.now, self.store_harmed);
        let session = &mut self.sessions[client];
        let Some((filters, _, order)) = session.pending.remove(&packet_id) else { return };
        for (filter, code) in filters.iter().zip(codes) {
            if *code >= 0x80 {
                // Refused; if it was there before, nobody can say what is there now.
                let again =
                    session.pending.values().any(|(f, subscribe, _)| *subscribe && f.contains(filter));
                match session.subs.get_mut(filter) {
                    Some(sub) if sub.ever || again => {
                        sub.since = None;
                        sub.unsure = true;
                    }
                    Some(_) | None => {
                        if let Some(sub) = session.subs.remove(filter).filter(|_| harmed) {
                            // It held until the store's answer failed to come, and messages may wait under it.
                            session.changed_ids.push(sub.id);
                            session.refused.push(SubFacts { unsure: true, ..sub });
                        }
                    }
                }
                continue;
            }
            let again = session.pending.values().any(|(f, _, _)| f.contains(filter));
            if let Some(sub) = session.subs.get_mut(filter) {
                if order >= sub.granted_to {
                    (sub.granted, sub.granted_to) = (*code, order);
                }
                sub.ever = true;
                if !again {
                    sub.unsure = false;
                    sub.leaving = false;
                    sub.since.get_or_insert(now);
                }
            }
        }
    }

    fn delivered(&mut self, delivery: &Delivery) {
        let Some(uid) = delivery.uid else { return };
        if delivery.repeated {
            return;
        }
        // A resend of QoS 2 that says so: that its receiver has given its state up is not the server's doing.
        let gave_up = self.sessions[delivery.client].gave_up;
        let received = self.sessions[delivery.client].received.entry(uid).or_default();
        if gave_up && delivery.dup && delivery.qos == 2 && received.qos2 > 0 {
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
