//! The limits of a declared group.

use crate::shard_support::Node;
use mast_core::codec::Version;
use mast_core::declared::{GroupPolicy, anchor_id};
use mast_core::options::ShardOptions;
use mast_core::settings::Settings;
use mast_core::sys::Drop;

#[test]
fn messages_that_arrive_during_a_measurement_count_towards_the_limit() {
    let mut node = Node::new(1, Settings { queue_messages: 10, ..Settings::default() });
    let mut policy = GroupPolicy::new("t");
    policy.max_messages = 20;
    let mut options = ShardOptions::default();
    options.declare_group(node.tenant, "g", policy);
    node.shards[0].set_intake(options);
    let anchor = node.connect(Version::V5, &anchor_id("g"), 1000);
    node.subscribe(anchor, "$share/g/t", 1);
    node.drop_socket(anchor);
    let publisher = node.connect(Version::V5, "p", 0);
    let publish = |node: &mut Node, count| (0..count).for_each(|_| _ = node.publish(publisher, "t", b"x", 1));

    publish(&mut node, 40);
    node.delayed_reads = Some(Vec::new());
    node.advance_ms(2000);
    assert!(node.delayed_reads.as_ref().is_some_and(|reads| !reads.is_empty()));
    node.resume_reads_around(|node| publish(node, 5));
    node.advance_ms(5000);
    assert_eq!(node.counters()[0].drops[Drop::OfflineLimit as usize], 25);
}
