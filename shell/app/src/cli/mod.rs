//! The command line: defines the commands and dispatches to them.

mod admin;
mod authz;
mod backup;
mod backup_s3;
mod broker;
mod client;
mod config;
mod doctor;
mod download;
mod help;
#[cfg_attr(not(feature = "import"), path = "import_unsupported.rs")]
mod import;
mod interrupt;
mod limits;
mod nats;
mod partial;
mod passwd;
mod replay;
mod salvage;
mod shared_flags;
mod temporary;

use std::{ffi::OsString, io::Write, path::PathBuf, process::ExitCode, sync::Arc};

use clap::{
    ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand,
    error::{ContextKind, ContextValue, ErrorKind},
};

use mast_cluster::child::ChildArgs;
use mast_config::cluster_token::reveals_secret;
use mast_config::{FlagValue, LogLevel, Place, Role, Sources, default_file};

/// A failed command, with its exit code. An empty message means that the error was already printed.
#[derive(Debug)]
pub struct Failure {
    pub message: String,
    pub code: u8,
}

impl Failure {
    /// An ordinary failure: exit code 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), code: 1 }
    }

    /// Wrong usage: exit code 2.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), code: 2 }
    }
}

/// A multi-tenant MQTT broker. Without a command, runs the broker.
#[derive(Debug, Parser)]
#[command(name = "mast", version)]
pub struct Cli {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check, show or describe the configuration.
    Config {
        #[command(subcommand)]
        command: config::ConfigCommand,
    },
    /// Explain authorization decisions.
    Authz {
        #[command(subcommand)]
        command: authz::AuthzCommand,
    },
    /// Describe the available tenant limits.
    Limits {
        #[command(subcommand)]
        command: limits::LimitsCommand,
    },
    /// Add, change or delete a user in a password file.
    Passwd(passwd::PasswdArgs),
    /// Subscribe and print messages, with mosquitto_sub's flags and output.
    Sub(Box<mast_tools::client::SubArgs>),
    /// Publish messages, with mosquitto_pub's flags.
    Pub(Box<mast_tools::client::PubArgs>),
    /// Load-test a broker, verifying delivery and measuring performance.
    Bench(Box<mast_tools::bench::BenchArgs>),
    /// Check delivery while nodes restart or fail, and report loss, duplicates, pauses and latency.
    Soak(Box<mast_tools::bench::soak::SoakArgs>),
    /// Check for problems that would keep the broker from starting or serving; exit code 1 if any are found.
    Doctor(ConfigArgs),
    /// Back up a running node or cluster, or one tenant, to a file.
    Backup(backup::BackupArgs),
    /// Restore a backup into a stopped broker, or one tenant into a running one.
    Restore(backup::RestoreArgs),
    /// Copy the intact data from a damaged store to a new data directory.
    Salvage(salvage::SalvageArgs),
    /// Convert another broker's configuration and stored data.
    Import {
        #[command(subcommand)]
        command: import::ImportCommand,
    },
    /// Replay a recording from `mast --record DIR`: verify that the core's output is identical, and show what it did.
    Replay(replay::ReplayArgs),
    /// Write tenants, users, rules and all other stored settings to files, to keep them in Git.
    Export(admin::ExportArgs),
    /// Make a running broker match the files in a directory.
    Apply(admin::ApplyArgs),
    /// Name the brokers that you administer, and choose the current one.
    Context(admin::ContextArgs),
    /// Show what has happened to a device: connects, disconnects, refusals, drops and traffic.
    Device(admin::DeviceArgs),
    /// Lock a stolen device out: ban its client ID and its user, and disconnect it.
    Revoke(admin::RevokeArgs),
    /// Erase a device's session and stored messages.
    Erase(admin::EraseArgs),
    /// Show the clients and topics with the most traffic in the last minutes.
    Busiest(admin::BusiestArgs),
    /// List the devices whose client certificate expires soon.
    Certificates(admin::CertificatesArgs),
    /// List current and past alarms.
    Alarms(admin::AlarmsArgs),
    /// List, create, change and delete tenants of a running broker.
    Tenant(admin::TenantArgs),
    /// Define limits, rules, presence, streams and groups once, for many tenants.
    Plan(admin::PlanArgs),
    /// List, create, update and delete a tenant's users.
    User(Box<admin::UserArgs>),
    /// Create codes with which devices create their own users.
    Enrollment(admin::EnrollmentArgs),
    /// List, create and revoke API tokens.
    Token(admin::TokenArgs),
    /// Give a backend one login for many tenants.
    Service(Box<admin::ServiceArgs>),
    /// List and replace access rules, and show denied attempts.
    Rule(admin::RuleArgs),
    /// List, open, update and close listeners.
    Listener(Box<admin::ListenerArgs>),
    /// List, create, test and delete bridges and integrations.
    Connector(admin::ConnectorArgs),
    /// Declare shared subscription groups, and show, purge and rewind their backlogs.
    Group(admin::GroupArgs),
    /// List, create and delete streams, which keep messages for later reading.
    Stream(admin::StreamArgs),
    /// Print the past messages of a topic or filter from its stream.
    History(admin::HistoryArgs),
    /// Set a tenant's own client CA, token issuer, HTTP authenticator and host name.
    Identity(admin::IdentityArgs),
    /// List, approve and delete tenants' host names.
    Host(admin::HostArgs),
    /// List sessions, disconnect clients, delete sessions.
    Session(admin::SessionArgs),
    /// List, read and delete retained messages.
    Retained(admin::RetainedArgs),
    /// List messages that were not delivered, by reason, client and topic.
    Drops(admin::DropsArgs),
    /// Show hourly usage per tenant, for billing.
    Usage(admin::UsageArgs),
    /// List, configure and disable authenticators.
    Authenticator(admin::AuthenticatorArgs),
    /// List, set and remove a tenant's limits, and show its usage.
    Limit(admin::LimitArgs),
    /// List refused logins and their reasons.
    Logins(admin::LoginsArgs),
    /// List, add and remove client bans.
    Ban(Box<admin::BanArgs>),
    /// Show the audit log of admin changes.
    Audit(admin::AuditArgs),
    /// Record the input to a running broker's core, for `mast replay`.
    Record(admin::RecordArgs),
    /// Create, join, show, scale and upgrade a cluster.
    Cluster(admin::ClusterArgs),
    /// Log in to a cluster's NATS, or change the size limit on external NATS.
    Nats {
        #[command(subcommand)]
        command: nats::NatsCommand,
    },
    /// Move an edge's clients to other edges before a restart.
    Drain(admin::DrainArgs),
    /// Show a running broker's counters and alarms. Exits with 1 if an alarm is critical.
    Status(admin::StatusArgs),
    /// Exit with 0 if the broker is ready, and with 1 otherwise. It needs no token.
    Health(admin::Access),
    /// Make a running broker, or all edges, reload the configuration, and show the outcome.
    Reload(admin::Access),
    /// Show a client's packets for a limited time.
    Trace(admin::TraceArgs),
    /// Publish a message with an admin token instead of MQTT credentials.
    Publish(admin::PublishArgs),
    /// Send a command to a device and print its reply.
    Request(admin::RequestArgs),
    /// List the scheduled backups.
    Backups(admin::BackupsArgs),
    /// Manage the web console's accounts.
    Operator(admin::OperatorArgs),
    /// Show or set the web console's name, logo and colour.
    Branding(admin::BrandingArgs),
    /// Execute nats-server on behalf of the parent mast process.
    #[command(hide = true)]
    NatsServer(ChildArgs),
    /// Download and verify the nats-server that cluster roles need. Releases of mast already contain it.
    InstallNatsServer(download::DownloadArgs),
    /// Print the man page.
    Man,
    /// Print a completion script for a shell.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// Flags that select or override the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ConfigArgs {
    /// Configuration file; /etc/mast/mast.toml if it exists.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of the store.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Port of the plain MQTT listener. If no listeners are configured, only this one is opened.
    #[arg(long)]
    port: Option<u16>,
    /// Number of shards; 0 means one per CPU core.
    #[arg(long)]
    shards: Option<String>,
    /// Minimum log level.
    #[arg(long, value_parser = clap::builder::PossibleValuesParser::new(LogLevel::WORDS))]
    log_level: Option<String>,
    /// Cluster role of this process. Default: all-in-one.
    #[arg(long, value_parser = clap::builder::PossibleValuesParser::new(Role::WORDS))]
    role: Option<String>,
    /// For an edge: addresses of the cores, separated by commas. Default: the core on this machine.
    #[arg(long, value_name = "HOST[,HOST]")]
    join: Option<String>,
    /// For an edge, instead of --join: address of an existing NATS server.
    #[arg(long, value_name = "URL")]
    nats: Option<String>,
    /// Path of nats-server. Default: the embedded one, else this binary's directory, then PATH.
    #[arg(long, value_name = "PATH")]
    nats_server: Option<String>,
    /// Record all input to the core in this directory, for `mast replay`. Passwords and message payloads are omitted.
    #[arg(long, value_name = "DIR")]
    record: Option<String>,
    /// Maximum total size of the recordings in that directory; at the limit, recording stops and the broker keeps
    /// running. Default: 256MiB.
    #[arg(long, value_name = "SIZE")]
    record_bytes: Option<String>,
    /// Record the payloads of messages too.
    #[arg(long)]
    record_payloads: bool,
    /// At the size limit, discard the oldest recorded data instead of stopping.
    #[arg(long)]
    record_ring: bool,
}

