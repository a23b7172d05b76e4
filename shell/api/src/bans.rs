//! Routes that list, create and remove client bans.

use super::Routes;
use super::session_requests::SessionRequests;
use super::wire::TenantPart;
use super::wire::{Body, Caller, Names, Page, Params, json_response, json_with_etag, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::access::tokens;
use mast_admin::node::eviction::evict;
use mast_admin::objects::bans::{BanObject, invalid_ban};
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_base::task;
use mast_config::bans::{Ban, Banned};
use mast_core::time::Wall;
use mast_net::auth::{BanSource, Bans};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most API bans per tenant. Global bans have the same limit.
pub(super) const BANS_MAX: usize = 10_000;

/// A ban.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BanView {
    pub id: String,
    /// Absent if the ban applies to all tenants.
    pub tenant: Option<String>,
    /// A client ID pattern, in which `*` matches any text.
    pub client_id: Option<String>,
    pub user: Option<String>,
    /// An address or a network.
    pub address: Option<String>,
    /// The expiry time, in milliseconds since the epoch. Absent for a permanent ban.
    pub until: Option<u64>,
    pub reason: String,
    /// `api`; `file`, which can be changed only in the configuration file; or `flapping`, which the broker created.
    pub source: BanOrigin,
    /// 0 unless the ban was created through the API.
    pub revision: u64,
}

/// Where a ban comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BanOrigin {
    Api,
    /// The configuration file. The ban can be changed only there.
    File,
    /// The broker created it for a client that reconnects too often.
    Flapping,
}

/// A ban to create. Set exactly one of `client_id`, `user` and `address`.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBan {
    /// Default: the token's tenant, or all tenants with a global token.
    pub tenant: Option<String>,
    /// A client ID pattern, in which `*` matches any text.
    pub client_id: Option<String>,
    pub user: Option<String>,
    /// An address, or a network such as 192.0.2.0/24.
    pub address: Option<String>,
    #[serde(default)]
    pub reason: String,
    /// The ban's duration, in seconds.
    #[schema(minimum = 1)]
    pub expires_in: Option<u64>,
    /// The expiry time, in milliseconds since the epoch.
    pub until: Option<u64>,
}

/// A newly created ban.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreatedBan {
    /// The number of clients that it disconnected.
    pub disconnected: usize,
    #[serde(flatten)]
    pub about: BanView,
}

fn view(source: BanSource, ban: Ban, revision: u64) -> BanView {
    let (mut client_id, mut user, mut address) = (None, None, None);
    match ban.who {
        Banned::Client(text) | Banned::Pattern(text) => client_id = Some(text),
        Banned::User(text) => user = Some(text),
        Banned::Address(network) => address = Some(network.to_string()),
    }
    BanView {
        id: ban.id,
        tenant: ban.tenant,
        client_id,
        user,
        address,
        until: ban.until.map(|until| until.0),
        reason: ban.reason,
        source: match source {
            BanSource::Configuration => BanOrigin::File,
            BanSource::Administration => BanOrigin::Api,
            BanSource::Flapping => BanOrigin::Flapping,
        },
        revision,
    }
}

fn with_revision(admin: &Admin, source: BanSource, ban: Ban) -> BanView {
    let revision = admin.state().get::<BanObject>(&[&ban.id]).map_or(0, |stored| stored.revision);
    view(source, ban, revision)
}

/// An active ban. A tenant's caller sees only that tenant's bans, because global bans may name the clients of other
/// tenants.
fn find(caller: &Caller, id: &str) -> Result<BanView, Problem> {
    let found = caller.admin.control.auth.bans.get(id, Wall(caller.admin.now()));
    let seen = found.filter(|(_, ban)| caller.tenant.is_none() || caller.tenant == ban.tenant);
    seen.map(|(source, ban)| with_revision(&caller.admin, source, ban)).ok_or_else(|| Problem::missing("ban"))
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list, create)).routes(routes!(read, delete))
}

