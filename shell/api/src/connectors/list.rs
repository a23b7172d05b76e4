//! The lists that span tenants: all connectors, and the tenants of a shared one.
//!
//! Every edge knows all connectors, so this one chooses the rows of a page and asks the others only about those. A filter on
//! the state costs one more request to each edge, which counts no backlog.

use super::activity::{Activity, Counting, broker_drops};
use super::report::{self, Brief, Query};
use super::shared::{self, SharedConnectorView};
use super::view::ConnectorView;
use crate::Routes;
use crate::nodes::Gathered;
use crate::routing::routes;
use crate::wire::{Caller, Names, Page, Params, Part, bad_cursor, json_response, page_size};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::shared_connectors::{MemberObject, Phase};
use mast_base::model::problem::Problem;
use mast_config::connector::Connector;
use mast_config::connector::shared::{marked_name, unmarked_name};
use mast_connector::State;
use mast_core::activity::contains;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::{IntoParams, ToSchema};

/// The most rows of a page, and the most whose state one request checks. An edge's report must fit into one NATS message.
const MAX_ROWS: usize = 250;
const MAX_CHECKED_ROWS: usize = 4000;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ConnectorsQuery {
    /// True: only shared connectors. False: only the tenants' own.
    shared: Option<bool>,
    /// Only this tenant's own connectors, and the shared ones that serve it.
    tenant: Option<String>,
    /// Only those in this state.
    #[param(inline)]
    state: Option<State>,
    /// True: only those that cannot start, cannot reach their target, have stalled or are rejected, for any tenant.
    failing: Option<bool>,
    /// Text in the name, tenant, type or host, in any case.
    search: Option<String>,
    /// The page size: 1 to 1000, of which a response has at most 250. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct MembersQuery {
    /// Only those in this state.
    #[param(inline)]
    state: Option<State>,
    /// True: only those in which it cannot start, cannot reach its target, has stalled or is rejected.
    failing: Option<bool>,
    /// Text in the tenant's name, in any case.
    search: Option<String>,
    /// The page size: 1 to 1000, of which a response has at most 250. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// A tenant's own connector, or a shared one with the sums of its tenants.
#[derive(Serialize, ToSchema)]
struct ConnectorRow {
    /// Null for a shared connector.
    tenant: Option<String>,
    #[serde(flatten)]
    connector: ConnectorView,
    /// For a shared connector: the tenants that it serves.
    tenants: Option<u64>,
    /// For a shared connector: the tenants in which it cannot start, cannot reach its target, has stalled or is rejected.
    failing_tenants: Option<u64>,
    /// For a shared connector: the tenants that are no longer selected, and whose backlog it still delivers.
    leaving_tenants: Option<u64>,
}

/// `joining`: it has yet to subscribe. `leaving`: the tenant is no longer selected, and its backlog is being delivered.
/// `ending`: its sessions are being deleted.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum MemberPhase {
    Joining,
    Active,
    Leaving,
    Ending,
}

/// A shared connector in one of its tenants.
#[derive(Serialize, ToSchema)]
struct ConnectorMember {
    tenant: String,
    phase: MemberPhase,
    /// It cannot start, cannot reach its target, has stalled or is rejected.
    failing: bool,
    #[serde(flatten)]
    #[schema(inline)]
    activity: Activity,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_all_connectors)).routes(routes!(list_connector_tenants))
}

/// What a row shows. Shared connectors come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// Without its mark.
    Shared(String),
    InTenant(ConnectorName),
}

impl Subject {
    fn cursor(&self) -> String {
        match self {
            Subject::Shared(name) => format!("/{name}"),
            Subject::InTenant(ConnectorName { tenant, name }) => format!("{tenant}/{name}"),
        }
    }

    fn of_cursor(cursor: &str) -> Result<Subject, Problem> {
        match cursor.split_once('/') {
            Some(("", name)) => Ok(Subject::Shared(name.to_owned())),
            Some((tenant, name)) => Ok(Subject::InTenant(ConnectorName::new(tenant, name))),
            None => Err(bad_cursor()),
        }
    }
}

/// The names of the shared connectors, and those of the others.
fn split(subjects: &[Subject]) -> (Vec<String>, Vec<ConnectorName>) {
    let mut shared = Vec::new();
    let mut in_tenants = Vec::new();
    for subject in subjects {
        match subject {
            Subject::Shared(name) => shared.push(name.clone()),
            Subject::InTenant(name) => in_tenants.push(name.clone()),
        }
    }
    (shared, in_tenants)
}

