//! Converts the rules that republish messages, or pass them to a webhook, Kafka or PostgreSQL.

use super::format::node::Node;
use super::plan::Plan;
use super::query::{MISSING_FIELDS, Query, level_of};
use super::republish::Republishers;
use super::{TENANT, http, template};
use crate::document::{Document, Section};
use crate::report::Outcome;
use std::collections::BTreeSet;

const MAX_CONNECTORS: usize = 256;
const OTHER_TYPE: &str = "only republish, HTTP, Kafka and PostgreSQL actions are converted";
const SENDS_METADATA: &str = "disabled, because it would also send the topic, client ID, user name and properties \
    as headers; enable it if the target may have them";
const OTHER_TEMPLATE: &str =
    "its template is neither ${payload} nor a JSON object of selected fields; see docs/expressions.md";
const OTHER_EVENTS: &str = "it reads events, of which only connects, disconnects and subscriptions are converted, without WHERE and \
    for a webhook or Kafka; see docs/connectors.md#client-events and docs/devices.md#presence";
const SENDS_EVENTS: &str = "its target gets mast's client events, with type, client_id, time and address in place of \
    event, clientid, timestamp and peername; see docs/connectors.md#client-events";
const OTHER_KEY: &str = "; a record's key is now the MQTT topic, and decides its partition, so adapt consumers that use the key, \
    or select a level of the topic with key_level";
const OTHER_PARTITIONS: &str = "; keys map to partitions as in Java's default partitioner, which EMQX does not use, so let \
    consumers finish EMQX's records first if they rely on the order per key";

/// The key of a Kafka action's records.
enum Key {
    Topic,
    /// A level of the topic, from 1.
    Level(u16),
    /// The client ID, which EMQX uses unless the operator has chosen a key.
    Default,
    Other,
}

impl Key {
    fn of(query: &Query<'_>, template: Option<&str>) -> Key {
        let Some(template) = template.filter(|text| *text != "${.clientid}") else { return Key::Default };
        match query.resolve(template) {
            Some(field) if field == "topic" => Key::Topic,
            field => field.as_deref().and_then(level_of).map_or(Key::Other, Key::Level),
        }
    }
}

/// The parts of an action's settings. In a bridge of EMQX 5.0 to 5.3, they are one object.
struct Target<'a> {
    connector: &'a Node,
    parameters: &'a Node,
}

/// What a webhook or Kafka action sends.
enum Body {
    Payload,
    Fields { fields: Vec<String>, is_whole_message: bool },
    Event { is_whole_event: bool },
}

