//! Routes for a tenant's own client CA, token issuer, database of users, HTTP authenticator and host name.

use super::Routes;
use super::change::removed_by_put;
use super::ownership::{self, Decisions};
use super::wire::{
    Body, Caller, Names, Page, Params, Part as PageQuery, done, json_response, json_with_etag, page_of,
};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::ownership::Lockable;
use mast_admin::objects::tenant_identity::{ClaimObject, IdentityObject};
use mast_admin::resources::tenant_identity::claims_of;
use mast_admin::state::Stored;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::given::Settings;
use mast_config::secret;
use mast_config::tenant_identity::{InvalidSetting, Part};
use mast_net::auth::tenant_identity::{Prepared, RequestError};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
struct IdentityView {
    /// `authorization`, `ca`, `host`, `http`, `jwt` or `postgres`.
    name: &'static str,
    /// The keys that are set. Each secret is shown as `********`.
    settings: BTreeMap<String, Value>,
    revision: u64,
    /// The operator manages it. The tenant cannot change it, and gets no `settings` or `warnings`.
    locked: bool,
    /// `active`; `pending` for a host name that awaits approval; `invalid` if this node cannot load the settings.
    state: &'static str,
    /// When its certificate expires, or the last of several CAs, in milliseconds since the epoch.
    expires: Option<u64>,
    /// Likely mistakes. In the response to PUT, also the stored keys that it removed by omitting them.
    warnings: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct IdentitySettings {
    /// See docs/identity.md. `********` keeps a stored secret, unless the URL or its CA changes. `null` removes a key.
    #[serde(default)]
    settings: BTreeMap<String, Value>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_identity)).routes(routes!(
        read_identity,
        put_identity,
        patch_identity,
        delete_identity
    ))
}

fn missing() -> Problem {
    Problem::new(
        404,
        "missing",
        "there are no such identity settings",
        "set authorization, ca, host, http, jwt or postgres with PUT",
    )
}

pub(super) fn stored(admin: &Admin, tenant: &str, part: Part) -> Option<Stored<IdentityObject>> {
    admin.state().get(&[tenant, part.name()]).cloned()
}

fn find(caller: &Caller, tenant: &str, name: &str) -> Result<Stored<IdentityObject>, Problem> {
    caller.tenant(tenant)?;
    Part::parse(name).and_then(|part| stored(&caller.admin, tenant, part)).ok_or_else(missing)
}

fn view(caller: &Caller, Stored { value: object, revision }: &Stored<IdentityObject>) -> IdentityView {
    let (identities, now) = (caller.admin.control.auth.identities(), caller.admin.now());
    let is_visible = ownership::check(caller, object).is_ok();
    let active = identities.get(&object.tenant, object.part);
    let expires = active.as_ref().and_then(Prepared::expires).map(|at| at.0);
    let mut warnings = vec![
        (expires.is_some_and(|at| at <= now), "the certificate has expired"),
        (object.is_pending(), "the host name is not served until the operator runs `mast host approve`"),
    ];
    let failure;
    match &active {
        Some(Prepared::Authorization(service)) => {
            failure = service
                .failure()
                .map(|cause| format!("the latest request failed, so its operation was denied: {cause}"));
            warnings.extend(failure.iter().map(|text| (true, text.as_str())));
        }
        Some(Prepared::Ca(ca)) => warnings.extend([
            (
                ca.tls.crl_expires().is_some_and(|at| at.0 <= now),
                "a CRL has expired, so recent revocations may be missing",
            ),
            (
                identities.get(&object.tenant, Part::Host).is_none(),
                "without an approved host name, the CA applies only on this tenant's own listeners",
            ),
        ]),
        Some(Prepared::Jwt(issuer)) => {
            warnings.push((
                issuer.lacks_audience(),
                "audience is not set, so tokens issued for other services are accepted too",
            ));
            warnings.extend(issuer.binding_warning().map(|text| (true, text)));
            warnings.extend(issuer.key_warnings().iter().map(|text| (true, text.as_str())));
        }
        Some(Prepared::Postgres(database)) => {
            failure = database.failure().map(|cause| format!("the latest lookup failed: {cause}"));
            warnings.extend(failure.iter().map(|text| (true, text.as_str())));
        }
        Some(Prepared::Host(_) | Prepared::Http(_)) | None => {}
    }
    IdentityView {
        name: object.part.name(),
        settings: if is_visible { object.settings.masked() } else { BTreeMap::new() },
        revision: *revision,
        locked: object.is_locked(),
        state: match active {
            Some(_) => "active",
            None if object.is_pending() => "pending",
            None => "invalid",
        },
        expires,
        warnings: warnings
            .into_iter()
            .filter(|(applies, _)| *applies && is_visible)
            .map(|(_, text)| text.to_owned())
            .collect(),
    }
}

/// Lists the parts of its identity that a tenant has set.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/identity", tag = "identity",
    params(("tenant" = String, Path, description = "The tenant"), PageQuery),
    responses((status = 200, body = Page<IdentityView>), (status = "4XX", body = Problem)))]
