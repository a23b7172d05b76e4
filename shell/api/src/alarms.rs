//! Finds what needs attention, and the routes that list current and past alarms.

use super::limits::LimitView;
use super::overview::TenantQuery;
use super::wire::{AdminHandle, Caller, Page, Params, TenantPart, answer, page_of};
use super::{Routes, nodes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::jobs::alarm_events::{AlarmEvents, operator_tenant};
use mast_admin::jobs::alarm_history;
use mast_admin::jobs::unloaded_tenants;
use mast_admin::objects::alarms::{Alarm, PastAlarm};
use mast_admin::statistics::{history, usage};
use mast_base::model::problem::Problem;
use mast_base::shares::RecentRefusals;
use mast_base::ticks::until_tick;
use mast_cluster::certificates::{is_about_certificates, reports_expiry};
use mast_config::connector::Connector;
use mast_config::limit_table::LimitId;
use mast_core::identity::ALARM_TOPIC;
use mast_core::tenant::limits::Row;
use mast_core::time::Wall;
use mast_runtime::store_handle::StoreHandle;
use mast_store::release::Holder;
use serde::Serialize;
use serde_json::Value;
use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;
use utoipa_axum::router::UtoipaMethodRouterExt;
use utoipa_axum::routes;

/// A limit or the disk raises an alarm at this fraction of its capacity.
const NEARLY_FULL: f64 = 0.9;
/// If no tenant is selected, the limits of this many of the largest tenants are checked.
const CHECKED_TENANTS: usize = 50;
/// How often the alarms are evaluated for their history.
const WATCH_INTERVAL: Duration = Duration::from_secs(15);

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

fn of_tenant(kind: &str, critical: bool, (tenant, subject): (&str, String), message: String) -> Alarm {
    Alarm { kind: kind.to_owned(), critical, subject, message, tenant: Some(tenant.to_owned()) }
}

/// A clause that names the largest holders of a single node's space, or those among them that belong to one tenant.
fn holders(admin: &Admin, only: Option<&str>) -> String {
    let StoreHandle::Own(store) = admin.control.store() else { return String::new() };
    let visible = store.holders().into_iter().filter(|holder| only.is_none_or(|only| only == holder.tenant));
    let clause = |Holder { tenant, kind, name, bytes }| {
        format!(
            "; {kind} {:.100} of tenant {tenant} holds {:.1} MiB",
            name.escape_debug().to_string(),
            bytes as f64 / f64::from(1 << 20)
        )
    };
    visible.map(clause).collect()
}

fn node_alarms(admin: &Admin) -> Vec<Alarm> {
    let (config, now_secs, mut alarms) = (admin.control.config(), admin.now() / 1000, Vec::new());
    let mut raise = |kind: &str, critical, message| {
        alarms.push(Alarm {
            kind: kind.to_owned(),
            critical,
            subject: config.node_name.clone(),
            message,
            tenant: None,
        })
    };
    for (listener, tls) in admin.tls_listeners() {
        let Some(validity) =
            tls.validity(Wall(admin.now())).filter(|validity| validity.renewal_due() <= now_secs)
        else {
            continue;
        };
        let expired = validity.expires() <= now_secs;
        let time = mast_base::timestamp::rfc3339(1000 * validity.expires());
        raise(
            "certificate",
            expired,
            format!(
                "the certificate of listener {listener} {} at {time}",
                if expired { "expired" } else { "expires" }
            ),
        );
    }
    for (listener, tls) in admin.tls_listeners() {
        for crl in tls.crl_expiries().into_iter().filter(|crl| crl.expires <= now_secs) {
            let (issuer, time) = (crl.issuer, mast_base::timestamp::rfc3339(1000 * crl.expires));
            let message = format!(
                "the CRL of {issuer} on listener {listener} expired at {time}, so recent revocations may be missing; \
                 replace the crl file"
            );
            raise("crl", true, message);
        }
        if let Some(message) = tls.failure_message(&listener) {
            raise("tls", tls.verifies_clients(), message);
        }
    }
    admin.listeners().closed_messages().for_each(|message| raise("listener", true, message));
    for message in unloaded_tenants::warnings(admin) {
        raise("unloaded", false, message);
    }
    if let Some(cause) = admin.erasures.failure() {
        raise("erasure", true, format!("erased data is still on the disk: {cause}"));
    }
    if let Some((critical, message)) = admin.backups.alarm(config.settings().backup.interval, admin.now()) {
        raise("backup", critical, message);
    }
    if let Some(tenant) =
        config.settings().alarms.tenant.as_ref().filter(|name| admin.control.tenant(name).is_none())
    {
        raise(
            "connector",
            false,
            format!("the tenant {tenant} of alarms.tenant does not exist, so the node's alarms are not sent"),
        );
    }
    if admin.exposes_tenants() {
        let message = "/metrics needs no token, so tenants with access to the admin port can read the names and \
                       counters of all tenants; to close it, set admin.token, restart, and give that token to Prometheus";
        raise("metrics", false, message.to_owned());
    }
    super::memory_alarm::of_node(admin).into_iter().for_each(|message| raise("memory", true, message));
    // In a cluster, its status covers the store and the nodes' health.
    if let StoreHandle::Own(own) = admin.control.store() {
        let (store, used) = (
            admin.control.store().health(),
            admin.control.store().log_use().values().map(|log| log.bytes).sum::<u64>(),
        );
        let disk = rustix::fs::statvfs(&config.data_dir).map_or(0.0, |disk| {
            1.0 - disk.f_bavail as f64 / (disk.f_blocks - disk.f_bfree + disk.f_bavail) as f64
        });
        if store.full || disk.max(used as f64 / (used as f64 + store.free_bytes as f64)) >= NEARLY_FULL {
            raise(
                "disk",
                store.full,
                format!("the store has {} MiB of space left{}", own.space_left() >> 20, holders(admin, None)),
            );
        }
        admin.health_problems().into_iter().for_each(|problem| raise("health", true, problem));
    }
    alarms
}

/// The default tenant receives the node's alarms until a second tenant is created. That must not end in silence.
fn has_lost_node_alarms(admin: &Admin, connector: &Connector) -> bool {
    admin.control.config().default_tenant.as_ref() == Some(&connector.tenant)
        && connector.routes.to_remote(ALARM_TOPIC).is_some()
        && operator_tenant(admin).is_none()
}

fn connector_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let connectors = admin.connectors.list(|connector| only.is_none_or(|only| only == connector.tenant));
    let alarms = connectors.into_iter().filter_map(|(target, status)| {
        let subject = format!("{}/{}", target.connector.tenant, target.connector.name);
        let stalled_since = status.alarming_stall(&target, admin.now());
        let is_rejecting = status.is_rejecting();
        let error = status.last_error.map(|(error, _)| format!(": {error}")).unwrap_or_default();
        let message = match stalled_since.map(|since| admin.now().saturating_sub(since) / 1000) {
            Some(seconds) => {
                format!("connector {subject} has delivered none of its backlog for {seconds} seconds{error}")
            }
            None if status.state == mast_connector::State::Retrying => {
                format!("connector {subject} cannot reach its target{error}")
            }
            None if is_rejecting => format!("connector {subject} delivers nothing, because its messages are rejected{error}"),
            None if has_lost_node_alarms(admin, &target.connector) => {
                format!("connector {subject} does not receive the node's alarms, because there are several tenants; set alarms.tenant")
            }
            None => return None,
        };
        Some(of_tenant("connector", stalled_since.is_some(), (&target.connector.tenant, subject), message))
    });
    alarms.collect()
}

