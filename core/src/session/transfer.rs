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

mod replays;
mod tally;
mod times;

pub use tally::Tally;

use super::downgrade::Downgrade;
use super::record::{
    CursorRecord, FilterRecord, GroupCursor, GroupRecord, RawFilter, SessionFlags, SessionRecord, Stamp,
    StoredFilter, StoredInflight, UnfinishedDelivery, decode_watermark, inbound_tail, parse_inbound_tail,
};
use super::rewinds::Rewinds;
use crate::history;
use crate::ids::{NodeId, SessionUid, ShardIx};
use crate::message::{Message, QoS};
use crate::store::key::{Key, Space};
use crate::store::partitioned::{OFFLINE, ONLINE, owner_key};
use crate::store::position::{Partition, Position, Seq};
use crate::timeline::Timeline;
use crate::topic::{self, Subscriber, TopicIndex};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// Checks the syntax of a filter, but not its size.
const UNLIMITED: topic::Limits =
    topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };

/// A record that this version cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable(pub Key);

/// One session's records from the old store.
#[derive(Debug)]
struct Session {
    client: Box<str>,
    record: SessionRecord,
    cursor: CursorRecord,
    /// Its subscriptions, each with its index in `Transfer::feeds` if it can be owed messages.
    filters: Vec<(Box<str>, FilterRecord, Option<usize>)>,
    inbound: Vec<u16>,
    /// The filters through which it has messages in flight, but no subscription.
    removed: BTreeSet<Box<str>>,
    /// The new sequences of its in-flight messages, by packet ID.
    inflight: BTreeMap<u16, Seq>,
}

/// Tracks which messages are owed to one reader of the log: a persistent session's QoS 1 or 2 subscription,
/// or a shared group.
#[derive(Debug, Default)]
struct Feed {
    filter: Box<str>,
    /// The ID of the session or group.
    reader: SessionUid,
    /// This transfer has assigned `reader`. In the old log, that ID can only mean a group that has ended.
    is_new_reader: bool,
    /// The matching messages after this position of the old log are owed.
    floor: Position,
    /// The reader's cursor position. It replaces `floor` for messages that were stored for particular
    /// readers, because the start of the subscription does not apply to those.
    base: Position,
    /// A group's unacknowledged messages. They are owed even though they are not after `floor`.
    unfinished: BTreeSet<Seq>,
    /// Messages that are not owed again, because they are in flight and move with the session's window.
    held: BTreeSet<Seq>,
    /// The session's own messages up to here are not owed.
    own_from: Position,
    no_local: bool,
    downgrade: Option<Downgrade>,
    /// A replay is not owed earlier messages of the history.
    since: crate::time::Wall,
    /// Where a replay was subscribed to. It is owed what follows, even if a slow clock has dated that before `since`.
    subscribed: Position,
    rewinds: Rewinds,
    /// Its first message has been planned.
    started: bool,
    /// The position in the new log just before that message, once it is stored.
    start: Option<Position>,
    /// The new sequences of a group's unfinished messages that a session has in flight.
    claimable: Vec<Seq>,
}

impl Feed {
    /// A single node's group accepts a member's claim only to a message that its cursor lists.
    fn claimable_deliveries(&self) -> Vec<UnfinishedDelivery> {
        let delivery = |seq: &Seq| UnfinishedDelivery {
            pos: seq.located(),
            qos: QoS::AtLeastOnce,
            retain: false,
            is_started: false,
        };
        self.claimable.iter().map(delivery).collect()
    }