/// Lists the active bans from all sources.
#[utoipa::path(get, path = "/api/v1/bans", tag = "bans", params(TenantPart),
    responses((status = 200, body = Page<BanView>), (status = "4XX", body = Problem)))]
async fn list(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    let (caller, part) = caller.narrowed(query)?;
    let admin = &caller.admin;
    let mut bans = admin.control.auth.bans.list_of(caller.tenant.as_deref(), Wall(admin.now()));
    bans.sort_by(|(_, a), (_, b)| a.id.cmp(&b.id));
    let Page { items, total, next } = page_of(bans.iter().map(|entry| (entry.1.id.clone(), entry)), &part)?;
    let items =
        items.into_iter().map(|(source, ban)| with_revision(admin, *source, Ban::clone(ban))).collect();
    Ok(json_response(200, &Page::<BanView> { items, total, next }))
}

/// Returns a ban.
#[utoipa::path(get, path = "/api/v1/bans/{id}", tag = "bans",
    params(("id" = String, Path, description = "Ban ID")),
    responses((status = 200, body = BanView), (status = "4XX", body = Problem)))]
pub async fn read(caller: Caller, Names(id): Names<String>) -> Result<Response, Problem> {
    let view = find(&caller, &id)?;
    Ok(json_with_etag(200, view.revision, &view))
}

/// The expiry time of a new ban, in milliseconds since the epoch. `None` for a permanent ban.
fn expiry_of(new: &NewBan, now: u64) -> Result<Option<u64>, Problem> {
    match (new.expires_in, new.until) {
        (None, None) => Ok(None),
        (Some(0), None) => {
            Err(Problem::invalid("expires_in must be at least 1 second", "omit it for a permanent ban")
                .at("expires_in"))
        }
        (Some(seconds), None) => Ok(Some(now.saturating_add(seconds.saturating_mul(1000)))),
        (None, Some(until)) if until > now => Ok(Some(until)),
        (None, Some(_)) => {
            Err(Problem::invalid("until is in the past", "send milliseconds since the epoch, in the future")
                .at("until"))
        }
        (Some(_), Some(_)) => {
            Err(Problem::invalid("expires_in and until are mutually exclusive", "send at most one of them"))
        }
    }
}

/// Whether the ban's tenant has a session or a stored user of exactly the banned name.
async fn target_exists(caller: &Caller, ban: &BanObject) -> bool {
    let Some(tenant) = ban.tenant.as_deref() else { return false };
    let Ok(tenant_id) = caller.tenant(tenant) else { return false };
    if let Some(client) = &ban.client_id {
        let sessions = SessionRequests { caller, tenant, tenant_id };
        return sessions.find_after_move(client).await.is_ok_and(|session| session.is_some());
    }
    ban.user.as_deref().is_some_and(|user| caller.admin.state().get::<UserObject>(&[tenant, user]).is_some())
}

/// Checks a ban. A name that looks mistyped passes if it is banned already, or if a client has it, so that no client can
/// escape a ban by choosing such a name.
pub(super) async fn check(caller: &Caller, ban: &BanObject, is_stored: bool) -> Result<(), Problem> {
    let spec = ban.as_spec();
    let mistyped = spec.mistyped_name();
    let exists = is_stored || (mistyped.is_some() && target_exists(caller, ban).await);
    let Err(mistake) = spec.check(exists) else { return Ok(()) };
    let hint = if mistyped.as_ref() == Some(&mistake) {
        "if a client really has this name, name its tenant, or use `mast revoke`"
    } else {
        "correct it"
    };
    Err(invalid_ban(mistake, hint))
}

/// Creates a ban. Once the request returns, matching clients are refused, and those that were connected are
/// disconnected (0x98).
#[utoipa::path(post, path = "/api/v1/bans", tag = "bans", request_body = NewBan,
    responses((status = 201, body = CreatedBan), (status = "4XX", body = Problem)))]
