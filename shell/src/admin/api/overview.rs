//! Routes that summarise the broker or one tenant: counters, their history, and alarms.

use super::wire::{AdminHandle, Caller, Page, Params, answer};
use super::{Routes, nodes};
use crate::admin::Admin;
use crate::admin::history::{self, Sample};
use crate::model::problem::Problem;
use axum::extract::Request;
use axum::extract::State;
use axum::middleware::Next;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::UtoipaMethodRouterExt;
use utoipa_axum::routes;

const CERTIFICATE_WARNING_DAYS: u64 = 30;
/// A limit or the disk raises an alarm at this fraction of its capacity.
const NEARLY_FULL: f64 = 0.9;
/// If no tenant is selected, the limits of this many of the largest tenants are checked.
const CHECKED_TENANTS: usize = 50;

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct TenantQuery {
    /// Absent: the caller's tenant, or all tenants for a global caller.
    tenant: Option<String>,
}

impl TenantQuery {
    fn resolve(self, caller: &Caller) -> Result<Option<String>, Problem> {
        self.tenant
            .or_else(|| caller.tenant.clone())
            .map(|name| caller.tenant(&name).map(|_| name))
            .transpose()
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Overview {
    version: String,
    now: Sample,
    /// One sample per 10 seconds for up to 15 minutes, oldest first.
    history: Vec<Sample>,
    /// The edges that did not respond.
    missing: Option<Vec<String>>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct Alarm {
    /// `certificate`, `crl`, `tls`, `listener`, `metrics`, `disk`, `memory`, `health`, `cluster`, `limit` or `connector`.
    kind: &'static str,
    /// Clients are or may be affected now. Otherwise it is a warning.
    critical: bool,
    /// The node or the tenant's limit that it concerns.
    subject: String,
    message: String,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(overview).layer(from_fn_with_state(handle.clone(), summed)))
        .routes(routes!(alarms).layer(from_fn_with_state(handle.clone(), nodes::merged)))
}

async fn summed(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let add = |all: &mut Value, part: &Value| {
        let (Ok(mut sum), Ok(part)) = (Overview::deserialize(&*all), Overview::deserialize(part)) else {
            return;
        };
        sum.now.add_edge(&part.now);
        for sample in part.history {
            match sum.history.binary_search_by_key(&sample.at, |known| known.at) {
                Ok(at) => sum.history[at].add_edge(&sample),
                Err(at) => sum.history.insert(at, sample),
            }
        }
        *all = json!(sum);
    };
    nodes::gather_from_edges(&handle, request, next, add).await
}

/// Returns current and recent counters, summed over all edges.
#[utoipa::path(get, path = "/api/v1/overview", tag = "node",
    params(TenantQuery),
    responses((status = 200, body = Overview), (status = "4XX", body = Problem)))]
async fn overview(caller: Caller, Params(query): Params<TenantQuery>) -> Result<Response, Problem> {
    let tenant = query.resolve(&caller)?;
    let now = history::current(&caller.admin, tenant.as_deref()).await?;
    Ok(answer(
        200,
        &Overview {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            now,
            history: caller.admin.history.of(tenant.as_deref(), now.at),
            missing: None,
        },
    ))
}

