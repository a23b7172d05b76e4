//! Reads and removes [cursor pages](mast_core::cluster::cursor_page).

use super::sessions::key_of;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::Streams;
use crate::log::streams::batch::{self, MAX_PUTS, Put};
use crate::log::streams::lookups::Lookup;
use crate::log::streams::scan::{Scan, latest};
use crate::wire::Stored;
use bytes::Bytes;
use mast_core::cluster::cursor_page;
use mast_core::ids::NodeId;
use mast_core::store::key::{Key, Space};
use mast_core::store::position::Seq;
use std::collections::BTreeMap;

/// The subjects of all pages in the state bucket.
pub(in crate::log) const KEYS: &str = "owners.*.cursors.owner.*";
/// The pages that are read at a time.
const BATCH: usize = 64;

/// The page that a client's session record names, if it exists.
pub(in crate::log) async fn of_client(
    log: &Log,
    tenant: &str,
    records: &[(Key, Bytes, Seq)],
) -> Result<Option<(Key, Bytes, Seq)>, ApiError> {
    let record = records.iter().find(|(key, ..)| key.space() == Some(Space::Session));
    let Some(key) = record.and_then(|(_, record, _)| cursor_page::key_of(tenant, record)) else {
        return Ok(None);
    };
    let subjects = &[log.names().state.key(&key).ok_or_else(ApiError::subject_too_long)?];
    let anchor = &log.names().state.fence(log.node());
    let min_seq = log.state.announced();
    let request = Lookup { api: &log.reads.state, tenant, subjects, anchor, after: 0, min_seq };
    let mut found = log.queries.lookups.latest(request).await?;
    Ok(found.remove(&subjects[0]).map(|page| (key, page.body.clone(), Seq(page.revision()))))
}

/// Gives each session among `records` the cursor in its page, if that is newer. See [`latest`] for the other arguments.
pub(in crate::log) async fn apply(
    streams: &Streams,
    records: &mut BTreeMap<String, Stored>,
    anchor: &str,
    revision: u64,
) -> Result<(), ApiError> {
    let names = &streams.names.state;
    let mut sessions = BTreeMap::<String, Vec<(Key, Seq)>>::new();
    for stored in records.values() {
        if let Some(key) = key_of(names, stored)
            && let Some((Space::Session, tenant, client)) = key.split()
            && let Some(page) = cursor_page::key_of(tenant, &stored.body).and_then(|page| names.key(&page))
        {
            sessions
                .entry(page)
                .or_default()
                .push((Key::new(Space::Cursor, tenant, &[client]), Seq(stored.revision())));
        }
    }
    for subjects in Vec::from_iter(sessions.keys().cloned()).chunks(BATCH) {
        for page in latest(&streams.state, subjects, anchor, revision).await?.into_values() {
            for (key, revision) in sessions.remove(&page.subject).unwrap_or_default() {
                let Some((subject, (_, _, client))) = names.key(&key).zip(key.split()) else { continue };
                let own = records.get(&subject).map(|own| (&own.body[..], Seq(own.revision())));
                if let Some(cursor) =
                    cursor_page::newer_cursor(&page.body, &String::from_utf8_lossy(client), revision, own)
                {
                    let body = Bytes::copy_from_slice(&cursor);
                    records.insert(
                        subject.clone(),
                        Stored { subject, body, seq: page.revision(), ..Stored::default() },
                    );
                }
            }
        }
    }
    Ok(())
}

/// Deletes the pages that a node wrote up to `revision`. It must have owned only dormant sessions at some time after that.
pub(in crate::log) async fn delete(log: &Log, node: NodeId, revision: u64) -> Result<(), ApiError> {
    let name = format!(".owner.{:016x}-", node.0);
    // An erasure may move a page to the end meanwhile.
    let mut scan = Scan::keys(&log.reads.state, log.names().in_state(KEYS));
    while let Some(pages) = scan.next().await? {
        let own = pages
            .into_iter()
            .filter(|page| page.revision() <= revision && !page.is_removal() && page.subject.contains(&name));
        for puts in Vec::from_iter(own.map(|page| Put::delete(page.subject).after(page.seq))).chunks(MAX_PUTS)
        {
            batch::send(&log.writes.state, puts).await?;
        }
    }
    Ok(())
}
