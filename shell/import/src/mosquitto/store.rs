//! Converts stored sessions, queues and retained messages, and writes them to a new store with the users.

use super::access::Users;
use super::bridge::Bridge;
use super::database::{self, Client, Database};
use super::global::MAX_PACKET_SIZE;
use super::plan::Plan;
use super::retain_source::SourceCheck;
use super::{Progress, TENANT};
use crate::report::Outcome;
use mast_base::clock::Clock;
use mast_base::model::records::{self, UserObject};
use mast_config::rules::is_filter;
use mast_core::codec::{Place, Props, SubOptions};
use mast_core::identity::CONNECTOR_PREFIX;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::import::{ImportedSession, Owner, Unfinished};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::{Append, Expect, Write};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::topic;
use mast_store::loader::Loader;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

const INVALID: &str = "invalid or damaged records";
const REVOKED: &str = "retained messages whose publisher is not known to have access (check_retain_source)";

/// Everything that is written to the new store.
#[derive(Default)]
pub(super) struct Contents {
    users: Vec<UserObject>,
    messages: BTreeMap<u64, Arc<Message>>,
    retained: BTreeSet<u64>,
    /// Messages with RETAIN whose publisher has lost access. Their queued copies are still delivered.
    revoked: BTreeSet<u64>,
    /// The sessions in whose queues each message is. Message IDs increase with time, so this is in publish order.
    queued: BTreeMap<u64, Vec<SessionUid>>,
    /// QoS 2 messages that await PUBREL. Mosquitto has not delivered them yet.
    unreleased: Vec<u64>,
    /// Each session, with the message IDs of its unfinished QoS 2 exchanges.
    sessions: Vec<(ImportedSession, Vec<Option<u64>>)>,
    largest_queue: (i64, i64),
    /// What was not imported, by reason.
    left_out: BTreeMap<(Outcome, &'static str), u64>,
}

impl Contents {
    pub fn new(
        plan: &mut Plan<'_>,
        database: Database,
        users: Users,
        bridges: Vec<Option<Bridge>>,
        source_check: Option<&SourceCheck>,
    ) -> Contents {
        let mut contents = Contents { users: users.stored, ..Contents::default() };
        let Some(place) = database.place else { return contents };
        let now = Clock::wall();
        let mut bridges: Vec<Bridge> = bridges.into_iter().flatten().collect();
        let known: BTreeSet<u64> = database.messages.keys().copied().collect();
        for (id, stored) in database.messages {
            match message(&stored) {
                // The broker's own statistics.
                _ if stored.topic.starts_with("$SYS") => {}
                None => contents.leave_out(Outcome::Error, INVALID),
                Some(message) if message.is_expired(now) => {
                    contents.leave_out(Outcome::NotNeeded, "expired messages")
                }
                Some(message) if message.size() as i64 > MAX_PACKET_SIZE => {
                    contents.leave_out(Outcome::Decision, "messages larger than 30 MiB")
                }
                Some(message) => {
                    if stored.retain && source_check.is_some_and(|check| !check.allows(&stored, &bridges)) {
                        contents.revoked.insert(id);
                    }
                    contents.messages.insert(id, message);
                }
            }
        }
        let queued = database.clients.values().flat_map(|client| &client.queue).map(|entry| &entry.message);
        for _ in database.retained.iter().chain(queued).filter(|id| !known.contains(id)) {
            contents.leave_out(Outcome::Decision, "references to messages that the database lacks");
        }
        for id in database.retained {
            if contents.revoked.contains(&id) {
                contents.leave_out(Outcome::Decision, REVOKED);
            } else if contents.messages.contains_key(&id) {
                contents.retained.insert(id);
            }
        }
        for (id, client) in database.clients {
            match bridges
                .iter()
                .position(|bridge| bridge.has_client_id(&id))
                .map(|index| bridges.swap_remove(index))
            {
                Some(bridge) => contents.add_bridge(&bridge, client, now),
                None if id.starts_with(CONNECTOR_PREFIX) => {
                    contents.leave_out(Outcome::Decision, "sessions with a reserved client ID")
                }
                None => {
                    let user = client.user.clone().filter(|user| users.names.contains(user));
                    contents.add_session(
                        &id,
                        user.map_or(Owner::Unknown, |user| Owner::User(user.into())),
                        client,
                        now,
                    );
                }
            }
        }
        let subscriptions: usize =
            contents.sessions.iter().map(|(session, _)| session.subscriptions.len()).sum();
        let queued = contents.queued.values().map(Vec::len).sum::<usize>() + contents.unreleased.len();
        let (sessions, retained) = (contents.sessions.len(), contents.retained.len());
        let counts = format!(
            "sessions: {sessions}, subscriptions: {subscriptions}, queued messages: {queued}, retained messages: {retained}"
        );
        plan.report.add(Outcome::CarriedOver, &place, "stored data", counts);
        if database.wills > 0 {
            contents.left_out.insert((Outcome::Changed, "delayed wills"), database.wills);
        }
        for ((outcome, what), count) in &contents.left_out {
            plan.report.add(*outcome, &place, "not imported", format!("{what}: {count}"));
        }
        contents
    }

    /// The highest message count and the highest byte count of any session's queue.
    pub fn largest_queue(&self) -> (i64, i64) {
        self.largest_queue
    }

    fn leave_out(&mut self, outcome: Outcome, what: &'static str) {
        *self.left_out.entry((outcome, what)).or_default() += 1;
    }

