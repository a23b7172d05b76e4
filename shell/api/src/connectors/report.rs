//! Asks all edges about many connectors, with one request to each. The broker can ask without a caller, for its alarms.

use super::activity::{Activity, Counting};
use super::summary::Summary;
use crate::nodes::{Gathered, body_of};
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_cluster::members::{ApiRequest, Question, Recipients, Reply};
use mast_connector::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The path of the request, which exists only between edges.
pub(crate) const URI: &str = "/internal/connectors";
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Errors are cut to this size, because a report must fit into one NATS message.
const MAX_ERROR_BYTES: usize = 1024;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Query {
    pub briefs: Vec<ConnectorName>,
    pub activities: Vec<ConnectorName>,
    /// Shared connectors, without their marks.
    pub summaries: Vec<String>,
    /// Applies to the activities and summaries.
    pub counting: Counting,
}

/// As much of a connector as a list's filters need.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Brief {
    pub state: State,
    pub is_failing: bool,
}

/// Each list has one entry for each of the [`Query`], in its order.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub briefs: Vec<Brief>,
    pub activities: Vec<Activity>,
    pub summaries: Vec<Summary>,
}

fn shorten_error(activity: &mut Activity) {
    if let Some(error) = &mut activity.last_error {
        error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
    }
}

/// A connector that this node does not know counts as one that it does not run.
async fn activities_of(admin: &Admin, names: &[ConnectorName], counting: Counting) -> Vec<Activity> {
    if names.is_empty() {
        return Vec::new();
    }
    let wanted = BTreeSet::from_iter(names);
    let known = admin.connectors.list(|name| wanted.contains(name));
    let activities = Activity::of_all(admin, &known, counting).await;
    let mut by_name = BTreeMap::new();
    for ((target, _), mut activity) in known.iter().zip(activities) {
        shorten_error(&mut activity);
        by_name.insert(ConnectorName::of(target), activity);
    }
    names.iter().map(|name| by_name.remove(name).unwrap_or_default()).collect()
}

impl Report {
    async fn of_node(admin: &Admin, query: &Query) -> Report {
        let mut briefs = Vec::new();
        for activity in activities_of(admin, &query.briefs, Counting::Nothing).await {
            briefs.push(Brief { state: activity.state, is_failing: activity.is_failing(admin.now()) });
        }
        let mut summaries = Vec::new();
        for name in &query.summaries {
            let mut summary = Summary::of_node(admin, name, query.counting).await;
            shorten_error(&mut summary.activity);
            summaries.push(summary);
        }
        let activities = activities_of(admin, &query.activities, query.counting).await;
        Report { briefs, activities, summaries }
    }

    fn add_edge(&mut self, other: Report) {
        for (own, other) in self.briefs.iter_mut().zip(other.briefs) {
            if other.state != State::Standby || own.state == State::Standby && other.is_failing {
                *own = other;
            }
        }
        for (own, other) in self.activities.iter_mut().zip(other.activities) {
            own.merge(other);
        }
        for (own, other) in self.summaries.iter_mut().zip(other.summaries) {
            own.add_edge(other);
        }
    }
}

/// The other edges' reports, and the names of those that gave none.
async fn request_others(admin: &Admin, query: &Query) -> (Vec<Report>, Vec<String>) {
    let Some(edge) = admin.edge.get() else { return (Vec::new(), Vec::new()) };
    let request = ApiRequest::internal(URI, json!(query));
    let responses = edge.members.ask(Recipients::Edges, &Question::Api(request), REPLY_TIMEOUT).await;
    let mut missing = Vec::from_iter(responses.silent.into_iter().map(|member| member.name));
    let mut reports = Vec::new();
    for (member, reply) in responses.replies {
        match body_of::<Report>(&reply) {
            Some(report) => reports.push(report),
            None => missing.push(member.name),
        }
    }
    (reports, missing)
}

/// The report of all edges that respond.
pub(super) async fn gather(admin: &Admin, query: &Query) -> Gathered<Report> {
    let (mut body, (others, missing)) =
        tokio::join!(Report::of_node(admin, query), request_others(admin, query));
    for other in others {
        body.add_edge(other);
    }
    Gathered { body, missing: (!missing.is_empty()).then_some(missing) }
}

/// Responds to another edge's [`gather`].
pub(crate) async fn reply(admin: &Admin, query: Value) -> Reply {
    let Ok(query) = serde_json::from_value::<Query>(query) else {
        return Reply { status: 400, body: Value::Null };
    };
    let report = Report::of_node(admin, &query).await;
    Reply { status: 200, body: json!(report) }
}
