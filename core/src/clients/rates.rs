//! Tenant delivery rate limits. A session without tokens keeps its messages queued and takes turns with the
//! tenant's other sessions. If its queue fills, it is treated like any slow consumer: messages are left in
//! the log, or dropped if they are QoS 0.

use crate::clients::{Clients, Followup};
use crate::conn::Conn;
use crate::ids::{ConnId, TenantId};
use crate::message::MessageParts;
use crate::rate::Rate;
use crate::tenant::limits::{Row, TenantLimits};
use crate::tenant::slots::TenantSlots;
use crate::time::Mono;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Delivery rates of one tenant.
#[derive(Debug)]
pub(crate) struct Deliveries {
    tenant: TenantId,
    messages: Option<Rate>,
    bytes: Option<Rate>,
    /// Connections waiting for tokens, with the size of their next message in bytes, in arrival order.
    waiting: VecDeque<(ConnId, u64)>,
    /// Limit hits not yet added to the tenant's counters: for each rate, enforced and observed.
    hits: [[u64; 2]; 2],
}

crate::field::fields! { Deliveries { tenant, messages, bytes, waiting, hits } }

/// The tenants that have a delivery limit.
pub(crate) type DeliveryRates = TenantSlots<Deliveries>;

const ROWS: [Row; 2] = [Row::DeliveriesPerSecond, Row::DeliveryBytesPerSecond];

impl Deliveries {
    /// The enforced and the observed limit hits of each rate that the tenant's counters do not include yet.
    pub fn hits(&self) -> [(Row, [u64; 2]); 2] {
        [(ROWS[0], self.hits[0]), (ROWS[1], self.hits[1])]
    }

    /// Like `hits`, and resets them.
    pub fn take_hits(&mut self) -> [(Row, [u64; 2]); 2] {
        let hits = self.hits();
        self.hits = [[0; 2]; 2];
        hits
    }

    /// Microseconds until the first waiting connection has its tokens; `None` if none is waiting.
    pub fn next_wait(&mut self, now: Mono) -> Option<u64> {
        let (_, bytes) = *self.waiting.front()?;
        Some(self.wait(bytes, now).unwrap_or(1))
    }

    fn rates(&mut self) -> [Option<&mut Rate>; 2] {
        [self.messages.as_mut(), self.bytes.as_mut()]
    }

    /// Microseconds until there are tokens for a message of this size; `None` if there are now. Records any
    /// shortfall in the rates.
    fn wait(&mut self, bytes: u64, now: Mono) -> Option<u64> {
        let rates = self.rates().into_iter().zip([1, bytes]);
        let enforced = rates.filter_map(|(rate, n)| Some((rate.filter(|r| !r.observe)?, n)));
        enforced.filter_map(|(rate, n)| (!rate.is_ready(n, now)).then(|| rate.wait(n))).max()
    }
}

/// Takes the tokens for a delivery and returns true, or queues the connection for tokens and returns false.
pub(crate) fn take(
    rates: &mut DeliveryRates,
    conn: &mut Conn,
    parts: &MessageParts<'_>,
    now: Mono,
    followups: &mut Vec<Followup>,
) -> bool {
    let Some(limiter) = rates.get_mut(parts.tenant) else { return true };
    let amounts = [1, parts.size() as u64];
    let behind =
        conn.quota().waits_for_delivery() || !limiter.waiting.is_empty() && !conn.quota().has_delivery_turn();
    let mut ready = true;
    let mut hits = limiter.hits;
    for ((rate, n), hit) in limiter.rates().into_iter().zip(amounts).zip(&mut hits) {
        let Some(rate) = rate.filter(|r| !r.observe) else { continue };
        if behind || !rate.is_ready(n, now) {
            ready = false;
            hit[0] += u64::from(!conn.quota().waits_for_delivery() && !conn.quota().has_delivery_turn());
        }
    }
    if ready {
        for ((rate, n), hit) in limiter.rates().into_iter().zip(amounts).zip(&mut hits) {
            match rate {
                // A waiting message is checked repeatedly, so an observed rate counts it only when it passes.
                Some(rate) if rate.observe => hit[1] += u64::from(!rate.take_if_available(n, now)),
                Some(rate) => rate.take(n),
                None => {}
            }
        }
        conn.quota_mut().count_delivery();
    }
    limiter.hits = hits;
    let joins = !ready && !conn.quota().waits_for_delivery();
    if joins {
        conn.quota_mut().wait_for_delivery();
        limiter.waiting.push_back((conn.id(), amounts[1]));
    }
    let needs_lease =
        limiter.rates().into_iter().flatten().any(|r| r.leased && !r.lease_requested && r.want > 0);
    if joins || needs_lease {
        followups.push(Followup::Tokens(limiter.tenant));
    }
    ready
}

