//! Converts an action's templates to expressions. As in EMQX, a missing value is `undefined` in text and JSON, and NULL in SQL.

use super::query::{Query, after, items};
use crate::document::Section;
use serde_json::Value;

const MAX_TEMPLATE_BYTES: usize = 8192;
/// Marks a placeholder outside quotes, which makes a template valid JSON.
const BARE: char = '\u{1}';

/// Whether a template stands for all selected fields, as a JSON object.
pub(super) fn is_selection(template: Option<&str>) -> bool {
    template.is_none_or(|text| matches!(text.trim(), "${.}" | ""))
}

fn literal(text: &str) -> String {
    Value::from(text).to_string()
}

fn as_json(field: &str) -> String {
    match field {
        "text" => "lossy(raw)".to_owned(),
        "username" => "(username == null ? \"undefined\" : username)".to_owned(),
        _ if field.starts_with("payload.") => format!("{}.orValue(\"undefined\")", field.replace('.', ".?")),
        _ => field.to_owned(),
    }
}

fn as_text(field: &str) -> String {
    match field {
        "text" | "username" | "topic" | "client_id" | "id" => as_json(field),
        _ => format!("string({})", as_json(field)),
    }
}

/// The expression for a text with placeholders.
pub(super) fn text(query: &Query<'_>, template: &str) -> Option<String> {
    let mut pieces = template.split("${");
    let mut terms = vec![literal(pieces.next()?)];
    for piece in pieces {
        let (path, text) = piece.split_once('}')?;
        terms.extend([as_text(&query.field(path)?), literal(text)]);
    }
    if terms.len() > 1 {
        terms.retain(|term| term != "\"\"");
    }
    Some(terms.join(" + "))
}

/// Puts each placeholder that is outside a string into one.
fn quote_placeholders(template: &str) -> Option<String> {
    let mut json = String::new();
    let mut is_in_string = false;
    let mut chars = template.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '$' if !is_in_string && chars.next_if_eq(&'{').is_some() => {
                let path = String::from_iter(chars.by_ref().take_while(|c| *c != '}'));
                json += &literal(&format!("{BARE}{path}"));
            }
            '\\' => json.extend([c, chars.next()?]),
            _ => {
                is_in_string ^= c == '"';
                json.push(c);
            }
        }
    }
    Some(json)
}

fn value_expression(query: &Query<'_>, value: &Value) -> Option<String> {
    Some(match value {
        Value::String(template) => match template.strip_prefix(BARE).map(|path| query.field(path)) {
            // The payload becomes part of the JSON.
            Some(Some(field)) if field == "text" => "payload".to_owned(),
            Some(field) => as_json(&field?),
            None => text(query, template)?,
        },
        Value::Array(list) => {
            let list: Vec<String> =
                list.iter().map(|item| value_expression(query, item)).collect::<Option<_>>()?;
            format!("[{}]", list.join(", "))
        }
        Value::Object(_) => {
            let entries =
                members(query, value)?.into_iter().map(|(name, value)| format!("{}: {value}", literal(name)));
            format!("{{{}}}", Vec::from_iter(entries).join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    })
}

fn members<'a>(query: &Query<'_>, object: &'a Value) -> Option<Vec<(&'a str, String)>> {
    let member = |(name, value): (&'a String, &Value)| {
        let is_plain = !name.contains([BARE, '=', '$']);
        is_plain.then_some(name.as_str()).zip(value_expression(query, value))
    };
    object.as_object()?.iter().map(member).collect()
}

/// mast's `fields` for a template that gives a JSON object.
pub(super) fn fields(query: &Query<'_>, template: Option<&str>) -> Option<Vec<String>> {
    if is_selection(template) {
        return Some(
            query.fields().iter().map(|(name, field)| format!("{name}={}", as_json(field))).collect(),
        );
    }
    let template = template.filter(|text| text.len() <= MAX_TEMPLATE_BYTES)?;
    let object: Value = serde_json::from_str(&quote_placeholders(template)?).ok()?;
    let fields =
        Vec::from_iter(members(query, &object)?.into_iter().map(|(name, value)| format!("{name}={value}")));
    (!fields.is_empty()).then_some(fields)
}

/// Whether a template is the message's payload, unchanged.
pub(super) fn is_payload(query: &Query<'_>, template: Option<&str>) -> bool {
    template.and_then(|text| query.resolve(text)).as_deref() == Some("text")
}

/// The expression for a value of an INSERT.
fn column(query: &Query<'_>, value: &str) -> Option<String> {
    let compact = value.to_ascii_lowercase().replace(|c: char| c.is_whitespace() || "()".contains(c), "");
    if let Some(text) = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        return (!text.contains(['\'', '$'])).then(|| literal(text));
    }
    let field = match compact.as_str() {
        "now" | "current_timestamp" => "time".to_owned(),
        "to_timestamp${timestamp}::bigint/1000" => query.field("timestamp")?,
        "true" | "false" | "null" => compact.clone(),
        _ if value.parse::<i64>().is_ok() => value.to_owned(),
        // PostgreSQL converts the value to the column's type.
        _ => match value.split_once("::") {
            Some((placeholder, cast)) if super::query::is_identifier(cast.trim()) => {
                query.resolve(placeholder)?
            }
            Some(_) | None => query.resolve(value)?,
        },
    };
    Some(match field.as_str() {
        "text" => "raw".to_owned(),
        _ if field.starts_with("payload.") => field.replace('.', ".?"),
        _ => field,
    })
}

/// Sets the table and the columns of a plain INSERT.
pub(super) fn set_columns(query: &Query<'_>, sql: &str, table: &mut Section) -> Option<()> {
    let (name, rest) = after(after(sql, "insert")?, "into")?.split_once('(')?;
    let (names, rest) = rest.split_once(')')?;
    let values =
        items(after(rest, "values")?.trim_end().trim_end_matches(';').strip_prefix('(')?.strip_suffix(')')?);
    if sql.contains('"') || names.split(',').count() != values.len() {
        return None;
    }
    let mut columns = Vec::new();
    for (name, value) in names.split(',').zip(values) {
        columns.push(format!("{}={}", name.trim().to_ascii_lowercase(), column(query, value)?));
    }
    table.set("table", name.trim().to_ascii_lowercase()).set("columns", columns);
    Some(())
}
