//! `mast authenticator`: lists and configures authenticators and their chains.

use super::args::Access;
use super::given;
use super::http::escape;
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::authenticators::{NewAuthenticator, NewChain};
use mast_api::wire::Page;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub struct AuthenticatorArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: AuthenticatorCommand,
}

#[derive(Debug, Subcommand)]
enum AuthenticatorCommand {
    /// List authenticators and the listeners that use them.
    List,
    /// Show an authenticator with its settings.
    Show {
        /// Authenticator name.
        name: String,
    },
    /// Configure `jwt` or `http`, unless the configuration file already does.
    #[command(visible_alias = "create")]
    Set {
        /// Authenticator name.
        name: String,
        /// Settings, as KEY=VALUE with the keys of [jwt] and [http_auth]. The others stay as they are.
        #[arg(required_unless_present = "unset", value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// Restore a key's default; may be repeated.
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
        /// Restore the defaults of all other keys.
        #[arg(long, conflicts_with = "unset")]
        replace: bool,
    },
    /// Re-enable an authenticator.
    #[command(visible_alias = "enable")]
    On {
        /// Authenticator name.
        name: String,
    },
    /// Disable an authenticator without removing its settings.
    #[command(visible_alias = "disable")]
    Off {
        /// Authenticator name.
        name: String,
    },
    /// Remove an authenticator's settings.
    #[command(visible_alias = "delete")]
    Remove {
        /// Authenticator name.
        name: String,
    },
    /// Set a listener's authenticators, in order; if none is given, it uses all that are available.
    Chain {
        /// Listener name.
        listener: String,
        /// Authenticator names, in evaluation order.
        authenticators: Vec<String>,
    },
}

pub fn run(args: AuthenticatorArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let base = "/api/v1/authenticators";
    let at = |name: &str| format!("{base}/{}", escape(name));
    let turn = |name: &str, on: bool| {
        job.change(
            "PUT",
            &at(name),
            &given(&NewAuthenticator { enabled: Some(on), on: None, settings: None }),
            format!(
                "the authenticator {name} is {}",
                if on { "on" } else { "off; its clients are disconnected" }
            ),
        )
    };
    match args.command {
        AuthenticatorCommand::List => job.items(base, &["name", "on", "owner", "listeners"]),
        AuthenticatorCommand::Set { name, settings, unset, replace } => {
            let mut values = BTreeMap::from_iter(unset.into_iter().map(|key| (key, Value::Null)));
            for text in &settings {
                let (key, value) =
                    text.split_once('=').ok_or_else(|| Failure::usage(format!("{text}: write KEY=VALUE")))?;
                values.insert(key.to_owned(), json!(value));
            }
            job.change(
                if replace { "PUT" } else { "PATCH" },
                &at(&name),
                &given(&NewAuthenticator { enabled: None, on: None, settings: Some(values) }),
                format!("set the authenticator {name}; clients that it no longer accepts are disconnected"),
            )
        }
        AuthenticatorCommand::Show { name } => {
            job.show(&super::pick(job.client.read::<Page<Value>>(base)?.items, "name", &name)?)
        }
        AuthenticatorCommand::On { name } => turn(&name, true),
        AuthenticatorCommand::Off { name } => turn(&name, false),
        AuthenticatorCommand::Remove { name } => {
            job.remove(&at(&name), format!("removed the authenticator {name}; its clients are disconnected"))
        }
        AuthenticatorCommand::Chain { listener, authenticators } => {
            let path = format!("/api/v1/listeners/{}/authenticators", escape(&listener));
            job.change(
                "PUT",
                &path,
                &NewChain { authenticators },
                format!("set the authenticators of the listener {listener} for new logins"),
            )
        }
    }
}
