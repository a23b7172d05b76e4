//! Finds mistakes in a connector's settings before they cost messages.

use super::Routes;
use super::connector_preview::{SAMPLE_ID, SampleTenant};
use super::message_access::MessageAccess;
use super::nodes;
use super::ownership::check_connector;
use super::wire::{Caller, Names, Params, escape, json_response};
use crate::routing::routes;
use axum::http::Method;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::jobs::alarm_events;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::resources::connectors::dead_letters::collector_id;
use mast_admin::resources::connectors::{client_id, identity_prefix};
use mast_base::model::problem::Problem;
use mast_config::connector::{Address, Connector, ConnectorType};
use mast_connector::{State, Target, chat, preview, side_queue};
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::{Place, Props, Publish};
use mast_core::connector::DeadLetter;
use mast_core::identity::{ALARM_TOPIC, ConnectorOwner};
use mast_core::message::{Message, QoS};
use mast_core::origin::Origin;
use mast_core::time::Wall;
use mast_expression::Input;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Sample {
    /// The topic of a message to try. Default: the oldest message of the backlog, if this node runs the connector.
    topic: Option<String>,
    /// Its payload.
    payload: Option<String>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SharedSample {
    /// The tenant from which the message comes. Default: the name `sample`.
    tenant: Option<String>,
    /// The topic of a message to try. Default: the oldest message of that tenant's backlog, if this node delivers it.
    topic: Option<String>,
    /// Its payload.
    payload: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ConnectorTest {
    /// Every address accepted a connection.
    ok: bool,
    /// The test included a real message, as it does for a chat and for a webhook that takes alarms.
    sent_message: bool,
    addresses: Vec<AddressTest>,
}

#[derive(Serialize, ToSchema)]
struct AddressTest {
    address: String,
    error: Option<String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(test_connector)).routes(routes!(test_shared_connector))
}

/// Whether both connectors can send one message to the same server.
fn overlap(a: &Connector, b: &Connector) -> bool {
    let overlaps = |own| b.routes.local_filters().any(|other| mast_core::topic::overlap(own, other));
    a.kind == b.kind
        && a.addresses.iter().any(|address| b.addresses.contains(address))
        && a.routes.local_filters().any(overlaps)
}

/// The settings of a valid local connector.
pub(super) fn local_connector(object: &ConnectorObject) -> Option<Connector> {
    let connector = mast_config::given::connector(&object.tenant, &object.name, object.settings.expose());
    connector.ok().filter(|connector| connector.kind == ConnectorType::Local)
}

/// Refuses a local connector that would close a cycle with those that exist.
pub(super) fn check_local(admin: &Admin, object: &ConnectorObject) -> Result<(), Problem> {
    let Some(connector) = local_connector(object) else { return Ok(()) };
    let others = admin.connectors.list(|other| other.tenant == connector.tenant);
    connector
        .check_cycles(others.iter().map(|(target, _)| &*target.connector))
        .map_err(|what| Problem::invalid(what, "narrow topics or to").at("to"))
}

/// Keeps a tenant from taking another connector's session at a shared target. The result does not depend on which connectors
/// exist, so it reveals none. A connector may keep the identity that it had `before` at the same addresses.
pub(super) fn check_remote_identity(
    caller: &Caller,
    before: Option<&Target>,
    target: &Target,
) -> Result<(), Problem> {
    let Connector { name, keys, addresses, .. } = &*target.connector;
    let is_unchanged = before.is_some_and(|before| {
        let former = &before.connector;
        former.addresses == *addresses
            && former.keys.client_id == keys.client_id
            && former.keys.stream == keys.stream
    });
    if caller.tenant.is_none() || is_unchanged {
        return Ok(());
    }
    let prefix = identity_prefix(&caller.admin.control);
    if keys.client_id.as_ref().is_some_and(|id| id.starts_with(&prefix) && *id != target.identity) {
        let message = format!("client IDs that start with \"{prefix}\" are assigned by the broker");
        return Err(Problem::invalid(message, "remove client_id, or choose another one").at("client_id"));
    }
    // A consumer's name has `_` in place of the dots between the node, the tenant and the connector.
    if keys.stream.is_some() && name.contains('_') {
        let message = "a connector that reads a stream cannot have _ in its name, because another tenant's consumer could have the same name";
        return Err(Problem::invalid(message, "use - instead").at("name"));
    }
    Ok(())
}

/// Whether any edge holds a persistent session with this client ID.
async fn has_persistent_session(caller: &Caller, tenant_name: &str, client: &str) -> Result<bool, Problem> {
    let tenant = caller.tenant(tenant_name)?;
    let ask = AdminRequest::Session { tenant, client: client.into() };
    let (own, _) = caller.admin.request_for_client(tenant, client, ask).await.map_err(|_| Problem::slow())?;
    if let AdminResponse::Session(info) = own {
        return Ok(info.persistent);
    }
    let uri = format!("/api/v1/tenants/{}/sessions/{}", escape(tenant_name), escape(client));
    match nodes::request_owner(caller, Method::GET, uri).await {
        None => Ok(false),
        Some(reply) if reply.status == 200 => Ok(reply.body["persistent"] == true),
        Some(_) => Err(Problem::slow()),
    }
}

/// Refuses a tenant's new connector if it would resume the sessions of a removed one, and so receive their messages.
pub(super) async fn check_leftover_sessions(
    caller: &Caller,
    object: &ConnectorObject,
) -> Result<(), Problem> {
    let tenant = object.tenant.as_str();
    let name = object.name.as_str();
    let is_stored = || caller.admin.state().get::<ConnectorObject>(&[tenant, name]).is_some();
    if object.owner() != ConnectorOwner::Tenant || is_stored() {
        return Ok(());
    }
    for client in [client_id(name), side_queue::client_id(name), collector_id(name)] {
        // A concurrent request may have created the connector.
        if has_persistent_session(caller, tenant, &client).await? && !is_stored() {
            let message = format!("a removed connector of this name has left the session {client}");
            let hint = "choose another name, or ask the operator to delete that session";
            return Err(Problem::new(409, "backlog_left", message, hint).at("name"));
        }
    }
    Ok(())
}

/// Warns if the target may take a connector's messages for repetitions of another's.
pub(super) fn collision_warning(caller: &Caller, tenant: &str, name: &str) -> Option<String> {
    let mut all = caller.admin.connectors.list(|connector| connector.tenant == tenant);
    // The warning would confirm a guess of a locked connector's address.
    all.retain(|(target, _)| check_connector(caller, tenant, &target.connector.name).is_ok());
    let connectors = || all.iter().map(|(target, _)| &*target.connector);
    let own = connectors().find(|connector| connector.name == name)?;
    let (other, advice) = connectors().filter(|other| other.name != name).find_map(|other| {
        let advice = (own.kind.definition().id_collision)(own, other)?;
        overlap(own, other).then_some((&other.name, advice))
    })?;
    Some(format!(
        "the connector {other} sends the same message IDs to this target, which keeps one copy of each; {advice}"
    ))
}

/// Warns if alarms would not reach the people who expect them.
pub(super) fn alarm_warnings(caller: &Caller, tenant: &str, name: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some((target, _)) = caller.admin.connectors.list(|connector| connector.is(tenant, name)).pop() else {
        return warnings;
    };
    let connector = &target.connector;
    if connector.routes.local_filters().any(|filter| filter == "-alarms") {
        warnings.push("a shell has probably removed $SYS from the topic -alarms; write 'topics=$SYS-alarms' in single quotes".to_owned());
    }
    if connector.routes.to_remote(ALARM_TOPIC).is_none() {
        return warnings;
    }
    if caller.tenant.is_none() && alarm_events::operator_tenant(&caller.admin).as_deref() != Some(tenant) {
        warnings.push(format!(
            "it receives only the alarms of the tenant {tenant}; for those of backups, disks, certificates and other tenants, set alarms.tenant = \"{tenant}\" and reload"
        ));
    }
    if let Some(format) = connector.addresses.iter().find_map(chat::format_of)
        && format != connector.keys.format
    {
        warnings.push(format!("a chat at this address needs format={}", format.as_str()));
    }
    warnings
}

/// The oldest message of a connector's backlog that the caller may read.
async fn oldest_message(caller: &Caller, tenant: &str, name: &str) -> Result<Option<Arc<Message>>, Problem> {
    let tenant = caller.tenant(tenant)?;
    for client in [side_queue::client_id(name), client_id(name)] {
        let ask = AdminRequest::Inspect(Inspection::Queue { tenant, client: client.as_str().into() });
        if let Ok((AdminResponse::Inspected(Inspected::Queue(messages)), _)) =
            caller.admin.request_for_client(tenant, &client, ask).await
            && let Ok(access) = MessageAccess::of(caller, tenant)
            && let Some((message, _)) = messages.iter().find(|(message, _)| access.may_read(message))
        {
            return Ok(Some(Arc::clone(message)));
        }
    }
    Ok(None)
}

fn input<'a>(tenant: &'a str, topic: &'a str, payload: &'a [u8], origin: Option<Origin<'a>>) -> Input<'a> {
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic,
        packet_id: 1,
        props: Props::EMPTY,
        payload,
    };
    Input { id: SAMPLE_ID, tenant, publish, origin }
}

