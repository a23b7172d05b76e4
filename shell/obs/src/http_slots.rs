//! The open connections of the admin endpoint, and which of them gives way to a new one.
//!
//! A connection that gives way is *leaving*: it may still send and finish one request, so that a burst of clients gets responses.

use mast_base::sync::lock;
use mast_base::task;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use tokio::task::AbortHandle;

/// A global request is refused at this many protected requests, as a multiple of the capacity.
const GLOBAL_FACTOR: usize = 2;
/// The same for a tenant's request. The difference exceeds all tenants' shares, so global callers cannot keep a tenant out.
const TENANT_FACTOR: usize = 3;
/// The most requests that wait for a tenant's rates or devices without a slot, as a multiple of the capacity.
pub const WAITING_FACTOR: usize = 32;
/// The most leaving connections without protection, as a multiple of the capacity, if the node is short of resources.
const MIN_LEAVING_FACTOR: usize = 4;

/// A bounded set of connections. Any of them can be closed to make room, unless its current request protects it.
pub(super) struct Slots {
    capacity: usize,
    /// The most leaving connections without protection. Further ones are closed at once.
    max_leaving: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Increases with every connection, request and response.
    sequence: u64,
    open: BTreeMap<u64, Connection>,
}

enum Activity {
    Idle,
    Request,
    ProtectedRequest,
    /// A request that gives up its slot to any new connection, but is not closed.
    Waiting,
    /// A response's body is being produced, for as long as this is alive. Its tenant is charged for no longer.
    Streaming(Weak<()>),
}

struct Connection {
    source: IpAddr,
    /// The sequence number of its latest request or response, or else of its opening.
    last_used: u64,
    activity: Activity,
    is_leaving: bool,
    task: AbortHandle,
}

/// Who is charged for a request.
#[derive(Clone, Copy, Debug)]
pub enum Payer {
    /// The request is within a tenant's share.
    Tenant,
    /// Only the slots bound such requests.
    Global,
}

/// Too many requests are in progress.
#[derive(Debug)]
pub struct Full;

/// A connection's place. Each request carries it as an extension.
#[derive(Clone)]
pub struct Slot {
    slots: Arc<Slots>,
    number: u64,
}

/// Frees a place when its connection's task ends or is aborted.
struct FreeOnDrop(Slot);

impl Slots {
    /// `affordable` is the number of unauthenticated connections for which the node has descriptors and memory to spare. Within
    /// that, as many can be about to send their request as can then wait.
    pub fn new(capacity: usize, affordable: usize) -> Arc<Slots> {
        let max_leaving = affordable.clamp(MIN_LEAVING_FACTOR * capacity, WAITING_FACTOR * capacity);
        Arc::new(Slots { capacity, max_leaving, state: Mutex::default() })
    }

    pub fn has_requests(&self) -> bool {
        lock(&self.state).count(Connection::has_request) > 0
    }

    /// Spawns the task of a new connection. Returns whether another connection has to leave to make room.
    pub fn admit<F>(self: &Arc<Slots>, source: IpAddr, serve: impl FnOnce(Slot) -> F) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut state = lock(&self.state);
        let mut has_replaced = false;
        while state.count(|connection| !connection.is_leaving) >= self.capacity && state.dismiss_one() {
            has_replaced = true;
        }
        let is_evictable = |connection: &Connection| {
            connection.is_leaving && !connection.is_protected() && !connection.is_waiting()
        };
        let mut evicted = Vec::new();
        while state.count(is_evictable) > self.max_leaving {
            evicted.extend(state.victim(is_evictable).and_then(|number| state.open.remove(&number)));
        }
        state.sequence += 1;
        let number = state.sequence;
        let slot = Slot { slots: Arc::clone(self), number };
        let serving = serve(slot.clone());
        // The guard is created inside the task: a stopping runtime drops the future at once, while the lock is held.
        let task = task::spawn(async move {
            let _free = FreeOnDrop(slot);
            serving.await;
        });
        let connection = Connection {
            source,
            last_used: number,
            activity: Activity::Idle,
            is_leaving: false,
            task: task.abort_handle(),
        };
        state.open.insert(number, connection);
        drop(state);
        for connection in evicted {
            connection.task.abort();
        }
        has_replaced
    }
}

impl Connection {
    fn is_protected(&self) -> bool {
        match &self.activity {
            Activity::Idle | Activity::Request | Activity::Waiting => false,
            Activity::ProtectedRequest => true,
            Activity::Streaming(producer) => producer.strong_count() > 0,
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.activity, Activity::Waiting)
    }

    fn has_request(&self) -> bool {
        matches!(self.activity, Activity::Request | Activity::Waiting) || self.is_protected()
    }
}

impl State {
    fn count(&self, matches: impl Fn(&Connection) -> bool) -> usize {
        self.open.values().filter(|connection| matches(connection)).count()
    }

