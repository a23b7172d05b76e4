//! Adds the headers and errors that extractors and middleware handle for all routes to the OpenAPI document.

use mast_base::model::switches::Switch;
use serde_json::{Map, Value, json};

/// The ends of the paths whose PUT or DELETE concerns nothing with a revision.
const WITHOUT_REVISION: [&str; 14] = [
    "/cluster/nodes/{node}",
    "/cluster/partitions",
    "/console-logins/{who}",
    "/dead-letters",
    "/drain",
    "/hosts/{name}",
    "/login",
    "/password",
    "/queue",
    "/recordings",
    "/retained/message",
    "/sessions/{client}",
    "/tokens/{id}",
    "/traces/{client}",
];

/// The ends of the paths whose changes can have consequences.
const WITH_CONSEQUENCES: [&str; 9] = [
    "/apply",
    "/groups/{name}",
    "/limits/{name}",
    "/plans/{name}",
    "/reload",
    "/rules",
    "/services/{name}",
    "/streams/{name}",
    "/tenants/{tenant}",
];

const CONFIRM: &str =
    "Accepts the consequences of a change that got 409 `needs_confirmation`: their `confirmation`.";
const IF_MATCH: &str =
    "The revision at which the object must be, such as its ETag. Otherwise the response is 412.";
const CSRF_TOKEN: &str = "Required with a login cookie: `csrf_token` from /api/v1/scope.";
const ETAG: &str = "The object's revision, if it has one.";
const MISSING: &str = "In a cluster, the edges that have not confirmed a change.";
const RETRY_AFTER: &str = "With status 429, if the request was not started: the seconds to wait.";

fn has_revision(path: &str) -> bool {
    match path.strip_prefix("/api/v1/tenants/{tenant}/").and_then(Switch::named) {
        // No switch has one, but released documents list the headers for receipts, and generated clients may name them.
        Some(switch) => switch == Switch::Receipts,
        None => !WITHOUT_REVISION.iter().any(|end| path.ends_with(end)),
    }
}

fn takes_if_match(method: &str, path: &str) -> bool {
    match method {
        "put" => has_revision(path) && !path.ends_with("/suspension"),
        "patch" | "delete" => has_revision(path),
        "post" => path.ends_with("/lock") || path.ends_with("/unlock"),
        _ => false,
    }
}

fn parameter(name: &str, description: &str) -> Value {
    json!({ "name": name, "in": "header", "required": false, "description": description, "schema": { "type": "string" } })
}

fn add_header(response: &mut Value, name: &str, description: &str) {
    let Some(response) = response.as_object_mut() else { return };
    if let Value::Object(headers) = response.entry("headers").or_insert_with(|| json!({})) {
        headers
            .insert(name.to_owned(), json!({ "description": description, "schema": { "type": "string" } }));
    }
}

/// `item` has the operations of a path, by method.
pub(super) fn add(path: &str, item: &mut Value) {
    let Some(operations) = item.as_object_mut() else { return };
    let has_etag = operations.keys().any(|method| takes_if_match(method, path));
    for (method, operation) in operations {
        let Some(operation) = operation.as_object_mut() else { continue };
        add_parameters(method, path, operation);
        if let Some(Value::Object(responses)) = operation.get_mut("responses") {
            complete_responses(method, has_etag, responses);
        }
    }
}

fn add_parameters(method: &str, path: &str, operation: &mut Map<String, Value>) {
    let is_public = operation.contains_key("security");
    let mut headers = Vec::new();
    if takes_if_match(method, path) {
        headers.push(parameter("If-Match", IF_MATCH));
    }
    if method != "get" && WITH_CONSEQUENCES.iter().any(|end| path.ends_with(end)) {
        headers.push(parameter("Mast-Confirm", CONFIRM));
    }
    if method != "get" && !is_public {
        headers.push(parameter("X-CSRF-Token", CSRF_TOKEN));
    }
    if !headers.is_empty()
        && let Value::Array(parameters) = operation.entry("parameters").or_insert_with(|| json!([]))
    {
        parameters.append(&mut headers);
    }
}

fn complete_responses(method: &str, has_etag: bool, responses: &mut Map<String, Value>) {
    if let Some(error) = responses.get("4XX").cloned() {
        responses.entry("5XX").or_insert(error);
    }
    for (status, response) in responses {
        if status == "201" || (has_etag && (status == "200" || status == "202")) {
            add_header(response, "ETag", ETAG);
        }
        if method != "get" && status.starts_with('2') {
            add_header(response, "Mast-Missing", MISSING);
        }
        if status == "4XX" {
            add_header(response, "Retry-After", RETRY_AFTER);
        }
    }
}
