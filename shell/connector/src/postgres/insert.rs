//! Checks a connector's table, and builds the statement that inserts a batch.
//!
//! A pooler can give each transaction another session, so no statement has a name and no setting outlives its transaction.

use super::cell::{self, Kind};
use crate::Failure;
use crate::record::Record;
use crate::table::{self, CONNECTOR_COLUMN, quoted, quoted_list};
use mast_config::connector::Connector;
use mast_config::connector::shared::TENANT_FIELD;
use mast_config::mapping::Layout;
use std::borrow::Cow;
use std::time::Duration;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

/// Each column's name, its type without a length, whether it needs a value, and its part of [`SIGNATURE`]. A cast to a type
/// with a length would cut text silently, whereas the assignment to the column fails.
const COLUMNS: &str = "\
    SELECT a.attname::text, \
           (WITH RECURSIVE chain(own, base) AS (SELECT t.oid, t.typbasetype UNION \
                SELECT b.oid, b.typbasetype FROM pg_type b JOIN chain ON b.oid = base) \
            SELECT format_type(own, -1) FROM chain WHERE base = 0), \
           a.attnotnull AND NOT a.atthasdef AND a.attidentity = '', a.attnum || ':' || a.atttypid \
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
    WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";
/// Identifies the columns and types of the table in parameter 1.
const SIGNATURE: &str = "\
    SELECT string_agg(attnum || ':' || atttypid, ',' ORDER BY attnum) FROM pg_attribute \
    WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped";
/// The columns of each unique index that ON CONFLICT can use, narrowest first.
const KEYS: &str = "\
    SELECT ARRAY(SELECT attname::text FROM pg_attribute \
                 WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])) \
    FROM pg_index \
    WHERE indrelid = to_regclass($1) AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL \
          AND indexprs IS NULL \
    ORDER BY indnkeyatts";

/// The columns by which a table is partitioned. Each unique index must contain them.
const PARTITION_KEY: &str = "\
    SELECT attname::text FROM pg_attribute JOIN pg_partitioned_table ON partrelid = attrelid \
    WHERE attrelid = to_regclass($1) AND attnum = ANY (partattrs::int2[]) ORDER BY attnum";
/// Shows whether a column's type can hold message IDs.
const SAMPLE_ID: &str = "680e24b2d5b6dc930000000000000020";

pub(super) const COMMIT: &str = "COMMIT";
/// Also runs the checks that a commit would.
pub(super) const ROLLBACK: &str = "SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK";

/// A column of the table.
struct Column {
    name: String,
    sql_type: String,
    is_required: bool,
    signature: String,
}

pub(super) struct Insert {
    timeout: Duration,
    /// The connector's own, for the checks that concern no row.
    tenant: String,
    statement: String,
    /// The number of values in a row.
    width: usize,
    table: String,
    signature: String,
    /// For each parameter: its index in a row, its column's name and how it is written.
    columns: Vec<(usize, String, Kind)>,
}

async fn columns_of(client: &Client, table: &str) -> Result<Vec<Column>, tokio_postgres::Error> {
    let rows = client.query_typed(COLUMNS, &[(&table, Type::TEXT)]).await?;
    let column = |row: &tokio_postgres::Row| {
        Ok(Column {
            name: row.try_get(0)?,
            sql_type: row.try_get(1)?,
            is_required: row.try_get(2)?,
            signature: row.try_get(3)?,
        })
    };
    rows.iter().map(column).collect()
}

/// The table's columns that get the connector's fields, each with its index in a row. With `names_connector`,
/// [`CONNECTOR_COLUMN`] has a value too.
fn written<'a>(
    connector: &Connector,
    existing: &'a [Column],
    names_connector: bool,
) -> Result<Vec<(usize, &'a Column)>, Failure> {
    let (table, mut columns) = (table::name(connector), Vec::new());
    if existing.is_empty() {
        return Err(Failure::new(match table::ddl(connector, None) {
            Some(ddl) => format!("the table does not exist; create it with: {ddl}"),
            None => format!(
                "the table {table} does not exist; `mast connector preview --ddl` prints a definition"
            ),
        }));
    }
    for (index, field) in connector.mapping.fields().iter().enumerate() {
        match existing.iter().find(|column| column.name == field.name) {
            Some(column) => columns.push((index, column)),
            None if index == 1 && connector.layout == (Layout::Row { adds_time: true }) => {}
            None if index == 0 => {
                let column = quoted(&field.name);
                return Err(Failure::new(format!(
                    "the table has no column for the message ID; add it with: ALTER TABLE {table} ADD {column} uuid UNIQUE;"
                )));
            }
            None if connector.is_shared && field.name == TENANT_FIELD => {
                return Err(Failure::new(format!(
                    "the table has no column for the tenant; add it with: ALTER TABLE {table} ADD {TENANT_FIELD} text;"
                )));
            }
            None => {
                let names = Vec::from_iter(existing.iter().map(|column| &*column.name)).join(", ");
                return Err(Failure::new(format!(
                    "the table has no column {}; it has {names}",
                    quoted(&field.name)
                )));
            }
        }
    }
    // The database would reject every row, and each would become a dead letter.
    match existing
        .iter()
        .filter(|other| !names_connector || other.name != CONNECTOR_COLUMN)
        .find(|other| other.is_required && columns.iter().all(|(_, own)| own.name != other.name))
    {
        Some(column) => Err(Failure::new(format!(
            "the column {} needs a value, but is not in columns",
            quoted(&column.name)
        ))),
        None => Ok(columns),
    }
}

