//! The result of a run: one line of JSON.

use std::{fmt, io};

use crate::histogram::Histogram;

/// The reason why a run ended early. It becomes the report's `error` field.
#[derive(Debug)]
pub enum Failure {
    Epoll(io::Error),
    Ca { path: String, cause: io::Error },
    Connect { clients: &'static str, cause: Option<io::Error> },
    SubackTimeout,
    SubscriptionRefused,
    SubscribeLimit,
    RestartCommand(io::Error),
    RestartTimeout,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Epoll(cause) => write!(f, "cannot create an epoll instance: {cause}"),
            Self::Ca { path, cause } => write!(f, "cannot load --ca {path}: {cause}"),
            Self::Connect { clients, cause: None } => write!(f, "{clients} could not connect"),
            Self::Connect { clients, cause: Some(cause) } => {
                write!(f, "{clients} could not connect: {cause}")
            }
            Self::SubackTimeout => f.write_str("timed out waiting for SUBACK"),
            Self::SubscriptionRefused => f.write_str("subscription refused"),
            Self::SubscribeLimit => f.write_str("subscribing took longer than --sub-limit"),
            Self::RestartCommand(cause) => write!(f, "cannot run --restart-cmd: {cause}"),
            Self::RestartTimeout => f.write_str("broker did not come back within 60 s"),
        }
    }
}

/// A flat JSON object whose fields stay in insertion order.
#[derive(Default)]
pub struct Report {
    fields: Vec<String>,
}

impl Report {
    /// Adds an integer or a boolean.
    pub(crate) fn value(&mut self, name: &str, value: impl fmt::Display) {
        self.fields.push(format!("\"{name}\":{value}"));
    }

    pub fn text(&mut self, name: &str, text: &str) {
        let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ");
        self.value(name, format_args!("\"{escaped}\""));
    }

    /// Adds `null` after a division by zero.
    pub(crate) fn decimal(&mut self, name: &str, number: f64) {
        if number.is_finite() {
            self.value(name, format_args!("{number:.6}"));
        } else {
            self.value(name, "null");
        }
    }

    pub(crate) fn latencies(&mut self, nanoseconds: &Histogram) {
        for (name, fraction) in [("p50_us", 0.5), ("p99_us", 0.99), ("p999_us", 0.999)] {
            self.decimal(name, nanoseconds.quantile(fraction) as f64 / 1e3);
        }
        self.decimal("max_us", nanoseconds.max() as f64 / 1e3);
        self.decimal("mean_us", nanoseconds.mean() / 1e3);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", self.fields.join(","))
    }
}
