//! Helpers that generate traffic between clients, and tests of message delivery without faults.

use super::each_seed;
use super::run::{Run, client, filter, publish};
use mast_sim::draw::Draw;
use mast_sim::scenario::{ClientSpec, Op};

/// A mix of MQTT 3.1.1 and 5 clients. Every second one has a persistent session.
pub fn mixed_clients(count: usize) -> Vec<ClientSpec> {
    let spec = |index: usize| ClientSpec {
        v5: index % 3 != 2,
        ..client(&format!("crowd-{index}"), if index.is_multiple_of(2) { 3600 } else { 0 })
    };
    (0..count).map(spec).collect()
}

/// Connects all clients, and subscribes each to one or two of `topic/0` to `topic/3`.
pub fn connect_and_subscribe_all(run: &mut Run) {
    let clients = run.book.borrow().clients.len();
    for index in 0..clients {
        run.connect(index);
        let own = filter(&format!("topic/{}", index % 4), 2);
        let other = filter(&format!("topic/{}", run.draw.below(4)), run.draw.below(3) as u8);
        let filters = if other.filter == own.filter { vec![own] } else { vec![own, other] };
        run.advance(10);
        run.wait_until("the client is connected", |book, _| book.clients[index].online());
        run.subscribe(index, &filters);
    }
    run.wait_until("all clients are subscribed", |book, _| {
        book.clients.iter().all(|client| client.pending.is_empty())
    });
    run.advance(100);
}

/// Chooses a client, and an operation that publishes a few messages of random size and QoS.
pub fn random_burst(draw: &mut Draw, clients: usize) -> (usize, Op) {
    let publisher = draw.below(clients as u64) as usize;
    let mut op = publish(&format!("topic/{}", draw.below(4)), draw.below(3) as u8, draw.range(1, 5) as u32);
    if let Op::Publish { pad, alias, .. } = &mut op {
        *pad = *draw.pick(&[0, 0, 10, 1_000, 50_000]);
        *alias = draw.chance(30);
    }
    (publisher, op)
}

/// Publishes `bursts` random bursts, with random pauses between them.
pub fn publish_bursts(run: &mut Run, bursts: u32) {
    let clients = run.book.borrow().clients.len();
    for _ in 0..bursts {
        let (publisher, op) = random_burst(&mut run.draw, clients);
        run.command(publisher, op);
        let pause = run.draw.delay(200);
        run.advance(pause);
    }
}

#[test]
fn a_client_gets_its_own_message() {
    each_seed(4, |seed| {
        let mut run = Run::new(seed, "", &[client("one", 0)]);
        run.connect(0);
        run.advance(500);
        run.subscribe(0, &[filter("a/#", 1)]);
        run.advance(500);
        run.command(0, publish("a/b", 1, 1));
        run.settle();
        assert_eq!(run.book.borrow().tracker.sessions[0].received.len(), 1);
        run.finish()
    });
}

#[test]
fn all_messages_are_delivered_when_packets_are_split_at_random_points() {
    each_seed(8, |seed| {
        let mut run = Run::new(seed, "", &mixed_clients(9));
        connect_and_subscribe_all(&mut run);
        publish_bursts(&mut run, 80);
        run.finish()
    });
}

#[test]
fn a_slow_reader_does_not_block_other_clients_and_catches_up_from_the_log() {
    const SLOW: usize = 0;
    const MESSAGES: u32 = 400;
    each_seed(4, |seed| {
        let settings =
            "[limits]\nmax_queued_messages = 20\nmax_queued_bytes = \"64KiB\"\nsocket_buffer = \"16KiB\"";
        let clients = [client("slow", 3600), client("quick", 3600), client("publisher", 0)];
        let mut run = Run::new(seed, settings, &clients);
        for index in 0..clients.len() {
            run.connect(index);
        }
        run.advance(500);
        run.subscribe(SLOW, &[filter("news", 1)]);
        run.subscribe(1, &[filter("news", 1)]);
        run.advance(500);
        run.command(SLOW, Op::StopReading { ms: 20_000 });
        let mut news = publish("news", 1, MESSAGES);
        if let Op::Publish { pad, .. } = &mut news {
            *pad = 2_000;
        }
        run.command(2, news);
        // Check long before the slow client resumes reading.
        run.advance(10_000);
        {
            let book = run.book.borrow();
            let got = |client: usize| book.tracker.sessions[client].received.len();
            assert!(book.clients[2].idle(), "the publisher is blocked: {}", book.tail());
            assert_eq!(got(1), MESSAGES as usize);
            assert!(got(SLOW) < MESSAGES as usize / 2, "the slow client must still be behind");
        }
        run.settle();
        // The slow client's backlog came from the log, not from the shard's memory.
        assert!(run.metric("mast_replayed_total") > u64::from(MESSAGES) / 2);
        assert_eq!(run.book.borrow().tracker.sessions[SLOW].received.len(), MESSAGES as usize);
        run.finish()
    });
}