fn stored_input<'a>(tenant: &'a str, message: &'a Message) -> Input<'a> {
    let mut input = match DeadLetter::of(message) {
        Some(wrapped) => input(tenant, wrapped.topic, message.payload(), wrapped.origin),
        None => input(tenant, message.topic(), message.payload(), message.origin()),
    };
    input.publish.props = Props::parse(message.props(), Place::Publish).unwrap_or(Props::EMPTY);
    input
}

/// Connects to each of a connector's addresses and logs in. A webhook that takes alarms gets a test message, and a chat the sample;
/// for another webhook it checks only TCP and TLS. For PostgreSQL it checks
/// the table, and inserts a message in a transaction that it rolls back. A connected bridge is reported as working, because a
/// second login would take its session over.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/test", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector"), Sample),
    responses((status = 200, body = ConnectorTest), (status = "4XX", body = Problem)))]
async fn test_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(sample): Params<Sample>,
) -> Result<Response, Problem> {
    let (state, error) = super::connectors::state_of(&caller, &tenant, &name).await?;
    check_connector(&caller, &tenant, &name)?;
    let found = caller.admin.connectors.list(|connector| connector.is(&tenant, &name)).pop();
    let (target, _) = found.ok_or_else(|| Problem::missing("connector on this edge"))?;
    let is_logged_in = target.connector.kind.definition().is_bridge && state == State::Connected;
    // A login does not show whether a broker takes messages, but the running connector does.
    let is_broker = matches!(target.connector.kind, ConnectorType::Mqtt | ConnectorType::Nats);
    let authority = target.connector.addresses.first().map(Address::authority).unwrap_or_default();
    let mut result = test(&caller, target, sample, is_logged_in).await?;
    if let Some(error) = error
        && is_broker
        && result.ok
    {
        let error = format!("the login works, but the connector has not recovered from: {error}");
        result.ok = false;
        result.addresses.push(AddressTest { address: authority, error: Some(error) });
    }
    Ok(json_response(200, &result))
}

