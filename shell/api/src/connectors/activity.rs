//! A connector's state, backlog and counters, and how those of several edges or tenants add up.

use futures_util::future::join_all;
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::drop_count::{EarlierDrops, count_drops};
use mast_admin::objects::shared_connectors::MemberObject;
use mast_admin::resources::connectors::dead_letters::collector_id;
use mast_admin::resources::connectors::{backlog, oldest_in_backlog, session_backlog};
use mast_admin::statistics::drops;
use mast_base::masking::mask_text;
use mast_base::model::problem::Problem;
use mast_config::connector::shared::unmarked_name;
use mast_connector::{Snapshot, State, Target, side_queue};
use mast_core::connector::dispatch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use utoipa::ToSchema;

/// The most requests that wait for the shards at once.
const MAX_SHARD_REQUESTS: usize = 64;
/// A connector that does not run counts as failing for this long after an error. It is restarted much sooner.
const RECENT_ERROR_MS: u64 = 60_000;

/// Why a connector's messages become dead letters.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum RejectionCause {
    /// The target refuses them.
    Target,
    /// One of the connector's expressions fails.
    Expression,
    /// The connector cannot send them, for example because of their size or their format.
    Unsendable,
}

impl From<dispatch::RejectionCause> for RejectionCause {
    fn from(cause: dispatch::RejectionCause) -> RejectionCause {
        match cause {
            dispatch::RejectionCause::Target => RejectionCause::Target,
            dispatch::RejectionCause::Expression => RejectionCause::Expression,
            dispatch::RejectionCause::Unsendable => RejectionCause::Unsendable,
        }
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(super) struct Activity {
    pub state: State,
    /// It is connected, but its latest messages were all rejected.
    #[serde(default)]
    pub rejecting: bool,
    /// While it is `rejecting`, the cause for its latest message. Absent if that was dropped for another reason, such as its expiry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection_cause: Option<RejectionCause>,
    /// The node that runs it. Null for a sum over tenants.
    pub node: Option<String>,
    /// Messages that the target has yet to acknowledge. Absent if it does not run or the log cannot be read.
    pub backlog: Option<u64>,
    /// The part of the backlog that is in the side queue, because its topics have failed.
    #[serde(default)]
    pub waiting: u64,
    /// When the next message of the backlog or the side queue was published, in milliseconds since the epoch.
    pub oldest: Option<u64>,
    /// Since when it has had a backlog without delivering any of it, once that is an alarm.
    #[serde(default)]
    pub stalled_since: Option<u64>,
    /// Messages that the target acknowledged. Counters cover all running edges since their start.
    pub delivered: u64,
    /// Messages from the target.
    pub received: u64,
    /// Messages for which `where` was false.
    #[serde(default)]
    pub filtered: u64,
    pub dead_lettered: u64,
    /// The dead letters that are stored now.
    #[serde(default)]
    pub dead_letters: u64,
    /// Rows or messages that the target has skipped, because it already had their ID.
    #[serde(default)]
    pub duplicates: u64,
    /// Messages that were rejected without a dead letter, or that the broker dropped from the backlog or the dead letters.
    pub dropped: u64,
    pub last_error: Option<String>,
    /// In milliseconds since the epoch.
    pub last_error_at: Option<u64>,
    /// Set while it waits for its tenant's share of `connector_memory` or `connector_sockets`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}

/// Which stored messages are counted. A count reads the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Counting {
    #[default]
    Nothing,
    /// The dead letters, and the backlog unless the connector has no message in hand.
    UnlessIdle,
    Everything,
}

impl Activity {
    fn uncounted(admin: &Admin, target: &Target, status: &Snapshot) -> Activity {
        let stalled_since = status.alarming_stall(target, admin.now());
        let is_side_stalled =
            stalled_since.is_some() && status.side.is_some() && status.state == State::Connected;
        let last_error = status.last_error.as_ref();
        Activity {
            state: if is_side_stalled { State::Retrying } else { status.state },
            rejecting: status.is_rejecting(),
            rejection_cause: status.rejection_cause().map(RejectionCause::from),
            node: (status.state != State::Standby).then(|| admin.control.config().node_name.clone()),
            backlog: None,
            waiting: 0,
            oldest: status.oldest,
            stalled_since,
            delivered: status.counts.delivered,
            received: status.counts.received,
            filtered: status.filtered,
            dead_lettered: status.counts.dead_lettered,
            dead_letters: 0,
            duplicates: status.duplicates,
            dropped: status.counts.dropped,
            last_error: last_error.map(|(error, _)| mask_text(error)),
            last_error_at: last_error.map(|(_, time)| *time),
            waiting_for: status.waiting_for.map(str::to_owned),
        }
    }

    async fn of(admin: &Admin, target: &Target, status: &Snapshot, counting: Counting) -> Activity {
        let mut activity = Activity::uncounted(admin, target, status);
        if counting == Counting::Nothing {
            return activity;
        }
        let Some(tenant) = admin.control.tenant(&target.tenant) else { return activity };
        let name = &target.connector.name;
        let is_idle = status.oldest.is_none() && status.waiting_for.is_none();
        let main = match status.state {
            State::Standby => None,
            State::Connected | State::Retrying if is_idle && counting == Counting::UnlessIdle => Some(0),
            State::Connected | State::Retrying | State::Connecting | State::Disabled => {
                backlog(admin, tenant, name).await
            }
        };
        if activity.oldest.is_none() && main.is_some_and(|count| count > 0) {
            activity.oldest = oldest_in_backlog(admin, tenant, name).await;
        }
        let side = match status.side {
            Some(_) => session_backlog(admin, tenant, &side_queue::client_id(name)).await,
            None => Some(0),
        };
        activity.backlog = main.zip(side).map(|(main, side)| main + side);
        activity.waiting = side.unwrap_or(0);
        activity.dead_letters = session_backlog(admin, tenant, &collector_id(name)).await.unwrap_or(0);
        activity
    }

    /// The activity of each connector on this node, in the same order.
    pub async fn of_all(admin: &Admin, all: &[(Arc<Target>, Snapshot)], counting: Counting) -> Vec<Activity> {
        let mut activities = Vec::with_capacity(all.len());
        for part in all.chunks(MAX_SHARD_REQUESTS) {
            let mut requests = Vec::new();
            for (target, status) in part {
                requests.push(Activity::of(admin, target, status, counting));
            }
            activities.extend(join_all(requests).await);
        }
        activities
    }

    /// Whether it has a problem that its operator should know of. If it does not run, that is a failed start.
    pub fn is_failing(&self, now: u64) -> bool {
        match self.state {
            State::Standby => self.last_error_at.is_some_and(|at| now.saturating_sub(at) < RECENT_ERROR_MS),
            State::Retrying => true,
            State::Connecting | State::Connected => self.stalled_since.is_some() || self.rejecting,
            State::Disabled => false,
        }
    }

    const fn add_counters(&mut self, other: &Activity) {
        self.delivered += other.delivered;
        self.received += other.received;
        self.filtered += other.filtered;
        self.dead_lettered += other.dead_lettered;
        self.dropped += other.dropped;
        self.duplicates += other.duplicates;
    }

    fn keep_later_error(&mut self, other: Activity) {
        if other.last_error_at > self.last_error_at {
            self.rejection_cause = other.rejection_cause;
            self.last_error = other.last_error;
            self.last_error_at = other.last_error_at;
        }
    }

    /// Adds another edge's activity of the same connector. The edge that runs it has its state.
    pub fn merge(&mut self, mut other: Activity) {
        if other.state != State::Standby {
            std::mem::swap(self, &mut other);
        }
        self.add_counters(&other);
        self.dead_letters = self.dead_letters.max(other.dead_letters);
        if self.state == State::Standby {
            self.keep_later_error(other);
        }
    }

    /// Adds the activity of other tenants to a sum. Its state stays.
    pub fn add(&mut self, mut other: Activity) {
        self.add_counters(&other);
        self.backlog = self.backlog.zip(other.backlog).map(|(own, other)| own + other);
        self.waiting += other.waiting;
        self.dead_letters += other.dead_letters;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
        self.stalled_since = self.stalled_since.into_iter().chain(other.stalled_since).min();
        self.waiting_for = self.waiting_for.take().or(other.waiting_for.take());
        self.keep_later_error(other);
    }
}

fn earlier_drops(admin: &Admin, connector: &ConnectorName) -> Option<EarlierDrops> {
    let tenant = connector.tenant.as_str();
    let state = admin.state();
    match unmarked_name(&connector.name) {
        Some(shared) => state.get::<MemberObject>(&[tenant, shared])?.value.earlier_drops,
        None => state.get::<ConnectorObject>(&[tenant, connector.name.as_str()])?.value.earlier_drops,
    }
}

/// The messages that the broker has dropped from the sessions of these connectors, on any edge. One without any may be absent.
pub(super) async fn broker_drops(
    admin: &Admin,
    connectors: &[ConnectorName],
) -> Result<BTreeMap<ConnectorName, u64>, Problem> {
    let mut by_tenant = BTreeMap::<&str, Vec<&ConnectorName>>::new();
    for connector in connectors {
        by_tenant.entry(connector.tenant.as_str()).or_default().push(connector);
    }
    if by_tenant.len() > 1 {
        let affected = drops::affected_tenants(admin).await?;
        by_tenant.retain(|tenant, _| affected.contains(*tenant));
    }
    let mut counts = BTreeMap::new();
    let tenants = Vec::from_iter(by_tenant.keys().copied());
    for part in tenants.chunks(MAX_SHARD_REQUESTS) {
        let mut requests = Vec::new();
        for tenant in part {
            if let Some(id) = admin.control.tenant(tenant) {
                requests.push(drops::of(admin, tenant, id));
            }
        }
        for statistics in join_all(requests).await {
            let statistics = statistics?;
            for &connector in by_tenant.get(statistics.tenant.as_str()).into_iter().flatten() {
                let count =
                    count_drops(&statistics.entries, &connector.name, earlier_drops(admin, connector));
                counts.insert(connector.clone(), count);
            }
        }
    }
    Ok(counts)
}