impl ConfigArgs {
    /// Selects a configuration file, without any other flags.
    fn of_file(config: Option<PathBuf>) -> Self {
        Self { config, ..Self::default() }
    }

    /// Merges in the flags given before the subcommand. Those given after it take precedence.
    fn merged_with(self, before: ConfigArgs) -> ConfigArgs {
        ConfigArgs {
            config: self.config.or(before.config),
            data_dir: self.data_dir.or(before.data_dir),
            port: self.port.or(before.port),
            shards: self.shards.or(before.shards),
            log_level: self.log_level.or(before.log_level),
            role: self.role.or(before.role),
            join: self.join.or(before.join),
            nats: self.nats.or(before.nats),
            nats_server: self.nats_server.or(before.nats_server),
            record: self.record.or(before.record),
            record_bytes: self.record_bytes.or(before.record_bytes),
            record_payloads: self.record_payloads || before.record_payloads,
            record_ring: self.record_ring || before.record_ring,
        }
    }

    /// The sources of the configuration for this process.
    pub fn sources(self) -> Sources {
        let mut flags = Vec::new();
        let mut flag = |flag: &'static str, path: &'static [&'static str], value: Option<String>| {
            if let Some(value) = value {
                flags.push(FlagValue { flag, path, value });
            }
        };
        flag("--data-dir", &["node", "data_dir"], self.data_dir);
        flag("--shards", &["node", "shards"], self.shards);
        flag("--log-level", &["node", "log_level"], self.log_level);
        flag("--role", &["cluster", "role"], self.role);
        flag("--join", &["cluster", "join"], self.join);
        flag("--nats", &["cluster", "nats"], self.nats);
        flag("--nats-server", &["cluster", "server"], self.nats_server);
        flag("--record", &["record", "dir"], self.record);
        flag("--record-bytes", &["record", "max_bytes"], self.record_bytes);
        flag("--record-payloads", &["record", "payloads"], self.record_payloads.then(|| "true".into()));
        flag("--record-ring", &["record", "ring"], self.record_ring.then(|| "true".into()));
        let (file, place) = (self.config.or_else(default_file), Place::current());
        Sources { file, place, flags, port: self.port, once: Arc::default() }
    }
}

