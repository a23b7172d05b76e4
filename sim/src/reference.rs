//! The reference broker: the simplest implementation of the MQTT specification that predicts which messages each client
//! receives. It searches lists linearly, compares topics level by level, and shares no code with `mast-core`. It models
//! neither faults nor concurrency, so the caller must know the order in which the packets were handled.
//!
//! Where the specification leaves a choice, it follows mast. All matching non-shared subscriptions of a session produce
//! one copy. An offline session gets no QoS 0 messages, unless `keeps_qos0` is set and its subscription has a higher
//! QoS.

use crate::facts::{Delivery, Uid};
use crate::scenario::FilterSpec;

/// An application message.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "fields are named after MQTT packet fields")]
pub struct Post {
    pub tenant: u8,
    /// The client that published it.
    pub from: usize,
    /// The publication's ID; `None` if the payload is empty.
    pub uid: Option<Uid>,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// When it was published, µs.
    pub sent: u64,
    /// When it expires, µs.
    pub until: u64,
}

/// A will, and its delay in µs.
pub type Will = (Post, u64);

/// An acceptable delivery of a message: the receiving client and the fields of its PUBLISH.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "fields are named after MQTT packet fields")]
pub struct Candidate {
    pub client: usize,
    pub qos: u8,
    pub retain: bool,
    /// Subscription identifiers, ascending.
    pub ids: Vec<u32>,
}

/// A message that must be delivered exactly once.
#[derive(Clone, Debug)]
pub struct ExpectedDelivery {
    /// The acceptable deliveries: one per member for a shared subscription, otherwise only one.
    pub candidates: Vec<Candidate>,
    /// The message.
    pub post: Post,
    /// When the message became deliverable, µs.
    pub since: u64,
    /// The broker may omit this delivery.
    pub optional: bool,
}

#[derive(Debug)]
struct Subscription {
    spec: FilterSpec,
    id: u32,
}

#[derive(Debug)]
struct Session {
    tenant: u8,
    client: usize,
    created_at: u64,
    online: bool,
    /// Session Expiry Interval, µs.
    expiry: u64,
    /// When its connection ended, µs.
    disconnected_at: u64,
    will: Option<Will>,
    subscriptions: Vec<Subscription>,
}

/// The reference broker's sessions, retained messages and expected deliveries.
#[derive(Debug, Default)]
pub struct Reference {
    sessions: Vec<Session>,
    retained: Vec<Post>,
    due: Vec<ExpectedDelivery>,
    /// Whether QoS 0 messages are queued for offline sessions that subscribed with a higher QoS.
    pub keeps_qos0: bool,
}

/// Whether a filter, without `$share/group/`, matches a topic name [MQTT-4.7.1-2], [MQTT-4.7.1-3], [MQTT-4.7.2-1].
#[must_use]
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && (filter.starts_with('#') || filter.starts_with('+')) {
        return false;
    }
    let filter: Vec<&str> = filter.split('/').collect();
    let topic: Vec<&str> = topic.split('/').collect();
    for (at, level) in filter.iter().enumerate() {
        if *level == "#" {
            return true;
        }
        if at >= topic.len() || *level != "+" && *level != topic[at] {
            return false;
        }
    }
    filter.len() == topic.len()
}

/// The filter of a shared subscription without `$share/group/`; `None` for a non-shared one.
fn strip_share_prefix(filter: &str) -> Option<&str> {
    let (_, inner) = filter.strip_prefix("$share/")?.split_once('/')?;
    Some(inner)
}

impl Reference {
    /// Handles CONNECT from `who`, a tenant and client index. Returns Session Present [MQTT-3.1.2-4], [MQTT-3.1.2-5].
    pub fn connect(
        &mut self,
        now: u64,
        who: (u8, usize),
        clean: bool,
        expiry: u64,
        will: Option<Will>,
    ) -> bool {
        let (tenant, client) = who;
        let known = self.sessions.iter().position(|s| s.client == client);
        if let Some(at) = known {
            let taken_over = self.sessions[at].online;
            let old_will = self.sessions[at].will.take();
            if clean {
                self.end_session(at);
            }
            // [MQTT-3.1.3-9] A delayed will is published only if its session ends here.
            if let Some((post, _)) = old_will.filter(|(_, delay)| clean || *delay == 0) {
                let before = self.due.len();
                self.publish(now, &post);
                for due in &mut self.due[before..] {
                    // A client may miss its own will at QoS 0 if it is published between the two connections.
                    let own = due
                        .candidates
                        .iter()
                        .all(|candidate| candidate.client == client && candidate.qos == 0);
                    due.optional = taken_over && own;
                }
            }
        }
        if known.is_none() || clean {
            let subscriptions = Vec::new();
            let session = Session {
                tenant,
                client,
                created_at: now,
                online: true,
                expiry,
                disconnected_at: now,
                will,
                subscriptions,
            };
            self.sessions.push(session);
            return false;
        }
        for session in self.sessions.iter_mut().filter(|s| s.client == client) {
            (session.online, session.expiry, session.will) = (true, expiry, will.clone());
        }
        for due in
            self.due.iter_mut().filter(|d| d.candidates.iter().any(|candidate| candidate.client == client))
        {
            due.since = now;
        }
        true
    }

