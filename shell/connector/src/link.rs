//! A connector's session with this broker, shared between the socket's task and the target's.

use super::local::OwnTenant;
use super::pacer::Pacer;
use super::pool::Attachment;
use super::read_ahead::ReadAhead;
use super::remainder::Remainder;
use super::resources::Account;
use super::status::{State, Status};
use super::{Failure, Target};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use mast_base::clock::Clock;
use mast_core::connector::{Session, SessionError, WaitingSince};
use mast_core::time::Mono;
use mast_core::timeline::MIN_STEP_MS;
use mast_net::listen::memory::MemorySocket;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

const READ_BYTES: usize = 64 << 10;
/// How often deadlines are checked while messages are in flight, and otherwise.
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How often a link wakes up once it holds nothing.
const DORMANT_TICK: Duration = Duration::from_secs(20);

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("{0}")]
    Session(SessionError),
    #[error("the connector's session ended: {0}")]
    Io(#[from] std::io::Error),
}

/// The bytes from the broker that the session has not consumed.
#[derive(Default)]
struct Input {
    bytes: BytesMut,
    /// The size of the one large packet that the buffer was allocated for.
    dedicated_to: Option<usize>,
}

impl Input {
    /// Makes room for the next read, and returns how many bytes it may have. 0 if the next message does not fit.
    fn prepare_read(&mut self, session: &Session) -> usize {
        let incoming = Session::incoming(&self.bytes);
        if incoming.is_some_and(|message| !session.has_room_for(message)) {
            return 0;
        }
        let large = incoming.map(|message| message.packet_bytes).filter(|size| *size > READ_BYTES);
        if large != self.dedicated_to || self.bytes.is_empty() {
            // A large packet gets its own allocation, which is freed with it. Without input, there is none.
            let mut bytes = BytesMut::with_capacity(large.unwrap_or(0));
            bytes.extend_from_slice(&self.bytes);
            (self.bytes, self.dedicated_to) = (bytes, large);
        }
        large.map_or(READ_BYTES, |size| size - self.bytes.len())
    }
}

/// The socket to the broker. However it ends, it counts the QoS 0 messages that the next connection will not get.
struct Connection<'a> {
    link: &'a Link,
    stream: Option<MemorySocket>,
    input: Input,
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let (lost, skip) = self.link.with_read_ahead(|session, read_ahead| {
            self.link.report(session, read_ahead);
            (session.unfinished_qos0(), session.bytes_to_discard())
        });
        let status = Arc::clone(&self.link.status);
        let tenant = Arc::clone(&self.link.own_tenant);
        let count = move |lost: u64| {
            if lost > 0 {
                status.count(|snapshot| snapshot.interrupted += lost);
                tenant.count_interrupted(lost);
            }
        };
        count(lost);
        if let Some(stream) = self.stream.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let remainder = Remainder::new(std::mem::take(&mut self.input.bytes), skip);
            mast_base::task::spawn_on(&runtime, remainder.drain(stream, count));
        }
    }
}

pub struct Link {
    session: Mutex<(Session, ReadAhead)>,
    account: Arc<Account>,
    /// Signalled when the socket to the broker has made progress.
    changed: watch::Sender<()>,
    /// Wakes the socket's task, because the session may have new output.
    updated: Notify,
    status: Arc<Status>,
    clock: Clock,
    /// `tenant/name`, for log lines.
    name: String,
    state_topic: Option<String>,
    /// The messages that the session has finished and the target has accepted, at the last report.
    progress: AtomicU64,
    /// How far the system clock had been set at the last report, in milliseconds.
    clock_offset: AtomicI64,
    count_backlog: CountBacklog,
    own_tenant: Arc<dyn OwnTenant>,
    /// The oldest message is not due yet, so the backlog has not stalled.
    is_delaying: AtomicBool,
    /// Set for a tenant of a shared connector. The pool then logs the target's state, once for all tenants.
    pool: Option<Attachment>,
    #[cfg(feature = "kafka")]
    kafka: Arc<super::kafka::State>,
}

/// Asks the broker how many messages the connector has yet to deliver.
pub(crate) type CountBacklog = Box<dyn Fn() -> BoxFuture<'static, u64> + Send + Sync>;

