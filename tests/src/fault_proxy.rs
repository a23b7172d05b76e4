//! A TCP proxy that injects network faults between one client and a broker.
//!
//! Following a [`FaultPlan`], its thread splits, delays and stalls the byte stream, and aborts the connection in the
//! middle of a packet. It records what it did, so that the oracles can tell its faults from the broker's behaviour.

use mast_sim::draw::Draw;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The timeout for connecting to the broker.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the thread at least checks whether faults have been stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The sender of a byte stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The client.
    Client,
    /// The broker.
    Broker,
}

/// How the proxy aborts a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortKind {
    /// Sends FIN to both sides.
    Cut,
    /// Sends RST to both sides. If the broker has not responded yet, `Cut` is used instead, because after a reset it
    /// would be unknown whether the broker read the CONNECT.
    Reset,
    /// Sends FIN only to the receiver. Anything more from the sender is lost.
    HalfClose,
}

/// The faults to inject into one connection.
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// The maximum size of a forwarded chunk, or 0 to forward bytes as they arrive.
    pub chunk_bytes: usize,
    /// The maximum delay of each chunk.
    pub delay: Duration,
    /// After this many bytes from a side, forwards nothing from it for this long.
    pub stall: Option<(Side, u64, Duration)>,
    /// After this many bytes from a side, aborts the connection.
    pub abort: Option<(Side, u64, AbortKind)>,
}

impl FaultPlan {
    /// Generates a random plan. About a third neither stall nor abort.
    pub fn draw(d: &mut Draw) -> FaultPlan {
        let side = |d: &mut Draw| if d.chance(50) { Side::Client } else { Side::Broker };
        let kind = |d: &mut Draw| *d.pick(&[AbortKind::Cut, AbortKind::Reset, AbortKind::HalfClose]);
        // Early faults hit the handshake; later ones hit the traffic.
        let after = |d: &mut Draw| if d.chance(20) { d.below(200) } else { d.below(60_000) };
        FaultPlan {
            chunk_bytes: *d.pick(&[0, 0, 1_000, 100, 7]),
            delay: Duration::from_micros(*d.pick(&[0, 0, 200, 2_000, 20_000])),
            stall: d.chance(30).then(|| (side(d), after(d), Duration::from_millis(d.range(50, 3_000)))),
            abort: d.chance(60).then(|| (side(d), after(d), kind(d))),
        }
    }
}

#[derive(Debug, Default)]
struct ProxyState {
    aborted: Option<AbortKind>,
    protected: bool,
    broker_closed: bool,
    /// How many of the client's bytes the broker had read when it closed.
    read: u64,
}

/// A handle to a running proxy, which reports what happened to the connection.
#[derive(Debug)]
pub struct FaultProxy {
    state: Mutex<ProxyState>,
    faults_stopped: Arc<AtomicBool>,
}

impl FaultProxy {
    /// Connects to a broker through a new proxy. Returns the client's socket and the handle.
    ///
    /// The proxy injects no more faults once `faults_stopped` is set, and calls `on_abort` when it aborts the
    /// connection.
    ///
    /// # Errors
    ///
    /// If the broker does not accept the connection.
    pub fn open(
        target: SocketAddr,
        plan: FaultPlan,
        draw: Draw,
        faults_stopped: &Arc<AtomicBool>,
        on_abort: impl Fn(String) + Send + 'static,
    ) -> io::Result<(TcpStream, Arc<FaultProxy>)> {
        let broker = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (inner, _) = listener.accept()?;
        for stream in [&broker, &inner, &client] {
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
        }
        let proxy =
            Arc::new(FaultProxy { state: Mutex::default(), faults_stopped: Arc::clone(faults_stopped) });
        let relay = Relay {
            proxy: Arc::clone(&proxy),
            sockets: [inner, broker],
            directions: [Direction::new(), Direction::new()],
            plan,
            draw,
        };
        std::thread::Builder::new().name("fault-proxy".to_owned()).spawn(move || relay.run(&on_abort))?;
        Ok((client, proxy))
    }

