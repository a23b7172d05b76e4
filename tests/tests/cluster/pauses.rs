//! Measures how long a cluster goes without acknowledging a message.

use mast_core::codec::PacketType;
use mast_tests::broker::DEADLINE;
use mast_tests::client::{Event, Out};
use mast_tests::{Broker, Client, Connect};
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
const TOPIC: &str = "pause";

/// Publishes at QoS 1 in the background. The edge must keep running.
pub struct PauseMeter {
    /// Dropping it ends the measurement at the next acknowledgement.
    running: Sender<()>,
    thread: JoinHandle<Duration>,
}

fn is_acknowledged(client: &mut Client) -> bool {
    client.send_publish(&Out { topic: TOPIC, payload: b"x", qos: 1, ..Out::default() });
    match client.read(DEADLINE) {
        Event::Packet(got) if got.ty() == PacketType::PubAck => got.reason() < 0x80,
        event => panic!("expected a PUBACK, got {event:?}"),
    }
}

impl PauseMeter {
    pub fn start(edge: &Broker) -> PauseMeter {
        // With an offline subscriber, each message must be stored before it is acknowledged.
        crate::support::subscribe_and_leave(edge, "pause-reader", TOPIC);
        let mut client = Connect::v5("pause-meter").keep_alive(600).open(edge);
        let (running, stopped) = mpsc::channel::<()>();
        let mut acknowledged_at = Instant::now();
        let thread = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            loop {
                if is_acknowledged(&mut client) {
                    longest = longest.max(acknowledged_at.elapsed());
                    acknowledged_at = Instant::now();
                    if stopped.try_recv() == Err(TryRecvError::Disconnected) {
                        return longest;
                    }
                }
                assert!(acknowledged_at.elapsed() < 3 * DEADLINE, "the cluster stopped acknowledging");
                std::thread::sleep(PUBLISH_INTERVAL);
            }
        });
        PauseMeter { running, thread }
    }

    /// Returns the longest time between two acknowledgements.
    pub fn finish(self) -> Duration {
        drop(self.running);
        self.thread.join().expect("the publisher")
    }
}
