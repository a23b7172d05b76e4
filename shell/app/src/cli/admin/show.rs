//! Formats API responses as plain-text tables and field lists.

pub use mast_base::terminal::printable;
use mast_base::timestamp::rfc3339;
use serde::Serialize;
use serde_json::{Value, json};

/// A list as a table: a header in capitals, columns as wide as their widest cell.
pub fn table(items: &[impl Serialize], columns: &[&str]) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(columns.iter().map(|c| c.rsplit('.').next().unwrap_or(c).to_uppercase()));
    let items = items.iter().map(|item| json!(item));
    table.add_rows(items.map(|item| columns.iter().map(move |column| shown(&item, column))));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
}

/// Columns with times, which the API gives in milliseconds since 1970.
const TIME_COLUMNS: [&str; 15] = [
    "created",
    "first",
    "since",
    "away_since",
    "at",
    "last",
    "until",
    "requested",
    "finished",
    "started",
    "expires",
    "oldest",
    "last_error_at",
    "stalled_since",
    "time",
];

fn shown(item: &Value, column: &str) -> String {
    field(column.rsplit('.').next().unwrap_or(column), find(item, column))
}

fn field(column: &str, value: &Value) -> String {
    match value.as_u64().filter(|_| TIME_COLUMNS.contains(&column)) {
        Some(ms) => rfc3339(ms),
        None => cell(value),
    }
}

/// Formats an object with one line per field.
pub fn object(value: &Value) -> String {
    let mut out = String::new();
    lines(value, "", &mut out);
    out
}

fn lines(value: &Value, prefix: &str, out: &mut String) {
    let Some(fields) = value.as_object() else {
        out.push_str(&format!("{}\n", cell(value)));
        return;
    };
    for (name, value) in fields {
        match value {
            Value::Object(inner) if !inner.is_empty() => lines(value, &format!("{prefix}{name}."), out),
            Value::Null => {}
            Value::String(pem) if pem.starts_with("-----BEGIN") => {
                out.push_str(&format!("{}:\n", printable(&format!("{prefix}{name}"))));
                out.extend(pem.lines().map(|line| format!("  {}\n", printable(line))));
            }
            other => {
                out.push_str(&format!("{}: {}\n", printable(&format!("{prefix}{name}")), field(name, other)))
            }
        }
    }
}

fn find<'a>(item: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(item, |value, part| &value[part])
}

pub fn text_cell(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { printable(text) }
}

/// Formats one value. Control characters are replaced, so that text from clients cannot control the terminal.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text_cell(text),
        Value::Object(fields) if fields.is_empty() => "-".to_owned(),
        Value::Array(items) if items.iter().all(|i| !i.is_object()) => {
            items.iter().map(cell).collect::<Vec<_>>().join(",")
        }
        other => printable(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_lines_up_and_control_characters_are_replaced() {
        let items = [json!({ "name": "a", "n": { "m": 1 } }), json!({ "name": "b\u{1b}long", "n": {} })];
        assert_eq!(table(&items, &["name", "n.m"]), "NAME    M\na       1\nb\u{FFFD}long  -\n");
        assert_eq!(object(&json!({ "a": 1, "b": null, "c": { "d": "x" } })), "a: 1\nc.d: x\n");
    }

    #[test]
    fn columns_align_by_display_width() {
        let rows = [serde_json::json!({ "id": "温度计", "qos": 1 }), serde_json::json!({ "id": "a" })];
        assert_eq!(super::table(&rows, &["id", "qos"]), "ID      QOS\n温度计  1\na       -\n");
    }
}
