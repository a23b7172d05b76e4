//! Arguments of the commands that administrate a running broker.

use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Where the broker is, and how to show what it says.
#[derive(Debug, Args)]
pub struct Access {
    /// HOST:PORT or URL of the admin API. Default: MAST_ADMIN, then admin.bind.
    #[arg(long, global = true, value_name = "ADDRESS")]
    pub address: Option<String>,
    /// File with the token; else MAST_TOKEN.
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Configuration file that tells the address.
    // By an id of its own: it would be taken for the flag of the same name before the command.
    #[arg(id = "access_config", short = 'c', long = "config", global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the answer as JSON.
    #[arg(long, global = true)]
    pub json: bool,
}

/// The tenant that a command is about.
#[derive(Debug, Args)]
pub struct Of {
    /// Tenant. Default: MAST_TENANT, then the token's tenant, then `default`.
    #[arg(short, long, global = true)]
    pub tenant: Option<String>,
}

#[derive(Debug, Args)]
pub struct TenantArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(subcommand)]
    pub command: TenantCommand,
}

#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// The tenants.
    List,
    /// One tenant.
    Show { name: String },
    /// Make a tenant.
    Create {
        name: String,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Delete a tenant with all that is kept of it.
    Delete {
        name: String,
        /// Come back when nothing of it is left.
        #[arg(long)]
        wait: bool,
    },
    /// What a tenant uses.
    Usage { name: String },
}

#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub of: Of,
    #[command(subcommand)]
    pub command: UserCommand,
}

#[derive(Debug, Args)]
pub struct UserFields {
    /// A ready hash, instead of a password on the standard input.
    #[arg(long)]
    pub hash: Option<String>,
    /// What the client id must match: `*` is any text, `%u` the user name.
    #[arg(long, value_name = "PATTERN")]
    pub client_id: Option<String>,
    /// A value for rules, as NAME=VALUE; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub attribute: Vec<String>,
    /// Rules do not bind it.
    #[arg(long)]
    pub superuser: Option<bool>,
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// The users of a tenant.
    List,
    /// One user.
    Show { name: String },
    /// Make a user; its password is read from the standard input.
    Create {
        name: String,
        #[command(flatten)]
        fields: UserFields,
    },
    /// Change a user.
    Set {
        name: String,
        #[command(flatten)]
        fields: UserFields,
        /// Read a new password from the standard input.
        #[arg(long)]
        password: bool,
    },
    /// Let a user log in again.
    Enable { name: String },
    /// Let a user not log in.
    Disable { name: String },
    /// Delete a user.
    Delete { name: String },
}

#[derive(Debug, Args)]
pub struct TokenArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// The tokens, without their secrets.
    List,
    /// Make a token and print it.
    Create {
        /// Limit it to this tenant. Default: MAST_TENANT.
        #[arg(short, long)]
        tenant: Option<String>,
        /// It may not change anything.
        #[arg(long)]
        read_only: bool,
        /// Lifetime, in seconds or with units, such as 1d or 1h30m.
        #[arg(long, value_name = "DURATION", value_parser = seconds)]
        expires_in: Option<u64>,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Revoke a token.
    Revoke {
        #[arg(allow_hyphen_values = true)]
        id: String,
    },
    /// Create a global token without having one. Needs the running broker's data directory or the cluster secret.
    Reset {
        /// The broker's data directory. Default: use the configuration's cluster secret, then its data directory.
        #[arg(id = "reset_data_dir", long = "data-dir", value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct SessionArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub of: Of,
    #[command(subcommand)]
    pub command: SessionCommand,
}

#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// The sessions of a tenant.
    List {
        /// The client id begins so.
        #[arg(long)]
        client_prefix: Option<String>,
        /// The user that owns it.
        #[arg(long)]
        user: Option<String>,
        /// With a connection, or without.
        #[arg(long)]
        connected: Option<bool>,
    },
    /// One session.
    Show { client: String },
    /// Its subscriptions.
    Subscriptions { client: String },
    /// Disconnect a client; its session stays.
    Disconnect { client: String },
    /// Delete the session of a client that is not connected.
    Delete { client: String },
}