fn storage_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let mut refused = admin.control.store().share_refusals().map(RecentRefusals::current).unwrap_or_default();
    refused.retain(|(tenant, _)| {
        only.is_none_or(|only| only == tenant) && admin.control.tenant(tenant).is_some()
    });
    let alarms = refused.into_iter().map(|(tenant, advice)| {
        let message = format!(
            "in the last minute, the store had no room for the tenant and refused messages: {advice}{}",
            holders(admin, Some(&tenant))
        );
        of_tenant("storage", true, (&tenant, tenant.clone()), message)
    });
    alarms.collect()
}

fn authorization_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let mut failures = admin.control.auth.identities().authorization_failures();
    failures.retain(|(tenant, _)| only.is_none_or(|only| only == tenant));
    let alarms = failures.into_iter().map(|(tenant, cause)| {
        let message =
            format!("the authorization service failed, so publishes and subscriptions are denied: {cause}");
        of_tenant("authorization", true, (&tenant, tenant.clone()), message)
    });
    alarms.collect()
}

/// None unless the caller is global and the broker is a cluster.
async fn cluster_alarms(caller: &Caller) -> Vec<Alarm> {
    let Ok(cluster) = super::cluster::cluster_view(caller).await else { return Vec::new() };
    let critical = cluster.streams.len() < 3 + usize::from(cluster.partitions)
        || cluster.streams.iter().any(|stream| stream.leader.is_none());
    let alarm = |message: String| Alarm {
        kind: if is_about_certificates(&message) { "certificate" } else { "cluster" }.to_owned(),
        critical: critical || reports_expiry(&message),
        subject: "cluster".to_owned(),
        message,
        tenant: None,
    };
    cluster.problems.into_iter().map(alarm).collect()
}