    fn is_owed(&self, seq: Seq, message: &Message, only: Option<&[SessionUid]>) -> bool {
        let covered = |position: &Position| position.covers(seq.partition(), seq);
        let unread = !covered(if only.is_some() { &self.base } else { &self.floor });
        (unread || self.unfinished.contains(&seq))
            && only.is_none_or(|readers| !self.is_new_reader && readers.contains(&self.reader))
            && !self.held.contains(&seq)
            && self.downgrade.as_ref().is_none_or(|downgrade| covered(downgrade.until()))
            && (history::is_since(message, self.since) || !covered(&self.subscribed))
            && !self.rewinds.skip(
                seq,
                message,
                only.is_some(),
                self.unfinished.contains(&seq),
                &Timeline::default(),
            )
            && !(message.publisher == self.reader && covered(&self.own_from))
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

/// Splits the rest of a key at its first NUL, into the client ID or group name and what follows it.
fn split(rest: &[u8]) -> Option<(&str, &[u8])> {
    let end = rest.iter().position(|byte| *byte == 0).unwrap_or(rest.len());
    Some((core::str::from_utf8(&rest[..end]).ok()?, rest.get(end + 1..).unwrap_or_default()))
}

/// A tenant's records, decoded.
#[derive(Default)]
struct Records<'a> {
    sessions: BTreeMap<&'a str, SessionRecord>,
    cursors: BTreeMap<&'a str, CursorRecord>,
    filters: BTreeMap<&'a str, Vec<(&'a str, RawFilter)>>,
    inbound: BTreeMap<&'a str, Vec<(u16, SessionUid)>>,
    groups: BTreeMap<(&'a str, &'a [u8]), GroupCursor>,
    /// The highest ID of a group.
    last_group: u64,
    watermarks: BTreeMap<u16, (u64, Position)>,
}

