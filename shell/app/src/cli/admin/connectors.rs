//! `mast connector`: bridges and integrations.

use super::args::{Access, TenantArg, duration};
use super::dead_letters::{self, Selection};
use super::http::escape;
use super::progress::Steps;
use super::report::{counted, its};
use crate::cli::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use mast_config::connector::ConnectorKeys;
use mast_config::kind::Kind;
use mast_config::selector::Selector;
use mast_core::identity::SHARED_MARK;
use serde_json::{Map, Value, json};
use std::time::Duration;

const COLUMNS: [&str; 15] = [
    "name",
    "type",
    "state",
    "node",
    "backlog",
    "waiting",
    "dead_letters",
    "oldest",
    "stalled_since",
    "delivered",
    "received",
    "filtered",
    "dead_lettered",
    "dropped",
    "last_error",
];
/// For a list that spans tenants.
const ALL_COLUMNS: [&str; 11] = [
    "tenant",
    "name",
    "type",
    "state",
    "tenants",
    "failing_tenants",
    "backlog",
    "dead_letters",
    "delivered",
    "dropped",
    "last_error",
];
/// For the tenants of a shared connector.
const TENANT_COLUMNS: [&str; 10] = [
    "tenant",
    "phase",
    "state",
    "node",
    "backlog",
    "dead_letters",
    "stalled_since",
    "delivered",
    "dropped",
    "last_error",
];

#[derive(Debug, Args)]
pub struct ConnectorArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// Act on a shared connector, which serves many tenants. Needs a global token.
    #[arg(long, global = true)]
    shared: bool,
    #[command(subcommand)]
    command: ConnectorCommand,
}

#[derive(Debug, Args)]
struct Named {
    /// Connector name.
    name: String,
}

#[derive(Debug, Args)]
struct WithSettings {
    /// Connector name.
    name: String,
    /// Keys of [tenant.<name>.connector.<name>]. Repeat a key for a list. KEY=@FILE reads the value from a file,
    /// KEY=@@TEXT is a value that starts with @, and KEY= removes the key.
    #[arg(required_unless_present_any = ["tenants", "plans"], value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// With --shared: the tenants to serve, separated by commas; * stands for any text. The same as tenants=.
    #[arg(long, value_name = "PATTERNS")]
    tenants: Option<String>,
    /// With --shared: the plans whose tenants are served too, separated by commas. The same as plans=.
    #[arg(long, value_name = "NAMES")]
    plans: Option<String>,
}

impl WithSettings {
    fn body(&self) -> Result<Value, Failure> {
        let mut arguments = self.settings.clone();
        arguments.extend(self.tenants.iter().map(|list| format!("tenants={list}")));
        arguments.extend(self.plans.iter().map(|list| format!("plans={list}")));
        body(&arguments)
    }

    fn has_selector(&self) -> bool {
        let is_selector = |setting: &String| setting.starts_with("tenants=") || setting.starts_with("plans=");
        self.tenants.is_some() || self.plans.is_some() || self.settings.iter().any(is_selector)
    }
}

#[derive(Debug, Args)]
struct Filters {
    /// Only those that cannot start, cannot reach their target, have stalled or are rejected.
    #[arg(long)]
    failing: bool,
    /// Only those in this state.
    #[arg(long, value_parser = ["connected", "connecting", "retrying", "disabled", "standby"])]
    state: Option<String>,
    /// Only those with this text in a name.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
}

impl Filters {
    fn query(&self) -> Vec<String> {
        let mut query = Vec::from_iter(self.failing.then(|| "failing=true".to_owned()));
        query.extend(self.state.iter().map(|state| format!("state={state}")));
        query.extend(self.search.iter().map(|text| format!("search={}", escape(text))));
        query
    }
}

#[derive(Debug, Args)]
struct Oldest {
    /// Connector name.
    name: String,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, Args)]
