//! `mast operator` and `mast branding`: the console's accounts and appearance.

use super::{Access, escape, named_tenant, parse, read_password};
use crate::cli::{Failure, print};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use mast_api::console_logins::EndedLogins;
use mast_api::operators::{NewOperator, OperatorChange};
use mast_base::model::operators::Role;
use serde_json::{Map, json};
use std::path::PathBuf;

const LOGINS: &str = "/api/v1/console-logins";

#[derive(Debug, Args)]
pub struct OperatorArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Debug, Subcommand)]
enum OperatorCommand {
    /// List the accounts.
    List {
        /// Show only this tenant's.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Show an account.
    Show(Account),
    /// Create an account. The password is read from standard input.
    Create {
        /// The login name. A tenant's account logs in as TENANT:NAME.
        name: String,
        /// What the account may do.
        #[arg(long)]
        role: Role,
        /// Limit it to this tenant.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Change an account's role or password.
    Set {
        #[command(flatten)]
        account: Account,
        /// The new role.
        #[arg(long, required_unless_present = "password")]
        role: Option<Role>,
        /// Read a new password from standard input.
        #[arg(long)]
        password: bool,
    },
    /// Delete an account, end its logins and revoke the API tokens that it has created.
    Delete {
        #[command(flatten)]
        account: Account,
    },
    /// List who is logged in to the console, with an account, single sign-on or a token.
    Logins {
        /// Show only this tenant's.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// End all console logins of one person or token. For a single sign-on, also revoke the person's API tokens.
    Logout {
        /// A name from `mast operator logins`, such as oidc:ann or operator:acme:bob.
        who: String,
    },
}

#[derive(Debug, Args)]
struct Account {
    /// NAME, or TENANT:NAME.
    id: String,
    /// Its tenant.
    #[arg(short, long)]
    tenant: Option<String>,
}

impl Account {
    fn id(&self) -> String {
        match self.tenant.clone() {
            Some(tenant) if !self.id.starts_with(&format!("{tenant}:")) => format!("{tenant}:{}", self.id),
            Some(_) | None => self.id.clone(),
        }
    }
}

pub fn operator(args: OperatorArgs) -> Result<(), Failure> {
    let (job, all) = (args.access.job()?, "/api/v1/operators");
    match args.command {
        OperatorCommand::List { tenant } => {
            job.list(&super::of_tenant(all, tenant), &["id", "tenant", "role", "created"], u64::MAX)
        }
        OperatorCommand::Show(account) => job.show(&job.find(all, "id", &account.id())?),
        OperatorCommand::Create { name, role, tenant } => {
            let body = NewOperator { name, role, tenant: named_tenant(tenant), password: read_password()? };
            job.change("POST", all, &body, format!("created the console account {}", body.name))
        }
        OperatorCommand::Set { account, role, password } => job.change(
            "PATCH",
            &format!("{all}/{}", escape(&account.id())),
            &OperatorChange { role, password: password.then(read_password).transpose()? },
            format!("updated the console account {}", account.id()),
        ),
        OperatorCommand::Delete { account } => job.remove(
            &format!("{all}/{}", escape(&account.id())),
            format!("deleted the console account {}, and ended its logins and API tokens", account.id()),
        ),
        OperatorCommand::Logins { tenant } => job.list(
            &super::of_tenant(LOGINS, tenant),
            &["who", "tenant", "role", "logins", "expires"],
            u64::MAX,
        ),
        OperatorCommand::Logout { who } => {
            let response = job.client.send("DELETE", &format!("{LOGINS}/{}", escape(&who)), &())?;
            if job.json {
                return job.show(&response);
            }
            let EndedLogins { ended, revoked_tokens } = parse::<EndedLogins>(&response)?;
            let ended = super::counted(ended, "console login");
            let revoked = super::counted(revoked_tokens, "API token");
            print(format!("ended {ended} of {who}, and revoked {revoked}; passwords stay valid\n").as_bytes())
        }
    }
}

#[derive(Debug, Args)]
pub struct BrandingArgs {
    #[command(flatten)]
    access: Access,
    /// The name in the console's header.
    #[arg(long)]
    name: Option<String>,
    /// A PNG, JPEG, WebP or SVG file of up to 128 KiB.
    #[arg(long, value_name = "FILE")]
    logo: Option<PathBuf>,
    /// The accent colour.
    #[arg(long, value_name = "#RRGGBB")]
    color: Option<String>,
    /// Restore the defaults first.
    #[arg(long)]
    reset: bool,
}

fn data_url(path: PathBuf) -> Result<String, Failure> {
    let image = mast_base::user_file::Limit::SMALL
        .read(&path)
        .map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    let format = path
        .extension()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase()
        .replace("jpg", "jpeg")
        .replace("svg", "svg+xml");
    Ok(format!("data:image/{format};base64,{}", STANDARD.encode(&*image)))
}

pub fn branding(args: BrandingArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let fields = [("name", args.name), ("logo", args.logo.map(data_url).transpose()?), ("color", args.color)];
    let named = fields.into_iter().filter(|(_, value)| args.reset || value.is_some());
    let change = Map::from_iter(named.map(|(field, value)| (field.to_owned(), json!(value))));
    let mut new = if change.is_empty() {
        job.client.get("/api/v1/console")?["branding"].take()
    } else {
        let branding = job.client.send("PATCH", "/api/v1/branding", &change)?;
        job.report("updated the branding of the console");
        branding
    };
    if !job.json && new["logo"].is_string() {
        new["logo"] = json!("set");
    }
    job.show(&new)
}