impl Body {
    fn of(query: &Query<'_>, template: Option<&str>) -> Result<Body, &'static str> {
        let is_whole = query.selects_all() && template::is_selection(template);
        if query.reads_events() {
            Ok(Body::Event { is_whole_event: is_whole })
        } else if template::is_payload(query, template) {
            Ok(Body::Payload)
        } else {
            let fields = template::fields(query, template).ok_or(OTHER_TEMPLATE)?;
            Ok(Body::Fields { fields, is_whole_message: is_whole })
        }
    }

    /// Returns the outcome and note for the report. `format` and `note` apply to a JSON object.
    fn set(self, table: &mut Section, format: &str, note: &str) -> (Outcome, String) {
        table.set("format", if matches!(self, Body::Payload) { "raw" } else { format });
        match self {
            Body::Payload => {
                table.set("enabled", false);
                (Outcome::Decision, SENDS_METADATA.to_owned())
            }
            Body::Fields { fields, is_whole_message } => {
                table.set("fields", fields);
                (
                    Outcome::Changed,
                    if is_whole_message { format!("{MISSING_FIELDS}; {note}") } else { note.to_owned() },
                )
            }
            Body::Event { is_whole_event: true } => (Outcome::Decision, SENDS_EVENTS.to_owned()),
            Body::Event { is_whole_event: false } => {
                table.set("enabled", false);
                (
                    Outcome::Decision,
                    format!("disabled, because it cannot select or reshape fields: {SENDS_EVENTS}"),
                )
            }
        }
    }
}

/// Reports a rule that reads user names. mast drops those that nothing has checked.
fn report_unchecked_names(plan: &mut Plan<'_>, query: &Query<'_>, rule: &Node, subject: &str) {
    let cause = "a client on a listener without an authenticator has no user name in mast";
    if query.compares_user_name() {
        plan.report.add(
            Outcome::Decision,
            rule.place(),
            subject,
            format!("{cause}, so a comparison with username is false"),
        );
    } else if query.fields().iter().any(|(_, value)| value == "username") {
        plan.report.add(
            Outcome::Changed,
            rule.place(),
            subject,
            format!("{cause}, so its username is \"undefined\", or NULL in SQL"),
        );
    }
}

pub(super) fn convert(plan: &mut Plan<'_>, config: &Node, has_anonymous: bool) {
    let mut used = BTreeSet::new();
    let mut republishers = Republishers::default();
    let mut count = 0;
    for (id, rule) in config.entries("rule_engine.rules") {
        rule.mark_reported();
        let actions = rule.items("actions");
        if !rule.is_enabled() || actions.is_empty() {
            plan.report.add(
                Outcome::NotNeeded,
                rule.place(),
                &format!("rule {id:.64}"),
                "disabled, or without actions",
            );
            continue;
        }
        let sql = rule.text("sql").unwrap_or_default();
        let query = Query::parse(sql);
        let stem = format!("{id:.50}").replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        for action in actions {
            let label = action.scalar().or_else(|| action.get("function")?.scalar()).unwrap_or_default();
            let subject = format!("rule {id:.64}, action {label:.64}");
            used.extend(label.split_once(':').map(|(kind, name)| (current_type(kind), name)));
            let name = format!("{stem}-{}", count + 1);
            let converted = match &query {
                _ if !label.contains(':') && label != "republish" => {
                    Err("this built-in action is not converted".into())
                }
                _ if count == MAX_CONNECTORS => Err(format!("only {MAX_CONNECTORS} actions are converted")),
                None => Err(why_not_converted(sql).into()),
                Some(query) if query.reads_events() && label == "republish" => Err(OTHER_EVENTS.into()),
                Some(query) => {
                    count += 1;
                    if label == "republish" {
                        republishers
                            .add(plan, query, action, &name)
                            .map(|(outcome, note)| (outcome, note.to_owned()))
                    } else {
                        connector(plan, config, query, label, &name)
                    }
                }
            };
            match converted {
                Ok((outcome, note)) => {
                    plan.report.add(outcome, rule.place(), &subject, format!("connector {name}: {note}"));
                    if has_anonymous && let Some(query) = &query {
                        report_unchecked_names(plan, query, rule, &subject);
                    }
                }
                Err(reason) => plan.leave_out(rule, &subject, &reason),
            }
        }
    }
    report_disabled_connectors(plan, config);
    for section in ["actions", "bridges"] {
        for (kind, _) in config.entries(section) {
            for (name, node) in config.entries(&format!("{section}.{kind}")) {
                let is_used = used.contains(&(current_type(kind), name));
                let subject = format!("{section}.{kind:.64}.{name:.64}");
                if !node.is_enabled() {
                    if !is_used {
                        plan.report.add(Outcome::NotNeeded, node.place(), &subject, "disabled");
                    }
                    continue;
                }
                if node.text("local_topic").is_some() {
                    let note =
                        "the messages of its local_topic are not sent; create a connector with that filter";
                    plan.report.add(Outcome::Decision, node.place(), &subject, note);
                }
                if !is_used {
                    let is_converted_type =
                        ["http", "kafka_producer", "pgsql", "timescale"].contains(&current_type(kind));
                    let reason = if is_converted_type { "no enabled rule feeds it" } else { OTHER_TYPE };
                    plan.leave_out(node, &subject, reason);
                }
            }
        }
    }
}

/// Keeps the section from needing a decision if none of its connectors runs.
fn report_disabled_connectors(plan: &mut Plan<'_>, config: &Node) {
    let Some(section) = config.peek("connectors") else { return };
    // Reading the original would hide the enabled ones from the list of the settings that were not converted.
    let copy = section.clone();
    let kinds: Vec<&str> = copy.keys().filter(|kind| copy.peek(kind).is_some()).collect();
    // A value that is not an object has no keys or entries either.
    let is_disabled = |kind: &str| {
        let connectors = copy.entries(kind);
        !connectors.is_empty() && connectors.iter().all(|(_, connector)| !connector.is_enabled())
    };
    if !kinds.is_empty() && kinds.into_iter().all(is_disabled) {
        section.mark_reported();
        plan.report.add(Outcome::NotNeeded, section.place(), "connectors", "all are disabled");
    }
}

/// The reason for SQL that is not a [`Query`].
fn why_not_converted(sql: &str) -> &'static str {
    let has_source = |prefix: &str| sql.split(['"', '\'']).any(|part| part.starts_with(prefix));
    if has_source("$events/") {
        OTHER_EVENTS
    } else if has_source("$bridges/") || has_source("$sources/") {
        "it reads from a bridge or a source; see docs/bridges.md"
    } else if has_source("$") {
        "it reads a topic that starts with $"
    } else {
        "its SQL has a field, function or clause that is not converted; see docs/expressions.md"
    }
}

