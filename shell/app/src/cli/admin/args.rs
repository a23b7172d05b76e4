//! Arguments of the commands that administer a running broker.

use super::switches::TenantSwitches;
use clap::{Args, Subcommand};
use mast_base::model::client_type::ClientType;
use std::path::PathBuf;
use std::time::Duration;

/// Admin API connection and output options.
#[derive(Debug, Default, Args)]
pub struct Access {
    /// HOST:PORT or URL of the admin API. Default: MAST_ADMIN, then admin.bind.
    #[arg(long, global = true, value_name = "ADDRESS")]
    pub address: Option<String>,
    /// File containing the API token. Default: the token in MAST_TOKEN.
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Configuration file to read the address from.
    // It needs its own clap ID, or it would be confused with the flag of the same name before the command.
    #[arg(id = "access_config", short = 'c', long = "config", global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the response as JSON.
    #[arg(long, global = true)]
    pub json: bool,
    /// The broker, as `mast context` names it. Default: MAST_CONTEXT, then the current context.
    #[arg(long, global = true, value_name = "NAME", conflicts_with_all = ["address", "access_config"])]
    pub context: Option<String>,
    /// Repeat a command that only reads, every 2 seconds or as given.
    #[arg(long, global = true, value_name = "SECONDS", num_args = 0..=1, require_equals = true,
        default_missing_value = "2", value_parser = clap::value_parser!(u64).range(1..))]
    pub watch: Option<u64>,
    /// Do not ask, and accept the consequences of a change: deleted messages, locked-out clients and opened topics.
    #[arg(short, long, global = true)]
    pub yes: bool,
}

/// The tenant that a command applies to.
#[derive(Debug, Args)]
pub struct TenantArg {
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
    /// List tenants.
    List,
    /// Show a tenant.
    Show {
        /// Tenant name.
        name: String,
    },
    /// Create a tenant.
    Create {
        /// Tenant name.
        name: String,
        /// Free-form description.
        #[arg(long, default_value = "")]
        description: String,
        /// Its plan, which is in place before its first client is admitted.
        #[arg(long, value_name = "NAME")]
        plan: Option<String>,
        /// Take over a tenant that has left the configuration file, with its users, tokens and data.
        #[arg(long)]
        adopt: bool,
    },
    /// Change a tenant.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Tenant name.
        name: String,
        /// Free-form description.
        #[arg(long, group = "change")]
        description: Option<String>,
        /// Move it to this plan. It keeps the streams and groups of its former plan.
        #[arg(long, group = "change", value_name = "NAME")]
        plan: Option<String>,
        /// Take it out of its plan. It keeps its streams and groups.
        #[arg(long, group = "change", conflicts_with = "plan")]
        no_plan: bool,
        #[command(flatten)]
        switches: TenantSwitches,
    },
    /// Disconnect and refuse a tenant's clients, and make its tokens read-only. Its data stays.
    Suspend {
        /// Tenant name.
        name: String,
        /// A note that the tenant can see.
        #[arg(long)]
        reason: Option<String>,
    },
    /// End a tenant's suspension.
    Resume {
        /// Tenant name.
        name: String,
    },
    /// Delete a tenant and all its stored data.
    Delete {
        /// Tenant name.
        name: String,
        /// Wait until the deletion is complete.
        #[arg(long)]
        wait: bool,
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration, requires = "wait")]
        timeout: Duration,
    },
    /// Show a tenant's resource usage.
    Usage {
        /// Tenant name.
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub scope: TenantArg,
    #[command(subcommand)]
    pub command: UserCommand,
}

