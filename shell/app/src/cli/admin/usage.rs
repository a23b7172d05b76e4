//! `mast usage`.

use super::http::escape;
use super::{Access, Job, named_tenant, show};
use crate::cli::{Failure, print};
use clap::Args;
use mast_api::wire::Page;
use mast_base::timestamp::rfc3339;
use serde_json::Value;
use std::io::Read;

const PAGE_SIZE: usize = 10_000;
const COLUMNS: [&str; 11] = [
    "from",
    "tenant",
    "peak_connections",
    "connection_seconds",
    "messages_in",
    "messages_out",
    "bytes_in",
    "bytes_out",
    "peak_storage_bytes",
    "storage_byte_hours",
    "complete",
];

#[derive(Debug, Args)]
pub struct UsageArgs {
    #[command(flatten)]
    access: Access,
    /// Only this tenant. Default: MAST_TENANT, then all that the token may see.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Start: an age such as 7d, or in UTC 2026-03, 2026-03-01 or 2026-03-01T14:00:00Z. Default: the start of the range's last month.
    #[arg(long, visible_alias = "since", value_name = "TIME")]
    from: Option<String>,
    /// End, which is excluded. Default: the end of the current hour.
    #[arg(long, visible_alias = "until", value_name = "TIME")]
    to: Option<String>,
    /// Show one row per tenant for the whole range, instead of one per hour.
    #[arg(long)]
    total: bool,
    /// Print CSV.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
}

fn print_csv(job: &Job, query: &str) -> Result<(), Failure> {
    let mut body = job.client.stream("GET", &format!("/api/v1/usage.csv?{query}"), String::new())?;
    let mut buffer = vec![0; 1 << 16];
    loop {
        match body.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(len) => print(&buffer[..len])?,
            Err(error) => return Err(Failure::new(format!("the CSV output is incomplete: {error}"))),
        }
    }
}

fn print_table(mut rows: Vec<Value>) -> Result<(), Failure> {
    for row in &mut rows {
        row["from"] = row["from"].as_u64().map(rfc3339).into();
        if row["tenant_deleted"] == true {
            row["tenant"] = format!("{} (deleted)", show::cell(&row["tenant"])).into();
        }
    }
    print(show::table(&rows, &COLUMNS).as_bytes())
}

pub fn run(args: UsageArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let mut query = format!("period={}", if args.total { "total" } else { "hour" });
    for (name, value) in [("tenant", named_tenant(args.tenant)), ("from", args.from), ("to", args.to)] {
        query.extend(value.map(|value| format!("&{name}={}", escape(&value))));
    }
    if args.csv {
        return print_csv(&job, &query);
    }
    // Each page is printed as it arrives: as part of one JSON array, or as a table of its own.
    let (mut after, mut separator) = (String::new(), "[");
    loop {
        let Page::<Value> { items: rows, next, .. } =
            job.client.read(&format!("/api/v1/usage?{query}&limit={PAGE_SIZE}{after}"))?;
        if job.json {
            let items = rows.iter().map(|row| format!("{}{row}", std::mem::replace(&mut separator, ",")));
            print(String::from_iter(items).as_bytes())?;
        } else {
            print_table(rows)?;
        }
        match &next {
            Some(next) => after = format!("&after={}", escape(next)),
            None if job.json => return print(if separator == "[" { b"[]\n" } else { b"]\n" }),
            None => return Ok(()),
        }
    }
}