fn current_type(kind: &str) -> &str {
    match kind {
        "webhook" => "http",
        "kafka" => "kafka_producer",
        other => other,
    }
}

fn connector(
    plan: &mut Plan<'_>,
    config: &Node,
    query: &Query<'_>,
    label: &str,
    name: &str,
) -> Result<(Outcome, String), String> {
    let (written_type, id) = label.split_once(':').unwrap_or_default();
    let kind = current_type(written_type);
    let action = config
        .get(&format!("actions.{kind}.{id}"))
        .or_else(|| config.get(&format!("bridges.{written_type}.{id}")));
    let action = action.ok_or("the action is not defined")?;
    let connector = match action.text("connector") {
        Some(id) => config.get(&format!("connectors.{kind}.{id}")).ok_or("its connector is not defined")?,
        None => action,
    };
    let target =
        Target { connector, parameters: action.get("parameters").or(action.get("kafka")).unwrap_or(action) };
    let mut document = Document::default();
    let table = document.table(&format!("tenant.{TENANT}.connector.{name}"), action.place());
    query.set_selection(table);
    table.set("enabled", action.is_enabled() && connector.is_enabled());
    let note = match kind {
        "http" => target.webhook(query, table)?,
        "kafka_producer" => target.kafka(query, table)?,
        "pgsql" | "timescale" if query.reads_events() => return Err(OTHER_EVENTS.into()),
        "pgsql" | "timescale" => (Outcome::Decision, target.postgres(query, table)?.to_owned()),
        _ => return Err(OTHER_TYPE.into()),
    };
    if let Some(ssl) = connector.get("ssl")
        && target.has_tls()
    {
        http::accept_verification(ssl);
        for (from, to) in [("cacertfile", "ca_file"), ("certfile", "cert_file"), ("keyfile", "key_file")] {
            if ssl.text(from).is_some() {
                table.set_path(to, &plan.pem_file(ssl, from)?);
            }
        }
    }
    plan.document.append(document.validated()?);
    Ok(note)
}

