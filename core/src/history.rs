//! Where a read of a stream's history starts, and how a replay is named.
//!
//! A *replay* is a subscription that starts in the past. It is stored as a shared subscription with one member, whose group
//! name holds its start. That group reads the log, and the session stores how far it has received.

use crate::ids::SessionUid;
use crate::message::Message;
use crate::store::position::{Position, Seq};
use crate::time::Wall;
use crate::topic;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use calendar::OffsetDateTime;
use calendar::format_description::well_known::Iso8601;
use core::fmt;

/// Starts a replay's filter. The start and a slash follow.
pub const SINCE_PREFIX: &str = "$since/";
/// The same for clients that match each message against their filter, and know only that they must ignore a group's name.
pub const SHARED_PREFIX: &str = "$share/$since=";
/// The User Property of a SUBSCRIBE that gives its filters a start.
pub(crate) const SINCE_PROPERTY: &str = "mast-since";
/// Starts the stored filter of every replay.
pub(crate) const STORED_PREFIX: &str = "$share/$since:";
/// Precedes a start that came from [`SINCE_PROPERTY`].
const FROM_PROPERTY: char = '=';
/// Follows the length of a listener's mount point, and precedes the start.
const AFTER_MOUNT: char = '>';
/// Replaces that length for a start that followed [`SHARED_PREFIX`].
const AS_GROUP: &str = "g";
/// Separates a position from the tag of the stream that it was read from.
const BEFORE_TAG: char = '~';
/// The length of a tag.
const TAG_DIGITS: usize = 8;
/// A start this far in the future is put down to the client's clock.
const CLOCK_TOLERANCE_MS: u64 = 60_000;
/// A smaller number is more likely a duration without a unit, or seconds.
const MIN_EPOCH_MS: u64 = 100_000_000_000;
const UNITS: [(&str, u64); 6] =
    [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("w", 604_800_000)];

/// The first message to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest that is kept.
    Earliest,
    /// The first that was received at or after this time.
    Time(Wall),
    /// The first after this position.
    After(Position),
}

/// Why a text is not a [`Start`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartError {
    /// It has none of the accepted forms.
    Malformed,
    /// The time has not come yet.
    Future,
    /// It starts like a position, but is not one of this log.
    Position,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StartError::Malformed => {
                "expected an age such as 90s, 15m, 2h or 7d, a date, a time such as 2026-12-01T08:00Z, epoch milliseconds, a \
                 position or earliest"
            }
            StartError::Future => "it is in the future",
            StartError::Position => "it is not a position in this broker's log; a restore or the deletion of its stream invalidates a position",
        })
    }
}

impl core::error::Error for StartError {}

impl Start {
    /// Parses a start. An age counts back from `now`.
    ///
    /// # Errors
    /// The text is malformed, or names a time in the future.
    pub fn parse(text: &str, now: Wall) -> Result<Start, StartError> {
        if text == "earliest" {
            return Ok(Start::Earliest);
        }
        if text.starts_with('@') {
            return parse_position(text).map(Start::After).ok_or(StartError::Position);
        }
        let time = parse_time(text, now).ok_or(StartError::Malformed)?;
        if time.millis_since(now) > CLOCK_TOLERANCE_MS {
            return Err(StartError::Future);
        }
        Ok(Start::Time(time.min(now)))
    }
}

/// Parses an age, a date in UTC, an ISO 8601 time with an offset, or epoch milliseconds.
pub fn parse_time(text: &str, now: Wall) -> Option<Wall> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok().filter(|millis| *millis >= MIN_EPOCH_MS).map(Wall);
    }
    if let Some(age) = parse_age(text) {
        return Some(Wall(now.0.saturating_sub(age)));
    }
    let midnight = if text.len() == "2026-12-01".len() { "T00:00Z" } else { "" };
    let nanos =
        OffsetDateTime::parse(&[text, midnight].concat(), &Iso8601::PARSING).ok()?.unix_timestamp_nanos();
    Some(Wall(u64::try_from(nanos / 1_000_000).unwrap_or(0)))
}

/// Parses a duration such as `2h` or `1h30m` into milliseconds.
pub fn parse_age(mut text: &str) -> Option<u64> {
    let mut total = None;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (unit, millis) = UNITS.iter().find(|(unit, _)| rest.starts_with(unit))?;
        total = Some(number.parse::<u64>().ok()?.saturating_mul(*millis).saturating_add(total.unwrap_or(0)));
        text = &rest[unit.len()..];
    }
    total
}

