//! Forwards nats-server's log to mast's. Repeated lines are rate-limited, and known problems get a hint in terms of
//! mast's configuration.

use crate::credentials::Credentials;
use crate::mismatch::{self, Tls};
use mast_base::clock::Clock;
use mast_config::Cluster;
use mast_nats::leaf::{Distrust, Mismatch};
use mast_obs::log::RateLimited;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Warnings that are normal at every start with mast's configuration.
const EXPECTED: [&str; 4] = [
    "TTL state is outdated",
    "Plaintext passwords detected",
    "Waiting for routing to be established",
    // A core node without a leader probes the route ports.
    "TLS route handshake error: EOF",
];

/// The errors after which the server stops a replica, or all of JetStream, until it is restarted.
const WRITE_FAILURES: [&str; 3] = ["will be DISABLED", "ritical write error", "disabling JetStream"];

/// During a rotation, peers refuse one of a core node's two passwords. That is reported only after this long without a healthy
/// cluster.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings that decide what a refused connection means.
#[derive(Clone, Copy, Default)]
struct Security {
    tls: Tls,
    is_rotating: bool,
}

/// The log of one server.
pub struct ServerLog {
    security: Security,
    /// When a route was first refused since the cluster was last healthy.
    refused_since: Mutex<Option<Duration>>,
    limit: RateLimited<String>,
    clock: Clock,
    hint: Mutex<Option<String>>,
    last: Mutex<String>,
    has_write_failure: AtomicBool,
    has_read_failure: AtomicBool,
}

impl Default for ServerLog {
    fn default() -> ServerLog {
        let limit = RateLimited::new(Duration::from_secs(60), 256);
        ServerLog {
            security: Security::default(),
            refused_since: Mutex::default(),
            limit,
            clock: Clock::new(),
            hint: Mutex::default(),
            last: Mutex::default(),
            has_write_failure: AtomicBool::new(false),
            has_read_failure: AtomicBool::new(false),
        }
    }
}

/// Splits a line such as `[123] [ERR] text` into level and text.
fn split(line: &str) -> (&str, &str) {
    let rest = line.split_once("] [").map(|(_, rest)| rest);
    rest.and_then(|rest| rest.split_once(']'))
        .map_or(("ERR", line), |(level, text)| (level, text.trim_start()))
}

/// Whether a peer has refused the password with which this server dialled it.
fn is_refused_route(text: &str) -> bool {
    text.contains(" - rid:") && text.contains("Authorization Violation")
}

fn tls_mismatch(text: &str, tls: Tls) -> Option<Mismatch> {
    let rejected = text.split_once("failed to verify certificate: x509: ").map(|(_, cause)| cause);
    let rejected_by_peer = text.split_once("remote error: tls: ").map(|(_, cause)| cause);
    let rejected_by_peer = rejected_by_peer.filter(|cause| cause.contains("certificate"));
    // The server takes a TLS handshake for a login without a user.
    let is_unexpected_handshake = text.ends_with("authentication error") && !text.contains(" - cid:");
    Some(match (tls, rejected, rejected_by_peer) {
        (Tls::Off, ..) if is_unexpected_handshake || rejected.is_some() => Mismatch::UnexpectedTls,
        (Tls::Files | Tls::Token, ..) if text.contains("does not look like a TLS handshake") => {
            Mismatch::MissingTls
        }
        (_, Some(cause), _) => {
            let distrust = if cause.contains("unknown authority") {
                Distrust::UnknownAuthority
            } else if cause.contains("not yet valid") {
                Distrust::NotYetValid
            } else {
                Distrust::Other
            };
            Mismatch::TheirCertificate(distrust, cause.to_owned())
        }
        (_, None, cause) => Mismatch::OwnCertificate(cause?.to_owned()),
    })
}

/// A hint for the operator, if the line reports a known problem.
fn hint(text: &str, security: Security) -> Option<String> {
    // Omit the peer's port, which differs for each incoming connection.
    let peer = text.split_once(" - ").and_then(|(peer, _)| peer.rsplit_once(':'));
    let peer = peer.map_or_else(|| "another member".to_owned(), |(ip, _)| format!("a member at {ip}"));
    if text.contains("cluster name") && text.contains("does not match") {
        return Some(format!(
            "{peer} has a different cluster name: cluster.name must be the same on all members"
        ));
    }
    if let Some(found) = tls_mismatch(text, security.tls) {
        return Some(mismatch::hint(&found, &peer, security.tls));
    }
    if is_refused_route(text) && security.is_rotating {
        return Some(format!(
            "{peer} refuses a secret of this node: if it does not connect, check that both are at most one step of the \
             rotation apart"
        ));
    }
    if text.contains("Authorization Violation") || text.contains("authentication error - ") {
        return Some(mismatch::hint(&Mismatch::Secret, &peer, security.tls));
    }
    if let Some((_, cause)) = text.split_once("invalid domain name: ") {
        return Some(format!(
            "cluster.name: {cause} in this version of nats-server; choose another name, or keep the previous version if \
             the cluster has data"
        ));
    }
    if text.contains("uplicate") && text.contains(" name") {
        return Some(format!("{peer} has a duplicate name: give each its own node.name"));
    }
    text.contains("address already in use")
        .then(|| format!("{text}; stop the process that uses the port, or change the port in [cluster]"))
}