async fn list_identity(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(page): Params<PageQuery>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let all = Part::ALL.into_iter().filter_map(|part| stored(&caller.admin, &tenant, part));
    let views = all.map(|stored| view(&caller, &stored)).map(|view| (view.name.to_owned(), view));
    Ok(json_response(200, &page_of(views, &page)?))
}

/// Shows a tenant's client CA, host name, HTTP authenticator, token issuer or database of users.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/identity/{name}", tag = "identity",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http`, `jwt` or `postgres`")),
    responses((status = 200, body = IdentityView), (status = "4XX", body = Problem)))]
async fn read_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let stored = find(&caller, &tenant, &name)?;
    Ok(json_with_etag(200, stored.revision, &view(&caller, &stored)))
}

/// Creates or replaces a part. A new host name is served only after the global operator approves it.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/identity/{name}", tag = "identity", request_body = IdentitySettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http`, `jwt` or `postgres`")),
    responses((status = 200, body = IdentityView), (status = "4XX", body = Problem)))]
async fn put_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Body(body): Body<IdentitySettings>,
) -> Result<Response, Problem> {
    write(caller, (tenant, name), body.settings, false, Decisions::default()).await
}

/// Changes only the keys that it names, and creates the part if it is not set.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/identity/{name}", tag = "identity", request_body = IdentitySettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http`, `jwt` or `postgres`")),
    responses((status = 200, body = IdentityView), (status = "4XX", body = Problem)))]
async fn patch_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Body(body): Body<IdentitySettings>,
) -> Result<Response, Problem> {
    write(caller, (tenant, name), body.settings, true, Decisions::default()).await
}

/// Deletes a part. Connections that it authenticated stay open.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/identity/{name}", tag = "identity",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http`, `jwt` or `postgres`")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(super) async fn delete_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let deleted = admin.change(|admin| async move {
        let stored = find(&caller, &tenant, &name)?;
        ownership::check(&caller, &stored.value)?;
        caller.check_match(stored.revision)?;
        let mut batch = admin.batch(&caller.who);
        batch.delete_identity(&stored.value);
        admin.commit(batch).await
    });
    deleted.await.map(|_| done())
}

/// The settings that determine where requests go.
fn destination(settings: &Settings) -> [Option<&Value>; 3] {
    ["url", "jwks_url", "ca"].map(|key| settings.get(key))
}

/// The settings after a change. With `merge`, keys that it omits stay.
fn changed(
    part: Part,
    former: &Settings,
    change: &Settings,
    merge: bool,
) -> Result<Settings, InvalidSetting> {
    let mut settings = if merge { former.clone() } else { Settings::new() };

    for (key, value) in change {
        if value.is_null() && part.key(key).is_some() {
            settings.remove(key);
        } else if let Some(key) = part.key(key) {
            let value =
                secret::restored(key, value, former).map_err(|problem| InvalidSetting::new(key, problem))?;
            settings.insert(key.to_owned(), value);
        } else {
            settings.insert(key.clone(), value.clone());
        }
    }
    // Otherwise a secret could be read by pointing the authenticator at one's own server.
    for key in ["headers", "body", "password", "url", "jwks_url"] {
        let is_reused = change.get(key).is_none_or(|value| secret::has_mask(key, value));
        let is_secret = settings.get(key).is_some_and(|value| secret::holds_secret(key, value));
        if is_secret && is_reused && destination(&settings) != destination(former) {
            return Err(InvalidSetting::new(
                key,
                "the server changes, so send its secrets again or remove them",
            ));
        }
    }
    Ok(settings)
}

/// Checks what depends on the time or the network. Unchanged keys are exempt, so that an outage blocks no other change.
async fn check_changes(
    admin: &Admin,
    prepared: &Prepared,
    settings: &Settings,
    former: &Settings,
) -> Result<(), Problem> {
    let (key, outcome) = match prepared {
        Prepared::Ca(_) | Prepared::Host(_) => {
            let key = if matches!(prepared, Prepared::Ca(_)) { "ca" } else { "cert" };
            let expired =
                prepared.expires().filter(|at| at.0 <= admin.now() && settings.get(key) != former.get(key));
            return expired.map_or(Ok(()), |at| {
                Err(InvalidSetting::new(
                    key,
                    format!("it expired at {}", mast_base::timestamp::rfc3339(at.0)),
                )
                .into())
            });
        }
        _ if destination(settings) == destination(former) => return Ok(()),
        Prepared::Authorization(service) => ("url", service.endpoint().check().await),
        Prepared::Http(http) => ("url", http.endpoint().check().await),
        Prepared::Jwt(issuer) => ("jwks_url", issuer.check().await),
        Prepared::Postgres(database) => ("url", database.check().await),
    };
    outcome.map_err(|error| match error {
        RequestError::Busy => Problem::new(429, "throttled", error.to_string(), "try again"),
        RequestError::Destination(_) => {
            let hint = "check the URL, or ask the operator to allow it";
            Problem::new(422, "destination", format!("{key}: {error}"), hint).at(key)
        }
        RequestError::TimedOut | RequestError::TooLarge | RequestError::Failed(_) => {
            InvalidSetting::new(key, error).into()
        }
    })
}