async fn advised_key(client: &Client, table: &str, needed: &[&str]) -> Result<String, tokio_postgres::Error> {
    let rows = client.query_typed(PARTITION_KEY, &[(&table, Type::TEXT)]).await?;
    let mut names = rows.iter().map(|row| row.try_get(0)).collect::<Result<Vec<&str>, _>>()?;
    for name in needed {
        if !names.contains(name) {
            names.push(name);
        }
    }
    Ok(Vec::from_iter(names.into_iter().map(quoted)).join(", "))
}

/// The database would reject every row if the column cannot hold an ID.
async fn check_id_type(client: &Client, column: &Column) -> Result<(), Failure> {
    match client.batch_execute(&format!("SELECT '{SAMPLE_ID}'::{}", column.sql_type)).await {
        Err(error) if error.code().is_some_and(|code| code.code().starts_with("22")) => {
            Err(Failure::new(format!(
                "the column {} has the type {}, which cannot hold the message ID; add a unique uuid column, and name it with \
             columns=NAME=id",
                quoted(&column.name),
                column.sql_type
            )))
        }
        checked => Ok(checked?),
    }
}

/// A statement must not outlive its request, and a commit must be on disk before mast forgets its messages. Column defaults
/// and triggers can read `mast.tenant`; a tenant's name has no characters that need escaping.
fn begin(timeout: Duration, tenant: &str) -> String {
    format!(
        "BEGIN; SET LOCAL statement_timeout = {}; SET LOCAL client_min_messages = error; \
         SET LOCAL mast.tenant = '{tenant}'; SELECT WHERE \
         set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'local'), true) IS NULL",
        timeout.as_millis() * 9 / 10,
    )
}

/// The parts of the statement that choose between rows with the same key.
struct Conflicts {
    /// Follows SELECT.
    distinct: String,
    suffix: String,
}

impl Conflicts {
    fn keep_first(key: &[String]) -> Conflicts {
        Conflicts {
            distinct: String::new(),
            suffix: format!("ON CONFLICT ({}) DO NOTHING", quoted_list(key)),
        }
    }

    /// Orders rows by time and then by ID, which neither a retry nor a rewind changes. A statement may update a row only
    /// once, so it first reduces the batch. Sorting by key also keeps concurrent batches from deadlocking.
    fn keep_newest(
        connector: &Connector,
        columns: &[(usize, &Column)],
        unique_keys: &[Vec<String>],
    ) -> Result<Conflicts, Failure> {
        let table = table::name(connector);
        let names = &connector.keys.upsert;
        let key = quoted_list(names);
        let fields = connector.mapping.fields();
        let position = |name: &str| columns.iter().position(|(_, column)| column.name == name);
        let received = columns.iter().position(|(index, _)| fields[*index].expression.is_variable("time"));
        let Some(time_at) = position("time").or(received) else {
            return Err(Failure::new(format!(
                "upsert needs a time to find the newest row; add it with: ALTER TABLE {table} ADD time timestamptz;"
            )));
        };
        if !unique_keys
            .iter()
            .any(|unique| unique.len() == names.len() && names.iter().all(|name| unique.contains(name)))
        {
            return Err(Failure::new(format!(
                "the table has no unique key for upsert; add it with: CREATE UNIQUE INDEX ON {table} ({key});"
            )));
        }
        let ordinals = names.iter().filter_map(|name| position(name)).map(|at| (at + 1).to_string());
        let ordinals = Vec::from_iter(ordinals).join(", ");
        let assignments =
            columns.iter().map(|(_, column)| format!("{0} = excluded.{0}", quoted(&column.name)));
        let assignments = Vec::from_iter(assignments).join(", ");
        let id = quoted(&columns[0].1.name);
        let time = quoted(&columns[time_at].1.name);
        Ok(Conflicts {
            distinct: format!("DISTINCT ON ({ordinals})"),
            suffix: format!(
                "ORDER BY {ordinals}, {} DESC NULLS LAST, 1 DESC, place DESC \
                 ON CONFLICT ({key}) DO UPDATE SET {assignments} \
                 WHERE stored.{time} IS NULL OR (stored.{time}, stored.{id}) <= (excluded.{time}, excluded.{id})",
                time_at + 1
            ),
        })
    }
}

