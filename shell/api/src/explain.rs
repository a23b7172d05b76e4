//! The route that explains whether a client may perform an action, and which rule decides.

use super::Routes;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_config::tenant_identity::Part;
use mast_core::authz::{Access, Who};
use mast_core::conn::identity::Claims;
use mast_core::message::QoS;
use mast_net::auth::permissions::checked_request;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

const GROUPS_MAX: usize = 1000;

/// The action to check.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ExplainAction {
    /// Publish to the topic, including as a will.
    Publish,
    Subscribe,
    /// Receive a message on the topic.
    Receive,
}

/// An authorization request to evaluate. The client need not be connected.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainRequest {
    pub action: ExplainAction,
    /// The topic; for `subscribe` the filter.
    pub topic: String,
    /// If absent, the client is anonymous.
    pub user: Option<String>,
    #[serde(default)]
    pub client_id: String,
    /// Default: the user's groups, if the user was created through the API.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Default: the user's attributes, if the user was created through the API.
    pub attributes: Option<BTreeMap<String, String>>,
    /// Default: the user's setting, if the user was created through the API.
    pub superuser: Option<bool>,
    /// The client's IP address. If absent, the client uses a unix socket.
    pub source: Option<String>,
    /// The QoS of the publish, or the requested QoS of the subscription.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// The publish has RETAIN set.
    #[serde(default)]
    pub retain: bool,
}

/// The verdict.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Explanation {
    pub allowed: bool,
    /// The rule that decided, or why none did.
    pub why: String,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(explain))
}

/// Evaluates a request against the active rules, as the shards do.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/explain", tag = "rules", request_body = ExplainRequest,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Explanation), (status = "4XX", body = Problem)))]
pub async fn explain(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(query): Body<ExplainRequest>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    if query.groups.len() > GROUPS_MAX {
        let message = format!("a request can name at most {GROUPS_MAX} groups");
        return Err(Problem::invalid(message, "remove some").at("groups"));
    }
    caller.requester().compute(move || evaluate(&caller, &tenant, query)).await
}

fn evaluate(caller: &Caller, tenant: &str, query: ExplainRequest) -> Result<Response, Problem> {
    let access = match query.action {
        ExplainAction::Publish => Access::Publish,
        ExplainAction::Subscribe => Access::Subscribe,
        ExplainAction::Receive => Access::Receive,
    };
    let qos = QoS::from_bits(query.qos).filter(|_| query.qos < 3);
    let qos = qos.ok_or_else(|| Problem::invalid("qos must be 0, 1 or 2", "send one of them").at("qos"))?;
    let request = checked_request(access, &query.topic, qos, query.retain)
        .map_err(|what| Problem::invalid(what, "send a valid MQTT topic").at("topic"))?;
    let address = |text: &String| {
        let bad = |_| Problem::invalid("source is not an IP address", "send it without a port").at("source");
        text.parse::<IpAddr>().map_err(bad)
    };
    let own = query.user.as_deref().and_then(|user| caller.admin.control.auth.profile(tenant, user));
    let own = own.unwrap_or_default().claims;
    let pairs = |all: BTreeMap<String, String>| {
        Arc::new(all.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    };
    let enrolled = own.enrolled();
    let claims = Claims {
        superuser: query.superuser.unwrap_or(own.superuser),
        attributes: query.attributes.map(pairs).or(own.attributes),
        groups: own
            .groups
            .filter(|_| query.groups.is_empty())
            .or_else(|| Some(query.groups.into_iter().map(Into::into).collect())),
        source: query.source.as_ref().map(address).transpose()?,
    }
    .with_enrolled(enrolled);
    let who = Who { tenant, user: query.user.as_deref(), client_id: &query.client_id, claims: &claims };
    let reader = caller.reader();
    let judged = caller.admin.control.judge(&who, &request, reader);
    let (verdict, mut why) = judged.ok_or_else(|| Problem::missing("tenant"))?;
    let has_service = caller.admin.control.auth.identities().get(tenant, Part::Authorization).is_some();
    if has_service && verdict.allowed && !claims.superuser && access != Access::Receive {
        why += "; the tenant's authorization service must allow it too, and was not asked";
    }
    Ok(json_response(200, &Explanation { allowed: verdict.allowed, why }))
}
