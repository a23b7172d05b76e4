//! Routes that report hourly usage, as pages of JSON or as a CSV file.

use super::wire::{Caller, Page, Params, bad_cursor, json_response};
use super::{Routes, usage_range};
use crate::routing::routes;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use mast_admin::statistics::usage::report::{RowId, Selection};
use mast_admin::statistics::usage::{self, created_at};
use mast_base::model::problem::Problem;
use mast_base::model::usage::HOUR_MS;
use mast_base::task;
use mast_base::timestamp::rfc3339;
use mast_obs::http_server::Streaming;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_PAGE_SIZE: usize = 100;
/// Larger than for other lists, because each page of totals reads the whole range.
const MAX_PAGE_SIZE: usize = 10_000;
/// A download is abandoned if its client takes no page for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CSV_HEADER: &str = "from,to,tenant,tenant_created,tenant_deleted,complete,peak_connections,connection_seconds,\
                          messages_in,messages_out,bytes_in,bytes_out,peak_storage_bytes,storage_byte_hours\r\n";

/// What a row covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum Period {
    /// One hour.
    #[default]
    Hour,
    /// The whole range.
    Total,
}

/// Selects usage rows.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct UsageQuery {
    /// Only this tenant. A global caller also gets the deleted tenants that had this name.
    tenant: Option<String>,
    /// The start, in UTC: `2026-03`, `2026-03-01` or `2026-03-01T14:00:00Z`. Default: the start of the range's last month.
    from: Option<String>,
    /// The end, which is excluded, at most 366 days after `from`. Default: the end of the current hour.
    to: Option<String>,
    /// `hour` (the default) for a row per tenant and hour, or `total` for a row per tenant.
    #[param(inline)]
    period: Option<Period>,
    /// The page size: 1 to 10000. Default: 100. A CSV file has all rows regardless.
    #[param(minimum = 1, maximum = 10000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// A tenant's usage during a period, on all nodes.
#[derive(Debug, Default, Serialize, utoipa::ToSchema)]
struct UsageRow {
    /// The period's start, in milliseconds since the epoch.
    from: u64,
    /// Its end, which is excluded.
    to: u64,
    tenant: String,
    /// Tells apart tenants that have had the same name. Milliseconds since the epoch; 0 for a tenant of the
    /// configuration file.
    tenant_created: u64,
    tenant_deleted: bool,
    /// False while the period has not ended, or its last figures may not be stored yet.
    complete: bool,
    peak_connections: u64,
    connection_seconds: u64,
    /// PUBLISH packets received from clients.
    messages_in: u64,
    /// PUBLISH packets sent to clients.
    messages_out: u64,
    /// The bytes of all MQTT packets received.
    bytes_in: u64,
    bytes_out: u64,
    /// Storage covers the log, offline queues and retained messages.
    peak_storage_bytes: u64,
    storage_byte_hours: u64,
}

impl UsageRow {
    fn csv_line(&self) -> String {
        // The name is the only text. It has no separators or quotes, but may start with `-`, as a formula does.
        let guard =
            if self.tenant.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') { "" } else { "'" };
        let name = self.tenant.replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "?");
        let created = if self.tenant_created == 0 { String::new() } else { rfc3339(self.tenant_created) };
        let (from, to) = (rfc3339(self.from), rfc3339(self.to));
        let figures = [
            self.peak_connections,
            self.connection_seconds,
            self.messages_in,
            self.messages_out,
            self.bytes_in,
            self.bytes_out,
            self.peak_storage_bytes,
            self.storage_byte_hours,
        ];
        let figures = figures.map(|figure| figure.to_string()).join(",");
        format!("{from},{to},{guard}{name},{created},{},{},{figures}\r\n", self.tenant_deleted, self.complete)
    }
}

fn parse_cursor(text: &str) -> Option<RowId> {
    let mut parts = text.splitn(3, '/');
    let (hour, created) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some((hour, (parts.next()?.to_owned(), created)))
}

/// A request's rows, which are read one page at a time.
struct Report {
    caller: Caller,
    selection: Selection,
}

impl Report {
    fn new(caller: Caller, query: UsageQuery) -> Result<Report, Problem> {
        let tenant = query.tenant.or_else(|| caller.tenant.clone());
        let mut created = None;
        if let Some(name) = tenant.as_deref().filter(|_| caller.tenant.is_some()) {
            caller.tenant(name)?;
            created = Some(created_at(&caller.admin.state(), name));
        }
        let limit = query.limit.unwrap_or(DEFAULT_PAGE_SIZE);
        if !(1..=MAX_PAGE_SIZE).contains(&limit) {
            let message = format!("limit must be 1 to {MAX_PAGE_SIZE}");
            return Err(Problem::invalid(message, "request fewer rows, and continue with `next`"));
        }
        let selection = Selection {
            hours: usage_range::hours(query.from.as_deref(), query.to.as_deref(), caller.admin.now())?,
            is_hourly: query.period.unwrap_or_default() == Period::Hour,
            tenant,
            created,
            after: query.after.map(|text| parse_cursor(&text).ok_or_else(bad_cursor)).transpose()?,
            limit,
        };
        Ok(Report { caller, selection })
    }

