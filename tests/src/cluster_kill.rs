//! Failures of a cluster under load: publishers and subscribers of QoS 1 and 2 go on, each time at another edge, and
//! keep the protocol's promises on their side; then it is counted what the cluster did not keep.

use crate::broker::DEADLINE;
use crate::client::{Event, Out};
use crate::cluster::Cluster;
use crate::kill::{Publisher, Report, Subscriber, count, finish};
use crate::nats_client::NatsClient;
use crate::{Broker, Client, Connect};
use mast_core::codec::PacketType;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// What happens in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The core that leads the stream is killed.
    LeaderDies,
    /// It stops for 12 s without closing a connection.
    LeaderFreezes,
    /// A core is killed, whatever it does.
    CoreDies,
    /// An edge is killed, with the clients' sessions in any state.
    EdgeDies,
    /// All cores get so little processor time that each answer takes seconds.
    CoresSlow,
    /// An edge reaches nobody for 30 s, but its clients reach it.
    EdgeCut,
    /// The core that leads the stream reaches nobody for 30 s.
    CoreCut,
    /// No failure: all five members are restarted in order, each when the one before is ready again.
    RollingRestart,
}

/// All of them, as the command line calls them.
pub const FAILURES: [(&str, Failure); 8] = [
    ("leader-dies", Failure::LeaderDies),
    ("leader-freezes", Failure::LeaderFreezes),
    ("core-dies", Failure::CoreDies),
    ("edge-dies", Failure::EdgeDies),
    ("cores-slow", Failure::CoresSlow),
    ("edge-cut", Failure::EdgeCut),
    ("core-cut", Failure::CoreCut),
    ("rolling-restart", Failure::RollingRestart),
];

impl Failure {
    /// Whether it takes a network of its own, and so root.
    pub fn is_cut(self) -> bool {
        matches!(self, Failure::EdgeCut | Failure::CoreCut)
    }

    /// At which edges the clients begin: the publishers of QoS 1 and 2, the subscribers of QoS 1 and 2. Where an edge
    /// fails (`round % 2`), it has both ends of the exchanges first, then the publishers' alone, then the subscribers'.
    fn places(self, round: usize) -> [usize; 4] {
        let (victim, other) = (round % 2, (round + 1) % 2);
        match (self, round % 3) {
            (Failure::EdgeDies | Failure::EdgeCut, 0) => [victim; 4],
            (Failure::EdgeDies | Failure::EdgeCut, 1) => [victim, victim, other, other],
            (Failure::EdgeDies | Failure::EdgeCut, _) => [other, other, victim, victim],
            _ => [victim, other, other, victim],
        }
    }
}

/// Between messages of a publisher: what fails is the subject, not how much two cores can do.
const PACE: Duration = Duration::from_millis(2);
/// How long a frozen leader stays so: longer than it takes to elect another.
const FROZEN: Duration = Duration::from_secs(12);
/// How long cores rest and work in turn while they are slow: less than it takes to elect another leader, more than a
/// request is waited for at first.
const SLOW: [Duration; 2] = [Duration::from_millis(2700), Duration::from_millis(300)];
/// How long a member is cut off.
const CUT: Duration = Duration::from_secs(30);
/// When some of the clients of an edge that is cut off try the other one.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs `rounds` rounds of each failure; `progress` hears of each.
///
/// # Panics
/// The cluster does not start or stops to take messages, or there is a cut among the failures and no right to make a
/// network.
pub fn run(rounds: u32, failures: &[Failure], mut progress: impl FnMut(Failure, u32)) -> Report {
    let cuts = failures.iter().any(|f| f.is_cut());
    // The wills of a dead edge's clients come soon, those of one that is cut off not before it is back.
    let cluster = if cuts {
        Cluster::in_network()
    } else {
        Cluster::with("grace = '5s'\npartitions = 4\ntrim_interval = '10s'")
    };
    let mut rounds_of = Rounds::new(cluster);
    let mut report = Report::default();
    for round in 0..rounds {
        for &failure in failures {
            let gap = rounds_of.one(failure, round as usize);
            report.longest_gap_ms = report.longest_gap_ms.max(gap.as_millis() as u64);
            report.rounds += 1;
            progress(failure, round + 1);
        }
    }
    rounds_of.end(&mut report);
    report
}

