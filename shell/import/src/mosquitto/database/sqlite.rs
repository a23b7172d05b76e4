//! The database of Mosquitto 2.1's SQLite plugin, schema 1.

use super::{Client, Database, Message, Progress, Queued};
use mast_core::codec::{Property, PropsBuf};
use rusqlite::{Connection, Row};
use serde::Deserialize;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Deserialize)]
struct StoredProperty {
    identifier: String,
    #[serde(default)]
    name: String,
    value: Value,
}

/// Reads a copy, because opening a database can change it. `log` is the write-ahead log.
pub(super) fn read(file: &[u8], log: &[u8], progress: &mut dyn FnMut(Progress)) -> Result<Database> {
    // The default permissions would let other users read the messages.
    let dir = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o700)).tempdir()?;
    std::fs::write(dir.path().join("copy"), file)?;
    std::fs::write(dir.path().join("copy-wal"), log)?;
    let db = Connection::open(dir.path().join("copy"))?;
    let major: i64 =
        db.query_row("SELECT major FROM version_info WHERE component = 'database_schema'", [], |row| {
            row.get(0)
        })?;
    if major != 1 {
        return Err(format!("schema {major} is not supported").into());
    }
    let count = |table: &str| {
        db.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).map(i64::cast_unsigned)
    };
    // Schema 1.0 has no wills.
    let mut database = Database { wills: count("wills").unwrap_or(0), ..Database::default() };
    let total = count("base_msgs")?;
    // SQLite stores numeric-looking text in a STRING column as a number, hence the casts.
    each(
        &db,
        "store_id, CAST(topic AS TEXT), CAST(payload AS BLOB), properties, qos, retain, expiry_time, \
         CAST(source_id AS TEXT), CAST(source_username AS TEXT), source_port FROM base_msgs",
        |row| {
            progress(Progress { what: "reading the database", done: database.messages.len() as u64, total });
            let message = Message {
                topic: row.get(1)?,
                payload: row.get::<_, Option<Vec<u8>>>(2)?.unwrap_or_default().into(),
                properties: properties(row.get::<_, Option<String>>(3)?.as_deref().unwrap_or("[]"))?.into(),
                qos: row.get(4)?,
                retain: row.get(5)?,
                expires: row.get(6)?,
                client_id: row.get::<_, Option<String>>(7)?.unwrap_or_default(),
                user: row.get(8)?,
                port: row.get::<_, Option<u16>>(9)?.unwrap_or_default(),
            };
            database.messages.insert(id(row, 0)?, message);
            Ok(())
        },
    )?;
    each(&db, "store_id FROM retains", |row| id(row, 0).map(|id| database.retained.push(id)))?;
    each(
        &db,
        "CAST(client_id AS TEXT), CAST(username AS TEXT), session_expiry_time, session_expiry_interval FROM clients",
        |row| {
            // The plugin writes the interval as a signed 32-bit number.
            let client = Client {
                user: row.get(1)?,
                expires: row.get(2)?,
                expiry_interval: row.get::<_, i64>(3)? as u32,
                ..Client::default()
            };
            database.clients.insert(row.get(0)?, client);
            Ok(())
        },
    )?;
    each(
        &db,
        "CAST(client_id AS TEXT), CAST(topic AS TEXT), subscription_options, subscription_identifier FROM subscriptions",
        |row| {
            database.clients.entry(row.get(0)?).or_default().subscriptions.push((
                row.get(1)?,
                row.get(2)?,
                row.get(3)?,
            ));
            Ok(())
        },
    )?;
    each(
        &db,
        "CAST(client_id AS TEXT), store_id, direction, mid, qos, state FROM client_msgs ORDER BY rowid",
        |row| {
            let queued = Queued {
                message: id(row, 1)?,
                outbound: row.get::<_, u8>(2)? == 1,
                packet_id: row.get(3)?,
                qos: row.get(4)?,
                state: row.get(5)?,
            };
            database.clients.entry(row.get(0)?).or_default().queue.push(queued);
            Ok(())
        },
    )?;
    Ok(database)
}

fn each(db: &Connection, selection: &str, mut add: impl FnMut(&Row<'_>) -> Result<()>) -> Result<()> {
    let mut statement = db.prepare(&format!("SELECT {selection}"))?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        add(row)?;
    }
    Ok(())
}

fn id(row: &Row<'_>, column: usize) -> Result<u64> {
    Ok(row.get::<_, i64>(column)?.cast_unsigned())
}

/// Converts the JSON form of a message's properties to the wire format.
fn properties(json: &str) -> Result<Vec<u8>> {
    let mut all = PropsBuf::new();
    for StoredProperty { identifier, name, value } in serde_json::from_str::<Vec<_>>(json)? {
        let text = value.as_str().unwrap_or_default();
        let binary;
        let property = match &*identifier {
            "payload-format-indicator" => Property::PayloadFormat(u8::from(value == 1)),
            "content-type" => Property::ContentType(text),
            "response-topic" => Property::ResponseTopic(text),
            "user-property" => Property::UserProperty(&name, text),
            "correlation-data" => {
                binary = hex(text).ok_or("correlation data is not hexadecimal")?;
                Property::CorrelationData(&binary)
            }
            _ => continue,
        };
        all.push(&property).map_err(|_| format!("invalid {identifier}"))?;
    }
    Ok(all.as_props().raw().to_vec())
}

fn hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}
