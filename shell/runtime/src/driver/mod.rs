//! Drives shards. Each shard has the sockets of its connections, and runs on one thread's runtime at a time. Reading,
//! handling and writing happen in one turn of that runtime, without a channel in between.
//!
//! This design was chosen by measurement: one hand-written poll function per connection, a shared read buffer, and one
//! flusher task that runs after all ready tasks. A socket is therefore written once per turn, however many publishers fed
//! it.

pub mod metrics;

mod bus_batch;
mod conn;
mod direct_writes;
mod drop_reports;
mod effects;
mod flush;
mod large_sessions;
mod layers;
mod leftovers;
mod memory;
mod reads;
mod revocation;
mod rounds;
mod tasks;
mod thread;
mod threads;
mod trace;

pub use thread::{ShardHandle, ShardSetup, TenantLogins};
pub use {thread::spawn_among, threads::Threads};

use crate::driver::conn::ConnIo;
use crate::store_handle::StoreHandle;
use mast_base::clock::Clock;
use mast_core::ids::ConnId;
use mast_core::recording::{End, Recorded};
use mast_core::shard::input::{Input, Outbox, Step};
use mast_core::time::{Mono, Now};
use mast_mailbox::{Mailbox, ShardMessage};
use mast_obs::input_quota::InputMeter;
use mast_obs::output_quota::OutputMeter;
use mast_recording::writer::RecordingWriter;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// A busy shard reports its activity in batches of this size, and an idle one every second.
const ACTIVITY_BATCH: usize = 512;
/// The size of the read buffer that all connections of a shard share.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// A socket with this much output is written immediately instead of at the end of the turn. This bounds the memory and the
/// delay that batching adds.
const EARLY_FLUSH_BYTES: usize = 32 * 1024;
/// Consecutive polls of the shard before the sockets get their turn, unless its slice of time ends first.
const POLLS_PER_TURN: usize = 256;
/// With several tenants, a shard is congested above this many waiting deliveries: a few milliseconds of work.
const CONGESTED_DELIVERIES: usize = 64 * 1024;
/// A shard keeps up while at most this many messages wait for their fan-out.
const MAX_UNREPORTED_FANOUTS: usize = 16;
/// With several tenants, a shard that is behind reads its mailbox until this many messages wait for their fan-out.
const MAX_WAITING_FANOUTS: usize = 256 * 1024;
/// A shard's timeline is read again at this age. An idle shard reads the clock, and so the timeline, every second.
const TIMELINE_MAX_AGE_MICROS: u64 = 500_000;

/// A connection slot. Slots are reused, and the generation tells their connections apart.
#[derive(Default)]
struct Slot {
    generation: u32,
    io: Option<ConnIo>,
}

/// One shard's state. Locked for the length of a poll, never across an await.
pub(crate) struct Driver {
    shard: Recorded,
    /// Set while the shard is being recorded.
    recording: Option<RecordingWriter>,
    clock: Clock,
    /// When the clock was last read.
    now: Now,
    slots: Vec<Slot>,
    free: Vec<u32>,
    leftovers: leftovers::Leftovers,
    block: Vec<u8>,
    outbox: Outbox,
    dirty: Vec<ConnId>,
    /// The index in `dirty` at which the next check for large output starts.
    flush_check_index: usize,
    flusher: Option<Waker>,
    /// The flusher is running or has been woken.
    flush_due: bool,
    /// Woken to begin the next round.
    worker: Option<Waker>,
    rounds: rounds::Rounds,
    large_sessions: large_sessions::LargeSessions,
    input_meter: InputMeter,
    output_meter: OutputMeter,
    /// The steps of the clock and the downtime that the shard knows.
    timeline: Arc<mast_core::timeline::Timeline>,
    /// The timeline is complete up to this time.
    timeline_read: Mono,
    /// The shard has more to do than its slice allowed. That work waits for the next round, while inputs are still handled.
    has_deferred_work: bool,
    /// Other shards have been told that this one has too many deliveries waiting.
    is_lagging: bool,
    /// Woken when the next deadline becomes earlier.
    timer: Option<Waker>,
    wake_at: Option<Mono>,
    /// Connections that are not read because the store, another shard or memory is overloaded, oldest first.
    parked: VecDeque<ConnId>,
    /// The number of connections whose reading the shard has paused.
    paused: usize,
    /// Closing connections and their deadlines, ascending.
    closing: VecDeque<(Mono, ConnId)>,
    traces: trace::Traces,
    page_reads: reads::PageReads,
    peers: Vec<Arc<Mailbox>>,
    /// This turn's messages to other shards, indexed by the receiving shard.
    outgoing: Vec<Vec<ShardMessage>>,
    bus_batch: bus_batch::BusBatch,
    drop_reports: drop_reports::DropReports,
    store: StoreHandle,
    setup: Arc<ShardSetup>,
    /// Executing an effect gave the shard another input, so it must be polled again.
    poll_again: bool,
    /// The number of searches for banned clients that the waiting CONNECTs have been checked against.
    checked_evictions: u64,
    /// Reports the end of a drain.
    drained: Option<tokio::sync::oneshot::Sender<()>>,
}

