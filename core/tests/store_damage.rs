//! Damaged data in the store: sessions skip damaged messages, losses are counted, and unreadable records do not prevent
//! startup.

use crate::shard_support::Node;
use mast_core::codec::Version;
use mast_core::effect::LogEvent;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::sys::Drop;

fn dropped(node: &Node, reason: Drop) -> u64 {
    node.counters().iter().map(|c| c.drops[reason as usize]).sum()
}

#[test]
fn damaged_messages_are_skipped_and_counted_once() {
    for qos in [1, 2] {
        let mut node = Node::new(1, Settings::default());
        let s = node.connect(Version::V5, "s", 1000);
        node.subscribe(s, "t/#", qos);
        node.drop_socket(s);
        let p = node.connect(Version::V5, "p", 0);
        for n in 0..6 {
            node.publish(p, "t/x", n.to_string().as_bytes(), 1);
        }
        node.damaged.extend([b"2".to_vec(), b"5".to_vec()]);
        let s = node.connect(Version::V5, "s", 1000);
        assert_eq!(node.messages(s), ["0", "1", "3", "4"]);
        assert_eq!(dropped(&node, Drop::StoreDamaged), 2);
        node.publish(p, "t/x", b"new", 1);
        assert_eq!(node.messages(s), ["new"], "the session is not stuck");
        assert_eq!(dropped(&node, Drop::StoreDamaged), 2, "each is counted once");
        assert_eq!(dropped(&node, Drop::LogTrimmed), 0);
    }
}

#[test]
fn a_damaged_in_flight_message_does_not_block_delivery_after_a_crash() {
    // With a window of one, only skipping the damaged message can free the window.
    for (window, damaged) in [(3, "1"), (1, "0")] {
        let mut node = Node::new(1, Settings { max_inflight_out: window, ..Settings::default() });
        let s = node.connect(Version::V5, "s", 1000);
        node.subscribe(s, "t", 1);
        let p = node.connect(Version::V5, "p", 0);
        for n in 0..5 {
            node.publish(p, "t", n.to_string().as_bytes(), 1);
        }
        assert_eq!(node.take(s).len(), usize::from(window));
        node.advance_ms(3000);
        node.damaged.insert(damaged.as_bytes().to_vec());
        node.crash();
        let s = node.connect(Version::V5, "s", 1000);
        let mut left = ["0", "1", "2", "3", "4"].to_vec();
        left.retain(|message| *message != damaged);
        assert_eq!(node.messages(s), left);
        assert_eq!((dropped(&node, Drop::StoreDamaged), dropped(&node, Drop::LogTrimmed)), (1, 0));
    }
}

#[test]
fn subscriptions_and_cursors_without_a_session_record_are_deleted_at_startup() {
    let mut node = Node::new(1, Settings::default());
    let s = node.connect(Version::V5, "s", 1000);
    node.subscribe(s, "t", 1);
    let p = node.connect(Version::V5, "p", 0);
    node.publish(p, "t", b"1", 1);
    node.advance_ms(3000);
    assert!(node.has_records(Space::Filter) && node.has_records(Space::Cursor));
    node.delete_records(Space::Session);
    node.crash();
    assert!(!node.has_records(Space::Filter) && !node.has_records(Space::Cursor));
}

#[test]
fn unreadable_records_are_logged_by_kind_and_do_not_stop_the_broker() {
    for (space, name) in [
        (Space::Session, "session"),
        (Space::Filter, "filter"),
        (Space::Cursor, "cursor"),
        (Space::Watermark, "watermark"),
        (Space::Group, "group"),
    ] {
        let mut node = Node::new(1, Settings::default());
        let s = node.connect(Version::V5, "s", 1000);
        node.subscribe(s, "t", 1);
        node.subscribe(s, "$share/g/u", 1);
        let p = node.connect(Version::V5, "p", 0);
        node.publish(p, "t", b"1", 1);
        node.publish(p, "u", b"1", 1);
        node.advance_ms(3000);
        node.corrupt_records(space);
        node.crash();
        let logged = node.logged.contains(&LogEvent::BadRecord { space: name });
        assert!(logged, "{name}: {:?}", node.logged);
        let s = node.connect(Version::V5, "s", 1000);
        node.messages(s);
        let t = node.connect(Version::V5, "t", 0);
        node.subscribe(t, "t", 1);
        let p = node.connect(Version::V5, "p", 0);
        node.publish(p, "t", b"2", 1);
        assert_eq!(node.messages(t), ["2"], "{name}");
    }
}
