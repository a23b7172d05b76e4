//! Converts the times in stored data, because a store has them in steady time and a backup in system time.

use super::Transfer;
use crate::message::Message;
use crate::session::record::SessionRecord;
use crate::store::key::{Key, Space};
use crate::time::Wall;
use alloc::sync::Arc;
use bytes::Bytes;

impl Transfer {
    /// Moves a message's expiry by `millis`.
    pub fn shift_message(message: &mut Arc<Message>, millis: i64) {
        let Some(expires) = message.expires else { return };
        *message = message.with_expiry(Wall(expires.0.saturating_add_signed(millis)));
    }

    /// Moves the time at which a session went offline by `millis`. Other records stay as they are.
    pub fn shift_record(key: &Key, value: &mut Bytes, millis: i64) {
        if let Some((Space::Session, ..)) = key.split()
            && let Some(mut record) = SessionRecord::decode(value)
        {
            record.away_since = record.away_since.map(|since| Wall(since.0.saturating_add_signed(millis)));
            *value = record.encode();
        }
    }
}
