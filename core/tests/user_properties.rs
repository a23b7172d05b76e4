//! Limits on the number and total size of a PUBLISH's user properties.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;

#[test]
fn a_publish_is_refused_if_its_user_properties_exceed_the_count_or_size_limit() {
    let limits = Settings { max_user_properties: 3, max_user_property_bytes: 12, ..Settings::default() };
    for (properties, passes) in [
        (vec![("a", "b"); 3], true),
        (vec![("a", "b"); 4], false),
        (vec![("name", "valu"), ("ab", "cd")], true),
        (vec![("name", "value"), ("ab", "cd")], false),
        (vec![("", "value-of-12b")], true),
        (vec![("", "value-of-13-b")], false),
    ] {
        let mut node = Node::new(1, limits.clone());
        let receiver = node.connect(Version::V5, "r", 0);
        node.subscribe(receiver, "t", 0);
        let sender = node.connect(Version::V5, "s", 0);
        let all: Vec<u8> =
            properties.iter().flat_map(|(k, v)| [&[0x26][..], &text(k), &text(v)].concat()).collect();
        node.send(sender, &packet(0x32, &[&text("t"), &[0, 1], &[all.len() as u8], &all, b"x"]));
        let response = node.take(sender);
        let refused = response.iter().any(|p| p.contains(&0x97));
        assert_eq!(
            (refused, node.messages(receiver).len()),
            (!passes, usize::from(passes)),
            "{properties:?}: {response:02x?}"
        );
    }
}
