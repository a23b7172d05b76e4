//! Moves one tenant's stored sessions to another store, as when a backup is restored. This is an interface
//! between mast's own crates.
//!
//! A message is *owed* to a subscription that has yet to receive it. Log sequences mean nothing in the other
//! store, so the owed messages are appended again, and each subscription starts just before its first one.
//! The caller passes each old message to [`Transfer::plan`], appends it as planned and reports its new
//! sequence to [`Transfer::stored`]. [`Transfer::records`] then returns the session records with the new
//! positions.
//!
//! Cursors over several partitions need not fit into one order: one session may have received the first
//! message but not the second, and another the reverse. Such a message is appended for its receivers only.

mod feed;
mod records;
mod replays;
mod tally;
mod times;

pub use records::Records;
pub use tally::Tally;

use self::feed::{Exceptions, Feed};
use self::records::{Packed, Unpacked};
use super::record::{
    CursorRecord, FilterRecord, GroupCursor, GroupRecord, RawFilter, SessionFlags, SessionRecord, Stamp,
    StoredInflight, inbound_tail,
};
use crate::history;
use crate::ids::{NodeId, SessionUid, ShardIx};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::store::key::{Key, Space};
use crate::store::partitioned::{OFFLINE, ONLINE, owner_key};
use crate::store::position::{Partition, Position, Seq};
use crate::topic::{self, Subscriber, TopicIndex};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// A record that this version cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable(pub Key);

/// One session's records from the old store.
#[derive(Debug)]
struct Session {
    client: Box<str>,
    records: Packed,
    /// For each of its subscriptions, the index in `Transfer::feeds` if it can be owed messages.
    feeds: Box<[Option<usize>]>,
    /// The filters through which it has messages in flight, but no subscription.
    removed: BTreeSet<Box<str>>,
    /// The new sequences of its in-flight messages, by packet ID.
    inflight: BTreeMap<u16, Seq>,
}

impl Session {
    fn unpack(&self) -> Option<Unpacked<'_>> {
        self.records.unpack().debug_expect("it was unpacked when it was added")
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        let filters = self.unpack().map(|unpacked| unpacked.filters).unwrap_or_default();
        filters.iter().any(|(filter, _)| topic::matches(unshared(filter), topic))
    }
}

#[derive(Clone, Copy, Debug)]
struct FeedIx(usize);

impl Subscriber for FeedIx {
    type Key = usize;
    fn key(&self) -> usize {
        self.0
    }
}

/// The subscriptions that start at a message and the in-flight entries that refer to it. They need its new
/// sequence, so pass this to [`Transfer::stored`].
#[derive(Debug, Default)]
pub struct Dependents {
    feeds: Vec<usize>,
    /// The feeds of the groups in which a member may claim the message.
    claimable_in: Vec<usize>,
    inflight: Vec<(usize, u16)>,
}

/// How to append a message.
#[derive(Debug)]
pub struct Planned {
    /// The sessions and groups that may read it, or `None` for all whose subscriptions have started.
    pub only: Option<Vec<SessionUid>>,
    /// Pass these to [`Transfer::stored`] once the message is stored.
    pub dependents: Dependents,
}

/// Plans the transfer of one tenant's sessions and groups, and produces their records for the new store.
#[derive(Debug)]
pub struct Transfer {
    tenant: Box<str>,
    sessions: Vec<Session>,
    persistent_sessions: usize,
    /// The feed of each group, by name and filter.
    groups: BTreeMap<(Box<str>, Box<str>), usize>,
    feeds: Vec<Feed>,
    index: TopicIndex<FeedIx>,
    /// Sessions and packet IDs by sequence, and by whether a retained replay sent the message.
    inflight: BTreeMap<(Seq, bool), Vec<(usize, u16)>>,
    /// The filters of the tenant's streams.
    streams: Vec<Box<str>>,
    tally: Tally,
}

fn unshared(filter: &str) -> &str {
    topic::split_share(filter).ok().flatten().map_or(filter, |shared| shared.filter)
}

