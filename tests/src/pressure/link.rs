//! Scenarios that load or interrupt the slow edge's link.

use super::testbed::{Edge, POLL_INTERVAL, Tenant, Testbed};
use super::traffic::{Flow, assert_no_duplicate, beside_other_tenant};
use super::{Figures, scaled};
use crate::shaper::Shape;
use crate::{Client, Connect, Property};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The size of a large message: almost the default maximum.
pub const LARGE_BYTES: usize = 4_000_000;
/// The most bytes that may cross the link, in both directions together, per byte of payload.
const MAX_AMPLIFICATION: f64 = 4.5;
/// The allowance for a message's topic, headers and acknowledgements.
const MESSAGE_OVERHEAD_BYTES: usize = 200;

/// The direction in which messages cross the slow link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the slow edge.
    Up,
    /// To the slow edge.
    Down,
}

impl Direction {
    /// Returns the publisher's edge and the subscriber's.
    fn edges(self) -> (Edge, Edge) {
        match self {
            Direction::Up => (Edge::Slow, Edge::Fast),
            Direction::Down => (Edge::Fast, Edge::Slow),
        }
    }
}

/// The path of a large message through the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// QoS 1 between clean sessions.
    Plain,
    /// QoS 1 between persistent sessions.
    Persistent,
    /// QoS 2 between persistent sessions.
    Qos2,
    /// Retained before the subscriber subscribes.
    Retained,
    Qos0,
    /// To a member of a shared subscription whose leader is on the publisher's edge.
    Shared,
    /// To a session that went offline on the publisher's edge and returns on the other.
    Offline,
}

/// Times `transfer`, which moves `flows` over the link and returns their subscribers, and checks the bytes it took.
fn measure(bed: &Testbed, flows: &[Flow], transfer: impl FnOnce() -> Vec<Client>) -> Figures {
    let (meter, started) = (bed.meter(), Instant::now());
    let mut subscribers = transfer();
    let time = started.elapsed().as_secs_f64();
    bed.wait_until_link_is_idle();
    subscribers.iter_mut().for_each(assert_no_duplicate);
    let payload: usize = flows.iter().map(Flow::bytes).sum();
    let expected = payload + flows.iter().map(|flow| flow.count * MESSAGE_OVERHEAD_BYTES).sum::<usize>();
    let bytes = meter.total();
    assert!(bytes >= 0.9 * payload as f64, "only {bytes} of {payload} bytes passed the shaper");
    assert!(
        meter.bytes() <= MAX_AMPLIFICATION * expected as f64,
        "{bytes} bytes crossed the link for {payload}"
    );
    let wire_time = bed.shaper.shape().wire_time(expected).as_secs_f64();
    Figures::default().with_target("time", time, "s", 1.5 * wire_time + 2.0).with(
        "link bytes",
        bytes / expected as f64,
        "x",
    )
}

/// Creates the group of a shared subscription on `edge`, with a member that cannot take another message.
fn busy_member(bed: &Testbed, edge: Edge, flow: &Flow, filter: &str) -> Client {
    let connect = Connect::v5(&bed.unique("member")).prop(Property::ReceiveMaximum(1));
    let mut member = bed.open(edge, Tenant::A, &connect);
    assert_eq!(member.subscribe(filter, 1), 1);
    Flow { len: 8, ..flow.clone() }.publish(bed, &mut bed.client(edge, Tenant::A));
    member.expect_publish();
    member
}

/// One message of 4 MB crosses the link without a reset.
pub fn large_message(bed: &Testbed, size: f64, direction: Direction, delivery: Delivery) -> Figures {
    let (from, to) = direction.edges();
    let qos = match delivery {
        Delivery::Qos0 => 0,
        Delivery::Qos2 => 2,
        _ => 1,
    };
    let retain = delivery == Delivery::Retained;
    let flow = Flow { qos, retain, ..Flow::new(bed, 1, scaled(LARGE_BYTES, size)) };
    let persistent = matches!(delivery, Delivery::Persistent | Delivery::Qos2 | Delivery::Offline);
    let [publishing, subscribing] = ["publisher", "subscriber"].map(|name| {
        let connect = Connect::v5(&bed.unique(name));
        if persistent { connect.persistent() } else { connect }
    });
    let shared = delivery == Delivery::Shared;
    let filter = if shared { format!("$share/group/{}", flow.filter()) } else { flow.filter() };
    let _first_member = shared.then(|| busy_member(bed, from, &flow, &filter));
    let subscribe = |edge| {
        let mut subscriber = bed.open(edge, Tenant::A, &subscribing);
        assert_eq!(subscriber.subscribe(&filter, qos), qos);
        subscriber
    };
    let online = match delivery {
        Delivery::Retained => None,
        Delivery::Offline => {
            subscribe(from).disconnect();
            None
        }
        _ => Some(subscribe(to)),
    };
    let mut publisher = bed.open(from, Tenant::A, &publishing);
    measure(bed, std::slice::from_ref(&flow), || {
        flow.publish(bed, &mut publisher);
        let returning = || if retain { subscribe(to) } else { bed.open(to, Tenant::A, &subscribing) };
        let mut subscriber = online.unwrap_or_else(returning);
        flow.receive(bed, &mut subscriber);
        vec![subscriber]
    })
}

