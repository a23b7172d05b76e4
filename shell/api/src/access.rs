//! The role that each operation requires, and the protection of cookie logins against cross-site requests.

use axum::extract::MatchedPath;
use axum::http::header;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use serde_json::json;
use subtle::ConstantTimeEq;

pub(super) const LOGIN_COOKIE: &str = "mast_login";

/// A viewer can read. Anything else requires an admin unless it is listed here.
pub(super) fn required_role(method: &str, path: &str) -> Role {
    let path = path.trim_start_matches("/api/v1");
    match (method, path.trim_start_matches("/tenants/{tenant}")) {
        // It includes password hashes.
        (_, "/export") => Role::Admin,
        ("GET" | "HEAD", _)
        | (_, "/explain" | "/drift" | "/connectors/{name}/preview" | "/login" | "/password") => Role::Viewer,
        (
            _,
            "/sessions/{client}"
            | "/sessions/{client}/disconnect"
            | "/sessions/{client}/queue"
            | "/groups/{name}/queue"
            | "/groups/{name}/rewind"
            | "/traces/{client}"
            | "/publish"
            | "/request"
            | "/connectors/{name}/test"
            | "/retained/message"
            | "/devices/{client}/revoke"
            | "/bans"
            | "/bans/{id}"
            | "/cluster/nodes/{node}/drain",
        ) => Role::Operator,
        _ => Role::Admin,
    }
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut pairs =
        headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| std::str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}

/// The login cookie, unless the request has an API token. A proxy may add an `Authorization` header of its own.
pub(super) fn login_cookie(headers: &HeaderMap) -> Option<&str> {
    cookie(headers, LOGIN_COOKIE).filter(|_| {
        !headers.get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer mast_"))
    })
}

pub(super) fn csrf_token(cookie: &str) -> String {
    mast_admin::access::oidc::derive("csrf", cookie)
}

/// Whether a request that relies on its cookie also proves that it comes from the console.
pub(super) fn passes_csrf(headers: &HeaderMap, given: Option<&[u8]>) -> bool {
    login_cookie(headers)
        .is_none_or(|cookie| csrf_token(cookie).as_bytes().ct_eq(given.unwrap_or_default()).into())
}

/// Checks a request's CSRF token and the caller's role. Returns the role that the route requires.
pub(super) fn check(request: &Parts, role: Role) -> Result<Role, Problem> {
    if !request.method.is_safe()
        && !passes_csrf(&request.headers, request.headers.get("x-csrf-token").map(HeaderValue::as_bytes))
    {
        return Err(Problem::new(
            403,
            "csrf",
            "the CSRF token is missing or wrong",
            "reload the console, or send csrf_token from /api/v1/scope as X-CSRF-Token",
        ));
    }
    let required =
        required_role(request.method.as_str(), request.extensions.get().map_or("", MatchedPath::as_str));
    let hint = || format!("use a token or account with the role {}", json!(required));
    match role {
        _ if role >= required => Ok(required),
        Role::Viewer => Err(Problem::new(403, "read_only", "this token or account is read-only", hint())),
        Role::Operator | Role::Admin => {
            Err(Problem::new(403, "role", "an operator cannot change settings", hint()))
        }
    }
}
