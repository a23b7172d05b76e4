//! Waits until the other edges have applied an admin change, so that a response means the same on every edge.

use super::Admin;
use super::connectors::{Name, Start};
use crate::cluster::members::{ApiRequest, Members, Part, Question, Reply, Whom};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// Exists only between edges. An older edge responds with 404.
pub(super) const URI: &str = "/internal/applied";
/// An edge that has not applied the change within this time responds with 202 and is asked again.
const HOLD: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// An edge that has missed two announcements is not waited for.
const MAX_SILENCE: Duration = Duration::from_secs(11);

tokio::task_local! {
    /// The sequence of the last change that the current request stored.
    static STORED: Cell<Option<u64>>;
}

/// Runs a request, and also returns the sequence of the last change that it stored.
pub(super) async fn track<T>(request: impl Future<Output = T>) -> (T, Option<u64>) {
    STORED.scope(Cell::new(None), async { (request.await, STORED.with(Cell::get)) }).await
}

/// Has no effect outside [`track`].
pub(super) fn record(seq: u64) {
    STORED.try_with(|stored| stored.set(Some(seq))).unwrap_or_default();
}

#[derive(Serialize, Deserialize)]
struct Query {
    seq: u64,
    /// A connector whose start the reply reports.
    connector: Option<Name>,
}

/// The other edges' progress with one change.
#[derive(Default)]
pub(super) struct Confirmation {
    /// Edges that did not respond, or whose version cannot confirm a change.
    pub missing: Vec<String>,
    /// Edges that responded, but did not apply the change in time.
    pub lagging: Vec<String>,
    /// The connector's start on each edge that applied the change.
    pub starts: Vec<Start>,
}

/// Waits until the other edges have applied every change up to `seq`.
pub(super) async fn confirm(admin: &Admin, seq: u64, connector: Option<&Name>) -> Confirmation {
    let mut confirmation = Confirmation::default();
    let Some(members) = admin.edge.get().map(|edge| &*edge.members) else { return confirmation };
    let body = json!(Query { seq, connector: connector.cloned() });
    let question =
        &Question::Api(ApiRequest { method: "POST".into(), uri: URI.into(), token: String::new(), body });
    let present = members.edges();
    let others = members.remembered().into_iter();
    let others = others.filter(|(member, ..)| member.part == Part::Edge && present.contains(&member.name));
    let requests = others.map(|(member, silence, _)| async move {
        let reply = if silence < MAX_SILENCE { ask(members, &member.name, question).await } else { None };
        (member.name, reply)
    });
    let requests = Vec::from_iter(requests);
    for (name, reply) in futures_util::future::join_all(requests).await {
        match reply {
            Some(Reply { status: 200, body }) => {
                confirmation.starts.extend(serde_json::from_value::<Start>(body).ok());
            }
            Some(Reply { status: 202, .. }) => confirmation.lagging.push(name),
            Some(_) | None => confirmation.missing.push(name),
        }
    }
    confirmation
}

async fn ask(members: &Members, edge: &str, question: &Question) -> Option<Reply> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let response = members.ask(Whom::Edge(edge), question, REPLY_TIMEOUT).await;
        let reply = response.replies.into_values().next()?;
        if reply.status != 202 || Instant::now() >= deadline {
            return Some(reply);
        }
    }
}

/// Responds to another edge's [`confirm`].
pub(super) async fn reply(admin: &Admin, query: Value) -> Reply {
    let empty = |status| Reply { status, body: Value::Null };
    let Ok(Query { seq, connector }) = serde_json::from_value(query) else { return empty(400) };
    match tokio::time::timeout(HOLD, admin.applied(seq)).await {
        Ok(Ok(())) => {
            Reply { status: 200, body: json!(connector.map(|name| admin.connectors.start_of(&name))) }
        }
        Ok(Err(_)) => empty(503),
        Err(_) => empty(202),
    }
}
