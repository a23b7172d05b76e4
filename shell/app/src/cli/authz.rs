//! `mast authz explain`: shows whether a client may perform an action, and which rule decides. It uses the
//! configuration and its files, or the active rules of a running broker.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, sync::Arc};

use clap::{Args, Subcommand, ValueEnum};
use mast_core::{
    authz::{Access, Verdict, Who},
    conn::identity::Claims,
    message::QoS,
    tenant::registry::Registry,
};

use super::{ConfigArgs, Failure, print};
use mast_api::explain::{ExplainAction, ExplainRequest};
use mast_config::{Config, EXIT_CONFIG};
use mast_net::auth::permissions::{Permissions, Reader, checked_request};

#[derive(Debug, Subcommand)]
pub enum AuthzCommand {
    /// Show whether an action is allowed and which rule decides; exit code 1 if it is denied.
    Explain(Box<ExplainArgs>),
}

/// Action to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Action {
    /// Publish to a topic, including as a will.
    Publish,
    /// Subscribe to a filter.
    Subscribe,
    /// Receive a message on a topic.
    Receive,
}

#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Action to check.
    #[arg(value_enum)]
    action: Action,
    /// The topic; for `subscribe` the filter.
    topic: String,
    /// The client's tenant. Default: `tenants.default`.
    #[arg(short, long, value_name = "NAME")]
    tenant: Option<String>,
    /// User name. Default: an anonymous client.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Client id.
    #[arg(long, value_name = "ID", default_value = "")]
    client: String,
    /// A group of the user; may be given several times.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// An attribute of the client; may be given several times.
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    attr: Vec<(String, String)>,
    /// The client's address. Default: a unix socket connection.
    #[arg(long, value_name = "ADDRESS")]
    source: Option<IpAddr>,
    /// The client is a superuser.
    #[arg(long)]
    superuser: bool,
    /// QoS of the publish, or requested QoS of the subscription.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2), default_value = "0")]
    qos: u8,
    /// The publish has RETAIN set.
    #[arg(long)]
    retain: bool,
    /// Query the running broker, to include rules created through the API. Uses the token in MAST_TOKEN.
    #[arg(long)]
    running: bool,
    /// Address of the admin API. Default: MAST_ADMIN, then admin.bind.
    #[arg(long, value_name = "HOST:PORT", requires = "running")]
    address: Option<String>,
    /// File containing the API token. Default: the token in MAST_TOKEN.
    #[arg(long, value_name = "FILE", requires = "running")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    config: ConfigArgs,
}

fn attribute(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.into(), value.into())).ok_or_else(|| "expected name=value".into())
}

/// Runs the command. `before` holds the flags given before the subcommand.
pub fn run(command: AuthzCommand, before: ConfigArgs) -> Result<(), Failure> {
    let AuthzCommand::Explain(args) = command;
    if args.running {
        let (allowed, why) = explain_remotely(&args, before)?;
        return print_verdict(allowed, &why);
    }
    let bad = |error: String| Failure { message: error, code: EXIT_CONFIG };
    let config = args.config.clone().merged_with(before).sources().load().map_err(|e| bad(e.to_string()))?;
    let permissions = Permissions::read(&config).map_err(|e| bad(format!("access control list {e}")))?;
    let (verdict, why) = explain(&args, &config, &permissions)?;
    print_verdict(verdict.allowed, &why)
}

fn print_verdict(allowed: bool, why: &str) -> Result<(), Failure> {
    let word = if allowed { "allowed" } else { "denied" };
    print(format!("{word}: {why}\n").as_bytes())?;
    if allowed { Ok(()) } else { Err(Failure::new("")) }
}

/// Asks the running broker for the verdict and its explanation.
fn explain_remotely(args: &ExplainArgs, before: ConfigArgs) -> Result<(bool, String), Failure> {
    let access = super::admin::Access {
        address: args.address.clone(),
        token_file: args.token_file.clone(),
        config: args.config.clone().merged_with(before).config,
        ..Default::default()
    };
    let attributes: BTreeMap<_, _> = args.attr.iter().cloned().collect();
    let checked_request = ExplainRequest {
        action: match args.action {
            Action::Publish => ExplainAction::Publish,
            Action::Subscribe => ExplainAction::Subscribe,
            Action::Receive => ExplainAction::Receive,
        },
        topic: args.topic.clone(),
        user: args.user.clone(),
        client_id: args.client.clone(),
        groups: args.group.clone(),
        attributes: (!attributes.is_empty()).then_some(attributes),
        superuser: args.superuser.then_some(true),
        source: args.source.map(|address| address.to_string()),
        qos: args.qos,
        retain: args.retain,
    };
    let answer = super::admin::explain(access, args.tenant.clone(), &checked_request)?;
    // Replace control characters, so that text from the broker cannot control the terminal.
    let why = answer.why.chars().map(|c| if c.is_control() { '\u{FFFD}' } else { c }).collect();
    Ok((answer.allowed, why))
}