/// Moves the flows over the link at the same time, each between its own clients. Returns the subscribers.
fn transfer_all(bed: &Testbed, flows: &[Flow], mut clients: Vec<(Client, Client)>) -> Vec<Client> {
    let (Some((flow, others)), Some((mut publisher, mut subscriber))) = (flows.split_last(), clients.pop())
    else {
        return Vec::new();
    };
    let (mut subscribers, ()) = bed
        .both(|| transfer_all(bed, others, clients), || flow.transfer(bed, &mut publisher, &mut subscriber));
    subscribers.push(subscriber);
    subscribers
}

/// Connects a publisher and a subscriber of tenant A.
fn clients(bed: &Testbed, direction: Direction, flow: &Flow) -> (Client, Client) {
    let (from, to) = direction.edges();
    (bed.client(from, Tenant::A), bed.subscriber(to, Tenant::A, &flow.filter()))
}

/// A burst of 200 messages of 50 kB slows its publisher down, and nobody gets an error.
pub fn burst(bed: &Testbed, size: f64, direction: Direction) -> Figures {
    let flows = [Flow::new(bed, scaled(200, size), 50_000)];
    let clients = vec![clients(bed, direction, &flows[0])];
    beside_other_tenant(bed, Edge::Slow, || measure(bed, &flows, || transfer_all(bed, &flows, clients)))
}

/// Tenant B's SUBSCRIBE overtakes a burst of tenant A on its way to the slow edge, unless it matches a message that was
/// acknowledged before it. The burst takes the link 10 s, which is less than a SUBSCRIBE waits at most.
pub fn subscribe_behind_burst(bed: &Testbed) {
    let flow = Flow::new(bed, bed.shaper.shape().bytes_per_second as usize / 5000, 50_000);
    let (mut publisher, mut subscriber) = clients(bed, Direction::Down, &flow);
    let [mut sender, mut receiver] = [Edge::Fast, Edge::Slow].map(|edge| bed.client(edge, Tenant::B));
    flow.publish(bed, &mut publisher);
    assert_eq!(sender.publish("busy/1", "before", 1), 0);

    assert_eq!(receiver.subscribe("idle/+", 1), 1);
    subscriber.collect_publishes();
    assert!(subscriber.take_publishes().len() < flow.count, "the SUBSCRIBE waited for the whole burst");

    assert_eq!(sender.publish("idle/1", "after", 1), 0);
    assert_eq!(receiver.subscribe("busy/+", 1), 1);
    assert_eq!(sender.publish("busy/2", "after", 1), 0);
    let topics = Vec::from_iter(receiver.messages(2).into_iter().map(|message| message.topic));
    assert_eq!(topics, ["idle/1", "busy/2"]);
}

/// Times a CONNECT and a SUBSCRIBE of tenant B on the slow edge, three times within `period`. Returns the longest.
fn time_new_clients(bed: &Testbed, period: Duration) -> (f64, f64) {
    let (mut connect, mut subscribe) = (0.0_f64, 0.0_f64);
    for _ in 0..3 {
        bed.pause(period / 4);
        let (name, started) = (bed.unique("newcomer"), Instant::now());
        let mut client = bed.open(Edge::Slow, Tenant::B, &Connect::v5(&name).persistent());
        let connected = Instant::now();
        assert_eq!(client.subscribe(&name, 1), 1, "SUBACK on the saturated edge");
        connect = connect.max((connected - started).as_secs_f64());
        subscribe = subscribe.max(connected.elapsed().as_secs_f64());
    }
    (connect, subscribe)
}

/// Offers QoS 0 messages at twice the link's rate. Some may be dropped, but not all, and the rest keep their order.
fn flood_qos0(bed: &Testbed, direction: Direction, flow: &Flow) -> Figures {
    let ((mut publisher, mut subscriber), sent) = (clients(bed, direction, flow), AtomicBool::new(false));
    let publish = || {
        flow.publish(bed, &mut publisher);
        sent.store(true, Ordering::Relaxed);
    };
    let done = |count| count > 0 && sent.load(Ordering::Relaxed);
    let (started, ((), received)) =
        (Instant::now(), bed.both(publish, || flow.receive_until(bed, &mut subscriber, done)));
    let used = bed.shaper.shape().wire_time(received.len() * flow.len).div_duration_f64(started.elapsed());
    Figures::default().with("goodput", 100.0 * used, "%")
}

