//! A session can end although the deletion of its filters does not fit into one commit.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::store::key::Space;

/// A node with an offline session that expires after 10 s.
fn node_with_large_session() -> Node {
    let mut node = Node::new(1, Settings::default());
    node.max_deleted_bytes = 256 << 10;
    let client = node.connect(Version::V5, "wordy", 10);
    let level = "x".repeat(900);
    for number in 0..400 {
        node.subscribe(client, &format!("{number}/{level}"), 1);
    }
    node.drop_socket(client);
    node
}

#[test]
fn a_session_whose_filters_exceed_a_commit_expires() {
    let mut node = node_with_large_session();
    node.advance_ms(11_000);
    assert!(!node.has_records(Space::Session));
    assert!(!node.has_records(Space::Filter));
}

#[test]
fn a_clean_start_ends_a_session_whose_filters_exceed_a_commit() {
    let mut node = node_with_large_session();
    node.connect(Version::V5, "wordy", 0);
    assert!(!node.has_records(Space::Filter));
}

#[test]
fn a_filter_that_is_pipelined_after_a_clean_start_outlasts_the_deletion_of_the_former_ones() {
    let mut node = node_with_large_session();
    node.starts_clean = true;
    node.delayed_results = Some(Vec::new());
    let client = node.try_connect(Version::V5, "wordy", 10);
    // The last portion deletes the key of this filter.
    let filter = format!("99/{}", "x".repeat(900));
    node.send(client, &packet(0x82, &[&[0, 1, 0], &text(&filter), &[1]]));
    assert!(!node.has_records(Space::Filter), "all deletions precede the result of the CONNECT's commit");
    node.resume_results();
    node.crash();
    assert_eq!(node.records(Space::Filter).len(), 1);
}
