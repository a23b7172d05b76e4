//! The route that lists the client certificates that expire soon.

use super::wire::{AdminHandle, Caller, Params, json_response};
use super::{Routes, busiest, nodes};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::statistics::activity;
use mast_base::model::problem::Problem;
use mast_core::activity::short_name;
use mast_core::ids::TenantId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

const DEFAULT_WITHIN_SECS: u64 = 30 * 86_400;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct CertificateQuery {
    /// Absent: the caller's tenant, or all tenants for a global caller.
    tenant: Option<String>,
    /// Seconds from now. Default: 30 days.
    within: Option<u64>,
    #[param(minimum = 1, maximum = 250)]
    limit: Option<usize>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct ExpiringCertificate {
    /// Milliseconds since the epoch.
    pub expires: u64,
    pub tenant: String,
    pub client: String,
    pub subject: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct ExpiringCertificates {
    /// The earliest expiry is first.
    pub items: Vec<ExpiringCertificate>,
    pub limit: usize,
    /// Further certificates expire in this time.
    pub more: bool,
    /// The edges that did not respond.
    pub missing: Option<Vec<String>>,
}

impl ExpiringCertificates {
    fn keep_earliest(&mut self) {
        self.items.sort();
        self.items.dedup();
        self.more |= self.items.len() > self.limit;
        self.items.truncate(self.limit);
    }
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(routes!(list_client_certificates).layer(from_fn_with_state(handle.clone(), merge)))
}

async fn merge(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, |all: &mut ExpiringCertificates, part| {
        all.items.extend(part.items);
        all.more |= part.more;
        all.keep_earliest();
    })
    .await
}

/// When the certificate of a client's latest connection expires.
pub(super) fn expiry_of(admin: &Admin, tenant: TenantId, client: &str) -> Option<u64> {
    let activity = admin.control.auth.activity();
    activity.read(|tenants| {
        Some(tenants.get(&tenant)?.devices().get(short_name(client))?.certificate()?.expires.0)
    })
}

/// Lists the recently seen devices whose certificate has expired or expires soon.
#[utoipa::path(get, path = "/api/v1/client-certificates", tag = "sessions",
    params(CertificateQuery),
    responses((status = 200, body = ExpiringCertificates), (status = "4XX", body = Problem)))]
async fn list_client_certificates(
    caller: Caller,
    Params(query): Params<CertificateQuery>,
) -> Result<Response, Problem> {
    let limit = busiest::limit_of(query.limit, 50)?;
    let only = caller.selected_tenant(query.tenant)?.map(|name| caller.tenant(&name)).transpose()?;
    let latest =
        query.within.unwrap_or(DEFAULT_WITHIN_SECS).saturating_mul(1000).saturating_add(caller.admin.now());
    let registry = caller.admin.control.registry();
    let found = activity::read(&caller.admin, caller.requester(), move |tenants| {
        let mut found = ExpiringCertificates { items: Vec::new(), limit, more: false, missing: None };
        for (id, tables) in tenants.iter().filter(|(id, _)| only.is_none_or(|only| only == **id)) {
            let Some(tenant) = registry.name(*id) else { continue };
            for (client, device) in tables.devices() {
                let Some(certificate) =
                    device.certificate().filter(|certificate| certificate.expires.0 <= latest)
                else {
                    continue;
                };
                found.items.push(ExpiringCertificate {
                    expires: certificate.expires.0,
                    tenant: tenant.to_owned(),
                    client: client.to_string(),
                    subject: certificate.subject.to_string(),
                });
                if found.items.len() > 2 * limit {
                    found.keep_earliest();
                }
            }
        }
        found.keep_earliest();
        found
    });
    Ok(json_response(200, &found.await?))
}
