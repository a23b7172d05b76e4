//! A connector's expressions: its keys `where`, `each`, `fields`, `tags` and `columns`, and their defaults.

use super::connector::shared::TENANT_FIELD;
use super::connector::{Connector, ConnectorKeys, ConnectorType, Format, Problems};
use mast_expression::{Expression, Field, Mapping};

const MAX_FIELDS: usize = 100;
/// Every change to a connector compiles the expressions of all.
const MAX_TOTAL_BYTES: usize = 8 << 10;
/// PostgreSQL cuts a longer name.
const MAX_NAME_BYTES: usize = 63;
/// The payload is passed on as text, so that the database keeps its numbers exact.
const DEFAULT_COLUMNS: [&str; 6] =
    ["id=id", "time=time", "topic=topic", "client_id=client_id", "username=username", "payload=raw"];

/// What the values of a connector's fields become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// There are no fields.
    Message,
    /// A JSON object.
    Object,
    /// A point of InfluxDB, whose first values are tags. With `is_payload`, the last one holds the point's fields.
    Point { tags: usize, is_payload: bool },
    /// A row of the default table.
    DefaultRow,
    /// A row. The first column is the message's ID. With `adds_time`, the second one is used if the table has it.
    Row { adds_time: bool },
    /// A local connector's copy: those of `topic`, `payload` and `fields` that are set, in this order.
    Copy,
}

pub(super) fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(|c: char| c.is_control() || c == '\\')
}

fn compile(key: &'static str, entries: &[impl AsRef<str>], problems: &mut Problems) -> Vec<Field> {
    let mut fields: Vec<Field> = Vec::new();
    for entry in entries.iter().map(AsRef::as_ref) {
        // A variable alone names its field.
        let (name, source) = entry.split_once('=').unwrap_or((entry, entry));
        let (name, source) = (name.trim(), source.trim());
        match Expression::compile(source) {
            _ if !is_valid_name(name) => {
                problems.add(
                    key,
                    "write each as NAME=EXPRESSION, with a name of 1 to 63 bytes without backslashes",
                );
            }
            _ if fields.iter().any(|field| field.name == name) => {
                problems.add(key, format!("{name} is set twice"))
            }
            Err(error) => problems.add(key, format!("{name}: {error}")),
            Ok(expression) if !entry.contains('=') && !expression.is_variable(name) => {
                problems.add(key, format!("{name}: write it as NAME=EXPRESSION"));
            }
            Ok(expression) => fields.push(Field { name: name.to_owned(), expression }),
        }
    }
    fields
}

/// Puts the ID first, and adds it and the receive time unless a column has their name or value.
fn columns(keys: &ConnectorKeys, problems: &mut Problems) -> (Layout, Vec<Field>) {
    if keys.columns.is_empty() {
        return (Layout::DefaultRow, compile("columns", &DEFAULT_COLUMNS, problems));
    }
    let mut own = compile("columns", &keys.columns, problems);
    let find = |own: &[Field], name: &str| {
        let by_value = own.iter().position(|field| field.expression.is_variable(name));
        by_value.or_else(|| own.iter().position(|field| field.name == name))
    };
    let adds_time = find(&own, "time").is_none();
    let mut all = match find(&own, "id") {
        Some(index) => vec![own.remove(index)],
        None => compile("columns", &["id"], problems),
    };
    if adds_time {
        all.extend(compile("columns", &["time"], problems));
    }
    all.extend(own);
    (Layout::Row { adds_time }, all)
}

fn point(keys: &ConnectorKeys, problems: &mut Problems) -> (Layout, Vec<Field>) {
    let (mut all, is_payload) = (compile("tags", &keys.tags, problems), keys.fields.is_empty());
    problems.check(all.iter().all(|tag| tag.name != "time"), "tags", "InfluxDB reserves the name time");
    if keys.tags.is_empty() {
        all = compile("tags", &["topic"], problems);
    }
    // InfluxDB is faster with sorted tags.
    all.sort_by(|a, b| a.name.cmp(&b.name));
    let tags = all.len();
    all.extend(if is_payload {
        compile("fields", &["payload"], problems)
    } else {
        compile("fields", &keys.fields, problems)
    });
    let is_measurement = is_valid_name(&keys.measurement) && !keys.measurement.starts_with('#');
    problems.check(is_measurement, "measurement", "must be 1 to 63 bytes without backslashes or a leading #");
    (Layout::Point { tags, is_payload }, all)
}

