//! Counts the messages and sessions that a hazard concerns, on all edges and in a bounded time.

use super::demotions::Demotion;
use crate::Admin;
use futures_util::{FutureExt, StreamExt};
use mast_base::model::declared::StreamObject;
use mast_cluster::members::{ApiRequest, Question, Recipients, Reply};
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter, SessionInfo};
use mast_core::declared::is_anchor;
use mast_core::identity::{CONNECTOR_PREFIX, CONSOLE_USER_PREFIX, ClientType};
use mast_core::ids::{ShardIx, TenantId};
use mast_core::store::position::Position;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The path of the request for another edge's counts, which exists only between edges.
pub const URI: &str = "/internal/counts";
/// How long counting may take. The change lock is held meanwhile.
pub(super) const COUNT_TIMEOUT: Duration = Duration::from_secs(4);
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Later hazards stay uncounted. A bound on their number gives the same result when the change is repeated.
const MAX_PROBES: usize = 500;
const PARALLEL_PROBES: usize = 8;
/// Counting a history ends after this many messages.
const MAX_READ_MESSAGES: u64 = 10_000;
const PAGE_SIZE: u32 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Count {
    pub known: u64,
    pub is_lower_bound: bool,
}

impl Count {
    pub const ZERO: Count = Count::exactly(0);
    pub const UNKNOWN: Count = Count { known: 0, is_lower_bound: true };

    pub const fn exactly(known: u64) -> Count {
        Count { known, is_lower_bound: false }
    }

    pub const fn plus(self, other: Count) -> Count {
        Count {
            known: self.known.saturating_add(other.known),
            is_lower_bound: self.is_lower_bound || other.is_lower_bound,
        }
    }

    pub fn max(self, other: Count) -> Count {
        Count { known: self.known.max(other.known), ..self.plus(other) }
    }

    /// Such as "1 message" or "at least 2 messages".
    pub fn of(self, noun: &str) -> String {
        let prefix = if self.is_lower_bound { "at least " } else { "" };
        match self.known {
            0 if self.is_lower_bound => format!("an unknown number of {noun}s"),
            1 => format!("{prefix}1 {noun}"),
            count => format!("{prefix}{count} {noun}s"),
        }
    }
}

/// What to count.
pub(super) enum Probe {
    /// The messages of a stream that are beyond a limit.
    History {
        stream: Box<StreamObject>,
        limit: HistoryLimit,
    },
    Edges(EdgeProbe),
}

impl Probe {
    pub fn sessions(tenant: &str) -> Probe {
        Probe::Edges(EdgeProbe::Sessions { tenant: tenant.to_owned() })
    }
}

#[derive(Clone, Copy)]
pub(super) enum HistoryLimit {
    /// In milliseconds. With 0, every message is beyond it.
    Age(u64),
    Bytes(u64),
}

/// A count of which each edge has a part.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum EdgeProbe {
    /// The sessions of a tenant's clients, without the broker's own.
    Sessions { tenant: String },
    /// The messages beyond a limit in the queues of sessions.
    Queues { tenant: String, owners: Owners, limit: QueueLimit },
    /// The same in the backlogs of groups.
    Groups { tenant: String, names: GroupNames, limit: QueueLimit },
    /// All messages in a tenant's queues and in the backlogs of its groups.
    Waiting { tenant: String },
    /// The messages of a tenant's log that are beyond a size.
    Log { tenant: String, max_bytes: u64 },
}

impl EdgeProbe {
    /// Combines the counts of two edges.
    fn combine(&self, one: Count, other: Count) -> Count {
        match self {
            // Each edge counts the whole log, but learns of the others' latest writes only with their next report.
            EdgeProbe::Log { .. } => one.max(other),
            EdgeProbe::Sessions { .. }
            | EdgeProbe::Queues { .. }
            | EdgeProbe::Groups { .. }
            | EdgeProbe::Waiting { .. } => one.plus(other),
        }
    }
}

/// Whose queues are counted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Owners {
    All,
    Devices,
    Applications,
    Demoted(Demotion),
}

