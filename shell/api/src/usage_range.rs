//! Parses the time range of a usage report.

use mast_base::model::problem::Problem;
use mast_base::model::usage::HOUR_MS;
use mast_base::timestamp::{rfc3339, utc};
use mast_core::history;
use mast_core::time::Wall;
use std::ops::Range;
use std::time::Duration;
use time::{Date, Month};

const MAX_DAYS: u32 = 366;
const FORMS: &str =
    "use an age such as 7d, or a UTC month, day or hour, such as 2026-03, 2026-03-01 or 2026-03-01T14:00:00Z";

/// The start of a month, day or whole hour, in hours since the epoch.
fn parse_hour(text: &str) -> Option<u32> {
    fn number<T: std::str::FromStr>(text: &str, digits: usize) -> Option<T> {
        (text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().ok())?
    }
    let (date, time) = text.split_once('T').unwrap_or((text, "00"));
    let (hour, rest) = time.strip_suffix('Z').unwrap_or(time).split_at_checked(2)?;
    if !["", ":00", ":00:00", ":00:00.000"].contains(&rest) {
        return None;
    }
    let mut parts = date.splitn(3, '-');
    let (year, month) = (number(parts.next()?, 4)?, Month::try_from(number::<u8>(parts.next()?, 2)?).ok()?);
    let day = parts.next().map_or((date == text).then_some(1), |day| number(day, 2))?;
    let start = Date::from_calendar_date(year, month, day).ok()?.with_hms(number(hour, 2)?, 0, 0).ok()?;
    u32::try_from(start.as_utc().unix_timestamp() / 3600).ok()
}

/// The forms that other commands take. An age stands for the start of its hour.
fn parse_other_forms(text: &str, now_ms: u64) -> Option<u32> {
    let time = history::parse_time(text, Wall(now_ms))?;
    let is_whole_hour = time.0 > 0 && time.0 % HOUR_MS == 0;
    if is_whole_hour || history::parse_age(text).is_some() {
        u32::try_from(time.0 / HOUR_MS).ok()
    } else {
        None
    }
}

fn month_start(hour: u32) -> u32 {
    let time = utc(Duration::from_millis(u64::from(hour) * HOUR_MS));
    hour.saturating_sub(u32::from(time.day() - 1) * 24 + u32::from(time.hour()))
}

/// The selected hours. By default they end with the current hour, and start with the month of their last hour.
pub(super) fn hours(from: Option<&str>, to: Option<&str>, now_ms: u64) -> Result<Range<u32>, Problem> {
    let parse = |field: &'static str, text: &str| {
        parse_hour(text).or_else(|| parse_other_forms(text, now_ms)).ok_or_else(|| {
            Problem::invalid(format!("{field} is not a whole hour in UTC, a date or an age"), FORMS).at(field)
        })
    };
    let end = to.map_or(Ok((now_ms / HOUR_MS) as u32 + 1), |to| parse("to", to))?;
    let start = from.map_or(Ok(month_start(end.saturating_sub(1))), |from| parse("from", from))?;
    let [from, to] = [start, end].map(|hour| rfc3339(u64::from(hour) * HOUR_MS));
    if start >= end {
        let hint = "the range includes from and excludes to; March is from 2026-03 to 2026-04";
        return Err(Problem::invalid(format!("from ({from}) is not before to ({to})"), hint).at("from"));
    }
    if end - start > MAX_DAYS * 24 {
        let message = format!("the range from {from} to {to} is longer than {MAX_DAYS} days");
        return Err(Problem::invalid(message, "request several shorter ranges").at("from"));
    }
    Ok(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_range_consists_of_whole_utc_hours() {
        let range = |from, to| hours(from, to, 40 * 24 * HOUR_MS + 1).map_err(|problem| problem.message);
        assert_eq!(range(None, None), Ok(31 * 24..40 * 24 + 1));
        assert_eq!(range(None, Some("1970-02")), Ok(0..31 * 24));
        assert_eq!(range(Some("1970-01-02"), Some("1970-01-02T05:00:00Z")), Ok(24..29));
        for bad in [
            "",
            "1970",
            "1970-02-30",
            "1969-12",
            "1970-01T05",
            "1970-01-01T24",
            "1970-01-01T05:30",
            "1970-01-01T05:00+01:30",
        ] {
            assert_eq!(
                range(Some(bad), None),
                Err("from is not a whole hour in UTC, a date or an age".to_owned()),
                "{bad}"
            );
        }
        assert!(range(Some("1970-01"), Some("1970-01")).is_err_and(|what| what.contains("not before")));
        assert!(range(Some("1970-01"), Some("1972-01")).is_err_and(|what| what.contains("366 days")));
    }
}
