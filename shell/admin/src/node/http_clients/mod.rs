//! The hidden MQTT clients through which callers of the API publish and wait for replies.
//!
//! There is one for each tenant and caller. It holds no authority of its own: every HTTP request is authenticated before it
//! gets one. A client has two connections, because publishes and subscription changes on one would wait for each other.

mod link;
mod publishes;
mod replies;

pub use publishes::{Failure, Publication};
pub use replies::{Expected, Reply};

use crate::Admin;
use mast_base::model::problem::Problem;
use mast_base::shares::{Charge, Pool, Shares};
use mast_base::sync::lock;
use mast_core::codec::Reason;
use mast_core::identity::Identity;
use mast_core::ids::TenantId;
use mast_core::time::Mono;
use mast_obs::metrics::Samples;
use publishes::Publishes;
use replies::Replies;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The most clients on a node. At the limit, a new one replaces an unused one.
const MAX_CLIENTS: u64 = 4096;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Tenant IDs are never reused, so a new tenant cannot get the client of a deleted one with the same name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    tenant: TenantId,
    user: Option<Box<str>>,
}

struct Entry {
    client: Arc<HttpClient>,
    last_used: Mono,
}

impl Entry {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.client) > 1
    }
}

/// What a caller is told about a message, or about the reply to it.
#[derive(Clone, Copy)]
pub enum Outcome {
    Published,
    Refused,
    Unconfirmed,
    Replied,
    NoReply,
}

pub struct HttpClients {
    entries: Mutex<BTreeMap<Key, Entry>>,
    pool: Arc<Pool>,
    /// By [`Outcome`].
    counts: [AtomicU64; 5],
}

/// Its connections open on first use, and again after they were lost. They close when it is dropped.
pub struct HttpClient {
    admin: Weak<Admin>,
    identity: Identity,
    publishes: mpsc::Sender<publishes::Job>,
    replies: OnceLock<mpsc::Sender<replies::Job>>,
    _charge: Charge,
}

impl HttpClients {
    pub(crate) fn new(shares: &Arc<Shares>) -> HttpClients {
        HttpClients {
            entries: Mutex::default(),
            pool: shares.pool("http_clients", MAX_CLIENTS),
            counts: Default::default(),
        }
    }

    /// The client with this identity. `tenant` is the name of its tenant, which is charged for it.
    ///
    /// # Errors
    /// The tenant has its share of the clients, and none is unused.
    pub fn get(admin: &Arc<Admin>, tenant: &str, identity: &Identity) -> Result<Arc<HttpClient>, Problem> {
        let clients = &admin.http_clients;
        let now = admin.clock.mono();
        let key = Key { tenant: identity.tenant, user: identity.principal.clone() };
        let mut entries = lock(&clients.entries);
        // A caller whose permissions have changed needs a new client.
        if let Some(entry) = entries.get_mut(&key).filter(|entry| entry.client.identity == *identity) {
            entry.last_used = now;
            return Ok(Arc::clone(&entry.client));
        }
        entries.remove(&key);
        while clients.pool.room(tenant) == 0 && remove_unused(&mut entries, key.tenant) {}
        let charge = clients.pool.try_charge(tenant, 1).map_err(|exceeded| {
            Problem::new(
                429,
                "throttled",
                exceeded.to_string(),
                "repeat it later, or use fewer tokens at once",
            )
        })?;
        let client = Arc::new(HttpClient {
            admin: Arc::downgrade(admin),
            identity: identity.clone(),
            publishes: link::spawn::<Publishes>(Arc::downgrade(admin), identity.clone()),
            replies: OnceLock::new(),
            _charge: charge,
        });
        entries.insert(key, Entry { client: Arc::clone(&client), last_used: now });
        Ok(client)
    }

    pub fn count(&self, outcome: Outcome) {
        self.counts[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn write_metrics(&self, out: &mut Samples) {
        let count = |outcome: Outcome| self.counts[outcome as usize].load(Ordering::Relaxed);
        for (label, outcome) in [
            ("published", Outcome::Published),
            ("refused", Outcome::Refused),
            ("unconfirmed", Outcome::Unconfirmed),
        ] {
            let help = "Messages and commands that were sent over HTTP, by outcome.";
            out.counter("mast_http_messages_total", help, &[("outcome", label)], count(outcome));
        }
        for (label, outcome) in [("replied", Outcome::Replied), ("no_reply", Outcome::NoReply)] {
            let help = "Commands over HTTP that waited for a reply, by outcome.";
            out.counter("mast_http_commands_total", help, &[("outcome", label)], count(outcome));
        }
        let open = lock(&self.entries).len() as u64;
        out.gauge("mast_http_clients", "Hidden clients that publish for callers of the API.", &[], open);
    }
}

/// Removes the least recently used client without a request, if possible one of `tenant`. Returns false if there is none.
fn remove_unused(entries: &mut BTreeMap<Key, Entry>, tenant: TenantId) -> bool {
    let unused = entries.iter().filter(|(_, entry)| !entry.is_in_use());
    let oldest = unused.min_by_key(|(key, entry)| (key.tenant != tenant, entry.last_used.0));
    let Some(key) = oldest.map(|(key, _)| key.clone()) else { return false };
    entries.remove(&key).is_some()
}

/// Closes idle clients until the broker stops.
pub(crate) async fn close_idle(admin: Weak<Admin>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(admin) = admin.upgrade() else { return };
        let now = admin.clock.mono();
        lock(&admin.http_clients.entries).retain(|_, entry| {
            entry.is_in_use() || Duration::from_micros(now.0.saturating_sub(entry.last_used.0)) < IDLE_TIMEOUT
        });
    }
}

impl HttpClient {
    /// Publishes in order, and returns once each message has its result. If this is cancelled, [`Publication::finish`] tells
    /// how far each has come.
    pub async fn publish(&self, publications: &[Publication]) {
        let (unfinished, mut finished) = mpsc::channel(1);
        for publication in publications {
            if self.publishes.send(publishes::Job::new(publication, unfinished.clone())).await.is_err() {
                return;
            }
        }
        drop(unfinished);
        finished.recv().await;
    }

    /// Subscribes for the reply to `command`, which the caller then publishes. The result fails if the connection is lost.
    ///
    /// # Errors
    /// The connection or the subscription was refused.
    pub async fn expect_reply(
        &self,
        command: &Publication,
        expected: Expected,
    ) -> Result<oneshot::Receiver<Reply>, Reason> {
        let jobs =
            self.replies.get_or_init(|| link::spawn::<Replies>(self.admin.clone(), self.identity.clone()));
        let (subscribed, result) = oneshot::channel();
        let job = replies::Job::new(command, expected, subscribed);
        jobs.send(job).await.map_err(|_| Reason::SERVER_UNAVAILABLE)?;
        result.await.unwrap_or(Err(Reason::SERVER_UNAVAILABLE))
    }
}
