//! Looks up sessions in the state bucket.
//!
//! An *owner key* records which node holds a session, and is named so that a node's sessions can be listed. A node has
//! *departed* once its lease has been deleted; the other edges then take over its sessions.

use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::{Names, Streams};
use crate::log::streams::batch::Put;
use crate::log::streams::lookups::Lookup;
use crate::log::streams::scan::Scan;
use crate::log::write::outbox;
use crate::plan::LONG_TOMBSTONE;
use crate::subjects::Subjects;
use crate::wire::Stored;
use mast_core::cluster::records::{ALL_DORMANT, OwnedSession, is_dormant};
use mast_core::conn::handshake::shard_of;
use mast_core::ids::NodeId;
use mast_core::ids::ShardIx;
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::parse_owner_key;
use mast_core::store::port::Restored;
use mast_core::store::position::Seq;
use mast_core::store::read::ReadResult;

/// Whether a client has a stored session, and the fence's sequence. Its outbox is forwarded first, so that the messages of its
/// previous connection precede those of the next.
pub(in crate::log) async fn lookup(log: &Log, tenant: &str, client: &str) -> Result<(Seq, bool), ApiError> {
    let at = log.state_revision().await?;
    let subjects = &log.names().state;
    let (Some([session, _]), Some(entries)) =
        (subjects.client(tenant, client), subjects.outbox(tenant, client))
    else {
        return Ok((Seq(at), false));
    };
    let anchor = &subjects.fence(log.node());
    let subjects = &[session.clone(), entries];
    let request = Lookup { api: &log.reads.state, tenant, subjects, anchor, after: 0, min_seq: at };
    let found = log.queries.lookups.latest(request).await?;
    let stored = found.get(&session).is_some_and(|record| !record.is_removal());
    outbox::forward(log, found.into_values().collect()).await?;
    Ok((Seq(at), stored))
}

/// All records of a client, as of the revision `at_least` or later. Its outbox is forwarded, as in [`lookup`].
pub(in crate::log) async fn records(
    log: &Log,
    tenant: &str,
    client: &str,
    at_least: u64,
) -> Result<ReadResult, ApiError> {
    let min_seq = log.state_revision().await?.max(at_least);
    let names = &log.names().state;
    let Some([session, others]) = names.client(tenant, client) else {
        return Ok(ReadResult::Client { records: Vec::new() });
    };
    let subjects = &Vec::from_iter([session, others].into_iter().chain(names.outbox(tenant, client)));
    let anchor = &names.fence(log.node());
    let request = Lookup { api: &log.reads.state, tenant, subjects, anchor, after: 0, min_seq };
    let Some(found) = log.queries.lookups.combined(request).await else {
        let (records, entries) = tokio::join!(
            crate::records::client_at(&log.state, tenant, client, min_seq),
            log.keys(&subjects[2..], min_seq)
        );
        outbox::forward(log, entries?.into_values().collect()).await?;
        return Ok(records);
    };
    // The shard relies on these revisions, so later reads must be at least as recent.
    log.state.advance_known(found.values().map(|stored| stored.seq).fold(min_seq, u64::max));
    let record = |stored: &Stored| {
        let key = key_of(names, stored).filter(|key| key.space() != Some(Space::Outbox))?;
        (!stored.is_removal()).then(|| (key, stored.body.clone(), Seq(stored.revision())))
    };
    let records = found.values().filter_map(record).collect();
    outbox::forward(log, found.into_values().collect()).await?;
    Ok(ReadResult::Client { records })
}

fn owner_keys(reads: &Streams, node: NodeId, after: u64) -> Scan {
    let subject = reads.names.in_state(&format!("owners.*.{:016x}.owner.*", node.0));
    Scan::new(&reads.state, [(subject, after)], u64::MAX)
}

/// The key of a message, even if it is a tombstone.
pub(in crate::log) fn key_of(subjects: &Subjects, stored: &Stored) -> Option<Key> {
    subjects.read(&stored.subject)
}