impl ServerLog {
    pub(crate) fn of(cluster: &Cluster, credentials: &Credentials) -> ServerLog {
        let tls = Tls::of(cluster, credentials);
        ServerLog {
            security: Security { tls, is_rotating: credentials.is_rotating() },
            ..ServerLog::default()
        }
    }

    /// Whether the line reports a refused password that a rotation explains.
    fn is_part_of_rotation(&self, text: &str, now: Duration) -> bool {
        // This node cannot know whether the peer is rotating. Core nodes dial each other, so if the secrets do differ, its own
        // password is refused too.
        if text.contains(" - rid:") && text.contains("authentication error - ") {
            return true;
        }
        if !self.security.is_rotating || !is_refused_route(text) {
            return false;
        }
        let since = *self.refused_since.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(now);
        now.saturating_sub(since) < REFUSAL_TIMEOUT
    }

    /// Logs one line of the server's output.
    pub fn tell(&self, line: &str) {
        let (level, text) = split(line.trim_end());
        let now = Duration::from_micros(self.clock.mono().0);
        if matches!(level, "INF" | "DBG" | "TRC")
            || EXPECTED.iter().any(|known| text.contains(known))
            || self.is_part_of_rotation(text, now)
        {
            mast_base::debug!("nats-server: {text}");
            return;
        }
        text.clone_into(&mut self.last.lock().unwrap_or_else(PoisonError::into_inner));
        if level == "ERR" && WRITE_FAILURES.iter().any(|words| text.contains(words)) {
            self.has_write_failure.store(true, Ordering::Relaxed);
        } else if text.starts_with("Filestore [") {
            self.has_read_failure.store(true, Ordering::Relaxed);
        }
        let hint = hint(text, self.security);
        // Ignore digits, so that lines that differ only in a port, connection id or attempt count share a rate limit.
        let cause = hint.as_deref().unwrap_or(text).chars().filter(|c| !c.is_ascii_digit()).collect();
        let permitted = self.limit.permit(cause, now).is_some();
        match hint {
            Some(hint) => {
                if permitted {
                    mast_base::error!(said = text, "{hint}");
                }
                // Keep the first hint. Later ones are usually consequences, and would keep replacing each other.
                self.hint.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(hint);
            }
            None if permitted && level == "FTL" => mast_base::error!("nats-server: {text}"),
            None if permitted => mast_base::warn!("nats-server: {text}"),
            None => {}
        }
    }

    /// The first hint since the last call of [`ServerLog::forget`].
    pub fn hint(&self) -> Option<String> {
        self.hint.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Clears the hint. Called when the cluster is healthy.
    pub fn forget(&self) {
        *self.refused_since.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.hint.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(crate) fn has_write_failure(&self) -> bool {
        self.has_write_failure.load(Ordering::Relaxed)
    }

    pub(crate) fn take_read_failure(&self) -> bool {
        self.has_read_failure.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn forget_failures(&self) {
        self.has_write_failure.store(false, Ordering::Relaxed);
        self.take_read_failure();
    }

    /// The most recent warning or error.
    pub fn last(&self) -> String {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_server_errors_get_a_hint_that_names_the_configuration_key() {
        let security = Security { tls: Tls::Files, is_rotating: false };
        let hint_for = |line: &str| hint(split(line).1, security);
        let name = "[1] [ERR] 10.0.0.1:6222 - rid:14 - Rejecting connection, cluster name \"b\" does not match \"a\"";
        assert!(hint_for(name).is_some_and(|h| h.contains("at 10.0.0.1 has") && h.contains("cluster.name")));
        let secret = "[1] [ERR] 10.0.0.1:6222 - rid:12 - Route Error 'Authorization Violation'";
        assert!(hint_for(secret).is_some_and(|h| h.contains("cluster.secret")));
        assert_eq!(hint_for("[1] [WRN] JetStream has not established contact with a meta leader"), None);
        let handshake = |error: &str| {
            hint(&format!("10.0.0.1:6222 - rid:16 - TLS route handshake error: {error}"), security)
        };
        assert!(handshake("remote error: tls: bad certificate").is_some_and(|h| h.contains("tls_cert here")));
        assert_eq!(handshake("EOF"), None, "the monitor's probe of a port");
        assert_eq!(split("mast: no such file"), ("ERR", "mast: no such file"));
    }
}
