//! The routes that list current and past alarms.

use super::alarm_conditions::{cluster_alarms, limit_alarms, node_alarms, of_tenant, tenant_alarms};
use super::connectors::shared_alarms;
use super::overview::TenantQuery;
use super::wire::{AdminHandle, Caller, Page, Params, TenantPart, json_response, page_of};
use super::{Routes, nodes};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::alarms::{Alarm, PastAlarm};
use mast_admin::statistics::history;
use mast_base::masking::mask_text;
use mast_base::model::problem::Problem;
use serde::Serialize;
use serde_json::Value;
use std::collections::HashSet;
use std::sync::{Arc, Weak};

/// If no tenant is selected, the limits of this many of the largest tenants are checked.
const CHECKED_TENANTS: usize = 50;

#[derive(Serialize, utoipa::ToSchema)]
struct AlarmView {
    #[serde(flatten)]
    #[schema(inline)]
    alarm: Alarm,
    /// Alarms with the same `kind` and `cause` belong together. It is a failing server's address, an error, a limit's name,
    /// or a node or part of the cluster.
    /// Null if there is none, or the caller may not see it.
    cause: Option<String>,
}

/// It is taken from the message, so it reveals nothing that redaction has removed.
fn cause_of(alarm: &Alarm) -> Option<String> {
    let error = alarm.message.split_once(": ").map(|(_, error)| error);
    let is_address = |text: &&str| {
        !text.contains(' ') && text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let cause = match alarm.kind.as_str() {
        // One server's errors differ from connection to connection.
        "connector" => error?.split(": ").next().filter(is_address).or(error),
        "authorization" => error,
        "limit" => alarm.subject.split_once('/').map(|(_, limit)| limit),
        "storage" => Some("the store has no room"),
        // The alarms of one node belong together.
        _ if alarm.is_of_cluster() => match alarm.subject.split_once('/') {
            Some(("cluster", part)) => Some(part),
            Some((node, _)) => Some(node),
            None => Some(alarm.subject.as_str()),
        },
        _ => None,
    };
    cause.map(mask_text)
}

#[derive(Serialize, utoipa::ToSchema)]
struct PastAlarmView {
    #[serde(flatten)]
    alarm: PastAlarm,
    /// In a cluster: the edge that raised it.
    node: Option<String>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(alarms).layer(from_fn_with_state(handle.clone(), of_all_edges)))
        .routes(routes!(alarm_history))
}

pub(super) async fn of_all_edges(
    State(handle): State<AdminHandle>,
    request: Request,
    next: Next,
) -> Response {
    nodes::gather_as(&handle, request, next, add_new_alarms).await
}

/// Adds another edge's page. Several edges raise the same alarm for a tenant, which is listed once.
fn add_new_alarms(all: &mut Page<Value>, part: Page<Value>) {
    let known = HashSet::<Value>::from_iter(all.items.iter().cloned());
    all.items.extend(part.items.into_iter().filter(|alarm| !known.contains(alarm)));
    all.total = Some(all.items.len());
}

/// Lists what needs attention. A tenant's caller sees only its own alarms.
#[utoipa::path(get, path = "/api/v1/alarms", tag = "node",
    params(TenantQuery),
    responses((status = 200, body = Page<AlarmView>), (status = "4XX", body = Problem)))]
async fn alarms(
    caller: Caller,
    Params(query): Params<TenantQuery>,
    forwarded: Option<axum::Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let (admin, only) = (&caller.admin, query.resolve(&caller)?);
    let mut alarms = if caller.tenant.is_none() { node_alarms(admin) } else { Vec::new() };
    if caller.tenant.is_none() && forwarded.is_none() {
        alarms.extend(super::restore::alarms(admin).await);
    }
    if let Some(tenant) = &caller.tenant
        && let Some(message) =
            admin.control.tenant(tenant).and_then(|id| super::memory_alarm::of_tenant(admin, id))
    {
        alarms.push(of_tenant("memory", true, (tenant, tenant.clone()), message));
    }
    alarms.extend(tenant_alarms(admin, only.as_deref()));
    if caller.tenant.is_some() {
        for alarm in &mut alarms {
            super::ownership::redact_alarm(admin, alarm);
        }
    }
    if forwarded.is_none() {
        let tenants = match only {
            Some(name) => vec![name],
            None => history::busiest(admin, CHECKED_TENANTS).await?,
        };
        if caller.tenant.is_none() {
            let (of_cluster, of_shared) = tokio::join!(cluster_alarms(&caller), shared_alarms::find(admin));
            alarms.extend(of_cluster);
            alarms.extend(of_shared);
        }
        alarms.extend(limit_alarms(&caller, tenants).await);
    }
    let views = alarms.into_iter().map(|alarm| AlarmView { cause: cause_of(&alarm), alarm });
    Ok(json_response(200, &Page::whole(Vec::from_iter(views))))
}