    fn state(&self) -> MutexGuard<'_, ProxyState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how the proxy aborted the connection, if it did.
    pub fn abort_kind(&self) -> Option<AbortKind> {
        self.state().aborted
    }

    /// Prevents any later abort, so that all bytes arrive. Returns false if the connection was already aborted.
    pub fn protect(&self) -> bool {
        let mut state = self.state();
        state.protected = state.aborted.is_none();
        state.protected
    }

    /// Returns how many of the client's bytes the broker is known to have read. It is valid once the broker has closed.
    pub fn read_by_broker(&self) -> u64 {
        self.state().read
    }

    /// Returns whether the broker has closed the connection, or the proxy has reset it after the broker responded.
    pub fn is_broker_closed(&self) -> bool {
        self.state().broker_closed
    }
}

/// One direction of the proxied connection.
#[derive(Debug)]
struct Direction {
    /// Bytes that were read but not yet forwarded.
    buffered: Vec<u8>,
    /// The time at which the buffered bytes may be forwarded.
    due: Instant,
    forwarded: u64,
    /// Whether the sender has closed its side.
    ended: bool,
    /// Whether FIN was sent to the receiver.
    closed: bool,
}

impl Direction {
    fn new() -> Direction {
        Direction { buffered: Vec::new(), due: Instant::now(), forwarded: 0, ended: false, closed: false }
    }
}

/// The state of the proxy's thread.
struct Relay {
    proxy: Arc<FaultProxy>,
    /// The sockets to the client and to the broker, indexed by [`Side`].
    sockets: [TcpStream; 2],
    /// The data from the client and from the broker, indexed by [`Side`].
    directions: [Direction; 2],
    plan: FaultPlan,
    draw: Draw,
}

impl Relay {
    fn run(mut self, on_abort: &dyn Fn(String)) {
        while !self.directions.iter().all(|direction| direction.closed) {
            for from in [0, 1] {
                self.read(from);
                if let Some(abort) = self.write(from) {
                    on_abort(format!(
                        "{abort:?} after {} bytes of side {from}",
                        self.directions[from].forwarded
                    ));
                    if self.apply_abort(from, abort) {
                        return;
                    }
                }
            }
            self.wait();
        }
        self.wait_for_broker_close();
    }

    fn faults_are_stopped(&self) -> bool {
        self.proxy.faults_stopped.load(SeqCst)
    }