    /// Ends a client's connection. `clean` means that it sent DISCONNECT 0x00.
    pub fn leave(&mut self, now: u64, client: usize, clean: bool) {
        let Some(session) = self.sessions.iter_mut().find(|s| s.client == client) else { return };
        session.online = false;
        session.disconnected_at = now;
        if clean {
            // [MQTT-3.14.4-3]
            session.will = None;
        }
        self.pass(now);
    }

    /// Advances the time: publishes the wills that are due, and removes expired sessions and messages.
    pub fn pass(&mut self, now: u64) {
        loop {
            let is_expired = |s: &Session| !s.online && now >= s.disconnected_at + s.expiry;
            let will_is_due = |s: &Session| {
                !s.online
                    && s.will
                        .as_ref()
                        .is_some_and(|(_, delay)| now >= s.disconnected_at + delay.min(&s.expiry))
            };
            let Some(at) = self.sessions.iter().position(|s| is_expired(s) || will_is_due(s)) else { break };
            let (disconnected_at, expiry) = (self.sessions[at].disconnected_at, self.sessions[at].expiry);
            let will = self.sessions[at].will.take();
            if is_expired(&self.sessions[at]) {
                self.end_session(at);
            }
            if let Some((post, delay)) = will {
                self.publish(disconnected_at + delay.min(expiry), &post);
            }
        }
        self.retained.retain(|post| now < post.until);
        let sessions = &self.sessions;
        let is_online =
            |candidate: &Candidate| sessions.iter().any(|s| s.client == candidate.client && s.online);
        self.due.retain(|due| now < due.post.until || due.candidates.iter().any(is_online));
    }

    /// Removes the session at index `at` and the deliveries expected for it.
    fn end_session(&mut self, at: usize) {
        let client = self.sessions.remove(at).client;
        for due in &mut self.due {
            due.candidates.retain(|candidate| candidate.client != client);
        }
        self.due.retain(|due| !due.candidates.is_empty());
    }

    /// A client's pending will, which waits for the connection to end or for its delay.
    #[must_use]
    pub fn will_of(&self, client: usize) -> Option<&Post> {
        let session = self.sessions.iter().find(|s| s.client == client)?;
        session.will.as_ref().map(|(post, _)| post)
    }

    /// Handles SUBSCRIBE.
    pub fn subscribe(&mut self, now: u64, client: usize, filters: &[FilterSpec], id: u32) {
        let Some(session) = self.sessions.iter_mut().find(|s| s.client == client) else { return };
        for spec in filters {
            // [MQTT-3.8.4-3]
            let known = session.subscriptions.iter().any(|s| s.spec.filter == spec.filter);
            session.subscriptions.retain(|s| s.spec.filter != spec.filter);
            session.subscriptions.push(Subscription { spec: spec.clone(), id });
            // [MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11]
            let wanted = spec.retain_handling == 0 || spec.retain_handling == 1 && !known;
            if !wanted || strip_share_prefix(&spec.filter).is_some() {
                continue;
            }
            for post in &self.retained {
                // [MQTT-3.8.3-3]. mast does not apply No Local to messages from the client's earlier sessions.
                let own = spec.no_local && post.from == client;
                let from_earlier_session = post.sent < session.created_at;
                if post.tenant == session.tenant
                    && (!own || from_earlier_session)
                    && matches(&spec.filter, &post.topic)
                {
                    // [MQTT-3.3.1-8], [MQTT-3.8.4-8]
                    let (qos, ids) = (post.qos.min(spec.qos), if id > 0 { vec![id] } else { Vec::new() });
                    let candidates = vec![Candidate { client, qos, retain: true, ids }];
                    self.due.push(ExpectedDelivery {
                        candidates,
                        post: post.clone(),
                        since: now,
                        optional: own,
                    });
                }
            }
        }
    }

    /// Handles UNSUBSCRIBE.
    pub fn unsubscribe(&mut self, client: usize, filters: &[String]) {
        for session in self.sessions.iter_mut().filter(|s| s.client == client) {
            session.subscriptions.retain(|s| !filters.contains(&s.spec.filter));
        }
    }

