//! Commands that administer a running broker through its API.

mod args;
mod audit;
mod authenticators;
mod backups;
mod bans;
mod cluster;
mod connectors;
mod consequences;
mod contexts;
mod dead_letters;
mod devices;
mod enrollments;
mod find;
mod groups;
mod history;
mod http;
mod identity;
mod limits;
mod listeners;
mod manifest;
mod messages;
mod operators;
mod plans;
pub(super) mod progress;
mod queue;
mod recordings;
mod report;
mod restore;
mod retire;
mod rules;
mod services;
mod show;
mod status;
mod streams;
mod switches;
mod usage;
mod user_sessions;
mod users;

use super::{ConfigArgs, Failure, print};
pub use args::{Access, DropsArgs, RetainedArgs, RuleArgs, SessionArgs, TenantArgs, TokenArgs, UserArgs};
use args::{RetainedCommand, SessionCommand, TenantArg, TenantCommand, TokenCommand};
pub use audit::{AuditArgs, run as audit};
pub use authenticators::{AuthenticatorArgs, run as authenticator};
pub use backups::{BackupsArgs, backups};
pub use bans::{BanArgs, run as ban};
pub use cluster::{ClusterArgs, DrainArgs, cluster, drain};
pub use connectors::{ConnectorArgs, run as connector};
pub use contexts::{ContextArgs, run as context};
pub use devices::{
    AlarmsArgs, BusiestArgs, CertificatesArgs, DeviceArgs, alarms, busiest, certificates, device,
};
pub use enrollments::{EnrollmentArgs, run as enrollment};
pub use groups::{GroupArgs, run as group};
pub use history::{HistoryArgs, run as history};
use http::{Client, escape, parse};
pub use identity::{HostArgs, IdentityArgs, host, identity};
pub use limits::{LimitArgs, LoginsArgs, limit, logins};
pub use listeners::{ListenerArgs, run as listener};
pub use manifest::{ApplyArgs, ExportArgs, apply, export};
use mast_admin::access::recovery::{self, DirectoryKey};
use mast_api::declared::DeclaredSettings;
use mast_api::explain::{ExplainRequest, Explanation};
use mast_api::lockout::Suspension;
use mast_api::nodes::Gathered;
use mast_api::overview::Overview;
use mast_api::retained::RetainedMessage;
use mast_api::switches::SwitchSpec;
use mast_api::tenants::{NewTenant, TenantChange, TenantView};
use mast_api::tokens::NewToken;
use mast_api::wire::Page;
use mast_base::user_file::Limit;
pub use messages::{PublishArgs, RequestArgs, TraceArgs, publish, request, trace};
pub use operators::{BrandingArgs, OperatorArgs, branding, operator};
pub use plans::{PlanArgs, run as plan};
pub use recordings::{RecordArgs, run as record};
use report::{counted, its};
pub use restore::OnlineArgs;
pub use retire::{EraseArgs, RevokeArgs, erase, revoke};
pub use rules::rule;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
pub use services::{ServiceArgs, run as service};
pub use status::{StatusArgs, health, reload, status};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Read};
pub use streams::{StreamArgs, run as stream};
pub use usage::{UsageArgs, run as usage};
pub use users::user;

/// The context of an admin command: its API client and output format.
struct Job {
    client: Client,
    json: bool,
    /// The tenant that the command acts in, once that is known.
    scope: std::sync::OnceLock<String>,
}

impl Access {
    fn config(&self) -> Result<mast_config::Config, Failure> {
        ConfigArgs::of_file(self.config.clone())
            .sources()
            .load()
            .map_err(|e| Failure { message: e.to_string(), code: 78 })
    }

    fn with_token(&self, token: String) -> Result<Job, Failure> {
        let of_context = contexts::select(self)?.map(|context| context.address.clone());
        let address = match self.address.clone().or(of_context).or_else(|| std::env::var("MAST_ADMIN").ok()) {
            Some(address) => address,
            None => {
                let config = self.config()?;
                let first = config.admin_addresses.first().ok_or_else(|| {
                    Failure::usage(
                        "admin.bind is empty, so this broker has no API; use --address to reach another broker",
                    )
                })?;
                if config.admin.tls_cert.is_some() {
                    config.admin.public_url.clone().unwrap_or_else(|| format!("https://{first}"))
                } else {
                    first.to_string()
                }
            }
        };
        Ok(Job {
            client: Client { address, token, revision: None, yes: self.yes, confirmation: None },
            json: self.json,
            scope: Default::default(),
        })
    }

