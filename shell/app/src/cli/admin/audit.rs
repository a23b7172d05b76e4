//! `mast audit`: lists and exports the audit log.

use super::args::Access;
use super::history::inert;
use super::http::escape;
use super::of_tenant;
use crate::cli::{Failure, print};
use clap::Args;
use mast_base::timestamp::rfc3339_millis;
use serde_json::{Value, json};
use std::io;

const DEFAULT_COUNT: u64 = 50;
/// The table names this many of a record's changes.
const MAX_PATHS: usize = 3;
const CSV_COLUMNS: [&str; 11] = [
    "number",
    "at",
    "who",
    "action",
    "tenant",
    "object",
    "objects",
    "changes",
    "has_more_changes",
    "before",
    "after",
];

#[derive(Debug, Args)]
pub struct AuditArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant's changes.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Show only the changes whose caller contains this text.
    #[arg(long, value_name = "TEXT")]
    who: Option<String>,
    /// Show only this action, such as delete.
    #[arg(long)]
    action: Option<String>,
    /// Show only the changes of an object whose name contains this text, such as user/acme/ann.
    #[arg(long, value_name = "TEXT")]
    object: Option<String>,
    /// An age such as 2h, a date, or a time such as 2026-12-01T08:00Z.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Leave out the changes after this age or time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Number of recent changes to show. Default: 50, or all with --csv.
    #[arg(short = 'n', long)]
    last: Option<u64>,
    /// Print CSV with a header.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
}

/// The places that an update has changed.
fn changed_paths(record: &Value) -> String {
    let changes = record["changes"].as_array().into_iter().flatten();
    let mut paths = Vec::from_iter(changes.filter_map(|change| change["path"].as_str()));
    if paths.len() > MAX_PATHS || record["has_more_changes"] == true {
        paths.truncate(MAX_PATHS);
        paths.push("...");
    }
    paths.join(", ")
}

fn to_csv(records: &[Value]) -> io::Result<Vec<u8>> {
    let mut text = csv::Writer::from_writer(Vec::new());
    text.write_record(CSV_COLUMNS)?;
    for record in records {
        text.write_record(CSV_COLUMNS.map(|column| match &record[column] {
            Value::Null => String::new(),
            Value::String(text) => inert(text),
            time if column == "at" => rfc3339_millis(time.as_u64().unwrap_or(0)),
            other => inert(&other.to_string()),
        }))?;
    }
    text.into_inner().map_err(io::Error::other)
}

pub fn run(args: AuditArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let mut path = of_tenant("/api/v1/audit", args.tenant);
    for (name, value) in [
        ("who", args.who),
        ("action", args.action),
        ("object", args.object),
        ("since", args.since),
        ("until", args.until),
    ] {
        if let Some(value) = value {
            let mark = if path.contains('?') { '&' } else { '?' };
            path = format!("{path}{mark}{name}={}", escape(&value));
        }
    }
    let count = args.last.unwrap_or(if args.csv { u64::MAX } else { DEFAULT_COUNT });
    let mut records: Vec<Value> = job.all(&path, count.max(1))?;
    if args.csv {
        return print(&to_csv(&records).map_err(|error| Failure::new(format!("cannot write CSV: {error}")))?);
    }
    if !job.json {
        for record in &mut records {
            record["changed"] = json!(changed_paths(record));
        }
    }
    job.table(records, &["at", "who", "action", "object", "changed"])
}
