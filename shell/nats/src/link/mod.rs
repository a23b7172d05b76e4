//! Flow control on an edge's link to the NATS servers (docs/adr/0010).
//!
//! All of an edge's traffic shares one connection, in order, so a large message or a burst would hold up leases,
//! acknowledgements and even the pings that keep the connection open. A fast link drains quickly enough, and is used
//! *directly*. A slow one is *paced*: bulk data crosses it in small frames, only a few of which are in transit at a time.
//!
//! [`monitor`] decides which applies. [`channel`] is the paced transport. It connects edges to each other, for QoS 0, and in
//! a [`tunnel`] it connects an edge's [`session`] to a [`relay`] that uses JetStream on its behalf.

pub(super) mod blobs;
pub(super) mod channel;
pub(super) mod digest;
mod monitor;
mod noise;
pub(super) mod operation;
pub(super) mod relay;
pub(super) mod session;
mod stall;
pub(super) mod subscriptions;
mod tunnel;
pub(super) mod window;

use super::NatsOptions;
use super::api::{Api, ApiError};
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ids::TenantId;
use monitor::{Measurements, PROBE_TIMEOUT};
use session::Session;
use stall::StallDetector;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// On a paced link, a smaller batch is published directly.
const SMALL_BATCH_BYTES: usize = 8 << 10;
/// A payload of this size is sent in pieces even on a fast link, which may have become slow since its last test.
const HUGE_BYTES: usize = 1 << 20;
/// Digests cross ahead of all other relayed traffic, so a paced link carries only this much.
const MAX_PACED_DIGEST_BYTES: usize = 64 << 10;
/// A probe that takes this long has waited in a queue.
const QUEUED_PROBE: Duration = Duration::from_millis(500);
/// How long a request waits for a relay to be found.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// The tenant whose share of the link the current task's reads use.
    static READER: TenantId;
}

/// Runs `work` so that its reads count as the tenant's.
pub(super) async fn on_behalf_of<T>(tenant: Option<TenantId>, work: impl Future<Output = T>) -> T {
    match tenant {
        Some(tenant) => READER.scope(tenant, work).await,
        None => work.await,
    }
}

/// A tenant's group in a [`mast_base::fair::FairQueue`].
pub(super) const fn group_of(tenant: TenantId) -> u64 {
    1 << 32 | tenant.0 as u64
}

/// The group of the current task's traffic with a stream: its tenant's, or else one for that stream.
pub(super) fn current_group(stream: &str) -> u64 {
    READER.try_with(|tenant| group_of(*tenant)).unwrap_or_else(|_| crc32fast::hash(stream.as_bytes()).into())
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Relay {
    /// The last one was lost, and the search for another goes on.
    Unknown,
    /// There is none, so everything is sent directly.
    Absent,
    /// Its subject.
    At(String),
}

/// A probe that was answered.
#[derive(Clone, Copy, Debug)]
struct Probe {
    sent: Instant,
    round_trip: Duration,
}

/// The link's state, for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkFigures {
    pub paced: bool,
    pub round_trip: Duration,
    pub queue_delay: Duration,
    /// Bytes per second; 0 if unknown.
    pub rate: u64,
    pub relayed_bytes: u64,
}

/// An edge's link.
#[derive(Debug)]
pub(super) struct Link {
    /// The state bucket, without this link.
    api: Api,
    root: String,
    node: String,
    is_external: bool,
    is_replicated: bool,
    paced: watch::Sender<bool>,
    measurements: Mutex<Measurements>,
    stall: StallDetector,
    probe_requested: Notify,
    test_requested: Notify,
    last_probe: watch::Sender<Option<Probe>>,
    relay: watch::Sender<Relay>,
    session: Mutex<Option<Arc<Session>>>,
    relayed_bytes: AtomicU64,
}