/// Runs the command line.
pub fn main() -> ExitCode {
    // clap ends the process itself: 2 for wrong usage, 0 for --help and --version.
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Errors quote arguments, so this comes first.
    if arguments.iter().any(|argument| reveals_secret(&argument.to_string_lossy())) {
        eprintln!(
            "mast: a cluster token must not be an argument, which other users can see; pass it on standard input, as in \
             `mast cluster join < token`"
        );
        return ExitCode::from(2);
    }
    let matches = match_arguments(&arguments).unwrap_or_else(|e| e.exit());
    let cli = || Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    // The Kafka client links a second TLS provider, so libraries cannot choose a default. Installing one fails only if
    // one is already set.
    drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
    temporary::choose_directory();
    let done = shared_flags::watch_interval(&matches).and_then(|interval| match interval {
        Some(interval) => shared_flags::watch(interval, || run(cli(), |_| Ok(()))),
        None => run(cli(), broker::run_broker),
    });
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("mast: {}", failure.message);
            }
            ExitCode::from(failure.code)
        }
    }
}

/// Parses a command line. In the client commands, `-h` sets the host, as in Mosquitto's clients. A final `-h` without a
/// host shows the help instead.
fn match_arguments(arguments: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let parse = |arguments: &[OsString]| {
        help::grouped(Cli::command()).try_get_matches_from(shared_flags::move_behind_command(arguments))
    };
    parse(arguments).map_err(|error| {
        let of_host = |value: &ContextValue| matches!(value, ContextValue::String(s) if s.contains("--host"));
        let lacks_host = error.kind() == ErrorKind::InvalidValue
            && error.get(ContextKind::InvalidArg).is_some_and(of_host)
            && arguments.last().is_some_and(|last| last == "-h");
        if !lacks_host {
            return error;
        }
        let mut with_help = arguments[..arguments.len() - 1].to_vec();
        with_help.push("--help".into());
        parse(&with_help).err().unwrap_or(error)
    })
}