impl<'a> Records<'a> {
    fn add(&mut self, tenant: &str, key: &'a Key, value: &[u8]) -> Option<()> {
        let (space, _, rest) = key.split().filter(|(_, owner, _)| *owner == tenant)?;
        if space == Space::Watermark {
            self.watermarks.insert(u16::from_be_bytes(rest.try_into().ok()?), decode_watermark(value)?);
            return Some(());
        }
        let (name, tail) = split(rest)?;
        match space {
            Space::Session => drop(self.sessions.insert(name, SessionRecord::decode(value)?)),
            Space::Cursor => drop(self.cursors.insert(name, CursorRecord::decode(value)?)),
            Space::Filter => {
                let filter = core::str::from_utf8(tail).ok()?;
                let inner = topic::split_share(filter).ok()?.map_or(filter, |shared| shared.filter);
                topic::check_filter(inner, &UNLIMITED).ok()?;
                self.filters.entry(name).or_default().push((filter, RawFilter::decode(value)?));
            }
            Space::Inbound => self.inbound.entry(name).or_default().push(parse_inbound_tail(tail)?),
            Space::Group => {
                let led = GroupRecord::decode(value).map(|record| record.cursor);
                let cursor = led.or_else(|| GroupCursor::decode(value))?;
                self.last_group = self.last_group.max(cursor.restored_uid.map_or(0, |uid| uid.0));
                self.groups.insert((name, tail), cursor);
            }
            Space::Window | Space::Watermark | Space::Admin | Space::Node | Space::Outbox | Space::Owner => {
                return None;
            }
        }
        Some(())
    }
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
        let mut records = Records::default();
        for (key, value) in stored {
            records.add(tenant, key, value).ok_or_else(|| Unreadable(key.clone()))?;
        }
        let mut transfer = Transfer {
            tenant: tenant.into(),
            sessions: Vec::new(),
            groups: BTreeMap::new(),
            feeds: Vec::new(),
            index: TopicIndex::new(seed),
            inflight: BTreeMap::new(),
            streams: Vec::new(),
            tally: Tally::default(),
        };
        for (client, record) in core::mem::take(&mut records.sessions) {
            transfer.add_session(client, record, &mut records);
        }
        Ok(transfer)
    }

    fn add_session(&mut self, client: &str, record: SessionRecord, records: &mut Records<'_>) {
        let uid = record.uid;
        let online = record.away_since.is_none();
        let mut cursor =
            records.cursors.remove(client).filter(|cursor| cursor.owner == uid).unwrap_or_default();
        if let Some((_, watermark)) =
            records.watermarks.get(&record.owner).filter(|(run, _)| online && *run == cursor.stamp.idle_run())
        {
            cursor.base.raise_to(watermark);
        }
        for entry in cursor.inflight.iter().filter(|entry| !entry.released && entry.pos.1 > Seq(0)) {
            let holders = self.inflight.entry((entry.pos.1, entry.name.is_some())).or_default();
            holders.push((self.sessions.len(), entry.packet_id));
        }
        let mut filters = Vec::new();
        let mut removed = BTreeSet::new();
        let progress = cursor.history_by_filter();
        for (filter, raw) in records.filters.remove(client).unwrap_or_default() {
            let stored = match raw.of(uid) {
                StoredFilter::Subscribed(stored) => stored,
                StoredFilter::Removed { .. } => {
                    removed.insert(filter.into());
                    continue;
                }
                StoredFilter::Leftover => continue,
            };
            let downgrade = stored.downgrade.clone().filter(|downgrade| !downgrade.is_passed_by(&cursor));
            let durable = record.persistent && (stored.options.qos > QoS::AtMostOnce || downgrade.is_some());
            let feed = durable.then(|| match topic::split_share(filter) {
                Ok(Some(shared)) => self.join(shared, &stored.start, &cursor, records),
                _ => {
                    let mut floor = stored.start.clone();
                    floor.raise_to(&cursor.base);
                    self.add_feed(Feed {
                        filter: filter.into(),
                        reader: uid,
                        floor,
                        base: cursor.base.clone(),
                        held: sequences(cursor.inflight.iter().filter(|entry| !entry.apart)),
                        own_from: stored.own_from.as_deref().cloned().unwrap_or_default(),
                        no_local: stored.options.no_local,
                        downgrade,
                        ..Feed::default()
                    })
                }
            });
            if let Some((at, received)) = feed.zip(progress.get(filter)) {
                let feed = &mut self.feeds[at];
                feed.floor.raise_to(received);
                feed.base.raise_to(received);
                feed.unfinished.retain(|seq| !received.covers(seq.partition(), *seq));
            }
            filters.push((filter.into(), stored, feed));
        }
        // A connected client releases its packet IDs after the backup. Restored, they would swallow its next messages.
        let inbound = records.inbound.remove(client).into_iter().flatten();
        let inbound = inbound.filter(|(_, owner)| !online && *owner == uid).map(|(id, _)| id).collect();
        let inflight = BTreeMap::new();
        self.sessions.push(Session {
            client: client.into(),
            record,
            cursor,
            filters,
            inbound,
            removed,
            inflight,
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
        records: &Records<'_>,
    ) -> usize {
        let cursor = records.groups.get(&(shared.group, shared.filter.as_bytes()));
        let cursor = cursor.filter(|cursor| **cursor != GroupCursor::default());
        // Without a cursor, a replay starts in the past, not where it was subscribed to.
        let replay_start = history::Replay::of_group(shared.group).map(|replay| replay.position());
        let start = replay_start.as_ref().unwrap_or(subscribed);
        let name = (Box::from(shared.group), Box::from(shared.filter));
        let at = self.groups.get(&name).copied().unwrap_or_else(|| {
            let unused = SessionUid::of_restored_group(records.last_group, self.feeds.len());
            let restored_uid = cursor.and_then(|cursor| cursor.restored_uid);
            self.add_feed(Feed {
                filter: shared.filter.into(),
                reader: restored_uid.unwrap_or(unused),
                is_new_reader: restored_uid.is_none(),
                since: history::Replay::of_group(shared.group).map(|replay| replay.since).unwrap_or_default(),
                subscribed: subscribed.clone(),
                rewinds: cursor.map(|cursor| cursor.rewinds.clone()).unwrap_or_default(),
                floor: cursor.map_or(start, |cursor| &cursor.base).clone(),
                unfinished: cursor.map(|cursor| cursor.to_repeat().collect()).unwrap_or_default(),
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
        feed.held.extend(sequences(member.inflight.iter().filter(|e| e.apart && e.qos == QoS::ExactlyOnce)));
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
    pub fn persistent_sessions(&self) -> usize {
        self.sessions.iter().filter(|session| session.record.persistent).count()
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
            let filters = holders.iter().flat_map(|(session, _)| &self.sessions[*session].filters);
            all.entry(*seq).or_default().extend(filters.filter_map(|f| Some(&*self.feeds[f.2?].filter)));
            let removed = holders.iter().flat_map(|(session, _)| &self.sessions[*session].removed);
            all.entry(*seq).or_default().extend(removed.map(|filter| unshared(filter)));
        }
        for feed in &self.feeds {
            feed.unfinished.iter().for_each(|seq| _ = all.entry(*seq).or_default().insert(&feed.filter));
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

    /// Decides how to append a logged message, if it is needed. The messages of a topic must come in order.
    pub fn plan(&mut self, seq: Seq, message: &Message, only: Option<&[SessionUid]>) -> Option<Planned> {
        let inflight = self.inflight.get(&(seq, false)).cloned().unwrap_or_default();
        let mut dependents = Dependents { inflight, ..Dependents::default() };
        let mut owed = BTreeSet::new();
        let matching = self.matching(message);
        for at in &matching {
            let feed = &mut self.feeds[*at];
            let is_owed = feed.is_owed(seq, message, only);
            if only.is_none() && !feed.is_new_reader && (is_owed || feed.held.contains(&seq)) {
                feed.rewinds.note_reread(seq, message);
            }
            if is_owed {
                owed.insert(feed.reader);
                if feed.unfinished.contains(&seq) && !dependents.inflight.is_empty() {
                    dependents.claimable_in.push(*at);
                }
                dependents.feeds.extend((!core::mem::replace(&mut feed.started, true)).then_some(*at));
            }
        }
        if owed.is_empty() && dependents.inflight.is_empty() {
            return None;
        }
        for (session, _) in &dependents.inflight {
            let session = &mut self.sessions[*session];
            if !session.filters.iter().any(|(filter, ..)| topic::matches(unshared(filter), message.topic())) {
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
            self.feeds[at].claimable.push(seq);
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
        let uid = session.record.uid;
        let key = |space, parts: &[&[u8]]| Key::new(space, &self.tenant, parts);
        let record = SessionRecord {
            cursor_page: None,
            owner: 0,
            node: node.unwrap_or_default(),
            // Restored sessions are divided among all edges.
            flags: SessionFlags { is_dormant: false, ..session.record.flags },
            moved: false,
            ..session.record.clone()
        };
        let mut records = alloc::vec![(key(Space::Session, &[client]), record.encode())];
        let state = Bytes::from_static(if record.away_since.is_some() { OFFLINE } else { ONLINE });
        records.extend(node.map(|node| (owner_key(&self.tenant, node, client), state)));
        let mut cursor = CursorRecord {
            owner: uid,
            base: head.clone(),
            stamp: Stamp::default(),
            ..session.cursor.clone()
        };
        for (filter, stored, feed) in &session.filters {
            let feed = feed.map(|at| &self.feeds[at]);
            let start = feed.and_then(|feed| feed.start.as_ref()).unwrap_or(head).clone();
            if feed.is_some_and(|feed| feed.reader == uid) {
                cursor.base.lower_to(&start);
            }
            let written = node.map(|_| head.clone());
            let downgrade = feed.and_then(|feed| Some(feed.downgrade.as_ref()?.moved_to(head)));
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
        let uncursored = session
            .filters
            .iter()
            .filter(|(filter, _, feed)| feed.is_none() && filter.starts_with(history::STORED_PREFIX));
        cursor.history = uncursored.map(|(filter, ..)| (filter.clone(), head.clone())).collect();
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
        let inbound =
            session.inbound.iter().map(|id| key(Space::Inbound, &[client, &inbound_tail(uid, *id)]));
        records.extend(inbound.map(|key| (key, Bytes::from_static(&[1]))));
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
        let sessions = transfer.sessions.iter().map(|session| (session.client.clone(), session.record.uid));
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