    async fn next_page(&mut self) -> Result<Page<UsageRow>, Problem> {
        let (admin, selection) = (&self.caller.admin, &mut self.selection);
        // Read first, so that a row cannot be marked complete by a save that it does not include.
        let first_incomplete = usage::first_incomplete_hour(admin);
        let page = usage::page(admin, self.caller.tenant.as_deref(), selection.clone()).await?;
        selection.after = page.rows.keys().next_back().filter(|_| page.has_more).cloned();
        let (registry, state) = (admin.control.registry(), admin.state());
        let items = page.rows.into_iter().map(|((start, (tenant, created)), totals)| {
            let end = if selection.is_hourly { start + 1 } else { selection.hours.end };
            UsageRow {
                from: u64::from(start) * HOUR_MS,
                to: u64::from(end) * HOUR_MS,
                tenant_deleted: registry.id(&tenant).is_none() || created_at(&state, &tenant) != created,
                tenant,
                tenant_created: created,
                complete: end <= first_incomplete,
                peak_connections: totals.peak_connections,
                connection_seconds: totals.counts.connection_millis.saturating_add(500) / 1000,
                messages_in: totals.counts.messages_in,
                messages_out: totals.counts.messages_out,
                bytes_in: totals.counts.bytes_in,
                bytes_out: totals.counts.bytes_out,
                peak_storage_bytes: totals.peak_storage,
                storage_byte_hours: totals.storage_byte_hours,
            }
        });
        let items = items.collect();
        let next = selection.after.as_ref().map(|(hour, (name, created))| format!("{hour}/{created}/{name}"));
        Ok(Page { items, total: None, next })
    }

    async fn next_csv_lines(&mut self) -> Result<String, Problem> {
        Ok(self.next_page().await?.items.iter().map(UsageRow::csv_line).collect())
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_usage)).routes(routes!(download_usage))
}

/// Lists stored usage by hour and then by tenant. Periods without usage have no row. A tenant's caller sees only that
/// tenant.
#[utoipa::path(get, path = "/api/v1/usage", tag = "usage", params(UsageQuery),
    responses((status = 200, body = Page<UsageRow>), (status = "4XX", body = Problem)))]
async fn list_usage(caller: Caller, Params(query): Params<UsageQuery>) -> Result<Response, Problem> {
    Ok(json_response(200, &Report::new(caller, query)?.next_page().await?))
}

/// Streams the rows of `/api/v1/usage` as CSV. A failure after the response has started closes the connection.
#[utoipa::path(get, path = "/api/v1/usage.csv", tag = "usage", params(UsageQuery),
    responses((status = 200, content_type = "text/csv", body = String), (status = "4XX", body = Problem)))]
async fn download_usage(caller: Caller, Params(query): Params<UsageQuery>) -> Result<Response, Problem> {
    let mut report = Report::new(caller, UsageQuery { limit: Some(MAX_PAGE_SIZE), ..query })?;
    let first = CSV_HEADER.to_owned() + &report.next_csv_lines().await?;
    let (running, (pages, mut receiver)) = (Arc::new(()), tokio::sync::mpsc::channel(1));
    let streaming = Streaming(Arc::downgrade(&running));
    // `None` marks the end, so that an abandoned download cannot pass for a complete one.
    task::spawn(async move {
        let _running = running;
        while let Ok(Ok(room)) = tokio::time::timeout(STALL_TIMEOUT, pages.reserve()).await {
            if report.selection.after.is_none() {
                return room.send(None);
            }
            let Ok(lines) = report.next_csv_lines().await else { return };
            room.send(Some(lines));
        }
    });
    let rest = stream::poll_fn(move |cx| {
        receiver
            .poll_recv(cx)
            .map(|page| page.ok_or_else(|| io::Error::other("the report failed")).transpose())
    });
    let headers = [
        ("content-type", "text/csv; charset=utf-8"),
        ("content-disposition", "attachment; filename=\"usage.csv\""),
    ];
    let body = axum::body::Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok((headers, axum::Extension(streaming), body).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_name_cannot_start_a_formula_or_another_csv_cell() {
        for (name, cell) in [("acme", "acme"), ("-A1", "'-A1"), ("=a,\"b", "'?a??b")] {
            let line = UsageRow { tenant: name.to_owned(), ..UsageRow::default() }.csv_line();
            assert_eq!(line.split(',').nth(2), Some(cell));
            assert_eq!(line.split(',').count(), CSV_HEADER.split(',').count());
        }
    }
}
