//! Converts the times in stored data, because a store has them in steady time and a backup in system time.

use super::Transfer;
use crate::message::Message;
use crate::session::ExpiryClock;
use crate::session::record::SessionRecord;
use crate::store::key::{Key, Space};
use crate::time::Wall;
use crate::timeline::Downtime;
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

    /// Gives an offline session its whole lifetime from `now` on, unless its client chose the interval. `downtime` is that
    /// of the new store, whose shards exclude it themselves. Other records stay as they are.
    pub fn renew_lifetime(key: &Key, value: &mut Bytes, downtime: &Downtime, now: Wall) {
        if let Some((Space::Session, tenant, _)) = key.split()
            && let Some(mut record) = SessionRecord::decode(value)
            && let Some(since) = record.away_since
            && record.flags.expiry_clock == ExpiryClock::Uptime
            && record.expiry_secs > 0
        {
            let excluded_ms = downtime.of_tenant(tenant).millis_between(since, now);
            let counted_ms = now.millis_since(since).saturating_sub(excluded_ms);
            let counted_secs = u32::try_from(counted_ms / 1000).unwrap_or(u32::MAX);
            record.expiry_secs = record.expiry_secs.saturating_add(counted_secs);
            *value = record.encode();
        }
    }
}
