//! Keeps the late writes of a deleted tenant from reaching the next tenant of its name.
//!
//! An edge that was cut off during the deletion may still have batches in transit. Each is conditional on the last marker
//! of its lane. The deleting edge therefore overwrites those markers with a fence, which makes the batches fail. A lane
//! that finds a fence catches up with the stream, and so learns of the deletion, before it continues.

use super::api::ApiError;
use super::plan::Marker;
use super::shared::Shared;
use super::wire::Stored;
use mast_core::ids::TenantId;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The start of a fence's body. The sequence and ID of the marker that it replaced follow.
const FENCED: &str = "fenced ";

/// The deletions that this edge has seen.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// IDs are never reused within a process.
    ids: BTreeSet<TenantId>,
    /// For each deleted name, the sequence at which it was created again.
    recreated: BTreeMap<String, Option<u64>>,
    /// The names whose deletion is in progress.
    ending: BTreeSet<String>,
}

impl Deletions {
    /// Records that a tenant is deleted or being deleted.
    pub fn deleted(&mut self, name: &str, id: Option<TenantId>) {
        self.ids.extend(id);
        self.recreated.insert(name.to_owned(), None);
    }

    pub fn set_ending(&mut self, name: &str, is_ending: bool) {
        if is_ending {
            self.ending.insert(name.to_owned());
        } else {
            self.ending.remove(name);
        }
    }

    /// Whether the tenant's data is being purged. It keeps its token until that has finished.
    pub fn is_ending(&self, name: &str) -> bool {
        self.ending.contains(name)
    }

    /// Records that a tenant exists at `seq`.
    pub fn exists(&mut self, name: &str, seq: u64) {
        if let Some(recreated) = self.recreated.get_mut(name) {
            recreated.get_or_insert(seq);
        }
    }

    pub fn contains(&self, tenant: TenantId) -> bool {
        self.ids.contains(&tenant)
    }

    /// Whether a tenant with this name has ever been deleted.
    pub fn includes_name(&self, name: &str) -> bool {
        self.recreated.contains_key(name)
    }

    /// Whether the tenant with this name is deleted or being deleted, and has no successor.
    pub fn is_deleted(&self, name: &str) -> bool {
        self.recreated.get(name) == Some(&None)
    }

    /// Whether an edge that has read the stream up to `position` still maps `name` to an earlier, deleted tenant.
    pub fn is_outdated(&self, name: &str, position: u64) -> bool {
        self.recreated.get(name).is_some_and(|recreated| Some(position) < *recreated)
    }
}

/// If `marker` is a fence, the sequence and text of the marker that it replaced.
pub(super) fn replaced_by_fence(marker: &Stored) -> Option<(u64, &str)> {
    let (seq, id) = std::str::from_utf8(&marker.body).ok()?.strip_prefix(FENCED)?.split_once(' ')?;
    Some((seq.parse().ok()?, id))
}

/// Fences the lanes of all edges but this one and the `confirmed` ones. Fails if one of them writes meanwhile.
pub(super) async fn fence_lanes(shared: &Shared, confirmed: &BTreeSet<String>) -> Result<(), ApiError> {
    let info = shared
        .api
        .stream_request("STREAM.INFO", &json!({ "subjects_filter": shared.subjects.all_lanes() }))
        .await?;
    for subject in info["state"]["subjects"].as_object().into_iter().flat_map(|subjects| subjects.keys()) {
        if subject
            .rsplit('.')
            .nth(1)
            .is_some_and(|node| node == shared.options.node || confirmed.contains(node))
        {
            continue;
        }
        let Some(marker) = shared.api.get_from_leader(&json!({ "last_by_subj": subject })).await? else {
            continue;
        };
        // The lane still needs its marker to learn whether its last batch was stored.
        let text = String::from_utf8_lossy(&marker.body);
        let (seq, id) = replaced_by_fence(&marker).unwrap_or((marker.revision(), &text));
        let fence = Marker { subject: subject.clone(), last: marker.seq, id: format!("{FENCED}{seq} {id}") }
            .publish();
        shared.api.publish(fence.subject, fence.headers, fence.body).await?;
    }
    Ok(())
}