    fn job(&self) -> Result<Job, Failure> {
        let of_context = contexts::select(self)?.map(|context| &context.token_file);
        let token = match self.token_file.as_ref().or(of_context) {
            Some(path) => {
                Limit::SMALL.read_text(path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))?
            }
            None => std::env::var("MAST_TOKEN").map_err(|_| {
                Failure::usage("no token: set MAST_TOKEN, pass --token-file, or run `mast token reset`")
            })?,
        };
        let token = token.trim().to_owned();
        if token.contains(char::is_control) || token.is_empty() {
            return Err(Failure::usage("invalid token: expected a single line of text"));
        }
        self.with_token(token)
    }
}

/// Sends a POST request, and returns the response's body as it arrives.
pub(super) fn download(access: &Access, path: &str, body: &Value) -> Result<impl Read + use<>, Failure> {
    access.job()?.client.stream("POST", path, body.to_string())
}

impl TenantArg {
    fn base(&self, job: &Job) -> Result<String, Failure> {
        let tenant = job.tenant(self.tenant.clone())?;
        if tenant.is_none() && job.tenants(2).is_ok_and(|all| all.iter().any(|one| one.name != "default")) {
            eprintln!("mast: this is the tenant `default`; choose another with -t");
        }
        let name = tenant.unwrap_or_else(|| "default".to_owned());
        job.scope.get_or_init(|| name.clone());
        Ok(format!("/api/v1/tenants/{}", escape(&name)))
    }
}

/// The tenant of `--tenant`, `MAST_TENANT` or the context.
pub(super) fn named_tenant(flag: Option<String>) -> Option<String> {
    flag.or_else(|| std::env::var("MAST_TENANT").ok().filter(|name| !name.is_empty()))
        .or_else(|| contexts::active()?.tenant.clone())
}

/// The path of a list, narrowed to a tenant if one is given.
fn of_tenant(path: &str, tenant: Option<String>) -> String {
    tenant.map_or_else(|| path.to_owned(), |name| format!("{path}?tenant={}", escape(&name)))
}

/// Asks before a far-reaching change. Scripts, which have no terminal, are not asked.
fn confirm(question: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    eprint!("{question} [y/N] ");
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .map_err(|error| Failure::new(format!("standard input: {error}")))?;
    match &*line.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new("nothing was changed")),
    }
}

impl Job {
    /// The named tenant, or the one to which the token is limited.
    fn tenant(&self, flag: Option<String>) -> Result<Option<String>, Failure> {
        match named_tenant(flag) {
            Some(tenant) => Ok(Some(tenant)),
            None => Ok(self.client.scope()?.and_then(|scope| scope.tenant)),
        }
    }

    fn create_token(&self, path: &str, body: &impl Serialize) -> Result<(), Failure> {
        let created = self.client.send("POST", path, body)?;
        if created["bootstrap_revoked"] == true {
            eprintln!(
                "mast: the bootstrap token is now revoked. Save this token; if you lose it, run `mast token reset`."
            );
        }
        self.report(format!(
            "created the token {}; its secret is shown only now",
            show::cell(&created["id"])
        ));
        self.show(&created)
    }

    /// Prints an object. Null prints nothing, except with `--json`.
    fn show(&self, value: &Value) -> Result<(), Failure> {
        if self.json {
            return print(format!("{value}\n").as_bytes());
        }
        if value.is_null() { Ok(()) } else { print(show::object(value).as_bytes()) }
    }

    fn get(&self, path: &str) -> Result<(), Failure> {
        self.show(&self.client.get(path)?)
    }

    /// The item of a paged list whose `field` has this value.
    fn find(&self, path: &str, field: &str, value: &str) -> Result<Value, Failure> {
        pick(self.all(path, u64::MAX)?, field, value)
    }

