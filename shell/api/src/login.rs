//! Browser logins, by password, token or single sign-on.

use super::Routes;
use super::access::{self, LOGIN_COOKIE};
use super::tokens::Scope;
use super::wire::{AdminHandle, Body, Caller, Params, admin_of, done, json_response};
use crate::routing::routes;
use axum::extract::{ConnectInfo, State};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_TYPE, SET_COOKIE};
use axum::http::request::Parts;
use axum::response::{AppendHeaders, Redirect};
use axum::response::{IntoResponse, Response};
use mast_admin::Admin;
use mast_admin::access::oidc::{Attempt, OidcError, Provider};
use mast_admin::access::{identity, tokens};
use mast_base::model::operators::LoginSource;
use mast_base::model::problem::Problem;
use serde::Deserialize;
use std::net::SocketAddr;
use std::sync::Arc;
use utoipa::IntoParams;

const OIDC_COOKIE: &str = "mast_oidc";
/// How long the provider's login page may take.
const OIDC_SECS: u64 = 600;
/// Set after a logout or a refused sign-on. The provider's session would otherwise sign the same person on again.
const REAUTHENTICATE_COOKIE: &str = "mast_ask_again";
/// The longest lifetime that browsers allow.
const REAUTHENTICATE_SECS: u64 = 400 * 86_400;
/// The console, relative to these routes.
const CONSOLE: &str = "../../";

/// An account's name and password, or an API token.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Credentials {
    name: Option<String>,
    password: Option<String>,
    token: Option<String>,
}

/// The provider's redirect parameters. Unknown ones are allowed, because providers add their own.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Callback {
    code: Option<String>,
    state: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

impl Callback {
    /// Why the provider sent no code.
    fn refusal(&self) -> String {
        let error = self.error.as_deref().unwrap_or("the provider sent no code");
        let advice = match error {
            "invalid_scope" => "; remove the scopes that the provider does not know from oidc.scopes",
            "unauthorized_client" => "; allow the authorization code flow for oidc.client_id",
            _ => "",
        };
        match &self.error_description {
            Some(description) => format!("{error}: {description}{advice}"),
            None => format!("{error}{advice}"),
        }
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(log_in, log_out)).routes(routes!(oidc_login)).routes(routes!(oidc_callback))
}

/// Builds a `Set-Cookie` header; an empty value deletes the cookie. It has no `Path`, so browsers limit it to `/api/v1`
/// under whichever prefix a proxy adds.
fn set_cookie(
    admin: &Admin,
    request: &HeaderMap,
    name: &str,
    value: &str,
) -> AppendHeaders<[(axum::http::HeaderName, String); 1]> {
    let settings = &admin.control.config().admin;
    let secure = settings.tls_cert.is_some()
        || settings.public_url.as_ref().is_some_and(|url| url.starts_with("https:"))
        || request.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    let (same_site, secs) = match name {
        // The provider's redirect is a cross-site request, and so is a link from its portal.
        OIDC_COOKIE => ("Lax", OIDC_SECS),
        REAUTHENTICATE_COOKIE => ("Lax", REAUTHENTICATE_SECS),
        _ => ("Strict", settings.login_lifetime.as_secs()),
    };
    let (secs, secure) = (if value.is_empty() { 0 } else { secs }, if secure { "; Secure" } else { "" });
    AppendHeaders([(
        SET_COOKIE,
        format!("{name}={value}; HttpOnly; SameSite={same_site}; Max-Age={secs}{secure}"),
    )])
}

/// Starts a login and sets its cookie.
#[utoipa::path(post, path = "/api/v1/login", tag = "console", security(()), request_body = Credentials,
    responses((status = 200, body = Scope), (status = "4XX", body = Problem)))]
async fn log_in(
    State(handle): State<AdminHandle>,
    request: Parts,
    body: Result<Body<Credentials>, Problem>,
) -> Result<Response, Problem> {
    super::wire::check_query(&request)?;
    let (admin, headers) = (admin_of(&handle)?, &request.headers);
    // A form on another site cannot send this type.
    if !headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/json")) {
        return Err(Problem::new(
            415,
            "body",
            "a login must be sent as JSON",
            "send `Content-Type: application/json`",
        ));
    }
    let source = match body?.0 {
        Credentials { name: Some(name), password: Some(password), token: None } => {
            identity::verify(
                &admin,
                name.trim(),
                password,
                request.extensions.get::<ConnectInfo<SocketAddr>>().map(|peer| peer.ip()),
            )
            .await?
        }
        Credentials { name: None, password: None, token: Some(token) } => {
            LoginSource::Token { id: admin.token_id(token.trim()).ok_or_else(identity::wrong_credentials)? }
        }
        _ => return Err(Problem::invalid("incomplete credentials", "send name and password, or only token")),
    };
    let cookie = identity::log_in(&admin, source).await?;
    let caller = super::wire::with_credential(&handle, &identity::credential_of(&cookie), headers)?;
    Ok((
        set_cookie(&admin, headers, LOGIN_COOKIE, &cookie),
        json_response(200, &Scope::of(&caller, Some(&cookie))),
    )
        .into_response())
}