#[derive(Debug, Args)]
pub struct RetainedArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub of: Of,
    #[command(subcommand)]
    pub command: RetainedCommand,
}

#[derive(Debug, Subcommand)]
pub enum RetainedCommand {
    /// The retained messages of a tenant.
    List {
        /// Topic filter.
        #[arg(default_value = "#")]
        filter: String,
    },
    /// The payload of a retained message.
    Get { topic: String },
    /// Delete a retained message.
    Delete { topic: String },
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    #[command(flatten)]
    pub access: Access,
    /// Rules of this tenant; without, those of the node.
    #[arg(short, long, global = true)]
    pub tenant: Option<String>,
    #[command(subcommand)]
    pub command: RuleCommand,
}

#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// The rules in their order.
    List,
    /// Put the rules of a JSON file ({"rules": [...]}) in place of the former ones; `-` is the standard input.
    Set { file: PathBuf },
    /// Remove all of them.
    Delete,
    /// What clients of the tenant were denied, and by which rule.
    Denied,
}

#[derive(Debug, Args)]
pub struct ListenerArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(subcommand)]
    pub command: ListenerCommand,
}

#[derive(Debug, Args)]
pub struct TlsFields {
    /// Certificate file, on the broker's machine.
    #[arg(long, requires = "key")]
    pub cert: Option<String>,
    /// Key file, on the broker's machine.
    #[arg(long, requires = "cert")]
    pub key: Option<String>,
    /// Both files are here: send what stands in them.
    #[arg(long, requires = "cert")]
    pub send: bool,
    /// File of the authorities of client certificates, on the broker's machine.
    #[arg(long, requires = "cert")]
    pub client_ca: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ListenerCommand {
    /// All listeners.
    List,
    /// Open a listener.
    Create {
        name: String,
        /// IP address; may be repeated.
        #[arg(long, required = true)]
        bind: Vec<String>,
        #[arg(long)]
        port: u16,
        /// MQTT in WebSocket.
        #[arg(long)]
        ws: bool,
        /// Tenant of all its clients.
        #[arg(short, long)]
        tenant: Option<String>,
        #[arg(long)]
        allow_anonymous: bool,
        #[command(flatten)]
        tls: TlsFields,
    },
    /// Put another certificate in place; connections stay.
    Certificate {
        name: String,
        #[command(flatten)]
        tls: TlsFields,
    },
    /// Close a listener; who came in by it stays.
    Delete { name: String },
    /// The authenticators, and which listeners ask them.
    Authenticators,
}

#[derive(Debug, Args)]
pub struct DropsArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub of: Of,
    /// Only for this reason, as in mast_dropped_total.
    #[arg(long)]
    pub reason: Option<String>,
    /// Only of this client id.
    #[arg(long)]
    pub client: Option<String>,
    /// Only of topics that match this filter.
    #[arg(long, value_name = "FILTER")]
    pub topic: Option<String>,
    /// What was dropped most often first, not what was dropped last.
    #[arg(long)]
    pub biggest: bool,
    /// The exact totals by reason, and nothing else.
    #[arg(long, conflicts_with_all = ["reason", "client", "topic", "biggest"])]
    pub totals: bool,
}

#[derive(Debug, Args)]
pub struct AuditArgs {
    #[command(flatten)]
    pub access: Access,
    /// Show the last so many changes.
    #[arg(short = 'n', long, default_value_t = 50)]
    pub last: u64,
}

/// Parses whole seconds, or a duration with units.
pub(super) fn seconds(text: &str) -> Result<u64, &'static str> {
    let with_units = || crate::config::kind::parse_time(text).filter(|time| time.subsec_nanos() == 0);
    text.parse()
        .ok()
        .or_else(|| Some(with_units()?.as_secs()))
        .ok_or("expected whole seconds, or a duration such as 1d or 1h30m")
}
