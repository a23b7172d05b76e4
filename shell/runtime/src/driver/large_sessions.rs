//! Holds back CONNECTs to large sessions while their tenant is [paused](mast_base::shares::Resumptions).

use crate::driver::Driver;
use crate::driver::conn::refuse;
use mast_base::shares::Shares;
use mast_core::codec::Reason;
use mast_core::conn::handshake::Admission;
use mast_core::ids::{ConnId, TenantId};
use mast_core::shard::Shard;
use mast_core::time::Mono;
use mast_mailbox::Arrival;
use mast_net::auth::refused::{Attempt, RefusalReason};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A session is large from this many bytes of subscriptions: about 80 filters. A smaller one costs no more than its login.
const LARGE_SESSION_BYTES: u64 = 32 << 10;

/// A client ID and its user.
type Client = (Box<str>, Option<Box<str>>);

fn client_of(admission: &Admission) -> Client {
    (admission.client_id.clone(), admission.identity.principal.clone())
}

/// One tenant's waiting CONNECTs: at most one for each session.
#[derive(Default)]
struct Queue {
    /// Oldest first.
    order: VecDeque<Client>,
    arrivals: BTreeMap<Client, Arrival>,
}

impl Queue {
    fn pop_if(&mut self, is_due: impl FnOnce(&Arrival) -> bool) -> Option<Arrival> {
        let client = self.order.pop_front_if(|first| self.arrivals.get(first).is_some_and(is_due))?;
        self.arrivals.remove(&client)
    }
}

/// The CONNECTs that wait on one shard.
pub(super) struct LargeSessions {
    shares: Arc<Shares>,
    /// No queue is empty.
    waiting: BTreeMap<TenantId, Queue>,
}

impl LargeSessions {
    pub const fn new(shares: Arc<Shares>) -> LargeSessions {
        LargeSessions { shares, waiting: BTreeMap::new() }
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The same client's waiting CONNECT.
    fn earlier(&mut self, admission: &Admission) -> Option<&mut Arrival> {
        self.waiting.get_mut(&admission.identity.tenant)?.arrivals.get_mut(&client_of(admission))
    }

    /// Whether a CONNECT to a session with `bytes` of subscriptions need not wait.
    fn may_begin(&self, tenant: TenantId, bytes: u64, now: Mono) -> bool {
        bytes < LARGE_SESSION_BYTES
            || !self.waiting.contains_key(&tenant) && self.shares.resumptions().try_begin(tenant, bytes, now)
    }

    fn hold(&mut self, arrival: Arrival) {
        let queue = self.waiting.entry(arrival.admission.identity.tenant).or_default();
        queue.order.push_back(client_of(&arrival.admission));
        queue.arrivals.insert(client_of(&arrival.admission), arrival);
    }

    fn take_due(&mut self, now: Mono, shard: &Shard) -> Vec<Arrival> {
        let (resumptions, mut due) = (self.shares.resumptions(), Vec::new());
        self.waiting.retain(|tenant, queue| {
            let is_due = |first: &Arrival| {
                resumptions.try_begin(*tenant, shard.subscription_bytes_for(&first.admission), now)
            };
            due.extend(std::iter::from_fn(|| queue.pop_if(is_due)));
            !queue.order.is_empty()
        });
        due
    }
}

impl Driver {
    /// Admits a connection, now or in a later round. If it returns an ID, the caller must spawn the connection's task.
    pub(super) fn admit_or_hold(&mut self, arrival: Arrival) -> Option<ConnId> {
        if let Some(earlier) = self.large_sessions.earlier(&arrival.admission) {
            // The new connection would take the earlier one over anyway.
            let earlier = std::mem::replace(earlier, arrival);
            self.refuse_displaced(earlier);
            return None;
        }
        if self.rounds.has_several_tenants() {
            let bytes = self.shard.subscription_bytes_for(&arrival.admission);
            if !self.large_sessions.may_begin(arrival.admission.identity.tenant, bytes, self.now.mono) {
                self.large_sessions.hold(arrival);
                self.wake_timer();
                return None;
            }
        }
        self.admit(arrival)
    }

    fn refuse_displaced(&self, arrival: Arrival) {
        let Admission { client_id, identity, .. } = &*arrival.admission;
        if let Some(tenant) = self.rounds.name_of(identity.tenant) {
            let reasons = vec![RefusalReason::by_shard(Reason::SERVER_BUSY, None)];
            let user = identity.principal.as_deref();
            self.setup.logins.refused(tenant, Attempt::new(client_id, user, identity.claims.source, reasons));
        }
        refuse(arrival, Reason::SERVER_BUSY);
    }

    /// Admits the connections whose turn it is. The caller must spawn their tasks.
    pub(super) fn admit_held(&mut self) -> Vec<ConnId> {
        let due = self.large_sessions.take_due(self.now.mono, &self.shard);
        due.into_iter().filter_map(|arrival| self.admit(arrival)).collect()
    }
}
