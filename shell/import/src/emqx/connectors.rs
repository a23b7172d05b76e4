//! Converts the rules that republish messages, or pass them to a webhook, Kafka or PostgreSQL.

use super::format::node::Node;
use super::plan::Plan;
use super::republish::Republishers;
use super::{TENANT, condition, http};
use crate::document::{Document, Section};
use crate::report::Outcome;
use std::collections::BTreeSet;

const MAX_CONNECTORS: usize = 256;
const OTHER_TYPE: &str = "only HTTP, Kafka and PostgreSQL actions are converted";
const SENDS_METADATA: &str = "disabled, because it would also send the topic, client ID, user name and properties \
    as headers; enable it if the target may have them";
/// The fields of EMQX's messages, each with mast's expression.
const FIELDS: [(&str, &str); 8] = [
    ("id", "id"),
    ("clientid", "client_id"),
    ("username", "username"),
    ("topic", "topic"),
    ("qos", "qos"),
    ("payload", "text"),
    ("timestamp", "time"),
    ("publish_received_at", "time"),
];

/// `SELECT fields FROM topics WHERE condition`.
pub(super) struct Query<'a> {
    /// Names and expressions.
    fields: Vec<(&'a str, String)>,
    /// Whether it has `*`, which also selects a message's properties.
    selects_all: bool,
    topics: Vec<&'a str>,
    condition: Option<String>,
}

/// The parts of an action's settings. In a bridge of EMQX 5.0 to 5.3, they are one object.
struct Target<'a> {
    connector: &'a Node,
    parameters: &'a Node,
}

pub(super) fn convert(plan: &mut Plan<'_>, config: &Node) {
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
                Some(query) => {
                    count += 1;
                    if label == "republish" {
                        republishers.add(plan, query, action, &name)
                    } else {
                        connector(plan, config, query, label, &name)
                    }
                }
            };
            match converted {
                Ok((outcome, note)) => {
                    plan.report.add(outcome, rule.place(), &subject, format!("connector {name}: {note}"))
                }
                Err(reason) => plan.leave_out(rule, &subject, &reason),
            }
        }
    }
    for section in ["actions", "bridges"] {
        for (kind, _) in config.entries(section) {
            for (name, node) in config.entries(&format!("{section}.{kind}")) {
                let is_used = used.contains(&(current_type(kind), name));
                if node.is_enabled() && !is_used {
                    let is_converted_type =
                        ["http", "kafka_producer", "pgsql", "timescale"].contains(&current_type(kind));
                    let reason = if is_converted_type { "no enabled rule feeds it" } else { OTHER_TYPE };
                    plan.leave_out(node, &format!("{section}.{kind:.64}.{name:.64}"), reason);
                }
            }
        }
    }
}

/// The reason for SQL that is not a [`Query`].
fn why_not_converted(sql: &str) -> &'static str {
    let has_source = |prefix: &str| sql.split(['"', '\'']).any(|part| part.starts_with(prefix));
    if has_source("$events/") {
        "it reads events instead of messages; see docs/connectors.md#client-events"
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
) -> Result<(Outcome, &'static str), String> {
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
        "pgsql" | "timescale" => (Outcome::Decision, target.postgres(query, table)?),
        _ => return Err(OTHER_TYPE.into()),
    };
    if let Some(ssl) = connector.get("ssl")
        && target.has_tls()
    {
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

    fn webhook(&self, query: &Query<'_>, table: &mut Section) -> Result<(Outcome, &'static str), String> {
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
        if is_object(template) {
            headers.entry("content-type".to_owned()).or_insert("application/json");
        }
        let headers = http::header_lines(&headers);
        if headers.iter().chain([&url]).any(|text| text.contains("${")) {
            return Err("its URL or a header has a placeholder".into());
        }
        table.set("url", [url]).set("headers", headers);
        query.set_payload(template, table)?;
        if !is_object(template) {
            table.set("format", "raw").set("enabled", false);
            return Ok((Outcome::Decision, SENDS_METADATA));
        }
        // Each request is then one bare object. `raw` would add headers, and `json` an array around it.
        table.set("format", "jsoneachrow").set("batch", 1_u8);
        Ok((Outcome::Changed, "check its requests with `mast connector preview`"))
    }

    fn kafka(&self, query: &Query<'_>, table: &mut Section) -> Result<(Outcome, &'static str), String> {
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
        let template = self.parameters.text("message.value");
        query.set_payload(template, table)?;
        if !is_object(template) {
            table.set("format", "raw").set("enabled", false);
            return Ok((Outcome::Decision, SENDS_METADATA));
        }
        table.set("format", "json");
        if query.fields.iter().all(|(_, value)| value != "topic") {
            table.set("enabled", false);
            let note =
                "disabled, because a record's key would be the MQTT topic, which the rule does not select";
            return Ok((Outcome::Decision, note));
        }
        Ok((Outcome::Changed, "a record's key is now the MQTT topic"))
    }

    fn postgres(&self, query: &Query<'_>, table: &mut Section) -> Result<&'static str, String> {
        let server = self.connector.text("server").unwrap_or_default();
        let database = self.connector.text("database").unwrap_or_default();
        let options = if self.has_tls() { "?sslmode=verify-full" } else { "" };
        table.set("url", [format!("postgres://{server}/{database}{options}")]).set("enabled", false);
        set_login(self.connector, table)?;
        query
            .set_columns(self.parameters.text("sql").unwrap_or_default(), table)
            .ok_or("its SQL is not a plain INSERT of selected fields")?;
        Ok("disabled, because its table needs mast's column id; see docs/postgresql.md")
    }
}

fn set_login(login: &Node, table: &mut Section) -> Result<(), &'static str> {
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

/// Whether a template stands for all selected fields, as a JSON object.
fn is_object(template: Option<&str>) -> bool {
    template.is_none_or(|text| text.trim() == "${.}")
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// The text after a leading keyword.
fn after<'a>(text: &'a str, keyword: &str) -> Option<&'a str> {
    let (start, rest) = text.trim_start().split_at_checked(keyword.len())?;
    start.eq_ignore_ascii_case(keyword).then_some(rest.trim_start())
}

