//! The nats-server versions that mast supports.

use super::error::NatsError;

/// The oldest server whose replicated streams sync several messages at once, and whose batches are atomic.
const OLDEST: &str = "2.15.1";

/// Checks a server's version.
///
/// # Errors
/// The server is too old.
pub fn check_version(found: &str) -> Result<(), NatsError> {
    let numbers = |version: &str| {
        let plain = version.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default().to_owned();
        plain.split('.').map(|n| n.parse::<u32>().unwrap_or(0)).collect::<Vec<_>>()
    };
    if numbers(found) >= numbers(OLDEST) {
        return Ok(());
    }
    Err(NatsError::Version { found: found.to_owned(), wanted: OLDEST })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        assert!(check_version("2.15.1").is_ok() && check_version("2.16.0-beta.1").is_ok());
        assert!(check_version("2.9.20").is_err() && check_version("2.15.0").is_err());
    }
}
