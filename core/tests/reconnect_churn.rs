//! Clients that repeatedly connect and disconnect must not leak timers or sessions.

use crate::shard_support::{Node, WillSpec};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::shard::Census;

const WEEK: u32 = 7 * 24 * 3600;

#[test]
fn reconnecting_repeatedly_leaves_one_expiry_timer_and_one_will_timer() {
    let mut node = Node::new(1, Settings::default());
    node.will = Some(WillSpec { topic: "gone".to_owned(), qos: 1, delay: WEEK });
    for _ in 0..100 {
        let client = node.connect(Version::V5, "c", WEEK);
        node.drop_socket(client);
        node.advance_ms(1000);
    }
    assert_eq!((node.census()[0].sessions, node.census()[0].absences), (1, 2));
    // Each clean start replaces the session and leaves nothing of the old one.
    node.will = None;
    for _ in 0..10 {
        let client = node.connect(Version::V5, "c", 0);
        node.drop_socket(client);
    }
    assert_eq!(node.census(), [Census::default()]);
}
