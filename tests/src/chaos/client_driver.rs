//! Drives one of the simulator's model clients against a real broker.
//!
//! The driver performs the client's operations over a TCP connection, sends keep alives, and reconnects when the
//! connection is lost. The model client keeps its state across connections.
//!
//! Each client has its own thread, and connects through a proxy that injects network faults. The model client itself
//! lives in the shared log (`log.book.clients`), which records what it sends and receives as facts for the oracles. A
//! connection that the client has left is kept as an `OldConn` until the broker closes it. The oracles must know
//! whether the broker may still read it, because a late CONNECT or an unread DISCONNECT changes the correct outcome.

use super::log::SharedLog;
use super::processes::Listeners;
use crate::fault_proxy::{FaultPlan, FaultProxy};
use mast_sim::client::{Client, Ctx, Queued};
use mast_sim::draw::Draw;
use mast_sim::facts::{End, Fact};
use mast_sim::scenario::generate::Swarm;
use mast_sim::scenario::{Op, Role, WillSpec};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long to wait for a TCP connection or a CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client waits for the broker to close an unanswered earlier connection before it reconnects anyway.
const OLD_CONN_WAIT: Duration = Duration::from_secs(2);
/// A client with more publishes queued than this generates no new ones.
const MAX_QUEUED_PUBLISHES: usize = 30;
/// The longest wait between two polls of an idle socket.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that all clients of a run share.
pub struct RunState {
    pub log: Arc<SharedLog>,
    pub listeners: Listeners,
    /// The generator of random operations, and the scale of the pause between them. If `None`, clients only execute
    /// commands and their proxies inject no faults.
    pub workload: Option<(Swarm, Duration)>,
    /// Set for the settling phase: clients start no new operations, proxies inject no faults, and offline clients
    /// reconnect.
    pub faults_stopped: Arc<AtomicBool>,
    /// Set to stop all clients.
    pub finished: AtomicBool,
    /// Each client's queue of commands.
    pub commands: Vec<Mutex<VecDeque<Op>>>,
    /// For each client, whether it has a connection and the broker has closed all its earlier ones.
    pub idle: Vec<AtomicBool>,
}

impl RunState {
    /// Creates the state for the clients in `log`, none of which has connected yet.
    pub fn new(log: SharedLog, listeners: Listeners, workload: Option<(Swarm, Duration)>) -> RunState {
        let clients = log.lock().book.clients.len();
        RunState {
            log: Arc::new(log),
            listeners,
            workload,
            faults_stopped: Arc::default(),
            finished: AtomicBool::new(false),
            commands: (0..clients).map(|_| Mutex::default()).collect(),
            idle: (0..clients).map(|_| AtomicBool::new(false)).collect(),
        }
    }

    fn commands(&self, client: usize) -> MutexGuard<'_, VecDeque<Op>> {
        self.commands[client].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an operation for a client, and waits until the client has started it.
    pub fn send_command(&self, client: usize, op: Op) {
        self.commands(client).push_back(op);
        while !self.commands(client).is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether a client is online and has no operation in progress.
    pub fn is_idle(&self, client: usize) -> bool {
        let log = self.log.lock();
        let model = &log.book.clients[client];
        model.online() && model.idle() && self.idle[client].load(SeqCst)
    }
}

/// A client's connection to the broker.
struct Conn {
    stream: TcpStream,
    /// `None` for observers, which connect directly so that they miss nothing.
    proxy: Option<Arc<FaultProxy>>,
    /// The number that identifies this connection in facts.
    link: usize,
    out: Vec<u8>,
    /// The number of bytes written to the socket.
    sent: u64,
    /// When it was opened, in µs since the run began.
    opened_at: u64,
    last_received: Instant,
    /// When the next PINGREQ is due.
    ping: Instant,
}

/// A connection that its client no longer uses, but the broker may still be reading.
struct OldConn {
    conn: Conn,
    /// Whether the broker had accepted its CONNECT.
    was_online: bool,
    /// Whether the client closes the socket once everything is sent, instead of leaving it half-open.
    closes: bool,
    since: Instant,
}

/// The connections and timers of one client.
struct Driver<'a> {
    state: &'a RunState,
    index: usize,
    /// This client's random numbers.
    draw: Draw,
    conn: Option<Conn>,
    old_conns: Vec<OldConn>,
    /// The next connection attempt: its time, the Clean Start flag and the will.
    reconnect: Option<(Instant, bool, Option<WillSpec>)>,
    next_op: Instant,
}