fn run(cli: Cli, serve: impl FnOnce(&Sources) -> Result<(), Failure>) -> Result<(), Failure> {
    let before = cli.config;
    let Some(command) = cli.command else {
        return serve(&before.sources());
    };
    let takes_config = matches!(
        command,
        Command::Config { .. }
            | Command::Authz { .. }
            | Command::Nats { .. }
            | Command::Doctor(_)
            | Command::Restore(_)
    );
    if !takes_config && before != ConfigArgs::default() {
        return Err(Failure::usage(
            "this command reads no configuration: the flags before it have no effect; put its own flags after it",
        ));
    }
    match command {
        Command::Config { command } => config::run(command, before),
        Command::Authz { command } => authz::run(command, before),
        Command::Limits { command } => limits::run(&command),
        Command::Passwd(args) => passwd::run(args),
        Command::Sub(args) => client::sub(*args),
        Command::Pub(args) => client::publish(*args),
        Command::Bench(args) => client::bench(*args),
        Command::Soak(args) => client::soak(*args),
        Command::Doctor(args) => doctor::run(args.merged_with(before)),
        Command::Backup(args) => backup::backup(&args),
        Command::Restore(args) => backup::restore(args, before),
        Command::Salvage(args) => salvage::run(args),
        Command::Import { command } => import::run(command),
        Command::Replay(args) => replay::run(&args),
        Command::Export(args) => admin::export(args),
        Command::Apply(args) => admin::apply(args),
        Command::Context(args) => admin::context(args),
        Command::Device(args) => admin::device(args),
        Command::Revoke(args) => admin::revoke(args),
        Command::Erase(args) => admin::erase(args),
        Command::Certificates(args) => admin::certificates(args),
        Command::Busiest(args) => admin::busiest(args),
        Command::Alarms(args) => admin::alarms(args),
        Command::Tenant(args) => admin::tenant(args),
        Command::Plan(args) => admin::plan(args),
        Command::User(args) => admin::user(*args),
        Command::Enrollment(args) => admin::enrollment(args),
        Command::Token(args) => admin::token(args),
        Command::Service(args) => admin::service(*args),
        Command::Rule(args) => admin::rule(args),
        Command::Listener(args) => admin::listener(*args),
        Command::Connector(args) => admin::connector(args),
        Command::Group(args) => admin::group(args),
        Command::Stream(args) => admin::stream(args),
        Command::History(args) => admin::history(&args),
        Command::Identity(args) => admin::identity(args),
        Command::Host(args) => admin::host(args),
        Command::Session(args) => admin::session(args),
        Command::Retained(args) => admin::retained(args),
        Command::Drops(args) => admin::drops(args),
        Command::Usage(args) => admin::usage(args),
        Command::Authenticator(args) => admin::authenticator(args),
        Command::Limit(args) => admin::limit(args),
        Command::Logins(args) => admin::logins(args),
        Command::Ban(args) => admin::ban(*args),
        Command::Audit(args) => admin::audit(args),
        Command::Record(args) => admin::record(args),
        Command::Cluster(args) => admin::cluster(args),
        Command::Nats { command } => nats::run(command, before),
        Command::Drain(args) => admin::drain(args),
        Command::Reload(access) => admin::reload(&access),
        Command::Status(args) => admin::status(args),
        Command::Trace(args) => admin::trace(args),
        Command::Publish(args) => admin::publish(args),
        Command::Request(args) => admin::request(args),
        Command::Backups(args) => admin::backups(args),
        Command::Operator(args) => admin::operator(args),
        Command::Branding(args) => admin::branding(args),
        Command::NatsServer(args) => Err(Failure::new(mast_cluster::child::become_server(&args))),
        Command::Health(access) => admin::health(&access),
        Command::InstallNatsServer(args) => download::run(&args),
        Command::Man => print(&man_page().map_err(|error| Failure::new(error.to_string()))?),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "mast", &mut script);
            print(&script)
        }
    }
}