fn expression(field: &str) -> Option<String> {
    match field.strip_prefix("payload.") {
        Some(path) => path.split('.').all(is_identifier).then(|| field.to_owned()),
        None => FIELDS.iter().find(|(name, _)| *name == field).map(|(_, value)| (*value).to_owned()),
    }
}

impl<'a> Query<'a> {
    fn parse(sql: &'a str) -> Option<Query<'a>> {
        let rest = after(sql, "select").filter(|rest| rest.len() <= 8192)?;
        let (head, sources) = rest.split_at(rest.find(['"', '\''])?);
        let (selected, from) = head.trim_end().rsplit_once(char::is_whitespace)?;
        if !from.eq_ignore_ascii_case("from") {
            return None;
        }
        let mut fields = Vec::new();
        for item in selected.split(',') {
            match Vec::from_iter(item.split_whitespace())[..] {
                ["*"] => fields.extend(FIELDS.map(|(name, value)| (name, value.to_owned()))),
                [name] if is_identifier(name) => fields.push((name, expression(name)?)),
                [field, "as" | "AS", name] if is_identifier(name) => fields.push((name, expression(field)?)),
                _ => return None,
            }
        }
        let topic = |source: &'a str| {
            let topic = source.trim().strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?;
            let is_plain =
                !topic.starts_with('$') && !topic.contains(|c: char| c.is_whitespace() || "\"'".contains(c));
            is_plain.then_some(topic)
        };
        let mut closing_quotes = sources.match_indices(['"', '\'']).skip(1).step_by(2);
        let clause =
            closing_quotes.find_map(|(at, _)| Some((&sources[..=at], after(&sources[at + 1..], "where")?)));
        let sources = clause.map_or(sources, |(before, _)| before);
        let topics = sources.split(',').map(topic).collect::<Option<_>>()?;
        let selects_all = selected.split(',').any(|item| item.trim() == "*");
        let mut query = Query { fields, selects_all, topics, condition: None };
        if let Some((_, text)) = clause {
            query.condition = Some(condition::convert(text, |name| query.operand(name))?);
        }
        Some(query)
    }

    /// The expression for a name in `WHERE`, in which a selected field hides the message's own.
    fn operand(&self, path: &str) -> Option<String> {
        let root = path.split('.').next()?;
        if self.fields.iter().any(|(name, _)| *name == root) {
            self.resolve(&format!("${{{path}}}"))
        } else {
            expression(path)
        }
    }

    pub fn topics(&self) -> &[&'a str] {
        &self.topics
    }

    pub fn selects_all(&self) -> bool {
        self.selects_all
    }

    pub fn set_selection(&self, table: &mut Section) {
        table.set("topics", &self.topics).set("keep_qos0", true);
        if let Some(condition) = &self.condition {
            table.set("where", condition);
        }
    }

    /// The expression for a template that is a single placeholder.
    pub fn resolve(&self, template: &str) -> Option<String> {
        let path = template.trim().strip_prefix("${")?.strip_suffix('}')?.trim_start_matches('.');
        let selected =
            |wanted: &str| self.fields.iter().rfind(|(name, _)| *name == wanted).map(|(_, value)| value);
        if path.starts_with("payload.") && selected("payload")? == "text" {
            expression(path)
        } else {
            selected(path).cloned()
        }
    }

    pub fn set_payload(&self, template: Option<&str>, table: &mut Section) -> Result<(), &'static str> {
        if is_object(template) {
            table.set(
                "fields",
                Vec::from_iter(self.fields.iter().map(|(name, value)| format!("{name}={value}"))),
            );
        } else if template.and_then(|text| self.resolve(text)).as_deref() != Some("text") {
            return Err("its template is neither ${payload} nor ${.}; see docs/expressions.md");
        }
        Ok(())
    }

    fn set_columns(&self, sql: &str, table: &mut Section) -> Option<()> {
        let (name, rest) = after(after(sql, "insert")?, "into")?.split_once('(')?;
        let (names, rest) = rest.split_once(')')?;
        let values =
            after(rest, "values")?.trim_end().trim_end_matches(';').strip_prefix('(')?.strip_suffix(')')?;
        if sql.contains('"') || names.split(',').count() != values.split(',').count() {
            return None;
        }
        let mut columns = Vec::new();
        for (name, value) in names.split(',').zip(values.split(',')) {
            let compact =
                value.to_ascii_lowercase().replace(|c: char| c.is_whitespace() || "()".contains(c), "");
            let is_time = compact == "to_timestamp${timestamp}::bigint/1000";
            let value = self.resolve(if is_time { "${timestamp}" } else { value })?;
            columns.push(format!("{}={value}", name.trim().to_ascii_lowercase()));
        }
        table.set("table", name.trim().to_ascii_lowercase()).set("columns", columns);
        Some(())
    }
}
