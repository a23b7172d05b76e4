//! Restores one tenant's backup into the running broker, and starts the connectors of a restored copy.

use super::Routes;
use super::tenants::check_tenant_name;
use super::wire::{Body, Caller, Names, done, json_response};
use crate::routing::routes;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_admin::Admin;
use mast_admin::jobs::restore::online::{self, RestoreStatus, Upload};
use mast_admin::objects::alarms::Alarm;
use mast_admin::resources::held_connectors;
use mast_base::model::problem::Problem;
use mast_runtime::store_handle::StoreHandle;
use serde::{Deserialize, Serialize};

const MAX_PART_BODY: u64 = 1 << 20;
/// The most bytes of a part's body that are not its data.
const PART_OVERHEAD: u64 = 64;

/// Announces the upload of a tenant's backup.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The tenant in the backup.
    pub tenant: String,
    /// The size of the backup.
    #[schema(minimum = 1)]
    pub bytes: u64,
    /// Replace the tenant's data if it has any.
    #[serde(default)]
    pub force: bool,
}

impl RestoreRequest {
    pub const fn new(tenant: String, bytes: u64, force: bool) -> RestoreRequest {
        RestoreRequest { tenant, bytes, force }
    }
}

/// A part of a backup.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestorePart {
    /// The number of bytes in the earlier parts.
    offset: u64,
    /// Up to `part_bytes` bytes, in base64.
    data: String,
}

impl RestorePart {
    pub fn new(offset: u64, data: &[u8]) -> RestorePart {
        RestorePart { offset, data: STANDARD.encode(data) }
    }
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(begin_restore))
        .routes(routes!(read_restore, upload_restore))
        .routes(routes!(release_connectors))
}

/// An alarm for each tenant that an interrupted restore has left closed, and one for held connectors.
pub(super) async fn alarms(admin: &Admin) -> Vec<Alarm> {
    let alarm = |tenant: String| Alarm {
        kind: "restore".to_owned(),
        critical: true,
        message: format!(
            "the restore of tenant {tenant} was interrupted, so the tenant is closed; repeat `mast restore --online`"
        ),
        subject: tenant,
        tenant: None,
    };
    let mut alarms = Vec::from_iter(online::interrupted(admin).await.into_iter().map(alarm));
    if held_connectors::has_any(admin) {
        alarms.push(Alarm {
            kind: "restore".to_owned(),
            critical: true,
            message: "connectors are off, because this broker is a restored copy; if it replaces the original, run \
                      `mast connector start`"
                .to_owned(),
            subject: "$connectors".to_owned(),
            tenant: None,
        });
    }
    alarms
}

/// The largest backup that this node has room for. A single node's disk holds it twice: as the upload, and in the store.
fn room(admin: &Admin, tenant: &str) -> Result<u64, Problem> {
    let config = admin.control.config();
    let disk = rustix::fs::statvfs(&config.data_dir).map_err(|error| Problem {
        message: format!("cannot measure the data disk: {error}"),
        ..Problem::slow()
    })?;
    let half = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(config.store.reserve_bytes) / 2;
    Ok(match admin.control.store() {
        StoreHandle::Own(store) => {
            half.min(store.space_left().saturating_add(admin.control.log_use(tenant).bytes))
        }
        StoreHandle::Shared(_) => half,
    })
}

/// Begins an online restore. Send the backup's parts to the same node next.
#[utoipa::path(post, path = "/api/v1/restores", tag = "node", request_body = RestoreRequest,
    responses((status = 201, body = RestoreStatus), (status = "4XX", body = Problem)))]
async fn begin_restore(caller: Caller, Body(request): Body<RestoreRequest>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let RestoreRequest { tenant, bytes, force } = request;
    check_tenant_name(&tenant).map_err(|problem| problem.at("tenant"))?;
    if bytes == 0 {
        return Err(Problem::invalid("a backup is never empty", "send the size of the file").at("bytes"));
    }
    let room = room(&caller.admin, &tenant)?;
    if bytes > room {
        let message = format!("the backup has {bytes} bytes, but this node has room for {room}");
        let hint =
            "make room on the data disk or raise store.max_bytes, or restore while the broker is stopped";
        return Err(Problem::new(413, "too_large", message, hint));
    }
    let body = u64::from(caller.admin.control.config().limits.max_admin_body).min(MAX_PART_BODY);
    let upload = Upload::new(tenant, bytes, body.saturating_sub(PART_OVERHEAD) / 4 * 3);
    Ok(json_response(201, &online::begin(&caller.admin, caller.who.clone(), upload, force).await?))
}

/// Uploads the next part of a backup. After the last one, the node verifies the backup and restores the tenant.
#[utoipa::path(put, path = "/api/v1/restores/{id}", tag = "node", request_body = RestorePart,
    params(("id" = String, Path, description = "Restore ID")),
    responses((status = 200, body = RestoreStatus), (status = "4XX", body = Problem)))]
async fn upload_restore(
    caller: Caller,
    Names(id): Names<String>,
    Body(part): Body<RestorePart>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let RestorePart { offset, data } = part;
    let decode = move || {
        STANDARD
            .decode(data)
            .map_err(|_| Problem::invalid("data is not base64", "encode it with padding").at("data"))
    };
    let data = caller.requester().compute(decode).await?;
    Ok(json_response(200, &online::add_part(&caller.admin, &id, offset, data).await?))
}

/// Returns the status of one of this node's latest restores.
#[utoipa::path(get, path = "/api/v1/restores/{id}", tag = "node",
    params(("id" = String, Path, description = "Restore ID")),
    responses((status = 200, body = RestoreStatus), (status = "4XX", body = Problem)))]
async fn read_restore(caller: Caller, Names(id): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(json_response(200, &caller.admin.restores.status(&id)?))
}

/// Starts the connectors of a broker that was restored from another's backup. It does nothing if they are not held.
#[utoipa::path(delete, path = "/api/v1/connector-hold", tag = "node",
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn release_connectors(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    caller
        .requester()
        .change(|admin| async move { held_connectors::release(&admin, &caller.who).await })
        .await?;
    Ok(done())
}