/// The filter of a replay in the new store; `None` for any other subscription. Its cursor there selects exactly what it is
/// owed. Its start time is left behind, because that would hide new messages while the clock shows an earlier one.
fn untimed_replay(filter: &str) -> Option<String> {
    let shared = topic::split_share(filter).ok()??;
    let group = history::Replay::untimed_group(shared.group)?;
    Some(alloc::format!("$share/{group}/{}", shared.filter))
}

fn sequences<'a>(entries: impl Iterator<Item = &'a StoredInflight>) -> BTreeSet<Seq> {
    entries.map(|entry| entry.pos.1).collect()
}

impl Transfer {
    /// The key spaces of the records that [`Transfer::new`] takes.
    pub const SPACES: [Space; 6] =
        [Space::Session, Space::Filter, Space::Cursor, Space::Inbound, Space::Group, Space::Watermark];

    /// Reads a tenant's records. `seed` keys a hash table.
    ///
    /// # Errors
    /// A record is malformed, or belongs to another tenant.
    pub fn new(tenant: &str, stored: &[(Key, Bytes)], seed: u64) -> Result<Transfer, Unreadable> {
        let mut records = Records::new(tenant);
        for (key, value) in stored {
            records.add(key, value)?;
        }
        Ok(Transfer::of(records, seed))
    }

    /// Like [`Transfer::new`], for records that have been collected.
    #[must_use]
    pub fn of(mut records: Records, seed: u64) -> Transfer {
        let mut transfer = Transfer {
            tenant: records.tenant.clone(),
            sessions: Vec::with_capacity(records.clients.len()),
            persistent_sessions: 0,
            groups: BTreeMap::new(),
            feeds: Vec::with_capacity(records.filter_count),
            index: TopicIndex::new(seed),
            inflight: BTreeMap::new(),
            streams: Vec::new(),
            tally: Tally::default(),
        };
        for (client, packed) in core::mem::take(&mut records.clients) {
            transfer.add_session(client, packed, &records);
        }
        transfer
    }

    fn add_session(&mut self, client: Box<str>, mut packed: Packed, records: &Records) {
        packed.shrink();
        let Some(Unpacked { record, mut cursor, filters, removed, .. }) = packed.unpack() else { return };
        let online = record.away_since.is_none();
        if let Some((_, watermark)) =
            records.watermarks.get(&record.owner).filter(|(run, _)| online && *run == cursor.stamp.idle_run())
        {
            cursor.base.raise_to(watermark);
        }
        for entry in cursor.inflight.iter().filter(|entry| !entry.released && entry.pos.1 > Seq(0)) {
            let holders = self.inflight.entry((entry.pos.1, entry.name.is_some())).or_default();
            holders.push((self.sessions.len(), entry.packet_id));
        }
        let mut feeds = Vec::with_capacity(filters.len());
        let progress = cursor.history_by_filter();
        for (filter, stored) in filters {
            let downgrade = stored.downgrade.filter(|downgrade| !downgrade.is_passed_by(&cursor));
            let durable = record.persistent && (stored.options.qos > QoS::AtMostOnce || downgrade.is_some());
            let feed = durable.then(|| match topic::split_share(filter) {
                Ok(Some(shared)) => self.join(shared, &stored.start, &cursor, records),
                _ => {
                    let mut floor = stored.start.clone();
                    floor.raise_to(&cursor.base);
                    let exceptions = Exceptions {
                        held: sequences(cursor.inflight.iter().filter(|entry| !entry.apart)),
                        own_from: stored.own_from.as_deref().cloned().unwrap_or_default(),
                        downgrade,
                        ..Exceptions::default()
                    };
                    self.add_feed(Feed {
                        filter: filter.into(),
                        reader: record.uid,
                        floor,
                        base: cursor.base.clone(),
                        no_local: stored.options.no_local,
                        exceptions: exceptions.if_any(),
                        ..Feed::default()
                    })
                }
            });
            if let Some((at, received)) = feed.zip(progress.get(filter)) {
                let feed = &mut self.feeds[at];
                feed.floor.raise_to(received);
                feed.base.raise_to(received);
                if let Some(exceptions) = &mut feed.exceptions {
                    exceptions.unfinished.retain(|seq| !received.covers(seq.partition(), *seq));
                }
            }
            feeds.push(feed);
        }
        let removed = removed.into_iter().map(Box::from).collect();
        self.persistent_sessions += usize::from(record.persistent);
        self.sessions.push(Session {
            client,
            records: packed,
            feeds: feeds.into(),
            removed,
            inflight: BTreeMap::new(),
        });
    }