/// Runs the client with this index until the run has finished.
pub fn drive_client(state: &RunState, index: usize, mut draw: Draw) {
    let spec = state.log.lock().book.clients[index].spec.clone();
    let begin = |(swarm, _): (Swarm, Duration)| swarm.beginning(&mut draw, &spec).into();
    let mut initial_ops: VecDeque<Op> = state.workload.map(begin).unwrap_or_default();
    let now = Instant::now();
    let mut driver =
        Driver { state, index, draw, conn: None, old_conns: Vec::new(), reconnect: None, next_op: now };
    while !state.finished.load(SeqCst) {
        let busy = driver.pump_io();
        driver.run_timers();
        let command = state.commands(index).front().cloned();
        if let Some(op) = command {
            driver.perform(op);
            state.commands(index).pop_front();
        }
        let faults_stopped = state.faults_stopped.load(SeqCst);
        let ready = initial_ops.front().is_some_and(|op| matches!(op, Op::Connect { .. }))
            || driver.client(Client::online);
        if !initial_ops.is_empty() && ready {
            if let Some(op) = initial_ops.pop_front() {
                driver.perform(op);
            }
        } else if let Some((swarm, pause)) =
            state.workload.filter(|_| !faults_stopped && initial_ops.is_empty())
            && driver.next_op <= Instant::now()
        {
            if let Some(op) = swarm.next(&mut driver.draw, &spec) {
                driver.perform(op);
            }
            // The delay is usually short, but can reach four times `pause`.
            let pause = driver.draw.delay(pause.as_micros() as u64 * 4);
            driver.next_op = Instant::now() + Duration::from_micros(pause);
        }
        if !busy {
            driver.wait();
        }
    }
}

