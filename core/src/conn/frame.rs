//! Completes a packet that arrives in several reads.

use crate::codec;
use alloc::vec::Vec;

/// Moves the bytes that complete the first frame into `hold`, and returns the rest. If the frame's length is
/// incomplete or invalid, moves at most a fixed header and leaves the verdict to the decoder.
pub(super) fn complete_frame<'a>(hold: &mut Vec<u8>, mut bytes: &'a [u8]) -> &'a [u8] {
    /// Maximum length of a fixed header.
    const HEADER: usize = 5;
    while let Some((&byte, rest)) = bytes.split_first()
        && codec::needed(hold).is_none()
        && hold.len() < HEADER
    {
        hold.push(byte);
        bytes = rest;
    }
    let missing = codec::needed(hold).map_or(0, |total| total.saturating_sub(hold.len()));
    let (own, rest) = bytes.split_at(missing.min(bytes.len()));
    hold.extend_from_slice(own);
    rest
}
