//! The routes that show what a connector would send for a sample message.

use super::Routes;
use super::connectors::{changed, invalid_settings, shared};
use super::wire::{Body, Caller, Names, Params, json_response};
use crate::routing::routes;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::shared_connectors::SharedConnectorObject;
use mast_base::model::problem::Problem;
use mast_config::connector::Connector;
use mast_config::connector::shared::{marked_name, unmarked_name};
use mast_config::given::{self, Settings};
use mast_core::codec::{Property, PropsBuf, Publish};
use mast_core::connector::dispatch::Outcome;
use mast_core::message::QoS;
use mast_core::origin::Origin;
use mast_core::time::Wall;
use mast_core::topic;
use mast_expression::Input;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

pub(super) const SAMPLE_ID: &str = "00000000000000000000000000000001";
/// The tenant of a shared connector's sample, unless the request names one.
const SAMPLE_TENANT: &str = "sample";

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SampleTenant {
    /// The tenant from which the sample comes. Default: the name `sample`.
    pub tenant: Option<String>,
}

impl SampleTenant {
    pub fn resolve(self, caller: &Caller) -> Result<String, Problem> {
        Ok(caller.selected_tenant(self.tenant)?.unwrap_or_else(|| SAMPLE_TENANT.to_owned()))
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ConnectorSample {
    topic: String,
    /// The payload as text.
    payload: Option<String>,
    /// A payload that is not text.
    payload_base64: Option<String>,
    /// Default: `sample`.
    client_id: Option<String>,
    username: Option<String>,
    #[serde(default)]
    user_properties: BTreeMap<String, String>,
    /// Changes to try without storing them, as for PATCH. For a connector that does not exist yet, all its settings.
    #[serde(default)]
    settings: BTreeMap<String, Value>,
}

#[derive(Default, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum PreviewOutcome {
    #[default]
    Sent,
    /// `where` is false.
    Filtered,
    /// No outbound route matches the topic.
    NoRoute,
    /// It would become a dead letter.
    Rejected,
}

#[derive(Default, Serialize, ToSchema)]
struct ConnectorPreview {
    outcome: PreviewOutcome,
    /// The dead letter's reason.
    error: Option<String>,
    /// The topic at the target.
    topic: Option<String>,
    /// What the target would get; for PostgreSQL, the row as JSON. Bytes that are not UTF-8 are replaced.
    body: Option<String>,
    /// PostgreSQL: a table that fits the row.
    ddl: Option<String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(preview_connector)).routes(routes!(preview_shared_connector))
}

/// `name` has no mark.
fn shared_connector(caller: &Caller, name: &str, change: Settings) -> Result<Connector, Problem> {
    if change.is_empty() {
        return Ok(Connector::clone(&shared::definition(caller, name)?.pool().target().connector));
    }
    let stored = caller
        .admin
        .state()
        .get::<SharedConnectorObject>(&[name])
        .map(|stored| stored.value.settings().expose().clone());
    let mut settings = changed(&stored.unwrap_or_default(), change, true)?;
    // The selector does not affect a preview, so a draft needs none.
    settings.insert("tenants".to_owned(), Value::from("*"));
    let parsed =
        given::shared_connector(name, &settings).map_err(|errors| invalid_settings(&errors, None, name))?;
    let mut connector = parsed.connector;
    connector.unify_numbers();
    Ok(connector)
}

fn connector(caller: &Caller, tenant: &str, name: &str, change: Settings) -> Result<Connector, Problem> {
    if let Some(name) = unmarked_name(name) {
        return shared_connector(caller, name, change);
    }
    if change.is_empty() {
        let found = caller.admin.connectors.list(|connector| connector.is(tenant, name)).pop();
        return found
            .map(|(target, _)| Connector::clone(&target.connector))
            .ok_or_else(|| Problem::missing("connector"));
    }
    let stored = caller
        .admin
        .state()
        .get::<ConnectorObject>(&[tenant, name])
        .map(|stored| stored.value.settings.expose().clone());
    let settings = changed(&stored.unwrap_or_default(), change, true)?;
    let mut connector = given::connector(tenant, name, &settings)
        .map_err(|errors| invalid_settings(&errors, Some(tenant), name))?;
    connector.unify_numbers();
    Ok(connector)
}

/// Shows what a connector would send for a sample message, or why it would not send it. It does not contact the target,
/// so it does not check a value against its column's type.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/preview", tag = "connectors", request_body = ConnectorSample,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorPreview), (status = "4XX", body = Problem)))]
async fn preview_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Body(sample): Body<ConnectorSample>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    super::ownership::check_connector(&caller, &tenant, &name)?;
    caller.requester().compute(move || preview(&caller, &tenant, &name, sample)).await
}

/// Shows what a shared connector would send for a sample message of one tenant, or why it would not send it.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/preview", tag = "connectors", request_body = ConnectorSample,
    params(("name" = String, Path, description = "The shared connector, without @"), SampleTenant),
    responses((status = 200, body = ConnectorPreview), (status = "4XX", body = Problem)))]
async fn preview_shared_connector(
    caller: Caller,
    Names(name): Names<String>,
    Params(query): Params<SampleTenant>,
    Body(sample): Body<ConnectorSample>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    let tenant = query.resolve(&caller)?;
    caller.requester().compute(move || preview(&caller, &tenant, &marked_name(&name), sample)).await
}

fn preview(caller: &Caller, tenant: &str, name: &str, sample: ConnectorSample) -> Result<Response, Problem> {
    let connector = connector(caller, tenant, name, sample.settings)?;
    topic::check_name(&sample.topic, &topic::Limits::default()).map_err(|error| {
        Problem::invalid(error.why(), "use an MQTT topic name, as in PUBLISH").at("topic")
    })?;
    let payload = match (sample.payload, sample.payload_base64) {
        (text, None) => Some(text.unwrap_or_default().into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).ok(),
        (Some(_), Some(_)) => None,
    };
    let payload = payload.ok_or_else(|| {
        Problem::invalid("the payload is invalid", "send either text or Base64").at("payload_base64")
    })?;
    let mut props = PropsBuf::new();
    let mut properties =
        sample.user_properties.iter().map(|(name, value)| Property::UserProperty(name, value));
    properties.try_for_each(|property| props.push(&property)).map_err(|_| {
        Problem::invalid("a User Property is not valid MQTT text", "use at most 65535 bytes without NUL")
            .at("user_properties")
    })?;
    let (qos, props, topic) = (QoS::AtLeastOnce, props.as_props(), &*sample.topic);
    let publish = Publish { dup: false, qos, retain: false, topic, packet_id: 1, props, payload: &payload };
    let client_id = sample.client_id.as_deref().unwrap_or("sample");
    let origin = Some(Origin::new(Wall(caller.admin.now()), client_id, sample.username.as_deref()));
    let without_body = |outcome, error| ConnectorPreview { outcome, error, ..ConnectorPreview::default() };
    let preview = match mast_connector::preview(&connector, &Input { id: SAMPLE_ID, tenant, publish, origin })
    {
        Ok(preview) => ConnectorPreview {
            topic: Some(preview.topic),
            body: Some(String::from_utf8_lossy(&preview.body).into_owned()),
            ddl: preview.ddl,
            ..ConnectorPreview::default()
        },
        Err(Outcome::Filtered) => without_body(PreviewOutcome::Filtered, None),
        Err(Outcome::Rejected(_, reason)) => without_body(PreviewOutcome::Rejected, Some(reason)),
        Err(_) => without_body(PreviewOutcome::NoRoute, None),
    };
    Ok(json_response(200, &preview))
}
