//! One alarm for each shared connector that has a problem, whatever the number of its tenants and edges.

use super::report::{self, Query};
use super::shared::missing_plan;
use super::summary::Summary;
use mast_admin::Admin;
use mast_admin::objects::alarms::Alarm;
use mast_admin::objects::shared_connectors::{MemberObject, Phase, SharedConnectorObject};
use mast_admin::state::Kind;
use mast_config::connector::shared::marked_name;
use mast_connector::State;
use std::collections::BTreeSet;

/// What an alarm says after the connector's name. An error comes last, after the first colon.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    is_critical: bool,
    text: String,
}

fn error_clause(error: Option<&String>) -> String {
    error.map(|error| format!(": {error}")).unwrap_or_default()
}

/// The errors of single tenants are left out, because they can quote messages.
fn failure(name: &str, summary: &Summary, now: u64) -> Option<Finding> {
    let stalled = summary.activity.stalled_since.map(|since| now.saturating_sub(since) / 1000);
    let unstarted = summary.unstarted().describe();
    let is_down = summary.activity.state == State::Retrying;
    let mut clauses = Vec::new();
    if is_down {
        clauses.push("cannot reach its target".to_owned());
    } else if let Some(tenants) = summary.failing.describe() {
        clauses.push(format!("does not deliver the messages of {tenants}"));
    }
    clauses.extend(stalled.map(|seconds| format!("has a backlog that has not moved for {seconds} seconds")));
    clauses.extend(unstarted.as_ref().map(|tenants| format!("cannot start in {tenants}")));
    if clauses.is_empty() {
        return None;
    }
    let end = if is_down {
        error_clause(summary.pool_error.as_ref())
    } else if unstarted.is_some() {
        error_clause(summary.start_error.as_ref())
    } else {
        format!("; `mast connector tenants {name} --failing` shows the errors")
    };
    Some(Finding {
        is_critical: stalled.is_some() || unstarted.is_some(),
        text: clauses.join(", and ") + &end,
    })
}

/// `is_complete` tells that every edge has reported.
fn finding(admin: &Admin, name: &str, summary: &Summary, is_complete: bool) -> Option<Finding> {
    if !summary.is_defined {
        let text = format!(
            "is not defined or is invalid, but its tenants still collect messages for it; define it again, or run `mast connector delete --shared {name}`"
        );
        return is_complete.then_some(Finding { is_critical: false, text });
    }
    failure(name, summary, admin.now()).or_else(|| {
        let definition = admin.shared_connectors().remove(name)?;
        let plan = missing_plan(admin, definition.selector())?;
        Some(Finding { is_critical: false, text: format!("selects the plan {plan}, which does not exist") })
    })
}

/// The shared connectors that this node knows or that have members, unless they are being deleted.
fn names(admin: &Admin) -> Vec<String> {
    let defined = admin.shared_connectors();
    let state = admin.state();
    let of_members = MemberObject::table(&state).values().map(|stored| &stored.value);
    let of_members =
        of_members.filter(|member| member.phase != Phase::Ending).map(|member| member.connector.as_str());
    let mut names = BTreeSet::from_iter(defined.keys().map(String::as_str).chain(of_members));
    names.retain(|name| {
        state.get::<SharedConnectorObject>(&[*name]).is_none_or(|stored| !stored.value.is_deleted())
    });
    names.into_iter().map(str::to_owned).collect()
}

/// They cover all edges, so only one edge may record them.
pub(crate) async fn find(admin: &Admin) -> Vec<Alarm> {
    let query = Query { summaries: names(admin), ..Query::default() };
    if query.summaries.is_empty() {
        return Vec::new();
    }
    let report = report::gather(admin, &query).await;
    let mut alarms = Vec::new();
    for (name, summary) in query.summaries.iter().zip(&report.body.summaries) {
        if let Some(Finding { is_critical, text }) = finding(admin, name, summary, report.missing.is_none()) {
            let subject = marked_name(name);
            let message = format!("shared connector {subject} {text}");
            alarms.push(Alarm {
                kind: "connector".to_owned(),
                critical: is_critical,
                subject,
                message,
                tenant: None,
            });
        }
    }
    alarms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connectors::activity::Activity;

    const NOW: u64 = 100_000;

    fn with_error(state: State) -> Activity {
        Activity {
            state,
            last_error: Some("an error".to_owned()),
            last_error_at: Some(NOW),
            ..Activity::default()
        }
    }

    #[test]
    fn one_finding_covers_all_tenants_and_quotes_no_error_of_a_message() {
        let mut summary = Summary::default();
        summary.add_tenant("a", with_error(State::Connected), NOW);
        assert_eq!(failure("db", &summary, NOW), None);

        summary.add_tenant("b", Activity { rejecting: true, ..with_error(State::Connected) }, NOW);
        let text = "does not deliver the messages of 1 tenant (b); `mast connector tenants db --failing` shows the errors";
        assert_eq!(failure("db", &summary, NOW), Some(Finding { is_critical: false, text: text.to_owned() }));

        summary.add_tenant("c", with_error(State::Standby), NOW);
        let text =
            "does not deliver the messages of 1 tenant (b), and cannot start in 1 tenant (c): an error";
        assert_eq!(failure("db", &summary, NOW), Some(Finding { is_critical: true, text: text.to_owned() }));
    }

    #[test]
    fn an_outage_becomes_critical_once_a_backlog_stalls() {
        let mut summary = Summary::default();
        summary.activity.state = State::Retrying;
        summary.pool_error = Some("db:5432: refused".to_owned());
        summary.add_tenant("a", with_error(State::Retrying), NOW);
        let text = "cannot reach its target: db:5432: refused".to_owned();
        assert_eq!(failure("db", &summary, NOW), Some(Finding { is_critical: false, text }));

        summary.add_tenant(
            "b",
            Activity { stalled_since: Some(NOW - 30_000), ..with_error(State::Retrying) },
            NOW,
        );
        let text =
            "cannot reach its target, and has a backlog that has not moved for 30 seconds: db:5432: refused";
        assert_eq!(failure("db", &summary, NOW), Some(Finding { is_critical: true, text: text.to_owned() }));
    }
}