/// The alarms that this node has to record. The responsible edge raises those of the cluster and of shared connectors.
async fn to_record(admin: Arc<Admin>) -> Result<Vec<Alarm>, Problem> {
    let caller = Caller::of_broker(Arc::clone(&admin));
    let mut alarms = node_alarms(&admin);
    alarms.extend(tenant_alarms(&admin, None));
    alarms.extend(mast_admin::jobs::alarms::of_cluster(&admin, cluster_alarms(&caller)).await);
    if admin.is_responsible().await != Ok(false) {
        alarms.extend(shared_alarms::find(&admin).await);
        alarms.extend(super::restore::alarms(&admin).await);
    }
    alarms.extend(limit_alarms(&caller, history::busiest(&admin, CHECKED_TENANTS).await?).await);
    Ok(alarms)
}

/// Records the alarms for as long as the broker runs.
pub async fn watch(admin: Weak<Admin>) {
    mast_admin::jobs::alarms::watch(admin, to_record).await;
}

/// Lists the alarms of the last 30 days, newest first. They are evaluated every 15 seconds.
#[utoipa::path(get, path = "/api/v1/alarm-history", tag = "node",
    params(TenantPart),
    responses((status = 200, body = Page<PastAlarmView>), (status = "4XX", body = Problem)))]
async fn alarm_history(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let is_tenant = caller.tenant.is_some();
    let (caller, part) = caller.narrowed(query)?;
    let all = caller.admin.past_alarms.all(&caller.admin.state()).into_iter();
    let seen = all.filter(|(_, past)| caller.tenant.is_none() || caller.tenant == past.alarm.tenant);
    let mut views = Vec::from_iter(seen.map(|(node, mut alarm)| {
        if is_tenant {
            super::ownership::redact_alarm(&caller.admin, &mut alarm.alarm);
        }
        let Alarm { subject, message, .. } = &alarm.alarm;
        (format!("{:016x}{node:?}{subject}{message:.80}", !alarm.since), PastAlarmView { alarm, node })
    }));
    views.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(json_response(200, &page_of(views.into_iter(), &part)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn alarms_about_one_server_have_one_cause() {
        let cause = |message: &str| {
            cause_of(&of_tenant("connector", false, ("a", "a/c".to_owned()), message.to_owned()))
        };
        for message in [
            "connector a/c cannot reach its target: db.example:5432: connection refused",
            "connector a/c has delivered none of its backlog for 31 seconds: db.example:5432: timed out",
        ] {
            assert_eq!(cause(message).as_deref(), Some("db.example:5432"));
        }
        assert_eq!(cause("connector a/c delivers nothing: status: 400").as_deref(), Some("status: 400"));
        assert_eq!(cause("connector a/c cannot reach its target"), None);
    }

    #[test]
    fn an_alarm_that_two_edges_raise_is_listed_once() {
        let page = |tenants: &[&str]| {
            let alarm =
                |tenant: &&str| of_tenant("storage", true, (tenant, (*tenant).to_owned()), String::new());
            Page::whole(tenants.iter().map(alarm).map(|alarm| json!(alarm)).collect())
        };
        let mut all = page(&["a", "b"]);
        add_new_alarms(&mut all, page(&["b", "c"]));
        assert_eq!(json!(all), json!(page(&["a", "b", "c"])));
    }
}