/// Runs `change` while QoS 1 and 2 messages flow between the first two edges. Its second argument waits for progress.
pub fn under_load(cluster: Cluster, change: impl FnOnce(&mut Cluster, &dyn Fn())) -> Report {
    let (mut rounds, mut report) = (Rounds::new(cluster), Report::default());
    let (load, never, at) = (&Load::new(&rounds.publishers), &AtomicBool::new(false), rounds.at);
    std::thread::scope(|scope| {
        let _end = Stop(load);
        for (p, n) in rounds.publishers.iter_mut().zip(0..) {
            scope.spawn(move || load.go_on(n, n, |edge, leave| p.run(at[edge], never, leave)));
        }
        for (s, n) in rounds.subscribers.iter_mut().zip(2..) {
            scope.spawn(move || load.go_on(n, n + 1, |edge, leave| s.run(at[edge], 0, leave)));
        }
        load.until_all_move();
        change(&mut rounds.cluster, &|| load.until_all_move());
        load.until_all_move();
    });
    rounds.end(&mut report);
    report
}

struct Rounds {
    cluster: Cluster,
    at: [SocketAddr; 2],
    publishers: [Publisher; 2],
    subscribers: [Subscriber; 2],
    /// Hears of wills, each a number.
    watcher: Subscriber,
    /// Wills of clients that died.
    wills: BTreeSet<u32>,
    next_will: u32,
}

impl Rounds {
    fn new(cluster: Cluster) -> Rounds {
        let at = [cluster.edges[0].address(), cluster.edges[1].address()];
        let mut publishers = [Publisher::new("p1", "k/1", 1), Publisher::new("p2", "k/2", 2)];
        publishers.iter_mut().for_each(|p| p.pace = PACE);
        let mut subscribers = [Subscriber::new("s1", "k/1", 1), Subscriber::new("s2", "k/2", 2)];
        let mut watcher = Subscriber::new("watcher", "will", 2);
        subscribers.iter_mut().chain([&mut watcher]).for_each(|s| s.begin(at[0]));
        Rounds { cluster, at, publishers, subscribers, watcher, wills: BTreeSet::new(), next_will: 0 }
    }

    /// A client with a will at an edge, and the will's number.
    fn mortal(&mut self, edge: usize) -> (Client, u32) {
        let number = self.next_will;
        self.next_will += 1;
        let connect = Connect::v5(&format!("mortal{number}")).keep_alive(600);
        (connect.will("will", &number.to_string(), 2, false).open(&self.cluster.edges[edge]), number)
    }

    /// One failure under load; gives the time from it to the next acknowledgement of all publishers; where an edge is cut
    /// off, from its return.
    fn one(&mut self, failure: Failure, round: usize) -> Duration {
        let on_edge = matches!(failure, Failure::EdgeDies | Failure::EdgeCut);
        let mortal = on_edge.then(|| self.mortal(round % 2));
        if let Some((_, number)) = mortal.as_ref().filter(|_| failure == Failure::EdgeDies) {
            self.wills.insert(*number);
        }
        let (at, cluster) = (self.at, &mut self.cluster);
        let load = &Load::new(&self.publishers);
        let (never, slow) = (&AtomicBool::new(false), &AtomicBool::new(true));
        std::thread::scope(|scope| {
            // Also when a wait below fails: the others would go on for ever.
            let _end = Stop(load);
            let [p1, p2, s1, s2] = failure.places(round);
            for ((p, first), n) in self.publishers.iter_mut().zip([p1, p2]).zip(0..) {
                scope.spawn(move || load.go_on(n, first, |edge, leave| p.run(at[edge], never, leave)));
            }
            for ((s, first), n) in self.subscribers.iter_mut().zip([s1, s2]).zip(2..) {
                scope.spawn(move || load.go_on(n, first, |edge, leave| s.run(at[edge], 0, leave)));
            }
            load.until_all_move();
            println!("{failure:?} begins after {:?}", load.now());
            let gap = match failure {
                Failure::LeaderDies => {
                    let leader = cluster.wait_leader();
                    dies(&mut cluster.cores[leader], load)
                }
                Failure::RollingRestart => restart_all(cluster, load),
                Failure::CoreDies => dies(&mut cluster.cores[round % 3], load),
                Failure::EdgeDies => dies(&mut cluster.edges[round % 2], load),
                Failure::LeaderFreezes => {
                    let leader = &cluster.cores[cluster.wait_leader()];
                    let began = Instant::now();
                    leader.freeze(Signal::STOP);
                    load.until_all_move();
                    let gap = began.elapsed();
                    std::thread::sleep(FROZEN.saturating_sub(gap));
                    leader.freeze(Signal::CONT);
                    gap
                }
                Failure::CoresSlow => {
                    let cores = &cluster.cores;
                    let began = Instant::now();
                    scope.spawn(move || {
                        while slow.load(SeqCst) {
                            for (signal, time) in [Signal::STOP, Signal::CONT].into_iter().zip(SLOW) {
                                cores.iter().for_each(|core| core.freeze(signal));
                                std::thread::sleep(time);
                            }
                        }
                    });
                    let _end = Clear(slow);
                    load.until_all_move();
                    began.elapsed()
                }
                Failure::CoreCut => {
                    let leader = cluster.wait_leader();
                    let network = cluster.network.as_ref().expect("a network was made for it");
                    let began = Instant::now();
                    network.cut(leader);
                    load.until_all_move();
                    let gap = began.elapsed();
                    std::thread::sleep(CUT.saturating_sub(gap));
                    network.heal(leader);
                    // That it is back costs another election.
                    let healed = Instant::now();
                    load.until_all_move();
                    gap.max(healed.elapsed())
                }
                Failure::EdgeCut => {
                    let (client, _) = mortal.expect("made above");
                    edge_cut(cluster, round, client, load)
                }
            };
            load.until_all_move();
            gap
        })
    }