/// The filters that only the edge which runs a connector can decide.
#[derive(Clone, Copy)]
struct Filter {
    state: Option<State>,
    failing: Option<bool>,
}

impl Filter {
    fn admits(self, brief: Brief) -> bool {
        self.state.is_none_or(|state| state == brief.state)
            && self.failing.is_none_or(|failing| failing == brief.is_failing)
    }

    /// The subjects that it admits, in the same order. That must be ascending.
    async fn apply(self, admin: &Admin, subjects: Vec<Subject>) -> Gathered<Vec<Subject>> {
        let (summaries, briefs) = split(&subjects);
        let query = Query { briefs, summaries, ..Query::default() };
        let Gathered { body, missing } = report::gather(admin, &query).await;
        let of_shared = body.summaries.iter().map(|summary| Brief {
            state: summary.activity.state,
            is_failing: summary.activity.state == State::Retrying || summary.failing_tenants() > 0,
        });
        let rows = subjects.into_iter().zip(of_shared.chain(body.briefs.iter().copied()));
        let admitted = rows.filter(|(_, brief)| self.admits(*brief)).map(|(subject, _)| subject).collect();
        Gathered { body: admitted, missing }
    }
}

/// Chooses the rows of a page. With a filter, a page can be empty although another follows.
async fn select(
    admin: &Admin,
    mut subjects: Vec<Subject>,
    filter: Filter,
    part: &Part,
) -> Result<Gathered<Page<Subject>>, Problem> {
    let size = page_size(part.limit)?.min(MAX_ROWS);
    let after = part.after.as_deref().map(Subject::of_cursor).transpose()?;
    let mut total = Some(subjects.len());
    subjects.retain(|subject| after.as_ref().is_none_or(|after| subject > after));
    subjects.sort();
    let mut next = None;
    let mut missing = None;
    if filter.state.is_some() || filter.failing.is_some() {
        if subjects.len() > MAX_CHECKED_ROWS {
            subjects.truncate(MAX_CHECKED_ROWS);
            next = subjects.last().map(Subject::cursor);
        }
        let admitted = filter.apply(admin, subjects).await;
        subjects = admitted.body;
        missing = admitted.missing;
        total = (after.is_none() && next.is_none()).then_some(subjects.len());
    }
    if subjects.len() > size {
        subjects.truncate(size);
        next = subjects.last().map(Subject::cursor);
    }
    Ok(Gathered { body: Page { items: subjects, total, next }, missing })
}

/// `missing` names the edges that gave no report on the rows.
fn respond<T: Serialize>(
    selected: Gathered<Page<Subject>>,
    items: Vec<T>,
    missing: Option<Vec<String>>,
) -> Response {
    let missing = BTreeSet::from_iter(selected.missing.into_iter().chain(missing).flatten());
    let body = Page { items, total: selected.body.total, next: selected.body.next };
    json_response(200, &Gathered { body, missing: (!missing.is_empty()).then(|| Vec::from_iter(missing)) })
}

fn mentions(connector: &Connector, search: &str) -> bool {
    let texts = [connector.name.as_str(), connector.tenant.as_str(), connector.kind.name()];
    texts.into_iter().any(|text| contains(text, search))
        || connector.addresses.iter().any(|address| contains(&address.authority(), search))
}

/// Lists the shared connectors, and then the own connectors of all tenants. In a cluster, `missing` names the edges that did not
/// respond; their connectors appear as `standby`.
#[utoipa::path(get, path = "/api/v1/connectors", tag = "connectors", params(ConnectorsQuery),
    responses((status = 200, body = Page<ConnectorRow>), (status = "4XX", body = Problem)))]
