//! Looks up sessions in the state bucket.
//!
//! An *owner key* records which node holds a session, and is named so that a node's sessions can be listed. A node has
//! *departed* once its lease has been deleted; the other edges then take over its sessions.
//!
//! A *barrier* waits until the node's shards have been sent everything that was stored earlier.

use super::batch::Put;
use super::scan::Scan;
use super::{Log, outbox};
use crate::api::ApiError;
use crate::plan::LONG_TOMBSTONE;
use crate::subjects::{Named, Subjects};
use crate::wire::Stored;
use mast_core::ids::NodeId;
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::{OFFLINE, Response, parse_owner_key};
use mast_core::store::port::Restored;
use mast_core::store::position::Seq;

/// Whether a client has a stored session, and the barrier's sequence. Its outbox is forwarded first, so that the messages of its
/// previous connection precede those of the next.
pub(super) async fn lookup(log: &Log, tenant: &str, client: &str) -> Result<(Seq, bool), ApiError> {
    let (at, subjects) = (log.state_barrier().await?, &log.names().state);
    let (Some([session, _]), Some(entries)) =
        (subjects.client(tenant, client), subjects.outbox(tenant, client))
    else {
        return Ok((Seq(at), false));
    };
    let found = log.keys(&[session.clone(), entries], at).await?;
    let stored = found.get(&session).is_some_and(|record| !record.is_removal());
    outbox::forward(log, found.into_values().collect()).await?;
    Ok((Seq(at), stored))
}

fn owner_keys(log: &Log, node: NodeId, after: u64) -> Scan {
    Scan::new(
        &log.reads.state,
        [(log.names().in_state(&format!("owners.*.{:016x}.owner.*", node.0)), after)],
        u64::MAX,
    )
}

/// The key of a message, even if it is a tombstone.
pub(super) fn key_of(subjects: &Subjects, stored: &Stored) -> Option<Key> {
    match subjects.read(&stored.subject)? {
        Named::Key(key) => Some(key),
        Named::Message { .. } => None,
    }
}

/// Responds to [`Query::Owned`].
pub(super) async fn owned(log: &Log, node: NodeId, after: Seq) -> Result<Response, ApiError> {
    let mut scan = owner_keys(log, node, after.0);
    let (page, registry) = (scan.next().await?.unwrap_or_default(), log.state.registry.load());
    let sessions = page.iter().filter(|stored| !stored.is_removal()).filter_map(|stored| {
        let key = key_of(&log.names().state, stored)?;
        let (tenant, _, client) = parse_owner_key(&key)?;
        Some(((registry.id(tenant)?, client.into()), stored.body == OFFLINE))
    });
    Ok(Response::Owned { sessions: sessions.collect(), next: (!scan.is_done()).then(|| Seq(scan.covered())) })
}

/// The node ID in a deleted lease. The tombstone's body stays empty while the node may still own sessions.
fn departed(log: &Log, stored: &Stored) -> Option<NodeId> {
    let key = key_of(&log.names().state, stored).filter(|_| stored.is_removal() && stored.body.is_empty())?;
    let (Space::Node, _, number) = key.split()? else { return None };
    Some(NodeId(u64::from_be_bytes(number.try_into().ok()?)))
}

async fn first_owned(log: &Log, node: NodeId) -> Result<Option<Stored>, ApiError> {
    let mut scan = owner_keys(log, node, 0);
    while let Some(page) = scan.next().await? {
        if let Some(stored) = page.into_iter().find(|stored| !stored.is_removal()) {
            return Ok(Some(stored));
        }
    }
    Ok(None)
}

/// One owner key of each departed node that still has sessions, which makes a starting edge take them over.
pub(super) async fn departed_owners(log: &Log, records: &[Stored]) -> Result<Vec<Restored>, ApiError> {
    let mut restored = Vec::new();
    for record in records {
        if let Some(node) = departed(log, record)
            && let Some(stored) = first_owned(log, node).await?
        {
            restored.extend(key_of(&log.names().state, &stored).map(|key| Restored::Key {
                key,
                value: stored.body,
                revision: Seq(stored.seq),
            }));
        }
    }
    Ok(restored)
}

/// Lets the deleted leases of nodes without sessions expire.
pub(super) async fn forget_departed(log: &Log) -> Result<(), ApiError> {
    for lease in Scan::new(&log.reads.state, log.names().state.leases().map(|subject| (subject, 0)), u64::MAX)
        .collect()
        .await?
    {
        if let Some(node) = departed(log, &lease)
            && first_owned(log, node).await?.is_none()
        {
            Put::tombstone(lease.subject, "no sessions")
                .expiring(LONG_TOMBSTONE.as_secs())
                .after(lease.seq)
                .store(&log.writes.state)
                .await?;
        }
    }
    Ok(())
}
