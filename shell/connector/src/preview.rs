//! Shows what a connector would send for a sample message.

use super::record::Record;
use super::table;
use bytes::Bytes;
use mast_config::connector::Connector;
use mast_core::connector::dispatch::Outcome;
use mast_expression::Input;

pub struct Preview {
    /// The topic after the route's prefixes are applied.
    pub topic: String,
    /// For PostgreSQL, the row as a JSON object.
    pub body: Bytes,
    /// A table that fits the row.
    pub ddl: Option<String>,
}

/// The error says why the message would not be sent.
pub fn preview(connector: &Connector, input: &Input<'_>) -> Result<Preview, Outcome> {
    connector.routes.to_remote(input.publish.topic).ok_or(Outcome::Skipped)?;
    let record = Record::of_message(connector, input, &mut 0)?;
    let body = if connector.kind.has_key("columns") { record.row_as_json(connector) } else { record.body };
    Ok(Preview { topic: record.topic, body, ddl: table::ddl(connector, Some(&record.row)) })
}