/// The text that [`Start::parse`] reads as [`Start::After`].
#[must_use]
pub fn format_position(position: &Position) -> String {
    let seqs = Vec::from_iter(position.iter().map(|(_, seq)| format!("{:x}", seq.0)));
    format!("@{}", if seqs.is_empty() { "0".to_string() } else { seqs.join(".") })
}

fn parse_position(text: &str) -> Option<Position> {
    text.strip_prefix('@')?
        .split(BEFORE_TAG)
        .next()?
        .split('.')
        .map(|seq| u64::from_str_radix(seq, 16).ok().map(Seq))
        .collect()
}

/// Tells one history from another with the same filter: a deleted stream's, or that of before a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamIdentity {
    tag: String,
    created: Wall,
    is_restored: bool,
}

crate::field::fields! { StreamIdentity { tag, created, is_restored } }

impl StreamIdentity {
    /// `id` is random, and a restore replaces it.
    #[must_use]
    pub fn new(id: &str, created: Wall, is_restored: bool) -> StreamIdentity {
        StreamIdentity { tag: id.chars().take(TAG_DIGITS).collect(), created, is_restored }
    }

    pub(crate) const fn created(&self) -> Wall {
        self.created
    }

    /// A position in this history, as users get it.
    #[must_use]
    pub fn format(&self, position: &Position) -> String {
        format!("{}{BEFORE_TAG}{}", format_position(position), self.tag)
    }

    /// Whether a position is valid here. It may come from any of the tenant's `streams`, which share one log. The positions of
    /// earlier releases have no tag.
    pub fn accepts<'a>(&self, position: &str, mut streams: impl Iterator<Item = &'a StreamIdentity>) -> bool {
        match position.split_once(BEFORE_TAG) {
            Some((_, tag)) => streams.any(|stream| stream.tag == tag),
            None => !self.is_restored || is_log_start(position),
        }
    }
}

pub(crate) fn has_tag(position: &str) -> bool {
    position.contains(BEFORE_TAG)
}

/// Whether a text is the position before all messages of any log.
#[must_use]
pub fn is_log_start(text: &str) -> bool {
    text == "@0"
}

/// The start of all history, before even the messages that have no receive time.
const EARLIEST: Wall = Wall(0);
/// No clock stamps a message earlier. The stores take [`EARLIEST`] for the read of a backlog instead of a history.
const FIRST_RECEIVE_TIME: Wall = Wall(1);

/// Whether a message was received at or after `since`. One without an origin is older than any time.
#[must_use]
pub fn is_since(message: &Message, since: Wall) -> bool {
    since == EARLIEST || message.origin().is_some_and(|origin| origin.time >= since)
}

/// A replay as a client asks for it.
pub(crate) struct Request<'a> {
    pub start: &'a str,
    pub filter: String,
    form: Form,
}

/// How the client gave the start.
enum Form {
    /// As `$since/START/` at this offset of the filter.
    Prefix(usize),
    Group,
    Property,
}

impl<'a> Request<'a> {
    /// Splits `$since/START/FILTER`. A listener's mount point may precede it.
    pub fn from_filter(raw: &'a str) -> Option<Request<'a>> {
        if let Some((start, filter)) = raw.strip_prefix(SHARED_PREFIX).and_then(|rest| rest.split_once('/')) {
            return Some(Request { start, filter: filter.into(), form: Form::Group });
        }
        let (mount, rest) = raw.split_once(SINCE_PREFIX)?;
        let (start, filter) = rest.split_once('/').unwrap_or((rest, ""));
        Some(Request { start, filter: [mount, filter].concat(), form: Form::Prefix(mount.len()) })
    }

    pub fn from_property(start: &'a str, filter: &str) -> Request<'a> {
        Request { start, filter: filter.into(), form: Form::Property }
    }
}

/// The parts of a replay's group name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replay<'a> {
    /// Earlier messages are skipped.
    pub since: Wall,
    /// The start as the client wrote it.
    start: &'a str,
}

impl<'a> Replay<'a> {
    /// The filter under which a session stores a replay.
    pub fn stored_filter(owner: SessionUid, since: Wall, request: &Request<'_>) -> String {
        let Request { start, filter, form } = request;
        let (marker, start) = match form {
            // A time's offset may contain a plus sign, which a group name must not.
            Form::Property => (FROM_PROPERTY.to_string(), start.replace('+', "p")),
            Form::Group => (format!("{AS_GROUP}{AFTER_MOUNT}"), start.to_string()),
            Form::Prefix(0) => (String::new(), start.to_string()),
            Form::Prefix(offset) => (format!("{offset}{AFTER_MOUNT}"), start.to_string()),
        };
        format!("{STORED_PREFIX}{:016x}:{}:{marker}{start}/{filter}", owner.0, since.0)
    }

