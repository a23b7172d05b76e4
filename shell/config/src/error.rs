//! Configuration errors. Each says where the mistake is and, where possible, how to fix it.

use mast_base::user_file::mistakes::{MAX_SHOWN, shortened};
use std::{fmt, path::PathBuf};

/// Where a value came from. In increasing precedence: default, file, environment, command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Default,
    File {
        path: PathBuf,
        line: usize,
    },
    Env(String),
    Flag(String),
    /// Sent to the API.
    Api,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Env(name) => write!(f, "env {name}"),
            Origin::Flag(name) => write!(f, "flag {name}"),
            Origin::Api => f.write_str("settings"),
        }
    }
}

/// One error. Loading reports all errors at once.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{path}: cannot read the configuration file: {reason}")]
    Unreadable { path: String, reason: String },
    #[error("{origin}: not valid TOML: {reason}")]
    Syntax { origin: Origin, reason: String },
    #[error("{origin}: unknown key `{key}`{}", suggestion(.nearest))]
    UnknownKey { origin: Origin, key: String, nearest: Option<String> },
    #[error("{origin}: `{key}` is a section, not a value")]
    NotATable { origin: Origin, key: String },
    #[error("{origin}: `{key}` is {got}; it takes {accepts}")]
    WrongValue { origin: Origin, key: String, got: String, accepts: String },
    #[error("{origin}: `{key}`: {problem}")]
    Invalid { origin: Origin, key: String, problem: String },
}

fn suggestion(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|n| format!("; did you mean `{n}`?")).unwrap_or_default()
}

/// The errors found while loading a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.0.iter().take(MAX_SHOWN).enumerate() {
            if i > 0 {
                f.write_str("\n")?;
            }
            f.write_str(&shortened(&crate::cluster_token::mask(&error.to_string())))?;
        }
        if self.0.len() > MAX_SHOWN {
            write!(f, "\nonly the first {MAX_SHOWN} errors are shown")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}
