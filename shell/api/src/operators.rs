//! Routes for the console's password accounts.

use super::Routes;
use super::wire::{
    Body, Caller, Names, Page, Params, TenantPart, done, json_response, json_with_etag, page_of,
};
use crate::routing::routes;
use axum::Extension;
use axum::extract::ConnectInfo;
use axum::response::Response;
use mast_admin::access::{identity, personal_tokens};
use mast_base::model::operators::{OperatorObject, Role};
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

const MIN_PASSWORD: usize = 8;

#[derive(Serialize, utoipa::ToSchema)]
struct OperatorView {
    /// The login name: `NAME`, or `TENANT:NAME`.
    id: String,
    /// Null for a global account.
    tenant: Option<String>,
    role: Role,
    created: u64,
    revision: u64,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOperator {
    pub name: String,
    /// Absent: the caller's scope.
    pub tenant: Option<String>,
    pub role: Role,
    /// At least 8 characters.
    pub password: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperatorChange {
    pub role: Option<Role>,
    /// A new password ends the account's logins.
    pub password: Option<String>,
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct PasswordChange {
    current: String,
    password: String,
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_operators, create_operator))
        .routes(routes!(change_operator, delete_operator))
        .routes(routes!(change_password))
}

fn view(account: &OperatorObject, revision: u64) -> OperatorView {
    OperatorView {
        id: account.id.clone(),
        tenant: account.tenant().map(str::to_owned),
        role: account.role,
        created: account.created,
        revision,
    }
}

pub(super) fn check_password(password: Option<&str>) -> Result<(), Problem> {
    if password.is_some_and(|password| password.chars().count() < MIN_PASSWORD) {
        return Err(Problem::invalid(
            format!("a password must have at least {MIN_PASSWORD} characters"),
            "choose a longer one",
        )
        .at("password"));
    }
    Ok(())
}

pub(super) fn check_name(name: &str) -> Result<(), Problem> {
    if name.len() > 128
        || !name.starts_with(char::is_alphanumeric)
        || !name.chars().all(|c| c.is_alphanumeric() || "._-@+".contains(c))
    {
        return Err(Problem::invalid(
            "a name has up to 128 letters, digits and . _ - @ +, and starts with a letter or digit",
            "leave out TENANT:, and select the tenant separately",
        )
        .at("name"));
    }
    Ok(())
}

fn sees(caller: &Caller, account: &OperatorObject) -> bool {
    caller.scope().contains(account.scope())
}

fn find(caller: &Caller, id: &str) -> Result<OperatorObject, Problem> {
    caller
        .admin
        .state()
        .get(&[id])
        .filter(|stored| sees(caller, &stored.value))
        .map(|stored| stored.value.clone())
        .ok_or_else(|| Problem::missing("account"))
}

async fn hash_of(caller: &Caller, password: Option<String>) -> Result<Option<String>, Problem> {
    check_password(password.as_deref())?;
    super::users::hash_of(caller, password, None).await
}

/// Fails if a token with an expiry would create an account, set its password or raise its role, because accounts never expire.
pub(super) fn check_grant(
    caller: &Caller,
    former: Option<&OperatorObject>,
    account: &OperatorObject,
) -> Result<(), Problem> {
    let grants_access = former.is_none_or(|former| account.hash != former.hash || account.role > former.role);
    if grants_access && super::tokens::own_expiry(caller).is_some() {
        let message = "a token that expires cannot create an account, set its password or raise its role";
        return Err(Problem::new(403, "scope", message, "use an account, or a token without an expiry"));
    }
    Ok(())
}

/// Precedes the storing of an account, within the same change. A demoted account's tokens go first, so that the request can be
/// repeated after a failure.
pub(super) async fn prepare(caller: &Caller, account: &OperatorObject) -> Result<(), Problem> {
    account.tenant().map(|tenant| caller.tenant(tenant)).transpose()?;
    let former = caller
        .admin
        .state()
        .get::<OperatorObject>(&[&account.id])
        .map(|stored| (stored.value.role, stored.revision));
    if let Some((role, revision)) = former
        && account.role < role
    {
        caller.check_match(revision)?;
        personal_tokens::revoke_above_role(&caller.admin, &caller.who, account).await?;
    }
    Ok(())
}

/// Stores what `build` returns, with no other change in between.
async fn store(
    caller: Caller,
    status: u16,
    build: impl FnOnce(&Caller) -> Result<OperatorObject, Problem> + Send + 'static,
) -> Result<Response, Problem> {
    caller
        .requester()
        .change(|admin| async move {
            super::tokens::check_still_valid(&caller)?;
            let account = build(&caller)?;
            check_grant(&caller, find(&caller, &account.id).ok().as_ref(), &account)?;
            prepare(&caller, &account).await?;
            let revision = caller.store(&admin, account.clone()).await?;
            Ok(json_with_etag(status, revision, &view(&account, revision)))
        })
        .await
}

/// Lists the accounts visible to the caller.
#[utoipa::path(get, path = "/api/v1/operators", tag = "operators",
    params(TenantPart),
    responses((status = 200, body = Page<OperatorView>), (status = "4XX", body = Problem)))]
