//! Kills a broker with SIGKILL under load, and counts violations of its delivery guarantees.
//!
//! QoS 1 and 2 publishers and subscribers follow the protocol strictly across any number of crashes. The cluster
//! failure tests use the same clients.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use mast_core::codec::{AckKind, Packet, PacketType, Reason};

use crate::{
    broker::{Broker, DEADLINE},
    client::{Client, Event, Out},
    connect::Connect,
};

const WINDOW: usize = 16;
/// CONNACK codes of a broker that is temporarily unavailable or shutting down.
const RETRYABLE_REASONS: [Reason; 2] = [Reason::SERVER_UNAVAILABLE, Reason::USE_ANOTHER_SERVER];
/// A subscriber that misses messages reconnects after this long without a new one.
const QUIET_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Report {
    /// The number of injected failures.
    pub rounds: u32,
    /// Messages whose exchange the publishers completed.
    pub acknowledged: u32,
    /// Messages that were acknowledged but never delivered.
    pub lost: u32,
    /// QoS 2 messages that arrived more than once.
    pub duplicates: u32,
    /// Messages that first arrived after a later message from the same publisher.
    pub reordered: u32,
    /// Reconnects that did not find their session.
    pub sessions_lost: u32,
    /// Retained values that were older than the last acknowledged one.
    pub stale_retained: u32,
    /// QoS 1 messages that arrived again, which is allowed.
    pub repeated: u32,
    /// Messages that were refused with an error code.
    pub refused: u32,
    /// The longest time from a failure to the next acknowledgement. It is measured only in clusters.
    pub longest_gap_ms: u64,
    /// The longest time for which a client could not connect.
    pub longest_refusal_ms: u64,
    /// The number of wills that should have been published. Only cluster runs use wills.
    pub wills: u32,
    /// Wills that were missing, repeated, or published for a client that was still connected.
    pub wrong_wills: u32,
}

impl Report {
    /// Returns whether no guarantee was violated.
    pub fn is_clean(&self) -> bool {
        let broken = self.lost + self.duplicates + self.reordered + self.sessions_lost;
        broken + self.stale_retained + self.wrong_wills == 0
    }
}

/// Tracks the longest time that a client needed to connect, across failed attempts.
#[derive(Default)]
struct ConnectTimer {
    since: Option<Instant>,
    longest: Duration,
}

impl ConnectTimer {
    /// Makes one connection attempt.
    fn connect(&mut self, broker: SocketAddr, name: &str) -> Option<Client> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let client = connect(broker, name)?;
        self.longest = self.longest.max(since.elapsed());
        self.since = None;
        Some(client)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// PUBLISH was sent.
    Sent,
    /// PUBREC was received and PUBREL sent.
    Released,
}

pub(crate) struct Publisher {
    name: &'static str,
    topic: &'static str,
    qos: u8,
    next: u32,
    window: VecDeque<(u16, u32, Stage)>,
    acknowledged: BTreeSet<u32>,
    refused: u32,
    /// The number of acknowledged messages, readable by other threads.
    pub progress: Arc<AtomicU32>,
    connected_before: bool,
    sessions_lost: u32,
    connect_timer: ConnectTimer,
    /// For each connection: the address, and the first number that had to be sent again.
    connections: Vec<(SocketAddr, Option<u32>)>,
    /// The pause before each new message.
    pub pace: Duration,
}

impl Publisher {
    pub fn new(name: &'static str, topic: &'static str, qos: u8) -> Publisher {
        Publisher {
            name,
            topic,
            qos,
            next: 0,
            window: VecDeque::new(),
            acknowledged: BTreeSet::new(),
            refused: 0,
            progress: Arc::default(),
            connected_before: false,
            sessions_lost: 0,
            connect_timer: ConnectTimer::default(),
            connections: Vec::new(),
            pace: Duration::ZERO,
        }
    }

    fn send(&self, client: &mut Client, id: u16, number: u32, dup: bool) {
        let payload = number.to_string();
        let (topic, qos) = (self.topic, self.qos);
        // QoS 1 messages are also retained, so that the stored retained value can be checked.
        client.send_publish(&Out {
            topic,
            payload: payload.as_bytes(),
            qos,
            retain: qos == 1,
            dup,
            id,
            ..Out::default()
        });
    }

