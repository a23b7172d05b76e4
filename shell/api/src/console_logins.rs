//! Routes that show who is logged in to the console, and that end a person's logins.

use super::Routes;
use super::wire::{Caller, Names, Page, Params, TenantPart, json_response, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::access::{identity, personal_tokens};
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, utoipa::ToSchema)]
struct ConsoleLoginView {
    /// As in the audit log: `oidc:NAME`, `operator:ID` or a token's ID.
    who: String,
    /// Null for a global login.
    tenant: Option<String>,
    /// The highest role among the logins.
    role: Role,
    /// The number of logins.
    logins: u64,
    /// When the last of them expires.
    expires: u64,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct EndedLogins {
    pub ended: usize,
    #[serde(default)]
    pub revoked_tokens: usize,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_console_logins)).routes(routes!(end_console_logins))
}

/// Lists who is logged in to the console.
#[utoipa::path(get, path = "/api/v1/console-logins", tag = "operators",
    params(TenantPart),
    responses((status = 200, body = Page<ConsoleLoginView>), (status = "4XX", body = Problem)))]
async fn list_console_logins(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let (caller, part) = caller.narrowed(query)?;
    let mut views = BTreeMap::new();
    for (principal, login) in identity::active_logins(&caller.admin, caller.tenant.as_deref()) {
        let identity::Principal { who, tenant, role, .. } = principal;
        let key = format!("{}/{who}", tenant.as_deref().unwrap_or_default());
        let view = views.entry(key).or_insert(ConsoleLoginView { who, tenant, role, logins: 0, expires: 0 });
        view.role = view.role.max(role);
        view.logins += 1;
        view.expires = view.expires.max(login.expires);
    }
    Ok(json_response(200, &page_of(views.into_iter(), &part)?))
}

/// Ends all console logins of one person or token. The credential itself stays valid. For a single sign-on, it also revokes
/// the API tokens that the person has created.
#[utoipa::path(delete, path = "/api/v1/console-logins/{who}", tag = "operators",
    params(("who" = String, Path, description = "The name in the list of console logins")),
    responses((status = 200, body = EndedLogins), (status = "4XX", body = Problem)))]
async fn end_console_logins(caller: Caller, Names(who): Names<String>) -> Result<Response, Problem> {
    let change = caller.requester().change(|admin| async move {
        let tenant = caller.tenant.as_deref();
        let ended = identity::end_logins(&admin, &caller.who, tenant, &who).await?;
        // Such a person has no account to delete, so this is how mast learns of their removal.
        let revoked_tokens = if who.starts_with("oidc:") {
            personal_tokens::revoke(&admin, &caller.who, tenant, &who).await?
        } else {
            0
        };
        if ended + revoked_tokens == 0 {
            let hint = "use a name from `mast operator logins`, such as oidc:NAME or operator:TENANT:NAME";
            return Err(Problem::new(404, "missing", "there is no such console login", hint));
        }
        Ok(EndedLogins { ended, revoked_tokens })
    });
    Ok(json_response(200, &change.await?))
}