struct Sample {
    /// Connector name.
    name: String,
    /// Settings to try without storing them, as for `set`. For a connector that does not exist yet, all of them.
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// The sample's topic.
    #[arg(long)]
    topic: String,
    /// The sample's payload. @FILE reads it from a file, and @@TEXT is a payload that starts with @.
    #[arg(long, default_value = "{}", allow_hyphen_values = true)]
    payload: String,
    /// The publisher's client ID.
    #[arg(long)]
    client_id: Option<String>,
    /// The publisher's user name.
    #[arg(long)]
    username: Option<String>,
    /// A User Property. Repeatable.
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// PostgreSQL: print the CREATE TABLE statement that fits the sample instead of the row.
    #[arg(long)]
    ddl: bool,
}

#[derive(Debug, Subcommand)]
enum ConnectorCommand {
    /// List a tenant's connectors with their state and backlog.
    List {
        /// List the shared connectors and those of all tenants. Needs a global token. The filters need this or --shared.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        filters: Filters,
    },
    /// List the tenants of a shared connector with their state and backlog. Needs a global token.
    Tenants {
        /// Shared connector name.
        name: String,
        #[command(flatten)]
        filters: Filters,
    },
    /// Show a connector.
    Show(Named),
    /// Create a connector, such as: create hook url=https://example.com/mqtt 'topics=sensors/#'
    Create(WithSettings),
    /// Change some of a connector's settings.
    Set(WithSettings),
    /// Check that the target accepts a connection, a PostgreSQL table fits, and a webhook for alarms accepts a test message. Exits with 1 if not.
    Test {
        /// Connector name.
        name: String,
        /// The topic of a message to try. PostgreSQL inserts it and rolls it back; its default is the oldest of the backlog.
        #[arg(long)]
        topic: Option<String>,
        /// The payload of that message.
        #[arg(long, default_value = "{}", requires = "topic", allow_hyphen_values = true)]
        payload: String,
    },
    /// Show what a connector would send for a sample message. Exits with 1 if it would become a dead letter.
    Preview(Sample),
    /// Start all connectors of a restored copy, once it has replaced the original. Needs a global token.
    Start,
    /// Resume a disabled connector.
    Enable(Named),
    /// Stop contacting the target. The backlog is kept.
    Disable(Named),
    /// List the oldest 100 messages that the target has rejected. --json includes the payloads.
    DeadLetters(Named),
    /// Send the dead letters again.
    Resend(Oldest),
    /// Delete the dead letters.
    Purge(Oldest),
    /// Send the messages since a time again, as far as streams hold them. They keep their IDs.
    Rewind {
        /// Connector name.
        name: String,
        /// An age such as 2h, a date, a time such as 2026-12-01T08:00Z, or earliest.
        #[arg(long, value_name = "TIME")]
        to: String,
        /// How long to wait while the connector's backlog has no room.
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
        timeout: Duration,
    },
    /// Take a connector from its tenant, who then sees only its state and counters. Needs a global token.
    Lock(Named),
    /// Let the tenant read and change a connector, and so use its secrets and destination. Needs a global token.
    Unlock(Named),
    /// Delete a connector with its backlog and dead letters.
    Delete(Named),
}

