//! Tenant delivery rate limits. A session without tokens keeps its messages queued and takes turns with the
//! tenant's other sessions. If its queue fills, it is treated like any slow consumer: messages are left in
//! the log, or dropped if they are QoS 0.

use crate::conn::Conn;
use crate::ids::{ConnId, TenantId};
use crate::message::MessageParts;
use crate::quota::Quotas;
use crate::quota::rate::Rate;
use crate::session::plane::{Followup, Plane};
use crate::shard::context::Context;
use crate::tenant::limits::{Row, TenantLimits};
use crate::time::Mono;
use alloc::boxed::Box;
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

/// Indexed by tenant ID; `None` if the tenant has no delivery limit.
pub(crate) type DeliveryRates = Vec<Option<Box<Deliveries>>>;

const ROWS: [Row; 2] = [Row::DeliveriesPerSecond, Row::DeliveryBytesPerSecond];

impl Deliveries {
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
    let Some(Some(own)) = rates.get_mut(parts.tenant.0 as usize) else { return true };
    let amounts = [1, (parts.topic.len() + parts.props.len() + parts.payload.len()) as u64];
    let behind = conn.quota.out_waiting || !own.waiting.is_empty() && conn.quota.out_turn == 0;
    let mut ready = true;
    let mut hits = own.hits;
    for ((rate, n), hit) in own.rates().into_iter().zip(amounts).zip(&mut hits) {
        let Some(rate) = rate.filter(|r| !r.observe) else { continue };
        if behind || !rate.is_ready(n, now) {
            ready = false;
            hit[0] += u64::from(!conn.quota.out_waiting && conn.quota.out_turn == 0);
        }
    }
    if ready {
        for ((rate, n), hit) in own.rates().into_iter().zip(amounts).zip(&mut hits) {
            match rate {
                // A waiting message is checked repeatedly, so an observed rate counts it only when it passes.
                Some(rate) if rate.observe => hit[1] += u64::from(!rate.watch(n, now)),
                Some(rate) => rate.take(n),
                None => {}
            }
        }
        conn.quota.out_turn = conn.quota.out_turn.saturating_sub(1);
    }
    own.hits = hits;
    let joins = !ready && !conn.quota.out_waiting;
    if joins {
        conn.quota.out_waiting = true;
        conn.quota.out_turn = 0;
        own.waiting.push_back((conn.id, amounts[1]));
    }
    let asks = own.rates().into_iter().flatten().any(|r| r.leased && !r.asked && r.want > 0);
    if joins || asks {
        followups.push(Followup::Tokens(own.tenant));
    }
    ready
}

/// Takes the tokens for a message that is sent even if none are available.
pub(crate) fn charge(rates: &mut DeliveryRates, parts: &MessageParts<'_>, now: Mono) {
    let Some(Some(own)) = rates.get_mut(parts.tenant.0 as usize) else { return };
    let amounts = [1, (parts.topic.len() + parts.props.len() + parts.payload.len()) as u64];
    let mut hits = own.hits;
    for ((rate, n), hit) in own.rates().into_iter().zip(amounts).zip(&mut hits) {
        match rate {
            Some(rate) if rate.observe => hit[1] += u64::from(!rate.watch(n, now)),
            Some(rate) => rate.take(n),
            None => {}
        }
    }
    own.hits = hits;
}

impl Plane {
    pub(crate) fn take_delivery_limits(&mut self, tenant: TenantId, limits: &TenantLimits, leased: bool) {
        let at = tenant.0 as usize;
        let now = self.now.mono;
        if ROWS.into_iter().all(|row| limits.get(row).is_none()) {
            if let Some(slot) = self.rates.get_mut(at)
                && let Some(own) = slot
            {
                (own.messages, own.bytes) = (None, None);
                if own.waiting.is_empty() {
                    *slot = None;
                }
            }
            return;
        }
        if self.rates.len() <= at {
            self.rates.resize_with(at + 1, || None);
        }
        let own = self.rates[at].get_or_insert_with(|| {
            let (messages, bytes, waiting) = (None, None, VecDeque::new());
            Box::new(Deliveries { tenant, messages, bytes, waiting, hits: [[0; 2]; 2] })
        });
        for (slot, row) in [&mut own.messages, &mut own.bytes].into_iter().zip(ROWS) {
            match (limits.get(row), &mut *slot) {
                (None, _) => *slot = None,
                (Some(limit), Some(rate)) => rate.change(limit.value, limit.observe, now),
                (Some(limit), None) if leased => *slot = Some(Rate::leased(limit.value, limit.observe, now)),
                (Some(limit), None) => *slot = Some(Rate::new(limit.value, limit.observe, now)),
            }
        }
    }

