//! A TCP proxy that behaves like a slow network link, for kernels without `netem` and tests without root.
//!
//! All connections share one FIFO buffer per direction, which drains at the link's rate. A full buffer stops the proxy
//! from reading, where a router would drop packets; either way, TCP holds the sender back.
//!
//! A test can also close the link, or use it as an HTTP proxy for CONNECT requests.

use crate::broker::fresh_ip;
use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Ethernet's segment size. With loopback's, the kernel would give each sender megabytes of send buffer.
const SEGMENT_BYTES: usize = 1448;
/// The most bytes that travel as one unit.
const CHUNK_BYTES: usize = 4 * SEGMENT_BYTES;
/// The proxy's socket receive buffers. They add to the FIFO buffer, so they are small.
const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;
/// The most chunks that one connection has in transit in one direction.
const MAX_CHUNKS: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The properties of a link. They apply to each direction separately.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub bytes_per_second: f64,
    /// The one-way delay.
    pub delay: Duration,
    /// The size of the FIFO buffer, as the time that it takes to drain.
    pub buffer: Duration,
    /// Whether the link carries nothing, not even a close. Data in transit arrives afterwards, as TCP would resend it.
    pub black_hole: bool,
}

impl Shape {
    pub(crate) const UNLIMITED: Shape = Shape {
        bytes_per_second: f64::INFINITY,
        delay: Duration::ZERO,
        buffer: Duration::ZERO,
        black_hole: false,
    };

    /// A link of `mbit` Mbit/s with a round trip of 80 ms and a buffer of 200 ms.
    pub fn wide_area(mbit: f64) -> Shape {
        let (delay, buffer) = (Duration::from_millis(40), Duration::from_millis(200));
        Shape { bytes_per_second: mbit * 125_000.0, delay, buffer, black_hole: false }
    }

    /// Returns the time that `bytes` occupy the link.
    pub fn wire_time(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second)
    }
}

/// Totals since the shaper started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Bytes from the connecting side.
    pub bytes_up: u64,
    /// Bytes to the connecting side.
    pub bytes_down: u64,
    pub opened: u64,
    /// Connections that either side has closed.
    pub closed: u64,
}

impl Counters {
    /// Returns the bytes of both directions together.
    pub fn bytes(&self) -> u64 {
        self.bytes_up + self.bytes_down
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Up,
    Down,
}

struct State {
    shape: Shape,
    counters: Counters,
    /// When each direction's buffer will be empty.
    drained_at: [Instant; 2],
    stopped: bool,
    is_closed: bool,
    /// Both sockets of each connection. The references are weak, so that the sockets close when it ends.
    sockets: Vec<Weak<[TcpStream; 2]>>,
    requests: Vec<String>,
}

/// Bytes and the time at which they arrive. An empty chunk closes the connection.
type Chunk = (Instant, Vec<u8>);

#[derive(Clone)]
struct Link(Arc<Mutex<State>>);

impl Link {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_out_black_hole(&self) {
        while self.state().shape.black_hole {
            sleep(POLL_INTERVAL);
        }
    }

    /// Appends `bytes` to the buffer. Returns when they arrive, and when the buffer has room again.
    fn enqueue(&self, direction: Direction, bytes: usize) -> (Instant, Instant) {
        let (mut state, now) = (self.state(), Instant::now());
        let shape = state.shape;
        let sent_at = state.drained_at[direction as usize].max(now) + shape.wire_time(bytes);
        state.drained_at[direction as usize] = sent_at;
        match direction {
            Direction::Up => state.counters.bytes_up += bytes as u64,
            Direction::Down => state.counters.bytes_down += bytes as u64,
        }
        (sent_at + shape.delay, sent_at.checked_sub(shape.buffer).unwrap_or(now))
    }

    fn read(&self, direction: Direction, mut from: &TcpStream, chunks: &SyncSender<Chunk>) {
        let mut buffer = [0; CHUNK_BYTES];
        loop {
            let len = match from.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.unwrap_or(0),
            };
            self.wait_out_black_hole();
            let (arrives_at, room_at) = self.enqueue(direction, len);
            if chunks.send((arrives_at, buffer[..len].to_vec())).is_err() || len == 0 {
                return;
            }
            sleep(room_at.saturating_duration_since(Instant::now()));
        }
    }

    fn write(&self, mut to: &TcpStream, chunks: Receiver<Chunk>) {
        for (arrives_at, bytes) in chunks {
            sleep(arrives_at.saturating_duration_since(Instant::now()));
            self.wait_out_black_hole();
            if bytes.is_empty() || to.write_all(&bytes).is_err() {
                break;
            }
        }
        // The peer may have closed first.
        to.shutdown(Shutdown::Both).unwrap_or_default();
    }

