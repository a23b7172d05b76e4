//! The noisy tenant's clients. They have their own source address, ignore refusals and reconnect until the time is up.

use super::site::{Site, http_status, open, read_packet};
use mast_tests::Connect;
use mast_tests::broker::fresh_ip;
use serde_json::{Value, json};
use std::io::{BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The pause after a refusal, which keeps the clients from taking the broker's CPU time.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Noisy<'a> {
    site: &'a Site,
    source: SocketAddr,
    start: Instant,
    end: Instant,
    is_stopped: AtomicBool,
    operations: AtomicU64,
}

impl Noisy<'_> {
    pub fn new(site: &Site, end: Instant) -> Noisy<'_> {
        let (is_stopped, operations) = Default::default();
        Noisy { site, source: (fresh_ip(), 0).into(), start: Instant::now(), end, is_stopped, operations }
    }

    pub fn is_running(&self) -> bool {
        Instant::now() < self.end && !self.is_stopped.load(Ordering::Relaxed)
    }

    pub fn is_in_first_half(&self) -> bool {
        self.is_running() && self.start.elapsed() < (self.end - self.start) / 2
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// The number of packets and requests that the broker has answered or delivered.
    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    fn count(&self) {
        self.operations.fetch_add(1, Ordering::Relaxed);
    }

    pub fn wait_until_end(&self) {
        self.repeat(|_| None);
    }

    /// Calls `step` with 0, 1 and so on until the time is up, and pauses whenever it returns `None`.
    pub fn repeat(&self, mut step: impl FnMut(usize) -> Option<()>) {
        for n in (0..).take_while(|_| self.is_running()) {
            if step(n).is_none() {
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    /// Runs `client` on `count` threads, each with its number.
    pub fn parallel(&self, count: usize, client: impl Fn(usize) + Sync) {
        let client = &client;
        std::thread::scope(|scope| (0..count).for_each(|n| drop(scope.spawn(move || client(n)))));
    }

    fn open(&self, address: SocketAddr) -> Option<TcpStream> {
        let left = self.end.checked_duration_since(Instant::now()).filter(|_| self.is_running())?;
        open(Some(self.source), address, left + RETRY_PAUSE)
    }

    /// Opens a connection to the admin endpoint.
    pub fn open_http(&self) -> Option<TcpStream> {
        self.open(self.site.shared().admin())
    }

    /// Sends a request below the tenant's path. `None` if it is refused.
    pub fn api(&self, method: &str, path: &str, body: &Value) -> Option<()> {
        self.request(&format!("{method} /api/v1/tenants/noisy/{path}"), body)
    }

    /// Sends a GET request below the tenant's path, and leaves the response in the connection.
    pub fn get_unread(&self, path: &str) -> Option<TcpStream> {
        let mut stream = self.open_http()?;
        let token = &self.site.noisy_token;
        write!(
            stream,
            "GET /api/v1/tenants/noisy/{path} HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {token}\r\n\r\n"
        )
        .ok()?;
        self.count();
        Some(stream)
    }

    /// Creates a console account, whose password the broker has to hash.
    pub fn create_account(&self, name: &str) -> Option<()> {
        let account = json!({ "name": name, "role": "viewer", "tenant": "noisy", "password": "password" });
        self.request("POST /api/v1/operators", &account)
    }

    fn request(&self, request: &str, body: &Value) -> Option<()> {
        let status = http_status(self.open_http()?, request, &self.site.noisy_token, &body.to_string())?;
        (status < 300).then(|| self.count())
    }

    /// Logs in. `None` if it is refused.
    pub fn connect(&self, connect: Connect) -> Option<TcpStream> {
        let mut stream = self.open(self.site.shared().address())?;
        let (_, connack) = self.exchange(&mut stream, &connect.keep_alive(0).bytes())?;
        (connack.get(1) == Some(&0)).then_some(stream)
    }

    /// Sends a packet, and returns the next one that arrives.
    pub fn exchange(&self, stream: &mut TcpStream, packet: &[u8]) -> Option<(u8, Vec<u8>)> {
        stream.write_all(packet).ok()?;
        read_packet(stream).inspect(|_| self.count())
    }

    /// Reads everything that arrives until the connection ends, and acknowledges nothing.
    pub fn drain(&self, stream: &TcpStream) {
        let mut reader = BufReader::with_capacity(64 << 10, stream);
        while self.is_running() && read_packet(&mut reader).is_some() {
            self.count();
        }
    }

    /// Sends `packets` on one connection without waiting for responses. Each gets its number and a packet ID. It returns
    /// once the broker has processed `count` of them.
    pub fn send(&self, count: usize, packet: impl Fn(usize, u16) -> Vec<u8>) {
        let mut numbers = 0..count;
        while !numbers.is_empty() && self.is_running() {
            let Some(stream) = self.connect(Connect::v5("")) else {
                std::thread::sleep(RETRY_PAUSE);
                continue;
            };
            std::thread::scope(|scope| {
                scope.spawn(|| self.drain(&stream));
                let mut writer = std::io::BufWriter::with_capacity(64 << 10, &stream);
                let mut write = |n| writer.write_all(&packet(n, (n % 65_535) as u16 + 1)).is_ok();
                if numbers.all(|n| self.is_running() && write(n)) {
                    writer.write_all(&[0xE0, 0]).and_then(|()| writer.flush()).unwrap_or_default();
                } else {
                    stream.shutdown(Shutdown::Both).unwrap_or_default();
                }
            });
        }
    }
}
