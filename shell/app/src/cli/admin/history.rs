//! `mast history`: prints a stream's messages, a page at a time.

use super::args::{Access, TenantArg};
use super::http::escape;
use super::show;
use crate::cli::{Failure, prints_to_terminal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use mast_api::history::{HistoryView, StoredMessage};
use mast_base::terminal::printable_lines;
use mast_base::timestamp::{rfc3339, rfc3339_millis};
use serde_json::{Value, json};
use std::io::{self, Write};

const CSV_COLUMNS: [&str; 7] = ["time", "topic", "client_id", "username", "qos", "payload", "payload_base64"];
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

#[derive(Debug, Args)]
pub struct HistoryArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// A topic or filter that a stream holds.
    filter: String,
    /// An age such as 2h, a date, a time such as 2026-12-01T08:00Z, a position, or earliest.
    #[arg(long, value_name = "START", default_value = "earliest")]
    since: String,
    /// Leave out the messages after this age or time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Print at most this many messages.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// Print CSV with a header. --json prints one object per line.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print CSV cells exactly, even if a spreadsheet or a terminal would execute them.
    #[arg(long, requires = "csv")]
    raw: bool,
    /// At the end, print the position from which to continue, on standard error. Not with --until or --limit.
    #[arg(long, conflicts_with_all = ["until", "limit"])]
    show_position: bool,
}

/// A message with its origin's fields beside its own. The payload is text if it is valid UTF-8.
fn flatten(item: StoredMessage) -> Value {
    let origin = item.origin.as_ref();
    let mut flat = json!({
        "time": origin.map(|origin| rfc3339_millis(origin.time)),
        "client_id": origin.map(|origin| &origin.client_id), "username": origin.map(|origin| &origin.username),
        "topic": item.topic, "qos": item.qos,
        "content_type": item.content_type, "user_properties": item.user_properties,
    });
    match String::from_utf8(STANDARD.decode(&item.payload).unwrap_or_default()) {
        Ok(text) => flat["payload"] = json!(text),
        Err(_) => flat["payload_base64"] = json!(item.payload),
    }
    flat
}

/// A CSV cell that neither a spreadsheet nor a terminal executes. A spreadsheet that expects another delimiter starts a
/// new cell after each semicolon, tab and line break, so those parts are guarded too.
pub(super) fn inert(text: &str) -> String {
    let text = printable_lines(text.as_bytes());
    if text.trim_start_matches(' ').trim_end().parse().is_ok_and(f64::is_finite) {
        return text;
    }
    let mut cell = String::with_capacity(text.len());
    for part in text.split_inclusive([';', '\t', '\n']) {
        if part.trim_start_matches(|c: char| c.is_whitespace() || c == '"').starts_with(FORMULA_STARTS) {
            cell.push('\'');
        }
        cell.push_str(part);
    }
    cell
}

fn write_page(args: &HistoryArgs, messages: impl Iterator<Item = Value>, is_first: bool) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    if args.csv {
        let mut text = csv::Writer::from_writer(Vec::new());
        is_first.then(|| text.write_record(CSV_COLUMNS)).transpose()?;
        for message in messages {
            text.write_record(CSV_COLUMNS.map(|column| match &message[column] {
                Value::String(text) if args.raw => text.clone(),
                Value::String(text) => inert(text),
                Value::Null => String::new(),
                other => other.to_string(),
            }))?;
        }
        out.write_all(&text.into_inner().map_err(io::Error::other)?)?;
        return out.flush();
    }
    let is_terminal = prints_to_terminal();
    for message in messages {
        if args.access.json {
            let line = message.to_string();
            writeln!(out, "{}", if is_terminal { show::printable(&line) } else { line })?;
            continue;
        }
        let [time, client, topic, text, encoded] =
            ["time", "client_id", "topic", "payload", "payload_base64"]
                .map(|field| show::cell(&message[field]));
        let payload = if message["payload"].is_null() { format!("base64:{encoded}") } else { text };
        writeln!(out, "{time}  {client}  {topic}  {payload}")?;
    }
    out.flush()
}

pub fn run(args: &HistoryArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let base = format!("{}/history?filter={}", args.scope.base(&job)?, escape(&args.filter));
    let until = args.until.as_deref().map(|until| format!("&until={}", escape(until))).unwrap_or_default();
    let (mut range, mut left) =
        (format!("since={}{until}", escape(&args.since)), args.limit.unwrap_or(u64::MAX));
    let mut withheld = 0;
    while left > 0 {
        let page: HistoryView = job.client.read(&format!("{base}&{range}&limit={}", left.min(1000)))?;
        if page.incomplete {
            let begins = rfc3339(page.begins);
            eprintln!(
                "mast: the history begins only at {begins}; older messages are missing, or a restore has left a gap"
            );
        }
        withheld += page.withheld;
        left = left.saturating_sub(page.items.len() as u64);
        match write_page(args, page.items.into_iter().map(flatten), range.starts_with("since")) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            written => written.map_err(|error| Failure::new(error.to_string()))?,
        }
        let Some(next) = &page.next else {
            if args.show_position {
                eprintln!("{}", show::text_cell(&page.position.unwrap_or_default()));
            }
            break;
        };
        range = format!("after={}", escape(next));
    }
    super::warn_withheld(withheld);
    Ok(())
}
