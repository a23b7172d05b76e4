//! A tenant's HTTP authenticator. It sends the same requests as the node's, within the tenant's share and destinations.

use super::template::Template;
use super::wire::{self, AuthRequest, Verdict};
use super::{digest, recheck_headers};
use crate::auth::chain::User;
use crate::auth::success_cache::SuccessCache;
use crate::auth::tenant_identity::{Egress, Endpoint, RequestError};
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use mast_base::sync::lock;
use mast_config::HttpWire;
use mast_config::http_request::header;
use mast_config::http_request::sample;
use mast_config::tenant_identity::{HttpSettings, InvalidSetting};
use mast_core::time::Wall;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const CACHE_ENTRIES: usize = 256;
/// Larger responses are not cached.
const MAX_CACHED_BYTES: usize = 1024;
/// The most bytes of client ID, user name and password together. A template can repeat them.
const MAX_CREDENTIAL_BYTES: usize = 8 << 10;

pub struct TenantHttp {
    endpoint: Endpoint,
    template: Template,
    wire: HttpWire,
    headers: Vec<(HeaderName, HeaderValue)>,
    cache: Mutex<SuccessCache<User>>,
}

impl TenantHttp {
    pub fn new(settings: &HttpSettings<'_>, egress: Egress) -> Result<TenantHttp, InvalidSetting> {
        let HttpSettings { url, http, ca } = settings;
        let cache = SuccessCache::new(http.cache_ttl, CACHE_ENTRIES);
        Ok(TenantHttp {
            endpoint: Endpoint::new(("url", &sample(url).unwrap_or_default()), *ca, http.timeout, egress)?,
            template: Template::new(url, http),
            wire: http.wire,
            headers: http.headers.iter().filter_map(|line| header(line)).collect(),
            cache: Mutex::new(cache.map_err(|error| InvalidSetting::new("cache_ttl", error))?),
        })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The server's verdict, or `None` if the rate limit, which `permitted` checks, prevented the request.
    pub async fn request(
        &self,
        client: &AuthRequest<'_>,
        now: Wall,
        permitted: impl FnOnce() -> bool,
    ) -> Result<Option<Verdict>, RequestError> {
        let AuthRequest { client_id, user, password, .. } = *client;
        if client_id.len() + user.map_or(0, str::len) + password.map_or(0, <[u8]>::len) > MAX_CREDENTIAL_BYTES
        {
            return Ok(Some(Verdict::Deny));
        }
        let key = digest(&lock(&self.cache), client);
        let cached = lock(&self.cache).get(&key, Instant::now());
        if let Some(user) = cached.filter(|user| user.expires.is_none_or(|at| at > now)) {
            return Ok(Some(Verdict::Allow(Box::new(user))));
        }
        let slot = self.endpoint.slot().await?;
        // Credentials that were accepted before are not a guess, so they bypass the rate limit.
        let accepted_before = lock(&self.cache).had(&key);
        if !accepted_before && !permitted() {
            return Ok(None);
        }
        let Some(request) = self.template.request(client, &self.headers, || wire::request(self.wire, client))
        else {
            return Ok(Some(Verdict::Deny));
        };
        let (status, body) = self.endpoint.send(slot, request).await?;
        let verdict = self.parse(client, status, &body, now).map_err(RequestError::Failed)?;
        if let (Verdict::Allow(user), true) = (&verdict, body.len() <= MAX_CACHED_BYTES) {
            let remaining = user.expires.map(|at| Duration::from_millis(at.millis_since(now)));
            lock(&self.cache).put(key, User::clone(user), Instant::now(), remaining);
        }
        Ok(Some(verdict))
    }

    /// The server's present verdict on a connected client. `None` if the server cannot be used.
    pub(in crate::auth) async fn ask_again(&self, client: &AuthRequest<'_>, now: Wall) -> Option<Verdict> {
        let slot = self.endpoint.slot().await.ok()?;
        let headers = recheck_headers(&self.headers);
        let Some(request) = self.template.request(client, &headers, || wire::request(self.wire, client))
        else {
            return Some(Verdict::Deny);
        };
        let (status, body) = self.endpoint.send(slot, request).await.ok()?;
        self.parse(client, status, &body, now).ok()
    }

    /// Removes the cached response for a client.
    pub(in crate::auth) fn forget(&self, client: &AuthRequest<'_>) {
        let mut cache = lock(&self.cache);
        let key = digest(&cache, client);
        cache.remove("", &key);
    }

    fn parse(
        &self,
        client: &AuthRequest<'_>,
        status: StatusCode,
        body: &[u8],
        now: Wall,
    ) -> Result<Verdict, String> {
        let user = crate::auth::changing_names::default_user(client);
        wire::parse_response(self.wire, status, body, user.as_deref(), now)
    }
}