/// Evaluates the request against the configuration, and returns the verdict with its explanation.
fn explain(
    args: &ExplainArgs,
    config: &Config,
    permissions: &Permissions,
) -> Result<(Verdict, String), Failure> {
    let given = super::admin::named_tenant(args.tenant.clone());
    let named = given.as_ref().or(config.default_tenant.as_ref());
    let tenant =
        named.ok_or_else(|| Failure::usage("there is no default tenant: specify one with --tenant"))?;
    let mut names: Vec<&str> = config.tenants.iter().map(String::as_str).collect();
    let undefined = mast_config::tenant_references::undefined(config);
    names.extend(undefined.into_keys().filter(|name| *name == tenant.as_str()));
    let registry =
        Registry::new(&names).map_err(|(name, _)| Failure::new(format!("invalid tenant {name}")))?;
    let attributes = args.attr.iter().map(|(name, value)| (name.as_str().into(), value.as_str().into()));
    let groups = args.group.iter().map(|group| group.as_str().into());
    let claims = Claims {
        superuser: args.superuser,
        attributes: Some(Arc::new(attributes.collect())),
        groups: Some(groups.collect()),
        source: args.source,
    };
    let who = Who { tenant, user: args.user.as_deref(), client_id: &args.client, claims: &claims };
    let access = match args.action {
        Action::Publish => Access::Publish,
        Action::Subscribe => Access::Subscribe,
        Action::Receive => Access::Receive,
    };
    let qos = QoS::from_bits(args.qos).unwrap_or(QoS::AtMostOnce);
    let request = checked_request(access, &args.topic, qos, args.retain).map_err(Failure::usage)?;
    permissions.judge(&registry, &who, &request, Reader::Operator).ok_or_else(|| {
        Failure::usage(format!("no tenant \"{tenant}\"; there are: {}", config.tenants.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    use mast_config::{Place, Sources};

    const CONFIG: &str = "\
[tenants]
names = [\"default\", \"acme\"]
[auth]
acl_file = \"{dir}/acl\"
[[rule]]
effect = \"deny\"
topics = [\"ops/#\"]
[[tenant.acme.rule]]
name = \"own site\"
effect = \"allow\"
topics = [\"${site}/#\"]
groups = [\"field-*\"]
[[tenant.acme.rule]]
effect = \"deny\"
action = \"publish\"
retain = true
";

    fn verdict_for(flags: &str) -> (bool, String) {
        let dir = tempfile::tempdir().expect("temporary directory");
        std::fs::write(dir.path().join("acl"), "# who\\nuser ann\ntopic read news\n".replace("\\n", "\n"))
            .expect("write");
        let file = dir.path().join("mast.toml");
        std::fs::write(&file, CONFIG.replace("{dir}", &dir.path().display().to_string())).expect("write");
        let words = ["mast", "authz", "explain"].into_iter().chain(flags.split(' '));
        let cli = Cli::try_parse_from(words).unwrap_or_else(|e| panic!("{e}"));
        let Some(crate::cli::Command::Authz { command: AuthzCommand::Explain(args) }) = cli.command else {
            panic!("another command");
        };
        let place = Place { is_root: true, ..Place::default() };
        let sources = Sources { place, file: Some(file), ..Sources::default() };
        let config = sources.load().unwrap_or_else(|e| panic!("{e}"));
        let permissions = Permissions::read(&config).expect("rights");
        let (verdict, why) = explain(&args, &config, &permissions).unwrap_or_else(|e| panic!("{e:?}"));
        (verdict.allowed, why.replace(&dir.path().display().to_string(), ""))
    }

    #[test]
    fn the_verdict_names_the_rule_and_where_it_is_defined() {
        for (flags, allowed, why) in [
            ("publish ops/x", false, "rule \"1\" (/mast.toml:6, rule.1) of the node"),
            (
                "publish berlin/x --tenant acme --group field-1 --attr site=berlin",
                true,
                "rule \"own site\" (/mast.toml:10, tenant.acme.rule.1)",
            ),
            ("publish x --tenant acme --retain", false, "rule \"2\" (/mast.toml:14, tenant.acme.rule.2)"),
            ("receive news --tenant acme --user ann", true, "/acl:3"),
            ("subscribe $share/g/news --tenant acme --user ann", true, "/acl:3"),
            ("publish news --user ann", false, "no rule matches, and no line of /acl"),
            ("publish news --superuser", true, "a superuser, and no rule of the node matches"),
            ("publish $SYS/x --superuser", false, "$SYS topics are the broker's own"),
        ] {
            assert_eq!(verdict_for(flags), (allowed, why.to_owned()), "{flags}");
        }
    }
}
