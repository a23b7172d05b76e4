//! InfluxDB's line protocol. Text that its parser could take for syntax is escaped or refused.

use mast_config::connector::Connector;
use mast_config::connector::shared::TENANT_FIELD;
use mast_core::origin::Origin;
use mast_expression::Value;
use std::borrow::Cow;

/// The times that fit into its 64 bits of nanoseconds.
const MAX_MILLIS: i64 = i64::MAX / 1_000_000 - 1;
/// Keeps the 1,000 points that a message can have apart from those of the next 999 messages.
const POINT_SPACING_NANOS: i64 = 1000;

/// Appends a measurement, key or tag value. There is no escape for a line break, or for a backslash in front of a
/// delimiter.
fn push_name(line: &mut String, name: &str, special: &[char]) -> Result<(), String> {
    let mut after_backslash = name.split('\\').skip(1);
    if name.contains(char::is_control)
        || after_backslash.any(|rest| rest.is_empty() || rest.starts_with(special))
    {
        return Err(format!(
            "line protocol cannot hold the name or tag \"{:.100}\"",
            name.escape_debug().to_string()
        ));
    }
    for c in name.chars() {
        line.extend(special.contains(&c).then_some('\\').into_iter().chain([c]));
    }
    Ok(())
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::Bytes(_) | Value::Time(_) => value.to_json().trim_matches('"').to_owned(),
        _ => value.to_json(),
    }
}

/// A string field's value. Some servers split a request into lines before they look for quotes, so the text after a
/// line break would be a point of its own.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '\\' | '"' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            _ => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

fn field_value(value: &Value, is_payload: bool) -> String {
    match value {
        // A field keeps its first type, and the other numbers of a payload are floats.
        Value::Int(_) | Value::Uint(_) if is_payload => value.to_json(),
        Value::Bool(_) | Value::Double(_) => value.to_json(),
        Value::Int(number) => format!("{number}i"),
        // InfluxDB 1 has no unsigned integers.
        Value::Uint(number) => {
            i64::try_from(*number).map_or_else(|_| number.to_string(), |number| format!("{number}i"))
        }
        _ => quoted(&text_of(value)),
    }
}

/// One point, without a line break. `row` starts with `tags` tags. With `is_payload`, the one other value is
/// the payload, whose members become the point's fields. `index` counts the points of one message.
pub(crate) fn encode(
    connector: &Connector,
    tenant: &str,
    row: &[Value],
    (tags, is_payload): (usize, bool),
    origin: Option<Origin<'_>>,
    index: usize,
) -> Result<String, String> {
    const KEY: &[char] = &[',', '=', ' '];
    let mut line = String::new();
    let fields = connector.mapping.fields();
    push_name(&mut line, &connector.measurement_for(tenant), &[',', ' '])?;
    let named = || fields.iter().map(|field| field.name.as_str()).zip(row);
    for (name, value) in named().take(tags).filter(|(_, value)| **value != Value::Null) {
        let text = text_of(value);
        if !text.is_empty() {
            line.push(',');
            push_name(&mut line, name, KEY)?;
            line.push('=');
            push_name(&mut line, &text, KEY)?;
        }
    }
    // InfluxDB 3 refuses a field with the name of a tag. Databases of version 1 already hold such fields.
    let shares_names = connector.addresses[0].path.contains("/api/");
    let is_reserved = |name: &str| {
        matches!(name, "" | "time" | "_field" | "_measurement")
            || connector.is_shared && name == TENANT_FIELD
            || shares_names && fields[..tags].iter().any(|tag| tag.name == name)
    };
    let values: Vec<(Cow<'_, str>, &Value)> = match &row[tags..] {
        [Value::Map(members)] if is_payload => {
            let renamed = |name: &str| {
                let mut name = format!("payload_{name}");
                while is_reserved(&name) || members.contains_key(&name) {
                    name.push('_');
                }
                Cow::Owned(name)
            };
            members
                .iter()
                .map(|(name, value)| (if is_reserved(name) { renamed(name) } else { name.into() }, value))
                .collect()
        }
        [value] if is_payload => vec![("value".into(), value)],
        _ => named().skip(tags).map(|(name, value)| (name.into(), value)).collect(),
    };
    let (mut millis, mut separator) = (origin.map(|origin| origin.time.0 as i64), ' ');
    for (name, value) in values.into_iter().filter(|(_, value)| **value != Value::Null) {
        match (&*name, value) {
            ("time", time) => {
                millis = Some(time.to_time().map_err(|cause| format!("time: {cause}"))?.timestamp_millis())
            }
            (name, _) => {
                line.push(std::mem::replace(&mut separator, ','));
                push_name(&mut line, name, KEY)?;
                line.push('=');
                line.push_str(&field_value(value, is_payload));
            }
        }
    }
    if separator == ' ' {
        return Err("a point needs a field that is not null".to_owned());
    }
    if let Some(millis) = millis {
        if !(-MAX_MILLIS..=MAX_MILLIS).contains(&millis) {
            return Err("time: it is outside InfluxDB's range".to_owned());
        }
        // Points with the same tags and time overwrite each other, which only the copies of one message may do.
        let serial = origin.map_or(0, |origin| origin.serial % 1_000_000) as i64;
        let nanos = (serial + index as i64 * POINT_SPACING_NANOS) % 1_000_000;
        line.push_str(&format!(" {}", millis * 1_000_000 + nanos));
    }
    Ok(line)
}
