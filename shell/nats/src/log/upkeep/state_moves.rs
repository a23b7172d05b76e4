//! Moves the keys of the state bucket for a [rewrite](super::rewrite).
//!
//! Sessions, groups and leases are owned through their revisions, so a moved key keeps its [revision](Stored::revision), and
//! also its expiry. Even markers and tombstones move, because they could keep a small file from being compacted.

use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::{Report, parse};
use crate::log::read::sessions::key_of;
use crate::log::streams::batch::Put;
use crate::log::streams::scan::{Scan, retry};
use crate::plan::SHORT_TOMBSTONE;
use crate::wire::Stored;
use futures_util::future::try_join_all;
use mast_base::sync::lock;
use serde_json::json;
use std::time::Duration;
use tokio::sync::OnceCell;

/// The most concurrent requests for expiry times.
const MAX_REQUESTS: usize = 64;

/// Whether a key is about to be replaced or removed anyway.
fn is_leaving(log: &Log, stored: &Stored) -> bool {
    if let Some(key) = key_of(&log.names().state, stored)
        && let Some((_, tenant, _)) = key.split()
        && lock(&log.state.deletions).is_ending(tenant)
    {
        return true;
    }
    let tokens = Vec::from_iter(stored.subject.split('.').skip(2));
    match tokens[..] {
        ["outbox" | "filler", ..] | ["cluster", _, "trim"] => true,
        ["cluster", _, "reader", ..] => !stored.is_removal(),
        _ => false,
    }
}

/// The write that moves a key. The first key that expires fetches `server_time` for the others.
async fn put(log: &Log, stored: &Stored, server_time: &OnceCell<Duration>) -> Result<Put, ApiError> {
    let put = Put::moved(stored);
    let may_expire = stored.is_removal() || stored.subject.ends_with(".retained-totals.watermark");
    if !may_expire {
        return Ok(put);
    }
    // If the key has gone meanwhile, the write's condition fails.
    let Some(expiry) = retry(|| log.reads.state.expiry_of(stored.seq)).await? else { return Ok(put) };
    let now = server_time.get_or_try_init(|| retry(|| log.reads.state.server_time())).await?;
    let remaining = expiry.saturating_sub(*now);
    Ok(put.expiring(remaining.max(SHORT_TOMBSTONE).as_secs()))
}

/// The writes that move a page of keys.
pub(in crate::log) async fn puts(log: &Log, page: &[Stored]) -> Result<Vec<Put>, ApiError> {
    let server_time = OnceCell::new();
    let mut puts = Vec::new();
    for keys in page.chunks(MAX_REQUESTS) {
        let mut requests = Vec::new();
        for stored in keys {
            if !is_leaving(log, stored) {
                requests.push(put(log, stored, &server_time));
            }
        }
        puts.extend(try_join_all(requests).await?);
    }
    Ok(puts)
}

impl Log {
    /// Completes the purge of a tenant's keys below `before`. A batch in transit may have moved some past that sequence.
    pub(crate) async fn purge_moved_keys(&self, tenant: &str, before: u64) -> Result<(), ApiError> {
        let filters = self.names().state.keys_of(tenant).map(|filter| (filter, before.saturating_sub(1)));
        let mut scan = Scan::new(&self.reads.state, filters, u64::MAX);
        while let Some(page) = scan.next().await? {
            for stored in page {
                if stored.revision() < before {
                    let request = json!({ "filter": stored.subject, "seq": stored.seq + 1 });
                    self.writes.state.stream_request("STREAM.PURGE", &request).await?;
                }
            }
        }
        Ok(())
    }
}

/// Finds the moved keys that the state bucket's feed has announced before.
///
/// Having passed a key's revision does not show that, because the key may have moved away before a lagging feed got there.
/// The edge's own report does, if it precedes the move in the stream.
pub(crate) struct Repeats {
    report_subject: String,
    /// The revisions up to this one were read before any move that is still to come.
    read: u64,
}

impl Repeats {
    /// The node has loaded the revisions up to `loaded` at startup.
    pub fn new(log: &Log, loaded: u64) -> Repeats {
        Repeats { report_subject: log.names().reader(log.node()), read: loaded }
    }

    /// Takes the feed's next message, and returns true if it is a repeat.
    pub fn check(&mut self, stored: &Stored) -> bool {
        if stored.subject == self.report_subject
            && let Some(report) = parse::<Report>(stored)
        {
            self.read = self.read.max(report.announced);
        }
        stored.is_moved() && stored.revision() <= self.read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_key_is_a_repeat_only_after_a_report_that_covers_it() {
        let mut repeats = Repeats { report_subject: "report".to_owned(), read: 10 };
        let moved = |offset| Stored { seq: 100, offset, ..Stored::default() };
        assert!(repeats.check(&moved(10)));
        assert!(!repeats.check(&moved(20)));
        let body = json!(Report { announced: 20, ..Report::default() }).to_string().into();
        assert!(!repeats.check(&Stored { seq: 50, subject: "report".to_owned(), body, ..Stored::default() }));
        assert!(repeats.check(&moved(20)));
        assert!(!repeats.check(&moved(21)));
    }
}