impl Link {
    /// Measures the link, and keeps doing so in the background.
    pub async fn start(api: &Api, options: &NatsOptions) -> Arc<Link> {
        let link = Arc::new(Link {
            api: api.for_stream(format!("KV_{}_state", options.root)),
            root: options.root.clone(),
            node: options.node.clone(),
            is_external: options.external.is_some(),
            is_replicated: options.replicas > 1,
            paced: watch::Sender::new(false),
            measurements: Mutex::default(),
            stall: StallDetector::default(),
            probe_requested: Notify::new(),
            test_requested: Notify::new(),
            last_probe: watch::Sender::new(None),
            relay: watch::Sender::new(Relay::Absent),
            session: Mutex::default(),
            relayed_bytes: AtomicU64::new(0),
        });
        link.measure_at_start().await;
        task::spawn(monitor::run(Arc::clone(&link)));
        link
    }

    pub fn is_paced(&self) -> bool {
        *self.paced.borrow()
    }

    pub const fn stall(&self) -> &StallDetector {
        &self.stall
    }

    /// The bytes exchanged with relays so far.
    pub fn relayed_bytes(&self) -> u64 {
        self.relayed_bytes.load(Ordering::Relaxed)
    }

    pub fn figures(&self) -> LinkFigures {
        let measured = lock(&self.measurements);
        LinkFigures {
            paced: self.is_paced(),
            round_trip: measured.round_trip(),
            queue_delay: measured.queue_delay(),
            rate: measured.rate(),
            relayed_bytes: self.relayed_bytes(),
        }
    }

    /// Whether reads go through the relay.
    pub fn relays_reads(&self) -> bool {
        self.is_paced() && *self.relay.borrow() != Relay::Absent
    }

    /// Whether the relay may filter a feed, given the size of the digests that it needs. With external NATS, it is another edge.
    pub fn can_filter(&self, digest_bytes: usize) -> bool {
        matches!(*self.relay.borrow(), Relay::At(_))
            && if self.is_paced() { digest_bytes <= MAX_PACED_DIGEST_BYTES } else { !self.is_external }
    }

    /// Whether a payload is sent to the relay ahead of its batch.
    pub fn stages(&self, bytes: usize) -> bool {
        bytes >= blobs::BLOB_BYTES && self.relays_reads()
            || bytes >= HUGE_BYTES && !self.is_external && matches!(*self.relay.borrow(), Relay::At(_))
    }

    pub const fn has_unverified_replicas(&self) -> bool {
        self.is_external && self.is_replicated
    }

    /// Whether a batch goes through the relay, given its size and that of its largest payload.
    pub fn relays_batch(&self, bytes: usize, largest: usize) -> bool {
        bytes >= SMALL_BATCH_BYTES && self.relays_reads() || self.stages(largest)
    }

    /// The session with the relay, which is opened if necessary.
    pub async fn session(self: &Arc<Link>) -> Result<Arc<Session>, ApiError> {
        if let Some(session) = lock(&self.session).as_ref().filter(|session| session.is_open()) {
            return Ok(Arc::clone(session));
        }
        let mut relay = self.relay.subscribe();
        let known =
            async { relay.wait_for(|relay| *relay != Relay::Unknown).await.map(|relay| relay.clone()) };
        let Ok(Ok(Relay::At(address))) = timeout(RELAY_TIMEOUT, known).await else {
            return Err(ApiError::Silence);
        };
        let mut session = lock(&self.session);
        session.take_if(|session| !session.is_open());
        Ok(Arc::clone(session.get_or_insert_with(|| Session::open(Arc::clone(self), address))))
    }

    /// Waits until all that is on the link now has crossed it, and returns whether that took long. A request that seems to
    /// have timed out may then only have been waiting there.
    pub async fn was_clogged(&self) -> bool {
        let asked = Instant::now();
        let mut probes = self.last_probe.subscribe();
        let mut clogged = false;
        let answered = async {
            loop {
                self.probe_requested.notify_one();
                probes.changed().await.ok()?;
                let probe = (*probes.borrow_and_update())?;
                clogged |= probe.round_trip > QUEUED_PROBE;
                if probe.sent >= asked {
                    return Some(());
                }
            }
        };
        timeout(PROBE_TIMEOUT, answered).await.unwrap_or_default();
        clogged
    }
}
