//! Formats times since the Unix epoch, in UTC.

use std::time::Duration;
use time::UtcDateTime;

/// ISO 8601 as Mosquitto's clients print it, with microseconds if `fraction` is set.
#[must_use]
pub fn iso(since_epoch: Duration, fraction: bool) -> String {
    let at = utc(since_epoch);
    let micros = if fraction { format!(".{:06}", at.microsecond()) } else { String::new() };
    format!("{}T{:02}:{:02}:{:02}{micros}+0000", at.date(), at.hour(), at.minute(), at.second())
}

/// RFC 3339 in whole seconds.
pub fn rfc3339(epoch_ms: u64) -> String {
    iso(Duration::from_millis(epoch_ms), false).replace("+0000", "Z")
}

/// RFC 3339 in milliseconds.
pub fn rfc3339_millis(epoch_ms: u64) -> String {
    rfc3339(epoch_ms).replace('Z', &format!(".{:03}Z", epoch_ms % 1000))
}

/// The calendar time. Saturates at the year 9999.
pub fn utc(since_epoch: Duration) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp_nanos(since_epoch.as_nanos() as i128).unwrap_or(UtcDateTime::MAX)
}
