//! The end of a tenant where nodes share the store.
//!
//! Each edge that is told that a tenant is ending lets its clients go and ends their sessions in its memory, by itself. One
//! edge leads: it waits until all have done so, lets all forget the tenant, removes what is stored under its name, and at last
//! its record. That frees the name, on every edge at the same place in the order of records. Who is there, and who leads,
//! the store says: the first of the nodes that have a lease. So another one goes on where the leader died; should two
//! lead for a while, nothing is done twice that may not be.

use super::{LONG_PAUSE, PAUSE, end_sessions, is_ending, remove_records};
use crate::admin::problem::Problem;
use crate::admin::records::TenantObject;
use crate::admin::{Admin, desk::Silent};
use crate::cluster::members::{EndStep, Question, Reply, Whom};
use crate::nats::NatsClient;
use mast_core::ask::{Answer, Ask};
use mast_core::ids::{NodeId, ShardIx, TenantId};
use mast_core::store::port::CommitResult;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long other edges may take to say how far they are.
const PATIENCE: Duration = Duration::from_secs(5);

/// How far this edge is with the end of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Begun,
    /// It has no sessions of it, and gets none any more.
    Ended,
    /// Its shards hold nothing of it.
    Forgotten,
}

/// The tenants that are ending, as far as this edge is with them.
#[derive(Debug, Default)]
pub struct Endings(Mutex<BTreeMap<String, Stage>>);

impl Endings {
    fn stages(&self) -> MutexGuard<'_, BTreeMap<String, Stage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if it has not begun here yet.
    fn begin(&self, name: &str) -> bool {
        let mut stages = self.stages();
        let begins = !stages.contains_key(name);
        stages.entry(name.to_owned()).or_insert(Stage::Begun);
        begins
    }

    fn is(&self, name: &str, least: Stage) -> bool {
        self.stages().get(name).is_some_and(|stage| *stage >= least)
    }

    /// The name is free. True if the shards have forgotten whose it was.
    pub fn over(&self, name: &str) -> bool {
        self.stages().remove(name) == Some(Stage::Forgotten)
    }
}

/// Lets the end begin here, unless it has.
pub fn start(admin: &Arc<Admin>, name: String) {
    if !admin.endings.begin(&name) {
        return;
    }
    // At once: its clients are not to come back while they are sent away.
    let id = admin.control.close_tenant(&name);
    let admin = Arc::clone(admin);
    tokio::spawn(async move {
        if let Some(id) = id {
            end_here(&admin, id).await;
        }
        if let Some(stage) = admin.endings.stages().get_mut(&name) {
            *stage = Stage::Ended.max(*stage);
        }
        let mut leads = false;
        while is_ending(&admin, &name) {
            match lead(&admin, &name, &mut leads).await {
                Ok(()) => tokio::time::sleep(PAUSE).await,
                Err(problem) => {
                    tracing::warn!(tenant = name, problem = problem.what, "tenant deletion delayed");
                    tokio::time::sleep(LONG_PAUSE).await;
                }
            }
        }
        tracing::info!(tenant = name, "tenant deleted");
    });
}

async fn end_here(admin: &Arc<Admin>, id: TenantId) {
    while let Err(problem) = end_sessions(admin, id).await {
        tracing::warn!(problem = problem.what, "removal of a deleted tenant's sessions delayed");
        tokio::time::sleep(LONG_PAUSE).await;
    }
}

/// The name was freed before this edge was through: it was cut off, or has just started.
pub async fn end_late(admin: Arc<Admin>, id: TenantId) {
    end_here(&admin, id).await;
    while forget(&admin, id).await.is_err() {
        tokio::time::sleep(LONG_PAUSE).await;
    }
}

async fn forget(admin: &Admin, id: TenantId) -> Result<(), Silent> {
    admin.desk.ask_all(&Ask::ForgetTenant { tenant: id }).await.map(|_| ())
}

/// This node, and all that are there.
async fn nodes(admin: &Admin) -> Result<(NodeId, Vec<NodeId>), Problem> {
    match admin.desk.ask(ShardIx(0), Ask::Nodes).await {
        Ok((Answer::Nodes { own, there }, _)) => Ok((own, there)),
        Ok(_) | Err(Silent) => Err(Problem::slow()),
    }
}