    /// Prints a list that has no pages.
    fn items(&self, path: &str, columns: &[&str]) -> Result<(), Failure> {
        let page: Page<Value> = self.client.read(path)?;
        self.table(page.items, columns)
    }

    fn tenants(&self, at_most: u64) -> Result<Vec<TenantView>, Failure> {
        self.all("/api/v1/tenants", at_most)
    }

    /// Creates an object from its settings, unless it exists. `kind` is its command.
    fn declare(&mut self, kind: &str, path: &str, settings: &DeclaredSettings) -> Result<Value, Failure> {
        if self.client.exists(path)? {
            return Err(Failure::new(format!(
                "this {kind} already exists; change it with `mast {kind} set`"
            )));
        }
        self.client.revision = Some(0);
        self.client.send("PUT", path, settings)
    }

    /// Fetches up to `at_most` items of a paged list and prints them.
    fn list(&self, path: &str, columns: &[&str], at_most: u64) -> Result<(), Failure> {
        self.table(self.all::<Value>(path, at_most)?, columns)
    }

    /// The items of all pages.
    fn all<T: DeserializeOwned>(&self, path: &str, at_most: u64) -> Result<Vec<T>, Failure> {
        let (mut items, mut after) = (Vec::new(), String::new());
        let mut missing = Vec::<String>::new();
        let mark = if path.contains('?') { '&' } else { '?' };
        loop {
            let left = at_most.saturating_sub(items.len() as u64).min(1000);
            let page: Gathered<Page<T>> = self.client.read(&format!("{path}{mark}limit={left}{after}"))?;
            items.extend(page.body.items);
            missing.extend(page.missing.unwrap_or_default());
            match &page.body.next {
                Some(next) if (items.len() as u64) < at_most => after = format!("&after={}", escape(next)),
                _ => break,
            }
        }
        warn_missing(missing);
        Ok(items)
    }

    fn table(&self, items: Vec<impl Serialize>, columns: &[&str]) -> Result<(), Failure> {
        if self.json { self.show(&json!(items)) } else { print(show::table(&items, columns).as_bytes()) }
    }
}

fn pick(items: Vec<Value>, field: &str, value: &str) -> Result<Value, Failure> {
    let found = items.into_iter().find(|item| item[field] == value);
    found.ok_or_else(|| Failure::new(format!("nothing has the {field} {value:?}; `list` shows what exists")))
}

/// A request without its absent fields. The broker may read a null as "clear this field".
fn given(request: &impl Serialize) -> Value {
    let mut request = json!(request);
    if let Some(fields) = request.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    request
}

/// The settings of a group or stream that were given. The fields of `flags` are named like the keys.
fn declared_settings(flags: &impl Serialize, filter: Option<String>) -> DeclaredSettings {
    let mut settings: mast_config::given::Settings = serde_json::from_value(given(flags)).unwrap_or_default();
    settings.extend(filter.map(|filter| ("filter".to_owned(), Value::String(filter))));
    DeclaredSettings { settings }
}

fn warn_withheld(count: u64) {
    if count > 0 {
        eprintln!(
            "mast: {count} messages were left out, because a node rule denies them or they were erased"
        );
    }
}

/// Warns about each edge that did not respond.
fn warn_missing(nodes: impl IntoIterator<Item = String>) {
    for node in BTreeSet::from_iter(nodes) {
        eprintln!("mast: no answer from {node}: its data is missing from this result");
    }
}

/// Blanks around a secret are part of it, and rarely meant.
fn check_blanks(secret: &str) -> Result<(), &'static str> {
    if secret.trim() == secret { Ok(()) } else { Err("the secret has a leading or trailing blank") }
}