    /// `None` for the name of any other group.
    pub fn of_group(name: &'a str) -> Option<Replay<'a>> {
        let mut parts = name.strip_prefix("$since:")?.splitn(3, ':');
        parts.next().filter(|owner| owner.len() == 16)?;
        Some(Replay { since: Wall(parts.next()?.parse().ok()?), start: parts.next()? })
    }

    /// The group name of the same replay without its start time. `None` for the name of any other group.
    pub fn untimed_group(name: &str) -> Option<String> {
        let Replay { since, start } = Replay::of_group(name)?;
        let owner = name.split(':').nth(1)?;
        Some(format!("$since:{owner}:{}:{start}", since.min(FIRST_RECEIVE_TIME).0))
    }

    /// The position after which it reads until it has a cursor.
    pub fn position(&self) -> Position {
        self.start.rsplit([FROM_PROPERTY, AFTER_MOUNT]).next().and_then(parse_position).unwrap_or_default()
    }
}

/// The filter that the client sent for a stored replay; `None` for any other subscription.
#[must_use]
pub fn filter_as_sent(stored: &str) -> Option<String> {
    let shared = topic::split_share(stored).ok()??;
    let start = Replay::of_group(shared.group)?.start;
    if start.starts_with(FROM_PROPERTY) {
        return Some(shared.filter.to_string());
    }
    let (offset, start) = start.split_once(AFTER_MOUNT).unwrap_or(("0", start));
    if offset == AS_GROUP {
        return Some(format!("{SHARED_PREFIX}{start}/{}", shared.filter));
    }
    let (mount, filter) =
        offset.parse().ok().and_then(|offset| shared.filter.split_at_checked(offset)).unwrap_or_default();
    Some(format!("{mount}{SINCE_PREFIX}{start}/{filter}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::position::Partition;

    /// 2026-12-01T08:00Z.
    const NOW: Wall = Wall(1_796_112_000_000);

    #[test]
    fn every_documented_form_of_a_start_is_read() {
        for (text, age_ms) in [
            ("0s", 0),
            ("2h", 7_200_000),
            ("2026-12-01T07:00Z", 3_600_000),
            ("2026-12-01T08:59:59.5+01:00", 500),
            ("1796111999000", 1000),
            ("2026-12-01T08:00:30Z", 0),
            ("99999999999999999w", NOW.0),
        ] {
            assert_eq!(Start::parse(text, NOW), Ok(Start::Time(Wall(NOW.0 - age_ms))), "{text}");
        }
        let position = Position::from_iter([Seq(7), Seq::through(Partition(2), 9)]);
        for position in [position, Position::start()] {
            assert_eq!(Start::parse(&format_position(&position), NOW), Ok(Start::After(position)));
        }
    }

    #[test]
    fn an_invalid_start_is_refused_with_its_cause() {
        for text in
            ["", "h", "2", "1796111999", "-2h", "2 h", "2y", "2026-12-01T07:00", "2026-13-01T07:00Z", "é"]
        {
            assert_eq!(Start::parse(text, NOW), Err(StartError::Malformed), "{text}");
        }
        assert_eq!(Start::parse("2026-12-02T00:00Z", NOW), Err(StartError::Future));
        for text in ["@", "@x", "@1..2"] {
            assert_eq!(Start::parse(text, NOW), Err(StartError::Position), "{text}");
        }
    }

    #[test]
    fn a_stored_replay_keeps_the_filter_that_the_client_sent() {
        let sent = |request| filter_as_sent(&Replay::stored_filter(SessionUid(1), NOW, &request));
        for raw in
            ["$since/2026-12-01T07:00Z/a/#", "site/$since/@1f/a/#", "é$since/2h/#", "$share/$since=1h/a/#"]
        {
            assert_eq!(Request::from_filter(raw).and_then(sent).as_deref(), Some(raw));
        }
        assert_eq!(sent(Request::from_property("2h", "a/#")).as_deref(), Some("a/#"));
        assert_eq!(filter_as_sent("$share/$since/a/#"), None);
    }
}