#[derive(Debug, Args)]
pub struct UserFields {
    /// Precomputed password hash, instead of a password on standard input.
    #[arg(long)]
    pub hash: Option<String>,
    /// Store the password as a SCRAM-SHA-256 verifier, so that the user can also log in with that method.
    #[arg(long, conflicts_with = "hash")]
    pub scram: bool,
    /// Pattern that the client id must match: `*` is any text, `%u` the user name.
    #[arg(long, value_name = "PATTERN")]
    pub client_id: Option<String>,
    /// An application has no limit on the number of offline messages.
    #[arg(long, value_name = "TYPE", ignore_case = true)]
    pub client_type: Option<ClientType>,
    /// Attribute for access rules, as NAME=VALUE; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub attribute: Vec<String>,
    /// Exempt the user from the tenant's access rules.
    #[arg(long)]
    pub superuser: Option<bool>,
    /// The groups that rules can name, separated by commas.
    #[arg(long, value_delimiter = ',')]
    pub groups: Option<Vec<String>>,
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List a tenant's users.
    List {
        /// Only those with this text in their name, groups or attributes.
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// List the users of password files instead.
        #[arg(long)]
        files: bool,
    },
    /// Show a user.
    Show {
        /// User name.
        name: String,
    },
    /// Create a user; the password is read from standard input.
    Create {
        /// User name.
        name: String,
        #[command(flatten)]
        fields: UserFields,
    },
    /// Update a user. Fields and attributes that are not named stay as they are.
    Set {
        /// User name.
        name: String,
        #[command(flatten)]
        fields: UserFields,
        /// Read a new password from the standard input.
        #[arg(long)]
        password: bool,
        /// Remove an attribute; may be repeated.
        #[arg(long, value_name = "NAME")]
        remove_attribute: Vec<String>,
        /// Remove all attributes that --attribute does not name.
        #[arg(long, conflicts_with = "remove_attribute")]
        replace_attributes: bool,
    },
    /// Allow users to log in again.
    Enable {
        /// User names.
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Prevent users from logging in.
    Disable {
        /// User names.
        #[arg(required = true)]
        names: Vec<String>,
        /// Has no effect: their clients are always disconnected.
        #[arg(long, hide = true)]
        disconnect: bool,
    },
    /// Delete users.
    Delete {
        /// User names.
        #[arg(required = true)]
        names: Vec<String>,
        /// Has no effect: their clients are always disconnected.
        #[arg(long, hide = true)]
        disconnect: bool,
    },
    /// Create users from a CSV file. If any row is invalid, none is created.
    Import {
        /// A header row with name, password or hash, and optionally client_type, groups, client_id, superuser, enabled and attribute.NAME.
        file: PathBuf,
        /// Skip the rows of existing users instead of rejecting the file.
        #[arg(long)]
        skip_existing: bool,
        /// Generate the passwords of the rows that have none, and write them to this new CSV file. They cannot be read later.
        #[arg(long, value_name = "OUTPUT")]
        generate_passwords: Option<PathBuf>,
        /// How hexadecimal hashes were computed, such as sha256:suffix or pbkdf2:sha256:4096. Default with a salt column: salted SHA-2.
        #[arg(long, value_name = "FORMAT")]
        hash_format: Option<String>,
        /// Store passwords as salted SHA-256, which is weak, so that the file can have more than 200.
        #[arg(long)]
        quick_hashes: bool,
    },
    /// Change a password, which is read from standard input. The old one works too until a deadline.
    Rotate {
        /// User name.
        name: String,
        /// How long the old password still works, such as 7d or 12h.
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = seconds)]
        expires_in: u64,
        /// Only move the deadline of the rotation in progress.
        #[arg(long)]
        extend: bool,
        /// Make the old password stop working now.
        #[arg(long, conflicts_with_all = ["extend", "expires_in"])]
        finish: bool,
    },
    /// List the users whose old password still works, and which clients use it.
    Rotations {
        /// Only this user.
        name: Option<String>,
    },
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
    /// List tokens, without their secrets.
    List {
        /// Show only this tenant's.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Create a token and print it.
    Create {
        /// Restrict the token to this tenant. Default: MAST_TENANT.
        #[arg(short, long)]
        tenant: Option<String>,
        /// Allow read access only.
        #[arg(long)]
        read_only: bool,
        /// What the token may do. Default: admin.
        #[arg(long, conflicts_with = "read_only")]
        role: Option<mast_base::model::operators::Role>,
        /// Lifetime, in seconds or with units, such as 1d or 1h30m.
        #[arg(long, value_name = "DURATION", value_parser = seconds)]
        expires_in: Option<u64>,
        /// Expiry: a date, a time such as 2027-01-31T12:00Z, or a duration from now.
        #[arg(long, value_name = "TIME", conflicts_with = "expires_in", value_parser = expiry)]
        until: Option<u64>,
        /// Free-form description.
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Show a token, without its secret.
    Show {
        /// Token id.
        #[arg(allow_hyphen_values = true)]
        id: String,
        /// Look only in this tenant.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Revoke a token.
    #[command(visible_alias = "delete")]
    Revoke {
        /// Token id.
        #[arg(allow_hyphen_values = true)]
        id: String,
        /// Look only in this tenant.
        #[arg(short, long)]
        tenant: Option<String>,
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
    pub scope: TenantArg,
    #[command(subcommand)]
    pub command: SessionCommand,
}

#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List a tenant's sessions.
    List {
        /// Filter by client id prefix.
        #[arg(long)]
        client_prefix: Option<String>,
        /// Filter by the user that owns the session.
        #[arg(long)]
        user: Option<String>,
        /// List only connected (true) or offline (false) sessions.
        #[arg(long)]
        connected: Option<bool>,
    },
    /// Show a session.
    Show {
        /// Client id.
        client: String,
    },
    /// List a session's subscriptions.
    Subscriptions {
        /// Client id.
        client: String,
    },
    /// Disconnect a client without deleting its session.
    Disconnect {
        /// Client id.
        #[arg(required_unless_present = "user")]
        client: Option<String>,
        /// Disconnect all clients of this user instead; may be repeated.
        #[arg(long, value_name = "NAME", conflicts_with = "client")]
        user: Vec<String>,
    },
    /// Delete the session of a client that is not connected.
    Delete {
        /// Client id.
        client: String,
    },
    /// Search and sort the sessions of a tenant, or of all tenants.
    Find {
        /// Text in the client ID, user name or address.
        text: Option<String>,
        /// What comes first: the lowest client ID, the highest count or the newest.
        #[arg(long, default_value = "client", value_parser = ["client", "backlog", "drops", "subscriptions", "since"])]
        sort: String,
        /// Show at most this many.
        #[arg(long, default_value_t = 50)]
        limit: u64,
    },
    /// List the subscriptions that match a topic.
    Subscribers {
        /// A topic name.
        topic: String,
    },
    /// List the shared subscription groups and their lag.
    Groups,
    /// Show a session's oldest queued messages. --json includes the payloads.
    Queue {
        /// The client ID.
        client: String,
    },
    /// Drop a session's unacknowledged messages. Those in flight may still arrive.
    Purge {
        /// The client ID.
        client: String,
    },
}

#[derive(Debug, Args)]
pub struct RetainedArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub scope: TenantArg,
    #[command(subcommand)]
    pub command: RetainedCommand,
}

#[derive(Debug, Subcommand)]
pub enum RetainedCommand {
    /// List a tenant's retained messages.
    List {
        /// Topic filter.
        #[arg(default_value = "#")]
        filter: String,
    },
    /// Print the payload of a retained message.
    #[command(visible_alias = "show")]
    Get {
        /// Topic name.
        topic: String,
    },
    /// Delete a retained message.
    Delete {
        /// Topic name.
        topic: String,
    },
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    #[command(flatten)]
    pub access: Access,
    /// Use this tenant's rules. Default: the node's rules.
    #[arg(short, long, global = true)]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub plan: super::plans::PlanArg,
    #[command(subcommand)]
    pub command: RuleCommand,
}

#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// List rules in evaluation order.
    #[command(visible_alias = "show")]
    List {
        /// List the rules of the configuration file and of ACL files instead.
        #[arg(long)]
        files: bool,
    },
    /// Replace all rules with those in a JSON file ({"rules": [...]}); `-` reads standard input.
    #[command(visible_alias = "create")]
    Set {
        /// JSON file with the rules.
        file: PathBuf,
    },
    /// Delete all rules.
    Delete,
    /// List a tenant's denied attempts and the rule that denied each.
    Denied,
}

