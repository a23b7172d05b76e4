//! Building blocks of all routes: the caller, extractors for bodies, queries and paths, paging, and JSON responses.

use super::access;
use super::nodes::Forwarded;
use super::service_access;
use super::write_back::WriteBack;
use arc_swap::ArcSwapOption;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, MatchedPath, Path, Query, Request};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, header, request::Parts};
use axum::response::{IntoResponse, Response};
use mast_admin::Admin;
use mast_admin::access::identity::{Principal, credential_of};
use mast_admin::changes::scheduling::Requester;
use mast_admin::node::request_pools::RequestCharges;
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use mast_base::model::scope::Scope;
use mast_core::identity::SERVICE_USER_PREFIX;
use mast_core::ids::TenantId;
use mast_net::auth::permissions::Reader;
use mast_net::auth::services::ServiceLogin;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// Larger bodies are parsed on a blocking thread.
const MAX_INLINE_BODY_BYTES: usize = 64 << 10;
const DEFAULT_PAGE_SIZE: usize = 100;
/// The account of requests without a credential. No tenant can have this name.
const UNIDENTIFIED: &str = "_other";
/// The largest page size.
pub const PAGE_MAX: usize = 1000;

/// The API's handle on the broker. It is empty until the broker runs.
pub type AdminHandle = Arc<ArcSwapOption<Admin>>;

/// The authenticated caller of a request, and its permissions.
pub struct Caller {
    pub admin: Arc<Admin>,
    /// The ID of its token, `operator:ID` or `oidc:NAME`.
    pub who: String,
    /// The tenant to which the caller is limited. `None` for a global caller.
    pub tenant: Option<String>,
    read_only: bool,
    pub(super) role: Role,
    /// See [`Principal::credential`].
    pub(super) credential: String,
    /// The request's headers, for `If-Match` and cookies.
    pub(super) headers: HeaderMap,
    /// Keeps the request charged to its tenant for as long as the caller exists.
    pub(super) charges: Option<Arc<RequestCharges>>,
    /// Tenants from this ID on were created after the request began. Its names cannot mean them.
    next_tenant: TenantId,
    /// Set if the token is a service's secret. Only [`service_caller`] sets it.
    pub(super) service: Option<ServiceLogin>,
}

fn unauthorized(code: &'static str, what: &str) -> Problem {
    Problem::new(
        401,
        code,
        what,
        "send `Authorization: Bearer TOKEN`; `mast token create` creates tokens, and the first \
         one is in the file bootstrap-token in the data directory",
    )
}

pub(super) fn admin_of(handle: &AdminHandle) -> Result<Arc<Admin>, Problem> {
    handle.load_full().ok_or_else(|| {
        let hint = "try again when /readyz reports ready; in a cluster, send the request to an edge";
        Problem::new(503, "starting", "the broker is starting, or this is a core", hint)
    })
}

/// Authenticates a request by its login cookie or bearer token.
pub fn caller(handle: &AdminHandle, headers: &HeaderMap) -> Result<Caller, Problem> {
    let admin = admin_of(handle)?;
    if let Some(cookie) = access::login_cookie(headers) {
        return with_credential(handle, &credential_of(cookie), headers);
    }
    let given = bearer_token(headers)
        .ok_or_else(|| unauthorized("token_missing", "this request requires a token"))?;
    match admin.token_id(given) {
        Some(id) => with_credential(handle, &id, headers),
        None if admin.control.auth.services().find(given.as_bytes()).is_some() => {
            Err(service_access::only_publishing())
        }
        None => Err(unknown()),
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

/// The service whose secret is the bearer token, if the route accepts one. It has no credential for any other route or edge.
pub(super) fn service_caller(
    handle: &AdminHandle,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Option<Caller> {
    if !service_access::is_open(extensions) {
        return None;
    }
    let admin = handle.load_full()?;
    let login = admin.control.auth.services().find(bearer_token(headers)?.as_bytes())?;
    Some(Caller {
        who: format!("{SERVICE_USER_PREFIX}{}", login.name),
        service: Some(login),
        ..Caller::of_broker(admin)
    })
}

pub(super) fn unknown() -> Problem {
    unauthorized("token_unknown", "this token is unknown or has expired")
}

/// The caller with a credential that this or another edge has verified.
pub(super) fn with_credential(
    handle: &AdminHandle,
    credential: &str,
    headers: &HeaderMap,
) -> Result<Caller, Problem> {
    let admin = admin_of(handle)?;
    let next_tenant = admin.control.next_tenant();
    let Principal { who, tenant, role, credential } =
        Principal::find(&admin, credential).ok_or_else(unknown)?;
    Ok(Caller {
        admin,
        who,
        tenant,
        read_only: role < Role::Admin,
        role,
        credential,
        headers: headers.clone(),
        charges: None,
        next_tenant,
        service: None,
    })
}

impl FromRequestParts<AdminHandle> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, handle: &AdminHandle) -> Result<Caller, Problem> {
        if let Some(service) = service_caller(handle, &parts.headers, &parts.extensions) {
            check_query(parts)?;
            return Ok(Caller { charges: parts.extensions.get().cloned(), ..service });
        }
        let caller = match parts.extensions.get::<Forwarded>() {
            Some(forwarded) => with_credential(handle, &forwarded.token, &parts.headers),
            None => caller(handle, &parts.headers),
        }?;
        // The query is checked here because every route extracts a caller, but not every route parses its query.
        check_query(parts)?;
        let required = access::check(parts, caller.role)?;
        if required > Role::Viewer && !parts.method.is_safe() {
            crate::lockout::check_not_suspended(&caller)?;
        }
        let charges = parts.extensions.get().cloned();
        Ok(Caller { read_only: caller.read_only && required != Role::Operator, charges, ..caller })
    }
}

/// Rejects unknown query parameters. Ignoring a misspelt filter would return unfiltered results.
pub(super) fn check_query(parts: &Parts) -> Result<(), Problem> {
    let Ok(Query(given)) = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri) else { return Ok(()) };
    if given.is_empty() {
        return Ok(());
    }
    let path = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let known = super::query_of(&parts.method, path);
    let Some((unknown, _)) = given.iter().find(|(name, _)| !known.contains(&name.as_str())) else {
        return Ok(());
    };
    let hint = match known.as_slice() {
        [] => "this request takes no query parameters".to_owned(),
        known => format!("valid parameters: {}", known.join(", ")),
    };
    Err(Problem::new(400, "query", format!("unknown parameter {unknown}"), hint))
}