    /// Lets everything arrive that is on its way, and counts.
    fn end(mut self, report: &mut Report) {
        finish(self.at[0], &mut self.publishers, &mut self.subscribers);
        for (topic, lost) in count(&self.publishers, &self.subscribers, report) {
            self.look_for(topic, &lost);
        }
        let (never, end) = (&AtomicBool::new(false), Instant::now() + DEADLINE);
        // Once more when all are there: one that should not come may be behind them.
        while Instant::now() < end && self.watcher.seen.len() < self.wills.len() {
            self.watcher.run(self.at[1], self.wills.len() as u32, never);
        }
        self.watcher.run(self.at[1], u32::MAX, never);
        if !report.is_clean() {
            for edge in &self.cluster.edges {
                let (_, metrics) = edge.http("/metrics").unwrap_or_default();
                let drops =
                    metrics.lines().filter(|l| l.starts_with("mast_dropped_total") && !l.ends_with(" 0"));
                eprintln!("{}: {:?}", edge.address(), drops.collect::<Vec<_>>());
            }
        }
        let came = |number: &u32| self.watcher.seen.get(number).copied().unwrap_or(0);
        report.wills = self.wills.len() as u32;
        report.wrong_wills = (0..self.next_will)
            .filter(|number| came(number) != u32::from(self.wills.contains(number)))
            .count() as u32;
    }
}

impl Rounds {
    /// Tells where the stream has messages that did not come, and what the edges said meanwhile.
    fn look_for(&self, topic: &str, lost: &[u32]) {
        if lost.is_empty() {
            return;
        }
        let mut core = NatsClient::to(&self.cluster.cores[0]).expect("a core");
        core.patience(Duration::from_secs(5));
        let reader = r#"{"stream_name":"MAST_LOG_1","config":{"deliver_subject":"all","ack_policy":"none","deliver_policy":"all","mem_storage":true,"num_replicas":1}}"#;
        core.subscribe("all");
        for stream in (1..=4).map(|n| format!("MAST_LOG_{n}")) {
            core.send_question(
                &format!("$JS.API.CONSUMER.CREATE.{stream}"),
                &reader.replace("MAST_LOG_1", &stream),
            );
        }
        let wanted = lost.iter().map(u32::to_string).collect::<BTreeSet<_>>();
        // As `nats/log/names.rs` writes topics.
        let end = format!(".{}._", topic.replace('/', "."));
        while let Some(message) = core.receive() {
            let is_it = message.subject.ends_with(&end) && message.subject.contains(".msg.");
            let text = String::from_utf8_lossy(&message.body);
            if is_it && wanted.contains(&*text) {
                eprintln!("stored: {text} as {} of {}", message.reply, message.subject);
            }
        }
        for edge in &self.cluster.edges {
            eprintln!("--- log of {}\n{}", edge.address(), edge.log());
        }
    }
}

