//! Routes that find a device in any tenant, and tell what has happened to it, with or without a session.

mod evidence;
mod findings;

use self::evidence::{Evidence, Subject};
use super::sessions::{self, SessionView, describe_disconnect};
use super::subscribers::inspect;
use super::wire::{AdminHandle, Caller, Names, Params, json_response};
use super::{Routes, busiest, nodes};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::objects::drops::DropEntry;
use mast_admin::statistics::activity;
use mast_admin::statistics::drops;
use mast_base::model::problem::Problem;
use mast_core::activity::{contains, short_name};
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::declared::is_anchor;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use mast_net::auth::Attempt;
use mast_obs::activity::{Device, Event, Happening};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

const MAX_DROP_ENTRIES: usize = 20;

#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct DeviceEvent {
    /// Milliseconds since the epoch. For repeated refusals, the time of the last.
    pub at: u64,
    /// `connected`, `disconnected` or `refused`.
    pub event: String,
    /// The protocol and the kind of session, or the cause.
    pub detail: String,
    pub count: u32,
    pub user: Option<String>,
    pub address: Option<String>,
    /// In a cluster: the edge.
    pub node: Option<String>,
}

impl DeviceEvent {
    fn of(event: &Event, node: Option<&String>) -> DeviceEvent {
        let (name, detail, address) = match &event.what {
            Happening::Connected { address, version, is_resumed, .. } => {
                let session = if *is_resumed { "resumed" } else { "new" };
                ("connected", format!("MQTT {}, {session} session", version.name()), *address)
            }
            Happening::Disconnected(how) => ("disconnected", describe_disconnect(*how), None),
            Happening::Refused { address, reason, .. } => ("refused", reason.to_string(), *address),
        };
        DeviceEvent {
            at: event.at.0,
            event: name.to_owned(),
            detail,
            count: event.count,
            user: event.user().map(str::to_owned),
            address: address.map(|address| address.to_string()),
            node: node.cloned(),
        }
    }
}

/// A client's PUBLISH packets and MQTT bytes, over all its connections since it was first recorded.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ClientTraffic {
    /// From the client.
    messages_in: u64,
    messages_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    /// In both directions, in about the last minute.
    pub recent_messages: u64,
    pub recent_bytes: u64,
}

impl ClientTraffic {
    pub fn of(device: &Device, now: Wall) -> ClientTraffic {
        let (counts, (recent_messages, recent_bytes)) = (device.counts(), device.recent().at(now));
        let mast_core::activity::Counts { messages_in, messages_out, bytes_in, bytes_out } = counts;
        ClientTraffic { messages_in, messages_out, bytes_in, bytes_out, recent_messages, recent_bytes }
    }

