//! The quiet tenant. It logs in, publishes and calls the API on a fixed schedule. Latency counts from the time at which
//! an operation was due, so a stall shows in every operation that it delays.

use super::site::{PASSWORD, QUIET_PORT, QUIET_USERS, Site, http_status, open, read_packet};
use mast_tests::{Broker, Connect, raw};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
const LOGIN_INTERVAL: Duration = Duration::from_millis(40);
const HTTP_INTERVAL: Duration = Duration::from_millis(60);
/// An operation that is unanswered this long after the measurement has ended counts as refused.
const GRACE: Duration = Duration::from_secs(3);
const TOPIC: &[u8] = b"quiet";

/// An operation's latency, and the cause if it was refused.
type Sample = (Duration, Result<(), String>);

/// The service that the quiet tenant got. The times are 99th percentiles.
#[derive(Debug, Default)]
pub(super) struct Service {
    /// The number of refusals by cause.
    pub refusals: BTreeMap<String, usize>,
    /// The messages that were acknowledged and did not arrive.
    pub lost: usize,
    pub login: Duration,
    pub puback: Duration,
    pub http: Duration,
}

impl Service {
    /// Counts the refusals, and returns the p99.
    fn add(&mut self, mut samples: Vec<Sample>) -> Duration {
        for cause in samples.iter().filter_map(|(_, outcome)| outcome.clone().err()) {
            *self.refusals.entry(cause).or_default() += 1;
        }
        samples.sort();
        samples[(samples.len() * 99).div_ceil(100) - 1].0
    }
}

pub(super) struct Probe<'a> {
    site: &'a Site,
    publisher: TcpStream,
    /// It has a persistent session, so every message is stored.
    subscriber: TcpStream,
    /// The number of messages so far. Each has its number as packet ID and payload.
    published: u16,
    logins: AtomicUsize,
}

fn log_in(broker: &Broker, connect: Connect, user: usize, timeout: Duration) -> Result<TcpStream, String> {
    let connect = connect.keep_alive(0).login(&format!("user{}", user % QUIET_USERS), PASSWORD);
    let mut stream = open(None, broker.at(QUIET_PORT), timeout).ok_or("no connection")?;
    match stream.write_all(&connect.bytes()).ok().and_then(|()| read_packet(&mut stream)) {
        Some((0x20, body)) if body[1] == 0 => Ok(stream),
        Some((0x20, body)) => Err(format!("CONNACK {:#04x}", body[1])),
        _ => Err("no CONNACK".to_owned()),
    }
}

/// The times from `start` at which an operation is due.
fn schedule(start: Instant, time: Duration, interval: Duration) -> impl Iterator<Item = Instant> {
    (0..time.div_duration_f64(interval) as u32).map(move |n| start + n * interval)
}

fn sleep_until(due: Instant) {
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
}

fn left_until(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
}

/// Runs `operation` at each time, without waiting for the previous one.
fn sample(
    times: impl Iterator<Item = Instant>,
    operation: impl Fn(usize) -> Result<(), String> + Sync,
) -> Vec<Sample> {
    std::thread::scope(|scope| {
        let operation = &operation;
        let threads = Vec::from_iter(times.enumerate().map(|(n, due)| {
            sleep_until(due);
            scope.spawn(move || {
                let outcome = operation(n);
                (due.elapsed(), outcome)
            })
        }));
        threads.into_iter().map(|thread| thread.join().expect("a sample")).collect()
    })
}

