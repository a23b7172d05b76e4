//! The HTTP API under `/api/v1`. Every route needs a token; a token of one tenant sees that tenant alone, and whatever is
//! another's answers as if it did not exist.

pub mod audit;
pub mod authenticators;
pub mod bans;
pub mod change;
pub mod cluster;
pub mod drops;
pub mod explain;
pub mod limits;
pub mod listeners;
pub mod logins;
pub mod nodes;
pub mod recordings;
pub mod retained;
pub mod rules;
pub mod sessions;
pub mod tenants;
pub mod tokens;
pub mod users;
pub mod wire;

use super::problem::Problem;
use axum::Router;
use axum::http::Method;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{any, delete, get, post, put};
use serde_json::Value;
use std::sync::{Arc, LazyLock};
use utoipa::OpenApi;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use wire::{Caller, Door, answer};

/// The document that describes the API.
#[derive(OpenApi)]
#[openapi(
    info(title = "mast administration", description = "Tenants, users, tokens, sessions, retained messages."),
    modifiers(&Bearer),
    security(("token" = [])),
    paths(
        tenants::list, tenants::create, tenants::read, tenants::change, tenants::delete, tenants::usage,
        users::list, users::create, users::read, users::change, users::delete,
        rules::read_node, rules::write_node, rules::delete_node, rules::read, rules::write, rules::delete,
        rules::denied, explain::explain, drops::list,
        listeners::list, listeners::create, listeners::delete, listeners::certificate,
        authenticators::list, authenticators::write, authenticators::delete, authenticators::chain,
        limits::list, limits::read, limits::write, limits::delete,
        logins::refused, logins::refused_without_tenant,
        bans::list, bans::create, bans::read, bans::delete,
        tokens::list, tokens::create, tokens::revoke, tokens::scope, tokens::reset,
        audit::list,
        recordings::list, recordings::begin, recordings::end,
        cluster::status, cluster::drain, cluster::undo_drain, cluster::remove,
        sessions::list, sessions::read, sessions::delete, sessions::disconnect, sessions::subscriptions,
        sessions::all_subscriptions,
        retained::list, retained::read, retained::delete,
    ),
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

/// The routes.
pub fn router(door: Door) -> Router {
    let tenant = "/api/v1/tenants/{tenant}";
    let at = |rest: &str| format!("{tenant}{rest}");
    // In a cluster these are about all edges.
    let listed = || from_fn_with_state(Arc::clone(&door), nodes::listed);
    let wherever = || from_fn_with_state(Arc::clone(&door), nodes::wherever);
    let summed = from_fn_with_state(Arc::clone(&door), nodes::summed);
    let merged = || from_fn_with_state(Arc::clone(&door), nodes::merged);
    Router::new()
        .route("/api/v1/openapi.json", get(document))
        .route("/api/v1/tenants", get(tenants::list).post(tenants::create))
        .route(tenant, get(tenants::read).patch(tenants::change).delete(tenants::delete))
        .route(&at("/usage"), get(tenants::usage).layer(summed))
        .route(&at("/users"), get(users::list).post(users::create))
        .route(&at("/users/{user}"), get(users::read).patch(users::change).delete(users::delete))
        .route(&at("/sessions"), get(sessions::list).layer(listed()))
        .route(&at("/sessions/{client}"), get(sessions::read).delete(sessions::delete).layer(wherever()))
        .route(&at("/sessions/{client}/disconnect"), post(sessions::disconnect).layer(wherever()))
        .route(&at("/sessions/{client}/subscriptions"), get(sessions::subscriptions).layer(wherever()))
        .route(&at("/subscriptions"), get(sessions::all_subscriptions).layer(listed()))
        .route(&at("/retained"), get(retained::list))
        .route(&at("/retained/message"), get(retained::read).delete(retained::delete))
        .route("/api/v1/rules", get(rules::read_node).put(rules::write_node).delete(rules::delete_node))
        .route(&at("/rules"), get(rules::read).put(rules::write).delete(rules::delete))
        .route(&at("/limits"), get(limits::list))
        .route(&at("/limits/{name}"), get(limits::read).put(limits::write).delete(limits::delete))
        .route(&at("/denied"), get(rules::denied))
        .route(&at("/drops"), get(drops::list))
        .route(&at("/explain"), post(explain::explain))
        .route("/api/v1/listeners", get(listeners::list).post(listeners::create))
        .route("/api/v1/listeners/{name}", axum::routing::delete(listeners::delete))
        .route("/api/v1/listeners/{name}/certificate", put(listeners::certificate))
        .route("/api/v1/listeners/{name}/authenticators", put(authenticators::chain))
        .route("/api/v1/authenticators", get(authenticators::list))
        .route("/api/v1/authenticators/{name}", put(authenticators::write).delete(authenticators::delete))
        .route(&at("/logins/refused"), get(logins::refused).layer(merged()))
        .route("/api/v1/logins/refused", get(logins::refused_without_tenant).layer(merged()))
        .route("/api/v1/bans", get(bans::list).post(bans::create))
        .route("/api/v1/bans/{id}", get(bans::read).delete(bans::delete))
        .route("/api/v1/scope", get(tokens::scope))
        .route("/api/v1/token-reset", axum::routing::post(tokens::reset))
        .route("/api/v1/tokens", get(tokens::list).post(tokens::create))
        .route("/api/v1/tokens/{id}", axum::routing::delete(tokens::revoke))
        .route("/api/v1/audit", get(audit::list))
        .route("/api/v1/recordings", get(recordings::list).post(recordings::begin).delete(recordings::end))
        .route("/api/v1/cluster", get(cluster::status))
        .route("/api/v1/cluster/nodes/{node}", delete(cluster::remove))
        .route("/api/v1/cluster/nodes/{node}/drain", post(cluster::drain).delete(cluster::undo_drain))
        .route("/api/{*rest}", any(|| async { no_such_path() }))
        .method_not_allowed_fallback(|| async {
            Problem::new(405, "method", "this path does not take this method", "look at /api/v1/openapi.json")
        })
        .with_state(door)
}

fn no_such_path() -> Problem {
    Problem::new(404, "no_such_path", "there is no such path", "look at /api/v1/openapi.json")
}

async fn document(_caller: Caller) -> Response {
    answer(200, &*DOCUMENT)
}

static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    serde_json::to_value(Document::openapi()).expect("it has no maps with keys other than texts")
});

/// Names of the parameters that a query to this path may have.
fn query_of(method: &Method, path: &str) -> Vec<&'static str> {
    // HEAD is answered as GET is.
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let operation = &DOCUMENT["paths"][path][method.as_str().to_ascii_lowercase()];
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    parameters.filter(|one| one["in"] == "query").filter_map(|one| one["name"].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_has_every_path_and_a_token_for_each() {
        let text = &*DOCUMENT;
        let paths = text["paths"].as_object().map_or(0, serde_json::Map::len);
        assert!(paths >= 14, "{paths} paths");
        assert_eq!(text["security"][0]["token"], serde_json::json!([]));
        assert_eq!(text["components"]["securitySchemes"]["token"]["scheme"], "bearer");
    }
}
