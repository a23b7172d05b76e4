//! Chooses the next job on a tenant's queues. One runs at a time, and only while no new message is being committed.
//!
//! *Urgent* tasks come first. The kinds of *regular* task take turns with each other and with the publishers, so that one which
//! a full store refuses cannot keep another from making room.

use super::queue::{Entry, Queue};
use super::record::{self, Change};
use super::{TenantDelays, holders, max_bytes, release, review, scan, sweep, with_tenant};
use crate::admin_request::AdminResponse;
use crate::ids::TenantId;
use crate::pending::timer::Timer;
use crate::shard::Shard;
use crate::store::port::CommitResult;
use crate::store::position::Position;
use crate::store::read::ReadResult;
use crate::time::{Mono, Now, Wall};
use alloc::vec::Vec;

const RETRY_MS: u64 = 1000;
const REGULAR_KINDS: u8 = 4;

/// The store operation that a job waits for.
#[derive(Debug)]
pub(super) enum Step {
    Barrier,
    /// A page for the index. The position is the end of the log when the scan began.
    Scan(Position),
    /// The page of a review after this position.
    Review(Position),
    /// The append that cancels this many messages.
    Cancellation(usize),
    /// The messages that are due.
    Bodies(Vec<Entry>),
    Record(Change),
    /// The page after the cursor.
    Sweep,
    /// The copies with which the cursor can move to `upto`.
    Copies {
        left: u32,
        has_failed: bool,
        upto: Position,
    },
}

crate::field::variants! {
    Step {
        0 Barrier, 1 Scan(head), 2 Review(after), 3 Cancellation(count), 4 Bodies(entries), 5 Record(change), 6 Sweep,
        7 Copies { left, has_failed, upto }
    }
}

#[must_use]
pub(super) enum Progress {
    Awaits(Step),
    Done,
    /// Its task is chosen again after a pause.
    Failed,
}

impl From<Option<Step>> for Progress {
    fn from(step: Option<Step>) -> Progress {
        step.map_or(Progress::Failed, Progress::Awaits)
    }
}

#[derive(Clone, Copy)]
enum Work {
    Record,
    Scan,
    Review,
    Cancel,
    /// Publishes the messages that are due by then.
    Release(Wall),
    Sweep,
}

#[derive(Clone, Copy)]
enum Task {
    /// Work on the queue with this index.
    Queue(usize, Work),
    Migrate,
}

impl TenantDelays {
    /// Forgets the queues whose sessions have ended or moved, and everything of a deleted tenant.
    pub(super) fn forget_ended(&mut self, shard: &mut Shard, tenant: TenantId) {
        let is_deleted = !shard.cx.serves(tenant);
        if is_deleted {
            self.holders = Default::default();
            self.elsewhere.clear();
        }
        let working_on = self.job.as_ref().map(|(session, _)| *session);
        self.queues.retain_mut(|queue| {
            let session = shard.cx.clients.session(queue.session);
            if session.is_some() && !is_deleted || working_on == Some(queue.session) {
                return true;
            }
            if let Some(session) = session
                && queue.change.as_ref().is_some_and(|change| change.is_repeated)
            {
                shard.cx.readmit.extend(session.end_record_write());
            }
            review::respond(shard, queue, || AdminResponse::Busy);
            false
        });
    }

    fn find(&self, work: Work, is_owed: impl Fn(&Queue) -> bool) -> Option<Task> {
        self.queues.iter().position(is_owed).map(|at| Task::Queue(at, work))
    }

    fn urgent_task(&self, now: Mono) -> Option<Task> {
        self.find(Work::Record, |queue| queue.change.is_some())
            .or_else(|| self.find(Work::Scan, |queue| queue.scan_at.is_some_and(|at| at <= now)))
            .or_else(|| self.find(Work::Review, |queue| queue.review.is_some()))
    }

    /// Releases from the queue with the earliest message, up to the next one of another queue.
    fn release_task(&self, now: Wall) -> Option<Task> {
        let firsts =
            || self.queues.iter().enumerate().filter_map(|(at, queue)| Some((queue.next_due()?, at)));
        let (_, earliest) = firsts().min().filter(|(due, _)| *due <= now)?;
        let until = firsts().filter(|(_, at)| *at != earliest).map(|(due, _)| due).fold(now, Wall::min);
        Some(Task::Queue(earliest, Work::Release(until)))
    }