/// Ends the login of this request.
#[utoipa::path(delete, path = "/api/v1/login", tag = "console",
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn log_out(caller: Caller) -> Result<Response, Problem> {
    identity::log_out(&caller.admin, &caller.credential).await?;
    let set = |name, value| set_cookie(&caller.admin, &caller.headers, name, value);
    let has_oidc = caller.admin.control.config().oidc.issuer.is_some();
    // Attempts that are still open in other tabs end too.
    let sign_on = has_oidc.then(|| (set(OIDC_COOKIE, ""), set(REAUTHENTICATE_COOKIE, "1")));
    Ok((set(LOGIN_COOKIE, ""), sign_on, done()).into_response())
}

fn with_oidc(handle: &AdminHandle) -> Result<Arc<Admin>, Problem> {
    Some(admin_of(handle)?)
        .filter(|admin| admin.control.config().oidc.issuer.is_some())
        .ok_or_else(|| Problem::new(404, "no_oidc", "single sign-on is not configured", "set oidc.issuer"))
}

/// Returns the browser to the login page. The details are only logged.
fn refuse(code: &str, error: impl std::fmt::Display) -> Response {
    mast_base::warn!(error = ?mast_admin::state::audit::short_name(error.to_string()), "single sign-on failed");
    Redirect::to(&format!("{CONSOLE}?login_error={code}")).into_response()
}

/// Redirects the browser to the identity provider.
#[utoipa::path(get, path = "/api/v1/oidc-login", tag = "console", security(()),
    responses((status = 303), (status = "4XX", body = Problem)))]
async fn oidc_login(State(handle): State<AdminHandle>, headers: HeaderMap) -> Result<Response, Problem> {
    let admin = with_oidc(&handle)?;
    let (new_secret, _) = tokens::generate().map_err(|_| Problem::no_random())?;
    // Attempts in the browser's other tabs depend on its present secret.
    let present_secret =
        access::cookie(&headers, OIDC_COOKIE).filter(|secret| secret.len() == new_secret.len());
    let secret = present_secret.unwrap_or(&new_secret);
    let attempt = Attempt::new(secret, &tokens::generate_id().map_err(|_| Problem::no_random())?);
    let reauthenticate =
        access::cookie(&headers, REAUTHENTICATE_COOKIE).is_some() || has_ended_login(&admin, &headers);
    let config = admin.control.config();
    Ok(
        match Provider::discover(&config)
            .await
            .and_then(|provider| provider.login_url(&attempt, reauthenticate))
        {
            Ok(url) => {
                (set_cookie(&admin, &headers, OIDC_COOKIE, secret), Redirect::to(&url)).into_response()
            }
            Err(error) => refuse("provider", error),
        },
    )
}

/// A cookie expires together with its login, so an invalid one shows that an admin has ended the login.
fn has_ended_login(admin: &Admin, headers: &HeaderMap) -> bool {
    access::cookie(headers, LOGIN_COOKIE)
        .is_some_and(|cookie| identity::Principal::find(admin, &identity::credential_of(cookie)).is_none())
}

/// Completes single sign-on and redirects to the console. After a failure its URL has a `login_error`: `expired`, `denied`,
/// `provider`, `no_role`, `group_overage` or `unavailable`.
#[utoipa::path(get, path = "/api/v1/oidc-callback", tag = "console", security(()),
    params(Callback),
    responses((status = 303), (status = "4XX", body = Problem)))]
async fn oidc_callback(
    State(handle): State<AdminHandle>,
    headers: HeaderMap,
    Params(callback): Params<Callback>,
) -> Result<Response, Problem> {
    let admin = with_oidc(&handle)?;
    let secret = access::cookie(&headers, OIDC_COOKIE);
    let attempt =
        secret.zip(callback.state.as_deref()).and_then(|(secret, state)| Attempt::resume(secret, state));
    let Some(attempt) = attempt else {
        return Ok(refuse("expired", "the login has expired, or did not start at admin.public_url"));
    };
    let set = |name, value| set_cookie(&admin, &headers, name, value);
    Ok(match &sign_on(&admin, callback, &attempt).await {
        Ok(cookie) => {
            (set(LOGIN_COOKIE, cookie), set(REAUTHENTICATE_COOKIE, ""), Redirect::to(CONSOLE)).into_response()
        }
        Err(Refusal { code, cause }) => {
            (set(REAUTHENTICATE_COOKIE, "1"), refuse(code, cause)).into_response()
        }
    })
}

/// A failed sign-on.
struct Refusal {
    /// The browser's `login_error`.
    code: &'static str,
    cause: String,
}

impl From<OidcError> for Refusal {
    fn from(error: OidcError) -> Refusal {
        let code = match error {
            OidcError::NoRole(..) | OidcError::NoClaim { .. } | OidcError::UnverifiedEmail(_) => "no_role",
            OidcError::GroupOverage(_) => "group_overage",
            OidcError::Provider(_) | OidcError::Token(_) => "provider",
        };
        Refusal { code, cause: error.to_string() }
    }
}

/// Redeems the provider's code, and returns the cookie of the new login.
async fn sign_on(admin: &Arc<Admin>, callback: Callback, attempt: &Attempt) -> Result<String, Refusal> {
    let Some(code) = callback.code else { return Err(Refusal { code: "denied", cause: callback.refusal() }) };
    let config = admin.control.config();
    let source = Provider::discover(&config).await?.complete(code, attempt).await?;
    identity::log_in(admin, source).await.map_err(|problem| match problem.status {
        401 | 404 => Refusal { code: "no_role", cause: format!("{}; check oidc.roles", problem.message) },
        _ => Refusal { code: "unavailable", cause: problem.message },
    })
}