#[derive(Debug, Args)]
pub struct DropsArgs {
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub scope: TenantArg,
    /// Filter by reason, as in mast_dropped_total.
    #[arg(long)]
    pub reason: Option<String>,
    /// Filter by client id.
    #[arg(long)]
    pub client: Option<String>,
    /// Show only topics that match this filter.
    #[arg(long, value_name = "FILTER")]
    pub topic: Option<String>,
    /// Sort by number of drops instead of most recent first.
    #[arg(long)]
    pub biggest: bool,
    /// Show only the totals by reason.
    #[arg(long, conflicts_with_all = ["reason", "client", "topic", "biggest"])]
    pub totals: bool,
}

/// Parses whole seconds, or a duration with units.
pub(super) fn seconds(text: &str) -> Result<u64, &'static str> {
    let with_units = || mast_config::kind::parse_time(text).filter(|time| time.subsec_nanos() == 0);
    text.parse()
        .ok()
        .or_else(|| Some(with_units()?.as_secs()))
        .ok_or("expected whole seconds, or a duration such as 1d or 1h30m")
}

/// Like [`seconds`].
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    seconds(text).map(Duration::from_secs)
}

/// Parses a future time into milliseconds since the epoch. A duration counts from now.
pub(super) fn expiry(text: &str) -> Result<u64, &'static str> {
    let now = mast_base::clock::Clock::wall();
    let time =
        || Some(mast_config::bans::wall(text).or_else(|| mast_core::history::parse_time(text, now))?.0);
    let from_now = mast_core::history::parse_age(text).map(|millis| now.0.saturating_add(millis));
    let time = from_now
        .or_else(time)
        .ok_or("expected a time such as 2027-01-31T12:00:00Z, a date, or a duration such as 2h")?;
    if time > now.0 { Ok(time) } else { Err("it is in the past") }
}