/// The lock is contended only while the shard's tasks move to another thread.
#[derive(Clone)]
struct Shared(Arc<Mutex<Driver>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Driver> {
        // After a panic, `Tasks` polls nothing.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Driver {
    /// Reads the clock. After a freeze of the process, the shard learns of that outage before any session can expire.
    fn now(&mut self) -> Now {
        self.now = self.clock.now();
        if self.now.mono.micros_since(self.timeline_read) >= TIMELINE_MAX_AGE_MICROS {
            self.follow_timeline();
        }
        self.now
    }

    /// Gives the shard one input and runs it until it is idle, or has used up its turn.
    fn feed(&mut self, input: Input<'_>) {
        let now = self.now();
        self.shard.handle(now, input);
        self.run(now);
    }

    /// Gives the shard one of several inputs. Call [`Driver::run`] after the last.
    fn feed_batched(&mut self, now: Now, input: Input<'_>) {
        self.shard.handle(now, input);
    }

    /// Must precede the result of a read, whose messages may have been stamped after a step of the clock.
    fn follow_timeline(&mut self) {
        self.timeline_read = self.now.mono;
        let timeline = self.store.timeline();
        if timeline != self.timeline {
            self.shard.handle(self.now, Input::Timeline(timeline.as_ref().clone()));
            self.timeline = timeline;
        }
    }

    fn run(&mut self, now: Now) {
        if let Some(recording) = &mut self.recording {
            recording.take_from(&mut self.shard, false);
        }
        for _ in 0..POLLS_PER_TURN {
            let step = if self.has_deferred_work {
                self.shard.poll_effects(now, &mut self.outbox)
            } else {
                self.shard.poll(now, &mut self.outbox)
            };
            self.execute();
            self.report_fanouts();
            self.report_activity(ACTIVITY_BATCH);
            match step {
                Step::More if self.has_deferred_work || self.is_slice_over(now) => break,
                Step::More => {}
                Step::Idle { .. } if std::mem::take(&mut self.poll_again) => {}
                Step::Idle { wake } => {
                    self.has_deferred_work = false;
                    self.set_lagging(false);
                    if let Some(recording) = &mut self.recording {
                        recording.snapshot_if_due(now, &mut self.shard);
                    }
                    if self.outbox.drained
                        && let Some(drained) = self.drained.take()
                    {
                        self.send_to_shards();
                        self.finish_recording(Some(End::Drained));
                        // The caller may have stopped waiting.
                        drained.send(()).unwrap_or_default();
                    }
                    if wake != self.wake_at {
                        let earlier = match (wake, self.wake_at) {
                            (Some(new), Some(old)) => new < old,
                            (Some(_), None) => true,
                            (None, _) => false,
                        };
                        self.wake_at = wake;
                        if earlier && let Some(timer) = &self.timer {
                            timer.wake_by_ref();
                        }
                    }
                    return;
                }
            }
        }
        // An overloaded shard is never idle, but a ring recording must still start new files to stay within its size.
        if let Some(recording) = &mut self.recording {
            recording.snapshot_if_due(now, &mut self.shard);
        }
        let has_many =
            self.shard.is_behind() || self.shard.fanout_backlog().deliveries > CONGESTED_DELIVERIES;
        self.set_lagging(has_many && self.rounds.has_several_tenants());
        self.has_deferred_work = true;
        self.request_round();
    }

    /// Slows down the tenants with expensive messages, unless the shard keeps up with them.
    fn report_fanouts(&mut self) {
        while self.rounds.has_several_tenants()
            && let Some((tenant, deliveries)) = self.shard.pop_expensive_tenant()
        {
            if self.shard.fanout_backlog().messages > MAX_UNREPORTED_FANOUTS {
                self.rounds.report_fanout(tenant, self.setup.shard, deliveries, self.now.mono);
            }
        }
    }

    fn is_slice_over(&self, started: Now) -> bool {
        self.clock.mono().micros_since(started.mono) >= self.rounds.work_slice_micros()
    }

    fn request_round(&mut self) {
        if self.rounds.request_next()
            && let Some(worker) = &self.worker
        {
            worker.wake_by_ref();
        }
    }

    /// Wakes the connections whose turn it is, and continues the shard's pending work.
    fn begin_round(&mut self) {
        for id in self.rounds.begin_next() {
            if let Some(io) = self.slot(id) {
                flush::wake(io);
            }
        }
        if self.rounds.has_waiting() {
            self.request_round();
        }
        // The shard reports no deadline while it has work, so its timers would not run without an input.
        if std::mem::take(&mut self.has_deferred_work) {
            self.feed(Input::Tick);
        }
    }

    fn set_lagging(&mut self, is_lagging: bool) {
        if std::mem::replace(&mut self.is_lagging, is_lagging) != is_lagging {
            self.setup.mailboxes[usize::from(self.setup.shard.0)].set_lagging(is_lagging);
        }
    }

    /// Whether the mailbox must be left unread, so that it grows and makes the senders pause. With several tenants that is
    /// the last resort, because it also holds up the connections and acknowledgements of quiet tenants.
    fn leaves_mailbox(&self) -> bool {
        self.shard.is_behind()
            && (!self.is_lagging || self.shard.fanout_backlog().messages > MAX_WAITING_FANOUTS)
    }

    /// Writes out the recording so far. It is called periodically, so that a crash loses little.
    fn flush_recording(&mut self) {
        let now = self.now();
        match &mut self.recording {
            Some(recording) if recording.is_over(now) => self.record(None),
            Some(recording) => recording.take_from(&mut self.shard, true),
            None => {}
        }
    }

    /// Ends the current recording, if any, and continues with the given one.
    fn record(&mut self, recording: Option<RecordingWriter>) {
        if let Some(recording) = &mut self.recording {
            recording.end(&mut self.shard, Some(End::Stopped));
        }
        self.recording = recording;
    }

    /// Ends the recording, and waits for the disk. `end` is `None` after a panic.
    fn finish_recording(&mut self, end: Option<End>) {
        if let Some(mut recording) = self.recording.take() {
            recording.finish(&mut self.shard, end);
        }
    }

    fn slot(&mut self, id: ConnId) -> Option<&mut ConnIo> {
        let slot = self.slots.get_mut(id.idx as usize)?;
        if slot.generation == id.generation { slot.io.as_mut() } else { None }
    }

    /// Takes a free slot.
    fn allocate(&mut self) -> ConnId {
        let idx = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            (self.slots.len() - 1) as u32
        });
        ConnId { idx, generation: self.slots[idx as usize].generation }
    }

    /// Frees a slot once the shard knows that the connection is gone.
    fn release(&mut self, id: ConnId) {
        if let Some(slot) = self.slots.get_mut(id.idx as usize)
            && slot.generation == id.generation
        {
            if slot.io.take().is_some_and(|io| io.paused) {
                self.paused -= 1;
            }
            slot.generation = slot.generation.wrapping_add(1);
            self.free.push(id.idx);
            self.trace_end(id);
        }
    }

    /// Whether more publishes would only pile up work that the store, another shard or another node cannot take.
    fn is_congested(&self) -> bool {
        let store_is_congested = match &self.store {
            StoreHandle::Own(store) => store.is_congested(),
            StoreHandle::Shared(store) => store.is_congested_for_all(),
        };
        store_is_congested
            || self.shard.is_behind()
            || self.is_lagging
            || self.setup.bus.as_ref().is_some_and(|bus| bus.is_congested())
            || self.peers.iter().any(|p| p.is_congested() || p.is_lagging())
    }

    /// Whether congestion applies to a connection: its tenant has used up its allowance, or there is no room at all.
    fn is_congested_for(&mut self, id: ConnId) -> bool {
        let is_congested = self.is_congested();
        self.rounds.set_congested(is_congested);
        let has_allowance = |driver: &mut Driver| {
            driver.slot(id).map(|io| io.tenant).is_some_and(|tenant| driver.rounds.has_allowance(tenant))
        };
        is_congested && (!self.rounds.has_several_tenants() || self.is_crowded() || !has_allowance(self))
    }

    /// Whether there is no room for input from any client.
    fn is_crowded(&self) -> bool {
        self.store.is_crowded() || self.peers.iter().any(|p| p.is_crowded())
    }

    /// Whether reading from the connection must pause. Publishers pause first: they cause most of the load, whereas the
    /// acknowledgements of consumers free memory.
    fn must_wait(&mut self, id: ConnId) -> bool {
        self.is_congested_for(id) && (self.shard.has_published(id) || self.is_crowded())
            || self.setup.pressure.pauses() && self.waits_for_memory(id)
            || self.waits_for_measurement(id)
            || self.is_held_back(id)
    }

    /// Whether this client or its tenant has too much waiting for the cluster. Others are still read then.
    fn is_held_back(&mut self, id: ConnId) -> bool {
        let StoreHandle::Shared(store) = &self.store else { return false };
        let Some((tenant, publisher)) = self.shard.publisher_of(id) else { return false };
        store.holds_back(tenant, publisher)
            || publisher.zip(self.setup.bus.as_ref()).is_some_and(|(uid, bus)| bus.holds_back(tenant, uid))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.finish_recording(None);
    }
}
