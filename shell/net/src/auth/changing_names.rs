//! User names that differ with each login, because they hold a token or the time. Only an HTTP authenticator accepts those.

use super::http::wire::{AuthRequest, MAX_NAME_BYTES};
use super::jwt;
use mast_core::time::Wall;

/// How far the time in a user name may be from the broker's.
const MAX_SKEW_MS: u64 = 3_600_000;

pub fn is_token(name: &str) -> bool {
    name.len() > MAX_NAME_BYTES || jwt::header(name.as_bytes()).is_some()
}

/// The user of a login, unless the service names one. A token is replaced, because it changes and is a secret.
pub(super) fn default_user(client: &AuthRequest<'_>) -> Option<String> {
    let name = client.user?;
    if !is_token(name) {
        return Some(name.to_owned());
    }
    let claims = jwt::unverified_claims(name.as_bytes()).unwrap_or_default();
    Some(match claims.get("sub").and_then(|subject| subject.as_str()) {
        Some(subject) => format!("$subject:{subject}"),
        None => format!("$client:{}", client.client_id),
    })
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
pub fn differ_only_in_time(old: &str, new: &str, now: Wall) -> bool {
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
