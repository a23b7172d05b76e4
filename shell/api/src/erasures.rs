//! Routes that erase a device's data. See docs/erase.md.

use super::Routes;
use super::retained::PROTOCOL_LIMITS;
use super::session_requests::SessionRequests;
use super::wire::{Body, Caller, Names, Page, Params, Part, json_response, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::access::tokens;
use mast_admin::jobs::erasures;
use mast_base::model::declared::StreamObject;
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_core::erasure::{is_blank, is_covered};
use mast_core::identity::CONNECTOR_PREFIX;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use mast_core::topic::check_filter;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tokio::time::Instant;
use utoipa::ToSchema;

/// The most unfinished erasures of a tenant. It keeps as many finished ones.
const MAX_ERASURES: usize = 100;
const MAX_FILTER_BYTES: usize = 1024;
/// An origin shortens a longer client ID, which could then select another client's messages.
const MAX_CLIENT_BYTES: usize = 255;
const MAX_COUNTED_TOPICS: usize = 100_000;
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause in a cluster between ending the session and storing the erasure, which covers what is published meanwhile.
const CLUSTER_PAUSE: Duration = Duration::from_secs(1);

const NOT_REACHED: [&str; 5] = [
    "backups, recordings and log files",
    "messages that subscribers and connectors' targets have already received",
    "topic names in the store, until those messages would have been deleted anyway",
    "its client ID and topics in the audit log, this erasure, bans, drop statistics and refused logins",
    "its user, and the disk sectors of deleted files",
];
const NOT_REACHED_IN_CLUSTER: [&str; 2] = [
    "the copies that a core node keeps in nats/damaged after a repair",
    "the files of a core node that is down, until it has caught up",
];

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewErasure {
    /// Erases this client's session with its queue, and the messages that it has published.
    pub client: Option<String>,
    /// Erases the messages that match this filter, whoever has published them.
    pub filter: Option<String>,
    /// Required for a filter that consists only of wildcards.
    #[serde(default)]
    pub everything: bool,
    /// Only counts what would be erased.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ErasureCounts {
    pub retained: usize,
    pub history: u64,
    /// Counting stopped early, so there can be more.
    pub incomplete: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct ErasureResult {
    /// Null in a dry run.
    pub erasure: Option<ErasureObject>,
    /// Whether the client had a session.
    pub session: bool,
    /// Only in a dry run. Copies in queues and dead letters are erased too, but not counted.
    pub found: Option<ErasureCounts>,
    /// The time in which a healthy broker removes the data from its files.
    pub leaves_disk_in_seconds: u64,
    pub not_reached: Vec<String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_erasures, erase))
}

pub(super) fn check_is_device(client: &str) -> Result<(), Problem> {
    if client.starts_with(CONNECTOR_PREFIX) {
        return Err(Problem::invalid(
            "this client ID belongs to the broker",
            "delete the connector or group instead",
        )
        .at("client"));
    }
    Ok(())
}

fn check(new: &NewErasure) -> Result<(), Problem> {
    for (field, text, max) in
        [("client", &new.client, MAX_CLIENT_BYTES), ("filter", &new.filter, MAX_FILTER_BYTES)]
    {
        if text.as_ref().is_some_and(|text| text.is_empty() || text.len() > max) {
            return Err(Problem::invalid(
                format!("{field} must have 1 to {max} bytes"),
                "correct or omit it",
            )
            .at(field));
        }
    }
    new.client.as_deref().map_or(Ok(()), check_is_device)?;
    let (what, hint) = match new.filter.as_deref() {
        None if new.client.is_none() => ("there is nothing to erase", "name a client, a filter or both"),
        Some(filter) if check_filter(filter, &PROTOCOL_LIMITS).is_err() => {
            ("filter is not a valid topic filter", "use an MQTT topic filter, as in SUBSCRIBE")
        }
        Some(filter) if ["$SYS", "$share/", "$since/"].iter().any(|prefix| filter.starts_with(prefix)) => {
            ("filter does not name published topics", "use the topics of the device")
        }
        Some(filter) if !new.everything && filter.split('/').all(|level| matches!(level, "+" | "#")) => (
            "filter has only wildcards, so it matches the messages of all devices",
            "if you mean that, set everything (--everything)",
        ),
        Some(_) | None => return Ok(()),
    };
    Err(Problem::invalid(what, hint).at("filter"))
}