    /// Publishes until the connection ends or `stop` is set. If `finish` is set, it only completes the exchanges in
    /// flight.
    pub fn run(&mut self, broker: SocketAddr, finish: &AtomicBool, stop: &AtomicBool) {
        let Some(mut client) = self.connect_timer.connect(broker, self.name) else { return };
        self.sessions_lost += u32::from(self.connected_before && !client.connack().session_present());
        self.connected_before = true;
        self.connections.push((broker, self.window.front().map(|(_, number, _)| *number)));
        for &(id, number, stage) in &self.window {
            match stage {
                Stage::Sent => self.send(&mut client, id, number, true),
                Stage::Released => client.ack(AckKind::PubRel, id),
            }
        }
        let mut quiet_since = Instant::now();
        loop {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let finishing = finish.load(Ordering::Relaxed);
            if finishing && self.window.is_empty() {
                client.send(&Packet::PingReq);
                return;
            }
            while !finishing && self.window.len() < WINDOW {
                if !self.pace.is_zero() {
                    std::thread::sleep(self.pace);
                }
                let id = (self.next % 60_000) as u16 + 1;
                self.send(&mut client, id, self.next, false);
                self.window.push_back((id, self.next, Stage::Sent));
                self.next += 1;
            }
            match client.read(Duration::from_millis(100)) {
                // The broker disconnects if it cannot tell whether a message was stored. The next connection resends
                // it.
                Event::Packet(got) if got.ty() == PacketType::Disconnect => return,
                Event::Packet(got) => {
                    quiet_since = Instant::now();
                    let id = got.id();
                    // 0x92 means that the broker processed the PUBREL before the crash and the PUBCOMP was lost. The
                    // exchange is complete.
                    let already_complete = got.ty() == PacketType::PubComp && got.reason() == 0x92;
                    let at = self.window.iter().position(|(i, _, _)| *i == id);
                    let at = at.unwrap_or_else(|| panic!("{}: unexpected {got:?}", self.name));
                    if got.reason() >= 0x80 && !already_complete {
                        self.window.remove(at);
                        self.refused += 1;
                        continue;
                    }
                    match got.ty() {
                        PacketType::PubRec => {
                            self.window[at].2 = Stage::Released;
                            client.ack(AckKind::PubRel, id);
                        }
                        PacketType::PubAck | PacketType::PubComp => {
                            let (_, number, _) = self.window.remove(at).expect("just found");
                            self.acknowledged.insert(number);
                            self.progress.fetch_add(1, Ordering::Relaxed);
                        }
                        other => panic!("{}: unexpected {other:?}", self.name),
                    }
                }
                Event::Closed => return,
                Event::Nothing => {
                    assert!(quiet_since.elapsed() < DEADLINE, "{}: no response", self.name);
                }
            }
        }
    }
}

pub(crate) struct Subscriber {
    name: &'static str,
    filter: &'static str,
    qos: u8,
    /// The QoS 2 packet IDs between PUBLISH and PUBREL, used to discard duplicates.
    unreleased: BTreeSet<u16>,
    /// How often each message number arrived.
    pub seen: BTreeMap<u32, u32>,
    highest: Option<u32>,
    /// The numbers that first arrived after a higher one, each with the highest at that time.
    reordered: Vec<(u32, u32)>,
    connected_before: bool,
    sessions_lost: u32,
    connect_timer: ConnectTimer,
    /// For each connection: the address, the time, and the highest number received before it.
    connections: Vec<(SocketAddr, Instant, Option<u32>)>,
}

impl Subscriber {
    pub fn new(name: &'static str, filter: &'static str, qos: u8) -> Subscriber {
        Subscriber {
            name,
            filter,
            qos,
            unreleased: BTreeSet::new(),
            seen: BTreeMap::new(),
            highest: None,
            reordered: Vec::new(),
            connected_before: false,
            sessions_lost: 0,
            connect_timer: ConnectTimer::default(),
            connections: Vec::new(),
        }
    }

