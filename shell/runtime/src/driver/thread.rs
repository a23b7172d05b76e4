//! Starts a shard and its background tasks: flusher, worker, timer, counter publisher and mailbox reader.

use crate::driver::rounds::Rounds;
use crate::driver::tasks::{Place, Tasks};
use crate::driver::{Driver, Shared, Threads};
use crate::platform::Platform;
use crate::store_handle::StoreHandle;
use mast_base::clock::Clock;
use mast_base::shares::Shares;
use mast_base::ticks::until_tick;
use mast_core::admin_request::AdminResponse;
use mast_core::config::{ShardConfig, ShardIdentity};
use mast_core::conn::handshake::CredentialCheck;
use mast_core::conn::owner::{OwnerCheck, OwnerStatus};
use mast_core::conn::service::ServiceRequest;
use mast_core::ids::{ConnId, OpId, ShardIx, TenantId};
use mast_core::recording::Recorded;
use mast_core::shard::input::{Input, Outbox};
use mast_core::store::port::Restored;
use mast_core::sys::discards::DiscardTotals;
use mast_core::sys::drops::DropTotals;
use mast_core::sys::{Counters, TenantCounters, TenantUsage};
use mast_core::time::Now;
use mast_mailbox::{Mailbox, ShardMessage};
use mast_nats::bus::Bus;
use mast_net::auth::login_basis::LoginBasis;
use mast_obs::memory::Pressure;
use mast_obs::reclaim::release_free_memory;
use mast_recording::writer::RecordingWriter;
use mast_store::Event;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// Mailbox messages that the shard handles before its effects are executed. This bounds the memory of one turn.
const MESSAGES_PER_TURN: usize = 256;
/// The same for the stored records at startup.
const RESTORED_PER_TURN: usize = 1024;