/// Fails if another tenant or the node has one of the object's claims. Only the global operator learns which.
pub(super) fn check_claims(caller: &Caller, object: &IdentityObject) -> Result<(), Problem> {
    let (key, what) = match object.part {
        Part::Ca => ("ca", "CA"),
        Part::Host => ("name", "host name"),
        Part::Jwt => ("issuer", "issuer"),
        Part::Authorization | Part::Http | Part::Postgres => return Ok(()),
    };
    let of_node = caller.admin.own_claims(object.part);
    let state = caller.admin.state();
    for value in &object.claims {
        let holder = match state.get::<ClaimObject>(&[object.part.name(), value]) {
            Some(claim) if claim.value.tenant == object.tenant => continue,
            Some(claim) => format!("tenant {}", claim.value.tenant),
            None if of_node.contains(value) => "the broker itself".to_owned(),
            None => continue,
        };
        let hint = match caller.tenant {
            Some(_) => "use another one, or ask the operator".to_owned(),
            None => format!("it is used by {holder}"),
        };
        return Err(Problem::new(409, "claimed", format!("this {what} is already in use"), hint).at(key));
    }
    Ok(())
}

/// Validates a change, and returns the object to store.
pub(super) async fn prepare(
    caller: &Caller,
    (tenant, part): (String, Part),
    former: Option<&IdentityObject>,
    (change, merge): (&Settings, bool),
    decisions: Decisions,
) -> Result<IdentityObject, Problem> {
    if let Some(former) = former {
        ownership::check(caller, former)?;
    }
    let before = former.map(|former| former.settings.expose().clone()).unwrap_or_default();
    let settings = changed(part, &before, change, merge)?;
    let approved = match (part, decisions.approved, former) {
        (Part::Ca | Part::Host, ..) => false,
        (_, Some(approved), _) => approved,
        (_, None, Some(former)) if destination(&before) == destination(&settings) => former.approved,
        (Part::Authorization | Part::Http | Part::Jwt | Part::Postgres, None, _) => caller.tenant.is_none(),
    };
    let (draft, admin) = (
        IdentityObject {
            tenant,
            part,
            settings: settings.into(),
            approved,
            claims: Vec::new(),
            locked: None,
        },
        Arc::clone(&caller.admin),
    );
    let parsed = task::spawn_blocking(move || (draft.prepare(&admin), draft));
    let (prepared, mut object) = parsed.await.map_err(|_| Problem::slow())?;
    let prepared = prepared?;
    mast_config::unfilled::check_change(part, object.settings.expose(), &before)?;
    if part == Part::Jwt {
        mast_config::audience::check_change(object.settings.expose(), &before)?;
    }
    check_changes(&caller.admin, &prepared, object.settings.expose(), &before).await?;
    object.claims = claims_of(&prepared);
    if part == Part::Host {
        object.approved = decisions
            .approved
            .unwrap_or(former.is_some_and(|former| former.approved && former.claims == object.claims));
    }
    ownership::decide_lock(caller, former, &mut object, decisions.locked);
    Ok(object)
}

pub(super) async fn write(
    caller: Caller,
    (tenant, name): (String, String),
    change: Settings,
    merge: bool,
    decisions: Decisions,
) -> Result<Response, Problem> {
    caller.may_write()?;
    caller.tenant(&tenant)?;
    let (admin, part) = (Arc::clone(&caller.admin), Part::parse(&name).ok_or_else(missing)?);
    let (former, revision) =
        stored(&admin, &tenant, part).map_or((None, 0), |at| (Some(at.value), at.revision));
    caller.check_match(revision)?;
    // Outside the change lock, which other tenants wait for.
    let object =
        prepare(&caller, (tenant.clone(), part), former.as_ref(), (&change, merge), decisions).await?;
    let before = former.iter().flat_map(|former| former.settings.keys());
    let removed =
        before.filter(|key| !object.settings.expose().contains_key(*key) && !change.contains_key(*key));
    let mut warnings = Vec::from_iter(removed.map(|key| removed_by_put(key)));
    if object.is_locked() && former.as_ref().is_some_and(|former| !former.is_locked()) {
        warnings.push(ownership::LOCKED_BY_SECRET.to_owned());
    }

    let committed = admin.change(|admin| async move {
        caller.tenant(&tenant)?;
        let current = stored(&admin, &tenant, part).map_or(0, |stored| stored.revision);
        caller.check_match(current)?;
        if current != revision {
            let message = "change not applied: it conflicts with a concurrent change".to_owned();
            return Err(Problem { message, ..Problem::write_conflict() });
        }
        check_claims(&caller, &object)?;
        let mut batch = admin.batch(&caller.who);
        batch.put_identity(&admin.state(), object.clone(), former.as_ref())?;
        let revision = admin.commit(batch).await?;
        Ok(view(&caller, &Stored { value: object, revision }))
    });
    let mut view = committed.await?;
    view.warnings.extend(warnings);
    Ok(json_with_etag(200, view.revision, &view))
}