    fn record(&mut self, payload: &[u8]) {
        let number = std::str::from_utf8(payload).ok().and_then(|t| t.parse().ok()).expect("a number");
        let count = self.seen.entry(number).or_default();
        *count += 1;
        if *count == 1 {
            self.reordered.extend(self.highest.filter(|h| *h > number).map(|h| (number, h)));
            self.highest = self.highest.max(Some(number));
        }
    }

    /// Creates the subscription and disconnects.
    pub fn begin(&mut self, broker: SocketAddr) {
        let mut client = connect(broker, self.name).expect("the broker runs");
        client.subscribe(self.filter, self.qos);
        self.connected_before = true;
        client.disconnect();
    }

    /// Receives until the connection ends, `stop` is set, or `until` distinct numbers have arrived. An `until` of 0
    /// means no limit.
    pub fn run(&mut self, broker: SocketAddr, until: u32, stop: &AtomicBool) {
        let Some(mut client) = self.connect_timer.connect(broker, self.name) else { return };
        self.connections.push((broker, Instant::now(), self.highest));
        if self.connected_before {
            self.sessions_lost += u32::from(!client.connack().session_present());
        } else {
            client.subscribe(self.filter, self.qos);
            self.connected_before = true;
        }
        let mut quiet_since = Instant::now();
        loop {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let end = until;
            if end > 0 && self.seen.len() >= end as usize && self.unreleased.is_empty() {
                return;
            }
            match client.read(Duration::from_millis(100)) {
                // After a DISCONNECT from the broker, the next connection resumes the session.
                Event::Packet(got) if got.ty() == PacketType::Disconnect => return,
                Event::Packet(got) => {
                    quiet_since = Instant::now();
                    self.handle_packet(&mut client, &got);
                }
                Event::Closed => return,
                // Stop waiting for messages that may be lost; the final count reports them.
                Event::Nothing if end > 0 && quiet_since.elapsed() > QUIET_TIMEOUT => return,
                Event::Nothing => {}
            }
        }
    }

    fn handle_packet(&mut self, client: &mut Client, got: &crate::packet::ReceivedPacket) {
        match got.ty() {
            PacketType::Publish => {
                let m = got.publish();
                match m.qos {
                    1 => {
                        if !m.retain {
                            self.record(&m.payload);
                        }
                        client.ack(AckKind::PubAck, m.id);
                    }
                    2 => {
                        if self.unreleased.insert(m.id) {
                            self.record(&m.payload);
                        }
                        client.ack(AckKind::PubRec, m.id);
                    }
                    other => panic!("{}: QoS {other}", self.name),
                }
            }
            PacketType::PubRel => {
                self.unreleased.remove(&got.id());
                client.ack(AckKind::PubComp, got.id());
            }
            PacketType::PingResp => {}
            other => panic!("{}: unexpected {other:?}", self.name),
        }
    }
}

/// Connects with a persistent session. Returns `None` if the broker is down, dies meanwhile or is temporarily
/// unavailable.
fn connect(broker: SocketAddr, name: &str) -> Option<Client> {
    let tcp = std::net::TcpStream::connect_timeout(&broker, DEADLINE).ok()?;
    tcp.set_nodelay(true).ok()?;
    let mut client = Connect::v5(name).persistent().keep_alive(600).start_on(tcp);
    match client.read(DEADLINE) {
        Event::Packet(got) if RETRYABLE_REASONS.iter().any(|reason| reason.0 == got.reason()) => None,
        Event::Packet(got) => {
            assert_eq!((got.ty(), got.reason()), (PacketType::ConnAck, 0), "{name}: {got:?}");
            client.connack = Some(got);
            Some(client)
        }
        Event::Closed => None,
        Event::Nothing => panic!("{name}: no CONNACK"),
    }
}

