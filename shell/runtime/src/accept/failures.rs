//! Counts the connections that ended before CONNACK, by cause.

use mast_obs::Metrics;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What ended a connection before CONNACK.
#[derive(Clone, Copy, Debug)]
pub enum Failure {
    /// A handshake (PROXY, TLS, WebSocket, CONNECT) took too long.
    Timeout,
    /// The PROXY header, TLS handshake, certificate or WebSocket request was refused.
    Refused,
    /// The first packet violated the protocol.
    Violation,
    /// The peer closed the connection.
    Left,
    /// The socket failed.
    Error,
}

const LABELS: [(Failure, &str); 5] = [
    (Failure::Timeout, "timeout"),
    (Failure::Refused, "refused"),
    (Failure::Violation, "violation"),
    (Failure::Left, "left"),
    (Failure::Error, "error"),
];

/// One counter for each cause.
#[derive(Debug, Default)]
pub struct Failures([AtomicU64; LABELS.len()]);

impl Failures {
    /// Counts a failed handshake.
    pub fn count(&self, failure: Failure) {
        self.0[failure as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Registers the counters as metrics.
    pub fn register(self: &Arc<Self>, metrics: &Metrics) {
        let failures = Arc::clone(self);
        metrics.register(move |out| {
            for (failure, word) in LABELS {
                let help = "Connections that ended before CONNACK.";
                let n = failures.0[failure as usize].load(Ordering::Relaxed);
                out.counter("mast_handshakes_failed_total", help, &[("reason", word)], n);
            }
        });
    }
}