    fn read(&mut self, from: usize) {
        let direction = &mut self.directions[from];
        if direction.ended || !direction.buffered.is_empty() {
            return;
        }
        let mut buf = [0; 16 * 1024];
        let chunk_bytes = if self.plan.chunk_bytes == 0 { buf.len() } else { self.plan.chunk_bytes };
        match self.sockets[from].read(&mut buf[..chunk_bytes]) {
            Ok(n) if n > 0 => {
                direction.buffered.extend_from_slice(&buf[..n]);
                let wait = self.draw.delay(self.plan.delay.as_micros() as u64);
                direction.due = Instant::now() + Duration::from_micros(wait);
                if let Some((side, after, time)) = self.plan.stall
                    && side as usize == from
                    && direction.forwarded >= after
                {
                    self.plan.stall = None;
                    direction.due += time;
                }
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            // End of stream or an error: the sender has nothing more.
            end => {
                direction.ended = true;
                if from == 1 {
                    // A peer that closes with unread bytes resets the connection, even if those bytes arrive after its
                    // close. A clean close therefore means that it read everything.
                    let read_everything = end.is_ok() && matches!(self.sockets[1].take_error(), Ok(None));
                    let mut state = self.proxy.state();
                    state.broker_closed = true;
                    state.read = if read_everything { self.directions[0].forwarded } else { 0 };
                }
            }
        }
    }

    /// Forwards the bytes that are due. Returns the planned abort if it must happen now.
    fn write(&mut self, from: usize) -> Option<AbortKind> {
        let faults_stopped = self.faults_are_stopped();
        let direction = &mut self.directions[from];
        let to = &mut self.sockets[1 - from];
        if !direction.buffered.is_empty() && (faults_stopped || direction.due <= Instant::now()) {
            let due = self.plan.abort.filter(|(side, ..)| !faults_stopped && *side as usize == from);
            let until_abort = due.map_or(u64::MAX, |(_, after, _)| after.saturating_sub(direction.forwarded));
            let mut part = direction.buffered.len().min(usize::try_from(until_abort).unwrap_or(usize::MAX));
            if part == 0
                && let Some((_, _, abort)) = due
            {
                let mut state = self.proxy.state();
                // Do not abort a connection that is protected, or that the broker has already closed.
                if !state.protected && !state.broker_closed {
                    state.aborted = Some(abort);
                    return Some(abort);
                }
                self.plan.abort = None;
                part = direction.buffered.len();
            }
            match to.write(&direction.buffered[..part]) {
                Ok(n) => {
                    direction.buffered.drain(..n);
                    direction.forwarded += n as u64;
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                // The receiver has closed, so the bytes can be discarded.
                Err(_) => direction.buffered.clear(),
            }
        }
        if direction.ended && direction.buffered.is_empty() && !direction.closed {
            direction.closed = true;
            shutdown_write(to);
        }
        None
    }

    /// Aborts the connection. Returns true if nothing is left to forward.
    fn apply_abort(&mut self, from: usize, abort: AbortKind) -> bool {
        self.plan.abort = None;
        let answered = self.directions[1].forwarded > 0;
        match abort {
            AbortKind::Reset if answered => {
                for socket in &self.sockets {
                    // If this fails, the close sends FIN instead, which is also acceptable.
                    SockRef::from(socket).set_linger(Some(Duration::ZERO)).unwrap_or_default();
                }
                self.proxy.state().broker_closed = true;
                true
            }
            AbortKind::HalfClose => {
                self.close_direction(from);
                false
            }
            AbortKind::Cut | AbortKind::Reset => {
                self.close_direction(0);
                self.close_direction(1);
                self.wait_for_broker_close();
                true
            }
        }
    }

    /// Discards the buffered bytes from one side and sends FIN to the other.
    fn close_direction(&mut self, from: usize) {
        let direction = &mut self.directions[from];
        direction.buffered.clear();
        direction.closed = true;
        shutdown_write(&self.sockets[1 - from]);
    }

    /// Discards the broker's output until it closes the connection.
    fn wait_for_broker_close(&mut self) {
        (self.directions[0].ended, self.directions[1].ended) = (true, false);
        while !self.directions[1].ended {
            self.directions[1].buffered.clear();
            self.read(1);
            self.wait();
        }
    }

    /// Waits until a socket is ready or a delayed chunk is due.
    fn wait(&self) {
        let now = Instant::now();
        let mut time = POLL_INTERVAL;
        let mut events = [PollFlags::empty(); 2];
        for (from, direction) in self.directions.iter().enumerate() {
            if !direction.buffered.is_empty() && direction.due > now && !self.faults_are_stopped() {
                time = time.min(direction.due - now);
            } else if !direction.buffered.is_empty() {
                events[1 - from] |= PollFlags::OUT;
            } else if !direction.ended {
                events[from] |= PollFlags::IN;
            }
        }
        let wanted = self.sockets.iter().zip(events).filter(|(_, events)| !events.is_empty());
        let mut fds: Vec<PollFd<'_>> = wanted.map(|(socket, events)| PollFd::new(socket, events)).collect();
        let time = Timespec { tv_sec: time.as_secs() as i64, tv_nsec: i64::from(time.subsec_nanos()) };
        // Errors such as EINTR are harmless, because the caller polls again.
        poll(&mut fds, Some(&time)).unwrap_or_default();
    }
}

/// Sends FIN. An error means that the peer has already closed.
fn shutdown_write(socket: &TcpStream) {
    socket.shutdown(std::net::Shutdown::Write).unwrap_or_default();
}
