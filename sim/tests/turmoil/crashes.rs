//! Tests of client and broker machines that crash and restart.

use super::each_seed;
use super::run::{Run, client, filter, publish};
use super::traffic::{connect_and_subscribe_all, mixed_clients, publish_bursts, random_burst};
use mast_sim::facts::Fact;

#[test]
fn a_client_resumes_its_session_after_its_machine_crashes() {
    each_seed(6, |seed| {
        let mut run = Run::new(seed, "", &[client("mortal", 3600), client("friend", 0)]);
        run.connect(0);
        run.connect(1);
        run.advance(500);
        run.subscribe(0, &[filter("news", 2)]);
        run.advance(500);
        for qos in [1, 2, 1] {
            run.command(0, publish("diary", 2, 5));
            run.command(1, publish("news", qos, 20));
            let delay_ms = run.draw.below(200);
            run.advance(delay_ms);
            let silent = run.draw.chance(50);
            run.crash_client(0, silent);
            run.command(1, publish("news", qos, 20));
            run.advance(3_000);
            run.restart_client(0);
            run.wait_until("the client has reconnected", |book, _| book.clients[0].online());
        }
        run.settle();
        let resumed = run.count(|fact| matches!(fact, Fact::Connected { client: 0, present: true, .. }));
        assert_eq!(resumed, 3);
        assert_eq!(run.book.borrow().tracker.sessions[0].received.len(), 120);
        run.finish()
    });
}

#[test]
fn nothing_acknowledged_is_lost_when_the_broker_crashes() {
    each_seed(8, |seed| {
        const CLIENTS: usize = 8;
        let mut run = Run::new(seed, "", &mixed_clients(CLIENTS));
        connect_and_subscribe_all(&mut run);
        for _ in 0..3 {
            publish_bursts(&mut run, 15);
            for _ in 0..4 {
                let (publisher, op) = random_burst(&mut run.draw, CLIENTS);
                run.command(publisher, op);
            }
            // Crash while those messages are in flight.
            let delay_ms = run.draw.below(60);
            run.advance(delay_ms);
            let power = run.draw.chance(50);
            run.crash_broker(power);
            let down_ms = run.draw.below(3_000);
            run.advance(down_ms);
            run.restart_broker();
            run.wait_until("all clients have reconnected", |book, _| {
                book.clients.iter().all(|client| client.online())
            });
        }
        run.finish()
    });
}

#[test]
fn a_broker_without_synced_durability_restarts_after_crashes_and_power_failures() {
    each_seed(8, |seed| {
        let class = ["memory", "stored"][seed as usize % 2];
        let mut run = Run::new(seed, &format!("[store]\ndurability = \"{class}\""), &mixed_clients(4));
        // With these durability classes, a power failure may lose acknowledged messages.
        run.book.borrow_mut().tracker.crash_may_lose_data = true;
        connect_and_subscribe_all(&mut run);
        for power in [false, true, false, true] {
            publish_bursts(&mut run, 5);
            run.crash_broker(power);
            run.advance(100);
            run.restart_broker();
            run.wait_until("all clients have reconnected", |book, _| {
                book.clients.iter().all(|client| client.online())
            });
        }
        run.finish()
    });
}
