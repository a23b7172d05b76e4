//! Finds what needs attention now.

use super::limits::LimitView;
use super::wire::Caller;
use mast_admin::Admin;
use mast_admin::jobs::alarm_events::operator_tenant;
use mast_admin::jobs::unloaded_tenants;
use mast_admin::objects::alarms::Alarm;
use mast_config::connector::Connector;
use mast_config::connector::shared::unmarked_name;
use mast_core::connector::dispatch::RejectionCause;
use mast_core::identity::ALARM_TOPIC;
use mast_core::tenant::limits::Row;
use mast_core::time::Wall;
use mast_runtime::store_handle::StoreHandle;
use mast_store::release::Holder;

/// A limit or the disk raises an alarm at this fraction of its capacity.
const NEARLY_FULL: f64 = 0.9;
const LOOKUP_FAILED: &str =
    "the latest lookup in the login database failed, so its users may be unable to log in";

pub(super) fn of_tenant(
    kind: &str,
    critical: bool,
    (tenant, subject): (&str, String),
    message: String,
) -> Alarm {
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

pub(super) fn node_alarms(admin: &Admin) -> Vec<Alarm> {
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
        let validity = tls.validity(Wall(admin.now()));
        if let Some(end) = validity.and_then(|validity| validity.overdue_renewal(now_secs)) {
            raise("certificate", end.is_expired, format!("the certificate of listener {listener} {end}"));
        }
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
    if let Some(message) = admin.control.missing_tenants_warning() {
        raise("missing_tenant", false, message);
    }
    if let Some(message) = admin.plan_failure() {
        raise("plan", true, message);
    }
    if let Some(cause) = admin.services.group_failure() {
        raise("service", true, format!("{cause}; a new tenant stays closed until that succeeds"));
    }
    for message in mast_admin::resources::services::warnings(admin) {
        raise("service", false, message);
    }
    if let Some(cause) = admin.control.auth.database().and_then(|database| database.failure()) {
        raise("login_database", true, format!("{LOOKUP_FAILED}: {cause}"));
    }
    if let Some(cause) = admin.erasures.failure() {
        raise("erasure", true, format!("erased data is still on the disk: {cause}"));
    }
    if let Some((critical, message)) = admin.backups.alarm(config.backup.interval, admin.now()) {
        raise("backup", critical, message);
    }
    if let Some(tenant) = config.alarms.tenant.as_ref().filter(|name| admin.control.tenant(name).is_none()) {
        raise(
            "connector",
            false,
            format!("the tenant {tenant} of alarms.tenant does not exist, so the node's alarms are not sent"),
        );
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
    // A shared connector has one alarm for all its tenants.
    let connectors = admin.connectors.list(|connector| {
        only.is_none_or(|only| only == connector.tenant) && unmarked_name(&connector.name).is_none()
    });
    let alarms = connectors.into_iter().filter_map(|(target, status)| {
        let subject = format!("{}/{}", target.tenant, target.connector.name);
        let stalled_since = status.alarming_stall(&target, admin.now());
        let is_rejecting = status.is_rejecting();
        let cause = match status.rejection_cause() {
            Some(RejectionCause::Target) => "its target rejects the messages",
            Some(RejectionCause::Expression) => "one of its expressions fails",
            Some(RejectionCause::Unsendable) => "it cannot send the messages",
            None => "its messages are dropped",
        };
        let error = status.last_error.map(|(error, _)| format!(": {error}")).unwrap_or_default();
        let message = match stalled_since.map(|since| admin.now().saturating_sub(since) / 1000) {
            Some(seconds) => {
                format!("connector {subject} has delivered none of its backlog for {seconds} seconds{error}")
            }
            None if status.state == mast_connector::State::Retrying => {
                format!("connector {subject} cannot reach its target{error}")
            }
            None if is_rejecting => format!("connector {subject} delivers nothing, because {cause}{error}"),
            None if has_lost_node_alarms(admin, &target.connector) => {
                format!("connector {subject} does not receive the node's alarms, because there are several tenants; set alarms.tenant")
            }
            None => return None,
        };
        Some(of_tenant("connector", stalled_since.is_some(), (&target.tenant, subject), message))
    });
    alarms.collect()
}

fn storage_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let mut refused = admin.control.store().share_refusals().current();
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

fn login_database_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let mut failures = admin.control.auth.identities().database_failures();
    failures.retain(|(tenant, _)| only.is_none_or(|only| only == tenant));
    let alarms = failures.into_iter().map(|(tenant, cause)| {
        of_tenant("login_database", true, (&tenant, tenant.clone()), format!("{LOOKUP_FAILED}: {cause}"))
    });
    alarms.collect()
}

fn host_certificate_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    let mut certificates = admin.control.auth.identities().host_certificates();
    certificates.retain(|(tenant, _)| only.is_none_or(|only| only == tenant));
    let alarms = certificates.into_iter().filter_map(|(tenant, validity)| {
        let end = validity.overdue_renewal(admin.now() / 1000)?;
        let message = format!("the certificate of the tenant's host name {end}");
        Some(of_tenant("certificate", end.is_expired, (&tenant, tenant.clone()), message))
    });
    alarms.collect()
}

/// The alarms of one tenant or of all, except for those of their limits.
pub(super) fn tenant_alarms(admin: &Admin, only: Option<&str>) -> Vec<Alarm> {
    [
        connector_alarms(admin, only),
        storage_alarms(admin, only),
        authorization_alarms(admin, only),
        login_database_alarms(admin, only),
        host_certificate_alarms(admin, only),
    ]
    .concat()
}

/// None unless the caller is global and the broker is a cluster.
pub(super) async fn cluster_alarms(caller: &Caller) -> Vec<Alarm> {
    super::cluster::alarms(caller).await.unwrap_or_default()
}

pub(super) async fn limit_alarms(caller: &Caller, mut tenants: Vec<String>) -> Vec<Alarm> {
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
                && !Row::named(&name).is_some_and(Row::is_share)
            {
                let message = format!("tenant {tenant} uses {used} of its {name} limit of {value}");
                let critical = used >= value && !observe;
                alarms.push(of_tenant("limit", critical, (tenant, format!("{tenant}/{name}")), message));
            }
        }
    }
    alarms
}