impl Driver<'_> {
    fn client<R>(&self, f: impl FnOnce(&Client) -> R) -> R {
        f(&self.state.log.lock().book.clients[self.index])
    }

    /// Calls the model client, then queues the bytes it produces and closes the connection if it asks to.
    fn run_client(&mut self, f: impl FnOnce(&mut Client, &mut Ctx<'_>)) {
        let (bytes, close) = self.state.log.lock().with_client(self.index, f);
        if let Some(conn) = &mut self.conn {
            conn.out.extend(bytes);
        }
        if close {
            self.end_connection(End::ByServer);
        }
    }

    /// Returns whether the client is simulating a reader that has stalled.
    fn is_reading_paused(&self) -> bool {
        let log = self.state.log.lock();
        log.book.clients[self.index].reading_paused_until > log.now()
    }

    /// Waits until the socket is readable, for at most `POLL_INTERVAL`.
    fn wait(&self) {
        let time = Timespec { tv_sec: 0, tv_nsec: POLL_INTERVAL.subsec_nanos().into() };
        let paused = self.is_reading_paused();
        let stream = self.conn.as_ref().filter(|_| !paused).map(|conn| &conn.stream);
        let mut fds: Vec<PollFd<'_>> =
            stream.iter().map(|stream| PollFd::new(*stream, PollFlags::IN)).collect();
        // Errors such as EINTR are harmless, because the caller polls again.
        poll(&mut fds, Some(&time)).unwrap_or_default();
    }

    /// Writes and reads without blocking. Returns whether there was any progress.
    fn pump_io(&mut self) -> bool {
        let faults_stopped = self.state.faults_stopped.load(SeqCst);
        self.poll_old_conns(faults_stopped);
        let paused = self.is_reading_paused();
        let Some(conn) = &mut self.conn else { return false };
        let wrote = conn.send();
        if wrote.is_none() {
            self.on_connection_lost();
            return true;
        }
        if paused {
            return false;
        }
        let mut buf = [0; 16 * 1024];
        match conn.stream.read(&mut buf) {
            Ok(n) if n > 0 => {
                conn.last_received = Instant::now();
                self.run_client(|client, ctx| client.receive(ctx, &buf[..n]));
                true
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => wrote == Some(true),
            Ok(_) | Err(_) => {
                self.on_connection_lost();
                true
            }
        }
    }

    /// Finishes old connections, and updates the client's idle flag.
    fn poll_old_conns(&mut self, faults_stopped: bool) {
        let (mut open, index) = (Vec::new(), self.index);
        for mut old in std::mem::take(&mut self.old_conns) {
            old.closes |= faults_stopped;
            if old.is_open() {
                open.push(old);
            } else if old.is_unread() {
                // The broker closed the connection before it had read the client's last bytes.
                self.state.log.lock().note(Fact::Overtaken { client: index, link: old.conn.link });
            }
        }
        self.old_conns = open;
        let idle = self.old_conns.is_empty() && self.conn.is_some();
        self.state.idle[index].store(idle, SeqCst);
    }

    /// Handles a connection that the proxy or the broker has ended.
    fn on_connection_lost(&mut self) {
        let Some(conn) = &self.conn else { return };
        let by_proxy = conn.proxy.as_ref().is_some_and(|proxy| proxy.abort_kind().is_some());
        let crashed = {
            let log = self.state.log.lock();
            log.book.tracker.crashed_at.last().is_some_and(|at| *at >= conn.opened_at)
        };
        self.end_connection(match (by_proxy, crashed) {
            // The proxy aborted the connection, so to the broker it looks as if the client went away.
            (true, _) => End::Cut,
            (false, true) => End::Crash,
            (false, false) => End::ByServer,
        });
    }

    /// Handles everything that depends on time: reconnects, delayed acknowledgements, timeouts and pings.
    fn run_timers(&mut self) {
        let now = Instant::now();
        if self.conn.is_some() {
            self.reconnect = None;
        } else if let Some((at, clean, will)) = self.reconnect.take() {
            if at <= now {
                self.connect(clean, will);
            } else {
                self.reconnect = Some((at, clean, will));
            }
            return;
        }
        let faults_stopped = self.state.faults_stopped.load(SeqCst);
        if faults_stopped {
            let mut log = self.state.log.lock();
            let client = &mut log.book.clients[self.index];
            (client.reading_paused_until, client.acks_paused_until) = (0, 0);
        }
        // `held` has the acknowledgements that the client is deliberately delaying.
        if self.client(|client| !client.held.is_empty()) {
            self.run_client(|client, ctx| client.send_delayed_acks(ctx));
        }
        let (online, keep_alive, paused) = {
            let log = self.state.log.lock();
            let (client, now) = (&log.book.clients[self.index], log.now());
            // After a pause in reading, allow the broker a full timeout before treating it as silent.
            let paused = client.reading_paused_until + CONNECT_TIMEOUT.as_micros() as u64 > now
                && client.reading_paused_until > 0;
            (client.online(), Duration::from_secs(client.spec.keep_alive.into()), paused)
        };
        let Some(conn) = &mut self.conn else {
            if faults_stopped || self.client(|client| client.spec.reconnect_ms > 0) {
                self.schedule_reconnect();
            }
            return;
        };
        let timeout = if online { keep_alive * 3 / 2 } else { CONNECT_TIMEOUT };
        if timeout > Duration::ZERO && !paused && conn.last_received + timeout < now {
            self.end_connection(End::Vanished);
        } else if online && keep_alive > Duration::ZERO && conn.ping <= now {
            conn.ping = now + keep_alive.mul_f32(0.7);
            self.run_client(|client, ctx| client.ping(ctx));
        }
    }

    /// Records the end of the current connection and moves it to the old connections.
    fn end_connection(&mut self, end: End) {
        let Some(conn) = self.conn.take() else { return };
        let was_online = self.client(Client::online);
        let mut log = self.state.log.lock();
        log.ended(self.index, end);
        if conn.proxy.as_ref().is_some_and(|proxy| !proxy.is_broker_closed()) {
            // The broker has not closed its side yet, so tell the oracles that it handles the close at an unknown later
            // time.
            log.note(Fact::EndWaits { client: self.index, link: conn.link });
        }
        drop(log);
        let closes = !matches!(end, End::Vanished | End::Abandoned);
        self.old_conns.push(OldConn { conn, was_online, closes, since: Instant::now() });
    }

    fn schedule_reconnect(&mut self) {
        let (wait, clean) = self.client(|c| (c.spec.reconnect_ms, !c.spec.v5 && c.spec.expiry_secs == 0));
        let wait = if self.state.faults_stopped.load(SeqCst) { 50 } else { wait + self.draw.below(wait + 1) };
        self.reconnect = Some((Instant::now() + Duration::from_millis(wait), clean, None));
    }

    /// Opens a connection. If an earlier CONNECT may still be in transit, it could take over the new connection, so
    /// this first waits up to `OLD_CONN_WAIT`.
    fn connect(&mut self, clean: bool, will: Option<WillSpec>) {
        if self.conn.is_some() {
            self.end_connection(End::Abandoned);
        }
        let now = Instant::now();
        let pending = |old: &OldConn| !old.was_online && old.is_pending();
        if self.old_conns.iter().any(|old| pending(old) && old.since + OLD_CONN_WAIT > now) {
            self.reconnect = Some((now + POLL_INTERVAL, clean, will));
            return;
        }
        let spec = self.client(|client| client.spec.clone());
        let target = self.state.listeners.draw(&mut self.draw, spec.tenant);
        let opened_at = self.state.log.lock().now();
        let opened = if spec.role == Role::Observer {
            TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).and_then(|stream| {
                stream.set_nonblocking(true)?;
                Ok((stream, None))
            })
        } else {
            let plan = self.state.workload.map(|_| FaultPlan::draw(&mut self.draw)).unwrap_or_default();
            let draw = Draw::new(self.draw.bits(), 0);
            let (log, index) = (Arc::clone(&self.state.log), self.index);
            let on_abort = move |what| log.lock().fault(format!("proxy of client {index}: {what}"));
            FaultProxy::open(target, plan, draw, &self.state.faults_stopped, on_abort)
                .map(|(stream, proxy)| (stream, Some(proxy)))
        };
        let Ok((stream, proxy)) = opened else {
            self.reconnect = Some((now + Duration::from_millis(100), clean, will));
            return;
        };
        let mut log = self.state.log.lock();
        let link = log.book.new_link();
        // If the broker reads this CONNECT first, it ignores anything still unread on the old connections. `Overtaken`
        // tells the oracles so.
        for old in self.old_conns.iter().filter(|old| old.is_pending()) {
            log.note(Fact::Overtaken { client: self.index, link: old.conn.link });
        }
        // An earlier CONNECT that is still unanswered may be accepted after this one, and take the session over.
        let late_connects: Vec<usize> =
            self.old_conns.iter().filter(|f| pending(f)).map(|f| f.conn.link).collect();
        drop(log);
        let now = Instant::now();
        let ping = now + Duration::from_secs(spec.keep_alive.into()).mul_f32(0.7);
        self.conn =
            Some(Conn { stream, proxy, link, out: Vec::new(), sent: 0, opened_at, last_received: now, ping });
        self.run_client(|client, ctx| {
            client.connect(ctx, link, clean, will.as_ref(), None);
            for late in late_connects {
                ctx.note(Fact::LateConnect { client: client.index, link: late });
            }
        });
    }

    /// Starts an operation. One that needs a connection is skipped while the client is offline.
    fn perform(&mut self, op: Op) {
        let online = self.client(Client::online);
        match op {
            Op::Connect { clean, will } => self.connect(clean, will),
            Op::Subscribe { filters, id } if online => {
                self.run_client(|client, ctx| client.subscribe(ctx, &filters, id));
            }
            Op::Unsubscribe { filters } if online => {
                self.run_client(|client, ctx| client.unsubscribe(ctx, &filters));
            }
            Op::Publish { .. } if self.client(|client| client.queue.len()) > MAX_QUEUED_PUBLISHES => {}
            Op::Publish { topic, qos, retain, expiry_secs, pad, alias, count, clear } => {
                self.run_client(|client, ctx| {
                    for _ in 0..count {
                        let uid = client.publication(ctx.tracker, &topic, qos, retain, false);
                        let publication = &mut ctx.tracker.publications[uid as usize];
                        publication.expiry_secs = if client.spec.v5 { expiry_secs } else { 0 };
                        publication.clear = clear;
                        let body = if clear { 0 } else { mast_sim::facts::payload(publication, pad).len() };
                        publication.size = body;
                        client.publish(ctx, Queued { uid, pad, alias });
                    }
                });
            }
            Op::Disconnect { with_will } if online => {
                let proxy = self.conn.as_ref().and_then(|conn| conn.proxy.clone());
                // Make sure that the broker receives the whole DISCONNECT, unless the proxy has already aborted the
                // connection.
                if proxy.is_some_and(|proxy| !proxy.protect()) {
                    self.on_connection_lost();
                    return;
                }
                self.run_client(|client, ctx| client.disconnect(ctx, with_will, false));
                let with_will = with_will && self.client(|client| client.spec.v5);
                self.end_connection(if with_will { End::WithWill } else { End::Clean });
            }
            // => `Cut` closes the socket without DISCONNECT. `Vanish` leaves it open and falls silent.
            Op::Cut => self.end_connection(End::Cut),
            Op::Vanish => self.end_connection(End::Vanished),
            Op::StopReading { ms } => {
                let mut log = self.state.log.lock();
                let until = log.now() + ms * 1000;
                log.book.clients[self.index].reading_paused_until = until;
            }
            Op::StopAcking { ms } => {
                let mut log = self.state.log.lock();
                let until = log.now() + ms * 1000;
                log.book.clients[self.index].acks_paused_until = until;
            }
            Op::Garbage { seed } if online => {
                let bytes = mast_sim::client::raw::garbage(seed);
                if let Some(conn) = &mut self.conn {
                    conn.out.extend(bytes);
                }
                self.end_connection(End::ByServer);
            }
            Op::Ping if online => self.run_client(|client, ctx| client.ping(ctx)),
            // These need a connection.
            Op::Subscribe { .. }
            | Op::Unsubscribe { .. }
            | Op::Disconnect { .. }
            | Op::Garbage { .. }
            | Op::Ping => {}
            // Raw, pipelined and delayed traffic is only generated in the simulator, and this broker has no enhanced
            // authentication.
            Op::Raw { .. }
            | Op::Pipeline { .. }
            | Op::PublishAndClose { .. }
            | Op::PublishDelayed { .. }
            | Op::Reauthenticate => {}
        }
    }
}

