//! The names and definition of a PostgreSQL connector's table.

use mast_config::connector::Connector;
use mast_config::connector::shared::TENANT_FIELD;
use mast_config::mapping::Layout;
use mast_expression::{Field, Value};

/// The types of the default table's columns. Only a shared connector has the last one, for the tenant.
const DEFAULT_TYPES: [&str; 7] =
    ["uuid", "timestamptz", "text NOT NULL", "text", "text", "jsonb NOT NULL", "text NOT NULL"];

/// The column that keeps the rows of two connectors apart, because both give a message the same ID.
pub(super) const CONNECTOR_COLUMN: &str = "connector";

/// Whether mast can put the connector's name into [`CONNECTOR_COLUMN`]. With `upsert`, only the user's key identifies a row.
pub(super) fn can_name_connector(connector: &Connector) -> bool {
    connector.keys.upsert.is_empty()
        && connector.mapping.fields().iter().all(|field| field.name != CONNECTOR_COLUMN)
}

/// A name as an SQL identifier.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Names as SQL identifiers, separated by commas.
pub(super) fn quoted_list(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ")
}

/// The table's name as SQL, with its schema if it has one.
pub(super) fn name(connector: &Connector) -> String {
    Vec::from_iter(connector.keys.table.split('.').map(quoted)).join(".")
}

fn type_of(Field { name, expression }: &Field, sample: &Value) -> &'static str {
    match sample {
        _ if expression.is_variable("id") => "uuid",
        _ if expression.is_variable("time") || name == "time" => "timestamptz",
        _ if expression.is_variable("payload") => "jsonb",
        Value::Null | Value::Text(_) => "text",
        Value::Bool(_) => "boolean",
        Value::Time(_) => "timestamptz",
        Value::Int(_) => "bigint",
        Value::Uint(_) => "numeric",
        Value::Double(_) => "double precision",
        Value::Bytes(_) => "bytea",
        Value::List(_) | Value::Map(_) => "jsonb",
    }
}

/// The statement that creates the table. For a connector's own columns, it needs a `sample` row for their types.
pub fn ddl(connector: &Connector, sample: Option<&[Value]>) -> Option<String> {
    let fields = connector.mapping.fields();
    let types: Vec<&str> = match connector.layout {
        Layout::DefaultRow => DEFAULT_TYPES.into(),
        Layout::Row { .. } => {
            fields.iter().zip(sample?).map(|(field, value)| type_of(field, value)).collect()
        }
        Layout::Message | Layout::Object | Layout::Copy | Layout::Point { .. } => return None,
    };
    let mut columns = Vec::from_iter(
        fields.iter().zip(types).map(|(field, kind)| format!("{} {kind}", quoted(&field.name))),
    );
    let mut key = connector.keys.upsert.clone();
    if key.is_empty() {
        key.extend(connector.is_shared.then(|| TENANT_FIELD.to_owned()));
        key.push(fields.first()?.name.clone());
    }
    if can_name_connector(connector) {
        columns.push(format!("{} text", quoted(CONNECTOR_COLUMN)));
        key.push(CONNECTOR_COLUMN.to_owned());
    }
    columns.push(format!("PRIMARY KEY ({})", quoted_list(&key)));
    Some(format!("CREATE TABLE {} ({});", name(connector), columns.join(", ")))
}