    /// The least recently used candidate of the address that has the most.
    fn victim(&self, is_candidate: impl Fn(&Connection) -> bool) -> Option<u64> {
        let candidates = || self.open.iter().filter(|(_, connection)| is_candidate(connection));
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        candidates().for_each(|(_, connection)| *counts.entry(connection.source).or_default() += 1);
        candidates()
            .max_by_key(|(_, connection)| (counts.get(&connection.source), Reverse(connection.last_used)))
            .map(|(number, _)| *number)
    }

    /// Makes a connection without protection leave. Returns false if there is none.
    fn dismiss_one(&mut self) -> bool {
        let victim = self.victim(|connection| !connection.is_leaving && !connection.is_protected());
        let Some(connection) = victim.and_then(|number| self.open.get_mut(&number)) else { return false };
        connection.is_leaving = true;
        true
    }

    fn set_activity(&mut self, number: u64, activity: Activity) {
        self.sequence += 1;
        if let Some(connection) = self.open.get_mut(&number) {
            connection.last_used = self.sequence;
            connection.activity = activity;
        }
    }
}

impl Slot {
    /// Keeps the connection open until its request is answered.
    ///
    /// # Errors
    /// Too many others are protected. Refuse the request before it has any effect.
    pub fn protect(&self, payer: Payer) -> Result<(), Full> {
        let factor = match payer {
            Payer::Tenant => TENANT_FACTOR,
            Payer::Global => GLOBAL_FACTOR,
        };
        let mut state = lock(&self.slots.state);
        if state.count(Connection::is_protected) >= factor * self.slots.capacity {
            return Err(Full);
        }
        state.set_activity(self.number, Activity::ProtectedRequest);
        Ok(())
    }

    /// Like [`Slot::protect`], but the request does not count against the capacity. The caller bounds such requests.
    pub fn wait(&self) {
        lock(&self.slots.state).set_activity(self.number, Activity::Waiting);
    }

    pub(super) fn start_request(&self) {
        lock(&self.slots.state).set_activity(self.number, Activity::Request);
    }

    /// Keeps the connection protected while its response's `producer` is alive.
    pub(super) fn stream(&self, producer: Weak<()>) {
        lock(&self.slots.state).set_activity(self.number, Activity::Streaming(producer));
    }

    pub(super) fn end_request(&self) {
        lock(&self.slots.state).set_activity(self.number, Activity::Idle);
    }

    /// Whether the current response is the connection's last.
    pub(super) fn is_leaving(&self) -> bool {
        lock(&self.slots.state).open.get(&self.number).is_none_or(|connection| connection.is_leaving)
    }
}

impl Drop for FreeOnDrop {
    fn drop(&mut self) {
        lock(&self.0.slots.state).open.remove(&self.0.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(slots: &Arc<Slots>, host: u8) -> Slot {
        let mut given = None;
        slots.admit([192, 0, 2, host].into(), |slot| {
            given = Some(slot);
            std::future::pending()
        });
        given.expect("a slot")
    }

    fn is_open(slot: &Slot) -> bool {
        lock(&slot.slots.state).open.contains_key(&slot.number)
    }

    #[tokio::test]
    async fn a_flood_from_one_address_replaces_only_its_own_connections() {
        let slots = Slots::new(4, 0);
        let other = open(&slots, 1);
        let flood = Vec::from_iter((0..40).map(|_| open(&slots, 2)));
        assert!(!other.is_leaving());
        assert_eq!(flood.iter().position(|slot| !slot.is_leaving()), Some(37));
        assert_eq!(flood.iter().position(is_open), Some(21));
    }

    #[tokio::test]
    async fn waiting_requests_stay_open_and_leave_all_slots_to_others() {
        let slots = Slots::new(4, 0);
        let waiting = Vec::from_iter((0..100).map(|_| open(&slots, 1)).inspect(Slot::wait));
        let others = (0..100).map(|_| open(&slots, 1));
        assert_eq!(others.filter(|slot| slot.protect(Payer::Global).is_ok()).count(), 8);
        assert!(waiting.iter().all(is_open));
    }

    #[tokio::test]
    async fn global_requests_are_refused_first_and_no_protected_one_is_closed() {
        let slots = Slots::new(4, 0);
        let protected = |payer| {
            let all = (0..100).map(|_| open(&slots, 1));
            Vec::from_iter(all.filter(|slot| slot.protect(payer).is_ok()))
        };
        let global = protected(Payer::Global);
        let tenants = protected(Payer::Tenant);
        assert_eq!((global.len(), tenants.len()), (8, 4));
        assert!(global.iter().chain(&tenants).all(|slot| !slot.is_leaving()));
        global[1].end_request();
        open(&slots, 1);
        assert!(global[1].is_leaving());
    }
}