    pub const fn add(&mut self, other: &ClientTraffic) {
        self.messages_in += other.messages_in;
        self.messages_out += other.messages_out;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.recent_messages += other.recent_messages;
        self.recent_bytes += other.recent_bytes;
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceView {
    pub client: String,
    /// Null if it has none, as after a clean session or a refusal.
    pub session: Option<SessionView>,
    /// Newest first; up to 20 from each node since its start.
    pub events: Vec<DeviceEvent>,
    pub traffic: ClientTraffic,
    /// The latest drops of messages from or to it.
    pub drops: Vec<DropEntry>,
    /// Why messages from or to it may not arrive. The most likely cause is first.
    #[serde(default)]
    #[schema(required)]
    pub findings: Vec<findings::Finding>,
    #[serde(flatten)]
    pub evidence: Evidence,
    /// The edges that did not respond.
    pub missing: Option<Vec<String>>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct DeviceQuery {
    /// Text in the client ID or user name. ASCII case is ignored.
    search: Option<String>,
    /// Absent: the caller's tenant, or all tenants for a global caller.
    tenant: Option<String>,
    #[param(minimum = 1, maximum = 250)]
    limit: Option<usize>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct FoundDevice {
    pub tenant: String,
    pub client: String,
    pub connected: bool,
    pub last_event: Option<DeviceEvent>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct FoundDevices {
    /// Ordered by client ID.
    pub items: Vec<FoundDevice>,
    pub limit: usize,
    /// Further devices match.
    pub more: bool,
    /// The edges that did not respond.
    pub missing: Option<Vec<String>>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(read_device).layer(from_fn_with_state(handle.clone(), merge_device)))
        .routes(routes!(find_devices).layer(from_fn_with_state(handle.clone(), merge_found)))
}

async fn merge_device(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, |all: &mut DeviceView, part| {
        if all.session.is_none() || part.session.as_ref().is_some_and(|session| session.connected) {
            (all.session, all.drops) = (part.session, part.drops);
        }
        all.events.extend(part.events);
        all.events.sort_by_key(|event| Reverse(event.at));
        all.traffic.add(&part.traffic);
        all.evidence.add_edge(part.evidence);
        all.findings = findings::of(all);
    })
    .await
}

async fn merge_found(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, add_found).await
}

pub(super) fn add_found(all: &mut FoundDevices, part: FoundDevices) {
    all.items.extend(part.items);
    all.items.sort_by_key(|item| {
        (item.client.clone(), item.tenant.clone(), Reverse(item.last_event.as_ref().map(|event| event.at)))
    });
    all.items.dedup_by(|later, first| {
        let is_same = (&later.client, &later.tenant) == (&first.client, &first.tenant);
        first.connected |= is_same && later.connected;
        is_same
    });
    all.more |= part.more || all.items.len() > all.limit;
    all.items.truncate(all.limit);
}

/// Shows a client ID's session, recent connects, disconnects and refusals, traffic and drops. It is empty for an ID of which
/// nothing is known.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/devices/{client}", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = DeviceView), (status = "4XX", body = Problem)))]
async fn read_device(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    super::ownership::check_session(&caller, &client)?;
    Ok(json_response(200, &local_view(&caller, tenant, client).await?))
}

/// A device as this node knows it.
pub(super) async fn local_view(
    caller: &Caller,
    tenant: String,
    client: String,
) -> Result<DeviceView, Problem> {
    let (admin, id, name) = (&caller.admin, caller.tenant(&tenant)?, short_name(&client).to_owned());
    let read = activity::read(admin, caller.requester(), move |tenants| {
        tenants.get(&id)?.devices().get(&*name).cloned()
    });
    let (device, node) = (read.await?.unwrap_or_default(), admin.control.node());
    let mut events =
        Vec::from_iter(device.events().iter().rev().map(|event| DeviceEvent::of(event, node.as_ref())));
    // A certificate is refused before its client ID is known.
    let common_name = format!("CN={client}");
    let is_own_certificate = |attempt: &Attempt| {
        let is_own = |subject: &str| {
            subject.split(", ").any(|part| part == common_name)
                || device.certificate().is_some_and(|own| *own.subject == *subject)
        };
        attempt.client_id.is_empty() && attempt.user.as_deref().is_some_and(is_own)
    };
    let mut refusals = admin.control.auth.refused.list(Some(&tenant));
    refusals.retain(|refused| is_own_certificate(&refused.attempt));
    if caller.tenant.is_none() {
        // Nothing tells which tenant these were meant for.
        let unassigned = admin.control.auth.refused.list(None).into_iter();
        refusals.extend(
            unassigned.filter(|refused| {
                refused.attempt.client_id == client || is_own_certificate(&refused.attempt)
            }),
        );
    }
    for refused in refusals {
        let event =
            Event { at: refused.last, count: refused.count as u32, what: refused.attempt.as_happening() };
        events.push(DeviceEvent::of(&event, node.as_ref()));
    }
    events.sort_by_key(|event| Reverse(event.at));
    let mut drops = drops::of(admin, &tenant, id).await?.entries;
    let subject =
        Subject { tenant: &tenant, tenant_id: id, client: &client, device: &device, events: &events };
    let evidence = Evidence::collect(caller, subject, &drops).await?;
    if let Some(ban) = evidence.ban.as_ref().filter(|ban| ban.is_revocation) {
        for event in events.iter_mut().take_while(|event| event.event != "connected") {
            event.detail += &format!("; the device is revoked ({})", ban.reason);
        }
    }
    drops.retain(|entry| entry.client == client && entry.role != "group");
    drops.sort_by_key(|entry| Reverse(entry.last));
    drops.truncate(MAX_DROP_ENTRIES);
    let session = match sessions::one(admin, id, &client).await {
        Err(problem) if problem.status == 404 => None,
        found => Some(found?),
    };
    let traffic = ClientTraffic::of(&device, Wall(admin.now()));
    let mut view =
        DeviceView { client, session, events, traffic, drops, findings: Vec::new(), evidence, missing: None };
    view.findings = findings::of(&view);
    Ok(view)
}

/// The first matches by client ID and tenant, each with whether it is connected and its last event.
type Matches = BTreeMap<(Box<str>, TenantId), (bool, Option<Event>)>;

/// The entry of a match, unless `limit` and one more precede it.
fn entry_of<'a>(
    matches: &'a mut Matches,
    limit: usize,
    client: &str,
    tenant: TenantId,
) -> Option<&'a mut (bool, Option<Event>)> {
    if is_anchor(client)
        || matches.len() > limit && matches.last_key_value().is_some_and(|((last, _), _)| client > &**last)
    {
        return None;
    }
    if matches.len() > limit + 1 {
        matches.pop_last();
    }
    Some(matches.entry((client.into(), tenant)).or_default())
}

