//! Tests of draining and reloading a broker under traffic.

use super::broker::Signal;
use super::each_seed;
use super::run::Run;
use super::traffic::{connect_and_subscribe_all, mixed_clients, publish_bursts, random_burst};
use mast_sim::facts::Fact;

#[test]
fn a_drain_and_restart_under_traffic_loses_no_messages() {
    each_seed(6, |seed| {
        const CLIENTS: usize = 6;
        let mut run = Run::new(seed, "", &mixed_clients(CLIENTS));
        connect_and_subscribe_all(&mut run);
        for _ in 0..2 {
            publish_bursts(&mut run, 10);
            for _ in 0..4 {
                let (publisher, op) = random_burst(&mut run.draw, CLIENTS);
                run.command(publisher, op);
            }
            let delay_ms = run.draw.below(40);
            run.advance(delay_ms);
            run.drain();
            run.advance(500);
            run.restart_broker();
            run.wait_until("all clients have reconnected", |book, _| {
                book.clients.iter().all(|client| client.online())
            });
        }
        run.finish()
    });
}

#[test]
fn a_reload_under_traffic_keeps_existing_connections_and_applies_to_new_ones() {
    each_seed(4, |seed| {
        const CLIENTS: usize = 6;
        let mut run = Run::new(seed, "[mqtt]\nreceive_maximum = 9", &mixed_clients(CLIENTS));
        connect_and_subscribe_all(&mut run);
        let receive_maximum = |run: &Run, client: usize| {
            run.book.borrow().clients[client].wire.as_ref().map(|wire| wire.receive_maximum)
        };
        assert_eq!(receive_maximum(&run, 0), Some(9));
        publish_bursts(&mut run, 10);
        run.broker.settings.replace("[mqtt]\nreceive_maximum = 5".to_owned());
        run.broker.signal(Signal::Reload);
        publish_bursts(&mut run, 10);
        run.advance(2_000);
        assert_eq!(run.count(|fact| matches!(fact, Fact::Ended { .. })), 0);
        assert_eq!(receive_maximum(&run, 0), Some(9));
        run.connect(0);
        run.wait_until("the client has a new connection", |book, _| book.clients[0].online());
        run.advance(1_000);
        assert_eq!(receive_maximum(&run, 0), Some(5));
        run.finish()
    });
}