/// Restarts member by member: one edge is drained before, the other at its SIGTERM. Gives the longest time to the next
/// acknowledgement of both publishers.
fn restart_all(cluster: &mut Cluster, load: &Load) -> Duration {
    cluster.apis()[1].run(&["drain", "edge1", "--wait"]);
    let mut longest = Duration::ZERO;
    for member in cluster.edges.iter_mut().chain(&mut cluster.cores) {
        let began = Instant::now();
        let status = member.terminate();
        assert!(status.success(), "SIGTERM: {status}\n{}", member.log());
        load.until_all_move();
        longest = longest.max(began.elapsed());
        member.launch();
        load.until_all_move();
    }
    longest
}

/// Kills a member and starts it again.
fn dies(victim: &mut Broker, load: &Load) -> Duration {
    let began = Instant::now();
    victim.kill();
    load.until_all_move();
    let gap = began.elapsed();
    victim.launch();
    gap
}

/// Cuts an edge off. `client` stays there: what it publishes is refused until the edge is back, and it is not
/// disconnected.
fn edge_cut(cluster: &Cluster, round: usize, mut client: Client, load: &Load) -> Duration {
    let edge = round % 2;
    let network = cluster.network.as_ref().expect("a network was made for it");
    let began = Instant::now();
    network.cut(cluster.cores.len() + edge);
    let id = client.send_publish(&Out { topic: "stays", payload: b"x", qos: 1, ..Out::default() });
    std::thread::sleep(PATIENCE);
    // The clients of QoS 1 and of QoS 2 take turns: these leave, those stay.
    let impatient = round / 2 % 2;
    [impatient, impatient + 2].iter().for_each(|n| load.leave[*n].store(true, SeqCst));
    match client.read(CUT.saturating_sub(began.elapsed())) {
        Event::Packet(got) if got.ty() == PacketType::PubAck && got.reason() >= 0x80 => {}
        event => panic!("an edge that is cut off says {event:?} for {id}"),
    }
    std::thread::sleep(CUT.saturating_sub(began.elapsed()));
    network.heal(cluster.cores.len() + edge);
    let healed = Instant::now();
    load.until_all_move();
    let gap = healed.elapsed();
    assert!(client.publish("stays", "y", 1) < 0x80);
    client.disconnect();
    gap
}

/// What the test knows of its clients while they run: the two publishers, the two subscribers.
struct Load {
    stop: AtomicBool,
    /// A client that is told to leaves for the other edge.
    leave: [AtomicBool; 4],
    /// Acknowledgements of each publisher.
    progress: Vec<Arc<AtomicU32>>,
}

impl Load {
    fn new(publishers: &[Publisher; 2]) -> Load {
        let progress = publishers.iter().map(|p| Arc::clone(&p.progress)).collect();
        Load { stop: AtomicBool::new(false), leave: Default::default(), progress }
    }

    /// Client `n` connects again and again, each time to the other edge.
    fn go_on(&self, n: usize, first: usize, mut run: impl FnMut(usize, &AtomicBool)) {
        let mut edge = first;
        while !self.stop.load(SeqCst) {
            run(edge % 2, &self.leave[n]);
            self.leave[n].store(false, SeqCst);
            edge += 1;
            // An edge that is down refuses at once.
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn now(&self) -> Vec<u32> {
        self.progress.iter().map(|count| count.load(SeqCst)).collect()
    }

    /// Waits until each publisher has more acknowledgements than now, and then once more: the first ones may have been
    /// on their way already.
    fn until_all_move(&self) {
        for _ in 0..2 {
            let before = self.now();
            let end = Instant::now() + DEADLINE;
            while self.now().iter().zip(&before).any(|(now, before)| now < &(before + 32)) {
                assert!(Instant::now() < end, "the cluster acknowledges nothing");
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

/// Sets a flag to false when it goes.
struct Clear<'a>(&'a AtomicBool);

impl Drop for Clear<'_> {
    fn drop(&mut self) {
        self.0.store(false, SeqCst);
    }
}

/// Ends the load when it goes.
struct Stop<'a>(&'a Load);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        // In this order: a client that leaves looks whether it is to stop.
        self.0.stop.store(true, SeqCst);
        self.0.leave.iter().for_each(|leave| leave.store(true, SeqCst));
    }
}
