//! Drives the broker's [`Deletion`] on the real store and shards. Only the requests between edges are direct calls.

use super::{Admin, FIRST};
use crate::jetstream::LinkId;
use crate::world::joint::{Output, lock};
use mast_base::model::records::key;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::NodeId;
use mast_core::store::port::{Expect, Write};
use mast_jobs::tenant_deletion::{Action, Deletion, Milestone, Outcome, Store};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the responsible edge waits for another edge.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for one that is down or disconnected.
const SILENCE: Duration = Duration::from_secs(1);

impl Admin {
    /// Refuses the first tenant's clients and starts its deletion, unless that has happened already.
    pub(super) fn close(self: &Arc<Admin>) {
        let mut state = lock(&self.state);
        // An edge that started without the record has never served the tenant, but must still confirm.
        let was_served = !std::mem::replace(&mut state.is_closed, true);
        if state.deletion.is_some() {
            return;
        }
        let mut deletion = Deletion::new(was_served.then(|| self.first_id()), self.shards, Store::Cluster);
        if state.record.is_none_or(|record| record.created != FIRST) {
            deletion.release();
        }
        state.deletion = Some(deletion);
        drop(state);
        self.outputs.push(self.node, self.life, Output::Reconfigure);
        let admin = Arc::clone(self);
        self.spawn(async move {
            while let Some(action) = admin.with_deletion(Deletion::next_action).flatten() {
                let outcome = admin.perform(action).await.unwrap_or(Outcome::Failed);
                let pause = admin.with_deletion(|deletion| deletion.handle(outcome)).unwrap_or_default();
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        });
    }

    fn with_deletion<T>(&self, call: impl FnOnce(&mut Deletion) -> T) -> Option<T> {
        lock(&self.state).deletion.as_mut().map(call)
    }

    async fn perform(&self, action: Action) -> Option<Outcome> {
        let store = self.store();
        match action {
            Action::QueryShard(shard, request) => {
                return self.request(shard.0, request).await.map(Outcome::Shard);
            }
            Action::SaveUsage | Action::ClearAlarms => {}
            Action::QueryEdges(milestone) => {
                return Some(Outcome::Confirmed(self.query_edges(milestone).await));
            }
            Action::CatchUp => {
                let position = store.barrier().await?;
                return Some(Outcome::CaughtUp { position, revision: lock(&self.state).record?.revision });
            }
            Action::Fence { except } => store.fence_lanes(&except).await.ok()?,
            Action::Purge { before } => store.purge(self.name(), before).await.ok()?,
            Action::CountKeys => {
                return Some(Outcome::Remaining(store.keys_of(self.name()).await.ok()?.len() as u64));
            }
            Action::RemoveRecords { revision } => {
                let key = key(&self.object(FIRST, true));
                self.commit(Write::Delete { key, expect: Expect::Revision(revision?) }).await;
                // The deletion is announced before the commit completes.
                if lock(&self.state).record.is_some_and(|record| record.created == FIRST) {
                    return None;
                }
            }
            Action::DeleteUnloadedRetained(_)
            | Action::TrimLog(_)
            | Action::RemoveKeys
            | Action::CountErasures => {
                unreachable!("only a single node needs {action:?}")
            }
        }
        Some(Outcome::Done)
    }

    async fn query_edges(&self, milestone: Milestone) -> BTreeMap<NodeId, String> {
        let mut confirmed = BTreeMap::new();
        let mut is_any_silent = false;
        let edges = lock(&self.script.edges).clone();
        for (node, edge) in edges.iter().enumerate().filter(|(node, _)| *node != self.node) {
            let is_connected =
                [self.node, node].iter().all(|node| self.model.read().is_link_up(LinkId(*node)));
            match edge {
                Some(edge) if is_connected => {
                    if let Ok(Some(id)) = timeout(REQUEST_TIMEOUT, edge.confirm(milestone)).await {
                        confirmed.insert(id, format!("edge{node}"));
                    }
                }
                Some(_) | None => is_any_silent = true,
            }
        }
        if is_any_silent {
            sleep(SILENCE).await;
        }
        confirmed
    }

    /// Returns this edge's ID if it has reached the milestone.
    async fn confirm(&self, milestone: Milestone) -> Option<NodeId> {
        self.store().barrier().await?;
        if self.with_deletion(|deletion| deletion.confirm(milestone)) != Some(true) {
            return None;
        }
        let AdminResponse::Nodes { own, .. } = self.request(0, AdminRequest::Nodes).await? else {
            return None;
        };
        Some(own)
    }
}