impl Conn {
    /// Writes as much as the socket accepts. Returns whether anything was written, or `None` if the connection is
    /// broken.
    fn send(&mut self) -> Option<bool> {
        if self.out.is_empty() {
            return Some(false);
        }
        match self.stream.write(&self.out) {
            Ok(n) => {
                self.out.drain(..n);
                self.sent += n as u64;
                Some(n > 0)
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => Some(false),
            Err(_) => None,
        }
    }
}

impl OldConn {
    /// Returns whether the broker may still be reading this connection.
    fn is_pending(&self) -> bool {
        self.conn.proxy.as_ref().is_some_and(|proxy| !proxy.is_broker_closed())
    }

    /// Returns whether the broker may have closed the connection without reading everything.
    fn is_unread(&self) -> bool {
        self.conn.proxy.as_ref().is_some_and(|proxy| proxy.read_by_broker() < self.conn.sent)
    }

    /// Sends the remaining bytes and discards any input. Returns false once the connection has ended.
    fn is_open(&mut self) -> bool {
        if !self.closes {
            return self.is_pending();
        }
        let had_output = !self.conn.out.is_empty();
        if self.conn.send().is_none() {
            return self.is_pending();
        }
        if self.conn.out.is_empty() && (had_output || self.since.elapsed() > POLL_INTERVAL) {
            // An error means that the peer has already closed.
            self.conn.stream.shutdown(Shutdown::Write).unwrap_or_default();
        }
        let mut buf = [0; 16 * 1024];
        match self.conn.stream.read(&mut buf) {
            Err(e) if e.kind() == ErrorKind::WouldBlock => true,
            Ok(n) if n > 0 => true,
            Ok(_) | Err(_) => self.is_pending(),
        }
    }
}