/// Reads a password from standard input, without its line ending.
fn read_password() -> Result<String, Failure> {
    if std::io::stdin().is_terminal() {
        eprint!("password (input is visible): ");
    }
    let mut text = String::new();

    let read = if std::io::stdin().is_terminal() {
        std::io::stdin().read_line(&mut text).map(|_| ())
    } else {
        Limit::SMALL.read_from(std::io::stdin()).and_then(|bytes| {
            text = mast_base::user_file::decode(&bytes)?;
            Ok(())
        })
    };
    read.and_then(|()| Limit::SMALL.check(text.len() as u64))
        .map_err(|e| Failure::new(format!("standard input: {e}")))?;
    let password = text.trim_start_matches('\u{FEFF}').trim_end_matches(['\r', '\n']);
    if let Err(problem) = check_blanks(password) {
        eprintln!("mast: warning: {problem}, which clients must send too");
    }
    Ok(password.to_owned())
}

/// What a tenant with this `usage` holds, for a sentence about its deletion.
fn contents(usage: &Value) -> String {
    let part = |field: &str, noun: &str| its(&usage[field], noun);
    format!(
        "{}, {}, {} and {}",
        part("users", "user"),
        part("sessions", "session"),
        part("log_messages", "stored message"),
        part("retained_messages", "retained message")
    )
}

pub fn tenant(args: TenantArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let at = |name: &str| format!("/api/v1/tenants/{}", escape(name));
    match args.command {
        TenantCommand::List => {
            job.list("/api/v1/tenants", &["name", "state", "owner", "description", "plan"], u64::MAX)
        }
        TenantCommand::Show { name } => job.get(&at(&name)),
        TenantCommand::Create { name, description, plan, adopt } => {
            let with_plan = plan.as_ref().map(|plan| format!(" with the plan {plan}")).unwrap_or_default();
            let body = NewTenant { name: name.clone(), description, plan, adopt };
            job.change("POST", "/api/v1/tenants", &body, format!("created the tenant {name}{with_plan}"))
        }
        TenantCommand::Set { name, description, plan, no_plan, switches } => {
            let mut parts = Vec::new();
            if description.is_some() {
                parts.push(format!("changed the description of the tenant {name}"));
            }
            parts.extend(plan.as_ref().map(|plan| format!("moved the tenant {name} to the plan {plan}")));
            if no_plan {
                parts
                    .push(format!("took the tenant {name} out of its plan; it keeps its streams and groups"));
            }
            if !parts.is_empty() {
                let plan = if no_plan { Some(None) } else { plan.map(Some) };
                job.change("PATCH", &at(&name), &TenantChange { description, plan }, parts.join(", and "))?;
            }
            for (switch, state) in switches.0 {
                let sentence = format!("turned {} {state} for the tenant {name}", switch.name());
                let body = SwitchSpec { enabled: state == "on" };
                job.change("PUT", &format!("{}/{}", at(&name), switch.name()), &body, sentence)?;
            }
            Ok(())
        }
        TenantCommand::Suspend { name, reason } => job.change(
            "PUT",
            &format!("{}/suspension", at(&name)),
            &Suspension { reason: reason.unwrap_or_default() },
            format!(
                "the tenant {name} is suspended: its clients are disconnected and refused, and its data stays"
            ),
        ),
        TenantCommand::Resume { name } => {
            job.remove(&format!("{}/suspension", at(&name)), format!("resumed the tenant {name}"))
        }
        TenantCommand::Delete { name, wait, timeout } => {
            let contents = contents(&job.client.get(&format!("{}/usage", at(&name))).unwrap_or_default());
            if !args.access.yes && job.client.exists(&at(&name))? {
                confirm(&format!("Delete the tenant {name} with {contents}?"))?;
            }
            let answer = job.client.send("DELETE", &at(&name), &())?;
            if !wait {
                job.report(format!("the tenant {name} is being deleted in the background, with {contents}; `mast tenant list` shows it until then"));
                return job.show_change(&answer);
            }
            let advice = "the deletion continues; `mast status` shows what may hold it up";
            let mut waiting = progress::Wait::start(timeout, advice);
            while job.client.exists(&at(&name))? {
                waiting.pause(format_args!("the tenant {name} is still being deleted"))?;
            }
            drop(waiting);
            job.report(format!("deleted the tenant {name} with {contents}"));
            Ok(())
        }
        TenantCommand::Usage { name } => job.get(&format!("{}/usage", at(&name))),
    }
}