/// Crashes a broker with `durability = "synced"` `rounds` times, and calls `progress` after each round.
pub fn run(rounds: u32, mut progress: impl FnMut(u32)) -> Report {
    let mut broker = Broker::with("[store]\ndurability = \"synced\"\n");
    let mut publishers = [Publisher::new("p1", "k/1", 1), Publisher::new("p2", "k/2", 2)];
    let mut subscribers = [Subscriber::new("s1", "k/1", 1), Subscriber::new("s2", "k/2", 2)];
    let mut report = Report { rounds, ..Report::default() };
    // Subscribe before the first message is published.
    subscribers.iter_mut().for_each(|s| s.begin(broker.address()));
    let mut random = 0x9E37_79B9u32;
    for round in 0..rounds {
        let never = AtomicBool::new(false);
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let load = Duration::from_millis(u64::from(30 + (random >> 16) % 400));
        std::thread::scope(|scope| {
            let (at, never) = (broker.address(), &never);
            for p in &mut publishers {
                scope.spawn(move || p.run(at, never, never));
            }
            for s in &mut subscribers {
                scope.spawn(move || s.run(at, 0, never));
            }
            std::thread::sleep(load);
            broker.signal(rustix::process::Signal::KILL);
        });
        broker.crash();
        report.stale_retained += u32::from(is_retained_stale(&broker, &publishers[0]));
        progress(round + 1);
    }
    finish(broker.address(), &mut publishers, &mut subscribers);
    count(&publishers, &subscribers, &mut report);
    report
}

/// Returns whether the retained value is older than the last acknowledged one.
fn is_retained_stale(broker: &Broker, publisher: &Publisher) -> bool {
    let Some(&last) = publisher.acknowledged.last() else { return false };
    let mut client = broker.client("reads the retained value");
    client.subscribe(publisher.topic, 0);
    let value: u32 = client.message().text().parse().expect("a number");
    value < last
}

/// Completes all exchanges in flight, and lets the subscribers receive the remaining messages.
pub(crate) fn finish(broker: SocketAddr, publishers: &mut [Publisher; 2], subscribers: &mut [Subscriber; 2]) {
    let (yes, no) = (&AtomicBool::new(true), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        for p in &mut *publishers {
            scope.spawn(move || p.run(broker, yes, no));
        }
    });
    for (p, s) in publishers.iter().zip(subscribers) {
        // Repeat, because refused messages may arrive too: after a store timeout, the message may still have been
        // stored.
        let mut last_progress = Instant::now();
        while last_progress.elapsed() < DEADLINE {
            let (seen, missing) =
                (s.seen.len(), p.acknowledged.iter().filter(|n| !s.seen.contains_key(n)).count());
            if missing == 0 && s.unreleased.is_empty() {
                break;
            }
            s.run(broker, (seen + missing) as u32, no);
            if s.seen.len() > seen {
                last_progress = Instant::now();
            } else {
                // An edge that has just returned from a partition may still refuse the connection.
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

/// Adds the clients' counts to `report`. Returns the lost message numbers for each topic.
pub(crate) fn count(
    publishers: &[Publisher; 2],
    subscribers: &[Subscriber; 2],
    report: &mut Report,
) -> Vec<(&'static str, Vec<u32>)> {
    let mut all_lost = Vec::new();
    for (p, s) in publishers.iter().zip(subscribers) {
        report.acknowledged += p.acknowledged.len() as u32;
        report.refused += p.refused;
        let lost: Vec<u32> = p.acknowledged.iter().copied().filter(|n| !s.seen.contains_key(n)).collect();
        if !lost.is_empty() || !s.reordered.is_empty() {
            eprintln!("{} did not receive [{}]; out of order: {:?}", s.name, ranges(&lost), s.reordered);
            eprintln!("  {} connected with these first pending numbers: {:?}", p.name, p.connections);
            for (at, when, highest) in &s.connections {
                eprintln!("  {:?} ago at {at}, having received up to {highest:?}", when.elapsed());
            }
        }
        report.lost += lost.len() as u32;
        all_lost.push((p.topic, lost));
        report.reordered += s.reordered.len() as u32;
        report.sessions_lost += p.sessions_lost + s.sessions_lost;
        let refused = p.connect_timer.longest.max(s.connect_timer.longest).as_millis() as u64;
        report.longest_refusal_ms = report.longest_refusal_ms.max(refused);
        let again: u32 = s.seen.values().map(|n| n - 1).sum();
        if s.qos == 2 {
            report.duplicates += again;
        } else {
            report.repeated += again;
        }
    }
    all_lost
}

/// Formats sorted numbers as ranges, such as `3-5 9-9`.
fn ranges(numbers: &[u32]) -> String {
    let runs = numbers.chunk_by(|a, b| a + 1 == *b);
    runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect::<Vec<_>>().join(" ")
}
