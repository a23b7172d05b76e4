//! Tests of network links that stall or fail.

use super::each_seed;
use super::run::{Run, client, filter, host, publish};
use super::traffic::{connect_and_subscribe_all, mixed_clients, random_burst};
use mast_sim::facts::Fact;
use mast_sim::scenario::{ClientSpec, Op, Role, WillSpec};

#[test]
fn a_stalled_link_delays_messages_but_closes_no_connection() {
    each_seed(6, |seed| {
        const CLIENTS: usize = 6;
        let mut run = Run::new(seed, "", &mixed_clients(CLIENTS));
        connect_and_subscribe_all(&mut run);
        for _ in 0..12 {
            let held = run.draw.below(CLIENTS as u64) as usize;
            run.sim.hold(host(held), "broker");
            for _ in 0..5 {
                let (publisher, op) = random_burst(&mut run.draw, CLIENTS);
                run.command(publisher, op);
                let pause = run.draw.below(400);
                run.advance(pause);
            }
            run.sim.release(host(held), "broker");
        }
        run.settle();
        assert_eq!(run.count(|fact| matches!(fact, Fact::Ended { .. })), 0);
        run.finish()
    });
}

#[test]
fn keep_alive_detects_a_dead_link_and_the_will_is_published_once() {
    each_seed(6, |seed| {
        let observer = ClientSpec { role: Role::Observer, ..client("observer", 3600) };
        let mut run = Run::new(seed, "", &[observer, client("mortal", 3600), client("friend", 0)]);
        run.connect(0);
        run.connect(2);
        let will = WillSpec { qos: run.draw.below(3) as u8, retain: false, delay_secs: 0 };
        run.command(1, Op::Connect { clean: false, will: Some(will) });
        run.advance(500);
        run.subscribe(0, &[filter("will/#", 2)]);
        run.subscribe(1, &[filter("news", 1)]);
        run.advance(500);
        let wills = |fact: &Fact| matches!(fact, Fact::Delivered(d) if d.topic.starts_with("will/"));
        run.sim.partition(host(1), "broker");
        // The broker has not noticed the partition yet, and keeps writing to the client.
        run.command(2, publish("news", 1, 100));
        run.advance(5_000);
        assert_eq!(run.count(wills), 0);
        run.advance(20_000);
        assert_eq!(run.count(wills), 1);
        run.sim.repair(host(1), "broker");
        run.settle();
        assert_eq!(run.count(wills), 1);
        assert_eq!(run.book.borrow().tracker.sessions[1].received.len(), 100);
        run.finish()
    });
}
