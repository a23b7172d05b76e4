//! Commits the contents of a backup to a store.

use super::loaded_records::LoadedRecords;
use super::pace::{BURST, BURST_BYTES, Pace};
use super::room;
use crate::store_handle::StoreHandle;
use bytes::Bytes;
use mast_base::clock::Clock;
use mast_base::model::usage::{self, Decoder, RecordId};
use mast_core::cluster::{node_key, records::owner};
use mast_core::ids::{NodeId, OpId, SessionUid, ShardIx, TenantId};
use mast_core::message::{Message, MessageParts};
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::owner_key;
use mast_core::store::port::{Append, CommitResult, Durability, Expect, Refusal, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::transfer::{Dependents, Planned, Records, Tally, Transfer};
use mast_obs::reclaim::release_free_memory;
use mast_store::export::Logged;
use mast_store::{Event, Sink};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Limits on the commits in progress.
const WINDOW: usize = 2048;
const WINDOW_BYTES: usize = 1 << 20;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(120);
/// A message with more readers is stored again for the others, because a cluster lists them in a header.
const MAX_READERS: usize = 512;

type Done = (OpId, CommitResult);

struct Results(Sender<Done>);

impl Sink for Results {
    fn deliver(&mut self, events: Vec<Event>) {
        for event in events {
            if let Event::CommitDone { op, result } = event {
                // The receiver is gone only after a failure.
                self.0.send((op, result)).unwrap_or_default();
            }
        }
    }
}

/// The sinks with which to open the store, and the receiver of their commit results. The first sink counts as a shard.
/// It never reports which log entries it needs, so a single node's log is not trimmed.
pub fn sinks() -> (Vec<Box<dyn Sink>>, Receiver<Done>) {
    let (sender, results) = channel();
    (vec![Box::new(Results(sender.clone())), Box::new(Results(sender))], results)
}

struct Pending {
    bytes: usize,
    /// Set for a message.
    dependents: Option<Dependents>,
    last: Option<Seq>,
}

/// Selects the sink of a loader's commit results, and marks the IDs of its commits.
#[derive(Clone, Copy, Debug)]
pub struct Lane {
    sink: ShardIx,
    generation: u32,
}

impl Lane {
    pub const fn new(sink: ShardIx, generation: u32) -> Lane {
        Lane { sink, generation }
    }
}

/// The state of a load into a running broker.
pub struct Online {
    tenant: TenantId,
    lane: Lane,
    /// The condition of every commit of keys.
    guard: Option<Write>,
    pace: Pace,
    /// On a single node: the stored records of the sessions and groups.
    records: LoadedRecords,
    /// A single node has not freed space in time, so the load no longer waits for that.
    has_waited_in_vain: bool,
}

impl Online {
    pub fn new(tenant: TenantId, lane: Lane, guard: Option<Write>) -> Online {
        Online {
            tenant,
            lane,
            guard,
            pace: Pace::default(),
            records: LoadedRecords::default(),
            has_waited_in_vain: false,
        }
    }
}

pub struct Loader {
    online: Option<Online>,
    store: StoreHandle,
    /// In a cluster: the owner of the restored sessions.
    node: Option<NodeId>,
    results: Receiver<Done>,
    /// Commits in the order of their numbers, which start at `first`.
    pending: VecDeque<Pending>,
    first: u32,
    bytes: usize,
    /// Covers every commit before `first`.
    head: Position,
    /// The sessions of the tenant that is being loaded.
    sessions: Option<(TenantId, String, Transfer)>,
    /// What the sessions of each finished tenant are owed.
    expected: Vec<(TenantId, String, Tally)>,
}

fn failure(result: &CommitResult) -> io::Error {
    io::Error::other(match result {
        CommitResult::Refused(Refusal::Full) => "the store is full".to_owned(),
        CommitResult::Refused(Refusal::TooLarge) => {
            "a message or record is too large for this store; raise mqtt.max_packet_size".to_owned()
        }
        other => format!("a write to the store failed: {other:?}"),
    })
}

pub fn put((key, value): (Key, Bytes)) -> Write {
    Write::Put { key, value, expect: Expect::Any }
}

pub fn delete(key: Key) -> Write {
    Write::Delete { key, expect: Expect::Any }
}

impl Loader {
    pub fn new(store: StoreHandle, results: Receiver<Done>, head: Position, node: Option<NodeId>) -> Loader {
        if let StoreHandle::Shared(client) = &store {
            client.log().keep_commit_order();
        }
        Loader::create(store, results, head, node)
    }

    /// Loads one tenant, in short bursts, while the store serves the others.
    pub fn online(
        store: StoreHandle,
        results: Receiver<Done>,
        online: Online,
        node: Option<NodeId>,
    ) -> Loader {
        if let StoreHandle::Shared(client) = &store {
            client.log().keep_order_of(Some(online.tenant));
        }
        let head = store.log_end();
        let mut loader = Loader::create(store, results, head, node);
        loader.online = Some(online);
        loader
    }

    pub const fn store(&self) -> &StoreHandle {
        &self.store
    }

    /// After an online load into a single node: the records that its shards need.
    pub fn take_records(&mut self) -> LoadedRecords {
        self.online.as_mut().map(|online| std::mem::take(&mut online.records)).unwrap_or_default()
    }

    fn create(store: StoreHandle, results: Receiver<Done>, head: Position, node: Option<NodeId>) -> Loader {
        Loader {
            online: None,
            expected: Vec::new(),
            store,
            node,
            results,
            pending: VecDeque::new(),
            first: 0,
            bytes: 0,
            head,
            sessions: None,
        }
    }

    fn submit(&mut self, write: Write, dependents: Option<Dependents>, class: Durability) -> io::Result<()> {
        let writes = vec![write];
        let bytes = mast_store::client::bytes_of(&writes);
        self.queue(writes, dependents, class)?;
        if self.online.as_mut().is_some_and(|online| online.pace.add(bytes)) { self.pause() } else { Ok(()) }
    }

    /// Ends a burst of an online load.
    fn pause(&mut self) -> io::Result<()> {
        self.flush()?;
        if let Some(online) = &mut self.online {
            online.pace.pause();
            // Keys and retained messages take space in the journal until a checkpoint covers them.
            if let StoreHandle::Own(store) = &self.store
                && !online.has_waited_in_vain
            {
                online.has_waited_in_vain = !room::wait_until(|| !store.is_nearly_full());
            }
        }
        Ok(())
    }

    fn queue(
        &mut self,
        writes: Vec<Write>,
        dependents: Option<Dependents>,
        class: Durability,
    ) -> io::Result<()> {
        while self.pending.len() >= WINDOW
            || self.bytes >= WINDOW_BYTES
            || self.store.is_congested() && !self.pending.is_empty()
        {
            self.receive()?;
        }
        let idx = self.first.wrapping_add(self.pending.len() as u32);
        let bytes = mast_store::client::bytes_of(&writes);
        let Lane { sink, generation } =
            self.online.as_ref().map_or(Lane::new(ShardIx(0), 0), |online| online.lane);
        let queued = self.store.commit(sink, OpId { idx, generation }, writes, class);
        queued.map_err(|refusal| failure(&CommitResult::Refused(refusal)))?;
        self.bytes += bytes;
        self.pending.push_back(Pending { bytes, dependents, last: None });
        Ok(())
    }

    /// Waits for one result. Results of different partitions come in any order.
    fn receive(&mut self) -> io::Result<()> {
        let (op, result) =
            self.results.recv_timeout(COMMIT_TIMEOUT).map_err(|_| failure(&CommitResult::Unknown))?;
        let CommitResult::Done { last } = result else { return Err(failure(&result)) };
        if let Some(pending) = self.pending.get_mut(op.idx.wrapping_sub(self.first) as usize) {
            pending.last = Some(last);
        }
        while let Some(Pending { bytes, dependents, last: Some(last) }) =
            self.pending.pop_front_if(|p| p.last.is_some())
        {
            // A session's cursor is the position before its first message. Partition 0 of a cluster holds only keys.
            if last.partition().0 > 0 && self.head.covers(last.partition(), last) {
                return Err(io::Error::other("the store changed the order of the messages"));
            }
            if let Some(((.., sessions), dependents)) = self.sessions.as_mut().zip(dependents) {
                sessions.stored(dependents, &self.head, last);
            }
            self.head.raise(last.partition(), last);
            (self.first, self.bytes) = (self.first.wrapping_add(1), self.bytes - bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.pending.is_empty() {
            self.receive()?;
        }
        Ok(())
    }

    pub fn write(&mut self, write: Write) -> io::Result<()> {
        self.submit(write, None, Durability::Stored)
    }

    /// Stores a write on stable storage, after all earlier ones.
    pub fn write_durably(&mut self, write: Write) -> io::Result<()> {
        self.flush()?;
        self.submit(write, None, Durability::Synced)?;
        self.flush()
    }

    /// Stores a usage record, unless the store has that version or a later one. Other usage records stay.
    pub fn usage(&mut self, id: RecordId, value: Bytes) -> io::Result<()> {
        let (key, groups) = (id.key(), [usage::group_name(id.hour, id.bucket)]);
        let samples = |record: &[u8]| Decoder::new(record).ok().map(|decoder| decoder.samples());
        let existing = self.store.export().usage(&groups, Seq(0))?;
        if existing.iter().any(|(other, stored)| *other == key && samples(stored) >= samples(&value)) {
            return Ok(());
        }
        self.write(put((key, value)))
    }

    fn append_retained(&mut self, message: Arc<Message>, dependents: Option<Dependents>) -> io::Result<()> {
        let append = Append { message, partition: Partition(0), log: false, retain: true, spill: None };
        self.submit(Write::Append(append), dependents, Durability::Stored)
    }

    /// Deletes a tenant's sessions and retained messages. Its log is trimmed once nothing refers to it.
    pub fn clear(&mut self, tenant: TenantId) -> io::Result<()> {
        let store = self.store.clone();
        for (key, value) in store.export().sessions(tenant)?.0 {
            if let (Some((Space::Session, name, client)), Some(_)) = (key.split(), self.node)
                && let Some((node, _)) = owner(&value)
            {
                self.write(delete(owner_key(name, node, client)))?;
            }
            self.write(delete(key))?;
        }
        store.export().retained(tenant, &mut |(_, message)| {
            let (qos, topic, publisher) = (message.qos, message.topic(), SessionUid(0));
            let parts = MessageParts {
                tenant,
                qos,
                retain: true,
                expires: None,
                publisher,
                topic,
                props: &[],
                payload: &[],
            };
            if message.payload().is_empty() {
                Ok(())
            } else {
                self.append_retained(Message::new(&parts), None)
            }
        })?;
        self.flush()
    }

    fn write_sessions(&mut self, sessions: &Transfer) -> io::Result<()> {
        let (head, node) = (self.head.clone(), self.node);
        let timeline = self.store.timeline();
        let now = timeline.current().steady_time(Clock::wall());
        let renewed = |(key, mut value): (Key, Bytes)| {
            Transfer::renew_lifetime(&key, &mut value, timeline.downtime(), now);
            (key, value)
        };
        let mut records = sessions.records(&head, node).map(renewed).peekable();
        if self.online.is_none() {
            records.try_for_each(|record| self.write(put(record)))?;
            return self.flush();
        }
        while records.peek().is_some() {
            let mut burst = Vec::new();
            let mut bytes = 0;
            while burst.len() < BURST
                && bytes < BURST_BYTES
                && let Some((key, value)) = records.next()
            {
                bytes += key.as_bytes().len() + value.len();
                burst.push((key, value));
            }
            self.write_burst(burst)?;
        }
        Ok(())
    }

    /// Stores keys of an online load in one commit.
    fn write_burst(&mut self, records: Vec<(Key, Bytes)>) -> io::Result<()> {
        let guard = self.online.as_ref().and_then(|online| online.guard.clone());
        self.queue(
            guard.into_iter().chain(records.iter().cloned().map(put)).collect(),
            None,
            Durability::Stored,
        )?;
        self.pause()?;
        if let (Some(online), None) = (&mut self.online, self.node) {
            // The writes of a commit have consecutive sequences.
            let first = self.head.get(Partition(0)).0 + 1 - records.len() as u64;
            online.records.push(Seq(first), &records);
        }
        Ok(())
    }

    /// Starts a tenant. Its messages follow.
    pub fn begin_tenant(&mut self, tenant: TenantId, name: &str, sessions: Transfer) -> io::Result<()> {
        self.end_tenant()?;
        if self.node.is_some() {
            // A cluster trims its log during the restore, and keeps only the messages that stored sessions still need.
            self.write_sessions(&sessions)?;
        }
        self.sessions = Some((tenant, name.to_owned(), sessions));
        release_free_memory();
        Ok(())
    }

    /// Covers everything that has been written.
    pub fn position(&mut self) -> io::Result<Position> {
        self.flush().map(|()| self.head.clone())
    }

    pub fn history(&mut self, message: Arc<Message>) -> io::Result<()> {
        let append = Append { message, partition: Partition(0), log: true, retain: false, spill: None };
        self.submit(Write::Append(append), None, Durability::Stored)
    }

    pub fn logged(&mut self, logged: Logged) -> io::Result<()> {
        let (Logged::Message(seq, message, only), Some((.., sessions))) = (logged, &mut self.sessions) else {
            return Ok(());
        };
        let Some(Planned { only, dependents }) = sessions.plan(seq, &message, only.as_deref()) else {
            return Ok(());
        };
        let copies: Vec<Option<Arc<[SessionUid]>>> = match only {
            None => vec![None],
            Some(readers) if readers.is_empty() => vec![Some([SessionUid(0)].into())],
            Some(readers) => readers.chunks(MAX_READERS).map(|readers| Some(readers.into())).collect(),
        };
        let mut dependents = Some(dependents);
        for spill in copies {
            // A single node treats a logged message with a list of readers as a spill, which does not survive a
            // restart.
            let log = spill.is_none() || self.node.is_some();
            let append =
                Append { message: Arc::clone(&message), partition: Partition(0), log, retain: false, spill };
            self.submit(Write::Append(append), dependents.take(), Durability::Stored)?;
        }
        Ok(())
    }

    pub fn retained(&mut self, seq: Seq, message: Arc<Message>) -> io::Result<()> {
        let dependents = self.sessions.as_ref().map(|(.., sessions)| sessions.plan_retained(seq));
        self.append_retained(message, dependents)
    }

    fn end_tenant(&mut self) -> io::Result<()> {
        self.flush()?;
        let Some((tenant, name, sessions)) = self.sessions.take() else { return Ok(()) };
        if sessions.persistent_sessions() > 0 {
            self.expected.push((tenant, name, sessions.tally()));
        }
        self.write_sessions(&sessions)?;
        drop(sessions);
        release_free_memory();
        Ok(())
    }

    /// Reads a tenant's queues as a backup would, and compares them with what was restored.
    fn verify(&self, tenant: TenantId, name: &str, expected: Tally) -> io::Result<()> {
        let mut records = Records::new(name);
        let head = self.store.export().each_session_record(tenant, &mut |(key, value)| {
            records.add(&key, &value).map_err(|error| super::unreadable(name, error))
        })?;
        let sessions = Transfer::of(records, mast_base::entropy::entropy()?);
        release_free_memory();
        let mut found = Tally::default();
        let mut has_hit_limit = false;
        let mut pace = self.online.is_some().then(Pace::default);
        self.store.export().logged(tenant, &sessions, &head, &mut |logged| {
            if let Some(pace) = &mut pace {
                pace.step();
            }
            match logged {
                Logged::Message(seq, message, only) => {
                    sessions.count(&mut found, seq, &message, only.as_deref())
                }
                // A cluster applies its limits meanwhile, and the sessions count those drops.
                Logged::Lost(_) => has_hit_limit = self.node.is_some(),
            }
            Ok(())
        })?;
        if found == expected || has_hit_limit {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the queues of tenant {name} differ from the backup's: {} messages were read back, of {}",
            found.deliveries(),
            expected.deliveries()
        )))
    }

    /// Stores the last tenant's sessions, and verifies all queues.
    pub fn finish(&mut self) -> io::Result<()> {
        self.end_tenant()?;
        if let (Some(node), None) = (self.node, &self.online) {
            // Edges take over the sessions of a node whose lease was deleted.
            self.write_durably(put((node_key(node), Bytes::new())))?;
            self.write_durably(delete(node_key(node)))?;
        }
        self.store.export().begin()?;
        self.expected.iter().try_for_each(|(tenant, name, tally)| self.verify(*tenant, name, *tally))
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        if let (Some(_), StoreHandle::Shared(client)) = (&self.online, &self.store) {
            client.log().keep_order_of(None);
        }
    }
}
