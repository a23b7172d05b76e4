//! What nats-server says, passed on to mast's log. What it says again and again is held back, and what an operator can
//! put right is said in the words of mast's configuration.

use crate::driver::clock::Clock;
use crate::obs::log::RateLimited;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// What is said of itself at every start, and is as mast wants it.
const EXPECTED: [&str; 2] = ["Plaintext passwords detected", "Waiting for routing to be established"];

/// The log of one server.
pub struct Lines {
    limit: RateLimited<String>,
    clock: Clock,
    hint: Mutex<Option<String>>,
    last: Mutex<String>,
}

impl Default for Lines {
    fn default() -> Lines {
        let limit = RateLimited::new(Duration::from_secs(60), 256);
        Lines { limit, clock: Clock::new(), hint: Mutex::default(), last: Mutex::default() }
    }
}

/// Level and text of a line such as `[123] [ERR] text`.
fn split(line: &str) -> (&str, &str) {
    let rest = line.split_once("] [").map(|(_, rest)| rest);
    rest.and_then(|rest| rest.split_once(']'))
        .map_or(("ERR", line), |(level, text)| (level, text.trim_start()))
}

/// What an operator can do about it; `None` if nothing is known.
fn hint(text: &str) -> Option<String> {
    // Without the port: that of one who connected is another each time.
    let peer = text.split_once(" - ").and_then(|(peer, _)| peer.rsplit_once(':'));
    let peer = peer.map_or_else(|| "another member".to_owned(), |(ip, _)| format!("a member at {ip}"));
    if text.contains("cluster name") && text.contains("does not match") {
        return Some(format!(
            "{peer} has a different cluster name: cluster.name must be the same on all members"
        ));
    }
    if text.contains("Authorization Violation") || text.contains("authentication error") {
        return Some(format!(
            "{peer} has a different secret: cluster.secret must be the same on all members"
        ));
    }
    if text.contains("uplicate") && text.contains(" name") {
        return Some(format!("{peer} has a duplicate name: give each its own node.name"));
    }
    text.contains("address already in use")
        .then(|| format!("{text}; stop the process that uses the port, or change the port in [cluster]"))
}

impl Lines {
    /// Takes a line.
    pub fn tell(&self, line: &str) {
        let (level, text) = split(line.trim_end());
        if matches!(level, "INF" | "DBG" | "TRC") || EXPECTED.iter().any(|known| text.starts_with(known)) {
            tracing::debug!("nats-server: {text}");
            return;
        }
        text.clone_into(&mut self.last.lock().unwrap_or_else(PoisonError::into_inner));
        let hint = hint(text);
        // Numbers of ports, connections and tries make no other cause.
        let cause = hint.as_deref().unwrap_or(text).chars().filter(|c| !c.is_ascii_digit()).collect();
        let now = Duration::from_micros(self.clock.mono().0);
        let permitted = self.limit.permit(cause, now).is_some();
        match hint {
            Some(hint) => {
                if permitted {
                    tracing::error!(said = text, "{hint}");
                }
                // The first one stays: what follows from it would only take turns.
                self.hint.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(hint);
            }
            None if permitted && level == "FTL" => tracing::error!("nats-server: {text}"),
            None if permitted => tracing::warn!("nats-server: {text}"),
            None => {}
        }
    }

    /// What an operator can put right.
    pub fn hint(&self) -> Option<String> {
        self.hint.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// All is well: what was said before is of no interest.
    pub fn forget(&self) {
        *self.hint.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The latest complaint.
    pub fn last(&self) -> String {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complaints_are_said_in_the_words_of_the_configuration() {
        let said = |line: &str| hint(split(line).1);
        let name = "[1] [ERR] 10.0.0.1:6222 - rid:14 - Rejecting connection, cluster name \"b\" does not match \"a\"";
        assert!(said(name).is_some_and(|h| h.contains("at 10.0.0.1 has") && h.contains("cluster.name")));
        let secret = "[1] [ERR] 10.0.0.1:6222 - rid:12 - Route Error 'Authorization Violation'";
        assert!(said(secret).is_some_and(|h| h.contains("cluster.secret")));
        assert_eq!(said("[1] [WRN] JetStream has not established contact with a meta leader"), None);
        assert_eq!(split("mast: no such file"), ("ERR", "mast: no such file"));
    }
}