impl ConnectorArgs {
    /// Whether the command uses the routes outside a tenant. Refuses the flags that it would ignore.
    fn is_global(&self) -> Result<bool, Failure> {
        use ConnectorCommand::*;
        match &self.command {
            List { all: false, filters } if !self.shared && !filters.query().is_empty() => {
                Err(Failure::usage("these filters need --all or --shared"))
            }
            List { all, .. } => Ok(*all || self.shared),
            Start if self.shared => Err(Failure::usage("this starts all connectors; remove --shared")),
            Start | Tenants { .. } => Ok(true),
            Create(change) | Set(change) if !self.shared && change.has_selector() => {
                Err(Failure::usage("only a shared connector has tenants and plans; add --shared"))
            }
            _ if !self.shared => Ok(false),
            DeadLetters(_) | Resend(_) | Purge(_) | Rewind { .. } => Err(Failure::usage(
                "each tenant has its own backlog and dead letters; instead of --shared, give -t TENANT and the name @NAME",
            )),
            Lock(_) | Unlock(_) => Err(Failure::usage("a shared connector is always locked")),
            Test { .. } | Preview(_) => Ok(true),
            Show(_) | Create(_) | Set(_) | Enable(_) | Disable(_) | Delete(_)
                if self.scope.tenant.is_some() =>
            {
                Err(Failure::usage(
                    "with --shared, this command concerns all the connector's tenants; remove -t",
                ))
            }
            Show(_) | Create(_) | Set(_) | Enable(_) | Disable(_) | Delete(_) => Ok(true),
        }
    }
}

fn with_query(path: &str, parameters: &[String]) -> String {
    if parameters.is_empty() { path.to_owned() } else { format!("{path}?{}", parameters.join("&")) }
}

fn list(job: &super::Job, path: &str, columns: &[&str]) -> Result<(), Failure> {
    let mut rows: Vec<Value> = job.all(path, u64::MAX)?;
    for row in &mut rows {
        if !job.json && row["rejecting"] == true {
            let cause = row["rejection_cause"].as_str().map(|cause| format!(" ({cause})"));
            row["state"] = json!(format!("rejecting{}", cause.unwrap_or_default()));
        }
    }
    job.table(rows, columns)
}

fn body(arguments: &[String]) -> Result<Value, Failure> {
    let mut settings = Map::new();
    for argument in arguments {
        let (key, text) =
            argument.split_once('=').ok_or_else(|| Failure::usage("write each setting as KEY=VALUE"))?;
        let text = match text.strip_prefix('@') {
            Some(path) if !path.starts_with('@') => {
                let read = mast_base::user_file::pki::read_as_text(path, mast_base::user_file::Limit::TEXT)
                    .map_err(|error| Failure::new(format!("{path}: {error}")))?;
                read.trim_end_matches('\n').to_owned()
            }
            rest => rest.unwrap_or(text).to_owned(),
        };
        if ["topics", "url"].contains(&key) && text.contains(',') && !text.contains('?') {
            eprintln!(
                "mast: warning: {key} is one item with a comma in it; for several, repeat the key: {key}=A {key}=B"
            );
        }
        // Commas can be part of a topic or header, but not of a keyword.
        let items = text
            .split(|c| c == '\n' || c == ',' && ["events", "tls_allow", "tenants", "plans"].contains(&key))
            .map(|item| json!(item.trim()));
        let is_list = ConnectorKeys::KEYS
            .iter()
            .chain(Selector::KEYS)
            .any(|known| known.name == key && known.kind == Kind::List);
        match settings.entry(key).or_insert(Value::Null) {
            value if text.is_empty() => *value = Value::Null,
            Value::Array(earlier) => earlier.extend(items),
            value if is_list => *value = items.collect(),
            value => *value = json!(text),
        }
    }
    Ok(json!({ "settings": settings }))
}