fn copy(keys: &ConnectorKeys, problems: &mut Problems) -> Vec<Field> {
    let mut all = Vec::new();
    for (key, source) in [("topic", &keys.topic), ("payload", &keys.payload)] {
        let Some(source) = source else { continue };
        match Expression::compile(source) {
            Ok(expression) => all.push(Field { name: key.to_owned(), expression }),
            Err(error) => problems.add(key, error.to_string()),
        }
    }
    all.extend(compile("fields", &keys.fields, problems));
    all
}

/// Adds the tenant to a shared connector's fields. A message without fields has it in its envelope or in a header.
fn add_tenant(layout: &mut Layout, fields: &mut Vec<Field>, problems: &mut Problems) {
    let index = match layout {
        Layout::Message | Layout::Copy => return,
        Layout::Object | Layout::DefaultRow | Layout::Row { .. } => fields.len(),
        Layout::Point { tags, .. } => {
            let index = fields[..*tags].partition_point(|tag| tag.name.as_str() < TENANT_FIELD);
            *tags += 1;
            index
        }
    };
    fields.splice(index..index, compile("fields", &[TENANT_FIELD], problems));
}

pub(super) fn build(connector: &Connector, problems: &mut Problems) -> (Layout, Mapping) {
    let keys = &connector.keys;
    let kind = connector.kind;
    let all = || {
        keys.r#where
            .iter()
            .chain(&keys.each)
            .chain(&keys.fields)
            .chain(&keys.tags)
            .chain(&keys.columns)
            .chain(&keys.topic)
            .chain(&keys.payload)
    };
    if all().count() > MAX_FIELDS || all().map(String::len).sum::<usize>() > MAX_TOTAL_BYTES {
        let key = if keys.columns.is_empty() { "fields" } else { "columns" };
        problems.add(
            key,
            format!("a connector has at most {MAX_FIELDS} expressions, with {MAX_TOTAL_BYTES} bytes in all"),
        );
        return (Layout::Message, Mapping::default());
    }
    let condition = keys.r#where.as_ref().and_then(|source| {
        Expression::compile(source).map_err(|error| problems.add("where", error.to_string())).ok()
    });
    let (mut layout, mut fields) = match keys.format {
        _ if kind.has_key("columns") => columns(keys, problems),
        _ if kind == ConnectorType::Local => (Layout::Copy, copy(keys, problems)),
        Format::Influx => point(keys, problems),
        _ if keys.fields.is_empty() => (Layout::Message, Vec::new()),
        _ => (Layout::Object, compile("fields", &keys.fields, problems)),
    };
    if connector.is_shared {
        add_tenant(&mut layout, &mut fields, problems);
    }
    for (index, name) in keys.upsert.iter().enumerate() {
        if fields.iter().all(|field| field.name != *name) || keys.upsert[..index].contains(name) {
            problems.add(
                "upsert",
                format!("{name:?} must be one of the connector's columns, and be listed once"),
            );
            break;
        }
    }
    let uses_item =
        condition.iter().chain(fields.iter().map(|field| &field.expression)).any(Expression::uses_item);
    problems.check(!uses_item || keys.each.is_some(), "each", "is required for the variables item and index");
    let each = keys.each.as_ref().and_then(|source| {
        each(source, keys.format, layout, &fields).map_err(|problem| problems.add("each", problem)).ok()
    });
    (layout, Mapping::new(condition, fields).for_each(each))
}

fn each(source: &str, format: Format, layout: Layout, fields: &[Field]) -> Result<Expression, String> {
    let has_rows = match layout {
        Layout::Row { .. } | Layout::Copy => true,
        Layout::Point { is_payload, .. } => !is_payload,
        Layout::Object => format == Format::JsonEachRow,
        Layout::Message | Layout::DefaultRow => false,
    };
    if !has_rows {
        return Err("needs columns, or fields with format=influx or format=jsoneachrow".to_owned());
    }
    let is_shared = |id: &Field| !id.expression.is_variable("id") && !id.expression.uses_item();
    if matches!(layout, Layout::Row { .. }) && fields.first().is_some_and(is_shared) {
        return Err("the column id must use item or index, or only the first row would be stored".to_owned());
    }
    let list = Expression::compile(source).map_err(|error| error.to_string())?;
    if list.uses_item() { Err("cannot use the variables item and index".to_owned()) } else { Ok(list) }
}

impl Connector {
    /// Makes a whole default a decimal in InfluxDB's fields. Returns whether it has such a field.
    pub fn unify_numbers(&mut self) -> bool {
        let Layout::Point { tags, .. } = self.layout else { return false };
        self.mapping.unify_numbers_from(tags);
        self.mapping.fields()[tags..].iter().any(|field| field.expression.has_whole_default())
    }
}