    /// The next regular task, and its kind.
    fn regular_task(&self, now: Now, has_room: bool) -> Option<(Task, u8)> {
        (0..REGULAR_KINDS).map(|offset| (self.turn + offset) % REGULAR_KINDS).find_map(|kind| {
            let task = match kind {
                0 => {
                    self.holders.next_due().filter(|due| has_room || *due <= now.wall).map(|_| Task::Migrate)
                }
                1 => self.find(Work::Cancel, |queue| !queue.cancelled.is_empty()),
                2 => self.release_task(now.wall),
                _ => self.find(Work::Sweep, |queue| queue.sweep_at <= now.mono),
            };
            task.map(|task| (task, kind))
        })
    }

    /// The task to start now, with its kind if it is a regular one.
    fn next_task(&self, shard: &Shard, tenant: TenantId) -> Option<(Task, Option<u8>)> {
        let now = shard.cx.clients.now;
        if let Some(creation) = self.find(Work::Record, |queue| queue.is_new) {
            return Some((creation, None));
        }
        if now.mono < self.paused_until || shard.cx.draining {
            return None;
        }
        let is_publishers_turn = self.has_worked && !self.publishers.is_empty();
        let (task, kind) = match self.urgent_task(now.mono) {
            Some(task @ Task::Queue(_, Work::Record)) => return Some((task, None)),
            Some(task) => (task, None),
            None if is_publishers_turn => return None,
            None => {
                let (task, kind) = self.regular_task(now, self.used_bytes() < max_bytes(shard, tenant))?;
                (task, Some(kind))
            }
        };
        // Every other task needs complete indexes.
        let scan = self.find(Work::Scan, |queue| queue.scan_at.is_some());
        Some(scan.map_or((task, kind), |scan| (scan, None)))
    }

    /// When a task is owed next.
    fn next_wake(&self, now: Now, has_room: bool) -> Option<Mono> {
        if self.urgent_task(now.mono).is_some() || self.regular_task(now, has_room).is_some() {
            return Some(now.mono);
        }
        let dues = self.queues.iter().filter_map(Queue::next_due).chain(self.holders.next_due());
        let dues = dues.map(|due| now.mono.after_millis(due.millis_since(now.wall)));
        let upkeep = self.queues.iter().flat_map(|queue| [Some(queue.sweep_at), queue.scan_at]).flatten();
        dues.chain(upkeep).min()
    }

    pub(super) const fn pause(&mut self, now: Mono) {
        self.paused_until = now.after_millis(RETRY_MS);
    }
}

fn wake_at(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays, at: Mono) {
    let now = shard.cx.clients.now.mono;
    // The wheel is not for times that are weeks away.
    let at = at.clamp(now.after_millis(1), now.after_millis(sweep::interval_ms(shard).max(1)));
    if own.wake_at.is_none_or(|armed| at < armed) {
        own.wake_at = Some(at);
        shard.cx.set_timer(at, Timer::Delayed(tenant));
    }
}

/// Continues in a later step, after the other sessions that are being loaded.
pub(super) fn wake_soon(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays) {
    wake_at(shard, tenant, own, Mono(0));
}

/// Starts the next job. If there is none, the publishers continue.
pub(super) fn advance(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays) {
    while own.job.is_none() {
        own.forget_ended(shard, tenant);
        let next = own.next_task(shard, tenant);
        own.awaits_appends = next.is_some() && own.appends > 0;
        let Some((task, kind)) = next else { return rest(shard, tenant, own) };
        if own.awaits_appends {
            return;
        }
        if let Some(kind) = kind {
            (own.turn, own.has_worked) = ((kind + 1) % REGULAR_KINDS, true);
        }
        match task {
            Task::Migrate => holders::migrate(shard, tenant, own),
            Task::Queue(at, work) => {
                let progress = begin(shard, tenant, &mut own.queues[at], work);
                follow(shard, own, at, progress);
            }
        }
    }
}

