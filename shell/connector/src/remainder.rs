//! Counts the QoS 0 messages that the broker had sent to a connector when it stopped. They can be in the connector's input
//! buffer, in the socket or in the shard's output buffer, and the next connection does not get them.

use bytes::{Buf, BytesMut};
use mast_core::codec;
use mast_core::connector::Session;
use mast_net::listen::memory::MemorySocket;
use std::time::Duration;

const READ_BYTES: usize = 16 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The input that a session has not consumed.
pub(super) struct Remainder {
    bytes: BytesMut,
    /// The bytes before the next packet.
    skip: usize,
}

impl Remainder {
    pub const fn new(bytes: BytesMut, skip: usize) -> Remainder {
        Remainder { bytes, skip }
    }

    /// Ends the connection, and reads until the broker has written all its output. `count` gets the messages of each read.
    pub async fn drain(mut self, stream: MemorySocket, count: impl Fn(u64)) {
        stream.shutdown();
        let count_to_end = async {
            while let Some(messages) = self.take_qos0() {
                count(messages);
                if stream.receive(&mut self.bytes, READ_BYTES).await == 0 {
                    return;
                }
            }
        };
        tokio::time::timeout(DRAIN_TIMEOUT, count_to_end).await.unwrap_or_default();
    }

    /// Consumes all but an incomplete header, and returns the number of QoS 0 messages. `None` if a header is malformed.
    fn take_qos0(&mut self) -> Option<u64> {
        let mut count = 0;
        loop {
            let skipped = self.skip.min(self.bytes.len());
            self.bytes.advance(skipped);
            self.skip -= skipped;
            let Some(header) = codec::header(&self.bytes).ok()? else { return Some(count) };
            count += u64::from(Session::incoming(&self.bytes).is_some_and(|message| !message.is_stored));
            self.skip = header.total();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BytesMut, Remainder};

    #[test]
    fn each_qos0_message_counts_once_for_any_read_size() {
        // The end of a discarded packet, QoS 0, QoS 1, PINGRESP, and the start of another QoS 0 message.
        let input = b"\x30\x00\x30\x04\x00\x01t\x00\x32\x06\x00\x01t\x00\x01\x00\xd0\x00\x30\x04\x00";
        for size in 1..=input.len() {
            let mut remainder = Remainder::new(BytesMut::new(), 2);
            let mut count = 0;
            for chunk in input.chunks(size) {
                remainder.bytes.extend_from_slice(chunk);
                count += remainder.take_qos0().expect("valid headers");
            }
            assert_eq!(count, 2, "{size}");
        }
    }
}
