//! Lists and purges the messages that wait for a session or a group.

use super::report::counted;
use super::{Failure, Job, warn_withheld};
use mast_api::queue::Purged;
use mast_api::wire::Page;
use serde_json::Value;

/// Prints the messages at `path`, and notes if more wait. The object at `owner` counts the unsent ones in its field `unsent`.
pub(super) fn list(
    job: &Job,
    path: &str,
    columns: &[&str],
    owner: &str,
    unsent: &str,
) -> Result<(), Failure> {
    let page: Page<Value> = job.client.read(path)?;
    let read = page.total.unwrap_or(page.items.len()) as u64;
    warn_withheld(read.saturating_sub(page.items.len() as u64));
    job.table(page.items, columns)?;
    let counts = job.client.get(owner).unwrap_or_default();
    let total = counts[unsent].as_u64().unwrap_or(0) + counts["inflight"].as_u64().unwrap_or(0);
    if total > read {
        eprintln!("mast: the list ends after {read} of {total} messages");
    }
    Ok(())
}

/// Purges the queue at `path`, which belongs to `receiver`.
pub(super) fn purge(job: &Job, path: &str, receiver: &str) -> Result<(), Failure> {
    job.change_with("DELETE", path, &(), |done: Purged| {
        let dropped = format!("dropped {} that waited for {receiver}", counted(done.purged, "message"));
        match done.inflight {
            0 => dropped,
            count => format!("{dropped}; {} in flight may still arrive", counted(count, "message")),
        }
    })
}
