//! A JSON Web Key Set (JWKS) fetched from a URL: at startup, periodically, and when a token refers to an unknown key.
//! Unknown keys cause at most one fetch per `jwt.jwks_pause`. If a fetch fails or the set is invalid, the previous keys
//! stay in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Uri, header::ACCEPT};
use tokio::{sync::Mutex, time::Instant};

use super::{
    http::client::{HttpClient, HttpSetupError},
    jwt_keys::{Key, MAX_JWKS_BYTES, parse_set},
    key_fetch::KeyFetch,
};
use mast_config::Jwt;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys from one JWKS URL, and the state of fetching them.
pub struct RemoteJwks {
    url: String,
    client: HttpClient,
    keys: ArcSwap<Vec<Key>>,
    /// The time of the last fetch and whether it succeeded. The lock is held during a fetch.
    last_fetch: Mutex<Option<(KeyFetch, bool)>>,
    refresh_interval: Duration,
    min_interval: Duration,
    /// The last fetch failed. Only the first failure in a row is logged.
    failing: AtomicBool,
}

impl RemoteJwks {
    /// Creates a key set that is empty until the first fetch. Returns `None` if no URL is configured.
    pub fn new(settings: &Jwt) -> Result<Option<Self>, HttpSetupError> {
        let Some(url) = settings.jwks_url.clone() else { return Ok(None) };
        let max = usize::try_from(MAX_JWKS_BYTES).unwrap_or(usize::MAX);
        Ok(Some(Self {
            client: HttpClient::new(&url, settings.jwks_ca_file.as_deref(), FETCH_TIMEOUT, max)?,
            url,
            keys: ArcSwap::default(),
            last_fetch: Mutex::new(None),
            refresh_interval: settings.jwks_refresh,
            min_interval: settings.jwks_pause,
            failing: AtomicBool::new(false),
        }))
    }

    /// Copies the keys of the instance that this one replaces, if the URL is the same.
    pub fn adopt(&self, previous: &RemoteJwks) {
        if previous.url == self.url {
            self.keys.store(previous.keys.load_full());
        }
    }

    pub(super) fn current(&self) -> Arc<Vec<Key>> {
        self.keys.load_full()
    }

    /// Whether the last fetch failed.
    pub(super) fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Relaxed)
    }

    /// Whether the set is empty only because no fetch has succeeded.
    pub(super) fn is_unknown(&self) -> bool {
        let has_succeeded = || self.last_fetch.try_lock().is_ok_and(|last| matches!(*last, Some((_, true))));
        self.keys.load().is_empty() && !has_succeeded()
    }

    /// Fetches the set if a refresh or retry is due.
    pub async fn keep_fresh(&self) {
        let mut last_fetch = self.last_fetch.lock().await;
        let wait = match *last_fetch {
            None => Duration::ZERO,
            Some((_, true)) => self.refresh_interval,
            Some((_, false)) => self.min_interval.min(self.refresh_interval),
        };
        if last_fetch.is_none_or(|(at, _)| at.elapsed() >= wait) {
            let began = Instant::now();
            let succeeded = self.fetch().await;
            *last_fetch = Some((KeyFetch::since(began), succeeded));
        }
    }

    /// Fetches the set for a token with an unknown key, unless the last fetch was too recent. The caller should repeat
    /// its lookup either way, because another task may have fetched the set in the meantime.
    pub async fn refetch(&self) {
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_none_or(|(at, _)| at.elapsed() >= self.min_interval) {
            let began = Instant::now();
            let succeeded = self.fetch().await;
            *last_fetch = Some((KeyFetch::since(began), succeeded));
        }
    }

    /// Like [`RemoteJwks::refetch`], for a token that has just arrived. Returns the age of the keys if they are still
    /// older than that.
    pub(super) async fn refresh_for_token(&self) -> Option<Duration> {
        let arrived = Instant::now();
        let last_fetch = *self.last_fetch.lock().await;
        if let Some((fetch, _)) = last_fetch {
            fetch.wait_if_due_soon(self.min_interval, arrived).await;
        }
        self.refetch().await;
        let (fetch, _) = (*self.last_fetch.lock().await)?;
        fetch.age_if_before(arrived)
    }

    async fn fetch(&self) -> bool {
        match self.try_fetch().await {
            Ok(keys) => {
                let known = self.keys.load();
                let names = |keys: &[Key]| keys.iter().map(|k| k.kid.clone()).collect::<Vec<_>>();
                if names(&known) != names(&keys) {
                    mast_base::info!(url = self.url, keys = keys.len(), "token keys were fetched");
                }
                self.keys.store(Arc::new(keys));
                self.failing.store(false, Ordering::Relaxed);
                true
            }
            Err(why) => {
                if !self.failing.swap(true, Ordering::Relaxed) {
                    let kept = self.keys.load().len();
                    mast_base::warn!(
                        url = self.url,
                        kept,
                        "token keys could not be fetched; will retry: {why}"
                    );
                }
                false
            }
        }
    }

    async fn try_fetch(&self) -> Result<Vec<Key>, String> {
        let uri: Uri = self.url.parse().map_err(|_| "invalid URL".to_owned())?;
        let request = Request::get(uri).header(ACCEPT, "application/json").body(Full::new(Bytes::new()));
        let (status, body) =
            self.client.send(request.map_err(|e| e.to_string())?).await.map_err(|e| e.to_string())?;
        if !status.is_success() {
            return Err(format!("status {}", status.as_u16()));
        }
        parse_set(&body)
    }
}
