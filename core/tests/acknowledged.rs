//! An acknowledged message is not delivered again, even if its publisher resends it, the broker crashes or its
//! subscriber is slow. Unacknowledged messages are not lost.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::sys::Drop;

#[test]
fn a_repeated_qos_2_publish_is_delivered_once_until_its_id_is_released() {
    for expiry in [0, 1000] {
        let mut node = Node::new(1, Settings::default());
        let receiver = node.connect(Version::V5, "r", 0);
        node.subscribe(receiver, "t", 1);
        let sender = node.connect(Version::V311, "s", expiry);
        for n in ["first", "second"] {
            for first_byte in [0x34, 0x3C, 0x3C] {
                node.send(sender, &packet(first_byte, &[&text("t"), &[0, 9], n.as_bytes()]));
                assert_eq!(node.take(sender), [vec![0x50, 2, 0, 9]], "PUBREC each time");
            }
            assert_eq!(node.messages(receiver), [n]);
            node.send(sender, &packet(0x62, &[&[0, 9]]));
            assert_eq!(node.take(sender), [vec![0x70, 2, 0, 9]]);
        }
    }
}

/// The session's cursor records part of the progress, and its shard's watermark the rest.
#[test]
fn messages_acknowledged_well_before_a_crash_are_not_redelivered() {
    let mut node = Node::new(1, Settings::default());
    let receiver = node.connect(Version::V5, "r", 1000);
    node.subscribe(receiver, "t", 1);
    let sender = node.connect(Version::V5, "s", 0);
    for n in ["1", "2", "3"] {
        node.publish(sender, "t", n.as_bytes(), 1);
        assert_eq!(node.messages(receiver), [n]);
        // Cursors are written in the meantime.
        node.advance_ms(3000);
    }
    node.crash();
    let receiver = node.connect(Version::V5, "r", 1000);
    assert_eq!(node.messages(receiver), Vec::<String>::new());
    let sender = node.connect(Version::V5, "s", 0);
    node.publish(sender, "t", b"4", 1);
    assert_eq!(node.messages(receiver), ["4"]);
}

#[test]
fn a_slow_subscriber_receives_every_message_in_order_and_no_drop_is_counted() {
    for (expiry, filter) in [(0, "t"), (1000, "t"), (0, "$share/g/t"), (1000, "$share/g/t")] {
        let settings = Settings { max_inflight_out: 2, queue_messages: 6, ..Settings::default() };
        let mut node = Node::new(1, settings);
        let receiver = node.connect(Version::V5, "r", expiry);
        node.subscribe(receiver, filter, 1);
        let sender = node.connect(Version::V5, "s", 0);
        let sent: Vec<String> = (0..60).map(|n| n.to_string()).collect();
        for n in &sent {
            node.publish(sender, "t", n.as_bytes(), 1);
        }
        assert_eq!(node.messages(receiver), sent, "{filter}, expiry {expiry}");
        let drops = &node.counters()[0].drops;
        assert!(drops.iter().all(|n| *n == 0), "{drops:?}, {}", drops[Drop::StoreRefused as usize]);
        node.publish(sender, "t", b"after", 1);
        assert_eq!(node.messages(receiver), ["after"]);
    }
}

/// The watermark applies to all sessions of a shard, so it must not advance past a session whose cursor could not be
/// written.
#[test]
fn failed_writes_of_a_sessions_delivery_position_lose_no_message_after_a_crash() {
    for recovers in [false, true] {
        let mut node = Node::new(1, Settings::default());
        let receiver = node.connect(Version::V5, "r", 1000);
        node.subscribe(receiver, "t", 1);
        let other = node.connect(Version::V5, "o", 1000);
        node.subscribe(other, "u", 1);
        node.advance_ms(3000);
        let sender = node.connect(Version::V5, "s", 0);
        node.refused_space = Some(Space::Cursor);
        node.publish(sender, "t", b"open", 1);
        assert_eq!(node.take(receiver).len(), 1, "the message is delivered and left unacknowledged");
        node.advance_ms(5000);
        node.publish(sender, "u", b"x", 1);
        assert_eq!(node.messages(other), ["x"]);
        node.advance_ms(5000);
        if recovers {
            node.refused_space = None;
            node.advance_ms(5000);
        }
        node.crash();
        let receiver = node.connect(Version::V5, "r", 1000);
        assert_eq!(node.messages(receiver), ["open"], "store recovers: {recovers}");
    }
}

#[test]
fn a_failed_write_of_a_groups_delivery_position_is_retried_so_a_crash_redelivers_nothing() {
    let mut node = Node::new(1, Settings::default());
    let member = node.connect(Version::V5, "m", 1000);
    node.subscribe(member, "$share/g/t", 1);
    let sender = node.connect(Version::V5, "s", 0);
    node.advance_ms(3000);
    node.refused_space = Some(Space::Group);
    node.publish(sender, "t", b"1", 1);
    assert_eq!(node.messages(member), ["1"]);
    node.advance_ms(5000);
    node.refused_space = None;
    node.advance_ms(5000);
    node.crash();
    let member = node.connect(Version::V5, "m", 1000);
    assert_eq!(node.messages(member), Vec::<String>::new());
}