    pub(crate) fn delivery_rate(&mut self, tenant: TenantId, row: Row) -> Option<&mut Rate> {
        let own = self.rates.get_mut(tenant.0 as usize)?.as_mut()?;
        if row == Row::DeliveriesPerSecond { own.messages.as_mut() } else { own.bytes.as_mut() }
    }
}

impl Quotas {
    /// Schedules a wake-up for sessions that wait for tokens, and requests any leases that are needed.
    pub(crate) fn tokens_missed(&mut self, cx: &mut Context, tenant: TenantId) {
        let now = cx.plane.now.mono;
        let Some(Some(own)) = cx.plane.rates.get_mut(tenant.0 as usize) else { return };
        let hits = core::mem::take(&mut own.hits);
        let first = own.waiting.front().copied();
        let wait = first.map(|(_, bytes)| own.wait(bytes, now).unwrap_or(1));
        if let Some(quota) = self.quota(tenant) {
            for (row, [enforced, observed]) in ROWS.into_iter().zip(hits) {
                quota.hits.enforced[row as usize] += enforced;
                quota.hits.observed[row as usize] += observed;
            }
        }
        if let Some(wait) = wait {
            self.arm_rates(cx, tenant, wait);
        }
        self.request_leases(cx, tenant);
    }

    /// Resumes the sessions that wait for tokens, each with an equal share of those available.
    pub(crate) fn wake_deliveries(&mut self, cx: &mut Context, tenant: TenantId) {
        let now = cx.plane.now.mono;
        let at = tenant.0 as usize;
        let Some(Some(own)) = cx.plane.rates.get_mut(at) else { return };
        let many = own.waiting.len();
        let tokens = own.messages.as_mut().filter(|r| !r.observe).map_or(u64::MAX, |r| r.tokens(now));
        let share = u32::try_from(tokens / (many.max(1) as u64)).unwrap_or(u32::MAX).max(1);
        for _ in 0..many {
            let Some(Some(own)) = cx.plane.rates.get_mut(at) else { return };
            let Some((id, bytes)) = own.waiting.pop_front() else { break };
            if cx.plane.conn(id).is_none_or(|c| !c.quota.out_waiting) {
                continue;
            }
            let Some(Some(own)) = cx.plane.rates.get_mut(at) else { return };
            if own.wait(bytes, now).is_some() {
                // Tokens accumulate for it because later sessions cannot take any.
                own.waiting.push_front((id, bytes));
                break;
            }
            let Some(conn) = cx.plane.conn(id) else { continue };
            conn.quota.out_waiting = false;
            conn.quota.out_turn = share;
            let session = conn.session;
            cx.plane.pump(session);
        }
        let Some(slot) = cx.plane.rates.get_mut(at) else { return };
        let Some(own) = slot else { return };
        if own.waiting.is_empty() && own.messages.is_none() && own.bytes.is_none() {
            // The limits were removed.
            *slot = None;
            return;
        }
        if many > 0 {
            self.tokens_missed(cx, tenant);
        }
    }
}

/// Delivery limit hits not yet added to the tenant's counters.
pub(super) fn delivery_hits(cx: &Context, tenant: TenantId) -> [(Row, [u64; 2]); 2] {
    let own = cx.plane.rates.get(tenant.0 as usize).and_then(Option::as_ref);
    let hits = own.map_or([[0; 2]; 2], |o| o.hits);
    [(ROWS[0], hits[0]), (ROWS[1], hits[1])]
}