    fn add_feed(&mut self, feed: Feed) -> usize {
        self.index.insert(&feed.filter, FeedIx(self.feeds.len()));
        self.feeds.push(feed);
        self.feeds.len() - 1
    }

    /// Adds a persistent member to a group, and returns the group's feed.
    fn join(
        &mut self,
        shared: topic::Shared<'_>,
        subscribed: &Position,
        member: &CursorRecord,
        records: &Records,
    ) -> usize {
        let cursor = records.groups.get(&(shared.group.into(), shared.filter.as_bytes().into()));
        let cursor = cursor.filter(|cursor| **cursor != GroupCursor::default());
        // Without a cursor, a replay starts in the past, not where it was subscribed to.
        let replay_start = history::Replay::of_group(shared.group).map(|replay| replay.position());
        let start = replay_start.as_ref().unwrap_or(subscribed);
        let name = (Box::from(shared.group), Box::from(shared.filter));
        let at = self.groups.get(&name).copied().unwrap_or_else(|| {
            let unused = SessionUid::of_restored_group(records.last_group.0, self.feeds.len());
            let restored_uid = cursor.and_then(|cursor| cursor.restored_uid);
            let exceptions = Exceptions {
                is_new_reader: restored_uid.is_none(),
                since: history::Replay::of_group(shared.group).map(|replay| replay.since).unwrap_or_default(),
                subscribed: subscribed.clone(),
                rewinds: cursor.map(|cursor| cursor.rewinds.clone()).unwrap_or_default(),
                unfinished: cursor.map(|cursor| cursor.to_repeat().collect()).unwrap_or_default(),
                ..Exceptions::default()
            };
            self.add_feed(Feed {
                filter: shared.filter.into(),
                reader: restored_uid.unwrap_or(unused),
                floor: cursor.map_or(start, |cursor| &cursor.base).clone(),
                exceptions: exceptions.if_any(),
                ..Feed::default()
            })
        });
        self.groups.insert(name, at);
        let feed = &mut self.feeds[at];
        if cursor.is_none() {
            feed.floor.lower_to(start);
        }
        feed.base.clone_from(&feed.floor);
        // A QoS 2 delivery that has begun stays with its member.
        let begun = sequences(member.inflight.iter().filter(|e| e.apart && e.qos == QoS::ExactlyOnce));
        feed.exceptions.get_or_insert_default().held.extend(begun);
        at
    }

    /// Notes that a stream's history is transferred first. Its messages that are still owed are then appended for their
    /// readers only, or the history would have them twice.
    pub fn add_stream(&mut self, filter: &str) {
        self.streams.push(filter.into());
    }

    /// The deliveries that have been planned.
    #[must_use]
    pub const fn tally(&self) -> Tally {
        self.tally
    }

    /// The number of sessions that outlive their connection.
    #[must_use]
    pub const fn persistent_sessions(&self) -> usize {
        self.persistent_sessions
    }

    /// Each filter with the position after which a subscriber is owed its messages.
    pub fn floors(&self) -> BTreeMap<&str, Position> {
        let mut floors = BTreeMap::<&str, Position>::new();
        for feed in &self.feeds {
            floors.entry(&feed.filter).or_insert_with(|| feed.floor.clone()).lower_to(&feed.floor);
        }
        floors
    }