/// It blocks.
fn count(admin: &Admin, tenant: TenantId, object: &ErasureObject) -> io::Result<ErasureCounts> {
    let erasures = &[object.erasure()];
    let retained = erasures::retained_topics(admin, tenant, erasures, MAX_COUNTED_TOPICS)?.len();
    let mut counts = ErasureCounts { retained, history: 0, incomplete: retained == MAX_COUNTED_TOPICS };
    let streams = Vec::from_iter(
        admin.state().of_tenant::<StreamObject>(&object.tenant).map(|stored| stored.value.filter.clone()),
    );
    if streams.is_empty() {
        return Ok(counts);
    }
    let store = admin.control.store();
    let (_, head) = store.export().sessions(tenant)?;
    let started = Instant::now();
    let read = streams.iter().try_for_each(|filter| {
        let damaged = store.export().history(tenant, filter, Wall(0), &head, &mut |message| {
            let props = message.stored_props();
            counts.history += u64::from(!is_blank(props) && is_covered(erasures, message.topic(), props));
            if started.elapsed() < COUNT_TIMEOUT { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
        });
        damaged.map(drop)
    });
    counts.incomplete |= read.is_err();
    Ok(counts)
}

/// Covers the round in progress and the next one, at 16 MiB per second. A cluster also rewrites its buckets in
/// both, with a cooldown of the same length between them.
fn removal_seconds(admin: &Admin) -> u64 {
    let stored_bytes: u64 = admin.control.store().log_use().values().map(|usage| usage.bytes).sum();
    let rest =
        if admin.is_shared() { admin.control.config().cluster.trim_interval.as_secs() + 300 } else { 60 };
    2 * (rest + (stored_bytes >> 24)) + 3 * erasures::rewrite_seconds(admin)
}

fn check_room(admin: &Admin, tenant: &str) -> Result<(), Problem> {
    if erasures::active_in(&admin.state(), tenant).len() >= MAX_ERASURES {
        let message = format!("{MAX_ERASURES} erasures of this tenant are in progress");
        return Err(Problem::new(429, "throttled", message, "wait until they have finished"));
    }
    Ok(())
}

/// It is also at least the time, because a restored backup can have the messages that followed an erasure without its record.
fn next_number(admin: &Admin, tenant: &str) -> u64 {
    let latest =
        admin.state().of_tenant::<ErasureObject>(tenant).filter_map(|stored| stored.value.number).max();
    admin.now().max(latest.unwrap_or(0) + 1)
}

async fn store(caller: Caller, object: ErasureObject) -> Result<ErasureObject, Problem> {
    if caller.admin.is_shared() {
        tokio::time::sleep(CLUSTER_PAUSE).await;
    }
    let stored = caller.requester().change(|admin| async move {
        caller.tenant(&object.tenant)?;
        check_room(&admin, &object.tenant)?;
        let number = Some(next_number(&admin, &object.tenant));
        let object = ErasureObject { number, requested: admin.now(), ..object };
        let mut batch = admin.batch(&caller.who);
        {
            let state = admin.state();
            batch.put(&state, object.clone())?;
            let all = state.of_tenant::<ErasureObject>(&object.tenant).map(|stored| &stored.value);
            let mut finished = Vec::from_iter(all.filter(|other| other.finished.is_some()));
            finished.sort_by_key(|other| (other.number, other.finished));
            finished.into_iter().rev().skip(MAX_ERASURES).for_each(|old| batch.delete(old));
        }
        admin.commit(batch).await.map(|_| object)
    });
    stored.await
}

/// Erases a device's session and stored messages. They are unreadable when the request returns, and leave the disk later.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/erasures", tag = "sessions", request_body = NewErasure,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = ErasureResult), (status = "4XX", body = Problem)))]
async fn erase(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(new): Body<NewErasure>,
) -> Result<Response, Problem> {
    let tenant_id = caller.tenant(&tenant)?;
    let admin = caller.admin.clone();
    check(&new)?;
    check_room(&admin, &tenant)?;
    // The session ends first, so that the erasure covers its will, presence and disconnect event.
    let sessions = SessionRequests { caller: &caller, tenant: &tenant, tenant_id };
    let session = match &new.client {
        Some(client) if new.dry_run => sessions.find_after_move(client).await?.is_some(),
        Some(client) => sessions.end(client).await?,
        None => false,
    };
    let mut not_reached = Vec::from(NOT_REACHED);
    if admin.is_shared() {
        not_reached.extend(NOT_REACHED_IN_CLUSTER);
    }
    if new.filter.is_none() {
        not_reached.push(
            "retained messages and history that other clients have published for it; add a filter for those",
        );
    }
    if new.client.is_none() {
        not_reached.push("sessions, wills and presence; add a client for those");
    }
    let leaves_disk_in_seconds = removal_seconds(&admin);
    let not_reached = not_reached.into_iter().map(str::to_owned).collect();
    let mut result =
        ErasureResult { erasure: None, session, found: None, leaves_disk_in_seconds, not_reached };
    let id = tokens::generate_id().map_err(|_| Problem::no_random())?;
    let object = ErasureObject {
        tenant,
        id,
        client: new.client,
        filter: new.filter,
        requested: u64::MAX,
        number: None,
        clock_ahead: Vec::new(),
        finished: None,
    };
    if new.dry_run {
        let charge = caller.requester().admit_large_request()?;
        let counted = task::spawn_blocking(move || (count(&admin, tenant_id, &object), charge));
        result.found =
            Some(counted.await.map_err(|_| Problem::slow())?.0.map_err(|_| super::queue::unreadable_log())?);
    } else {
        result.erasure = Some(store(caller, object).await?);
    }
    Ok(json_response(200, &result))
}

/// Lists a tenant's erasures in progress and its latest finished ones, oldest first.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/erasures", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<ErasureObject>), (status = "4XX", body = Problem)))]
async fn list_erasures(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let state = caller.admin.state();
    let all = state.of_tenant::<ErasureObject>(&tenant).map(|stored| &stored.value);
    let all = std::collections::BTreeMap::from_iter(
        all.map(|object| (format!("{:020}.{}", object.requested, object.id), object.clone())),
    );
    Ok(json_response(200, &page_of(all.into_iter(), &part)?))
}