/// Tenant A fills the link for at least 20 s with messages of `len` bytes, and tenant B is still served.
pub fn saturation(bed: &Testbed, size: f64, direction: Direction, qos: u8, len: usize) -> Figures {
    let (period, rate) = (Duration::from_secs(20).mul_f64(size), bed.shaper.shape().bytes_per_second);
    let count = ((rate * period.as_secs_f64()) as usize / (len + MESSAGE_OVERHEAD_BYTES)).max(2);
    let flood = || {
        if qos == 0 {
            let count = ((2.0 * rate * period.as_secs_f64()) as usize / len).max(4);
            return flood_qos0(bed, direction, &Flow { qos, ..Flow::new(bed, count, len) }.paced(2.0 * rate));
        }
        // One client's window of small messages does not fill the link.
        let publishers = if len < 10_000 { (rate as usize / 50_000).clamp(8, 64) } else { 1 };
        let flows: Vec<_> =
            (0..publishers).map(|_| Flow::new(bed, count.div_ceil(publishers), len)).collect();
        let clients = flows.iter().map(|flow| clients(bed, direction, flow)).collect();
        measure(bed, &flows, || transfer_all(bed, &flows, clients))
    };
    beside_other_tenant(bed, Edge::Slow, || {
        let ((connect, subscribe), figures) = bed.both(|| time_new_clients(bed, period), flood);
        figures.with("CONNECT", connect, "s").with_target("SUBSCRIBE", subscribe, "s", 5.0)
    })
}

/// A fast link drops to 4 Mbit/s just as QoS 0 messages start towards the edge at twice that rate. They have to wait on
/// their own edge, where tenants take turns. On the link they would delay its pings until it is reset.
pub fn slowdown_under_qos0(bed: &Testbed) -> Figures {
    let slow = Shape::wide_area(4.0);
    let flow = Flow { qos: 0, ..Flow::new(bed, 160, 50_000) }.paced(2.0 * slow.bytes_per_second);
    let (mut publisher, mut subscriber) = clients(bed, Direction::Down, &flow);
    beside_other_tenant(bed, Edge::Slow, || {
        bed.shaper.change(|shape| *shape = slow);
        flow.transfer(bed, &mut publisher, &mut subscriber);
        Figures::default()
    })
}

/// A fast link drops to 4 Mbit/s just as `count` stored messages of `len` bytes start towards the edge. Those that NATS has
/// already sent can reset it, but they are not sent in that way again.
pub fn slowdown_under_qos1(bed: &Testbed, count: usize, len: usize) {
    let flow = Flow::new(bed, count, len);
    let (mut publisher, mut subscriber) = clients(bed, Direction::Down, &flow);
    bed.allow_one_reset();
    bed.shaper.change(|shape| *shape = Shape::wide_area(4.0));
    flow.transfer(bed, &mut publisher, &mut subscriber);
    assert_no_duplicate(&mut subscriber);
    bed.check();
}

/// Black-holes the link or restores it, and returns the seconds until the slow edge's `/readyz` reflects that.
fn set_black_hole(bed: &Testbed, black_hole: bool) -> f64 {
    let started = Instant::now();
    bed.shaper.change(|shape| shape.black_hole = black_hole);
    while bed.edge(Edge::Slow).http("/readyz").is_some_and(|(status, _)| status == 200) == black_hole {
        assert!(started.elapsed() < bed.timeout(), "/readyz did not change; black hole: {black_hole}");
        std::thread::sleep(POLL_INTERVAL);
    }
    started.elapsed().as_secs_f64()
}

/// A dead link is detected, and the edge recovers when it returns. The link dies while it is idle, or in the middle of
/// a large message in the direction `busy`. That message is delivered afterwards.
pub fn black_hole(bed: &Testbed, size: f64, busy: Option<Direction>) -> Figures {
    let (from, to) = busy.unwrap_or(Direction::Up).edges();
    let flow = Flow::new(bed, 1, if busy.is_some() { scaled(LARGE_BYTES, size) } else { 64 });
    let subscribing = Connect::v5(&bed.unique("subscriber")).persistent();
    let (mut subscriber, mut publisher) =
        (bed.open(to, Tenant::A, &subscribing), bed.client(from, Tenant::A));
    assert_eq!(subscriber.subscribe(&flow.filter(), 1), 1);
    if busy.is_some() {
        let meter = bed.meter();
        let id = flow.send(&mut publisher, 0);
        bed.until("a part of the message on the link", || meter.total() > flow.len as f64 / 8.0);
        if from == Edge::Fast {
            assert_eq!(publisher.finish_publish(id, 1), 0);
        }
    }
    let detection = set_black_hole(bed, true);
    // The outage outlasts the edge's first attempts to reconnect.
    std::thread::sleep(Duration::from_secs(5));
    let recovery = set_black_hole(bed, false);
    // Connections that the edge gave up during the outage are closed only now.
    std::thread::sleep(Duration::from_secs(3));
    bed.accept_resets();
    drop((subscriber, publisher));
    if from == Edge::Slow {
        // The message was not acknowledged, so its publisher sends it again.
        flow.publish(bed, &mut bed.client(from, Tenant::A));
    }
    flow.receive(bed, &mut bed.open(to, Tenant::A, &subscribing));
    Figures::default().with_target("detection", detection, "s", 15.0).with("recovery", recovery, "s")
}