impl Insert {
    /// Fails unless the table has the connector's columns and unique key, and the user may insert.
    pub async fn prepare(client: &Client, connector: &Connector) -> Result<Insert, Failure> {
        let table = table::name(connector);
        let existing = columns_of(client, &table).await?;
        let keys = client.query_typed(KEYS, &[(&table, Type::TEXT)]).await?;
        let keys = keys.iter().map(|row| row.try_get(0)).collect::<Result<Vec<Vec<String>>, _>>()?;
        let names_connector = table::can_name_connector(connector)
            && keys.iter().flatten().any(|name| name == CONNECTOR_COLUMN);
        let columns = written(connector, &existing, names_connector)?;
        let id = &columns[0].1.name;
        let is_written = |name: &String| {
            (names_connector && name == CONNECTOR_COLUMN)
                || columns.iter().any(|(_, column)| column.name == *name)
        };
        let conflicts = if connector.keys.upsert.is_empty() {
            let mut needed = vec![id.as_str()];
            // With an ID that devices choose, one tenant could make another's rows look like repetitions.
            if connector.is_shared && !connector.mapping.fields()[0].expression.is_variable("id") {
                needed.insert(0, TENANT_FIELD);
            }
            let has_needed = |key: &[String]| needed.iter().all(|name| key.iter().any(|own| own == name));
            let Some(key) = keys.iter().find(|key| has_needed(key) && key.iter().all(is_written)) else {
                let key = advised_key(client, &table, &needed).await?;
                return Err(Failure::new(format!(
                    "the table has no unique key that removes repeated messages; add it with: CREATE UNIQUE INDEX ON {table} ({key});"
                )));
            };
            Conflicts::keep_first(key)
        } else {
            Conflicts::keep_newest(connector, &columns, &keys)?
        };
        if connector.mapping.fields()[0].expression.is_variable("id") {
            check_id_type(client, columns[0].1).await?;
        }
        let list = |each: &dyn Fn(usize, &Column) -> String| {
            Vec::from_iter(columns.iter().enumerate().map(|(at, (_, column))| each(at + 3, column)))
                .join(", ")
        };
        let mut names = list(&|_, column| quoted(&column.name));
        let mut values = list(&|at, column| format!("c{at}::{}", column.sql_type));
        if names_connector {
            names = format!("{names}, {}", quoted(CONNECTOR_COLUMN));
            // A connector's name has no characters that need escaping.
            values = format!("{values}, '{}'", connector.name);
        }
        // With a named key, a conflict on any other one is an error instead of a row that is silently lost. The
        // division fails once the table has been altered, because the casts could then round or refuse valid values.
        let sql = format!(
            "INSERT INTO {table} AS stored ({names}) SELECT {} {values} FROM unnest({}) WITH ORDINALITY AS batch({}, place) \
             WHERE 1 / (({SIGNATURE}) = $2)::int = 1 {}",
            conflicts.distinct,
            list(&|at, _| format!("${at}::text[]")),
            list(&|at, _| format!("c{at}")),
            conflicts.suffix,
        );
        let columns =
            columns.iter().map(|(index, column)| (*index, column.name.clone(), Kind::of(&column.sql_type)));
        let signature = Vec::from_iter(existing.iter().map(|column| &*column.signature)).join(",");
        let insert = Insert {
            columns: columns.collect(),
            timeout: connector.keys.timeout,
            tenant: connector.tenant.clone(),
            statement: sql,
            width: connector.mapping.fields().len(),
            table,
            signature,
        };
        insert.check(client).await?;
        Ok(insert)
    }

    /// Runs the statement without rows, which checks the permissions and that the table has not been altered.
    pub async fn check(&self, client: &Client) -> Result<(), tokio_postgres::Error> {
        self.execute(client, &self.tenant, &vec![Vec::new(); self.columns.len()], COMMIT).await.map(drop)
    }

    /// The values of each column, or why one of the records can never be inserted.
    pub fn parameters<'a>(&self, records: &[&'a Record]) -> Result<Vec<Vec<Option<Cow<'a, str>>>>, String> {
        let column = |(index, name, kind): &(usize, String, Kind)| {
            let rows = records.iter().flat_map(|record| record.row.chunks(self.width));
            let cells = rows.map(|row| cell::text(&row[*index], *kind));
            cells.collect::<Result<_, _>>().map_err(|cause| format!("{name}: {cause}"))
        };
        self.columns.iter().map(column).collect()
    }

    /// Returns the number of rows that were repeated or outdated. `end` is [`COMMIT`] or [`ROLLBACK`].
    pub async fn execute(
        &self,
        client: &Client,
        tenant: &str,
        columns: &[Vec<Option<Cow<'_, str>>>],
        end: &str,
    ) -> Result<u64, tokio_postgres::Error> {
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> =
            vec![(&self.table, Type::TEXT), (&self.signature, Type::TEXT)];
        parameters.extend(columns.iter().map(|column| (column as &(dyn ToSql + Sync), Type::TEXT_ARRAY)));
        // They are sent in this order, in one round trip. After an error, COMMIT rolls back.
        let (begun, inserted, committed) = futures_util::future::join3(
            client.batch_execute(&begin(self.timeout, tenant)),
            client.execute_typed(&self.statement, &parameters),
            client.batch_execute(end),
        )
        .await;
        let count = begun.and(inserted)?;
        committed.map(|()| (columns[0].len() as u64).saturating_sub(count))
    }
}