    /// The connector takes over the bridge's queue. Packet IDs belong to the old connection.
    fn add_bridge(&mut self, bridge: &Bridge, mut client: Client, now: Wall) {
        let options = SubOptions {
            qos: QoS::AtLeastOnce,
            no_local: true,
            retain_as_published: true,
            retain_handling: 2,
        };
        client.subscriptions.iter_mut().for_each(|(_, bits, _)| *bits = options.to_bits());
        client.queue.retain(|entry| !entry.is_received());
        client.queue.iter_mut().for_each(|entry| entry.qos = 1);
        let client = Client { expires: 0, expiry_interval: u32::MAX, ..client };
        self.add_session(&format!("{CONNECTOR_PREFIX}{}", bridge.connector), Owner::Unknown, client, now);
    }

    fn add_session(&mut self, id: &str, owner: Owner, client: Client, now: Wall) {
        let expiry_secs = match client.expires {
            0 => client.expiry_interval,
            at => at.saturating_sub((now.0 / 1000).cast_signed()).clamp(0, i64::from(u32::MAX - 1)) as u32,
        };
        if expiry_secs == 0 {
            return self.leave_out(Outcome::NotNeeded, "expired sessions");
        }
        let subscriptions = client.subscriptions.iter().map(|(filter, bits, id)| {
            let valid = !filter.is_empty() && is_filter(filter) && *id < 1 << 28;
            SubOptions::from_bits(*bits).filter(|_| valid).map(|options| (Box::from(&**filter), options, *id))
        });
        let Some(subscriptions) =
            subscriptions.collect::<Option<Vec<_>>>().filter(|_| !id.is_empty() && !id.contains('\0'))
        else {
            return self.leave_out(Outcome::Error, INVALID);
        };
        // The broker assigns only odd IDs.
        let uid = SessionUid(2 * (self.sessions.len() as u64 + 1));
        let mut session = ImportedSession {
            uid,
            client_id: id.into(),
            owner,
            away_since: now,
            expiry_secs,
            subscriptions,
            unfinished: Vec::new(),
            unreleased: Vec::new(),
        };
        let (mut unfinished, mut count, mut bytes) = (Vec::new(), 0, 0);
        for entry in &client.queue {
            if entry.outbound && entry.is_received() {
                session.unfinished.push(Unfinished { packet_id: entry.packet_id, message: None });
                unfinished.push(None);
                continue;
            }
            let Some(message) = self.messages.get(&entry.message) else { continue };
            if !entry.outbound {
                session.unreleased.extend((entry.qos == 2).then_some(entry.packet_id));
                self.unreleased.push(entry.message);
                continue;
            }
            let delivers = |(filter, options, _): &(Box<str>, SubOptions, u32)| {
                options.qos > QoS::AtMostOnce && topic::matches(filter, message.topic())
            };
            if !session.subscriptions.iter().any(delivers) {
                self.leave_out(
                    Outcome::Decision,
                    "queued messages of shared, QoS 0 or removed subscriptions",
                );
                continue;
            }
            let recipients = self.queued.entry(entry.message).or_default();
            // Mosquitto can queue one copy for each matching subscription.
            if recipients.last() != Some(&uid) {
                recipients.push(uid);
                (count, bytes) = (count + 1, bytes + message.size() as i64);
                if entry.is_sent() {
                    session.unfinished.push(Unfinished { packet_id: entry.packet_id, message: None });
                    unfinished.push(Some(entry.message));
                }
            }
        }
        self.largest_queue = (self.largest_queue.0.max(count), self.largest_queue.1.max(bytes));
        self.sessions.push((session, unfinished));
    }

    pub fn write(&self, data_dir: &Path, progress: &mut dyn FnMut(Progress)) -> io::Result<()> {
        let registry = Registry::new(&[TENANT]).map_err(|_| io::Error::other("invalid tenant name"))?;
        let mut loader = Loader::create(&data_dir.join("store"), registry)?;
        let total = self.users.len()
            + self.retained.len()
            + self.queued.len()
            + self.unreleased.len()
            + self.sessions.len();
        let mut done = 0;
        let mut add = |writes: Vec<Write>| {
            done += 1;
            progress(Progress { what: "writing the store", done, total: total as u64 });
            loader.add(writes)
        };
        let append = |id: &u64, log: bool, retain: bool, spill: Option<Arc<[SessionUid]>>| {
            vec![Write::Append(Append {
                message: Arc::clone(&self.messages[id]),
                partition: Partition(0),
                log,
                retain,
                spill,
            })]
        };
        for user in &self.users {
            add(vec![Write::Put {
                key: records::key(user),
                value: records::encode(user)?,
                expect: Expect::Any,
            }])?;
        }
        for id in &self.retained {
            add(append(id, false, true, None))?;
        }
        let mut sequences = BTreeMap::new();
        for (id, sessions) in &self.queued {
            sequences.insert(*id, add(append(id, false, false, Some(sessions.as_slice().into())))?);
        }
        for id in &self.unreleased {
            add(append(id, true, self.messages[id].retain && !self.revoked.contains(id), None))?;
        }
        for (session, messages) in &self.sessions {
            let mut session = session.clone();
            for (entry, id) in session.unfinished.iter_mut().zip(messages) {
                entry.message = id.and_then(|id| sequences.get(&id).copied());
            }
            add(session.writes(TENANT))?;
        }
        loader.finish()
    }
}

fn message(stored: &database::Message) -> Option<Arc<Message>> {
    let any = topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };
    topic::check_name(&stored.topic, &any).ok()?;
    let mut props = Vec::new();
    Props::parse(&stored.properties, Place::Publish).ok()?.forwardable(&mut props);
    Some(Message::new(&MessageParts {
        tenant: TenantId(0),
        qos: QoS::from_bits(stored.qos)?,
        retain: stored.retain,
        expires: (stored.expires != 0)
            .then(|| Wall(stored.expires.max(0).cast_unsigned().saturating_mul(1000))),
        publisher: SessionUid(0),
        topic: &stored.topic,
        props: &props,
        payload: &stored.payload,
    }))
}
