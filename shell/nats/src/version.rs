//! The nats-server versions that mast supports.

use super::error::NatsError;

/// The oldest server whose replicated streams sync several messages at once, and whose batches are atomic.
const OLDEST: &str = "2.15.1";
/// The oldest server without a known fault that affects mast.
const RECOMMENDED: &str = "2.15.4";

fn numbers(version: &str) -> Vec<u32> {
    let plain = version.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
    plain.split('.').map(|number| number.parse().unwrap_or(0)).collect()
}

/// A warning about a supported server that has known faults.
pub fn known_faults(found: &str) -> Option<String> {
    let found = found.trim_start_matches('v');
    (numbers(found) < numbers(RECOMMENDED)).then(|| {
        format!(
            "nats-server {found} can bring purged messages back after a crash, and can stop reconnecting an edge to the core \
             nodes; upgrade it to {RECOMMENDED} or newer"
        )
    })
}

/// Checks a server's version.
///
/// # Errors
/// The server is too old.
pub fn check_version(found: &str) -> Result<(), NatsError> {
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