impl Caller {
    /// The part of the broker that the caller may see.
    pub(super) fn scope(&self) -> Scope<'_> {
        Scope::of(self.tenant.as_deref())
    }

    /// The same caller for a step of its request, without the request's preconditions.
    pub(super) fn duplicate(&self) -> Caller {
        Caller {
            admin: Arc::clone(&self.admin),
            who: self.who.clone(),
            tenant: self.tenant.clone(),
            credential: self.credential.clone(),
            headers: HeaderMap::new(),
            charges: self.charges.clone(),
            service: self.service.clone(),
            ..*self
        }
    }

    /// The same caller, whose names now also mean the tenants that its request has created.
    pub(super) fn with_new_tenants(self) -> Caller {
        Caller { next_tenant: self.admin.control.next_tenant(), ..self }
    }

    /// The broker itself, for reading. Other edges do not accept its requests.
    pub(super) fn of_broker(admin: Arc<Admin>) -> Caller {
        Caller {
            who: mast_admin::SELF.into(),
            read_only: true,
            role: Role::Viewer,
            ..Caller::recovery(admin)
        }
    }

    /// The holder of a valid recovery key.
    pub(super) fn recovery(admin: Arc<Admin>) -> Caller {
        Caller {
            next_tenant: admin.control.next_tenant(),
            admin,
            who: "token-reset".into(),
            tenant: None,
            read_only: false,
            role: Role::Admin,
            credential: String::new(),
            headers: HeaderMap::new(),
            charges: None,
            service: None,
        }
    }

    /// Runs changes and computations, and charges their time to the caller's tenant.
    pub(crate) fn requester(&self) -> Requester {
        let requester = self.admin.on_behalf_of(self.tenant.as_deref());
        if self.tenant.is_some() { requester.created_before(self.next_tenant) } else { requester }
    }

    /// Fails if the caller is read-only.
    pub fn may_write(&self) -> Result<(), Problem> {
        if self.read_only {
            let hint = "use a token that is not read-only";
            return Err(Problem::new(403, "read_only", "this token is read-only", hint));
        }
        Ok(())
    }

    /// Fails if the caller is limited to one tenant.
    pub fn is_global(&self) -> Result<(), Problem> {
        if self.tenant.is_some() {
            let hint = "use a global token";
            return Err(Problem::new(403, "scope", "this token is limited to one tenant", hint));
        }
        Ok(())
    }

    /// Determines which details of the node, such as file paths, the caller may see.
    pub fn reader(&self) -> Reader {
        if self.tenant.is_some() { Reader::Tenant } else { Reader::Operator }
    }

    /// Whether the caller may see this tenant's objects.
    pub fn sees(&self, tenant: &str) -> bool {
        self.tenant.as_deref().is_none_or(|own| own == tenant)
    }

    /// The ID of a served tenant that the caller may see. Another caller's tenant is reported as not found.
    pub fn tenant(&self, name: &str) -> Result<TenantId, Problem> {
        if !self.sees(name) {
            return Err(Problem::missing("tenant"));
        }
        if let Some(id) = self.admin.control.tenant(name) {
            return if id.0 < self.next_tenant.0 { Ok(id) } else { Err(Problem::missing("tenant")) };
        }
        if self.admin.state().is_being_restored(name) {
            return Err(mast_admin::jobs::restore::online::problem(name));
        }
        if self.admin.state().get::<mast_base::model::records::TenantObject>(&[name]).is_some() {
            let hint = "wait for the deletion to finish; the name can then be reused";
            return Err(Problem::new(409, "ending", "this tenant is being deleted", hint));
        }
        if self.admin.control.is_unloaded(name) {
            return Err(mast_admin::jobs::unloaded_tenants::problem(name));
        }
        Err(Problem::missing("tenant"))
    }

    /// The tenant that a query names, or else the caller's. `None` stands for all.
    pub(super) fn selected_tenant(&self, named: Option<String>) -> Result<Option<String>, Problem> {
        named.or_else(|| self.tenant.clone()).map(|name| self.tenant(&name).map(|_| name)).transpose()
    }

    /// The caller as limited to the tenant that a list's query names, and the page.
    pub(super) fn narrowed(self, query: TenantPart) -> Result<(Caller, Part), Problem> {
        let TenantPart { tenant, limit, after } = query;
        Ok((Caller { tenant: self.selected_tenant(tenant)?, ..self }, Part { limit, after }))
    }

    /// Fails if the request has an `If-Match` header that does not match `revision`.
    pub fn check_match(&self, revision: u64) -> Result<(), Problem> {
        let Some(wanted) = self.headers.get(header::IF_MATCH) else { return Ok(()) };
        let wanted = wanted.to_str().unwrap_or_default().trim().trim_matches('"');
        if wanted == "*" || wanted == revision.to_string() {
            return Ok(());
        }
        Err(Problem::new(
            412,
            "changed_meanwhile",
            format!("If-Match does not match the object's revision {revision}"),
            "read it again, and send the change with its revision",
        ))
    }
}