/// Takes the tokens for a message that is sent even if none are available.
pub(crate) fn charge(rates: &mut DeliveryRates, parts: &MessageParts<'_>, now: Mono) {
    let Some(limiter) = rates.get_mut(parts.tenant) else { return };
    let amounts = [1, parts.size() as u64];
    let mut hits = limiter.hits;
    for ((rate, n), hit) in limiter.rates().into_iter().zip(amounts).zip(&mut hits) {
        match rate {
            Some(rate) if rate.observe => hit[1] += u64::from(!rate.take_if_available(n, now)),
            Some(rate) => rate.take(n),
            None => {}
        }
    }
    limiter.hits = hits;
}

impl Clients {
    pub(crate) fn take_delivery_limits(&mut self, tenant: TenantId, limits: &TenantLimits, leased: bool) {
        let now = self.now.mono;
        if ROWS.into_iter().all(|row| limits.get(row).is_none()) {
            if let Some(limiter) = self.rates.get_mut(tenant) {
                (limiter.messages, limiter.bytes) = (None, None);
                if limiter.waiting.is_empty() {
                    self.rates.remove(tenant);
                }
            }
            return;
        }
        let limiter = self.rates.get_or_insert_with(tenant, || Deliveries {
            tenant,
            messages: None,
            bytes: None,
            waiting: VecDeque::new(),
            hits: [[0; 2]; 2],
        });
        for (slot, row) in [&mut limiter.messages, &mut limiter.bytes].into_iter().zip(ROWS) {
            match (limits.get(row), &mut *slot) {
                (None, _) => *slot = None,
                (Some(limit), Some(rate)) => rate.change(limit.value, limit.observe, now),
                (Some(limit), None) if leased => *slot = Some(Rate::leased(limit.value, limit.observe, now)),
                (Some(limit), None) => *slot = Some(Rate::new(limit.value, limit.observe, now)),
            }
        }
    }

    /// Resumes the sessions that wait for tokens, each with an equal share of those available. Returns true if any were
    /// waiting and the tenant still needs its limiter.
    pub(crate) fn wake_deliveries(&mut self, tenant: TenantId) -> bool {
        let now = self.now.mono;
        let Some(limiter) = self.rates.get_mut(tenant) else { return false };
        let waiting_count = limiter.waiting.len();
        let tokens = limiter.messages.as_mut().filter(|r| !r.observe).map_or(u64::MAX, |r| r.tokens(now));
        let share = u32::try_from(tokens / (waiting_count.max(1) as u64)).unwrap_or(u32::MAX).max(1);
        for _ in 0..waiting_count {
            let Some(limiter) = self.rates.get_mut(tenant) else { return false };
            let Some((id, bytes)) = limiter.waiting.pop_front() else { break };
            if self.conn(id).is_none_or(|c| !c.quota().waits_for_delivery()) {
                continue;
            }
            let Some(limiter) = self.rates.get_mut(tenant) else { return false };
            if limiter.wait(bytes, now).is_some() {
                // Tokens accumulate for it because later sessions cannot take any.
                limiter.waiting.push_front((id, bytes));
                break;
            }
            let Some(conn) = self.conn(id) else { continue };
            conn.quota_mut().begin_delivery_turn(share);
            let session = conn.session();
            self.pump(session);
        }
        let Some(limiter) = self.rates.get_mut(tenant) else { return false };
        if limiter.waiting.is_empty() && limiter.messages.is_none() && limiter.bytes.is_none() {
            // The limits were removed.
            self.rates.remove(tenant);
            return false;
        }
        waiting_count > 0
    }

    pub(crate) fn delivery_rate(&mut self, tenant: TenantId, row: Row) -> Option<&mut Rate> {
        let limiter = self.rates.get_mut(tenant)?;
        if row == Row::DeliveriesPerSecond { limiter.messages.as_mut() } else { limiter.bytes.as_mut() }
    }
}