impl Owners {
    fn contains(&self, session: &SessionInfo) -> bool {
        let is_application = session.client_type == ClientType::Application;
        match self {
            Owners::All => true,
            Owners::Devices => !is_application,
            Owners::Applications => is_application,
            Owners::Demoted(demotion) => is_application && demotion.covers(session),
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum QueueLimit {
    Messages(u64),
    Bytes(u64),
}

impl QueueLimit {
    /// How many messages of a queue exceed it. For a size, they are taken to be equally large.
    fn excess(self, messages: u64, bytes: u64) -> u64 {
        match self {
            QueueLimit::Messages(max) => messages.saturating_sub(max),
            QueueLimit::Bytes(max) if bytes <= max => 0,
            QueueLimit::Bytes(max) => {
                (u128::from(messages) * u128::from(bytes - max)).div_ceil(u128::from(bytes)) as u64
            }
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum GroupNames {
    Exactly(String),
    StartingWith(String),
}

impl GroupNames {
    fn contains(&self, group: &str) -> bool {
        match self {
            GroupNames::Exactly(name) => group == name,
            GroupNames::StartingWith(prefix) => group.starts_with(prefix),
        }
    }
}

pub(super) async fn inspect(admin: &Admin, shard: ShardIx, inspection: Inspection) -> Option<Inspected> {
    match admin.shard_rpc().request(shard, AdminRequest::Inspect(inspection)).await.ok()?.0 {
        AdminResponse::Inspected(inspected) => Some(inspected),
        _ => None,
    }
}

/// Visits a tenant's sessions on this node.
async fn visit_sessions(admin: &Admin, tenant: TenantId, mut visit: impl FnMut(SessionInfo)) -> Option<()> {
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let mut slot = Some(0);
        while let Some(from) = slot {
            let request =
                AdminRequest::Sessions { tenant, from, max: PAGE_SIZE, filter: SessionFilter::default() };
            let AdminResponse::Sessions { sessions, next } =
                admin.shard_rpc().request(shard, request).await.ok()?.0
            else {
                return None;
            };
            sessions.into_iter().for_each(&mut visit);
            slot = next;
        }
    }
    Some(())
}

async fn count_sessions(admin: &Admin, tenant: TenantId) -> Option<Count> {
    let mut count = 0;
    let visit = |session: SessionInfo| {
        let is_internal = session.client.starts_with(CONNECTOR_PREFIX)
            || session.user.is_some_and(|user| user.starts_with(CONSOLE_USER_PREFIX));
        count += u64::from(!is_internal);
    };
    visit_sessions(admin, tenant, visit).await?;
    Some(Count::exactly(count))
}

async fn count_queues(admin: &Admin, tenant: TenantId, owners: &Owners, limit: QueueLimit) -> Option<Count> {
    let mut clients = Vec::new();
    let visit = |session: SessionInfo| {
        let is_limited = session.persistent && owners.contains(&session) && !is_anchor(&session.client);
        let may_have_backlog = session.subscriptions > 0 && (session.lag > Some(0) || session.queued > 0);
        if is_limited && may_have_backlog {
            clients.push(session.client);
        }
    };
    visit_sessions(admin, tenant, visit).await?;
    let mut excess = 0;
    for client in clients {
        let request = AdminRequest::SessionWithBacklog { tenant, client: client.clone() };
        match admin.request_for_client(tenant, &client, request).await.ok()?.0 {
            AdminResponse::Session(session) => {
                excess += limit.excess(session.queued.into(), session.queued_bytes)
            }
            AdminResponse::Missing => {}
            _ => return None,
        }
    }
    Some(Count::exactly(excess))
}

/// A group does not know the size of its backlog. This is an upper bound.
fn backlog_bytes(admin: &Admin, tenant: TenantId, messages: u64) -> u64 {
    let largest = messages.saturating_mul(admin.control.config().mqtt.max_packet_size.into());
    // A cluster learns the size of a tenant's log only from the next trim.
    if admin.is_shared() { largest } else { largest.min(admin.control.log_of(tenant).0) }
}

async fn count_groups(
    admin: &Admin,
    tenant: TenantId,
    names: &GroupNames,
    limit: QueueLimit,
) -> Option<Count> {
    let mut count = Count::ZERO;
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let Inspected::Groups(groups) = inspect(admin, shard, Inspection::Groups { tenant }).await? else {
            return None;
        };
        for group in groups {
            if !names.contains(&group.name) {
                continue;
            }
            let mut backlog = group.queued as u64;
            if group.behind {
                let lag = Inspection::GroupLag { tenant, name: group.name, filter: group.filter };
                let Inspected::Count(logged) = inspect(admin, shard, lag).await? else { return None };
                backlog += logged;
            }
            count = count.plus(match (limit, limit.excess(backlog, backlog_bytes(admin, tenant, backlog))) {
                (QueueLimit::Bytes(_), 1..) => Count::UNKNOWN,
                (_, excess) => Count::exactly(excess),
            });
        }
    }
    Some(count)
}

/// The start of a stream's history.
#[derive(Default)]
struct Sample {
    messages: u64,
    bytes: u64,
    /// The messages that were received before the time that was asked for.
    older: u64,
    is_whole: bool,
}

async fn read_history(admin: &Admin, stream: &StreamObject, before: u64) -> Option<Sample> {
    let tenant = admin.control.tenant(&stream.tenant)?;
    let since = admin.history_start(&admin.shard_config.policy_of(stream));
    let mut sample = Sample { is_whole: since.0 >= before, ..Sample::default() };
    let mut after = Position::start();
    while !sample.is_whole && sample.messages < MAX_READ_MESSAGES {
        let filter = stream.filter.as_str().into();
        let read = Inspection::History { tenant, filter, after: after.clone(), since, max: PAGE_SIZE };
        let response = admin.shard_rpc().request_home(tenant, AdminRequest::Inspect(read)).await.ok()?.0;
        let AdminResponse::Inspected(Inspected::History(page)) = response else { return None };
        for message in &page.messages {
            sample.messages += 1;
            sample.bytes += message.size() as u64;
            sample.older += u64::from(message.origin().is_none_or(|origin| origin.time.0 < before));
        }
        sample.is_whole = page.is_last || after.covers_all(&page.upto);
        after.raise_to(&page.upto);
    }
    Some(sample)
}

async fn count_history(admin: &Admin, stream: &StreamObject, limit: HistoryLimit) -> Option<Count> {
    match limit {
        HistoryLimit::Age(keep_ms) => {
            let before = if keep_ms == 0 { u64::MAX } else { admin.now().saturating_sub(keep_ms) };
            let sample = read_history(admin, stream, before).await?;
            Some(Count { known: sample.older, is_lower_bound: !sample.is_whole })
        }
        HistoryLimit::Bytes(max) => {
            let usage =
                admin.control.store().history_use().await?.get(&stream.id).copied().unwrap_or_default();
            let excess = Count::exactly(QueueLimit::Bytes(max).excess(usage.messages, usage.bytes));
            if !admin.is_shared() {
                return Some(excess);
            }
            // A cluster's figures lack the messages that are still in its log.
            let sample = read_history(admin, stream, u64::MAX).await?;
            let known = QueueLimit::Bytes(max).excess(sample.messages, sample.bytes);
            Some(excess.max(Count { known, is_lower_bound: !sample.is_whole }))
        }
    }
}

/// This node's part of a count. `None` if a shard or the store has failed, or if sessions are still being loaded.
async fn count_here(admin: &Admin, probe: &Probe) -> Option<Count> {
    let needs_sessions = !matches!(probe, Probe::History { .. } | Probe::Edges(EdgeProbe::Log { .. }));
    if needs_sessions && !admin.loading.is_complete().await {
        return None;
    }
    let id = |tenant: &str| admin.control.tenant(tenant);
    match probe {
        Probe::History { stream, limit } => count_history(admin, stream, *limit).await,
        Probe::Edges(EdgeProbe::Log { tenant, max_bytes }) => {
            let (bytes, messages) = admin.control.log_of(id(tenant)?);
            Some(Count::exactly(QueueLimit::Bytes(*max_bytes).excess(messages, bytes)))
        }
        Probe::Edges(EdgeProbe::Sessions { tenant }) => count_sessions(admin, id(tenant)?).await,
        Probe::Edges(EdgeProbe::Queues { tenant, owners, limit }) => {
            count_queues(admin, id(tenant)?, owners, *limit).await
        }
        Probe::Edges(EdgeProbe::Groups { tenant, names, limit }) => {
            count_groups(admin, id(tenant)?, names, *limit).await
        }
        Probe::Edges(EdgeProbe::Waiting { tenant }) => {
            let tenant = id(tenant)?;
            let limit = QueueLimit::Messages(0);
            let queued = count_queues(admin, tenant, &Owners::All, limit).await?;
            let every_group = GroupNames::StartingWith(String::new());
            let waiting = queued.plus(count_groups(admin, tenant, &every_group, limit).await?);
            // A stopped edge's sessions have queues too, which no edge can count until it has taken them over.
            Some(if admin.is_shared() { waiting.plus(Count::UNKNOWN) } else { waiting })
        }
    }
}

async fn count_all_here(admin: &Admin, probes: &[&Probe]) -> Vec<Count> {
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let mut counts = Vec::new();
    for probe in probes {
        let counted = timeout_at(deadline, count_here(admin, probe));
        counts.push(async move { counted.await.ok().flatten().unwrap_or(Count::UNKNOWN) }.boxed());
    }
    futures_util::stream::iter(counts).buffered(PARALLEL_PROBES).collect::<Vec<_>>().boxed().await
}

/// The sums of the other edges' counts. An edge that does not respond makes each a lower bound.
async fn count_elsewhere(admin: &Admin, probes: &[&EdgeProbe]) -> Vec<Count> {
    let mut sums = vec![Count::ZERO; probes.len()];
    let Some(edge) = admin.edge.get() else { return sums };
    if probes.is_empty() {
        return sums;
    }
    let request = ApiRequest::internal(URI, json!(probes));
    let responses = edge.members.ask(Recipients::Edges, &Question::Api(request), REPLY_TIMEOUT).await;
    let replies =
        responses.replies.into_values().map(|reply| serde_json::from_value(reply.body).unwrap_or_default());
    for counts in replies.chain(responses.silent.iter().map(|_| Vec::<Count>::new())) {
        for (index, sum) in sums.iter_mut().enumerate() {
            *sum = probes[index].combine(*sum, counts.get(index).copied().unwrap_or(Count::UNKNOWN));
        }
    }
    sums
}

/// One count for each probe.
pub(super) async fn count(admin: &Admin, probes: &[&Probe]) -> Vec<Count> {
    let counted = &probes[..probes.len().min(MAX_PROBES)];
    let mut of_edges = Vec::new();
    let mut indexes = Vec::new();
    for (index, probe) in counted.iter().enumerate() {
        if let Probe::Edges(probe) = probe {
            of_edges.push(probe);
            indexes.push(index);
        }
    }
    let (mut counts, others) =
        tokio::join!(count_all_here(admin, counted), count_elsewhere(admin, &of_edges));
    for ((index, probe), other) in indexes.into_iter().zip(of_edges).zip(others) {
        counts[index] = probe.combine(counts[index], other);
    }
    counts.resize(probes.len(), Count::UNKNOWN);
    counts
}

/// Responds to another edge's request for this one's counts.
pub async fn reply(admin: &Admin, query: Value) -> Reply {
    let Ok(probes) = serde_json::from_value::<Vec<EdgeProbe>>(query) else {
        return Reply { status: 400, body: Value::Null };
    };
    let probes = Vec::from_iter(probes.into_iter().take(MAX_PROBES).map(Probe::Edges));
    let probes = Vec::from_iter(&probes);
    Reply { status: 200, body: json!(count_all_here(admin, &probes).await) }
}
