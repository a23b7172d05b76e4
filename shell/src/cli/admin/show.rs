//! Answers of the API as tables of plain text, or as they came.

use crate::client::format::iso;
use serde_json::Value;
use std::time::Duration;

/// A list as a table: a header in capitals, columns as wide as their widest cell.
pub fn table(items: &[Value], columns: &[&str]) -> String {
    let header: Vec<String> =
        columns.iter().map(|c| c.rsplit('.').next().unwrap_or(c).to_uppercase()).collect();
    let rows: Vec<Vec<String>> =
        items.iter().map(|item| columns.iter().map(|column| shown(item, column)).collect()).collect();
    let mut widths: Vec<usize> = header.iter().map(String::len).collect();
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut out = String::new();
    for row in std::iter::once(&header).chain(&rows) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            let pad = width.saturating_sub(cell.chars().count()) + 2;
            line.extend(std::iter::repeat_n(' ', pad));
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Columns with times, which the API gives in milliseconds since 1970.
const TIMES: [&str; 8] = ["created", "first", "since", "away_since", "at", "last", "until", "expires"];

fn shown(item: &Value, column: &str) -> String {
    field(column.rsplit('.').next().unwrap_or(column), find(item, column))
}

fn field(column: &str, value: &Value) -> String {
    match value.as_u64().filter(|_| TIMES.contains(&column)) {
        Some(ms) => iso(Duration::from_millis(ms), false).replace("+0000", "Z"),
        None => cell(value),
    }
}

/// One object: a line for each field.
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
            other => {
                out.push_str(&format!("{}: {}\n", printable(&format!("{prefix}{name}")), field(name, other)))
            }
        }
    }
}

/// Replaces control characters, and escapes invisible ones that could reorder or break the line.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\u{61C}'
            | '\u{200B}'..='\u{200F}'
            | '\u{2028}'..='\u{202E}'
            | '\u{2060}'..='\u{206F}'
            | '\u{FEFF}' => out.extend(c.escape_unicode()),
            c if c.is_control() => out.push('\u{FFFD}'),
            c => out.push(c),
        }
    }
    out
}

fn find<'a>(item: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(item, |value, part| &value[part])
}

/// What came from clients cannot steer the terminal.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => printable(text),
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
    use serde_json::json;

    #[test]
    fn a_table_lines_up_and_control_characters_are_replaced() {
        let items = [json!({ "name": "a", "n": { "m": 1 } }), json!({ "name": "b\u{1b}long", "n": {} })];
        assert_eq!(table(&items, &["name", "n.m"]), "NAME    M\na       1\nb\u{FFFD}long  -\n");
        assert_eq!(object(&json!({ "a": 1, "b": null, "c": { "d": "x" } })), "a: 1\nc.d: x\n");
    }
}