/// Receives the response to an admin request: its token, the response and the client addresses in it.
pub type AdminResponder = Box<dyn Fn(u64, AdminResponse, Vec<Box<str>>) + Send + Sync>;
/// Calls the given logging function, unless log lines with this cause are being rate limited.
pub type RateLimitedLog = Box<dyn Fn(&'static str, &dyn Fn()) + Send + Sync>;

/// Authentication services for connections whose tenant is known.
pub trait TenantLogins: Send + Sync {
    /// Starts a re-authentication. The response arrives in the shard's mailbox.
    fn reauthenticate(
        &self,
        op: OpId,
        tenant: Option<TenantId>,
        basis: Option<Arc<LoginBasis>>,
        credential_check: CredentialCheck,
    );
    /// Asks the tenant's authorization service. Unless the decision arrives in the shard's mailbox in time, it has failed.
    fn authorize(
        &self,
        op: OpId,
        tenant: Option<TenantId>,
        request: ServiceRequest,
        cancelled: oneshot::Receiver<()>,
    );
    /// Records a login that the shard refused.
    fn refused(&self, tenant: &str, attempt: mast_net::auth::Attempt);
    /// Records what the shard's clients have done.
    fn observed(&self, activity: Vec<mast_core::activity::Activity>);
    /// Records what they have published.
    fn published(&self, publications: mast_core::activity::Publications);
    /// Requests that the shard's new drops are stored.
    fn dropped(&self);
    /// Whether a client's user is in a password file or in the store.
    fn is_listed(&self, identity: &mast_core::identity::Identity) -> bool;
    /// Looks up the user whose session another user's CONNECT would take over.
    fn owner_status(&self, check: &OwnerCheck) -> OwnerStatus;
    /// The number of searches for banned clients so far. Each sends requests to the shard.
    fn evictions(&self) -> u64;
    /// Whether a client has been banned since its login.
    fn is_banned(&self, applicant: &mast_core::conn::applicant::Applicant<'_>) -> bool;
    /// Why a login would now fail.
    fn withdrawal(&self, basis: &LoginBasis) -> Option<&'static str>;
}

/// What a shard thread shares with the rest of the process.
pub struct ShardSetup {
    /// The shard's index.
    pub shard: ShardIx,
    /// The mailboxes of all shards, including this one.
    pub mailboxes: Vec<Arc<Mailbox>>,
    /// The link to other nodes, in a cluster.
    pub bus: Option<Arc<Bus>>,
    /// Authentication and authorization of connected clients.
    pub logins: Box<dyn TenantLogins>,
    /// Memory pressure of the process.
    pub pressure: Arc<Pressure>,
    /// The process's clock.
    pub clock: Clock,
    /// Receives the responses to admin requests.
    pub response: AdminResponder,
    /// The shard's heartbeat: when its periodic task last ran, in microseconds of `clock`.
    pub beat: AtomicU64,
    /// Rate-limited logging.
    pub log: RateLimitedLog,
    /// The counters for metrics, updated every second.
    pub published: Mutex<Published>,
}

/// A shard's counters as last published.
#[derive(Clone, Debug, Default)]
pub struct Published {
    /// The shard's totals.
    pub counters: Counters,
    /// The stored receipts, by status.
    pub receipts: Vec<(&'static str, u64)>,
    /// The counters of each tenant.
    pub tenants: Vec<(String, TenantCounters)>,
    /// The usage of tenants that have limits, or once had.
    pub usage: Vec<(String, TenantUsage)>,
    /// The dropped messages of tenants that have any.
    pub dropped: Vec<(String, DropTotals, DiscardTotals)>,
}

/// A running shard thread.
pub struct ShardHandle {
    /// The state that the shard shares with the rest of the process.
    pub setup: Arc<ShardSetup>,
    /// Resolves when a drain is complete.
    pub drained: oneshot::Receiver<()>,
    /// Resolves when restoring is complete.
    pub restored: oneshot::Receiver<()>,
    /// The thread; `None` if the platform has no threads.
    pub thread: Option<JoinHandle<()>>,
}

/// Starts a shard. With `threads`, it shares a thread with others while the load is low.
///
/// # Errors
/// The operating system refuses the thread.
pub fn spawn_among(
    (platform, threads, shares): (&dyn Platform, Option<Arc<Threads>>, Arc<Shares>),
    (identity, config): (ShardIdentity, ShardConfig),
    setup: Arc<ShardSetup>,
    store: StoreHandle,
    restored: Arc<Vec<Restored>>,
    recording: Option<RecordingWriter>,
) -> std::io::Result<ShardHandle> {
    let (drained_tx, drained) = oneshot::channel();
    let (restored_tx, restored_rx) = oneshot::channel();
    let shard_setup = Arc::clone(&setup);
    let name = format!("mast-shard-{}", identity.shard.0);
    let main = move || {
        run_shard(
            (identity, config),
            shard_setup,
            store,
            restored,
            recording,
            (threads, shares),
            (restored_tx, drained_tx),
        )
    };
    let thread = platform.run_shard(name, Box::new(move || Box::pin(main())))?;
    Ok(ShardHandle { setup, drained, restored: restored_rx, thread })
}

async fn run_shard(
    (identity, config): (ShardIdentity, ShardConfig),
    setup: Arc<ShardSetup>,
    store: StoreHandle,
    restored: Arc<Vec<Restored>>,
    recording: Option<RecordingWriter>,
    (threads, shares): (Option<Arc<Threads>>, Arc<Shares>),
    (restored_tx, drained_tx): (oneshot::Sender<()>, oneshot::Sender<()>),
) {
    let clock = setup.clock;
    let peers = setup
        .mailboxes
        .iter()
        .enumerate()
        .filter(|(i, _)| *i != setup.shard.0 as usize)
        .map(|(_, m)| Arc::clone(m))
        .collect();
    let large_sessions = super::large_sessions::LargeSessions::new(Arc::clone(&shares));
    let rounds = Rounds::new(shares, &config.tenancy.registry);
    let mut driver = Driver {
        shard: Recorded::new(
            identity,
            config,
            clock.now(),
            recording.as_ref().map(|recording| recording.payloads),
        ),
        recording,
        clock,
        now: clock.now(),
        slots: Vec::new(),
        leftovers: super::leftovers::Leftovers::default(),
        free: Vec::new(),
        block: Vec::new(),
        outbox: Outbox::default(),
        dirty: Vec::new(),
        flush_check_index: 0,
        flusher: None,
        flush_due: true,
        worker: None,
        rounds,
        large_sessions,
        input_meter: mast_obs::input_quota::InputMeter::default(),
        output_meter: mast_obs::output_quota::OutputMeter::default(),
        has_deferred_work: false,
        is_lagging: false,
        timer: None,
        wake_at: None,
        parked: VecDeque::new(),
        paused: 0,
        timeline: Arc::default(),
        timeline_read: clock.mono(),
        closing: VecDeque::new(),
        traces: super::trace::Traces::default(),
        page_reads: super::reads::PageReads::default(),
        peers,
        outgoing: setup.mailboxes.iter().map(|_| Vec::new()).collect(),
        bus_batch: super::bus_batch::BusBatch::default(),
        drop_reports: super::drop_reports::DropReports::default(),
        store,
        setup: Arc::clone(&setup),
        poll_again: false,
        checked_evictions: 0,
        drained: Some(drained_tx),
    };
    driver.follow_timeline();
    driver.apply_restrictions();
    driver.shard.activity().enable();
    let (end, records) = restored.split_last().unzip();
    for records in records.unwrap_or_default().chunks(RESTORED_PER_TURN) {
        let now = driver.now();
        driver.shard.restore_all(now, records);
        driver.run(now);
    }
    // The sessions are built at the end, and can then reuse the records' memory.
    let end = end.cloned();
    drop(restored);
    if let Some(end) = end {
        driver.feed(Input::Restore(end));
    }
    release_free_memory();
    // Nobody is waiting if the start was cancelled.
    restored_tx.send(()).unwrap_or_default();
    if let (StoreHandle::Own(store), ShardIx(0)) = (&driver.store, setup.shard) {
        tokio::task::spawn_local(super::direct_writes::collect(store.clone()));
    }
    let driver = Shared(Arc::new(Mutex::new(driver)));
    let tasks = Tasks::new(usize::from(setup.shard.0), threads);
    spawn_flusher(&tasks, driver.clone());
    spawn_worker(&tasks, driver.clone());
    tasks.spawn_future(timer_task(driver.clone()));
    spawn_publisher(&tasks, driver.clone(), Arc::clone(&setup));
    tasks.spawn_future(super::memory::account(driver.clone(), Arc::clone(&setup)));
    spawn_mailbox_reader(&tasks, driver.clone(), Arc::clone(&setup.mailboxes[usize::from(setup.shard.0)]));
    let panic = tokio::select! {
        panic = tasks.panicked() => panic,
        never = release_memory_under_pressure(&setup.pressure) => match never {},
    };
    driver.lock().finish_recording(None);
    std::panic::resume_unwind(panic);
}

/// Memory that a thread has allocated returns to the system only through that thread, even while its shard runs on another.
async fn release_memory_under_pressure(pressure: &Pressure) -> ! {
    loop {
        pressure.tight().await;
        release_free_memory();
    }
}

fn spawn_flusher(tasks: &Arc<Tasks>, driver: Shared) {
    let own = Arc::clone(tasks);
    tasks.spawn(tasks.home(), move |cx, place| {
        let mut driver = driver.lock();
        let polled = driver.poll_flush(cx);
        own.measure(place, driver.now.mono);
        polled
    });
}

/// Begins a new round when reads or pending work did not fit into the last.
fn spawn_worker(tasks: &Arc<Tasks>, shared: Shared) {
    let own = Arc::clone(tasks);
    tasks.spawn(tasks.home(), move |cx, place| {
        let mut driver = shared.lock();
        if driver.worker.as_ref().is_none_or(|w| !w.will_wake(cx.waker())) {
            driver.worker = Some(cx.waker().clone());
        }
        if driver.rounds.must_poll_events() {
            // A task that wakes itself would run many times before the runtime looks at the sockets. One that yields does not.
            if pin!(tokio::task::yield_now()).poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
        driver.begin_round();
        spawn_connections(&own, place, &shared, driver.admit_held());
        own.measure(place, driver.now().mono);
        Poll::Pending
    });
}

/// Fires the shard's timers, ends closing connections at their deadline, and retries parked connections, held CONNECTs and
/// waiting page reads.
async fn timer_task(driver: Shared) {
    loop {
        let (due, retry_soon) = {
            let driver = driver.lock();
            let close_by = driver.closing.front().map(|(by, _)| *by);
            let due = [driver.wake_at, close_by].into_iter().flatten().min();
            (
                due.map(|at| driver.clock.instant(at)),
                !driver.parked.is_empty()
                    || driver.page_reads.is_waiting()
                    || driver.large_sessions.has_waiting(),
            )
        };
        let sleep = async {
            match due {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let park = async {
            if retry_soon {
                tokio::time::sleep(Duration::from_millis(2)).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        let mut first = true;
        let moved = poll_fn(|cx| {
            let mut driver = driver.lock();
            driver.timer = Some(cx.waker().clone());
            // A second poll means that the task was woken because a deadline changed.
            if std::mem::take(&mut first) { Poll::Pending } else { Poll::Ready(()) }
        });
        tokio::select! {
            () = sleep => {}
            () = park => {}
            () = moved => {}
        }
        let mut driver = driver.lock();
        driver.end_expired_closes();
        driver.unpark();
        if driver.large_sessions.has_waiting() {
            driver.request_round();
        }
        let now = driver.now();
        driver.start_page_reads();
        if driver.wake_at.is_some_and(|at| at <= now.mono) {
            driver.wake_at = None;
            driver.feed(Input::Tick);
        }
    }
}

/// The periodic task also measures an idle thread, so that it can be released.
fn spawn_publisher(tasks: &Arc<Tasks>, driver: Shared, setup: Arc<ShardSetup>) {
    let (own, clock, mut task) = (Arc::clone(tasks), setup.clock, Box::pin(publish_task(driver, setup)));
    tasks.spawn(tasks.home(), move |cx, place| {
        own.measure(place, clock.mono());
        task.as_mut().poll(cx)
    });
}

/// Once a second: updates the heartbeat, closes reset connections, writes out the recording and publishes the counters.
async fn publish_task(driver: Shared, setup: Arc<ShardSetup>) {
    loop {
        setup.beat.store(setup.clock.mono().0, Ordering::Relaxed);
        {
            let mut driver = driver.lock();
            if driver.leftovers.take_due() {
                release_free_memory();
            }
            driver.close_reset_connections();
            driver.flush_recording();
            let drop_counts = driver.shard.drop_counts();
            if driver.drop_reports.tick(drop_counts) {
                driver.report_drops();
            }
            let tenants = driver.shard.tenant_counters().map(|(n, c)| (n.to_owned(), c.clone())).collect();
            let limited = driver.shard.tenant_usage().filter(|(_, u)| u.is_limited());
            let usage = limited.map(|(n, u)| (n.to_owned(), u)).collect();
            let dropped = driver
                .shard
                .dropped()
                .map(|(n, d)| (n.to_owned(), *d.totals(), *d.discards().totals()))
                .collect();
            let counters = driver.shard.counters().clone();
            let receipts = driver.shard.receipt_counts();
            *setup.published.lock().unwrap_or_else(PoisonError::into_inner) =
                Published { counters, receipts, tenants, usage, dropped };
        }
        tokio::time::sleep(until_tick(Duration::from_secs(1))).await;
    }
}

/// Handles the shard's mailbox, and starts a task for each connection that arrives.
fn spawn_mailbox_reader(tasks: &Arc<Tasks>, driver: Shared, mailbox: Arc<Mailbox>) {
    let (own, mut node_message) = (Arc::clone(tasks), Vec::new());
    tasks.spawn(tasks.home(), move |cx, place| {
        let mut locked = driver.lock();
        let is_busy = locked.leaves_mailbox();
        if is_busy {
            cx.waker().wake_by_ref();
        } else {
            mailbox.take_and_listen(&mut node_message, cx.waker());
        }
        mailbox.set_guest(!own.is_home(place));
        locked.peers.iter().for_each(|peer| peer.pass_wakeup());
        if is_busy {
            return Poll::Pending;
        }
        spawn_connections(&own, place, &driver, handle_messages(&mut locked, &mut node_message));
        if !locked.dirty.is_empty() {
            locked.wake_flusher();
        }
        own.measure(place, locked.now.mono);
        Poll::Pending
    });
}

fn spawn_connections(tasks: &Arc<Tasks>, place: Place, driver: &Shared, connections: Vec<ConnId>) {
    for id in connections {
        let driver = driver.clone();
        tasks.spawn(place, move |cx, place| driver.lock().poll_conn(id, cx, place.moved));
    }
}

/// Handles the messages in bounded batches. Returns the new connections.
fn handle_messages(driver: &mut Driver, node_message: &mut Vec<ShardMessage>) -> Vec<ConnId> {
    let mut arrived = Vec::new();
    let mut left = MESSAGES_PER_TURN;
    let mut now = driver.now();
    for message in node_message.drain(..) {
        arrived.extend(handle_message(driver, now, message));
        left -= 1;
        if left == 0 {
            driver.run(now);
            left = MESSAGES_PER_TURN;
            now = driver.now();
        }
    }
    driver.run(now);
    driver.leftovers.note_arrivals(arrived.len());
    if driver.leftovers.note_slots(driver.slots.capacity()) {
        release_free_memory();
    }
    arrived
}

fn handle_message(driver: &mut Driver, now: Now, node_message: ShardMessage) -> Option<ConnId> {
    match node_message {
        ShardMessage::Arrival(arrival) => return driver.admit_or_hold(*arrival),
        ShardMessage::Store(Event::Committed(batch)) => driver.feed_batched(now, Input::Committed(batch)),
        ShardMessage::Store(Event::CommitDone { op, result }) => {
            driver.feed_batched(now, Input::CommitDone { op, result })
        }
        ShardMessage::Store(Event::ReadDone { op, result }) => {
            driver.page_reads.finished(op);
            driver.start_page_reads();
            driver.follow_timeline();
            driver.feed_batched(now, Input::ReadDone { op, result });
        }
        ShardMessage::Store(Event::Notices(notices)) => driver.feed_batched(now, Input::Notices(notices)),
        ShardMessage::Decided(op, decision) => driver.feed_batched(now, Input::Decided { op, decision }),
        ShardMessage::Restored(records) => driver.shard.restore_all(now, &records),
        ShardMessage::Peer(from, msg) => driver.feed_batched(now, Input::Peer { from, msg }),
        ShardMessage::Broadcast(from, broadcast_message) => {
            driver.feed_batched(now, Input::Broadcast { from, broadcast_message })
        }
        ShardMessage::Sequenced(from, shard, sequenced) => {
            driver.feed_batched(now, Input::Sequenced { from, shard, sequenced })
        }
        ShardMessage::Auth(op, response) => driver.feed_batched(now, Input::AuthDone { op, response }),
        ShardMessage::Reconfigure(config) => {
            driver.rounds.set_tenants(&config.tenancy.registry);
            driver.feed_batched(now, Input::Reconfigure(config));
        }
        ShardMessage::LoginsWithdrawn => driver.close_withdrawn_logins(),
        ShardMessage::AdminRequest(token, request) => {
            driver.refuse_banned_applicants(now);
            driver.feed_batched(now, Input::AdminRequest { token, request });
        }
        ShardMessage::ShedLoad { cut } => {
            if cut {
                driver.apply_restrictions();
                driver.feed_batched(now, Input::ShedLoad);
            }
            release_free_memory();
        }
        ShardMessage::Trace(trace) => driver.start_trace(trace),
        ShardMessage::Move(order) => driver.feed_batched(now, Input::Move(order)),
        ShardMessage::Record(recording) => driver.record(recording.map(|recording| *recording)),
        ShardMessage::Drain(reason) => driver.feed_batched(now, Input::Drain { reason }),
    }
    None
}
