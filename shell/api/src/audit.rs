//! The route that lists the audit log.

use super::Routes;
use super::ownership::{is_of_shared_connector, redact_audit_record};
use super::wire::{Caller, Page, Params, bad_cursor, json_response, page_size};
use crate::routing::routes;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_base::model::records::{AuditObject, TenantObject};
use mast_core::history::parse_time;
use mast_core::time::Wall;
use mast_net::auth::permissions::Reader;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use utoipa::IntoParams;

/// A bulk change takes many requests. Their records are listed as one if each follows the previous within this time.
const MAX_PAUSE_MS: u64 = 10_000;
/// The most stored records in one entry. A page ends once it has this many.
const MAX_STORED_RECORDS: usize = 1000;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    /// Only the entries of this tenant.
    tenant: Option<String>,
    /// Only the changes whose caller contains this text. Case is ignored.
    who: Option<String>,
    /// Only this action, such as `delete`.
    action: Option<String>,
    /// Only the changes of an object whose name contains this text, such as `user/acme/ann`. Case is ignored.
    object: Option<String>,
    /// Only the changes from this time on: an age such as `2h`, a date, an ISO 8601 time or epoch milliseconds.
    since: Option<String>,
    /// Only the changes up to this time, in the same form.
    until: Option<String>,
    /// The page size: 1 to 1000. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// The conditions of a query. The texts are in lower case, and an empty one matches everything.
struct Filter {
    who: String,
    action: String,
    object: String,
    times: RangeInclusive<u64>,
}

impl Filter {
    fn new(query: &AuditQuery, now: Wall) -> Result<Filter, Problem> {
        let lowercase = |text: Option<&str>| text.unwrap_or_default().trim().to_lowercase();
        let since = time_of("since", query.since.as_deref(), now)?.unwrap_or(0);
        let until = time_of("until", query.until.as_deref(), now)?.unwrap_or(u64::MAX);
        Ok(Filter {
            who: lowercase(query.who.as_deref()),
            action: lowercase(query.action.as_deref()),
            object: lowercase(query.object.as_deref()),
            times: since..=until,
        })
    }

    fn matches(&self, record: &AuditObject) -> bool {
        let contains = |text: &str, part: &str| part.is_empty() || text.to_lowercase().contains(part);
        self.times.contains(&record.at)
            && (self.action.is_empty() || self.action == record.action)
            && contains(&record.who, &self.who)
            && record.subjects().iter().any(|object| contains(object, &self.object))
    }
}

fn time_of(name: &'static str, text: Option<&str>, now: Wall) -> Result<Option<u64>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let invalid = || {
        let hint = "give an age such as 2h, a date, or a time such as 2026-12-01T08:00Z";
        Problem::invalid(format!("{name} is not a time"), hint).at(name)
    };
    parse_time(text, now).map(|time| Some(time.0)).ok_or_else(invalid)
}

/// Whether two records are parts of one bulk change.
fn continues(newer: &AuditObject, older: &AuditObject) -> bool {
    !older.objects.is_empty() && newer.is_like(older) && newer.at.abs_diff(older.at) <= MAX_PAUSE_MS
}

/// Divides records, which are newest first, into changes. The records of other callers and tenants do not interrupt one.
fn group_by_change<'a>(records: impl Iterator<Item = &'a AuditObject>) -> Vec<Vec<&'a AuditObject>> {
    let mut changes = Vec::<Vec<&AuditObject>>::new();
    let mut latest = BTreeMap::new();
    for record in records {
        let index: &mut usize = latest.entry((&record.who, &record.tenant)).or_insert(changes.len());
        match changes.get_mut(*index) {
            Some(parts) if parts.len() < MAX_STORED_RECORDS && continues(parts[parts.len() - 1], record) => {
                parts.push(record)
            }
            _ => {
                *index = changes.len();
                changes.push(vec![record]);
            }
        }
    }
    changes
}

/// The entry for the parts of a change, which are newest first.
fn entry_of(parts: &[&AuditObject]) -> Option<AuditObject> {
    let (oldest, later) = parts.split_last()?;
    let mut entry = AuditObject::clone(oldest);
    for part in later.iter().rev() {
        entry.absorb(part);
    }
    Some(entry)
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list))
}

/// Lists admin changes, newest first. A tenant token sees only its tenant's changes.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(AuditQuery),
    responses((status = 200, body = Page<AuditObject>), (status = "4XX", body = Problem)))]
async fn list(caller: Caller, Params(query): Params<AuditQuery>) -> Result<Response, Problem> {
    let filter = Filter::new(&query, Wall(caller.admin.now()))?;
    let is_tenant = matches!(caller.reader(), Reader::Tenant);
    let tenant = caller.selected_tenant(query.tenant)?;
    let size = page_size(query.limit)?;
    let before: u64 = match &query.after {
        Some(text) => text.parse().map_err(|_| bad_cursor())?,
        None => u64::MAX,
    };
    let state = caller.admin.state();
    // A tenant must not see the records of an earlier tenant with the same name.
    let own = tenant.as_deref().and_then(|tenant| state.get::<TenantObject>(&[tenant]));
    let created = own.map_or(0, |stored| stored.value.created);
    let is_visible = |audit: &&AuditObject| {
        let is_hidden = || is_tenant && is_of_shared_connector(audit);
        tenant.is_none() || (audit.tenant == tenant && audit.at >= created && !is_hidden())
    };
    let mut changes =
        group_by_change(state.audit.values().rev().map(|stored| &stored.value).filter(is_visible));
    changes.retain(|parts| parts.iter().any(|part| filter.matches(part)));

    let mut items = Vec::<AuditObject>::new();
    let mut stored_records = 0;
    let mut next = None;
    for parts in changes.iter().filter(|parts| parts[0].number < before) {
        if items.len() == size || stored_records >= MAX_STORED_RECORDS {
            next = items.last().map(|last| last.number.to_string());
            break;
        }
        items.extend(entry_of(parts));
        stored_records += parts.len();
    }
    if is_tenant {
        for record in &mut items {
            redact_audit_record(&state, record);
        }
    }
    Ok(json_response(200, &Page { items, next, total: Some(changes.len()) }))
}
