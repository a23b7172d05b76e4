//! Tenant limits on retained messages. The index is on the tenant's home shard. Messages that are being
//! committed reserve their quota there, so that concurrent publishes cannot exceed the limit together.

use crate::conn::quota::RetainDecision;
use crate::context::Context;
use crate::ids::{ConnId, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::quota::QuotaMsg;
use crate::quota::{PendingRequest, Quotas};
use crate::tenant::limits::Row;
use crate::tenant::mount::TenantTopic;
use crate::tenant_state::Tenants;
use alloc::boxed::Box;

/// The reservation for one topic's retained publishes that are being committed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retaining {
    /// Number of publishes.
    pub count: u32,
    /// Size of the largest, in bytes.
    pub size: u64,
    /// 1 if the topic is new, otherwise 0.
    pub new: u64,
    /// Number of bytes that they add to the tenant's usage.
    pub more: u64,
}

impl Quotas {
    pub(crate) fn limits_retained(&self, tenant: TenantId) -> bool {
        self.limit(tenant, Row::RetainedMessages).is_some()
            || self.limit(tenant, Row::RetainedBytes).is_some()
    }

    /// On the home shard: whether a retained message fits the limits, including all reservations. A message
    /// that adds nothing always fits, even if the tenant is over its limit.
    fn fits_retained(&mut self, tenants: &mut Tenants, tenant: TenantId, topic: &str, size: u64) -> bool {
        let Some(state) = tenants.get_mut(tenant.0 as usize) else { return true };
        let (new, more) = state.adds(topic, size);
        let totals = state.retained_usage();
        let mut used =
            (totals.0.max(state.usage.retained_messages), totals.1.max(state.usage.retained_bytes));
        // While presence is off, clients can publish to its topics.
        if topic.starts_with(crate::session::presence::PREFIX) {
            used.0 += state.presence_usage.0;
            used.1 += state.presence_usage.1;
        }
        let Some(quota) = self.quota(tenant) else { return true };
        let known = quota.retaining.get(topic).copied().unwrap_or_default();
        let (new, more) = (new.saturating_sub(known.new), more.saturating_sub(known.more));
        let total = quota.retaining_total;
        let refused = new > 0 && quota.over(Row::RetainedMessages, used.0 + total.0 + new)
            || more > 0 && quota.over(Row::RetainedBytes, used.1 + total.1 + more);
        !refused
    }

    /// On the home shard: reserves quota for a retained message. Returns whether a reservation was made,
    /// which must later be released, and whether a limit refuses the message. Both are false if the tenant
    /// has no such limit.
    pub(super) fn hold_retained(
        &mut self,
        tenants: &mut Tenants,
        tenant: TenantId,
        topic: &str,
        size: u64,
    ) -> (bool, bool) {
        if !self.limits_retained(tenant) {
            return (false, false);
        }
        if !self.fits_retained(tenants, tenant, topic, size) {
            return (false, true);
        }
        if let Some(quota) = self.quota(tenant) {
            let retaining = quota.retaining.entry(Box::from(topic)).or_default();
            retaining.count += 1;
            retaining.size = retaining.size.max(size);
        }
        self.recount_retaining(tenants, tenant, topic);
        (true, false)
    }

    /// Recomputes a topic's reservation against the current index.
    fn recount_retaining(&mut self, tenants: &mut Tenants, tenant: TenantId, topic: &str) {
        let Some(state) = tenants.get_mut(tenant.0 as usize) else { return };
        let size = self.quota_ref(tenant).and_then(|q| q.retaining.get(topic)).map_or(0, |r| r.size);
        let (new, more) = state.adds(topic, size);
        let Some(quota) = self.quota(tenant).debug_expect("the caller has found the reservation") else {
            return;
        };
        let Some(retaining) =
            quota.retaining.get_mut(topic).debug_expect("the caller has found the reservation")
        else {
            return;
        };
        let (new, more) = if retaining.count == 0 { (0, 0) } else { (new, more) };
        quota.retaining_total.0 = quota.retaining_total.0 + new - retaining.new;
        quota.retaining_total.1 = quota.retaining_total.1 + more - retaining.more;
        (retaining.new, retaining.more) = (new, more);
        if retaining.count == 0 {
            quota.retaining.remove(topic);
        }
    }

