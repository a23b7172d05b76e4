//! Adds up a shared connector's tenants: first those of one edge, and then the sums of all edges.

use super::activity::{Activity, Counting};
use mast_admin::Admin;
use mast_base::masking::mask_text;
use mast_config::connector::shared::marked_name;
use mast_connector::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most tenants that a sample names.
const MAX_NAMES: usize = 5;

/// A number of tenants, with the first few names.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sample {
    count: u64,
    names: BTreeSet<String>,
}

impl Sample {
    fn of(tenant: &str) -> Sample {
        Sample { count: 1, names: BTreeSet::from([tenant.to_owned()]) }
    }

    fn add(&mut self, other: Sample) {
        self.count += other.count;
        self.names.extend(other.names);
        while self.names.len() > MAX_NAMES {
            self.names.pop_last();
        }
    }

    /// Such as "7 tenants (a, b, c, d, e, ...)". `None` if it is empty.
    pub fn describe(&self) -> Option<String> {
        let names = Vec::from_iter(self.names.iter().map(String::as_str)).join(", ");
        match self.count {
            0 => None,
            1 => Some(format!("1 tenant ({names})")),
            count if count <= MAX_NAMES as u64 => Some(format!("{count} tenants ({names})")),
            count => Some(format!("{count} tenants ({names}, ...)")),
        }
    }
}

/// A shared connector on one or more edges.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    /// Any of the edges has its definition.
    pub is_defined: bool,
    /// Its state is that of the connections.
    pub activity: Activity,
    /// Why the connections cannot be used.
    pub pool_error: Option<String>,
    /// The tenants in which it should run on some edge.
    wanted: u64,
    running: u64,
    rejecting: u64,
    /// The tenants in which it runs, but does not deliver.
    pub failing: Sample,
    /// The tenants in which it has just failed to start. Another edge may have succeeded since.
    stopped: Sample,
    /// The error of one of those.
    pub start_error: Option<String>,
}

/// The state of several pools is that of the highest rank.
const fn rank(state: State) -> u8 {
    match state {
        State::Standby => 0,
        State::Connected => 1,
        State::Connecting => 2,
        State::Retrying => 3,
        State::Disabled => 4,
    }
}

impl Summary {
    /// `name` has no mark.
    pub async fn of_node(admin: &Admin, name: &str, counting: Counting) -> Summary {
        let marked = marked_name(name);
        let members = admin.connectors.list(|member| member.name == marked);
        let activities = Activity::of_all(admin, &members, counting).await;
        let mut summary = Summary::default();
        summary.activity.backlog = Some(0);
        if let Some(definition) = admin.shared_connectors().get(name) {
            summary.is_defined = true;
            summary.activity.state = definition.pool().state();
            if summary.activity.state == State::Retrying {
                summary.pool_error = definition.pool().error().as_deref().map(mask_text);
            }
        }
        for ((target, _), activity) in members.iter().zip(activities) {
            summary.add_tenant(&target.tenant, activity, admin.now());
        }
        summary
    }

    pub fn add_tenant(&mut self, tenant: &str, mut activity: Activity, now: u64) {
        self.wanted += 1;
        if activity.state == State::Standby {
            // Another edge counts it.
            activity.backlog = Some(0);
            if activity.is_failing(now) {
                self.stopped.add(Sample::of(tenant));
                self.start_error.clone_from(&activity.last_error);
            }
        } else {
            self.running += 1;
            self.rejecting += u64::from(activity.rejecting);
            if activity.is_failing(now) {
                self.failing.add(Sample::of(tenant));
            }
        }
        activity.last_error = activity.last_error.take().map(|error| format!("tenant {tenant}: {error}"));
        self.activity.add(activity);
    }

    pub fn add_edge(&mut self, other: Summary) {
        if rank(other.activity.state) > rank(self.activity.state) {
            self.activity.state = other.activity.state;
        }
        self.is_defined |= other.is_defined;
        self.activity.add(other.activity);
        self.pool_error = self.pool_error.take().or(other.pool_error);
        self.wanted = self.wanted.max(other.wanted);
        self.running += other.running;
        self.rejecting += other.rejecting;
        self.failing.add(other.failing);
        self.stopped.add(other.stopped);
        self.start_error = self.start_error.take().or(other.start_error);
    }

    /// The tenants in which it has failed to start, as far as it runs on no edge.
    pub fn unstarted(&self) -> Sample {
        let count = self.stopped.count.min(self.wanted.saturating_sub(self.running));
        Sample { count, names: self.stopped.names.iter().take(count as usize).cloned().collect() }
    }

    pub fn failing_tenants(&self) -> u64 {
        self.failing.count + self.unstarted().count
    }

    /// The sum as the API shows it. An error of the connections takes precedence over those of the tenants.
    pub fn into_activity(self, now: u64) -> Activity {
        let mut activity = self.activity;
        activity.rejecting = self.running > 0 && self.rejecting == self.running;
        if !activity.rejecting {
            activity.rejection_cause = None;
        }
        if self.pool_error.is_some() {
            activity.last_error = self.pool_error;
            activity.last_error_at = Some(now);
        }
        activity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn edge(state: State, tenants: Vec<(&str, Activity)>) -> Summary {
        let activity = Activity { state, backlog: Some(0), ..Activity::default() };
        let mut summary = Summary { activity, ..Summary::default() };
        for (tenant, activity) in tenants {
            summary.add_tenant(tenant, activity, NOW);
        }
        summary
    }

    fn running(state: State, backlog: u64) -> Activity {
        Activity { state, backlog: Some(backlog), delivered: 10, ..Activity::default() }
    }

    fn stopped() -> Activity {
        Activity { last_error: Some("refused".to_owned()), last_error_at: Some(NOW), ..Activity::default() }
    }

    #[test]
    fn edges_add_up_and_the_worst_pool_gives_the_state() {
        let mut sum =
            edge(State::Connected, vec![("a", running(State::Connected, 2)), ("b", Activity::default())]);
        let mut other =
            edge(State::Retrying, vec![("a", Activity::default()), ("b", running(State::Retrying, 5))]);
        other.pool_error = Some("db:5432: refused".to_owned());
        sum.add_edge(other);
        assert_eq!(sum.failing.describe().as_deref(), Some("1 tenant (b)"));
        let activity = sum.into_activity(NOW);
        assert_eq!((activity.state, activity.backlog, activity.delivered), (State::Retrying, Some(7), 20));
        assert_eq!(activity.last_error.as_deref(), Some("db:5432: refused"));
    }

    #[test]
    fn a_failed_start_counts_once_and_only_while_no_edge_runs_the_tenant() {
        for (elsewhere, failing) in [(stopped(), 1), (running(State::Connected, 0), 0)] {
            let mut sum = edge(State::Standby, vec![("a", stopped())]);
            sum.add_edge(edge(State::Standby, vec![("a", elsewhere)]));
            assert_eq!(sum.failing_tenants(), failing);
        }
    }

    #[test]
    fn a_sample_names_only_the_first_tenants() {
        let tenants = ["g", "f", "e", "d", "c", "b", "a"].map(|name| (name, running(State::Retrying, 1)));
        let sum = edge(State::Connected, tenants.into());
        assert_eq!(sum.failing.describe().as_deref(), Some("7 tenants (a, b, c, d, e, ...)"));
    }
}
