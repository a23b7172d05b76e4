//! The expiry pass advances an offline session past its expired and trimmed messages.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::sys::Drop;

/// PUBLISH properties with a Message Expiry Interval of one second.
const EXPIRES_IN_A_SECOND: &[u8] = &[5, 0x02, 0, 0, 0, 1];

fn dropped(node: &Node, reason: Drop) -> u64 {
    node.counters().iter().map(|c| c.drops[reason as usize]).sum()
}

#[test]
fn a_loss_after_the_first_unexpired_message_is_counted_only_when_the_client_returns() {
    let mut node = Node::new(1, Settings::default());
    let device = node.connect(Version::V5, "device", 1000);
    node.subscribe(device, "t", 1);
    node.drop_socket(device);
    let writer = node.connect(Version::V5, "writer", 0);
    // The first expired message makes the pass read a whole page, which has losses before and after "first".
    for payload in ["expired", "trimmed", "expired", "trimmed", "first", "trimmed", "second"] {
        let props: &[u8] = if payload == "expired" { EXPIRES_IN_A_SECOND } else { &[0] };
        node.send(writer, &packet(0x32, &[&text("t"), &[0, 7], props, payload.as_bytes()]));
    }
    node.trimmed.insert(b"trimmed".to_vec());
    node.advance_ms(30_000);
    assert_eq!((dropped(&node, Drop::Expired), dropped(&node, Drop::LogTrimmed)), (2, 2));

    let device = node.connect(Version::V5, "device", 1000);
    assert_eq!(node.messages(device), ["first", "second"]);
    assert_eq!((dropped(&node, Drop::Expired), dropped(&node, Drop::LogTrimmed)), (2, 3));
}