async fn limit_alarms(caller: &Caller, mut tenants: Vec<String>) -> Vec<Alarm> {
    tenants.retain(|tenant| {
        let limits = caller.admin.control.limits_of(tenant);
        Row::all().any(|row| limits.get(row).is_some())
    });
    let requests = Vec::from_iter(tenants.iter().map(|tenant| super::limits::of_all_edges(caller, tenant)));
    let mut alarms = Vec::new();
    for (tenant, limits) in tenants.iter().zip(futures_util::future::join_all(requests).await) {
        for limit in limits.unwrap_or_default() {
            if let LimitView { name, used: Some(used @ 1..), value: Some(value), observe, .. } = limit
                && used as f64 >= NEARLY_FULL * value as f64
                && !LimitId::named(&name).is_some_and(LimitId::is_share)
            {
                let message = format!("tenant {tenant} uses {used} of its {name} limit of {value}");
                let critical = used >= value && !observe;
                alarms.push(of_tenant("limit", critical, (tenant, format!("{tenant}/{name}")), message));
            }
        }
    }
    alarms
}

/// Lists what needs attention. A tenant's caller sees only its own alarms.
#[utoipa::path(get, path = "/api/v1/alarms", tag = "node",
    params(TenantQuery),
    responses((status = 200, body = Page<Alarm>), (status = "4XX", body = Problem)))]
async fn alarms(
    caller: Caller,
    Params(query): Params<TenantQuery>,
    forwarded: Option<axum::Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let (admin, only) = (&caller.admin, query.resolve(&caller)?);
    let mut alarms = if caller.tenant.is_none() { node_alarms(admin) } else { Vec::new() };
    if let Some(tenant) = &caller.tenant
        && let Some(message) =
            admin.control.tenant(tenant).and_then(|id| super::memory_alarm::of_tenant(admin, id))
    {
        alarms.push(of_tenant("memory", true, (tenant, tenant.clone()), message));
    }
    alarms.extend(connector_alarms(admin, only.as_deref()));
    alarms.extend(storage_alarms(admin, only.as_deref()));
    alarms.extend(authorization_alarms(admin, only.as_deref()));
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
        alarms.extend(cluster_alarms(&caller).await);
        alarms.extend(limit_alarms(&caller, tenants).await);
    }
    Ok(answer(200, &Page::whole(alarms)))
}

/// Brings this node's history up to date. One edge records the alarms of the cluster.
async fn record(admin: &Arc<Admin>, events: &mut AlarmEvents) -> Result<(), Problem> {
    let caller = Caller::of_broker(Arc::clone(admin));
    let mut alarms = [
        node_alarms(admin),
        connector_alarms(admin, None),
        storage_alarms(admin, None),
        authorization_alarms(admin, None),
    ]
    .concat();
    if admin.is_shared() && usage::is_leader(admin).await != Ok(false) {
        alarms.extend(cluster_alarms(&caller).await);
    }
    alarms.extend(limit_alarms(&caller, history::busiest(admin, CHECKED_TENANTS).await?).await);
    events.enqueue(admin, &admin.past_alarms.follow(alarms, admin.now()));
    // An alarm is stored before it is announced, so that it is cleared even after a crash.
    let saved = alarm_history::save(admin).await;
    events.publish(admin).await;
    saved?;
    alarm_history::save(admin).await
}

/// Records the alarms for as long as the broker runs.
pub async fn watch(admin: Weak<Admin>) {
    let mut events = AlarmEvents::default();
    loop {
        tokio::time::sleep(until_tick(WATCH_INTERVAL)).await;
        let Some(admin) = admin.upgrade() else { return };
        if let Err(problem) = record(&admin, &mut events).await {
            mast_base::debug!(problem = problem.what, "failed to record the alarms; will retry");
        }
    }
}

/// Lists the alarms of the last 30 days, newest first. They are evaluated every 15 seconds.
#[utoipa::path(get, path = "/api/v1/alarm-history", tag = "node",
    params(TenantPart),
    responses((status = 200, body = Page<PastAlarmView>), (status = "4XX", body = Problem)))]
async fn alarm_history(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let is_tenant = caller.tenant.is_some();
    let (caller, Params(part)) = caller.narrowed(query)?;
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
    Ok(answer(200, &page_of(views.into_iter(), &part)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
