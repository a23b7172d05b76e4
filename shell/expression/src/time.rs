//! Reads times and durations. Input that could mean another time is an error.

use super::Value;
use super::meter::{Outcome, arguments, failure, texts};
use cel::common::types::CelTimestamp;
use cel::common::value::CowVal;
use chrono::{DateTime, Datelike, NaiveDateTime, SecondsFormat, Utc};

pub(super) const TIMESTAMP: &str = "@timestamp";
pub(super) const LOCAL_TIME: &str = "@localTime";
/// Checks the text of a duration. The engine would ignore everything from the first unknown unit on.
pub(super) const DURATION: &str = "@duration";

/// As milliseconds, these numbers are in early 1970. As seconds, they are between 1973 and 2286.
const LIKELY_SECONDS: std::ops::Range<f64> = 1e8..1e10;
/// The forms YYYYMMDD and YYYYMMDDhhmmss.
const LIKELY_DATES: [std::ops::Range<f64>; 2] = [1970e4..2100e4, 1970e10..2100e10];

pub(super) fn rfc3339(time: &DateTime<Utc>) -> String {
    time.to_rfc3339_opts(SecondsFormat::AutoSi, true)
}

/// The time that is `count` units after the epoch, to the nearest microsecond.
fn after_epoch(count: f64, micros_per_unit: i64) -> Option<DateTime<Utc>> {
    let whole = (count as i64).checked_mul(micros_per_unit)?;
    let micros = whole.checked_add((count.fract() * micros_per_unit as f64).round() as i64)?;
    DateTime::from_timestamp_micros(micros).filter(|time| (1..=9999).contains(&time.year()))
}

impl Value {
    /// A number of any type.
    pub const fn as_number(&self) -> Option<f64> {
        match *self {
            Value::Int(number) => Some(number as f64),
            Value::Uint(number) => Some(number as f64),
            Value::Double(number) => Some(number),
            _ => None,
        }
    }

    /// Reads a timestamp, RFC 3339 text or a number of milliseconds since the epoch.
    pub fn to_time(&self) -> Result<DateTime<Utc>, &'static str> {
        match (self, self.as_number()) {
            (Value::Time(time), _) => Ok(*time),
            (Value::Text(text), _) => DateTime::parse_from_rfc3339(text).map(|time| time.to_utc()).map_err(
                |_| "the text is not an RFC 3339 time; for one without an offset, use timestamp(TEXT, ZONE)",
            ),
            (_, Some(number)) if LIKELY_SECONDS.contains(&number) => {
                Err("a number must be in milliseconds since the epoch; for seconds, use timestamp(NUMBER)")
            }
            (_, Some(number)) if LIKELY_DATES.iter().any(|dates| dates.contains(&number)) => Err(
                "a number must be in milliseconds since the epoch, but this one looks like a calendar date",
            ),
            (_, Some(millis)) => {
                after_epoch(millis, 1000).ok_or("a number must be a time in milliseconds since the epoch")
            }
            (_, None) => Err("expected a timestamp, RFC 3339 text or a number"),
        }
    }
}

/// As in standard CEL, a number is in seconds. It may have a fraction.
pub(super) fn timestamp<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [value] = arguments(args)?;
    let value = Value::from_engine(value.as_ref()).map_err(failure)?;
    let time = match value.as_number() {
        Some(seconds) => after_epoch(seconds, 1_000_000)
            .ok_or("timestamp takes seconds since the epoch, up to the year 9999"),
        None => value.to_time(),
    };
    Ok(CowVal::owned(CelTimestamp::from(time.map_err(failure)?.fixed_offset())))
}

/// `timestamp(TEXT, ZONE)`. The zone applies unless the text has an offset.
pub(super) fn local_time<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text, zone] = texts("timestamp", &args)?;
    let zone: chrono_tz::Tz = zone.parse().map_err(|_| failure(format!("unknown time zone {zone}")))?;
    let time = match text.replacen(' ', "T", 1).parse::<NaiveDateTime>() {
        Ok(local) if (1..=9999).contains(&local.year()) => local
            .and_local_timezone(zone)
            .single()
            .ok_or_else(|| failure(format!("{text} occurs twice or never in {zone}")))?
            .to_utc(),
        _ => DateTime::parse_from_rfc3339(text)
            .map_err(|_| failure(format!("{text} is not a date and time")))?
            .to_utc(),
    };
    Ok(CowVal::owned(CelTimestamp::from(time.fixed_offset())))
}

pub(super) fn duration<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text] = texts("duration", &args)?;
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let mut units = unsigned.split(|c: char| c.is_ascii_digit() || c == '.');
    let mut numbers = unsigned.split(char::is_alphabetic);
    let is_valid = unsigned.ends_with(char::is_alphabetic)
        && units.all(|unit| ["", "h", "m", "s", "ms", "us", "ns"].contains(&unit))
        && numbers.all(|number| number.is_empty() || number.parse::<f64>().is_ok());
    if !is_valid && text != "0" {
        return Err(failure(format!(
            "{text} is not a duration such as 1h30m; the units are h, m, s, ms, us and ns"
        )));
    }
    let [checked] = args;
    Ok(checked)
}