    /// The logged messages that are in flight, each with the filters through which it may have been received.
    pub fn in_flight(&self) -> BTreeMap<Seq, BTreeSet<&str>> {
        let mut all = BTreeMap::<Seq, BTreeSet<&str>>::new();
        for ((seq, _), holders) in self.inflight.iter().filter(|((_, retained), _)| !retained) {
            let feeds = holders.iter().flat_map(|(session, _)| &self.sessions[*session].feeds);
            all.entry(*seq).or_default().extend(feeds.flatten().map(|at| &*self.feeds[*at].filter));
            let removed = holders.iter().flat_map(|(session, _)| &self.sessions[*session].removed);
            all.entry(*seq).or_default().extend(removed.map(|filter| unshared(filter)));
        }
        for feed in &self.feeds {
            feed.unfinished().for_each(|seq| _ = all.entry(seq).or_default().insert(&feed.filter));
        }
        all
    }

    /// For a log with a single partition, the sequence up to which no message is needed. `None` if nothing
    /// reads the log.
    pub fn oldest(&self) -> Option<Seq> {
        let floors = self.feeds.iter().map(|feed| feed.base.get(Partition(0)));
        floors.chain(self.in_flight().keys().next().map(|seq| Seq(seq.0.saturating_sub(1)))).min()
    }

    /// The indexes of the feeds whose filters match `message`, except those for which No Local excludes it.
    fn matching(&self, message: &Message) -> Vec<usize> {
        let mut lists = Vec::new();
        self.index.matches(message.topic(), &mut lists);
        let feeds = lists.iter().flat_map(|list| self.index.list(*list)).map(|at| at.0);
        feeds
            .filter(|at| !(self.feeds[*at].no_local && self.feeds[*at].reader == message.publisher))
            .collect()
    }

    /// Whether a logged message is owed or in flight. `only` lists its readers if it is stored for them alone.
    /// [`Transfer::plan`] can still omit a restored copy, once it has planned the same message for a rewind.
    pub fn needs(&self, seq: Seq, message: &Message, only: Option<&[SessionUid]>) -> bool {
        self.inflight.contains_key(&(seq, false))
            || self.matching(message).into_iter().any(|at| self.feeds[at].is_owed(seq, message, only))
    }

    /// Adds a logged message's deliveries to `tally`, as [`Transfer::plan`] does for sessions without rewinds.
    pub fn count(&self, tally: &mut Tally, seq: Seq, message: &Message, only: Option<&[SessionUid]>) {
        let feeds = self.matching(message).into_iter().map(|at| &self.feeds[at]);
        let owed = feeds.filter(|feed| feed.is_owed(seq, message, only)).map(|feed| feed.reader);
        tally.add(message, BTreeSet::from_iter(owed).into_iter());
    }

    /// Decides how to append a logged message, if it is needed. The messages of a topic must come in order.
    pub fn plan(&mut self, seq: Seq, message: &Message, only: Option<&[SessionUid]>) -> Option<Planned> {
        let inflight = self.inflight.get(&(seq, false)).cloned().unwrap_or_default();
        let mut dependents = Dependents { inflight, ..Dependents::default() };
        let mut owed = BTreeSet::new();
        let matching = self.matching(message);
        for at in &matching {
            let feed = &mut self.feeds[*at];
            let is_owed = feed.is_owed(seq, message, only);
            if let Some(exceptions) = &mut feed.exceptions {
                if only.is_none() && !exceptions.is_new_reader && (is_owed || exceptions.held.contains(&seq))
                {
                    exceptions.rewinds.note_reread(seq, message);
                }
                if is_owed && exceptions.unfinished.contains(&seq) && !dependents.inflight.is_empty() {
                    dependents.claimable_in.push(*at);
                }
            }
            if is_owed {
                owed.insert(feed.reader);
                dependents.feeds.extend((!core::mem::replace(&mut feed.started, true)).then_some(*at));
            }
        }
        if owed.is_empty() && dependents.inflight.is_empty() {
            return None;
        }
        for (session, _) in &dependents.inflight {
            let session = &mut self.sessions[*session];
            if !session.is_subscribed_to(message.topic()) {
                session.removed.insert(message.topic().into());
            }
        }
        self.tally.add(message, owed.iter().copied());
        // A subscription that has already started would read this message from the new log. If it is not owed
        // the message, the message must be restricted to the readers that are.
        let conflict =
            matching.iter().map(|at| &self.feeds[*at]).any(|f| f.started && !owed.contains(&f.reader));
        let conflict = conflict || self.streams.iter().any(|filter| topic::matches(filter, message.topic()));
        Some(Planned { only: conflict.then(|| owed.into_iter().collect()), dependents })
    }