fn preview(job: &super::Job, path: &str, sample: &Sample) -> Result<(), Failure> {
    let payload = match sample.payload.strip_prefix('@') {
        Some(path) if !path.starts_with('@') => mast_base::user_file::Limit::mebibytes(1)
            .read(path)
            .map_err(|error| Failure::new(format!("{path}: {error}")))?
            .to_vec(),
        rest => rest.unwrap_or(&sample.payload).into(),
    };
    let properties = sample
        .properties
        .iter()
        .map(|property| property.split_once('=').map(|(name, value)| (name.to_owned(), json!(value))));
    let properties: Option<Map<_, _>> = properties.collect();
    let request = json!({
        "topic": sample.topic,
        "payload_base64": STANDARD.encode(payload),
        "client_id": sample.client_id,
        "username": sample.username,
        "user_properties": properties.ok_or_else(|| Failure::usage("write each property as NAME=VALUE"))?,
        "settings": body(&sample.settings)?["settings"],
    });
    let preview = job.client.send("POST", path, &request)?;
    let shown = preview[if sample.ddl { "ddl" } else { "body" }].as_str();
    if job.json {
        job.show(&preview)?;
    } else if let Some(text) = shown {
        super::print(format!("{text}\n").as_bytes())?;
    }
    match preview["outcome"].as_str() {
        Some("rejected") => Err(Failure::new(format!(
            "it would become a dead letter: {}",
            preview["error"].as_str().unwrap_or_default()
        ))),
        Some("no_route") => Err(Failure::new("no outbound route in topics matches this topic")),
        Some("filtered") if sample.ddl => Err(Failure::new(
            "`where` is false or `each` has no item for this sample; choose another with --payload",
        )),
        Some("filtered") => {
            eprintln!("mast: it would not be sent, because `where` is false or `each` has no item");
            Ok(())
        }
        _ if shown.is_none() => Err(Failure::usage("--ddl applies only to a PostgreSQL connector")),
        _ => Ok(()),
    }
}

/// Each request sends as much as the connector's backlog has room for.
fn rewind(job: &super::Job, path: &str, timeout: Duration) -> Result<(), Failure> {
    let mut after = String::new();
    let mut total = 0;
    let mut progress = Steps::start(timeout);
    let mut withheld = 0;
    loop {
        let step = job.client.send("POST", &format!("{path}{after}"), &())?;
        total += step["count"].as_u64().unwrap_or(0);
        if step["incomplete"] == true {
            eprintln!(
                "mast: some messages were evicted from the stream before they could be sent, or lost in a restore"
            );
        }
        withheld += step["withheld"].as_u64().unwrap_or(0);
        let Some(next) = step["next"].as_str() else { break };
        let waiting =
            if step["count"] == 0 { "; waiting for the connector to deliver its backlog" } else { "" };
        let previous = std::mem::replace(&mut after, format!("&after={}", escape(next)));
        progress.update(after != previous, format_args!("{total} messages added{waiting}"))?;
    }
    drop(progress);
    super::warn_withheld(withheld);
    job.report(format!("added {} to the connector's backlog", counted(total, "message")));
    job.show(&json!({ "rewound": total }))
}

