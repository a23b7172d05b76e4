//! Routes that list, create and revoke API tokens.

use super::Routes;
use super::wire::AdminHandle;
use super::wire::TenantPart;
use super::wire::{Body, Caller, Names, Page, Params, check_description, done, json_response, page_of};
use crate::routing::routes;
use axum::extract::State;
use axum::http::{header::AUTHORIZATION, request::Parts};
use axum::response::Response;
use mast_admin::access::identity::Principal;
use mast_admin::access::tokens as secret;
use mast_admin::access::{personal_tokens, recovery};
use mast_admin::{Admin, Batch};
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use mast_base::model::records::TokenObject;
use serde::{Deserialize, Serialize};

/// A token, without its secret.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct TokenView {
    pub id: String,
    pub description: String,
    /// The tenant to which the token is limited. Absent for a global token.
    pub tenant: Option<String>,
    pub read_only: bool,
    /// The expiry time, in milliseconds since the epoch. Absent if it never expires.
    pub expires: Option<u64>,
    pub created: u64,
    pub role: Role,
    /// The person whose removal revokes the token: `operator:ID` or `oidc:NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The ID of the token that has created this one. Revoking that token leaves this one valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_with: Option<String>,
}

/// A token to create.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    #[serde(default)]
    pub description: String,
    /// The tenant to which the token is limited. Absent for a global token.
    pub tenant: Option<String>,
    #[serde(default)]
    pub read_only: bool,
    /// The token's lifetime, in seconds. If absent, it never expires. It never outlives a token that creates it.
    #[schema(minimum = 1)]
    pub expires_in: Option<u64>,
    /// The default is `admin`, or `viewer` with `read_only`.
    pub role: Option<Role>,
}

/// A newly created token. Only this response contains its secret.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct CreatedToken {
    /// Creating this token revoked the bootstrap token.
    pub bootstrap_revoked: bool,
    /// To be sent as `Authorization: Bearer`.
    pub token: String,
    #[serde(flatten)]
    pub about: TokenView,
}

fn view(token: &TokenObject) -> TokenView {
    TokenView {
        id: token.id.clone(),
        description: token.description.clone(),
        tenant: token.tenant.clone(),
        read_only: token.role() == Role::Viewer,
        expires: token.expires,
        created: token.created,
        role: token.role(),
        created_by: token.created_by.clone(),
        created_with: token.created_with.clone(),
    }
}

/// A tenant's caller sees only that tenant's tokens.
fn sees(caller: &Caller, token: &TokenObject) -> bool {
    caller.tenant.is_none() || caller.tenant == token.tenant
}

/// The token with which the caller has authenticated or logged in, if any.
pub(super) fn own_token(caller: &Caller) -> Option<TokenObject> {
    caller.admin.state().get::<TokenObject>(&[&caller.who]).map(|stored| stored.value.clone())
}

/// When the caller's token expires. The administrative access that it grants must not last longer.
pub(super) fn own_expiry(caller: &Caller) -> Option<u64> {
    own_token(caller)?.expires
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(scope))
        .routes(routes!(reset))
        .routes(routes!(list, create))
        .routes(routes!(revoke))
}

/// Lists the tokens visible to the caller.
#[utoipa::path(get, path = "/api/v1/tokens", tag = "tokens", params(TenantPart),
    responses((status = 200, body = Page<TokenView>), (status = "4XX", body = Problem)))]
async fn list(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let (caller, part) = caller.narrowed(query)?;
    let state = caller.admin.state();
    let seen = state.tokens.values().map(|stored| &stored.value).filter(|token| sees(&caller, token));
    Ok(json_response(200, &page_of(seen.map(|token| (token.id.clone(), view(token))), &part)?))
}

/// Creates a token. A tenant token creates tokens for its own tenant. The first permanent global token with
/// write access revokes the bootstrap token.
#[utoipa::path(post, path = "/api/v1/tokens", tag = "tokens", request_body = NewToken,
    responses((status = 201, body = CreatedToken), (status = "4XX", body = Problem)))]
pub async fn create(caller: Caller, Body(new): Body<NewToken>) -> Result<Response, Problem> {
    caller.may_write()?;
    check_description(&new.description)?;
    let role = new.role.unwrap_or(if new.read_only { Role::Viewer } else { Role::Admin });
    if new.read_only && role != Role::Viewer {
        return Err(Problem::invalid("read_only contradicts the role", "send only role").at("role"));
    }
    let tenant = new.tenant.or_else(|| caller.tenant.clone());
    if let Some(tenant) = &tenant {
        caller.tenant(tenant)?;
    }
    if new.expires_in == Some(0) {
        return Err(Problem::invalid(
            "expires_in must be at least 1 second",
            "omit it for a token that never expires",
        ));
    }
    let random = |_| Problem::no_random();
    let (token, digest) = secret::generate().map_err(random)?;
    let id = secret::generate_id().map_err(random)?;
    let created = caller.admin.now();
    let requested = new.expires_in.map(|secs| created.saturating_add(secs.saturating_mul(1000)));
    let expires = requested.into_iter().chain(own_expiry(&caller)).min();
    let created_with = own_token(&caller).map(|own| own.id);
    let created_by = personal_tokens::creator(&caller.admin.state(), &caller.who, tenant.as_deref());
    let object = TokenObject {
        id,
        description: new.description,
        digest,
        tenant,
        read_only: role < Role::Admin,
        operator: role == Role::Operator,
        expires,
        created,
        bootstrap: false,
        created_by,
        created_with,
    };
    let about = view(&object);
    let bootstrap_revoked = caller
        .requester()
        .change(|admin| async move {
            if let Some(tenant) = &object.tenant {
                caller.tenant(tenant)?;
            }
            check_still_valid(&caller)?;
            let mut batch = admin.batch(&caller.who);
            let replaces = replaces_bootstrap(&object);
            batch.put(&admin.state(), object)?;
            commit(&admin, batch, replaces).await
        })
        .await?;
    Ok(json_response(201, &CreatedToken { token, about, bootstrap_revoked }))
}

