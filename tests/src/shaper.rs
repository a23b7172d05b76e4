//! A TCP proxy that behaves like a slow network link, for kernels without `netem` and tests without root.
//!
//! All connections share one FIFO buffer per direction, which drains at the link's rate. A full buffer stops the proxy
//! from reading, where a router would drop packets; either way, TCP holds the sender back.

use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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

    /// Carries one connection until either side closes it.
    fn carry(&self, near: &TcpStream, target: SocketAddr) {
        self.wait_out_black_hole();
        let far = socket();
        if far.connect(&target.into()).is_err() {
            return;
        }
        let far = &TcpStream::from(far);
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
    }

    fn accept(&self, listener: &TcpListener, target: SocketAddr) {
        for near in listener.incoming().map_while(Result::ok).take_while(|_| !self.state().stopped) {
            let link = self.clone();
            spawn(move || link.carry(&near, target));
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
        let state =
            State { shape, counters: Counters::default(), drained_at: [Instant::now(); 2], stopped: false };
        let link = Link(Arc::new(Mutex::new(state)));
        let listen = |&target: &SocketAddr| {
            let socket = socket();
            socket.bind(&SocketAddr::new(target.ip(), 0).into()).expect("a free port");
            socket.listen(16).expect("listen");
            let (listener, link) = (TcpListener::from(socket), link.clone());
            let address = listener.local_addr().expect("a bound address");
            spawn(move || link.accept(&listener, target));
            address
        };
        Shaper { addresses: targets.iter().map(listen).collect(), link }
    }

    /// Returns the address that leads to each target.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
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