pub fn token(args: TokenArgs) -> Result<(), Failure> {
    let job = || args.access.job();
    match args.command {
        TokenCommand::Reset { data_dir } => reset_token(&args.access, data_dir),
        TokenCommand::List { tenant } => {
            let columns = ["id", "tenant", "read_only", "expires", "description", "role"];
            let job = job()?;
            let mut tokens: Vec<Value> = job.all(&of_tenant("/api/v1/tokens", tenant), u64::MAX)?;
            for token in &mut tokens {
                if !job.json
                    && token["expires"].as_u64().is_some_and(|time| time <= mast_base::clock::Clock::wall().0)
                {
                    token["expires"] = json!("expired");
                }
            }
            job.table(tokens, &columns)
        }
        TokenCommand::Create { tenant, read_only, role, expires_in, until, description } => {
            let expires_in = expires_in
                .or(until.map(|time| time.saturating_sub(mast_base::clock::Clock::wall().0).div_ceil(1000)));
            let job = job()?;
            let body = NewToken { tenant: named_tenant(tenant), read_only, role, expires_in, description };
            job.create_token("/api/v1/tokens", &body)
        }
        TokenCommand::Show { id, tenant } => {
            let job = job()?;
            job.show(&job.find(&of_tenant("/api/v1/tokens", tenant), "id", &id)?)
        }
        TokenCommand::Revoke { id, tenant } => {
            if tenant.is_some() {
                job()?.find(&of_tenant("/api/v1/tokens", tenant), "id", &id)?;
            }
            let job = job()?;
            // First, because the token may be the caller's own.
            let tokens: Vec<Value> = job.all("/api/v1/tokens", u64::MAX)?;
            job.remove(&format!("/api/v1/tokens/{}", escape(&id)), report::revoked_token(&id, &tokens))
        }
    }
}

pub fn session(args: SessionArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    // `find` searches all tenants.
    let base = if matches!(args.command, SessionCommand::Find { .. }) {
        String::new()
    } else {
        args.scope.base(&job)?
    };
    let sessions = format!("{base}/sessions");
    let at = |client: &str| format!("{sessions}/{}", escape(client));
    match args.command {
        SessionCommand::List { client_prefix, user, connected } => {
            let mut query = Vec::new();
            query.extend(client_prefix.map(|p| format!("client_prefix={}", escape(&p))));
            query.extend(user.map(|u| format!("user={}", escape(&u))));
            query.extend(connected.map(|c| format!("connected={c}")));
            let mark = if query.is_empty() { "" } else { "?" };
            let columns = [
                "client",
                "user",
                "connected",
                "subscriptions",
                "queued",
                "inflight",
                "lag",
                "client_type",
                "connection.address",
            ];
            let mut rows: Vec<Value> = job.all(&format!("{sessions}{mark}{}", query.join("&")), u64::MAX)?;
            bans::Revocations::read(&job, job.scope.get()).mark_sessions(&mut rows);
            job.table(rows, &columns)
        }
        SessionCommand::Find { text, sort, limit } => {
            find::run(&job, args.scope.tenant, &text.unwrap_or_default(), &sort, limit)
        }
        SessionCommand::Subscribers { topic } => job.list(
            &format!("{base}/subscribers?topic={}", escape(&topic)),
            &["filter", "client", "qos", "connected"],
            u64::MAX,
        ),
        SessionCommand::Groups => job.list(
            &format!("{base}/groups"),
            &["name", "filter", "members", "connected", "inflight", "lag"],
            u64::MAX,
        ),
        SessionCommand::Queue { client } => {
            let columns = ["topic", "qos", "inflight", "size", "expires"];
            queue::list(&job, &format!("{}/queue", at(&client)), &columns, &at(&client), "queued")
        }
        SessionCommand::Purge { client } => queue::purge(&job, &format!("{}/queue", at(&client)), &client),
        SessionCommand::Show { client } => job.get(&at(&client)),
        SessionCommand::Subscriptions { client } => {
            let columns = ["filter", "qos", "no_local", "retain_as_published", "retain_handling", "id"];
            job.list(&format!("{}/subscriptions", at(&client)), &columns, u64::MAX)
        }
        SessionCommand::Disconnect { client: None, user } => {
            let sessions = user_sessions::UserSessions::find(&job, &base, &user)?;
            job.show(&json!({ "disconnected": sessions.disconnect(&job)? }))
        }
        SessionCommand::Disconnect { client: Some(client), .. } => job.change(
            "POST",
            &format!("{}/disconnect", at(&client)),
            &(),
            format!("disconnected {client}; it can connect again"),
        ),
        SessionCommand::Delete { client } => job.delete(&at(&client), |last| {
            format!(
                "deleted the session of {client} with {} and {}",
                its(&last["subscriptions"], "subscription"),
                its(&last["queued"], "waiting message")
            )
        }),
    }
}