/// Searches the sessions and the recently seen client IDs of one tenant or of all.
#[utoipa::path(get, path = "/api/v1/devices", tag = "sessions",
    params(DeviceQuery),
    responses((status = 200, body = FoundDevices), (status = "4XX", body = Problem)))]
async fn find_devices(caller: Caller, Params(query): Params<DeviceQuery>) -> Result<Response, Problem> {
    let limit = busiest::limit_of(query.limit, 50)?;
    let only = caller.selected_tenant(query.tenant)?.map(|name| caller.tenant(&name)).transpose()?;
    Ok(json_response(200, &find_local(&caller, only, query.search.unwrap_or_default(), limit).await?))
}

/// Searches this node.
pub(super) async fn find_local(
    caller: &Caller,
    only: Option<TenantId>,
    search: String,
    limit: usize,
) -> Result<FoundDevices, Problem> {
    let admin = &caller.admin;
    let mut matches = Matches::new();
    for shard in 0..admin.shard_rpc().shards() {
        let mut slot = Some(0);
        while let Some(from) = slot {
            let request = Inspection::Find { tenant: only, text: search.as_str().into(), from };
            let Some(Inspected::Found(found, next)) = inspect(admin, shard, request).await else {
                return Err(Problem::slow());
            };
            for (tenant, client, is_connected) in found {
                entry_of(&mut matches, limit, &client, tenant)
                    .into_iter()
                    .for_each(|entry| entry.0 = is_connected);
            }
            slot = next;
        }
    }
    let text = search.clone();
    let matches = activity::read(admin, caller.requester(), move |tenants| {
        for (tenant, tables) in tenants.iter().filter(|(tenant, _)| only.is_none_or(|only| only == **tenant))
        {
            for (client, device) in tables.devices() {
                if device
                    .events()
                    .iter()
                    .filter_map(Event::user)
                    .chain([&**client])
                    .any(|name| contains(name, &search))
                {
                    entry_of(&mut matches, limit, client, *tenant)
                        .into_iter()
                        .for_each(|entry| entry.1 = device.events().last().cloned());
                }
            }
        }
        matches
    });
    let mut matches = matches.await?;
    let default = || admin.control.tenant(admin.control.config().default_tenant.as_deref()?);
    if let Some(tenant) = only.or_else(default).filter(|_| caller.tenant.is_none()) {
        // Nothing tells which tenant these were meant for.
        for refused in admin.control.auth.refused.list(None) {
            let (client, what) = (&*refused.attempt.client_id, refused.attempt.as_happening());
            let event = Event { at: refused.last, count: refused.count as u32, what };
            let is_new = !client.is_empty() && matches.keys().all(|(known, _)| **known != *client);
            if is_new && event.user().into_iter().chain([client]).any(|name| contains(name, &text)) {
                entry_of(&mut matches, limit, client, tenant)
                    .into_iter()
                    .for_each(|entry| entry.1 = Some(event.clone()));
            }
        }
    }
    let (registry, node) = (admin.control.registry(), admin.control.node());
    let items = matches.iter().take(limit).filter_map(|((client, tenant), (connected, last))| {
        let last_event = last.as_ref().map(|event| DeviceEvent::of(event, node.as_ref()));
        Some(FoundDevice {
            tenant: registry.name(*tenant)?.to_owned(),
            client: client.to_string(),
            connected: *connected,
            last_event,
        })
    });
    Ok(FoundDevices { items: items.collect(), limit, more: matches.len() > limit, missing: None })
}