    /// Handles a PUBLISH or a will.
    pub fn publish(&mut self, now: u64, post: &Post) {
        if post.retain {
            // [MQTT-3.3.1-5], [MQTT-3.3.1-6], [MQTT-3.3.1-7]
            self.retained.retain(|old| (old.tenant, &old.topic) != (post.tenant, &post.topic));
            if post.uid.is_some() {
                self.retained.push(post.clone());
            }
        }
        let mut groups: Vec<(&str, Vec<Candidate>)> = Vec::new();
        let (mut due, mut keeping_qos0) = (Vec::new(), Vec::new());
        for session in self.sessions.iter().filter(|s| s.tenant == post.tenant) {
            let mut merged: Option<Candidate> = None;
            for sub in &session.subscriptions {
                let inner = strip_share_prefix(&sub.spec.filter);
                // [MQTT-3.8.3-3]
                let own = sub.spec.no_local && post.from == session.client;
                if own || !matches(inner.unwrap_or(&sub.spec.filter), &post.topic) {
                    continue;
                }
                let mut candidate = Candidate {
                    client: session.client,
                    qos: post.qos.min(sub.spec.qos),
                    // [MQTT-3.3.1-12], [MQTT-3.3.1-13]
                    retain: post.retain && sub.spec.rap,
                    ids: if sub.id > 0 { vec![sub.id] } else { Vec::new() },
                };
                if self.keeps_qos0 && sub.spec.qos > 0 {
                    keeping_qos0.push(session.client);
                }
                if inner.is_some() {
                    match groups.iter_mut().find(|(filter, _)| *filter == sub.spec.filter) {
                        Some((_, members)) => members.push(candidate),
                        None => groups.push((&sub.spec.filter, vec![candidate])),
                    }
                    continue;
                }
                // [MQTT-3.3.4-2], [MQTT-3.3.4-4]: the highest QoS, and all identifiers.
                if let Some(other) = merged {
                    candidate.qos = candidate.qos.max(other.qos);
                    candidate.retain |= other.retain;
                    candidate.ids.extend(other.ids);
                    candidate.ids.sort_unstable();
                }
                merged = Some(candidate);
            }
            due.extend(merged.map(|candidate| vec![candidate]));
        }
        due.extend(groups.into_iter().map(|(_, members)| members));
        for mut candidates in due {
            let is_online = |candidate: &Candidate| {
                self.sessions.iter().any(|s| s.client == candidate.client && s.online)
            };
            // A shared group delivers to an online member if it has one.
            if candidates.iter().any(is_online) {
                candidates.retain(is_online);
            }
            if candidates.iter().any(|candidate| {
                candidate.qos > 0 || is_online(candidate) || keeping_qos0.contains(&candidate.client)
            }) {
                self.due.push(ExpectedDelivery {
                    candidates,
                    post: post.clone(),
                    since: now,
                    optional: false,
                });
            }
        }
    }

    /// Records a delivery. Returns false if it was not expected.
    pub fn arrived(&mut self, delivery: &Delivery) -> bool {
        let mut ids = delivery.ids.clone();
        ids.sort_unstable();
        let candidate =
            Candidate { client: delivery.client, qos: delivery.qos, retain: delivery.retain, ids };
        let is_match = |due: &ExpectedDelivery| {
            due.post.uid == delivery.uid
                && due.post.topic == delivery.topic
                && due.candidates.contains(&candidate)
        };
        // Prefer an expected delivery that only this client can receive over one for a shared group.
        let found = (0..self.due.len())
            .filter(|at| is_match(&self.due[*at]))
            .min_by_key(|at| self.due[*at].candidates.len());
        found.map(|at| self.due.remove(at)).is_some()
    }

    /// Returns a message that became deliverable before `until` but has not arrived. Discards optional deliveries of
    /// that age.
    pub fn missing(&mut self, until: u64) -> Option<&ExpectedDelivery> {
        self.due.retain(|due| !due.optional || due.since >= until);
        let is_online =
            |candidate: &Candidate| self.sessions.iter().any(|s| s.client == candidate.client && s.online);
        self.due.iter().find(|due| due.since < until && due.candidates.iter().any(is_online))
    }

    /// The acceptable deliveries of a message, to explain why an actual delivery is wrong.
    #[must_use]
    pub fn candidates_for(&self, uid: Option<Uid>, topic: &str) -> Vec<&Candidate> {
        let of = self.due.iter().filter(|due| due.post.uid == uid && due.post.topic == topic);
        of.flat_map(|due| &due.candidates).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn topic_matching_agrees_with_the_examples_in_the_specification() {
        for (filter, topic, expected) in [
            ("sport/tennis/player1/#", "sport/tennis/player1", true),
            ("sport/tennis/player1/#", "sport/tennis/player1/score/wimbledon", true),
            ("sport/#", "sport", true),
            ("sport/tennis/+", "sport/tennis/player1/ranking", false),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("+/+", "/finance", true),
            ("/+", "/finance", true),
            ("+", "/finance", false),
            ("#", "$SYS/monitor", false),
            ("+/monitor/Clients", "$SYS/monitor/Clients", false),
            ("$SYS/monitor/+", "$SYS/monitor/Clients", true),
        ] {
            assert_eq!(matches(filter, topic), expected, "{filter} {topic}");
        }
    }
}