async fn list_all_connectors(
    caller: Caller,
    Params(query): Params<ConnectorsQuery>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    let admin = &caller.admin;
    let tenant = caller.selected_tenant(query.tenant)?;
    let search = query.search.unwrap_or_default();
    let mut definitions = admin.shared_connectors();
    definitions.retain(|name, definition| {
        let serves = |tenant: &str| admin.state().get::<MemberObject>(&[tenant, name.as_str()]).is_some();
        query.shared != Some(false)
            && tenant.as_deref().is_none_or(serves)
            && mentions(&definition.pool().target().connector, &search)
    });
    let own = admin.connectors.list(|connector| {
        query.shared != Some(true)
            && unmarked_name(&connector.name).is_none()
            && tenant.as_ref().is_none_or(|tenant| *tenant == connector.tenant)
    });
    let mut targets = BTreeMap::new();
    for (target, _) in own {
        if admin.control.tenant(&target.tenant).is_some() && mentions(&target.connector, &search) {
            targets.insert(ConnectorName::of(&target), target);
        }
    }
    let mut subjects = Vec::from_iter(definitions.keys().cloned().map(Subject::Shared));
    subjects.extend(targets.keys().cloned().map(Subject::InTenant));
    let filter = Filter { state: query.state, failing: query.failing };
    let selected = select(admin, subjects, filter, &Part { limit: query.limit, after: query.after }).await?;

    let (summaries, activities) = split(&selected.body.items);
    let requested = Query { activities, summaries, counting: Counting::UnlessIdle, ..Query::default() };
    let Gathered { body: report, missing } = report::gather(admin, &requested).await;
    let mut rows = Vec::new();
    for (name, summary) in requested.summaries.iter().zip(report.summaries) {
        let Some(definition) = definitions.get(name) else { continue };
        let view = SharedConnectorView::new(&caller, name, definition, summary).await?;
        rows.push(ConnectorRow {
            tenant: None,
            connector: view.connector,
            tenants: Some(view.tenants),
            failing_tenants: Some(view.failing_tenants),
            leaving_tenants: Some(view.leaving_tenants),
        });
    }
    let dropped = broker_drops(admin, &requested.activities).await?;
    for (name, mut activity) in requested.activities.iter().zip(report.activities) {
        let Some(target) = targets.get(name) else { continue };
        activity.dropped += dropped.get(name).copied().unwrap_or(0);
        rows.push(ConnectorRow {
            tenant: Some(name.tenant.clone()),
            connector: ConnectorView::new(&caller, target, activity),
            tenants: None,
            failing_tenants: None,
            leaving_tenants: None,
        });
    }
    Ok(respond(selected, rows, missing))
}

/// Lists the tenants of a shared connector, each with its own state, backlog and counters. In a cluster, `missing` names the
/// edges that did not respond.
#[utoipa::path(get, path = "/api/v1/connectors/{name}/tenants", tag = "connectors",
    params(("name" = String, Path, description = "The shared connector, without @"), MembersQuery),
    responses((status = 200, body = Page<ConnectorMember>), (status = "4XX", body = Problem)))]
async fn list_connector_tenants(
    caller: Caller,
    Names(name): Names<String>,
    Params(query): Params<MembersQuery>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    let admin = &caller.admin;
    let mut members = shared::members(admin, &name);
    // A connector that was removed from the configuration file still has its members.
    if members.is_empty() {
        shared::definition(&caller, &name)?;
    }
    let search = query.search.unwrap_or_default();
    members.retain(|member| contains(&member.tenant, &search));
    let phases = BTreeMap::from_iter(members.into_iter().map(|member| (member.tenant, member.phase)));
    let marked = marked_name(&name);
    let subjects =
        Vec::from_iter(phases.keys().map(|tenant| Subject::InTenant(ConnectorName::new(tenant, &marked))));
    let filter = Filter { state: query.state, failing: query.failing };
    let selected = select(admin, subjects, filter, &Part { limit: query.limit, after: query.after }).await?;

    let (_, activities) = split(&selected.body.items);
    let requested = Query { activities, counting: Counting::UnlessIdle, ..Query::default() };
    let Gathered { body: report, missing } = report::gather(admin, &requested).await;
    let dropped = broker_drops(admin, &requested.activities).await?;
    let mut rows = Vec::new();
    for (member, mut activity) in requested.activities.iter().zip(report.activities) {
        let phase = match phases.get(&member.tenant) {
            Some(Phase::Joining) => MemberPhase::Joining,
            Some(Phase::Active) => MemberPhase::Active,
            Some(Phase::Leaving | Phase::Draining) => MemberPhase::Leaving,
            Some(Phase::Ending) | None => MemberPhase::Ending,
        };
        activity.dropped += dropped.get(member).copied().unwrap_or(0);
        let failing = activity.is_failing(admin.now());
        rows.push(ConnectorMember { tenant: member.tenant.clone(), phase, failing, activity });
    }
    Ok(respond(selected, rows, missing))
}