    /// The in-flight entries that refer to the retained message with the old sequence `seq`.
    pub fn plan_retained(&self, seq: Seq) -> Dependents {
        Dependents {
            feeds: Vec::new(),
            claimable_in: Vec::new(),
            inflight: self.inflight.get(&(seq, true)).cloned().unwrap_or_default(),
        }
    }

    /// Records that a message was stored as `seq`. `before` must cover exactly the messages that were planned
    /// before it.
    pub fn stored(&mut self, dependents: Dependents, before: &Position, seq: Seq) {
        for at in dependents.feeds {
            self.feeds[at].start = Some(before.clone());
        }
        for at in dependents.claimable_in {
            self.feeds[at].exceptions.get_or_insert_default().claimable.push(seq);
        }
        for (session, packet_id) in dependents.inflight {
            self.sessions[session].inflight.insert(packet_id, seq);
        }
    }

    /// The records for the new store, whose log ends at `head`. In a cluster, `node` owns the sessions until an edge takes
    /// them over. Before any message is stored, the records keep everything after `head` from being trimmed.
    pub fn records(&self, head: &Position, node: Option<NodeId>) -> impl Iterator<Item = (Key, Bytes)> {
        let groups = self.groups.iter().map(move |((name, filter), at)| {
            let feed = &self.feeds[*at];
            let base = feed.start.as_ref().unwrap_or(head).clone();
            let cursor = GroupCursor { restored_uid: Some(feed.reader), base, ..GroupCursor::default() };
            let value = match node {
                Some(leader) => GroupRecord { leader, shard: ShardIx(0), cursor }.encode(),
                None => GroupCursor { unfinished: feed.claimable_deliveries(), ..cursor }.encode(),
            };
            let untimed = history::Replay::untimed_group(name);
            let name: &str = untimed.as_deref().unwrap_or(name);
            (Key::new(Space::Group, &self.tenant, &[name.as_bytes(), filter.as_bytes()]), value)
        });
        groups.chain(self.sessions.iter().flat_map(move |session| self.records_of(session, head, node)))
    }