impl Target<'_> {
    fn has_tls(&self) -> bool {
        self.connector.flag("ssl.enable") == Some(true)
    }

    fn webhook(&self, query: &Query<'_>, table: &mut Section) -> Result<(Outcome, String), String> {
        if self.parameters.text("method").is_some_and(|method| method != "post") {
            return Err("mast's webhooks use only POST".into());
        }
        let mut url = self.connector.text("url").unwrap_or_default().to_owned();
        if let Some(path) = self.parameters.text("path") {
            url = format!("{}/{}", url.trim_end_matches('/'), path.trim_start_matches('/'));
        }
        let mut headers = http::headers(self.connector);
        headers.extend(http::headers(self.parameters));
        let template = self.parameters.text("body");
        let body = Body::of(query, template)?;
        if !matches!(body, Body::Payload) {
            headers.entry("content-type".to_owned()).or_insert("application/json");
        }
        let headers = http::header_lines(&headers);
        if headers.iter().chain([&url]).any(|text| text.contains("${")) {
            return Err("its URL or a header has a placeholder".into());
        }
        table.set("url", [url]).set("headers", headers);
        if !matches!(body, Body::Payload) {
            table.set("batch", 1_u8);
        }
        // Each request is then one bare object. `raw` would add headers, and `json` an array around it.
        Ok(body.set(table, "jsoneachrow", "check its requests with `mast connector preview`"))
    }

    fn kafka(&self, query: &Query<'_>, table: &mut Section) -> Result<(Outcome, String), String> {
        let scheme = if self.has_tls() { "kafkas" } else { "kafka" };
        let hosts = self.connector.text("bootstrap_hosts").unwrap_or_default().split(',');
        table.set("url", Vec::from_iter(hosts.map(|host| format!("{scheme}://{}", host.trim()))));
        let topic = self.parameters.text("topic").filter(|topic| !topic.contains("${"));
        table.set("kafka_topic", topic.ok_or("it has no fixed Kafka topic")?);
        if let Some(login) =
            self.connector.get("authentication").filter(|login| login.scalar() != Some("none"))
        {
            let mechanism = if login.scalar().is_some() { None } else { login.text("mechanism") };
            table.set("sasl", mechanism.ok_or("mast lacks its SASL mechanism")?.replace('_', "-"));
            set_login(login, table)?;
        }
        let body = Body::of(query, self.parameters.text("message.value"))?;
        let key = Key::of(query, self.parameters.text("message.key"));
        let has_topic = query.fields().iter().any(|(_, value)| value == "topic");
        let reveals_topic =
            matches!(body, Body::Fields { .. }) && !has_topic && !matches!(key, Key::Level(_));
        let (mut outcome, mut note) =
            body.set(table, "json", "check its records with `mast connector preview`");
        if reveals_topic {
            table.set("enabled", false);
            outcome = Outcome::Decision;
            note = "disabled, because the rule does not select the MQTT topic".to_owned();
        }
        match key {
            Key::Topic => {}
            Key::Default | Key::Other if query.reads_events() => note += "; a record's key is the client ID",
            Key::Level(level) => {
                table.set("key_level", level);
                note +=
                    "; key_level also counts empty levels, and a topic without that level is the key itself";
            }
            Key::Default => note += OTHER_KEY,
            Key::Other => {
                outcome = Outcome::Decision;
                note += OTHER_KEY;
            }
        }
        Ok((outcome, note + OTHER_PARTITIONS))
    }

    fn postgres(&self, query: &Query<'_>, table: &mut Section) -> Result<&'static str, String> {
        let server = self.connector.text("server").unwrap_or_default();
        let database = self.connector.text("database").unwrap_or_default();
        let options = if self.has_tls() { "?sslmode=verify-full" } else { "" };
        table.set("url", [format!("postgres://{server}/{database}{options}")]).set("enabled", false);
        set_login(self.connector, table)?;
        template::set_columns(query, self.parameters.text("sql").unwrap_or_default(), table)
            .ok_or("its SQL is not a plain INSERT of selected fields")?;
        Ok(
            "disabled, because its table needs a column id of mast's type; see docs/postgresql.md. NOW() becomes the time at which \
            mast received the message, which is UTC in a column without a time zone",
        )
    }
}

pub(super) fn set_login(login: &Node, table: &mut Section) -> Result<(), &'static str> {
    for key in ["username", "password"] {
        match login.text(key) {
            Some(value) if value.starts_with("file://") => {
                return Err("its password is in a file, which is not read");
            }
            Some(value) => _ = table.set(key, value),
            None => {}
        }
    }
    Ok(())
}
