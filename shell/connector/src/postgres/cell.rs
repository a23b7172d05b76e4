//! Writes a value as the text that PostgreSQL parses for its column's type.

use mast_expression::Value;
use std::borrow::Cow;
use time::UtcDateTime;

/// The types that need more than a value's plain text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Time,
    Json,
    Bytes,
    Array,
    Other,
}

impl Kind {
    /// `sql_type` is the server's name of the type.
    pub fn of(sql_type: &str) -> Kind {
        match sql_type {
            "timestamp with time zone" | "timestamp without time zone" | "date" => Kind::Time,
            "json" | "jsonb" => Kind::Json,
            "bytea" => Kind::Bytes,
            _ if sql_type.ends_with("[]") => Kind::Array,
            _ => Kind::Other,
        }
    }
}

fn time(micros: i128) -> Result<String, &'static str> {
    let at =
        UtcDateTime::from_unix_timestamp_nanos(micros.saturating_mul(1000)).ok().filter(|at| at.year() > 0);
    let at = at.ok_or("a number must be a time in milliseconds since the epoch")?;
    Ok(format!("{} {}:{}:{}.{:06}+00", at.date(), at.hour(), at.minute(), at.second(), at.microsecond()))
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16));
    "\\x".chars().chain(digits).collect()
}

fn array(items: &[Value]) -> Result<String, &'static str> {
    let element = |item: &Value| match item {
        Value::List(inner) => array(inner),
        _ => Ok(text(item, Kind::Other)?.map_or("NULL".to_owned(), |text| {
            format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
        })),
    };
    Ok(format!("{{{}}}", items.iter().map(element).collect::<Result<Vec<_>, _>>()?.join(",")))
}

/// `None` is NULL. Bytes for any column but `bytea` are taken as its text.
pub(super) fn text(value: &Value, kind: Kind) -> Result<Option<Cow<'_, str>>, &'static str> {
    Ok(Some(match (value, kind) {
        (Value::Null, _) => return Ok(None),
        (Value::Bytes(bytes), Kind::Bytes) => hex(bytes).into(),
        (Value::Text(text), Kind::Bytes) => hex(text.as_bytes()).into(),
        (Value::Bytes(bytes), _) => std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8")?.into(),
        (Value::Int(millis), Kind::Time) => time(i128::from(*millis) * 1000)?.into(),
        (Value::Uint(millis), Kind::Time) => time(i128::from(*millis) * 1000)?.into(),
        (Value::Double(millis), Kind::Time) => time((millis * 1000.0).round() as i128)?.into(),
        (Value::List(items), Kind::Array) => array(items)?.into(),
        (Value::Text(text), Kind::Time | Kind::Array | Kind::Other) => text.into(),
        _ => value.to_json().into(),
    }))
}