/// Responds to [`Read::Owned`].
pub(in crate::log) async fn owned(
    log: &Log,
    shard: ShardIx,
    node: NodeId,
    after: Seq,
) -> Result<ReadResult, ApiError> {
    let mut scan = owner_keys(&log.reads, node, after.0);
    let page = scan.next().await?.unwrap_or_default();
    let registry = log.state.registry.load_full();
    let shards = log.settings.load().shards as u16;
    let listed = Vec::from_iter(page.iter().filter(|stored| !stored.is_removal()).filter_map(|stored| {
        let key = key_of(&log.names().state, stored)?;
        let (tenant, _, client) = parse_owner_key(&key)?;
        let [record, _] = log.names().state.client(tenant, client)?;
        Some((registry.id(tenant)?, Box::<str>::from(client), record))
    }));
    // Only a session's record says whether it is offline, and a shard ignores the sessions of the others.
    let own = listed.iter().filter(|(tenant, client, _)| {
        shard_of(*tenant, client, shards, registry.is_spread(*tenant)) == shard
    });
    let subjects = Vec::from_iter(own.map(|(.., record)| record.clone()));
    let records = log.keys(&subjects, log.state.announced()).await?;
    let sessions = listed.into_iter().map(|(tenant, client, record)| {
        let record = records.get(&record).map_or(&[][..], |record| &record.body);
        OwnedSession::encode(tenant, client, record)
    });
    Ok(ReadResult::Owned {
        sessions: sessions.collect(),
        next: (!scan.is_done()).then(|| Seq(scan.covered())),
    })
}

/// The node ID in a deleted lease. While the node may still own sessions, the tombstone's body is empty or [`ALL_DORMANT`].
fn departed(names: &Names, stored: &Stored) -> Option<NodeId> {
    if !stored.is_removal() || !stored.body.is_empty() && stored.body != ALL_DORMANT {
        return None;
    }
    let key = key_of(&names.state, stored)?;
    let (Space::Node, _, number) = key.split()? else { return None };
    Some(NodeId(u64::from_be_bytes(number.try_into().ok()?)))
}

async fn first_owned(log: &Log, node: NodeId) -> Result<Option<Stored>, ApiError> {
    let mut scan = owner_keys(&log.reads, node, 0);
    while let Some(page) = scan.next().await? {
        if let Some(stored) = page.into_iter().find(|stored| !stored.is_removal()) {
            return Ok(Some(stored));
        }
    }
    Ok(None)
}

async fn are_all_dormant(log: &Log, node: NodeId) -> Result<bool, ApiError> {
    let mut scan = owner_keys(&log.reads, node, 0);
    while let Some(page) = scan.next().await? {
        let subjects =
            Vec::from_iter(page.iter().filter(|stored| !stored.is_removal()).filter_map(|stored| {
                let key = key_of(&log.names().state, stored)?;
                let (tenant, _, client) = parse_owner_key(&key)?;
                log.names().state.client(tenant, client).map(|[record, _]| record)
            }));
        let records = log.keys(&subjects, log.state.announced()).await?;
        if !subjects.iter().all(|subject| records.get(subject).is_some_and(|record| is_dormant(&record.body)))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// One owner key of each departed node that still has sessions, which makes a starting edge take them over.
pub(in crate::log) async fn departed_owners(
    log: &Log,
    records: &[Stored],
) -> Result<Vec<Restored>, ApiError> {
    let mut restored = Vec::new();
    for record in records {
        if let Some(node) = departed(log.names(), record)
            && let Some(stored) = first_owned(log, node).await?
        {
            restored.extend(key_of(&log.names().state, &stored).map(|key| Restored::Key {
                key,
                revision: Seq(stored.revision()),
                value: if record.body.is_empty() { stored.body } else { record.body.clone() },
            }));
        }
    }
    Ok(restored)
}

/// Lets the deleted leases of nodes without sessions expire. Marks those with only dormant sessions, which a starting edge then
/// does not search unless it is their custodian.
pub(in crate::log) async fn forget_departed(log: &Log) -> Result<(), ApiError> {
    let revision = log.state.announced();
    for lease in Scan::new(&log.reads.state, log.names().state.leases().map(|subject| (subject, 0)), u64::MAX)
        .collect()
        .await?
    {
        let Some(node) = departed(log.names(), &lease) else { continue };
        let tombstone = if first_owned(log, node).await?.is_none() {
            Put::tombstone(lease.subject, "no sessions").expiring(LONG_TOMBSTONE.as_secs())
        } else if lease.body.is_empty() && are_all_dormant(log, node).await? {
            Put::tombstone(lease.subject, ALL_DORMANT)
        } else {
            continue;
        };
        super::cursor_pages::delete(log, node, revision).await?;
        tombstone.after(lease.seq).store(&log.writes.state).await?;
    }
    Ok(())
}