pub async fn create(caller: Caller, Body(new): Body<NewBan>) -> Result<Response, Problem> {
    caller.may_write()?;
    let object = BanObject {
        id: tokens::generate_id().map_err(|_| Problem::no_random())?,
        until: expiry_of(&new, caller.admin.now())?,
        tenant: new.tenant.or_else(|| caller.tenant.clone()),
        client_id: new.client_id,
        user: new.user,
        address: new.address,
        reason: new.reason,
    };
    check(&caller, &object, false).await?;
    let ban = object.ban()?;
    let (wanted, admin) = (ban.clone(), Arc::clone(&caller.admin));
    let created = caller
        .requester()
        .change(|admin| async move {
            if let Some(tenant) = &object.tenant {
                caller.tenant(tenant)?;
            }
            check_new(&admin, &wanted)?;
            let mut batch = admin.batch(&caller.who);
            batch.put(&admin.state(), object)?;
            let revision = admin.commit(batch).await?;
            Ok(view(BanSource::Administration, wanted, revision))
        })
        .await?;
    let disconnected = disconnect_banned(admin, vec![ban]).await?;
    Ok(json_with_etag(201, created.revision, &CreatedBan { disconnected, about: created }))
}

/// Disconnects this node's clients that match new bans of one tenant, and returns their number.
pub(super) async fn disconnect_banned(admin: Arc<Admin>, bans: Vec<Ban>) -> Result<usize, Problem> {
    let Some(Ban { id, tenant, .. }) = bans.first().cloned() else { return Ok(0) };
    // A separate task, so that the eviction completes even if the request is cancelled.
    let evicted = task::spawn(async move {
        let new_only = Bans::default();
        new_only.replace(BanSource::Administration, bans.clone());
        let count = evict(&admin, &new_only, tenant.as_deref()).await?;
        mast_admin::node::lockout::follow_bans(&admin, &bans).await.map(|()| count)
    });
    evicted.await.ok().and_then(Result::ok).ok_or_else(|| {
        let message =
            format!("ban {id} is active, but some shards timed out: banned clients may still be connected");
        Problem::new(503, "slow", message, "list the sessions and disconnect the remaining clients")
    })
}

pub(super) fn check_new(admin: &Admin, wanted: &Ban) -> Result<(), Problem> {
    let (count, same) = admin.control.auth.bans.stored_like(wanted, Wall(admin.now()));
    if let Some(ban) = same {
        return Err(Problem::exists("ban", format!("its ID is {}; remove that ban first", ban.id)));
    }
    if count >= BANS_MAX {
        let message = format!("the limit of {BANS_MAX} bans per tenant is reached");
        return Err(Problem::invalid(message, "remove some, or combine several with a pattern or a network"));
    }
    Ok(())
}

/// Removes a ban, even if the broker created it automatically.
#[utoipa::path(delete, path = "/api/v1/bans/{id}", tag = "bans",
    params(("id" = String, Path, description = "Ban ID")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(id): Names<String>) -> Result<Response, Problem> {
    caller.may_write()?;
    let view = find(&caller, &id)?;
    if id.starts_with(mast_admin::objects::bans::SUSPENSION_PREFIX) {
        return Err(Problem::new(
            409,
            "suspended",
            "this ban suspends a tenant",
            "resume the tenant instead",
        ));
    }
    match view.source {
        BanOrigin::File => {
            let file = caller.admin.control.file_for(caller.reader());
            Err(Problem::of_file("this ban", &id, file.as_deref()))
        }
        BanOrigin::Flapping => lift(caller, view).await,
        BanOrigin::Api => {
            let name = id.clone();
            caller.remove::<BanObject>("ban", &[&name], |_, _| Ok(())).await
        }
    }
}

async fn lift(caller: Caller, ban: BanView) -> Result<Response, Problem> {
    caller
        .requester()
        .change(|admin| async move {
            let mut batch = admin.batch(&caller.who);
            let object = format!("ban/{}", ban.id);
            batch.note("delete", object, ban.tenant.as_deref())?;
            admin.commit(batch).await?;
            admin.control.auth.bans.lift(|other| other.id == ban.id);
            Ok(())
        })
        .await?;
    Ok(super::wire::done())
}
