//! Checks a connector's table, and prepares the statement that inserts a batch.

use super::cell::{self, Kind};
use crate::Failure;
use crate::record::Record;
use crate::table::{self, quoted};
use mast_config::connector::Connector;
use mast_config::mapping::Layout;
use std::borrow::Cow;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Statement};

/// Each column's name, its type without a length, whether it needs a value, and its part of [`SIGNATURE`]. A cast to a type
/// with a length would cut text silently, whereas the assignment to the column fails.
const COLUMNS: &str = "\
    SELECT a.attname::text, format_type(CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.oid END, -1), \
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

/// A column of the table.
struct Column {
    name: String,
    sql_type: String,
    is_required: bool,
    signature: String,
}

pub(super) struct Insert {
    statement: Statement,
    table: String,
    signature: String,
    /// For each parameter: its index in a row, its column's name and how it is written.
    columns: Vec<(usize, String, Kind)>,
}

async fn columns_of(client: &Client, table: &str) -> Result<Vec<Column>, tokio_postgres::Error> {
    let rows = client.query(COLUMNS, &[&table]).await?;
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

/// The table's columns that the connector writes, each with its index in a row.
fn written<'a>(connector: &Connector, existing: &'a [Column]) -> Result<Vec<(usize, &'a Column)>, Failure> {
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
        .find(|other| other.is_required && columns.iter().all(|(_, own)| own.name != other.name))
    {
        Some(column) => Err(Failure::new(format!(
            "the column {} needs a value, but is not in columns",
            quoted(&column.name)
        ))),
        None => Ok(columns),
    }
}

impl Insert {
    /// Fails unless the table has the connector's columns and a unique key with the ID, and the user may insert.
    pub async fn prepare(client: &Client, connector: &Connector) -> Result<Insert, Failure> {
        let table = table::name(connector);
        let existing = columns_of(client, &table).await?;
        let columns = written(connector, &existing)?;
        let id = &columns[0].1.name;
        let keys = client.query(KEYS, &[&table]).await?;
        let keys = keys.iter().map(|row| row.try_get(0)).collect::<Result<Vec<Vec<String>>, _>>()?;
        let is_written = |name: &String| columns.iter().any(|(_, column)| column.name == *name);
        let key = keys.iter().find(|key| key.contains(id) && key.iter().all(is_written)).ok_or_else(|| {
            Failure::new(format!(
                "the table has no unique key that removes repeated messages; add it with: CREATE UNIQUE INDEX ON {table} ({});",
                quoted(id)
            ))
        })?;
        let list = |each: &dyn Fn(usize, &Column) -> String| {
            Vec::from_iter(columns.iter().enumerate().map(|(at, (_, column))| each(at + 3, column)))
                .join(", ")
        };
        // With a named key, a conflict on any other one is an error instead of a row that is silently lost. The
        // division fails once the table has been altered, because the casts could then round or refuse valid values.
        let sql = format!(
            "INSERT INTO {table} ({}) SELECT {} FROM unnest({}) AS batch({}) \
             WHERE 1 / (({SIGNATURE}) = $2)::int = 1 ON CONFLICT ({}) DO NOTHING",
            list(&|_, column| quoted(&column.name)),
            list(&|at, column| format!("c{at}::{}", column.sql_type)),
            list(&|at, _| format!("${at}::text[]")),
            list(&|at, _| format!("c{at}")),
            Vec::from_iter(key.iter().map(|name| quoted(name))).join(", "),
        );
        let columns =
            columns.iter().map(|(index, column)| (*index, column.name.clone(), Kind::of(&column.sql_type)));
        let signature = Vec::from_iter(existing.iter().map(|column| &*column.signature)).join(",");
        let insert =
            Insert { columns: columns.collect(), statement: client.prepare(&sql).await?, table, signature };
        insert.check(client).await?;
        Ok(insert)
    }

    /// Runs the statement without rows, which checks the permissions and that the table has not been altered.
    pub async fn check(&self, client: &Client) -> Result<(), tokio_postgres::Error> {
        self.execute(client, &vec![Vec::new(); self.columns.len()]).await.map(drop)
    }

    /// The values of each column, or why one of the records can never be inserted.
    pub fn parameters<'a>(&self, records: &[&'a Record]) -> Result<Vec<Vec<Option<Cow<'a, str>>>>, String> {
        let column = |(index, name, kind): &(usize, String, Kind)| {
            let cells = records.iter().map(|record| cell::text(&record.row[*index], *kind));
            cells.collect::<Result<_, _>>().map_err(|cause| format!("{name}: {cause}"))
        };
        self.columns.iter().map(column).collect()
    }

    pub async fn execute(
        &self,
        client: &Client,
        columns: &[Vec<Option<Cow<'_, str>>>],
    ) -> Result<u64, tokio_postgres::Error> {
        let mut parameters: Vec<&(dyn ToSql + Sync)> = vec![&self.table, &self.signature];
        parameters.extend(columns.iter().map(|column| column as &(dyn ToSql + Sync)));
        client.execute(&self.statement, &parameters).await
    }
}