    /// Reads and records a CONNECT request. Returns its target, which must be a loopback address.
    fn read_connect(&self, mut near: &TcpStream) -> io::Result<SocketAddr> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            near.read_exact(&mut byte)?;
            head.push(byte[0].into());
        }
        let target = head.split(' ').nth(1).unwrap_or_default().replace("localhost", "127.0.0.1");
        self.state().requests.push(head);
        let target = target.parse().ok().filter(|target: &SocketAddr| target.ip().is_loopback());
        target.ok_or_else(|| io::ErrorKind::PermissionDenied.into())
    }

    /// Carries one connection until either side closes it. Without a target, it expects a CONNECT request.
    fn carry(&self, mut near: TcpStream, target: Option<SocketAddr>) -> io::Result<()> {
        self.wait_out_black_hole();
        let far = socket();
        if let Some(target) = target {
            far.connect(&target.into())?;
        } else {
            far.connect(&self.read_connect(&near)?.into())?;
            near.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
        }
        let pair = Arc::new([near, TcpStream::from(far)]);
        match &mut *self.state() {
            State { is_closed: true, .. } => return Ok(()),
            State { sockets, .. } => sockets.push(Arc::downgrade(&pair)),
        }
        let [near, far] = &*pair;
        self.state().counters.opened += 1;
        let closed = &std::sync::Once::new();
        std::thread::scope(|scope| {
            for (direction, from, to) in [(Direction::Up, near, far), (Direction::Down, far, near)] {
                let (sender, receiver) = sync_channel(MAX_CHUNKS);
                scope.spawn(move || {
                    self.read(direction, from, &sender);
                    closed.call_once(|| self.state().counters.closed += 1);
                });
                scope.spawn(move || self.write(to, receiver));
            }
        });
        Ok(())
    }

    fn accept(&self, listener: &TcpListener, target: Option<SocketAddr>) {
        for near in listener.incoming().map_while(Result::ok).take_while(|_| !self.state().stopped) {
            let link = self.clone();
            spawn(move || link.carry(near, target));
        }
    }
}

/// Creates a socket. Connections that a listener accepts inherit its options.
fn socket() -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_tcp_nodelay(true).expect("TCP_NODELAY");
    socket.set_tcp_mss(SEGMENT_BYTES as u32).expect("TCP_MAXSEG");
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES).expect("SO_RCVBUF");
    socket
}

/// One link to several targets. It stops accepting connections when it is dropped.
pub struct Shaper {
    link: Link,
    addresses: Vec<SocketAddr>,
}

impl Shaper {
    /// Listens on a free port of each target's IP address, and forwards connections to that target.
    pub fn start(targets: &[SocketAddr], shape: Shape) -> Shaper {
        Shaper::listen(targets.iter().copied().map(Some), shape)
    }

    /// Forwards connections to `target` at full speed.
    pub fn to(target: SocketAddr) -> Shaper {
        Shaper::start(&[target], Shape::UNLIMITED)
    }

    /// Forwards each connection at full speed to the loopback address that its CONNECT request names.
    pub fn http_proxy() -> Shaper {
        Shaper::listen(std::iter::once(None), Shape::UNLIMITED)
    }

    fn listen(targets: impl Iterator<Item = Option<SocketAddr>>, shape: Shape) -> Shaper {
        let state = State {
            shape,
            counters: Counters::default(),
            drained_at: [Instant::now(); 2],
            stopped: false,
            is_closed: false,
            sockets: Vec::new(),
            requests: Vec::new(),
        };
        let link = Link(Arc::new(Mutex::new(state)));
        let listen = |target: Option<SocketAddr>| {
            let ip = target.unwrap_or_else(|| SocketAddr::from((fresh_ip(), 0))).ip();
            let socket = socket();
            socket.bind(&SocketAddr::new(ip, 0).into()).expect("a free port");
            socket.listen(16).expect("listen");
            let (listener, link) = (TcpListener::from(socket), link.clone());
            let address = listener.local_addr().expect("a bound address");
            spawn(move || link.accept(&listener, target));
            address
        };
        Shaper { addresses: targets.map(listen).collect(), link }
    }

    /// Returns the address that leads to each target.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the address of the first listener.
    pub fn address(&self) -> SocketAddr {
        self.addresses[0]
    }

    /// Closing ends all connections, and each new one at once.
    pub fn set_closed(&self, is_closed: bool) {
        let mut state = self.link.state();
        state.is_closed = is_closed;
        if is_closed {
            for pair in state.sockets.drain(..).filter_map(|pair| pair.upgrade()) {
                pair.iter().for_each(|socket| socket.shutdown(Shutdown::Both).unwrap_or_default());
            }
        }
    }

    /// Returns the heads of the CONNECT requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.link.state().requests.clone()
    }

    pub fn shape(&self) -> Shape {
        self.link.state().shape
    }

    /// Changes the link. Bytes that are already in transit keep their arrival time.
    pub fn change(&self, edit: impl FnOnce(&mut Shape)) {
        edit(&mut self.link.state().shape);
    }

    pub fn counters(&self) -> Counters {
        self.link.state().counters
    }
}

impl Drop for Shaper {
    fn drop(&mut self) {
        self.change(|shape| shape.black_hole = false);
        self.link.state().stopped = true;
        // A connection wakes the thread that waits in `accept`.
        self.addresses.iter().for_each(|address| drop(TcpStream::connect(address)));
    }
}
