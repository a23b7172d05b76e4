//! Many publishes to one topic in a single write.

use mast_core::codec::{Packet, Props, Publish};
use mast_tests::{Broker, Version, client::qos};

#[test]
fn repeated_publishes_arrive_once_and_in_order() {
    let broker = Broker::start();
    let mut subscriber = broker.client("s");
    assert_eq!(subscriber.subscribe("t/#", 1), 1);
    for number in 0..8u8 {
        let mut publisher = broker.client(&format!("p{number}"));
        let topic = format!("t/{number}");
        let level = number % 2;
        let mut bytes = Vec::new();
        for n in 1..=40u8 {
            let publish = Publish {
                dup: false,
                qos: qos(level),
                retain: false,
                topic: &topic,
                packet_id: u16::from(n * level),
                props: Props::EMPTY,
                payload: &[n],
            };
            Packet::Publish(publish).encode(Version::V5, &mut bytes).expect("a valid packet");
        }
        publisher.send_bytes(&bytes);
        for n in 1..=40u8 {
            let message = subscriber.message();
            assert_eq!(message.topic, topic);
            assert_eq!(message.payload, [n]);
        }
    }
    subscriber.assert_quiet();
}
