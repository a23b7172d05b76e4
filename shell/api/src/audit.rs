//! The route that lists the audit log.

use super::Routes;
use super::ownership::{is_of_shared_connector, redact_audit_record};
use super::wire::TenantPart;
use super::wire::{Caller, Page, Params, bad_cursor, json_response, page_size};
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_base::model::records::{AuditObject, TenantObject};
use mast_net::auth::permissions::Reader;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list))
}

/// Lists admin changes, newest first. A tenant token sees only its tenant's changes.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(TenantPart),
    responses((status = 200, body = Page<AuditObject>), (status = "4XX", body = Problem)))]
async fn list(caller: Caller, Params(query): Params<TenantPart>) -> Result<Response, Problem> {
    // The operator stays the reader, even if the query limits the caller to one tenant.
    let reader = caller.reader();
    let (caller, part) = caller.narrowed(query)?;
    let size = page_size(part.limit)?;
    let before = match &part.after {
        Some(text) => text.parse().map_err(|_| bad_cursor())?,
        None => u64::MAX,
    };
    let state = caller.admin.state();
    // A tenant must not see the records of an earlier tenant with the same name.
    let own = caller.tenant.as_deref().and_then(|tenant| state.get::<TenantObject>(&[tenant]));
    let since = own.map_or(0, |stored| stored.value.created);
    let seen = |audit: &&AuditObject| {
        let is_hidden = || matches!(reader, Reader::Tenant) && is_of_shared_connector(audit);
        caller.tenant.is_none() || (audit.tenant == caller.tenant && audit.at >= since && !is_hidden())
    };
    let all = state.audit.values().rev().map(|stored| &stored.value).filter(|audit| audit.number < before);
    let mut rest = all.filter(seen).peekable();
    let mut items: Vec<AuditObject> = rest.by_ref().take(size).cloned().collect();
    if matches!(reader, Reader::Tenant) {
        for record in &mut items {
            redact_audit_record(&state, record);
        }
    }
    let next = rest.peek().and(items.last()).map(|last| last.number.to_string());
    Ok(json_response(
        200,
        &Page {
            items,
            next,
            total: Some(state.audit.values().map(|stored| &stored.value).filter(seen).count()),
        },
    ))
}