fn node_alarms(admin: &Admin) -> Vec<Alarm> {
    let (config, now_secs, mut alarms) = (admin.control.config(), admin.now() / 1000, Vec::new());
    let mut raise = |kind, critical, message| {
        alarms.push(Alarm { kind, critical, subject: config.node_name.clone(), message })
    };
    for (listener, expires) in admin
        .certificates()
        .into_iter()
        .filter(|(_, expires)| *expires < now_secs + CERTIFICATE_WARNING_DAYS * 86_400)
    {
        let (expired, time) = (expires <= now_secs, crate::timestamp::rfc3339(1000 * expires));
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
            let (issuer, time) = (crl.issuer, crate::timestamp::rfc3339(1000 * crl.expires));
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
    // `doors` tracks the listeners that were created through the API, open or not.
    admin.doors.closed_messages().for_each(|message| raise("listener", true, message));
    if admin.exposes_tenants() {
        let message = "/metrics needs no token, so tenants with access to the admin port can read the names and \
                       counters of all tenants; to close it, set admin.token, restart, and give that token to Prometheus";
        raise("metrics", false, message.to_owned());
    }
    super::memory_alarm::of_node(admin).into_iter().for_each(|message| raise("memory", true, message));
    // In a cluster, its status covers the store and the nodes' health.
    if !admin.is_shared() {
        let (store, used) = (
            admin.control.store().health(),
            admin.control.store().log_use().values().map(|log| log.bytes).sum::<u64>(),
        );
        let disk = rustix::fs::statvfs(&config.data_dir).map_or(0.0, |disk| {
            1.0 - disk.f_bavail as f64 / (disk.f_blocks - disk.f_bfree + disk.f_bavail) as f64
        });
        if store.full || disk.max(used as f64 / (used as f64 + store.free_bytes as f64)) >= NEARLY_FULL {
            raise("disk", store.full, format!("the store has {} MiB of space left", store.free_bytes >> 20));
        }
        admin.health_problems().into_iter().for_each(|problem| raise("health", true, problem));
    }
    alarms
}

/// Lists what needs attention. A tenant's caller sees only the alarms of its limits.
#[utoipa::path(get, path = "/api/v1/alarms", tag = "node",
    params(TenantQuery),
    responses((status = 200, body = Page<Alarm>), (status = "4XX", body = Problem)))]
async fn alarms(
    caller: Caller,
    Params(query): Params<TenantQuery>,
    forwarded: Option<axum::Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let admin = &caller.admin;
    let only = query.resolve(&caller)?;
    let tenants = match only.clone() {
        _ if forwarded.is_some() => Vec::new(),
        Some(name) => vec![name],
        None => history::busiest(admin, CHECKED_TENANTS).await?,
    };
    let mut alarms = if caller.tenant.is_none() { node_alarms(admin) } else { Vec::new() };
    if let Some(tenant) = &caller.tenant
        && let Some(message) =
            admin.control.tenant(tenant).and_then(|id| super::memory_alarm::of_tenant(admin, id))
    {
        alarms.push(Alarm { kind: "memory", critical: true, subject: tenant.clone(), message });
    }
    for (target, status) in
        admin.connectors.list(|(tenant, _)| only.as_ref().is_none_or(|only| only == tenant))
    {
        let subject = format!("{}/{}", target.connector.tenant, target.connector.name);
        let stalled_since = status.alarming_stall(&target, admin.now());
        let error = status.last_error.map(|(error, _)| format!(": {error}")).unwrap_or_default();
        if let Some(since) = stalled_since {
            let seconds = admin.now().saturating_sub(since) / 1000;
            let message =
                format!("connector {subject} has delivered none of its backlog for {seconds} seconds{error}");
            alarms.push(Alarm { kind: "connector", critical: true, subject, message });
        } else if status.state == crate::connector::State::Retrying {
            let message = format!("connector {subject} cannot reach its target{error}");
            alarms.push(Alarm { kind: "connector", critical: false, subject, message });
        }
    }
    if forwarded.is_none()
        && let Ok(cluster) = super::cluster::cluster_view(&caller).await
    {
        let critical = cluster.streams.len() < 3 + usize::from(cluster.partitions)
            || cluster.streams.iter().any(|stream| stream.leader.is_none());
        alarms.extend(cluster.problems.into_iter().map(|message| Alarm {
            kind: "cluster",
            critical,
            subject: "cluster".to_owned(),
            message,
        }));
    }
    let limits = futures_util::future::join_all(Vec::from_iter(
        tenants.iter().map(|tenant| super::limits::of_all_edges(&caller, tenant)),
    ))
    .await;
    for (tenant, limits) in tenants.iter().zip(limits) {
        for limit in limits.unwrap_or_default() {
            if let (Some(name), Some(used @ 1..), Some(value)) =
                (limit["name"].as_str(), limit["used"].as_u64(), limit["value"].as_u64())
                && used as f64 >= NEARLY_FULL * value as f64
                && crate::config::share_limits::ShareLimit::named(name).is_none()
            {
                alarms.push(Alarm {
                    kind: "limit",
                    critical: used >= value && limit["observe"] == false,
                    subject: format!("{tenant}/{name}"),
                    message: format!("tenant {tenant} uses {used} of its {name} limit of {value}"),
                });
            }
        }
    }
    Ok(answer(200, &Page::whole(alarms)))
}