    /// On the home shard: releases a reservation once its message is in the index or has failed.
    pub(crate) fn end_retain_reservation(&mut self, tenants: &mut Tenants, tenant: TenantId, topic: &str) {
        let Some(quota) = self.quota(tenant) else { return };
        let Some(retaining) = quota.retaining.get_mut(topic) else { return };
        retaining.count -= 1;
        self.recount_retaining(tenants, tenant, topic);
    }

    /// Releases the reservation of a retained message that was not stored.
    pub(crate) fn retain_failed(&mut self, cx: &mut Context, tenant: TenantId, topic: &str) {
        if cx.home(tenant) == cx.me {
            self.end_retain_reservation(&mut cx.tenants, tenant, topic);
        } else {
            super::send_home(cx, tenant, QuotaMsg::RetainGive { tenant, topic: Box::from(topic) });
        }
    }

    /// Releases a reservation that no publish used.
    pub(super) fn release_retained(&mut self, cx: &mut Context, tenant: TenantId, answered: &RetainDecision) {
        if answered.held {
            self.retain_failed(cx, tenant, &answered.topic);
        }
    }

    /// Requests quota from the home shard before a retained publish is processed. Returns true while the
    /// response is pending.
    pub(super) fn request_retained(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        tenant: TenantId,
        topic: &str,
        size: u64,
    ) -> bool {
        if !self.limits_retained(tenant) || cx.home(tenant) == cx.me || !cx.is_spread(tenant) {
            return false;
        }
        let Some(conn) = cx.clients.conn(id).filter(|c| c.is_online()) else { return false };
        if conn.quota().has_retain_decision(topic, size) {
            return false;
        }
        if let Some(unused) = conn.quota_mut().take_retain_decision() {
            self.release_retained(cx, tenant, &unused);
        }
        let token = cx.new_token();
        if let Some(conn) = cx.clients.conn(id) {
            conn.quota_mut().wait_for_home();
        }
        self.pending
            .insert(token, PendingRequest::Retain { conn: id, tenant, topic: Box::from(topic), size });
        super::send_home(
            cx,
            tenant,
            QuotaMsg::RetainRequest { tenant, token, topic: Box::from(topic), size },
        );
        true
    }

    /// Acquires quota for a retained publish. Returns whether a reservation is held until the message is
    /// stored, or an error if a limit refuses it.
    pub(crate) fn acquire_retained(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        topic: TenantTopic<'_>,
        size: u64,
    ) -> Result<bool, ()> {
        let (tenant, topic) = (topic.tenant(), topic.local());
        let (held, refused) = if !self.limits_retained(tenant) {
            (false, false)
        } else if cx.home(tenant) == cx.me {
            self.hold_retained(&mut cx.tenants, tenant, topic, size)
        } else {
            let answered = cx.clients.conn(id).and_then(|c| c.quota_mut().take_retain_decision());
            answered.map_or((false, false), |a| (a.held, a.refused))
        };
        if refused { Err(()) } else { Ok(held) }
    }

    /// Whether a will may be retained. One that exceeds the limits is delivered but not retained. Only the
    /// home shard has the index, so wills on a spread tenant's other shards are not checked.
    pub(crate) fn may_retain_will(&mut self, cx: &mut Context, message: &Message) -> bool {
        let (tenant, size) = (message.tenant, message.size() as u64);
        !message.retain
            || message.payload().is_empty()
            || !self.limits_retained(tenant)
            || cx.home(tenant) != cx.me
            || self.fits_retained(&mut cx.tenants, tenant, message.topic(), size)
    }
}