    fn records_of(&self, session: &Session, head: &Position, node: Option<NodeId>) -> Vec<(Key, Bytes)> {
        let client = session.client.as_bytes();
        let Some(old) = session.unpack() else { return Vec::new() };
        let uid = old.record.uid;
        let key = |space, parts: &[&[u8]]| Key::new(space, &self.tenant, parts);
        let record = SessionRecord {
            cursor_page: None,
            owner: 0,
            node: node.unwrap_or_default(),
            // Restored sessions are divided among all edges.
            flags: SessionFlags { is_dormant: false, ..old.record.flags },
            moved: false,
            ..old.record
        };
        let mut records = alloc::vec![(key(Space::Session, &[client]), record.encode())];
        let state = Bytes::from_static(if record.away_since.is_some() { OFFLINE } else { ONLINE });
        records.extend(node.map(|node| (owner_key(&self.tenant, node, client), state)));
        let mut cursor =
            CursorRecord { owner: uid, base: head.clone(), stamp: Stamp::default(), ..old.cursor };
        let subscriptions = || old.filters.iter().zip(&session.feeds);
        for ((filter, stored), feed) in subscriptions() {
            let feed = feed.map(|at| &self.feeds[at]);
            let start = feed.and_then(|feed| feed.start.as_ref()).unwrap_or(head).clone();
            if feed.is_some_and(|feed| feed.reader == uid) {
                cursor.base.lower_to(&start);
            }
            let written = node.map(|_| head.clone());
            let downgrade =
                feed.and_then(|feed| Some(feed.exceptions.as_ref()?.downgrade.as_ref()?.moved_to(head)));
            let value = FilterRecord { start, downgrade, own_from: None, written, ..*stored }.encode(uid);
            let untimed = if feed.is_some() { untimed_replay(filter) } else { None };
            let filter: &str = untimed.as_deref().unwrap_or(filter);
            records.push((key(Space::Filter, &[client, filter.as_bytes()]), value));
        }
        cursor.inflight.retain_mut(|entry| {
            let seq = session.inflight.get(&entry.packet_id).copied();
            entry.pos = seq.unwrap_or_default().located();
            if seq.is_none() {
                entry.name = None;
            }
            // The client may know the packet ID of a QoS 2 message whose body is gone.
            seq.is_some() || entry.qos == QoS::ExactlyOnce
        });
        cursor.replays.iter_mut().for_each(|replay| replay.fence = Some(head.clone()));
        // A replay's progress has gone into its group's cursor. At QoS 0 there is none, and it continues with new messages.
        let uncursored = subscriptions()
            .filter(|((filter, _), feed)| feed.is_none() && filter.starts_with(history::STORED_PREFIX));
        cursor.history = uncursored.map(|((filter, _), _)| (Box::from(*filter), head.clone())).collect();
        if node.is_some() {
            let value = RawFilter::removed(uid, head.clone()).encode();
            records.extend(
                session
                    .removed
                    .iter()
                    .map(|filter| (key(Space::Filter, &[client, filter.as_bytes()]), value.clone())),
            );
        }
        records.push((key(Space::Cursor, &[client]), cursor.encode()));
        // A connected client releases its packet IDs after the backup. Restored, they would swallow its next messages.
        if record.away_since.is_some() {
            let inbound =
                old.inbound.iter().map(|id| key(Space::Inbound, &[client, &inbound_tail(uid, *id)]));
            records.extend(inbound.map(|key| (key, Bytes::from_static(&[1]))));
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SubOptions;
    use crate::ids::TenantId;
    use crate::message::MessageParts;
    use crate::rng::Rng;
    use crate::session::import::{ImportedSession, Owner};
    use crate::store::port::Write;
    use crate::time::Wall;
    use alloc::format;
    use alloc::sync::Arc;

    const TOPICS: [&str; 4] = ["a/1", "a/2", "b/1", "b/2"];
    const FILTERS: [&str; 6] = ["#", "a/+", "+/2", "b/1", "$share/g/#", "$share/h/a/#"];

    /// A sequence, a message whose payload identifies it, and its readers.
    type Log = Vec<(Seq, Arc<Message>, Option<Vec<SessionUid>>)>;

    fn position(rng: &mut Rng) -> Position {
        (1..=2).map(|partition| Seq::packed(Partition(partition), rng.next_u64() % 14, 0)).collect()
    }

    /// Sessions and groups with random cursors on a log of two partitions.
    fn source(rng: &mut Rng) -> (Vec<(Key, Bytes)>, Log) {
        let mut log = Log::new();
        for (partition, number) in
            (1..=2).flat_map(|partition| (1..=12).map(move |number| (partition, number)))
        {
            let message = Message::new(&MessageParts {
                tenant: TenantId(0),
                qos: QoS::ExactlyOnce,
                retain: false,
                expires: None,
                publisher: SessionUid(0),
                topic: TOPICS[(2 * (partition - 1) + rng.next_u64() % 2) as usize],
                props: &[],
                payload: &[partition as u8, number as u8],
            });
            log.push((Seq::packed(Partition(partition as u16), number, 0), message, None));
        }
        let mut records = BTreeMap::new();
        for uid in [1, 3, 5, 7].map(SessionUid) {
            let options = SubOptions { qos: QoS::ExactlyOnce, ..SubOptions::default() };
            let filters = FILTERS.into_iter().filter(|_| rng.next_u64().is_multiple_of(3));
            let session = ImportedSession {
                uid,
                client_id: format!("c{}", uid.0).into(),
                owner: Owner::Unknown,
                away_since: Wall(1),
                expiry_secs: 60,
                subscriptions: filters.map(|filter| (filter.into(), options, 0)).collect(),
                unfinished: Vec::new(),
                unreleased: Vec::new(),
            };
            for write in session.writes("t") {
                let Write::Put { key, mut value, .. } = write else { continue };
                if key.space() == Some(Space::Cursor) {
                    value =
                        CursorRecord { owner: uid, base: position(rng), ..CursorRecord::default() }.encode();
                } else if key.space() == Some(Space::Filter) {
                    value =
                        FilterRecord { options, start: position(rng), ..FilterRecord::default() }.encode(uid);
                }
                records.insert(key, value);
            }
        }
        let group = GroupCursor { base: position(rng), ..GroupCursor::default() };
        records.insert(Key::new(Space::Group, "t", &[b"g", b"#"]), group.encode());
        (records.into_iter().collect(), log)
    }

    /// The payloads that each session and group is owed, in order.
    fn owed(records: &[(Key, Bytes)], log: &Log) -> BTreeMap<Box<str>, Vec<Vec<u8>>> {
        let transfer = Transfer::new("t", records, 1).unwrap();
        let sessions = transfer
            .sessions
            .iter()
            .map(|session| (session.client.clone(), session.unpack().unwrap().record.uid));
        let groups = transfer.groups.iter().map(|((name, _), at)| (name.clone(), transfer.feeds[*at].reader));
        let owed = |reader| {
            let feeds = || transfer.feeds.iter().filter(move |feed| feed.reader == reader);
            let messages = log.iter().filter(|(seq, message, only)| {
                feeds().any(|f| {
                    topic::matches(&f.filter, message.topic()) && f.is_owed(*seq, message, only.as_deref())
                })
            });
            messages.map(|(_, message, _)| message.payload().to_vec()).collect()
        };
        sessions.chain(groups).map(|(name, reader)| (name, owed(reader))).collect()
    }

    fn moved(records: &[(Key, Bytes)], log: &Log) -> (Vec<(Key, Bytes)>, Log) {
        let (mut transfer, mut new) = (Transfer::new("t", records, 1).unwrap(), Log::new());
        let mut head = Position::from_iter([Seq(100)]);
        for (seq, message, only) in log {
            let needed = transfer.needs(*seq, message, only.as_deref());
            let planned = transfer.plan(*seq, message, only.as_deref());
            assert_eq!(needed, planned.is_some());
            let Some(Planned { only, dependents }) = planned else { continue };
            let seq = Seq(101 + new.len() as u64);
            transfer.stored(dependents, &head, seq);
            head.raise(Partition(0), seq);
            new.push((seq, Arc::clone(message), only));
        }
        (transfer.records(&head, None).collect(), new)
    }

    #[test]
    fn subscriptions_keep_their_pending_messages_when_sessions_are_moved_between_stores_twice() {
        let mut restricted = 0;
        for seed in 0..300 {
            let (records, log) = source(&mut Rng::new(seed));
            let once = moved(&records, &log);
            let twice = moved(&once.0, &once.1);
            assert_eq!(owed(&once.0, &once.1), owed(&records, &log), "seed {seed}");
            assert_eq!(owed(&twice.0, &twice.1), owed(&records, &log), "seed {seed}");
            restricted += once.1.iter().filter(|(.., only)| only.is_some()).count();
        }
        assert!(restricted > 100, "{restricted}");
    }

    #[test]
    fn a_session_transfer_refuses_a_record_of_another_tenant() {
        let (records, _) = source(&mut Rng::new(1));
        assert_eq!(Transfer::new("other", &records, 1).unwrap_err(), Unreadable(records[0].0.clone()));
    }
}
