//! Authenticates clients against an HTTP server. Only a valid response that allows the client accepts it, and only such
//! responses are cached. Any failure, from a refused connection to a malformed response, refuses the client.

pub mod authorization;
pub mod client;
pub(super) mod emqx;
pub(crate) mod template;
pub mod tenant;
pub(super) mod tls_advice;
pub mod wire;

use mast_base::sync::lock;
use mast_config::http_request::header;
use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use hyper::{
    Uri,
    header::{HeaderName, HeaderValue},
};
use mast_core::time::Wall;
use tokio::time::Instant;

use self::{
    client::{HttpClient, HttpSetupError},
    wire::{AuthRequest, Verdict},
};
use super::{
    chain::User,
    hash_pool::NO_TENANT,
    success_cache::{Digest, SuccessCache},
    verifier::NoRandom,
};
use mast_base::shares::{self, Shares, Turn, Turns};
use mast_config::{HttpAuth, HttpWire};

/// Maximum size of a response body.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// A tenant cannot use the last of this many parts of the request slots, so its slow requests do not delay other tenants.
const SLOT_PARTS: usize = 8;
/// The highest `limits.max_handshakes`. That setting is what bounds the waiting logins.
const MAX_WAITING: usize = 1_000_000;

/// `headers`, and one that marks a request about an open connection. A service needs it if it accepts a password only once.
fn recheck_headers(headers: &[(HeaderName, HeaderValue)]) -> Vec<(HeaderName, HeaderValue)> {
    let mut all = headers.to_vec();
    all.push((HeaderName::from_static("mast-recheck"), HeaderValue::from_static("true")));
    all
}

/// Why the HTTP authenticator cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum HttpAuthError {
    #[error("http_auth: {0}")]
    Setup(#[from] HttpSetupError),
    #[error("http_auth.headers_file {path}: {problem}")]
    Headers { path: String, problem: String },
    #[error("http_auth.url is not a valid URL")]
    Url,
    #[error(transparent)]
    Random(#[from] NoRandom),
}

/// The result of HTTP authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpLogin {
    Accepted(User),
    Refused,
    /// The server does not know the client; the next authenticator may.
    Unknown,
    /// The server did not respond, or its response was invalid. Holds the reason, for the log.
    Unavailable(String),
    /// No request was sent, because the login rate limit was reached.
    NotPermitted,
}

/// Counters for the metrics; they outlive a reload.
#[derive(Debug, Default)]
pub struct HttpCounts {
    pub accepted: AtomicU64,
    pub refused: AtomicU64,
    pub unknown: AtomicU64,
    pub unavailable: AtomicU64,
    /// The accepted logins that were served from the cache.
    pub remembered: AtomicU64,
}

/// Authenticates clients against one server, and caches successes.
pub struct HttpAuthenticator {
    client: HttpClient,
    template: template::Template,
    wire: HttpWire,
    headers: Vec<(HeaderName, HeaderValue)>,
    timeout: Duration,
    max_requests: usize,
    /// Created by the first login, which knows the broker's [`Shares`].
    request_slots: OnceLock<Arc<Turns>>,
    cache: Mutex<SuccessCache<User>>,
    pub counts: Arc<HttpCounts>,
}

