//! Finds a claim in a token of a client or of a console login.

use serde_json::{Map, Value};

/// A claim by its name, or by a path such as `realm_access.roles`. The names in a path may contain dots themselves.
pub fn find<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(at, _)| find(claims.get(&path[..at])?.as_object()?, &path[at + 1..]))
    })
}

/// Whether the issuer has left a claim out for its size. Entra ID then refers to its Graph API, or sets `hasgroups`.
pub fn is_overage(claims: &Map<String, Value>, name: &str) -> bool {
    claims.get("_claim_names").is_some_and(|names| names.get(name).is_some())
        || name == "groups" && claims.get("hasgroups").is_some_and(|value| *value != false)
}
