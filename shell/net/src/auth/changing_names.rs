//! User names that differ with each login, because they hold a token or the time. Only an HTTP authenticator accepts those.

use super::http::wire::{AuthRequest, MAX_NAME_BYTES};
use super::jwt;
use mast_base::timestamp::rfc3339;
use mast_core::time::Wall;
use serde_json::Value;
use std::ops::Range;

/// How far the time in a user name may be from the broker's.
const MAX_SKEW_MS: u64 = 3_600_000;
const DAY_MS: u64 = 86_400_000;
/// Followed by the client ID, this is the user of a token that names nobody.
pub const CLIENT_USER_PREFIX: &str = "$client:";

/// The claims of a JWT that stay when it is renewed: its subject, or else all but its times and its ID.
fn holder_of(token: &str) -> Option<Value> {
    jwt::header(token.as_bytes())?;
    let mut claims = jwt::unverified_claims(token.as_bytes())?;
    claims.retain(|name, _| !["exp", "iat", "nbf", "jti"].contains(&&**name));
    Some(claims.remove("sub").unwrap_or(Value::Object(claims)))
}

/// The user of a login, unless the service names one. A name that is too long for a user is a token.
pub(super) fn default_user(client: &AuthRequest<'_>) -> Option<String> {
    let name = client.user?;
    if name.len() <= MAX_NAME_BYTES {
        return Some(name.to_owned());
    }
    Some(match holder_of(name) {
        Some(Value::String(subject)) => format!("$subject:{subject}"),
        Some(Value::Number(subject)) => format!("$subject:{subject}"),
        Some(_) | None => format!("{CLIENT_USER_PREFIX}{}", client.client_id),
    })
}

/// Whether `new` is the name `old` with a renewed token or a later time.
pub fn is_renewal(old: &str, new: &str, now: Wall) -> bool {
    holder_of(old).is_some_and(|holder| Some(holder) == holder_of(new))
        || differ_only_in_time(old, new, now)
        || differ_only_in_date(old, new, now)
}

/// Where a name has a current date with a time of day, as in `20270101123400` or `2027-01-01T12:34:00`, in any time zone.
fn date_in(name: &str, now: Wall) -> Option<Range<usize>> {
    [now.0.saturating_sub(DAY_MS), now.0, now.0 + DAY_MS].into_iter().find_map(|day| {
        let time = rfc3339(day);
        let date = time.split('T').next()?;
        let start = name.find(date).or_else(|| name.find(&date.replace('-', "")))?;
        let rest = name.as_bytes()[start..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit() || b"-:T ".contains(byte));
        let (last, _) =
            rest.enumerate().filter(|(_, byte)| byte.is_ascii_digit()).nth("YYYYMMDDhhmmss".len() - 1)?;
        Some(start..start + last + 1)
    })
}

fn differ_only_in_date(old: &str, new: &str, now: Wall) -> bool {
    let Some(date) = date_in(new, now) else { return false };
    let mut pairs = old.bytes().zip(new.bytes()).enumerate();
    old.len() == new.len()
        && old < new
        && pairs.all(|(index, (old, new))| old == new || date.contains(&index) && old.is_ascii_digit())
}

/// A Unix time in seconds or milliseconds, as milliseconds.
fn time_in(part: &[u8]) -> Option<u64> {
    let number: u64 = std::str::from_utf8(part).ok()?.parse().ok()?;
    match part.len() {
        10 => Some(number * 1000),
        13 => Some(number),
        _ => None,
    }
}

/// Whether two names are equal, except that `new` has the current time where `old` has an earlier one.
fn differ_only_in_time(old: &str, new: &str, now: Wall) -> bool {
    fn parts(name: &str) -> impl Iterator<Item = &[u8]> {
        name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
    }
    let is_renewed = |old, new| {
        time_in(old)
            .zip(time_in(new))
            .is_some_and(|(old, new)| old < new && new.abs_diff(now.0) <= MAX_SKEW_MS)
    };
    old.len() == new.len() && parts(old).zip(parts(new)).all(|(old, new)| old == new || is_renewed(old, new))
}