/// Extracts a JSON body. `T` rejects unknown fields. An empty body is accepted only if `T` is an `Option`.
pub struct Body<T>(pub T);

impl<T: DeserializeOwned + Send + 'static> FromRequest<AdminHandle> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, handle: &AdminHandle) -> Result<Body<T>, Problem> {
        let (write_back, headers) = (WriteBack::of(&request), request.headers().clone());
        let bytes =
            Bytes::from_request(request, handle).await.map_err(|rejection| match rejection.status() {
                StatusCode::PAYLOAD_TOO_LARGE => Problem::new(
                    413,
                    "body_too_large",
                    "the body is larger than limits.max_admin_body",
                    "send less, or raise limits.max_admin_body",
                ),
                _ => Problem::new(400, "body", "the body could not be read", "send it again"),
            })?;
        if bytes.len() <= MAX_INLINE_BODY_BYTES {
            return Body::parse(&bytes, write_back);
        }
        let requester = match caller(handle, &headers) {
            Ok(caller) => caller.requester(),
            Err(_) => admin_of(handle)?.on_behalf_of(Some(UNIDENTIFIED)),
        };
        requester.compute(move || Body::parse(&bytes, write_back)).await
    }
}

/// Serde describes an object by the name of its Rust type, which means nothing to the caller.
fn without_type_name(error: &str) -> String {
    match error.rsplit_once(", expected struct ") {
        Some((start, rest)) => {
            format!(
                "{start}, expected an object{}",
                rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric())
            )
        }
        None => error.to_owned(),
    }
}

impl<T: DeserializeOwned> Body<T> {
    fn parse(bytes: &[u8], write_back: Option<WriteBack>) -> Result<Body<T>, Problem> {
        let text: &[u8] = if bytes.is_empty() { b"null" } else { bytes };
        let text = text.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(text);
        let writable = write_back.map(|write_back| write_back.writable(text)).transpose()?.flatten();
        writable.map_or_else(|| serde_json::from_slice(text), serde_json::from_value).map(Body).map_err(
            |error| {
                let message = if bytes.is_empty() {
                    "the request has no body".to_owned()
                } else {
                    format!("invalid request body: {}", without_type_name(&error.to_string()))
                };
                Problem::new(400, "body", message, "send JSON as /api/v1/openapi.json describes it")
            },
        )
    }
}

/// For `deserialize_with`: distinguishes null, `Some(None)`, from an omitted field.
pub(super) fn present<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}