/// Tests a shared connector's target from this node, in the same way as that of a tenant's connector.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/test", tag = "connectors",
    params(("name" = String, Path, description = "The shared connector, without @"), SharedSample),
    responses((status = 200, body = ConnectorTest), (status = "4XX", body = Problem)))]
async fn test_shared_connector(
    caller: Caller,
    Names(name): Names<String>,
    Params(query): Params<SharedSample>,
) -> Result<Response, Problem> {
    let definition = super::connectors::shared::definition(&caller, &name)?;
    let SharedSample { tenant, topic, payload } = query;
    let tenant = SampleTenant { tenant }.resolve(&caller)?;
    let target = Arc::new(definition.pool().target_of(&tenant, 0, false));
    Ok(json_response(200, &test(&caller, target, Sample { topic, payload }, false).await?))
}

/// With `is_logged_in`, it does not contact the target.
async fn test(
    caller: &Caller,
    target: Arc<Target>,
    sample: Sample,
    is_logged_in: bool,
) -> Result<ConnectorTest, Problem> {
    let tenant = target.tenant.clone();
    let name = target.connector.name.clone();
    if sample.topic.as_ref().is_some_and(|topic| target.connector.routes.to_remote(topic).is_none()) {
        return Err(Problem::invalid(
            "no outbound route matches this topic",
            "choose one that topics covers",
        )
        .at("topic"));
    }
    let is_database = target.connector.kind.has_key("columns");
    // The tenant of a shared connector's sample need not exist.
    let stored = if is_database && sample.topic.is_none() && caller.tenant(&tenant).is_ok() {
        oldest_message(caller, &tenant, &name).await?
    } else {
        None
    };
    let origin = Origin::new(Wall(caller.admin.now()), "sample", None);
    let test_event = alarm_events::test_payload(&caller.admin, &tenant, &name);
    let message = match &sample.topic {
        Some(topic) => {
            Some(input(&tenant, topic, sample.payload.as_deref().unwrap_or("{}").as_bytes(), Some(origin)))
        }
        None if target.sends_test_message() => {
            Some(input(&tenant, ALARM_TOPIC, test_event.as_bytes(), Some(origin)))
        }
        None => stored.as_ref().map(|message| stored_input(&tenant, message)),
    };
    let sent_message = target.sends_test_message()
        && message.as_ref().is_some_and(|input| preview(&target.connector, input).is_ok());
    let outcomes = if is_logged_in {
        Vec::new()
    } else {
        let account = caller.admin.connectors.account(&caller.admin, &tenant, Arc::default());
        target.test(account, message.as_ref()).await
    };
    let addresses = outcomes.into_iter().map(|(address, outcome)| AddressTest {
        address,
        error: outcome.err().map(|failure| failure.to_string()),
    });
    let addresses = Vec::from_iter(addresses);
    let ok = addresses.iter().all(|address| address.error.is_none());
    Ok(ConnectorTest { ok, sent_message, addresses })
}
