//! The memory and sockets that all connectors share, and one connector's use of them.
//!
//! A connector may always buffer [`FREE_BYTES`], so it can move small messages whatever others hold. More is charged to
//! its tenant. A message that does not fit into the tenant's share waits for a [`Slot`], which allows one of any size.

use super::erasures::{Inboxes, Receiver};
use super::{Failure, Status};
use mast_base::shares::{Charge, Pool, Shares, Turn, Turns};
use mast_base::sync::lock;
use mast_config::budget::Budget;
use mast_core::erasure::Erasure;
use mast_net::listen::admission::{Admission, Descriptors};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The messages that a connector may buffer in each direction without a charge.
pub(super) const FREE_BYTES: usize = 64 << 10;
/// The resource that a connector waits for, in its status and in metrics.
const MEMORY: &str = "connector_memory";
const SOCKETS: &str = "connector_sockets";
/// The most copies of an outbound message: in the shard, in the session, and as JSON with every byte escaped.
const OUTBOUND_COPIES: usize = 8;
/// The most copies of an inbound message: as received, as parsed, and as a packet for the broker.
const INBOUND_COPIES: usize = 3;
/// How long a connector may keep a slot that another tenant needs. It doubles each time, so that a slow link succeeds.
const MIN_SLOT_TIME: Duration = Duration::from_secs(15);
const MAX_SLOT_TIME: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The buffers of each connection beyond the default `concurrency` are charged to the tenant.
const FREE_CONNECTIONS: usize = 4;
const CONNECTION_BYTES: usize = 128 << 10;
/// Each connector waits for at most one slot of a kind.
const MAX_WAITING: usize = 1 << 20;

/// The resources of a broker's connectors.
pub struct Resources {
    shares: Arc<Shares>,
    memory: Arc<Pool>,
    sockets: Arc<Pool>,
    admission: Arc<Admission>,
    /// Covers what a shard reads from the log before the connector knows the size of the messages.
    log_reads: Arc<Slots>,
    large_outbound: Arc<Slots>,
    large_inbound: Arc<Slots>,
    /// The time of the connector threads that goes into expressions.
    expressions: Arc<Turns>,
    max_packet: AtomicUsize,
    erasures: Arc<Inboxes>,
}

impl Resources {
    pub fn new(
        shares: &Arc<Shares>,
        budget: Budget,
        max_packet: usize,
        admission: Arc<Admission>,
    ) -> Resources {
        let slots = |name, parts, copies: usize, at_least: usize| {
            let count = (budget.share(parts) / (copies * max_packet.max(1 << 20))).max(at_least);
            let turns = Turns::new(shares, name, (count, count - count.div_ceil(4)), MAX_WAITING);
            Arc::new(Slots { turns, count, demand: Mutex::default() })
        };
        let threads = super::threads::count();
        Resources {
            shares: Arc::clone(shares),
            memory: shares.pool(MEMORY, budget.share(8) as u64),
            sockets: shares.pool(SOCKETS, (admission.usable_files() / 4).max(8) as u64),
            log_reads: slots("connector_log_reads", 8, 2, 4),
            large_outbound: slots("connector_large_outbound", 4, OUTBOUND_COPIES, 2),
            large_inbound: slots("connector_large_inbound", 16, INBOUND_COPIES, 2),
            expressions: Turns::new(shares, "connector_expressions", (threads, threads), MAX_WAITING),
            admission,
            max_packet: max_packet.into(),
            erasures: Arc::default(),
        }
    }

    /// Once this returns, the tenant's connectors start no request with a message that `erasure` covers. The shards must have
    /// applied it already.
    pub fn erase(&self, tenant: &str, erasure: &Erasure) {
        self.erasures.send(tenant, erasure);
    }

    pub(super) const fn shares(&self) -> &Arc<Shares> {
        &self.shares
    }

    pub fn set_max_packet(&self, bytes: usize) {
        self.max_packet.store(bytes, Ordering::Relaxed);
    }
}

/// A number of permits that tenants take turns at.
struct Slots {
    turns: Arc<Turns>,
    count: usize,
    demand: Mutex<Demand>,
}

#[derive(Default)]
struct Demand {
    held: usize,
    /// The number of each tenant's connectors that hold a slot or wait for one.
    by_tenant: BTreeMap<Arc<str>, usize>,
    holders: BTreeMap<Arc<str>, usize>,
}

fn decrement(counts: &mut BTreeMap<Arc<str>, usize>, tenant: &str) {
    match counts.get_mut(tenant) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(tenant)),
    }
}