fn rest(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays) {
    own.has_worked = false;
    for conn in core::mem::take(&mut own.publishers) {
        shard.cx.resume_input(conn);
    }
    let has_room = own.used_bytes() < max_bytes(shard, tenant);
    if let Some(at) = own.next_wake(shard.cx.clients.now, has_room).filter(|_| !shard.cx.draining) {
        let at = at.max(own.paused_until);
        wake_at(shard, tenant, own, at);
    }
}

fn begin(shard: &mut Shard, tenant: TenantId, queue: &mut Queue, work: Work) -> Progress {
    match work {
        Work::Record => {
            let change = queue.change.take().unwrap_or_default();
            record::begin(shard, tenant, queue, change)
        }
        Work::Scan => scan::begin(shard, tenant, queue).into(),
        Work::Review => review::next_page(shard, tenant, queue).into(),
        Work::Cancel => review::cancel(shard, tenant, queue).into(),
        Work::Release(until) => release::begin(shard, tenant, queue, until).into(),
        Work::Sweep => sweep::begin(shard, tenant, queue),
    }
}

fn follow(shard: &Shard, own: &mut TenantDelays, at: usize, progress: Progress) {
    match progress {
        Progress::Awaits(step) => own.job = Some((own.queues[at].session, step)),
        Progress::Done => {}
        Progress::Failed => own.pause(shard.cx.clients.now.mono),
    }
}

/// Passes the job's step and queue to `handle`, and continues after it.
fn continue_job(
    shard: &mut Shard,
    tenant: TenantId,
    handle: impl FnOnce(&mut Shard, &mut Queue, Step) -> Progress,
) {
    with_tenant(shard, tenant, |shard, own| {
        if let Some((session, step)) = own.job.take()
            && let Some(at) = own.queues.iter().position(|queue| queue.session == session)
        {
            let progress = handle(shard, &mut own.queues[at], step);
            follow(shard, own, at, progress);
        }
        advance(shard, tenant, own);
    });
}

pub(in crate::shard) fn read_done(shard: &mut Shard, tenant: TenantId, result: ReadResult) {
    continue_job(shard, tenant, |shard, queue, step| {
        if shard.cx.clients.session(queue.session).is_none() || !shard.cx.serves(tenant) {
            return Progress::Done;
        }
        if matches!(result, ReadResult::Barrier { .. }) {
            return scan::first_page(shard, tenant, queue).into();
        }
        let Some(page) = result.into_page() else { return Progress::Failed };
        match step {
            Step::Scan(head) => scan::page_read(shard, tenant, queue, head, &page),
            Step::Review(after) => review::page_read(shard, queue, &after, &page),
            Step::Bodies(entries) => release::bodies_read(shard, tenant, queue, &entries, page),
            Step::Sweep => sweep::page_read(shard, tenant, queue, &page),
            // These read no page.
            Step::Barrier | Step::Cancellation(_) | Step::Record(_) | Step::Copies { .. } => Progress::Failed,
        }
    });
}

pub(in crate::shard) fn commit_done(shard: &mut Shard, tenant: TenantId, result: CommitResult) {
    let is_stored = matches!(result, CommitResult::Done { .. });
    continue_job(shard, tenant, |shard, queue, step| match step {
        Step::Record(change) => record::stored(shard, tenant, queue, change, result),
        Step::Cancellation(count) => review::cancellation_stored(shard, queue, count, is_stored),
        Step::Copies { left: 1, has_failed, upto } => {
            sweep::copies_stored(shard, queue, has_failed || !is_stored, &upto)
        }
        Step::Copies { left, has_failed, upto } => {
            Progress::Awaits(Step::Copies { left: left - 1, has_failed: has_failed || !is_stored, upto })
        }
        // These commit nothing.
        Step::Barrier | Step::Scan(_) | Step::Review(_) | Step::Bodies(_) | Step::Sweep => Progress::Failed,
    });
}

pub(in crate::shard) fn timer_due(shard: &mut Shard, tenant: TenantId) {
    let now = shard.cx.clients.now.mono;
    with_tenant(shard, tenant, |shard, own| {
        if own.wake_at.take_if(|at| *at <= now).is_some() {
            advance(shard, tenant, own);
        }
    });
}
