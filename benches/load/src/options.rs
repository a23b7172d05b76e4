//! The command line of `mqload`. README.md describes each option.

use std::collections::HashMap;
use std::fmt;
use std::net::Ipv4Addr;

const SCENARIOS: &[&str] = &["fanin", "fanout", "p2p", "shared", "manysubs", "conn", "retained", "offline"];
const MAX_COUNT: u64 = u32::MAX as u64;

/// The values that an option accepts.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Integer(u64, u64),
    Decimal,
    OneOf(&'static [&'static str]),
    Loopback,
    Pids,
    Text,
}

impl Kind {
    fn of(option: &str) -> Option<Self> {
        Some(match option {
            "host" => Self::Loopback,
            "pid" => Self::Pids,
            "port" | "sub-port" | "inflight" => Self::Integer(1, 65_535),
            "receive-max" => Self::Integer(0, 65_535),
            "proto" => Self::Integer(4, 5),
            "qos" | "sub-qos" => Self::Integer(0, 2),
            "tls" | "ws" | "sub" | "clean" => Self::Integer(0, 1),
            "sources" => Self::Integer(0, 254),
            "wild-pct" => Self::Integer(0, 100),
            "size" => Self::Integer(0, 250_000_000),
            // Topics have seven digits for the filter's number.
            "filters" => Self::Integer(1, 10_000_000),
            "pubs" | "subs" | "pairs" | "batch" | "conns" | "parallel" | "count" | "sessions" | "msgs"
            | "users" => Self::Integer(1, MAX_COUNT),
            "window" | "sub-expiry" | "kill-after" => Self::Integer(0, MAX_COUNT),
            "rate" | "warmup" | "secs" | "sub-limit" | "limit" | "hold" | "after" | "settle"
            | "kill-delay" | "fill-limit" | "drain-limit" | "quiet" => Self::Decimal,
            "filter" => Self::OneOf(&["exact", "wild"]),
            "restart" => Self::OneOf(&["no", "kill", "term"]),
            "label" | "prefix" | "user" | "pass" | "restart-cmd" | "ca" | "ws-path" => Self::Text,
            _ => return None,
        })
    }

    fn accepts(self, value: &str) -> bool {
        match self {
            Self::Integer(min, max) => value.parse().is_ok_and(|number| (min..=max).contains(&number)),
            Self::Decimal => value.parse().is_ok_and(|number: f64| (0.0..=1e9).contains(&number)),
            Self::OneOf(words) => words.contains(&value),
            Self::Loopback => value.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback()),
            Self::Pids => value.split(',').all(|pid| pid.trim().parse().is_ok_and(|pid: i32| pid > 0)),
            Self::Text => true,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(min, max) => write!(f, "a whole number from {min} to {max}"),
            Self::Decimal => f.write_str("a number from 0 to 1e9"),
            Self::OneOf(words) => write!(f, "one of {}", words.join(", ")),
            Self::Loopback => {
                f.write_str("an IPv4 loopback address such as 127.0.0.1; mqload loads no other host")
            }
            Self::Pids => f.write_str("process ids separated by commas"),
            Self::Text => f.write_str("text"),
        }
    }
}

#[derive(Debug)]
pub enum UsageError {
    Scenario,
    UnknownOption(String),
    MissingValue(String),
    InvalidValue { option: String, value: String, expected: Kind },
    Requires { option: &'static str, required: &'static str },
}

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scenario => write!(f, "usage: mqload {} [--option value]...", SCENARIOS.join("|")),
            Self::UnknownOption(option) => write!(f, "unknown option `{option}`; see benches/load/README.md"),
            Self::MissingValue(option) => write!(f, "{option} needs a value"),
            Self::InvalidValue { option, value, expected } => {
                write!(f, "invalid value `{value}` for {option}: expected {expected}")
            }
            Self::Requires { option, required } => write!(f, "--{option} needs --{required}"),
        }
    }
}

/// A validated command line. Callers supply the defaults, because they differ between scenarios.
#[derive(Debug)]
pub struct Options {
    scenario: String,
    values: HashMap<String, String>,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, UsageError> {
        let scenario = arguments.next().filter(|name| SCENARIOS.contains(&name.as_str()));
        let mut options = Self { scenario: scenario.ok_or(UsageError::Scenario)?, values: HashMap::new() };
        while let Some(option) = arguments.next() {
            let name = option.strip_prefix("--").unwrap_or_default().to_owned();
            let Some(expected) = Kind::of(&name) else { return Err(UsageError::UnknownOption(option)) };
            let Some(value) = arguments.next() else { return Err(UsageError::MissingValue(option)) };
            if !expected.accepts(&value) {
                return Err(UsageError::InvalidValue { option, value, expected });
            }
            options.values.insert(name, value);
        }
        let restarts = options.restart() != "no";
        for (option, is_set, required) in [
            ("tls", options.flag("tls"), "ca"),
            ("users", options.text("users").is_some(), "user"),
            ("restart", restarts, "pid"),
            ("restart", restarts, "restart-cmd"),
        ] {
            if is_set && options.text(required).is_none() {
                return Err(UsageError::Requires { option, required });
            }
        }
        Ok(options)
    }

    pub(crate) fn scenario(&self) -> &str {
        &self.scenario
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(Kind::of(name).is_some(), "--{name} is not declared");
        self.values.get(name).map(String::as_str)
    }

    pub(crate) fn get<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.text(name).and_then(|value| value.parse().ok()).unwrap_or(default)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name, 0) == 1
    }

    /// An option that is given in seconds.
    pub(crate) fn duration_ns(&self, name: &str, default_s: f64) -> u64 {
        (self.get(name, default_s) * 1e9) as u64
    }

    pub(crate) fn pids(&self) -> Vec<i32> {
        self.text("pid").unwrap_or_default().split(',').filter_map(|pid| pid.trim().parse().ok()).collect()
    }

    pub(crate) fn restart(&self) -> &str {
        self.text("restart").unwrap_or("no")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_command_lines_are_explained() {
        for (line, message) in [
            ("p2p --pears 5", "unknown option `--pears`"),
            ("p2p --host 192.0.2.1", "expected an IPv4 loopback address"),
            ("p2p --qos 3", "from 0 to 2"),
            ("offline --pid -1", "expected process ids"),
            ("conn --tls 1", "--tls needs --ca"),
        ] {
            let error = Options::parse(line.split(' ').map(String::from)).unwrap_err().to_string();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
