//! Waits until the other edges have applied an admin change, so that a response means the same on every edge.

use crate::Admin;
use crate::objects::connector_name::ConnectorName;
use mast_base::sync::lock;
use mast_cluster::members::{ApiRequest, Members, Part, Question, Recipients, Reply};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The path of the confirmation request, which exists only between edges.
pub const URI: &str = "/internal/applied";
/// An edge that has not applied the change within this time responds with 202 and is asked again.
const HOLD_TIMEOUT: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// An edge that has missed two announcements is not waited for.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(11);
/// How many failures to apply an object are remembered.
const MAX_FAILURES: usize = 16;

/// The sequences of one change's records.
pub(crate) type Change = RangeInclusive<u64>;

tokio::task_local! {
    /// The last change that the current request stored.
    static STORED: Cell<Option<Change>>;
}

/// Runs a request, and also returns the last change that it stored.
pub async fn track<T>(request: impl Future<Output = T>) -> (T, Option<Change>) {
    STORED.scope(Cell::new(None), async { (request.await, STORED.with(Cell::take)) }).await
}

/// Notes that the current request stored `change`. Has no effect outside [`track`].
pub(crate) fn record(change: Change) {
    let keep_latest = |stored: &Cell<Option<Change>>| {
        let later = stored.take().filter(|former| former.end() >= change.end());
        stored.set(later.or(Some(change)));
    };
    STORED.try_with(keep_latest).unwrap_or_default();
}

/// This edge's part in confirming changes.
#[derive(Default)]
pub(crate) struct Progress {
    /// What the holder of the change lock has stored.
    stored: Mutex<Option<Change>>,
    /// The revision of each object that this edge failed to apply and does not retry, and the cause.
    failures: Mutex<BTreeMap<u64, String>>,
}

impl Progress {
    pub fn set_stored(&self, change: Change) {
        *lock(&self.stored) = Some(change);
    }

    pub fn take_stored(&self) -> Option<Change> {
        lock(&self.stored).take()
    }

    pub fn add_failure(&self, revision: u64, cause: String) {
        let mut failures = lock(&self.failures);
        failures.insert(revision, cause);
        if failures.len() > MAX_FAILURES {
            failures.pop_first();
        }
    }

    fn failure_in(&self, change: &Change) -> Option<String> {
        let failures = lock(&self.failures);
        failures.iter().find(|(revision, _)| change.contains(revision)).map(|(_, cause)| cause.clone())
    }
}

/// How far a connector's current attempt to start has come on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// This node does not run it.
    Standby,
    Pending,
    /// Its subscriptions are stored, so its session receives every later message.
    Subscribed,
    Failed {
        error: String,
        /// The session had no subscriptions before this attempt, and so no backlog.
        new_session: bool,
    },
}

#[derive(Serialize, Deserialize)]
struct Query {
    change: Change,
    /// A connector whose start the reply reports.
    connector: Option<ConnectorName>,
}

/// The other edges' progress with one change.
#[derive(Default)]
pub struct Confirmation {
    /// Edges that did not respond, or responded with an error.
    pub missing: Vec<String>,
    /// Edges that responded, but did not apply the change in time.
    pub lagging: Vec<String>,
    /// Edges that cannot apply the change, each with the cause.
    pub failed: Vec<String>,
    /// The connector's start on each edge that applied the change.
    pub starts: Vec<Start>,
}

/// Waits until the other edges have applied this change and all earlier ones.
pub async fn confirm(admin: &Admin, change: Change, connector: Option<&ConnectorName>) -> Confirmation {
    let mut confirmation = Confirmation::default();
    let Some(members) = admin.edge.get().map(|edge| &*edge.members) else { return confirmation };
    let body = json!(Query { change, connector: connector.cloned() });
    let request = &Question::Api(ApiRequest::internal(URI, body));
    let present = members.edges();
    let others = members.remembered().into_iter();
    let others = others.filter(|(member, ..)| member.part == Part::Edge && present.contains(&member.name));
    let requests = others.map(|(member, unseen_for, _)| async move {
        let reply = if unseen_for < HEARTBEAT_TIMEOUT {
            request_confirmation(members, &member.name, request).await
        } else {
            None
        };
        (member.name, reply)
    });
    let requests = Vec::from_iter(requests);
    for (name, reply) in futures_util::future::join_all(requests).await {
        match reply {
            Some(Reply { status: 200, body }) => {
                confirmation.starts.extend(serde_json::from_value::<Start>(body).ok());
            }
            Some(Reply { status: 202, .. }) => confirmation.lagging.push(name),
            Some(Reply { status: 409, body }) => {
                confirmation.failed.push(format!("{name}: {}", body.as_str().unwrap_or_default()));
            }
            Some(_) | None => confirmation.missing.push(name),
        }
    }
    confirmation
}

async fn request_confirmation(members: &Members, edge: &str, request: &Question) -> Option<Reply> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let response = members.ask(Recipients::Edge(edge), request, REPLY_TIMEOUT).await;
        let reply = response.replies.into_values().next()?;
        if reply.status != 202 || Instant::now() >= deadline {
            return Some(reply);
        }
    }
}

/// Responds to another edge's [`confirm`].
pub async fn reply(admin: &Admin, query: Value) -> Reply {
    let empty = |status| Reply { status, body: Value::Null };
    let Ok(Query { change, connector }) = serde_json::from_value(query) else { return empty(400) };
    match tokio::time::timeout(HOLD_TIMEOUT, admin.applied(*change.end())).await {
        Ok(Ok(())) => match admin.progress.failure_in(&change) {
            Some(cause) => Reply { status: 409, body: json!(cause) },
            None => {
                Reply { status: 200, body: json!(connector.map(|name| admin.connectors.start_of(&name))) }
            }
        },
        Ok(Err(_)) => empty(503),
        Err(_) => empty(202),
    }
}