/// The in-flight messages are also in the log, which the session resumes reading after it reconnects.
#[test]
fn reconnecting_resends_in_flight_messages_and_delivers_later_ones_once() {
    for crashes in [false, true] {
        let mut node = Node::new(1, Settings { max_inflight_out: 3, ..Settings::default() });
        let receiver = node.connect(Version::V5, "r", 1000);
        node.subscribe(receiver, "t", 1);
        let sender = node.connect(Version::V5, "s", 0);
        for n in 0..5 {
            node.publish(sender, "t", n.to_string().as_bytes(), 1);
        }
        assert_eq!(node.take(receiver).len(), 3, "none is acknowledged");
        node.advance_ms(3000);
        if crashes {
            node.crash();
        } else {
            node.drop_socket(receiver);
        }
        let receiver = node.connect(Version::V5, "r", 1000);
        assert_eq!(node.messages(receiver), ["0", "1", "2", "3", "4"], "crashes: {crashes}");
    }
}

#[test]
fn a_shared_subscription_reads_no_more_of_the_log_than_its_queue_holds() {
    let settings = Settings { max_inflight_out: 1, queue_messages: 8, ..Settings::default() };
    let mut node = Node::new(1, settings);
    let member = node.connect(Version::V5, "m", 1000);
    node.subscribe(member, "$share/g/t", 1);
    let sender = node.connect(Version::V5, "s", 0);
    for n in 0..100 {
        node.publish(sender, "t", &[n], 1);
    }
    let first = node.take(member);
    node.advance_ms(3000);
    assert!(node.counters()[0].replayed <= 8);
    // Each acknowledgement makes room to read one more message.
    let mut open = first;
    for _ in 0..10 {
        let id = open[0][5..7].to_vec();
        node.send(member, &packet(0x40, &[&id]));
        open = node.take(member);
    }
    assert!((1..=20).contains(&node.counters()[0].replayed), "{}", node.counters()[0].replayed);
    node.drop_socket(member);
    node.crash();
    node.advance_ms(3000);
    assert_eq!(node.counters()[0].replayed, 0, "nothing is read while no member is connected");
}

/// The store serves the read after the SUBSCRIBE, but with the filters that the session had when it requested the read.
#[test]
fn subscribing_during_a_log_read_loses_no_message() {
    let mut node = Node::new(1, Settings::default());
    let receiver = node.connect(Version::V5, "r", 1000);
    node.subscribe(receiver, "old", 1);
    node.drop_socket(receiver);
    let sender = node.connect(Version::V5, "s", 0);
    node.publish(sender, "old", b"1", 1);
    node.delayed_reads = Some(Vec::new());
    let receiver = node.connect(Version::V5, "r", 1000);
    node.subscribe(receiver, "new", 1);
    node.publish(sender, "new", b"2", 1);
    assert_eq!(node.delayed_reads.as_ref().map(Vec::len), Some(1));
    node.resume_reads();
    assert_eq!(node.messages(receiver), ["1", "2"]);
}

/// With `keep_qos0`, a QoS 0 message is logged like the others. The two queue sizes cover reading from the log and from
/// the queue.
#[test]
fn a_stored_qos_0_message_is_delivered_once_and_in_order() {
    for queue_messages in [2, 100] {
        let settings =
            Settings { keep_qos0: true, max_inflight_out: 1, queue_messages, ..Settings::default() };
        let mut node = Node::new(1, settings);
        let receiver = node.connect(Version::V5, "r", 1000);
        node.subscribe(receiver, "t", 1);
        let sender = node.connect(Version::V5, "s", 0);
        for n in 0..10 {
            node.publish(sender, "t", n.to_string().as_bytes(), u8::from(n != 7));
        }
        assert_eq!(node.messages(receiver), (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

#[test]
fn a_drain_stores_a_groups_progress_even_if_a_flush_is_unfinished() {
    let mut node = Node::new(1, Settings::default());
    let worker = node.connect(Version::V5, "worker", 1000);
    node.subscribe(worker, "$share/g/t", 1);
    let other = node.connect(Version::V5, "other", 1000);
    node.subscribe(other, "u", 1);
    node.advance_ms(3000);
    let sender = node.connect(Version::V5, "s", 0);
    node.publish(sender, "u", b"x", 1);
    node.store_unresponsive = true;
    node.advance_ms(1500);
    node.store_unresponsive = false;
    node.publish(sender, "t", b"job", 1);
    assert_eq!(node.messages(worker), ["job"]);
    node.drain();
    node.crash();
    let worker = node.connect(Version::V5, "worker", 1000);
    assert_eq!(node.messages(worker), Vec::<String>::new());
}