/// One of the [`Slots`]. Dropping it passes it on.
pub(super) struct Slot {
    slots: Arc<Slots>,
    tenant: Arc<str>,
    /// With the time at which it was granted. `None` while the connector waits.
    turn: Option<(Turn, Instant)>,
}

impl Slots {
    async fn acquire(self: Arc<Self>, tenant: Arc<str>) -> Slot {
        *lock(&self.demand).by_tenant.entry(Arc::clone(&tenant)).or_default() += 1;
        let mut slot = Slot { slots: Arc::clone(&self), tenant, turn: None };
        loop {
            if let Ok(turn) = self.turns.wait(&slot.tenant).await {
                let mut demand = lock(&self.demand);
                demand.held += 1;
                *demand.holders.entry(Arc::clone(&slot.tenant)).or_default() += 1;
                slot.turn = Some((turn, Instant::now()));
                return slot;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Slot {
    pub fn age(&self) -> Duration {
        self.turn.as_ref().map_or(Duration::ZERO, |(_, granted)| granted.elapsed())
    }

    /// Whether all slots are held, and a tenant that has none waits.
    fn is_needed(&self) -> bool {
        let demand = lock(&self.slots.demand);
        demand.held >= self.slots.count && demand.by_tenant.len() > demand.holders.len()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut demand = lock(&self.slots.demand);
        decrement(&mut demand.by_tenant, &self.tenant);
        if self.turn.is_some() {
            demand.held -= 1;
            decrement(&mut demand.holders, &self.tenant);
        }
    }
}

/// The memory for one inbound message, or one page of previews.
pub(super) enum Reservation {
    Charged { _charge: Charge },
    Slot(Slot),
}

/// Descriptors that are charged to a tenant and unavailable to clients.
pub(super) struct Sockets {
    _charge: Charge,
    _descriptors: Descriptors,
}

/// The sockets and buffers of concurrent connections to a target.
pub(super) struct Connections {
    count: usize,
    _sockets: Sockets,
    _buffers: Option<Charge>,
}

impl Connections {
    pub const fn count(&self) -> usize {
        self.count
    }
}

/// Shows in a connector's status that it waits for memory, until it is dropped.
pub(super) struct Waiting(Arc<Status>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.lock().waiting_for.take_if(|resource| *resource == MEMORY);
    }
}

/// One connector's access to the [`Resources`].
pub struct Account {
    resources: Arc<Resources>,
    tenant: Arc<str>,
    status: Arc<Status>,
    slot_time: Mutex<Duration>,
    erasures: Receiver,
    overdue: Notify,
}

impl Account {
    pub fn new(resources: &Arc<Resources>, tenant: &str, status: Arc<Status>) -> Arc<Account> {
        let (resources, slot_time) = (Arc::clone(resources), Mutex::new(MIN_SLOT_TIME));
        let erasures = Receiver::new(&resources.erasures, tenant);
        Arc::new(Account {
            resources,
            tenant: tenant.into(),
            status,
            slot_time,
            erasures,
            overdue: Notify::new(),
        })
    }

    /// The tenant's erasures since the account was created.
    pub(super) const fn erasures(&self) -> &Receiver {
        &self.erasures
    }

    pub(super) fn tenant(&self) -> &str {
        &self.tenant
    }

    pub(super) fn status(&self) -> &Arc<Status> {
        &self.status
    }

    /// `mqtt.max_packet_size`.
    pub(super) fn max_packet(&self) -> usize {
        self.resources.max_packet.load(Ordering::Relaxed)
    }

    /// The most memory that one connector may be charged for one purpose.
    pub(super) fn max_charge(&self) -> usize {
        usize::try_from(self.resources.memory.capacity() / 4).unwrap_or(usize::MAX)
    }

    pub(super) fn try_charge(&self, bytes: usize) -> Option<Charge> {
        let fits = bytes <= self.max_charge();
        fits.then(|| self.resources.memory.try_charge(&self.tenant, bytes as u64).ok()).flatten()
    }

    pub(super) fn waiting(&self) -> Waiting {
        self.status.lock().waiting_for = Some(MEMORY);
        Waiting(Arc::clone(&self.status))
    }

    pub(super) fn log_read_slot(&self) -> impl Future<Output = Slot> + use<> {
        Arc::clone(&self.resources.log_reads).acquire(Arc::clone(&self.tenant))
    }

    pub(super) fn large_outbound_slot(&self) -> impl Future<Output = Slot> + use<> {
        Arc::clone(&self.resources.large_outbound).acquire(Arc::clone(&self.tenant))
    }

    /// Waits for the memory to receive a message of `bytes` from the target.
    pub(super) async fn reserve_inbound(&self, bytes: usize) -> Reservation {
        if let Some(charge) = self.try_charge(INBOUND_COPIES * bytes) {
            return Reservation::Charged { _charge: charge };
        }
        let _waiting = self.waiting();
        Reservation::Slot(Arc::clone(&self.resources.large_inbound).acquire(Arc::clone(&self.tenant)).await)
    }

    /// Waits for `bytes` of memory for outbound messages that the connector's buffer does not hold.
    pub(super) async fn reserve_outbound(&self, bytes: usize) -> Reservation {
        if let Some(charge) = self.try_charge(bytes) {
            return Reservation::Charged { _charge: charge };
        }
        let _waiting = self.waiting();
        Reservation::Slot(self.large_outbound_slot().await)
    }

    /// Fails if the connector must give up `slot`, because it has kept another tenant waiting for too long.
    pub(super) fn check_slot(&self, slot: &Slot) -> Result<(), Failure> {
        let mut allowed = lock(&self.slot_time);
        if slot.age() < *allowed || !slot.is_needed() {
            return Ok(());
        }
        let seconds = allowed.as_secs();
        *allowed = MAX_SLOT_TIME.min(2 * *allowed);
        Err(Failure::new(format!(
            "a large message took more than {seconds} seconds while another tenant waited for {MEMORY}"
        )))
    }

    /// Returns when the connector must give up `reservation`.
    pub(super) async fn revoked(&self, reservation: Option<&Reservation>) -> Failure {
        let Some(Reservation::Slot(slot)) = reservation else { return std::future::pending().await };
        loop {
            if let Err(failure) = self.check_slot(slot) {
                return failure;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs `evaluate` when it is the tenant's turn, and charges the time to it.
    pub(super) async fn in_turn<T>(&self, evaluate: impl FnOnce() -> T) -> T {
        let _turn = self.resources.expressions.wait(&self.tenant).await;
        let result = evaluate();
        // Other connectors can join the queue only while this one is suspended.
        tokio::task::yield_now().await;
        result
    }

    /// Takes `wanted` connections, or fewer if the tenant's share does not cover them, and `spare` further sockets.
    pub(super) fn connections(&self, wanted: usize, spare: usize) -> Result<Connections, Failure> {
        let free = wanted.min(FREE_CONNECTIONS);
        let buffers = (wanted > free).then(|| self.try_charge((wanted - free) * CONNECTION_BYTES)).flatten();
        let take = |count| self.sockets(count + spare).map(|sockets| (count, sockets));
        let (count, sockets) = take(if buffers.is_some() { wanted } else { free })
            .or_else(|_| take(free))
            .or_else(|_| take(1))?;
        Ok(Connections { count, _sockets: sockets, _buffers: buffers })
    }

    /// Tells the open requests to a shared target that this account now pays for their sockets.
    pub(super) fn notify_overdue(&self) {
        self.overdue.notify_waiters();
    }

    /// Runs a request, and calls `leave_pool` if its socket stops counting as one of a shared connector's.
    pub(super) async fn run_request<T>(
        &self,
        mut request: impl Future<Output = T> + Unpin,
        leave_pool: impl FnOnce(),
    ) -> T {
        tokio::select! {
            biased;
            result = &mut request => return result,
            () = self.overdue.notified() => {}
        }
        leave_pool();
        request.await
    }

    /// Takes `count` descriptors for connections to the target, if the tenant's share covers them.
    pub(super) fn try_sockets(&self, count: usize) -> Option<Sockets> {
        // The pool would give a tenant that holds nothing all that is free.
        if count as u64 > (self.resources.sockets.capacity() / 4).max(4) {
            return None;
        }
        let charge = self.resources.sockets.try_charge(&self.tenant, count as u64).ok()?;
        Some(Sockets { _charge: charge, _descriptors: self.resources.admission.take_descriptors(count)? })
    }

    /// Like [`Account::try_sockets`], and shows a refusal in the connector's status.
    pub(super) fn sockets(&self, count: usize) -> Result<Sockets, Failure> {
        let taken = self.try_sockets(count);
        let waiting_for = &mut self.status.lock().waiting_for;
        let Some(sockets) = taken else {
            *waiting_for = Some(SOCKETS);
            return Err(Failure::new(format!(
                "the tenant is using its fair share of {SOCKETS}; raise the limit on open files"
            )));
        };
        waiting_for.take_if(|resource| *resource == SOCKETS);
        Ok(sockets)
    }
}
