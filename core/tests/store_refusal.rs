//! A publish that the store refuses.

use crate::shard_support::Node;
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::store::port::Refusal;

#[test]
fn a_publish_that_the_store_refuses_gets_0x97_with_the_cause() {
    let mut node = Node::new(1, Settings::default());
    let subscriber = node.connect(Version::V5, "s", 100);
    node.subscribe(subscriber, "t", 2);
    let publisher = node.connect(Version::V5, "p", 0);
    for (refusal, cause) in [(Refusal::Full, "its share of the store"), (Refusal::TooLarge, "too large")] {
        node.message_refusal = Some(refusal);
        for (qos, ack) in [(1, 0x40), (2, 0x50)] {
            let got = node.publish(publisher, "t", b"x", qos);
            assert_eq!((got.len(), got[0][0], got[0][4]), (1, ack, 0x97), "{got:02x?}");
            let text = String::from_utf8_lossy(&got[0]);
            assert!(text.contains(cause), "{text}");
        }
    }
}
