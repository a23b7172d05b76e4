//! The HTTP API under `/api/v1`. Apart from the login routes, every route needs a token or a login. A tenant's caller
//! sees only that tenant; the objects of other tenants appear not to exist.
//!
//! This crate validates requests and formats responses. Stored objects change only through `mast-admin`.

mod access;
mod alarm_conditions;
pub mod alarms;
pub mod audit;
pub mod authenticators;
pub mod backup;
pub mod bans;
mod branding;
pub mod busiest;
pub mod change;
pub mod client_certificates;
mod clients;
pub mod cluster;
pub mod configured;
mod confirm;
mod connector_checks;
mod connector_preview;
mod connector_rewind;
mod connectors;
mod consequences;
pub mod console_logins;
pub mod dead_letters;
pub mod declared;
pub mod devices;
mod document_headers;
pub mod drops;
pub mod enrollments;
pub mod erasures;
pub mod explain;
pub(crate) mod fair_use;
pub mod groups;
pub mod history;
mod history_cursor;
pub mod hosts;
pub mod limits;
pub mod listeners;
mod loading;
pub mod lockout;
mod locks;
mod login;
pub mod logins;
pub mod manifest;
pub mod membership;
mod memory_alarm;
mod message_access;
pub(crate) mod mqtt;
pub mod nodes;
pub mod operators;
pub mod origin;
pub mod overview;
pub mod owner;
mod ownership;
mod plan_change;
mod plans;
pub mod publish;
mod publish_batch;
pub mod queue;
mod ranking;
pub mod recordings;
pub mod reload;
mod request;
pub mod restore;
pub mod retained;
pub mod rotations;
mod routing;
pub mod rules;
mod sender;
mod service_access;
mod services;
mod session_requests;
pub mod sessions;
pub mod streams;
mod subscribers;
pub mod switches;
mod tenant_identity;
pub mod tenants;
pub mod tokens;
mod topics;
pub mod traces;
mod usage;
mod usage_range;
pub mod user_batch;
mod user_csv;
mod user_csv_cells;
pub mod user_import;
pub mod users;
pub mod wire;
mod write_back;

use axum::Router;
use axum::http::Method;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::Response;
use axum::routing::{any, get};
use mast_base::model::kinds::RESOURCE_KINDS;
use mast_base::model::problem::Problem;
use routing::Routes;
use serde_json::Value;
use std::sync::LazyLock;
use utoipa::OpenApi;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use wire::{AdminHandle, Caller, json_response};

/// The base of the OpenAPI document.
#[derive(OpenApi)]
#[openapi(
    info(title = "mast administration", description = "Tenants, users, tokens, sessions, retained messages."),
    modifiers(&Bearer),
    security(("token" = [])),
    components(schemas(Problem))
)]
struct Document;

struct Bearer;

impl utoipa::Modify for Bearer {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let scheme = SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build());
        document.components.get_or_insert_default().add_security_scheme("token", scheme);
    }
}