impl HttpAuthenticator {
    /// Builds the authenticator and reads the files named in `settings`. Returns `None` if no URL is configured.
    pub fn new(settings: &HttpAuth) -> Result<Option<Self>, HttpAuthError> {
        let Some(url) = &settings.url else { return Ok(None) };
        mast_config::http_request::sample(url)
            .and_then(|url| url.parse::<Uri>().ok())
            .ok_or(HttpAuthError::Url)?;
        let mut headers: Vec<_> = settings.headers.iter().filter_map(|h| header(h)).collect();
        if let Some(path) = &settings.headers_file {
            let bad = |problem: String| HttpAuthError::Headers { path: path.display().to_string(), problem };
            let text = mast_base::user_file::Limit::SMALL.read_text(path).map_err(|e| bad(e.to_string()))?;
            for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
                let read = header(line);
                headers.push(read.ok_or_else(|| bad(format!("line {} is not a valid header", at + 1)))?);
            }
        }
        Ok(Some(Self {
            client: HttpClient::new(url, settings.ca_file.as_deref(), settings.timeout, MAX_RESPONSE_BYTES)?,
            template: template::Template::new(url, settings),
            wire: settings.wire,
            headers,
            timeout: settings.timeout,
            max_requests: settings.max_requests,
            request_slots: OnceLock::new(),
            cache: Mutex::new(SuccessCache::new(settings.cache_ttl, settings.cache_entries)?),
            counts: Arc::default(),
        }))
    }

    /// Whether a response can carry a tenant. A bare status code cannot, so its clients belong to the default tenant.
    pub(super) fn can_name_tenant(&self) -> bool {
        self.wire != HttpWire::Status
    }

    /// Waits for a request slot for as long as the server keeps responding to others.
    async fn acquire_slot(&self, shares: &Arc<Shares>, tenant: Option<&str>) -> Option<Turn> {
        let slots = self.request_slots.get_or_init(|| {
            let per_tenant = (self.max_requests - self.max_requests.div_ceil(SLOT_PARTS)).max(1);
            let capacity = shares::capacity_for_one_tenant(MAX_WAITING);
            Turns::new(shares, "http_auth_requests", (self.max_requests, per_tenant), capacity)
        });
        let HttpCounts { accepted, refused, unknown, remembered, .. } = &*self.counts;
        let responses = || {
            let all: u64 =
                [accepted, refused, unknown].iter().map(|count| count.load(Ordering::Relaxed)).sum();
            all.saturating_sub(remembered.load(Ordering::Relaxed))
        };
        let mut acquire = std::pin::pin!(slots.wait(tenant.unwrap_or(NO_TENANT)));
        loop {
            let before = responses();
            match tokio::time::timeout(self.timeout, &mut acquire).await {
                Ok(slot) => return slot.ok(),
                Err(_) if responses() == before => return None,
                Err(_) => {}
            }
        }
    }

    /// Returns the cached user if an identical request was recently accepted and its credential has not expired.
    pub fn remembers(&self, client: &AuthRequest<'_>, now: Wall) -> Option<User> {
        let cache = lock(&self.cache);
        let user = cache.get(&digest(&cache, client), Instant::now())?;
        if user.expires.is_some_and(|at| at <= now) {
            return None;
        }
        self.counts.remembered.fetch_add(1, Ordering::Relaxed);
        self.counts.accepted.fetch_add(1, Ordering::Relaxed);
        Some(user)
    }

    /// Sends the request to the server. `permitted` checks the rate limit once a request slot is free; it is skipped if
    /// an identical request was accepted before. The time of the request is charged to `tenant`.
    pub(crate) async fn request(
        &self,
        (shares, tenant): (&Arc<Shares>, Option<&str>),
        client: &AuthRequest<'_>,
        now: Wall,
        permitted: impl FnOnce() -> bool,
    ) -> HttpLogin {
        let slot = self.acquire_slot(shares, tenant).await;
        let verdict = async {
            // There is no slot if the server stopped responding while this login waited.
            let _slot = slot.ok_or("timed out")?;
            let accepted_before = {
                let cache = lock(&self.cache);
                cache.had(&digest(&cache, client))
            };
            // Credentials that were accepted before are not a guess, so they bypass the rate limit.
            if accepted_before || permitted() {
                self.verdict(client, &self.headers, now).await.map(Some)
            } else {
                Ok(None)
            }
        };
        let login = match tokio::time::timeout(self.timeout, verdict).await {
            Ok(Ok(None)) => HttpLogin::NotPermitted,
            Ok(Ok(Some(Verdict::Allow(user)))) => {
                let remaining = user.expires.map(|at| Duration::from_millis(at.millis_since(now)));
                let mut cache = lock(&self.cache);
                let digest = digest(&cache, client);
                cache.put_for(
                    user.tenant.as_deref().unwrap_or(client.listener),
                    digest,
                    User::clone(&user),
                    Instant::now(),
                    remaining,
                );
                HttpLogin::Accepted(*user)
            }
            Ok(Ok(Some(Verdict::Deny))) => HttpLogin::Refused,
            Ok(Ok(Some(Verdict::Ignore))) => HttpLogin::Unknown,
            Ok(Err(why)) => HttpLogin::Unavailable(why),
            Err(_) => HttpLogin::Unavailable("timed out".to_owned()),
        };
        let count = match &login {
            HttpLogin::Accepted(_) => &self.counts.accepted,
            HttpLogin::Refused => &self.counts.refused,
            HttpLogin::Unknown => &self.counts.unknown,
            HttpLogin::Unavailable(_) => &self.counts.unavailable,
            HttpLogin::NotPermitted => return login,
        };
        count.fetch_add(1, Ordering::Relaxed);
        login
    }

    /// The server's present verdict on a connected client of `tenant`. `None` if the server cannot be used.
    pub(super) async fn ask_again(
        &self,
        shares: &Arc<Shares>,
        tenant: &str,
        client: &AuthRequest<'_>,
        now: Wall,
    ) -> Option<Verdict> {
        let _slot = self.acquire_slot(shares, Some(tenant)).await?;
        let headers = recheck_headers(&self.headers);
        self.verdict(client, &headers, now).await.ok()
    }

    /// Removes the cached response that has accepted a client as `user`.
    pub(super) fn forget(&self, client: &AuthRequest<'_>, user: &User) {
        let mut cache = lock(&self.cache);
        let key = digest(&cache, client);
        cache.remove(user.tenant.as_deref().unwrap_or(client.listener), &key);
    }

    async fn verdict(
        &self,
        client: &AuthRequest<'_>,
        headers: &[(HeaderName, HeaderValue)],
        now: Wall,
    ) -> Result<Verdict, String> {
        let request = self.template.request(client, headers, || wire::request(self.wire, client));
        let Some(request) = request else { return Ok(Verdict::Deny) };
        let (status, body) = self.client.send(request).await.map_err(|e| e.to_string())?;
        wire::parse_response(
            self.wire,
            status,
            &body,
            super::changing_names::default_user(client).as_deref(),
            now,
        )
    }
}

/// The cache key, which covers every field of the request except the port. With it, no reconnect would hit the cache.
fn digest(cache: &SuccessCache<User>, client: &AuthRequest<'_>) -> Digest {
    let AuthRequest {
        client_id,
        user,
        password,
        address,
        port: _,
        version,
        clean_start,
        listener,
        certificate_cn,
    } = *client;
    let flag = |present: bool| u8::from(present);
    let flags = [
        version as u8,
        u8::from(clean_start),
        flag(user.is_some()),
        flag(password.is_some()),
        flag(certificate_cn.is_some()),
    ];
    let address = address.map(|a| a.to_string()).unwrap_or_default();
    cache.digest([
        &flags[..],
        client_id.as_bytes(),
        user.unwrap_or_default().as_bytes(),
        password.unwrap_or_default(),
        address.as_bytes(),
        listener.as_bytes(),
        certificate_cn.unwrap_or_default().as_bytes(),
    ])
}