/// Fails if the caller was removed or demoted while its change was queued, because the access that it grants would outlast it.
pub(super) fn check_still_valid(caller: &Caller) -> Result<(), Problem> {
    let is_recovery = caller.credential.is_empty();
    let current = Principal::find(&caller.admin, &caller.credential);
    if is_recovery || current.is_some_and(|current| current.role >= caller.role) {
        Ok(())
    } else {
        Err(super::wire::unknown())
    }
}

pub(super) const fn replaces_bootstrap(token: &TokenObject) -> bool {
    token.tenant.is_none() && !token.read_only && token.expires.is_none()
}

/// Commits new tokens. Returns whether that revoked the bootstrap token.
pub(super) async fn commit(
    admin: &Admin,
    mut batch: Batch,
    replaces_bootstrap: bool,
) -> Result<bool, Problem> {
    let mut is_revoked = false;
    if replaces_bootstrap {
        for stored in admin.state().tokens.values().filter(|stored| stored.value.bootstrap) {
            batch.delete(&stored.value);
            is_revoked = true;
        }
    }
    admin.commit(batch).await?;
    if is_revoked {
        secret::remove_bootstrap_file(&admin.control.config().data_dir);
        mast_base::warn!("bootstrap token revoked: a permanent global token replaces it");
    }
    Ok(is_revoked)
}

/// Revokes a token. It is invalid once the request returns.
#[utoipa::path(delete, path = "/api/v1/tokens/{id}", tag = "tokens",
    params(("id" = String, Path, description = "Token ID")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn revoke(caller: Caller, Names(id): Names<String>) -> Result<Response, Problem> {
    caller.may_write()?;
    caller
        .requester()
        .change(|admin| async move {
            let mut batch = admin.batch(&caller.who);
            let bootstrap = {
                let state = admin.state();
                let stored = state.get::<TokenObject>(&[&id]).filter(|stored| sees(&caller, &stored.value));
                let stored = stored.ok_or_else(|| Problem::missing("token"))?;
                let stays = |token: &TokenObject| {
                    token.id != id && token.tenant.is_none() && !token.read_only && token.expires.is_none()
                };
                let last = stored.value.tenant.is_none()
                    && !stored.value.read_only
                    && !state.tokens.values().any(|other| stays(&other.value));
                if last {
                    return Err(Problem::new(
                        409,
                        "last_token",
                        "this is the last global token with write access and no expiry",
                        "create another one first: the broker cannot be administered without one",
                    ));
                }
                batch.delete(&stored.value);
                stored.value.bootstrap
            };
            admin.commit(batch).await?;
            if bootstrap {
                secret::remove_bootstrap_file(&admin.control.config().data_dir);
            }
            Ok(())
        })
        .await?;
    Ok(done())
}

/// A caller and its permissions.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Scope {
    /// Null for a global caller.
    pub tenant: Option<String>,
    /// The ID of its token, `operator:ID` or `oidc:NAME`.
    pub who: String,
    pub role: Role,
    /// It uses the bootstrap token, and should create an account.
    pub bootstrap: bool,
    /// With a cookie login: the value of the `X-CSRF-Token` header that changes require.
    pub csrf_token: Option<String>,
    /// The cluster's format level. Absent on a single node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format_level: Option<u64>,
}

impl Scope {
    pub(super) fn of(caller: &Caller, cookie: Option<&str>) -> Scope {
        let bootstrap = caller
            .admin
            .state()
            .get::<TokenObject>(&[&caller.who])
            .is_some_and(|stored| stored.value.bootstrap);
        Scope {
            tenant: caller.tenant.clone(),
            who: caller.who.clone(),
            role: caller.role,
            bootstrap,
            csrf_token: cookie.map(super::access::csrf_token),
            format_level: caller.admin.control.shared_store().map(|store| store.log().level()),
        }
    }
}

/// Returns the caller of this request.
#[utoipa::path(get, path = "/api/v1/scope", tag = "tokens", operation_id = "token_scope",
    responses((status = 200, body = Scope), (status = "4XX", body = Problem)))]
pub(crate) async fn scope(caller: Caller) -> Response {
    json_response(200, &Scope::of(&caller, super::access::login_cookie(&caller.headers)))
}

/// Creates a global token for `mast token reset`. The bearer value is a recovery key instead of a token.
#[utoipa::path(post, path = "/api/v1/token-reset", tag = "tokens", operation_id = "token_reset",
    responses((status = 201, body = CreatedToken), (status = "4XX", body = Problem)))]
pub(crate) async fn reset(State(handle): State<AdminHandle>, request: Parts) -> Result<Response, Problem> {
    super::wire::check_query(&request)?;
    let admin = handle.load_full().ok_or_else(Problem::slow)?;
    let key =
        request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    if !key.is_some_and(|key| recovery::accepts(&admin.control.config(), key)) {
        let hint = "run `mast token reset` with this node's data directory or the cluster secret";
        return Err(Problem::new(401, "bad_recovery_key", "invalid recovery key", hint));
    }
    mast_base::warn!("creating a global token for `mast token reset`");
    let new = NewToken { description: "reset".into(), ..NewToken::default() };
    create(Caller::recovery(admin), Body(new)).await
}