/// Extracts the query parameters. `T` rejects unknown ones.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned> FromRequestParts<AdminHandle> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, handle: &AdminHandle) -> Result<Params<T>, Problem> {
        let query = Query::<T>::from_request_parts(parts, handle).await.map_err(|error| {
            Problem::new(
                400,
                "query",
                format!("invalid query: {}", error.body_text()),
                "send the parameters that /api/v1/openapi.json describes",
            )
        })?;
        Ok(Params(query.0))
    }
}

/// Extracts the path parameters.
pub struct Names<T>(pub T);

impl<T: DeserializeOwned + Send> FromRequestParts<AdminHandle> for Names<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, handle: &AdminHandle) -> Result<Names<T>, Problem> {
        let path = Path::<T>::from_request_parts(parts, handle).await.map_err(|error| {
            Problem::new(400, "path", error.body_text(), "write names in the path as percent-encoded UTF-8")
        })?;
        Ok(Names(path.0))
    }
}

/// Selects a page of a list.
#[derive(Debug, Clone, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Part {
    /// The page size: 1 to 1000. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<usize>,
    /// `next` of the previous page.
    pub after: Option<String>,
}

/// Selects a page of a list that can be limited to one tenant.
#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantPart {
    /// Only the entries of this tenant.
    tenant: Option<String>,
    /// The page size: 1 to 1000. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// Validates the `limit` parameter, and applies its default.
pub fn page_size(limit: Option<usize>) -> Result<usize, Problem> {
    match limit {
        None => Ok(DEFAULT_PAGE_SIZE),
        Some(n) if (1..=PAGE_MAX).contains(&n) => Ok(n),
        Some(_) => Err(Problem::invalid(
            "limit must be 1 to 1000",
            "request fewer entries, and continue with `next`",
        )),
    }
}

/// The error for an invalid `after` parameter.
pub fn bad_cursor() -> Problem {
    Problem::invalid("after is not a valid cursor for this list", "use `next` from the previous page")
}

/// Percent-encodes a path segment or query value.
pub fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// A page of a list.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The number of entries on all pages, where the list knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
    /// To be sent as `after` for the next page; absent at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl<T> Page<T> {
    pub(super) fn whole(items: Vec<T>) -> Page<T> {
        Page { total: Some(items.len()), items, next: None }
    }
}

/// Returns the page that follows the cursor `after`. `all` yields each item with its cursor, in ascending order.
pub fn page_of<T>(all: impl Iterator<Item = (String, T)>, part: &Part) -> Result<Page<T>, Problem> {
    let size = page_size(part.limit)?;
    let after = part.after.as_deref();
    let mut total = 0;
    let mut rest =
        all.inspect(|_| total += 1).filter(|(name, _)| after.is_none_or(|after| name.as_str() > after));
    let (mut items, mut last) = (Vec::new(), None);
    for (name, item) in rest.by_ref().take(size) {
        items.push(item);
        last = Some(name);
    }
    let next = rest.last().and(last);
    Ok(Page { items, next, total: Some(total) })
}

/// A JSON response.
pub fn json_response<T: Serialize>(status: u16, value: &T) -> Response {
    let mut body = serde_json::to_vec(value).unwrap_or_default();
    body.push(b'\n');
    body.shrink_to_fit();
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// A JSON response with an object's revision as its `ETag`.
pub fn json_with_etag<T: Serialize>(status: u16, revision: u64, value: &T) -> Response {
    let mut response = json_response(status, value);
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{revision}\"")) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// An empty response with status 204.
pub fn done() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Validates a name: 1 to `max` bytes without control characters. `what` describes it in the error.
pub fn check_label(what: &str, name: &str, max: usize) -> Result<(), Problem> {
    if name.is_empty() || name.len() > max || name.chars().any(char::is_control) {
        let what = format!("{what} must be 1 to {max} bytes without control characters");
        return Err(Problem::invalid(what, "choose another"));
    }
    Ok(())
}

/// Validates a description: at most 1024 bytes without control characters.
pub fn check_description(text: &str) -> Result<(), Problem> {
    if text.len() > 1024 || text.chars().any(char::is_control) {
        let message = "a description must be at most 1024 bytes without control characters";
        return Err(Problem::invalid(message, "make it shorter").at("description"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paging_returns_every_item_once() {
        let all = ["a", "b", "c", "d", "e"];
        let (mut after, mut seen) = (None, Vec::new());
        loop {
            let part = Part { limit: Some(2), after };
            let named = all.iter().map(|n| ((*n).to_owned(), *n));
            let page = page_of(named, &part).unwrap_or_else(|p| panic!("{p:?}"));
            seen.extend(page.items);
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        assert_eq!(seen, all);
        assert!(page_size(Some(0)).is_err() && page_size(Some(1001)).is_err());
    }
}