pub fn retained(args: RetainedArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let base = format!("{}/retained", args.scope.base(&job)?);
    let at = |topic: &str| format!("{base}/message?topic={}", escape(topic));
    match args.command {
        RetainedCommand::List { filter } => {
            let columns = ["topic", "qos", "size", "expires"];
            job.list(&format!("{base}?filter={}", escape(&filter)), &columns, u64::MAX)
        }
        RetainedCommand::Get { topic } => {
            if job.json {
                return job.get(&at(&topic));
            }
            let RetainedMessage { payload, .. } = job.client.read(&at(&topic))?;
            let bytes = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, payload)
                .map_err(|_| Failure::new("the payload in the response is not base64"))?;
            print(&bytes)
        }
        RetainedCommand::Delete { topic } => {
            job.remove(&at(&topic), format!("deleted the retained message of {topic}"))
        }
    }
}

pub fn drops(args: DropsArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let drops = format!("{}/drops", args.scope.base(&job)?);
    if args.totals {
        let totals = &job.client.get(&format!("{drops}?limit=1"))?["totals"];
        if *totals == json!({}) {
            job.report("no dropped messages were counted");
        }
        return job.show(totals);
    }
    let mut query = vec![format!("order={}", if args.biggest { "biggest" } else { "newest" })];
    for (name, value) in [("reason", args.reason), ("client", args.client), ("topic", args.topic)] {
        query.extend(value.map(|value| format!("{name}={}", escape(&value))));
    }
    let columns = ["reason", "role", "client", "topic", "qos", "count", "bytes", "last"];
    let mut entries: Vec<Value> = job.all(&format!("{drops}?{}", query.join("&")), u64::MAX)?;
    for entry in &mut entries {
        // Messages that were dropped unread have neither a topic nor a size.
        if !job.json && entry["topic"] == "" && entry["bytes"] == 0 {
            entry["bytes"] = Value::Null;
        }
    }
    job.table(entries, &columns)?;
    if !job.json
        && let Ok(Overview { unrouted: count @ 1.., .. }) =
            job.client.read(&of_tenant("/api/v1/overview", job.scope.get().cloned()))
    {
        job.report(format!(
            "{} had no subscriber; `mast device` shows a client's topics",
            counted(count, "further message")
        ));
    }
    Ok(())
}

/// Asks a running broker whether a client may do something.
pub fn explain(
    access: Access,
    tenant: Option<String>,
    question: &ExplainRequest,
) -> Result<Explanation, Failure> {
    let job = access.job()?;
    parse(&job.client.send("POST", &format!("{}/explain", TenantArg { tenant }.base(&job)?), question)?)
}

fn reset_token(access: &Access, data_dir: Option<std::path::PathBuf>) -> Result<(), Failure> {
    let config = access.config()?;
    let request = |key: &str| access.with_token(key.to_owned())?.create_token("/api/v1/token-reset", &());
    if let (None, Some(key)) = (&data_dir, recovery::cluster_key(&config.cluster)) {
        request(&key)?;
    } else {
        let dir = data_dir.unwrap_or(config.data_dir);
        let unwritable = |e| {
            Failure::new(format!("{}: {e}; pass the broker's data directory with --data-dir", dir.display()))
        };
        request(DirectoryKey::create(&dir).map_err(unwritable)?.key())?;
    }
    eprintln!("mast: other tokens remain valid; remove lost ones with `mast token revoke`.");
    Ok(())
}