pub fn run(args: ConnectorArgs) -> Result<(), Failure> {
    let is_global = args.is_global()?;
    let shared = args.shared;
    let noun = if shared { "shared connector" } else { "connector" };
    let flag = if shared { " --shared" } else { "" };
    let job = args.access.job()?;
    let owner = if is_global { "/api/v1".to_owned() } else { args.scope.base(&job)? };
    let base = format!("{owner}/connectors");
    // Alarms and tenants' lists show a shared connector's name with its mark.
    let at = |name: &str| {
        format!("{base}/{}", escape(if is_global { name.trim_start_matches(SHARED_MARK) } else { name }))
    };
    let mut sample_query = Vec::new();
    if shared && let Some(tenant) = &args.scope.tenant {
        sample_query.push(format!("tenant={}", escape(tenant)));
    }
    let enable = |name: &str, on: bool| {
        job.change(
            "PATCH",
            &at(name),
            &json!({ "settings": { "enabled": on } }),
            if on {
                format!("enabled the {noun} {name}")
            } else {
                format!("disabled the {noun} {name}; its backlog keeps growing")
            },
        )
    };
    let letters = |name: &str| dead_letters::DeadLetters {
        job: &job,
        path: at(name),
        owner: format!("the connector {name}"),
    };
    match args.command {
        ConnectorCommand::List { all, filters } if all || shared => {
            let mut query = filters.query();
            query.extend(shared.then(|| "shared=true".to_owned()));
            query.extend(args.scope.tenant.as_deref().map(|tenant| format!("tenant={}", escape(tenant))));
            list(&job, &with_query(&base, &query), &ALL_COLUMNS)
        }
        ConnectorCommand::List { .. } => list(&job, &base, &COLUMNS),
        ConnectorCommand::Tenants { name, filters } => {
            list(&job, &with_query(&format!("{}/tenants", at(&name)), &filters.query()), &TENANT_COLUMNS)
        }
        ConnectorCommand::Show(Named { name }) => job.get(&at(&name)),
        ConnectorCommand::Create(new) => {
            let name = &new.name;
            if job.client.exists(&at(name))? {
                return Err(Failure::new(format!(
                    "the {noun} {name} already exists; change it with `mast connector set{flag}`"
                )));
            }
            job.change_with("PUT", &at(name), &new.body()?, |created: Value| {
                let tenants = created["tenants"].as_u64().map(|count| format!(" of {}", counted(count, "tenant")));
                format!(
                    "created the {noun} {name} for messages{} from now on; check it with `mast connector test {name}{flag}`",
                    tenants.unwrap_or_default()
                )
            })
        }
        ConnectorCommand::Set(change) => job.change(
            "PATCH",
            &at(&change.name),
            &change.body()?,
            format!("updated the {noun} {}", change.name),
        ),
        ConnectorCommand::Test { name, topic, payload } => {
            let mut query = sample_query;
            query.extend(topic.map(|topic| format!("topic={}&payload={}", escape(&topic), escape(&payload))));
            let outcome =
                job.client.send("POST", &with_query(&format!("{}/test", at(&name)), &query), &())?;
            let failed = outcome["addresses"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|tested| !tested["error"].is_null());
            let errors = failed.map(|tested| {
                format!("{}: {}", super::show::cell(&tested["address"]), super::show::cell(&tested["error"]))
            });
            let errors = Vec::from_iter(errors).join("; ");
            job.show(&if job.json { outcome.clone() } else { json!({ "ok": outcome["ok"] }) })?;
            if errors.is_empty() && outcome["sent_message"] == true {
                job.report("the target accepted a test message; check that it is shown");
            } else if errors.is_empty() {
                job.report("the target accepted a connection; no message was delivered");
            }
            if errors.is_empty() { Ok(()) } else { Err(Failure::new(errors)) }
        }
        ConnectorCommand::Preview(sample) => {
            preview(&job, &with_query(&format!("{}/preview", at(&sample.name)), &sample_query), &sample)
        }
        ConnectorCommand::Start => job.change(
            "DELETE",
            "/api/v1/connector-hold",
            &(),
            "the enabled connectors of all tenants run".to_owned(),
        ),
        ConnectorCommand::Enable(Named { name }) => enable(&name, true),
        ConnectorCommand::Disable(Named { name }) => enable(&name, false),
        ConnectorCommand::DeadLetters(Named { name }) => letters(&name).list(),
        ConnectorCommand::Resend(Oldest { name, selection }) => letters(&name).resend(selection),
        ConnectorCommand::Purge(Oldest { name, selection }) => letters(&name).purge(selection),
        ConnectorCommand::Rewind { name, to, timeout } => {
            rewind(&job, &format!("{}/rewind?to={}", at(&name), escape(&to)), timeout)
        }
        ConnectorCommand::Lock(Named { name }) => {
            job.change("POST", &format!("{}/lock", at(&name)), &(), format!("locked the connector {name}"))
        }
        ConnectorCommand::Unlock(Named { name }) => job.change(
            "POST",
            &format!("{}/unlock", at(&name)),
            &(),
            format!("unlocked the connector {name}"),
        ),
        ConnectorCommand::Delete(Named { name }) => job.delete(&at(&name), |last| {
            format!(
                "deleted the {noun} {name} with {} and {}",
                its(&last["backlog"], "waiting message"),
                its(&last["dead_letters"], "dead letter")
            )
        }),
    }
}