fn store(admin: &Admin) -> Result<&NatsClient, Problem> {
    admin.control.shared_store().ok_or_else(Problem::slow)
}

/// Goes as far as all edges are, if it is this one that leads.
async fn lead(admin: &Arc<Admin>, name: &str, leads: &mut bool) -> Result<(), Problem> {
    let (own, there) = nodes(admin).await?;
    if there.iter().min() != Some(&own) {
        return Ok(());
    }
    if !std::mem::replace(leads, true) {
        tracing::info!(tenant = name, "this edge leads the deletion of a tenant");
    }
    if all_did(admin, name, EndStep::End).await?.is_none() {
        return Ok(());
    }
    let Some(confirmed) = all_did(admin, name, EndStep::Forget).await? else { return Ok(()) };
    let store = store(admin)?;
    store.fence_lanes(&confirmed).await.map_err(|error| {
        tracing::debug!(%error, "cannot fence the edges that did not respond");
        Problem::slow()
    })?;
    loop {
        // What comes behind this place may be of a later tenant of the name, if another edge has led as well.
        let before = store.barrier().await.ok_or_else(Problem::slow)?;
        admin.take_in(None);
        if !is_ending(admin, name) {
            return Ok(());
        }
        let purged = store.purge(name, before).await;
        purged.map_err(|refusal| Problem::not_stored(&CommitResult::Refused(refusal)))?;
        if admin.control.keys_of(name).await?.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    remove_records(admin, name).await
}

/// The names of the edges that have completed a step, once all edges with a lease have.
async fn all_did(admin: &Arc<Admin>, name: &str, step: EndStep) -> Result<Option<BTreeSet<String>>, Problem> {
    let Some(edge) = admin.edge.get() else { return Ok(None) };
    let Some(own) = take_part(admin, name, step).await? else { return Ok(None) };
    let question = Question::EndTenant { name: name.to_owned(), step };
    let heard = edge.members.ask(Whom::Edges, &question, PATIENCE).await;
    let confirmed = heard
        .replies
        .iter()
        .filter(|(_, reply)| reply.status == 200)
        .map(|(edge, _)| crate::cluster::members::token_of(&edge.name))
        .collect();
    let did = heard.replies.into_values().filter(|reply| reply.status == 200);
    let mut did: BTreeSet<u64> = did.filter_map(|reply| reply.body["node"].as_u64()).collect();
    did.insert(own.0);
    // Looked up afterwards: one that came meanwhile has to answer too.
    let (_, there) = nodes(admin).await?;
    Ok(there.iter().all(|node| did.contains(&node.0)).then_some(confirmed))
}

/// Does this edge's part of a step. Gives its number, or `None` if it is not so far yet.
async fn take_part(admin: &Arc<Admin>, name: &str, step: EndStep) -> Result<Option<NodeId>, Problem> {
    // Whoever asks may have been told of more than this edge; and no message may come behind the last step.
    store(admin)?.barrier().await.ok_or_else(Problem::slow)?;
    admin.take_in(None);
    let ending = admin.state().get::<TenantObject>(&[name]).map(|kept| kept.value.ending);
    let did = match (ending, step) {
        (None, _) => true,
        (Some(false), _) => false,
        (Some(true), EndStep::End) => admin.endings.is(name, Stage::Ended),
        (Some(true), EndStep::Forget) => {
            // A change that began before its end may still write something of it.
            let _alone = admin.changing.lock().await;
            let ended = admin.endings.is(name, Stage::Ended);
            if let Some(id) = admin.control.id_of(name).filter(|_| ended) {
                forget(admin, id).await.map_err(|_| Problem::slow())?;
            }
            if let Some(stage) = admin.endings.stages().get_mut(name).filter(|_| ended) {
                *stage = Stage::Forgotten;
            }
            ended
        }
    };
    let (own, _) = nodes(admin).await?;
    Ok(did.then_some(own))
}

/// The answer to the edge that leads.
pub async fn reply(admin: &Arc<Admin>, name: &str, step: EndStep) -> Reply {
    match take_part(admin, name, step).await {
        Ok(Some(node)) => Reply { status: 200, body: json!({ "node": node.0 }) },
        Ok(None) => Reply { status: 202, body: json!({}) },
        Err(problem) => Reply { status: problem.status, body: json!(problem) },
    }
}
