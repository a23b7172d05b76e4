//! `mast identity` and `mast host`: a tenant's own client CA, token issuer, database, HTTP authenticator and host name.

use super::args::{Access, TenantArg};
use super::http::escape;
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::hosts::Approval;
use mast_base::user_file;
use mast_base::user_file::pki::Pem;
use serde_json::{Map, Value, json};

/// Keys whose items may contain commas, so each item is a separate argument or line.
const LISTS: [&str; 2] = ["headers", "body"];
/// Keys whose files may be in DER.
const PEM: [&str; 5] = ["ca", "crl", "cert", "key", "public_key"];

#[derive(Debug, Args)]
pub struct IdentityArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    #[command(subcommand)]
    command: IdentityCommand,
}

#[derive(Debug, Args)]
struct Named {
    /// The authorization service, client CA, host name, HTTP authenticator, token issuer or database of users.
    #[arg(value_parser = ["authorization", "ca", "host", "http", "jwt", "postgres"])]
    name: String,
}

#[derive(Debug, Subcommand)]
enum IdentityCommand {
    /// List the parts that are set.
    List,
    /// Show a part's settings, without secrets.
    Show(Named),
    /// Create a part or change some of its settings, such as: set ca ca=@ca.pem crl=@crl.pem
    #[command(visible_alias = "create")]
    Set {
        #[command(flatten)]
        part: Named,
        /// KEY=@FILE reads the value from a file, KEY=@@TEXT is a value that starts with @, and KEY= removes the key.
        /// Repeat `headers` and `body` for a list. `rules` is a JSON array.
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// Take a part from its tenant, who then sees only its state. Needs a global token.
    Lock(Named),
    /// Let the tenant read and change a part, and so use its secrets and destination. Needs a global token.
    Unlock(Named),
    /// Delete a part. Connections that it authenticated stay open.
    Delete(Named),
}

#[derive(Debug, Args)]
pub struct HostArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: HostCommand,
}

#[derive(Debug, Subcommand)]
enum HostCommand {
    /// List the host names that tenants claim.
    List,
    /// Show a host name.
    Show {
        /// Host name.
        name: String,
    },
    /// Serve a host name for a tenant. This deletes another tenant's unapproved claim.
    Approve {
        /// Host name.
        name: String,
        /// The tenant that may use it.
        #[arg(short, long)]
        tenant: String,
    },
    /// Reject a claim, or stop serving a host name. Its certificate and key are deleted.
    Delete {
        /// Host name.
        name: String,
    },
}

fn read(key: &str, path: &str) -> Result<String, Failure> {
    let text = if PEM.contains(&key) {
        Pem::read(path).map(|pem| pem.as_str().to_owned()).map_err(|error| error.to_string())
    } else {
        let text = user_file::read_text(path).map_err(|error| error.to_string());
        text.map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
    };
    // An empty value would remove the key, and with a CRL, its revocations.
    text.and_then(|text| if text.trim().is_empty() { Err("the file is empty".to_owned()) } else { Ok(text) })
        .map_err(|error| Failure::new(format!("{path}: {error}")))
}

fn body(arguments: &[String]) -> Result<Value, Failure> {
    let mut settings = Map::new();
    for argument in arguments {
        let (key, text) =
            argument.split_once('=').ok_or_else(|| Failure::usage("write each setting as KEY=VALUE"))?;
        let text = match text.strip_prefix('@') {
            Some(path) if !path.starts_with('@') => read(key, path)?,
            rest => rest.unwrap_or(text).to_owned(),
        };
        if key == "secret"
            && let Err(problem) = super::check_blanks(&text)
        {
            eprintln!("mast: warning: {problem}, which is part of the key");
        }
        let items = text.lines().map(|item| json!(item.trim()));
        match settings.entry(key).or_insert(Value::Null) {
            value if text.is_empty() => *value = Value::Null,
            value if key == "rules" => {
                *value =
                    serde_json::from_str(&text).map_err(|error| Failure::usage(format!("rules: {error}")))?;
            }
            Value::Array(earlier) => earlier.extend(items),
            value if LISTS.contains(&key) => *value = items.collect(),
            Value::String(_) => return Err(Failure::usage(format!("{key} is given twice"))),
            value => *value = json!(text),
        }
    }
    Ok(json!({ "settings": settings }))
}

pub fn identity(args: IdentityArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let base = format!("{}/identity", args.scope.base(&job)?);
    let at = |Named { name }| format!("{base}/{name}");
    match args.command {
        IdentityCommand::List => job.list(&base, &["name", "state", "expires", "warnings"], u64::MAX),
        IdentityCommand::Show(part) => job.get(&at(part)),
        IdentityCommand::Set { part, settings } => {
            let mut view = job.client.send("PATCH", &at(part), &body(&settings)?)?;
            // Certificates would bury the state and the warnings.
            if let Some(fields) = view.as_object_mut().filter(|_| !job.json) {
                fields.remove("settings");
            }
            job.report(format!(
                "saved the {} settings, which are {}",
                super::show::cell(&view["name"]),
                super::show::cell(&view["state"])
            ));
            job.show_change(&view)
        }
        IdentityCommand::Lock(part) => {
            job.change("POST", &format!("{}/lock", at(part)), &(), "locked these identity settings")
        }
        IdentityCommand::Unlock(part) => {
            job.change("POST", &format!("{}/unlock", at(part)), &(), "unlocked these identity settings")
        }
        IdentityCommand::Delete(part) => job.remove(
            &at(part),
            "deleted these identity settings; clients that logged in with them are disconnected",
        ),
    }
}

pub fn host(args: HostArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let at = |name: &str| format!("/api/v1/hosts/{}", escape(name));
    match args.command {
        HostCommand::List => job.list("/api/v1/hosts", &["name", "tenant", "approved"], u64::MAX),
        HostCommand::Show { name } => job.show(&job.find("/api/v1/hosts", "name", &name)?),
        HostCommand::Approve { name, tenant } => job.change(
            "POST",
            &format!("{}/approve", at(&name)),
            &Approval { tenant },
            format!("approved the host name {name} for new connections"),
        ),
        HostCommand::Delete { name } => job.remove(&at(&name), format!("deleted the host name {name}")),
    }
}