/// Modules whose responses cover all edges take the handle for their middleware.
fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .merge(audit::routes())
        .merge(authenticators::routes())
        .merge(backup::routes(handle))
        .merge(bans::routes())
        .merge(cluster::routes())
        .merge(drops::routes())
        .merge(enrollments::routes())
        .merge(explain::routes())
        .merge(limits::routes(handle))
        .merge(listeners::routes())
        .merge(logins::routes(handle))
        .merge(recordings::routes())
        .merge(restore::routes())
        .merge(retained::routes())
        .merge(rules::routes(handle))
        .merge(services::routes())
        .merge(sessions::routes(handle))
        .merge(tenants::routes(handle))
        .merge(tokens::routes())
        .merge(users::routes())
        .merge(branding::routes())
        .merge(clients::routes(handle))
        .merge(connectors::routes())
        .merge(connector_preview::routes())
        .merge(dead_letters::routes())
        .merge(connector_rewind::routes())
        .merge(groups::routes(handle))
        .merge(history::routes())
        .merge(streams::routes())
        .merge(alarms::routes(handle))
        .merge(client_certificates::routes(handle))
        .merge(busiest::routes(handle))
        .merge(configured::routes())
        .merge(devices::routes(handle))
        .merge(plans::routes())
        .merge(switches::routes())
        .merge(erasures::routes())
        .merge(lockout::routes())
        .merge(locks::routes())
        .merge(rotations::routes(handle))
        .merge(user_batch::routes())
        .merge(manifest::routes())
        .merge(hosts::routes())
        .merge(tenant_identity::routes())
        .merge(login::routes())
        .merge(mqtt::routes())
        .merge(operators::routes())
        .merge(console_logins::routes())
        .merge(overview::routes(handle))
        .merge(publish::routes())
        .merge(publish_batch::routes())
        .merge(request::routes())
        .merge(queue::routes(handle))
        .merge(reload::routes(handle))
        .merge(subscribers::routes(handle))
        .merge(topics::routes())
        .merge(traces::routes(handle))
        .merge(usage::routes())
        .merge(user_import::routes())
}

/// The API's router, with its fallbacks and middleware.
pub fn router(handle: AdminHandle) -> Router {
    let routes = routes(&handle);
    let resource_routes = RESOURCE_KINDS.iter().flat_map(|kind| kind.routes.iter().copied());
    for listed in resource_routes.chain(loading::routes()) {
        debug_assert!(routes.has_path(listed), "{listed} is not a route");
    }
    routes
        .into_router()
        .route("/api/v1/openapi.json", get(document))
        .route("/api/{*rest}", any(|| async { no_such_path() }))
        .method_not_allowed_fallback(|| async {
            Problem::new(405, "method", "method not allowed for this path", "see /api/v1/openapi.json")
        })
        .layer((
            map_response(|response: Response| async {
                ([("cache-control", "no-store"), ("x-content-type-options", "nosniff")], response)
            }),
            from_fn_with_state(handle.clone(), fair_use::charge),
            from_fn_with_state(handle.clone(), confirm::on_all_edges),
            from_fn(consequences::review),
            from_fn_with_state(handle.clone(), loading::mark_incomplete),
        ))
        .with_state(handle)
}

fn no_such_path() -> Problem {
    Problem::new(404, "no_such_path", "there is no such path", "see /api/v1/openapi.json")
}

async fn document(_caller: Caller) -> Response {
    json_response(200, &*DOCUMENT)
}

/// The routes for their descriptions only.
static DESCRIBED: LazyLock<Routes> = LazyLock::new(|| routes(&AdminHandle::default()));

static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    let mut document = serde_json::json!(DESCRIBED.document(Document::openapi()));
    let mut operations = Vec::new();
    for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
        document_headers::add(path, item);
        for (method, operation) in item.as_object_mut().into_iter().flatten() {
            operation["x-role"] =
                serde_json::json!(access::required_role(&method.to_ascii_uppercase(), path));
            operations.push(operation);
        }
    }
    // An operation is named after its handler. Where modules share that name, the tag tells them apart.
    let ids: Vec<Value> = operations.iter().map(|operation| operation["operationId"].clone()).collect();
    for (operation, id) in
        operations.into_iter().zip(&ids).filter(|(_, id)| ids.iter().filter(|other| other == id).count() > 1)
    {
        operation["operationId"] =
            [&operation["tags"][0], id].map(|part| part.as_str().unwrap_or_default()).join("_").into();
    }
    document
});

/// The names of the query parameters that a route accepts.
fn query_of(method: &Method, path: &str) -> Vec<&'static str> {
    // HEAD has the same parameters as GET.
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let operation = DESCRIBED.operation(path, &method.as_str().to_ascii_lowercase());
    let parameters = operation.and_then(|operation| operation["parameters"].as_array()).into_iter().flatten();
    parameters.filter(|one| one["in"] == "query").filter_map(|one| one["name"].as_str()).collect()
}