impl Link {
    /// `session` must come from [`Session::paused`].
    pub fn new(
        session: Session,
        target: &Target,
        account: Arc<Account>,
        clock: Clock,
        count_backlog: CountBacklog,
        own_tenant: Arc<dyn OwnTenant>,
    ) -> Link {
        let connector = &target.connector;
        let pool = target.member.as_ref().map(|member| member.pool());
        Link {
            session: Mutex::new((session, ReadAhead::new(Arc::clone(&account), connector, clock.mono()))),
            changed: watch::Sender::new(()),
            updated: Notify::new(),
            status: Arc::clone(account.status()),
            account,
            clock,
            name: format!("{}/{}", target.tenant, connector.name),
            state_topic: connector.keys.state_topic.clone(),
            progress: AtomicU64::new(0),
            clock_offset: AtomicI64::new(clock.offset(clock.now())),
            count_backlog,
            own_tenant,
            is_delaying: AtomicBool::new(false),
            #[cfg(feature = "kafka")]
            kafka: pool.map(|pool| pool.kafka_state()).unwrap_or_default(),
            pool: pool.map(|pool| pool.attach()),
        }
    }

    /// Lets a side queue continue the main queue's retries. Call it before [`deliver`](super::deliver).
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables))]
    pub fn share_target_state(&mut self, main: &Link) {
        #[cfg(feature = "kafka")]
        self.kafka.clone_from(&main.kafka);
    }

    #[cfg(feature = "kafka")]
    pub(super) fn kafka_state(&self) -> Arc<super::kafka::State> {
        Arc::clone(&self.kafka)
    }

    pub(super) fn own_tenant(&self) -> &dyn OwnTenant {
        &*self.own_tenant
    }

    pub(super) fn set_delaying(&self, is_delaying: bool) {
        self.is_delaying.store(is_delaying, Ordering::Relaxed);
    }

    pub(super) fn now(&self) -> Mono {
        self.clock.mono()
    }

    /// Unlike [`Link::update`], it does not wake the socket's task.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&mut Session) -> T) -> T {
        self.with_read_ahead(|session, _| read(session))
    }

    fn with_read_ahead<T>(&self, read: impl FnOnce(&mut Session, &mut ReadAhead) -> T) -> T {
        let (session, read_ahead) = &mut *self.session.lock().unwrap_or_else(PoisonError::into_inner);
        self.apply_erasures(session);
        read(session, read_ahead)
    }

    /// Runs before each use of the session, so that no task can pick up an erased message.
    fn apply_erasures(&self, session: &mut Session) {
        let erasures = self.account.erasures().take();
        if erasures.is_empty() {
            return;
        }
        session.erase(&erasures);
        self.status.forget_error();
        // A batch can hold messages that were returned to the broker.
        #[cfg(feature = "kafka")]
        self.kafka.abandon_unconfirmed();
    }

    /// Returns when [`Session::erasure_hits`] differs from `seen`, and updates that.
    pub(super) async fn erased(&self, seen: &mut u64) {
        let before = *seen;
        self.watch(|session| session.erasure_hits() != before).await;
        *seen = self.inspect(|session| session.erasure_hits());
    }

    pub(super) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Lets the session fetch messages once its subscriptions are stored.
    pub(super) fn start(&self) {
        self.with_read_ahead(|_, read_ahead| read_ahead.start());
        self.updated.notify_one();
    }

    /// Reports that the target is ready for messages.
    pub(super) fn target_connected(&self) {
        self.with_read_ahead(|_, read_ahead| read_ahead.target_connected());
        self.updated.notify_one();
    }

    /// Whether a message that the target has not taken has reached the connector.
    pub(super) fn has_backlog(&self) -> bool {
        self.with_read_ahead(|session, read_ahead| read_ahead.oldest(session).is_some())
    }

    pub(super) fn has_new_messages(&self) -> bool {
        self.inspect(|session| session.has_new_messages())
    }

    pub(super) async fn backlog(&self) -> u64 {
        (self.count_backlog)().await
    }

    /// Frees the memory of a failed attempt.
    pub(super) fn release_memory(&self) {
        self.with_read_ahead(|session, read_ahead| read_ahead.target_failed(session, self.now()));
        self.updated.notify_one();
    }

    /// Stops sending, and returns when all requests have ended.
    pub(super) async fn finish_requests(&self) {
        let step = |session: &mut Session| {
            session.dispatcher().pause(self.now(), 2 * BUSY_TICK.as_millis() as u64);
            session.dispatcher().in_flight()
        };
        while self.update(step) > 0 {
            tokio::time::sleep(BUSY_TICK / 10).await;
        }
    }

    /// Returns when the attempt must end, because another tenant needs its memory.
    pub(super) async fn revoked(&self) -> Failure {
        let mut changes = self.changes();
        loop {
            // While it holds a slot, this happens at least once per `IDLE_TICK`.
            changes.changed().await.unwrap_or_default();
            if let Err(failure) = self.with_read_ahead(|_, read_ahead| read_ahead.check_slot()) {
                return failure;
            }
        }
    }

    /// Changes the session and wakes the socket's task.
    pub fn update<T>(&self, change: impl FnOnce(&mut Session) -> T) -> T {
        let result = self.inspect(change);
        self.updated.notify_one();
        result
    }

    /// Wakes the target's task.
    pub(super) fn wake(&self) {
        self.changed.send_replace(());
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.clock.now().wall.0
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns when `condition` holds. Unlike [`Link::wait`], it does not wake the socket's task.
    pub async fn watch(&self, condition: impl Fn(&Session) -> bool) {
        let mut changes = self.changes();
        while !self.inspect(|session| condition(session)) {
            changes.changed().await.unwrap_or_default();
        }
    }

    /// Calls `step` whenever the session has changed, until it returns a value.
    pub async fn wait<T>(&self, mut step: impl FnMut(&mut Session) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            if let Some(value) = self.update(&mut step) {
                return value;
            }
            // The sender lives as long as `self`.
            changes.changed().await.unwrap_or_default();
        }
    }

    /// Moves bytes between the session and the broker's socket until the connection ends.
    pub fn pump(&self, stream: MemorySocket) -> BoxFuture<'_, LinkError> {
        Box::pin(async move {
            let mut connection = Connection { link: self, stream: None, input: Input::default() };
            let stream = &*connection.stream.insert(stream);
            let input = &mut connection.input;
            let mut output = Bytes::new();
            let mut pacer = Pacer::default();
            let [mut busy_tick, mut idle_tick, mut dormant_tick] =
                [BUSY_TICK, IDLE_TICK, DORMANT_TICK].map(|period| {
                    let mut tick = tokio::time::interval(period);
                    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                    tick
                });
            let mut is_dormant = false;
            let mut has_changed = false;
            loop {
                let step = self.with_read_ahead(|session, read_ahead| {
                    let (now, unparsed) = (self.now(), input.bytes.len());
                    read_ahead.step(session, &mut input.bytes, now)?;
                    let finished = session.finished();
                    session.settle();
                    has_changed |= input.bytes.len() != unparsed || session.finished() != finished;
                    has_changed |= session.take_news();
                    if output.is_empty() {
                        output = session.take_output(now).into();
                    }
                    session.set_unwritten(output.len());
                    self.report(session, read_ahead);
                    Ok((input.prepare_read(session), read_ahead.is_busy(session, &input.bytes)))
                });
                let (readable, is_busy) = match step {
                    Ok(step) => step,
                    Err(error) => return LinkError::Session(error),
                };
                if std::mem::take(&mut has_changed) {
                    self.changed.send_replace(());
                }
                let granted = std::future::poll_fn(|cx| {
                    self.with_read_ahead(|_, read_ahead| read_ahead.poll_slots(cx))
                });
                let was_dormant = std::mem::take(&mut is_dormant);
                let moved = tokio::select! {
                    count = stream.receive(&mut input.bytes, readable), if readable > 0 => match count {
                        0 => return LinkError::Io(std::io::ErrorKind::UnexpectedEof.into()),
                        count => count,
                    },
                    written = stream.send(&output), if !output.is_empty() => match written {
                        Ok(count) => {
                            output.advance(count);
                            count
                        }
                        Err(error) => return self.reason_for(error, stream, &mut input.bytes).await,
                    },
                    () = self.updated.notified() => {
                        is_dormant = was_dormant && self.is_at_rest(&input.bytes);
                        continue;
                    }
                    () = self.account.erasures().arrived() => continue,
                    () = granted => continue,
                    _ = busy_tick.tick(), if is_busy => continue,
                    _ = dormant_tick.tick(), if was_dormant => continue,
                    _ = idle_tick.tick(), if !was_dormant => {
                        self.with_read_ahead(|session, read_ahead| read_ahead.shrink(session, &input.bytes));
                        is_dormant = self.is_at_rest(&input.bytes);
                        0
                    }
                };
                has_changed = true;
                pacer.spend(moved).await;
            }
        })
    }

    /// Whether it holds no message and has no deadline to check.
    fn is_at_rest(&self, input: &[u8]) -> bool {
        input.is_empty() && self.with_read_ahead(|session, read_ahead| read_ahead.is_at_rest(session))
    }

    /// Finds the cause of a failed write. The broker may have closed the connection after a DISCONNECT that is still
    /// unread.
    async fn reason_for(
        &self,
        error: std::io::Error,
        stream: &MemorySocket,
        input: &mut BytesMut,
    ) -> LinkError {
        while stream.receive(input, READ_BYTES).await > 0 {}
        let receive = |session: &mut Session| {
            // The messages before DISCONNECT would stop the parser if they did not fit.
            session.pause(usize::MAX);
            session.set_buffer_limit(usize::MAX);
            session.receive(self.now(), input)
        };
        self.inspect(receive).map_or_else(LinkError::Session, |()| error.into())
    }

    /// Copies the session's counters and latest warning to the connector's status.
    fn report(&self, session: &mut Session, read_ahead: &ReadAhead) {
        let ((counts, warning), now) = (session.take_counts(), self.clock.now());
        let filtered = session.take_filtered();
        let erased = session.take_erased_qos0();
        self.status.count(|status| {
            status.add(counts);
            status.filtered += filtered;
            status.interrupted += erased;
        });
        if erased > 0 {
            self.own_tenant.count_erased(erased);
        }
        let mut status = self.status.lock();
        status.oldest = read_ahead.oldest(session).map(|since| match since {
            WaitingSince::Published(time) => time.0,
            WaitingSince::Arrived(at) => now.wall.0.saturating_sub(now.mono.micros_since(at) / 1000),
        });
        let progress = session.finished() + session.dispatcher().accepted();
        let has_progress = self.progress.swap(progress, Ordering::Relaxed) != progress;
        if has_progress || status.oldest.is_none() || self.is_delaying.load(Ordering::Relaxed) {
            status.stalled_since = None;
        }
        let offset = self.clock.offset(now);
        let step = offset - self.clock_offset.swap(offset, Ordering::Relaxed);
        if step.unsigned_abs() >= MIN_STEP_MS {
            status.stalled_since = status.stalled_since.map(|since| since.saturating_add_signed(step));
        }
        if status.oldest.is_some() {
            status.stalled_since.get_or_insert(now.wall.0);
        }
        if let Some(warning) = warning {
            status.last_error = Some((shortened(warning), now.wall.0));
        }
    }

    /// The number of messages that the connector has finished in either direction.
    pub(super) fn finished_count(&self) -> u64 {
        self.with_read_ahead(|session, read_ahead| self.report(session, read_ahead));
        let counts = self.status.lock().counts;
        counts.delivered + counts.received + counts.dead_lettered + counts.dropped
    }

    pub(super) fn state(&self) -> State {
        self.status.state()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state() == State::Connected
    }

    pub(super) fn set_state(&self, state: State) {
        let before = std::mem::replace(&mut self.status.lock().state, state);
        let connected = state == State::Connected;
        if before != State::Standby && (before == State::Connected) == connected {
            return;
        }
        if connected && self.pool.is_none() {
            mast_base::info!(connector = self.name, "connector connected");
        }
        if let Some(topic) = &self.state_topic {
            self.update(|session| session.publish_state(topic, connected));
        }
    }

    /// Records a failed attempt. An outage is logged once.
    pub(super) fn fail(&self, error: String) {
        let error = shortened(error);
        if self.state() != State::Retrying && self.pool.is_none() {
            mast_base::warn!(
                connector = self.name,
                error,
                "connector failed; keeping its backlog and retrying"
            );
        }
        self.status.lock().last_error = Some((error, self.clock.now().wall.0));
        self.set_state(State::Retrying);
    }
}

/// Truncates an error message, which can quote topics and text from remote systems.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(500));
    text
}