impl Probe<'_> {
    pub fn connect(site: &Site) -> Probe<'_> {
        let timeout = mast_tests::broker::DEADLINE;
        let publisher = log_in(site.shared(), Connect::v5("publisher"), 0, timeout).expect("a login");
        let mut subscriber =
            log_in(site.far(), Connect::v5("subscriber").persistent(), 1, timeout).expect("a login");
        subscriber.write_all(&raw::subscribe(0x82, 1, Some(&[]), &[(TOPIC, 1)])).expect("SUBSCRIBE");
        assert_eq!(read_packet(&mut subscriber).expect("SUBACK").1.last(), Some(&1));
        Probe { site, publisher, subscriber, published: 0, logins: AtomicUsize::new(2) }
    }

    pub fn measure(&mut self, time: Duration) -> Service {
        let (start, broker) = (Instant::now(), self.site.shared());
        let end = start + time + GRACE;
        let due = BTreeMap::from_iter((self.published + 1..).zip(schedule(start, time, PUBLISH_INTERVAL)));
        self.published += due.len() as u16;
        let login = |_| {
            let user = self.logins.fetch_add(1, Ordering::Relaxed);
            let mut stream = log_in(broker, Connect::v5(&format!("login{user}")), user, left_until(end))?;
            stream.write_all(&[0xE0, 0]).map_err(|_| "closed after CONNACK".to_owned())
        };
        let request = |n: usize| {
            let request = ["GET /livez", "GET /readyz", "GET /api/v1/tenants/quiet/users"][n % 3];
            let stream = open(None, broker.admin(), left_until(end));
            match stream.and_then(|stream| http_status(stream, request, &self.site.quiet_token, "")) {
                Some(200) => Ok(()),
                Some(status) => Err(format!("HTTP {status}")),
                None => Err("no HTTP response".to_owned()),
            }
        };
        std::thread::scope(|scope| {
            let logins = scope.spawn(|| sample(schedule(start, time, LOGIN_INTERVAL), login));
            let requests = scope.spawn(|| sample(schedule(start, time, HTTP_INTERVAL), request));
            let received = scope.spawn(|| self.receive(&due, end));
            scope.spawn(|| self.publish(&due, end));
            let acks = self.acknowledgements(&due, end);
            let received = received.join().expect("the subscriber");
            let is_lost = |(id, (_, outcome)): &(&u16, &Sample)| outcome.is_ok() && !received.contains(id);
            let mut service = Service { lost: acks.iter().filter(is_lost).count(), ..Service::default() };
            service.puback = service.add(acks.into_values().collect());
            service.login = service.add(logins.join().expect("the logins"));
            service.http = service.add(requests.join().expect("the requests"));
            service
        })
    }

    fn publish(&self, due: &BTreeMap<u16, Instant>, end: Instant) {
        for (id, due) in due {
            sleep_until(*due);
            let packet = raw::publish5(0x32, TOPIC, Some(*id), &[], &id.to_be_bytes());
            self.publisher.set_write_timeout(Some(left_until(end))).expect("a timeout");
            if (&self.publisher).write_all(&packet).is_err() {
                return;
            }
        }
    }

    fn acknowledgements(&self, due: &BTreeMap<u16, Instant>, end: Instant) -> BTreeMap<u16, Sample> {
        let mut acks = BTreeMap::new();
        while acks.len() < due.len()
            && let Some((0x40, body)) = read_until(&self.publisher, end)
        {
            let id = u16::from_be_bytes([body[0], body[1]]);
            let refusal = body.get(2).filter(|code| **code >= 0x80).map(|code| format!("PUBACK {code:#04x}"));
            acks.insert(id, (due[&id].elapsed(), refusal.map_or(Ok(()), Err)));
        }
        for (id, due) in due {
            acks.entry(*id).or_insert_with(|| (end - *due, Err("no PUBACK".to_owned())));
        }
        acks
    }

    /// Returns the numbers of the messages that have arrived.
    fn receive(&self, due: &BTreeMap<u16, Instant>, end: Instant) -> BTreeSet<u16> {
        let mut received = BTreeSet::new();
        while received.len() < due.len()
            && let Some((0x32 | 0x3A, body)) = read_until(&self.subscriber, end)
        {
            let packet_id = &body[2 + TOPIC.len()..][..2];
            (&self.subscriber).write_all(&raw::packet(0x40, packet_id)).unwrap_or_default();
            let number = u16::from_be_bytes(*body.last_chunk().expect("a payload"));
            received.extend(Some(number).filter(|number| due.contains_key(number)));
        }
        received
    }
}

fn read_until(mut stream: &TcpStream, end: Instant) -> Option<(u8, Vec<u8>)> {
    stream.set_read_timeout(Some(left_until(end))).ok()?;
    read_packet(&mut stream)
}