async fn list_operators(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let (caller, part) = caller.narrowed(query)?;
    let state = caller.admin.state();
    let seen = state.operators.values().filter(|stored| sees(&caller, &stored.value));
    Ok(json_response(
        200,
        &page_of(seen.map(|stored| (stored.value.id.clone(), view(&stored.value, stored.revision))), &part)?,
    ))
}

/// Creates an account.
#[utoipa::path(post, path = "/api/v1/operators", tag = "operators", request_body = NewOperator,
    responses((status = 201, body = OperatorView), (status = "4XX", body = Problem)))]
async fn create_operator(caller: Caller, Body(new): Body<NewOperator>) -> Result<Response, Problem> {
    check_name(&new.name)?;
    let id = match new.tenant.as_ref().or(caller.tenant.as_ref()) {
        Some(tenant) => caller
            .tenant(tenant)
            .map(|_| format!("{tenant}:{}", new.name))
            .map_err(|problem| problem.at("tenant"))?,
        None => new.name,
    };
    let hash = hash_of(&caller, Some(new.password)).await?.unwrap_or_default();
    store(caller, 201, move |caller| match find(caller, &id) {
        Ok(_) => Err(Problem::exists("account", "choose another name").at("name")),
        Err(_) => Ok(OperatorObject { id, hash, role: new.role, created: caller.admin.now() }),
    })
    .await
}

/// Changes an account's role or password. This also applies to its current logins. A lower role revokes the
/// account's API tokens that exceed it.
#[utoipa::path(patch, path = "/api/v1/operators/{id}", tag = "operators", request_body = OperatorChange,
    params(("id" = String, Path, description = "Account ID")),
    responses((status = 200, body = OperatorView), (status = "4XX", body = Problem)))]
async fn change_operator(
    caller: Caller,
    Names(id): Names<String>,
    Body(change): Body<OperatorChange>,
) -> Result<Response, Problem> {
    let hash = hash_of(&caller, change.password).await?;
    store(caller, 200, move |caller| {
        find(caller, &id).map(|old| OperatorObject {
            hash: hash.unwrap_or(old.hash),
            role: change.role.unwrap_or(old.role),
            ..old
        })
    })
    .await
}

/// Deletes an account, ends its logins, and revokes the API tokens that it has created.
#[utoipa::path(delete, path = "/api/v1/operators/{id}", tag = "operators",
    params(("id" = String, Path, description = "Account ID")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_operator(caller: Caller, Names(id): Names<String>) -> Result<Response, Problem> {
    delete(caller, id).await.map(|()| done())
}

pub(super) async fn delete(caller: Caller, id: String) -> Result<(), Problem> {
    caller.may_write()?;
    let change = caller.requester().change(|admin| async move {
        let account = find(&caller, &id)?;
        let revision = admin.state().get::<OperatorObject>(&[&id]).map_or(0, |stored| stored.revision);
        caller.check_match(revision)?;
        // The tokens go first, so that the request can be repeated after a failure.
        personal_tokens::revoke(&admin, &caller.who, account.tenant(), &format!("operator:{id}")).await?;
        let mut batch = admin.batch(&caller.who);
        batch.delete(&account);
        admin.commit(batch).await
    });
    change.await.map(drop)
}

/// Changes the caller's own password, which ends all its logins.
#[utoipa::path(put, path = "/api/v1/password", tag = "operators", request_body = PasswordChange,
    responses((status = 200, body = OperatorView), (status = "4XX", body = Problem)))]
async fn change_password(
    caller: Caller,
    peer: Option<Extension<ConnectInfo<SocketAddr>>>,
    Body(change): Body<PasswordChange>,
) -> Result<Response, Problem> {
    let id = caller
        .who
        .strip_prefix("operator:")
        .ok_or_else(|| {
            Problem::new(409, "no_password", "this login has no password", "log in with an account")
        })?
        .to_owned();
    identity::verify(&caller.admin, &id, change.current, peer.map(|peer| peer.ip())).await.map_err(
        |problem| match problem.status {
            401 => Problem::invalid("the current password is wrong", "enter it again").at("current"),
            _ => problem,
        },
    )?;
    change_operator(caller, Names(id), Body(OperatorChange { role: None, password: Some(change.password) }))
        .await
}
