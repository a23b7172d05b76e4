//! Stores consecutive messages of one publisher and topic as one stream message, a *burst*. nats-server's work is mostly per
//! message, whatever its size. A burst's subject names its topic, so readers filter it like a single message.
//!
//! Every burst has the same length. The server counts only stream messages, and a backlog's length can then be
//! [calculated](crate::log::read::sample) from those counts.

use super::writer::Item;
use crate::link::blobs::BLOB_BYTES;
use crate::log::format::pack;

/// The number of messages in a burst. It is part of the stored format.
pub(in crate::log) const LENGTH: usize = 8;

/// Whether a message needs no retained subject, receipt, condition or list of readers.
const fn is_plain(item: &Item) -> bool {
    !item.append.retain && item.entry.is_none() && item.condition.is_none() && item.append.spill.is_none()
}

/// The pack of the first [`LENGTH`] items, if they form a burst of at most `max_bytes`.
pub(in crate::log) fn encode(items: &[Item], max_bytes: usize) -> Option<Vec<u8>> {
    let items = items.first_chunk::<LENGTH>()?;
    let first = &items[0];
    let belongs = |item: &Item| {
        is_plain(item)
            && item.append.message.publisher == first.append.message.publisher
            && item.append.message.topic_bytes() == first.append.message.topic_bytes()
            && item.token == first.token
    };
    if !items.iter().all(belongs) {
        return None;
    }
    let bytes: usize = items.iter().map(|item| item.append.message.stored_size() + pack::OVERHEAD).sum();
    // The relay may have a large payload already, which a pack would send again.
    if bytes > max_bytes.min(BLOB_BYTES) {
        return None;
    }
    let mut body = Vec::with_capacity(bytes);
    for item in items {
        pack::push(&mut body, None, &item.append);
    }
    Some(body)
}
