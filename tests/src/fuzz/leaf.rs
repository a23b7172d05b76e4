//! Fuzz target `leaf`: what a core node's server sends to an edge.

use mast_nats::leaf::compression::decompress;
use mast_nats::leaf::protocol::{Operation, parse};

/// It is small, so that fuzz inputs reach it.
const MAX_MESSAGE: usize = 200;

/// Reads the input as protocol operations, and as a compressed chunk of them.
///
/// # Panics
///
/// If an operation is accepted before its last byte, or exceeds the limit.
pub fn leaf(data: &[u8]) {
    operations(data);
    if let Ok(Some((plain, length))) = decompress(data) {
        assert!(matches!(decompress(&data[..length - 1]), Ok(None)));
        operations(&plain);
    }
}

fn operations(mut data: &[u8]) {
    while let Ok(Some((operation, length))) = parse(data, MAX_MESSAGE) {
        assert!(matches!(parse(&data[..length - 1], MAX_MESSAGE), Ok(None)));
        if let Operation::Message(message) = operation {
            assert!(message.payload.len() <= MAX_MESSAGE && data[..length - 2].ends_with(&message.payload));
        }
        data = &data[length..];
    }
}