fn man_page() -> std::io::Result<Vec<u8>> {
    let mut page = Vec::new();
    clap_mangen::Man::new(Cli::command()).render(&mut page)?;
    // The commands have no pages of their own to refer to.
    let page = String::from_utf8_lossy(&page).into_owned();
    let lines = page.lines().map(|line| {
        match line.strip_prefix("mast\\-").and_then(|rest| rest.strip_suffix("(1)")) {
            Some(command) => format!("\\fBmast {command}\\fR\n"),
            None => format!("{line}\n"),
        }
    });
    Ok(lines.collect::<String>().into_bytes())
}

fn prints_to_terminal() -> bool {
    std::io::IsTerminal::is_terminal(&std::io::stdout())
}

/// Writes to standard output. A terminal gets no control characters, and a pipe gets the exact bytes. A closed pipe, as
/// with `| head`, is not an error.
fn print(bytes: &[u8]) -> Result<(), Failure> {
    let shown = prints_to_terminal().then(|| mast_base::terminal::printable_lines(bytes));
    let mut out = std::io::stdout().lock();
    match out.write_all(shown.as_ref().map_or(bytes, String::as_bytes)).and_then(|()| out.flush()) {
        Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => Err(Failure::new(e.to_string())),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
        Cli::from_arg_matches(&match_arguments(arguments)?)
    }

    #[test]
    fn the_command_definitions_pass_claps_checks() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_config_flag_after_an_admin_command_is_not_parsed_as_the_global_flag() {
        for command in [["tenant", "list"], ["record", "list"], ["cluster", "status"]] {
            let arguments = ["mast", command[0], command[1], "-c", "a"].map(OsString::from);
            let cli = parse(&arguments).unwrap_or_else(|e| panic!("{e}"));
            assert_eq!(cli.config, ConfigArgs::default(), "{command:?}");
        }
    }

    #[test]
    fn flags_before_a_command_apply_unless_repeated_after_it() {
        let cli =
            parse(&["mast", "-c", "a", "--port", "7", "config", "check", "-c", "b"].map(OsString::from));
        let cli = cli.unwrap_or_else(|e| panic!("{e}"));
        let Some(Command::Config { command: config::ConfigCommand::Check(args) }) = cli.command else {
            panic!("not config check")
        };
        let merged = args.merged_with(cli.config);
        assert_eq!((merged.config, merged.port), (Some("b".into()), Some(7)));
        let cli = parse(&["mast", "-c", "a", "sub", "-c", "-i", "x", "-t", "t"].map(OsString::from));
        let failure = run(cli.unwrap_or_else(|e| panic!("{e}")), |_| Ok(())).map_err(|f| f.code);
        assert_eq!(failure, Err(2), "the flag would silently have no effect");
    }

    #[test]
    fn dash_h_without_a_host_shows_help() {
        for command in ["sub", "pub", "bench"] {
            let error = parse(&["mast", command, "-h"].map(OsString::from)).map(|_| ()).expect_err("help");
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{command}");
        }
        let cli = parse(&["mast", "sub", "-h", "box", "-t", "t"].map(OsString::from));
        let Ok(Cli { command: Some(Command::Sub(args)), .. }) = cli else { panic!("not sub") };
        assert_eq!(args.client.host, "box");
    }

    #[test]
    fn flags_become_settings_with_their_origin() {
        let cli = Cli::try_parse_from(["mast", "--shards", "3", "--log-level", "debug", "--port", "0"]);
        let mut sources = cli.expect("flags").config.sources();
        sources.place = Place { is_root: true, ..Place::default() };
        sources.file = None;
        let (config, layers) = sources.load_layers().unwrap_or_else(|e| panic!("{e}"));
        assert_eq!((config.node.shards, config.listeners.len()), (3, 1));
        assert_eq!(layers.origin(&["node", "shards"]).to_string(), "flag --shards");
    }
}
