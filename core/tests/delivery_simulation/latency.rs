//! Batches and the window grow with the target's latency.

use mast_core::connector::dispatch::{Channel, Message, Policy, Reply};
use mast_core::connector::{Session, SessionOptions};
use mast_core::time::Mono;
use std::sync::Arc;

#[test]
fn only_a_slow_target_without_set_limits_gets_larger_batches_and_a_wider_window() {
    for (latency_ms, follows_latency, sizes, update) in [
        (1000, true, [50, 100, 200, 400, 400], "open 800"),
        (300, true, [50, 100, 150, 150, 150], "open 300"),
        (1000, true, [1; 5], "open 800"),
        (20, true, [50; 5], "open 100"),
        (5000, true, [50; 5], "open 100"),
        (1000, false, [50; 5], "open 100"),
    ] {
        let options = SessionOptions { window: 100, dead_letter_topic: None, broker: Arc::default() };
        let mut now = Mono(0);
        let (mut session, _) = Session::paused("c", options, now);
        session.resume();
        let policy = Policy { follows_latency, ..Policy::default() };
        let dispatcher = session.dispatcher();
        dispatcher.set_policy(policy);
        dispatcher.connected(Channel::Lanes { count: 1, batch: sizes[0], fail_separately: false });
        for _ in 0..2000 {
            dispatcher.push(Message::new(None, 0, 10), None);
        }
        for size in sizes {
            let request = dispatcher.next_request(now).expect("a request");
            assert_eq!(request.items.len(), size, "at {latency_ms} ms");
            now = now.after_millis(latency_ms);
            dispatcher.reply(now, request.id, Reply::Accepted);
        }
        assert!(session.take_output(Mono(0)).ends_with(update.as_bytes()), "{update}");
    }
}
