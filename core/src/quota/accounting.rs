//! Quota accounting for a tenant spread over several shards. Its home shard tracks each shard's usage, responds to requests
//! for more and leases out portions of the tenant's rates.
//!
//! Each shard reports its full usage whenever the tenant's limits change (`era`). A response from an earlier era is therefore
//! discarded, and its request repeated.

use crate::conn::quota::RetainDecision;
use crate::context::Context;
use crate::ids::{ShardIx, TenantId};
use crate::peer::PeerMsg;
use crate::peer::quota::{QuotaMsg, QuotaRequest, QuotaResponse, Wants};
use crate::quota::{PendingRequest, Quotas, Unblocked, connect};
use crate::rate::Rate;
use crate::tenant::limits::Row;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use smallvec::SmallVec;

/// The limits whose usage the home shard counts.
pub(crate) const COUNTED: [Row; 4] =
    [Row::Connections, Row::PersistentSessions, Row::Subscriptions, Row::SharedGroups];
/// The rates that the home shard leases out.
pub(crate) const LEASED: [Row; 4] = [
    Row::PublishesPerSecond,
    Row::PublishBytesPerSecond,
    Row::DeliveriesPerSecond,
    Row::DeliveryBytesPerSecond,
];

/// The index of a limit in `COUNTED`, if it is there.
fn counted(row: Row) -> Option<usize> {
    COUNTED.iter().position(|r| *r == row)
}

/// Whether a rate's tokens are bytes rather than messages.
const fn counts_bytes(row: Row) -> bool {
    matches!(row, Row::PublishBytesPerSecond | Row::DeliveryBytesPerSecond)
}

/// The home shard's accounting for one spread tenant.
#[derive(Debug, Default)]
pub(crate) struct Accounting {
    /// Each shard's usage, in the order of `COUNTED`.
    held: BTreeMap<ShardIx, [u64; 4]>,
    /// The tenant's token buckets from which all shards get their leases (batches of tokens), in the order of
    /// `LEASED`.
    pub masters: [Option<Rate>; 4],
    /// Lease requests waiting for tokens: requester, rate index and token count.
    leases: VecDeque<(ShardIx, u8, u64)>,
    /// Requests received before all shards had reported their restored state.
    early: Vec<(ShardIx, QuotaMsg)>,
}

crate::field::fields! { Accounting { held, masters, leases, early } }

impl Accounting {
    /// Usage summed over all shards.
    pub fn totals(&self) -> [u64; 4] {
        [0, 1, 2, 3].map(|index| self.held(index))
    }

    fn held(&self, index: usize) -> u64 {
        self.held.values().map(|h| h[index]).sum()
    }
}

impl Quotas {
    /// Reports this shard's usage to the home shard, if the tenant is spread and has a counted limit.
    pub(crate) fn report_usage(&self, cx: &mut Context, tenant: TenantId) {
        let limited = COUNTED.into_iter().any(|row| self.limit(tenant, row).is_some());
        if limited && cx.is_spread(tenant) {
            let usage = cx.tenants.usage(tenant);
            let used = COUNTED.map(|row| usage.of(row).unwrap_or(0));
            super::send_home(cx, tenant, QuotaMsg::Use { tenant, used });
        }
    }

    /// Releases quota that a client held.
    pub(crate) fn release(&self, cx: &mut Context, tenant: TenantId, row: Row, n: u64) {
        if n > 0 && self.limit(tenant, row).is_some() && cx.is_spread(tenant) {
            super::send_home(cx, tenant, QuotaMsg::Give { tenant, row, n });
        }
    }

    /// Charges quota that a client acquired without a request.
    pub(crate) fn charge(&self, cx: &mut Context, tenant: TenantId, row: Row, n: u64) {
        if n > 0 && self.limit(tenant, row).is_some() && cx.is_spread(tenant) {
            super::send_home(cx, tenant, QuotaMsg::Took { tenant, row, n });
        }
    }

    /// Handles a quota message from another shard or from this one. Returns the work that the caller can now
    /// continue, if any.
    pub(crate) fn receive(&mut self, cx: &mut Context, from: ShardIx, msg: QuotaMsg) -> Option<Unblocked> {
        match msg {
            QuotaMsg::Request(_) | QuotaMsg::RetainRequest { .. }
                if !cx.restoring_shards.is_empty() || cx.restoring =>
            {
                let tenant = match &msg {
                    QuotaMsg::Request(request) => request.tenant,
                    QuotaMsg::RetainRequest { tenant, .. } => *tenant,
                    _ => return None,
                };
                match self.quota(tenant) {
                    Some(quota) => quota.accounting.early.push((from, msg)),
                    None => self.respond(cx, from, msg),
                }
            }
            QuotaMsg::Request(_) | QuotaMsg::RetainRequest { .. } => self.respond(cx, from, msg),
            QuotaMsg::Response(response) => return self.answered(cx, &response),
            QuotaMsg::Give { tenant, row, n } => {
                if let (Some(index), Some(quota)) = (counted(row), self.quota(tenant)) {
                    let held = quota.accounting.held.entry(from).or_default();
                    held[index] = held[index].saturating_sub(n);
                }
            }
            QuotaMsg::Took { tenant, row, n } => {
                if let (Some(index), Some(quota)) = (counted(row), self.quota(tenant)) {
                    quota.accounting.held.entry(from).or_default()[index] += n;
                }
            }
            QuotaMsg::Use { tenant, used } => {
                // A report can arrive after the tenant's deletion.
                cx.tenants.get(tenant.0 as usize)?;
                // The tenant's limits may reach this shard slightly later.
                let quota = self.tenants.get_or_insert_with(tenant, super::Quota::new);
                quota.accounting.held.insert(from, used);
                self.expire_early_requests(cx, from, tenant);
            }
            QuotaMsg::LeaseRequest { tenant, rate, want } => {
                self.lease_requested(cx, from, tenant, rate, want)
            }
            QuotaMsg::Lease { tenant, rate, tokens, over } => {
                return self.leased(cx, tenant, rate, tokens, over);
            }
            QuotaMsg::RetainResponse { token, held, refused } => {
                self.retain_decided(cx, token, held, refused)
            }
            QuotaMsg::RetainGive { tenant, topic } => {
                self.end_retain_reservation(&mut cx.tenants, tenant, &topic)
            }
        }
        None
    }

    /// Responds to deferred requests once all shards have reported their restored state.
    pub(crate) fn respond_to_early_requests(&mut self, cx: &mut Context) {
        if cx.restoring || !cx.restoring_shards.is_empty() {
            return;
        }
        let mut early = Vec::new();
        self.tenants.update_all(|_, quota| early.append(&mut quota.accounting.early));
        for (from, msg) in early {
            self.respond(cx, from, msg);
        }
    }

    /// Expires a shard's deferred requests when it reports its full usage after a rule change. The shard repeats each
    /// request on receiving a response from the old era, so these responses must not charge any quota.
    fn expire_early_requests(&mut self, cx: &mut Context, from: ShardIx, tenant: TenantId) {
        let Some(early) = self.quota(tenant).map(|q| &mut q.accounting.early) else { return };
        let of_shard = |(requester, msg): &mut (ShardIx, QuotaMsg)| {
            *requester == from && matches!(msg, QuotaMsg::Request(_))
        };
        let outdated: Vec<(ShardIx, QuotaMsg)> = early.extract_if(.., of_shard).collect();
        for (_, msg) in outdated {
            let QuotaMsg::Request(QuotaRequest { token, era, wants, .. }) = msg else { continue };
            let response = QuotaResponse { tenant, token, era, wants, granted: 0, refused: None };
            cx.send(from, PeerMsg::Quota(Box::new(QuotaMsg::Response(response))));
        }
    }

    /// On the home shard: decides a request and sends the response.
    fn respond(&mut self, cx: &mut Context, from: ShardIx, msg: QuotaMsg) {
        let response = match msg {
            QuotaMsg::Request(request) => QuotaMsg::Response(self.decide(cx.clients.now.mono, from, request)),
            QuotaMsg::RetainRequest { tenant, token, topic, size } => {
                let (held, refused) = self.hold_retained(&mut cx.tenants, tenant, &topic, size);
                QuotaMsg::RetainResponse { token, held, refused }
            }
            _ => return,
        };
        cx.send(from, PeerMsg::Quota(Box::new(response)));
    }

    /// On the home shard: grants all of a request's `wants` or none, and as many of its `partial`
    /// subscriptions as fit. What is granted is added to the usage of the shard `from`.
    fn decide(&mut self, now: Mono, from: ShardIx, request: QuotaRequest) -> QuotaResponse {
        let QuotaRequest { tenant, token, era, wants, partial, moved } = request;
        let mut response = QuotaResponse { tenant, token, era, wants, granted: partial, refused: None };
        let rows: SmallVec<Row, 3> = response.wants.rows().collect();
        for row in &rows {
            let allowed = match (counted(*row), self.quota(tenant)) {
                (Some(index), Some(quota)) => {
                    let elsewhere =
                        if moved && *row == Row::Connections { 0 } else { quota.used_on_other_nodes(*row) };
                    let held = quota.accounting.held(index) + elsewhere;
                    !quota.over(*row, held + 1)
                }
                (Some(_), None) => true,
                (None, _) => self.take_connect(now, tenant),
            };
            if !allowed {
                response.refused = Some(*row);
                return response;
            }
        }
        let Some(quota) = self.quota(tenant) else { return response };
        if partial > 0 {
            let index = counted(Row::Subscriptions).unwrap_or_default();
            let held = quota.accounting.held(index) + quota.used_on_other_nodes(Row::Subscriptions);
            for n in 1..=partial {
                if quota.over(Row::Subscriptions, held + u64::from(n)) {
                    response.granted = n - 1;
                    break;
                }
            }
            // Count a hit for each remaining refused filter too.
            for _ in response.granted + 1..partial {
                quota.over(Row::Subscriptions, u64::MAX);
            }
            quota.accounting.held.entry(from).or_default()[index] += u64::from(response.granted);
        }
        for index in rows.into_iter().filter_map(counted) {
            quota.accounting.held.entry(from).or_default()[index] += 1;
        }
        response
    }

    /// Continues the CONNECT, SUBSCRIBE or group join that waited for this response. Quota granted to a
    /// connection that has closed meanwhile is released.
    fn answered(&mut self, cx: &mut Context, response: &QuotaResponse) -> Option<Unblocked> {
        let request = self.pending.remove(&response.token)?;
        // Grants from an earlier era are no longer accounted for.
        let current = self.quota(response.tenant).is_some_and(|quota| response.era >= quota.first_era);
        let granted = response.refused.is_none() && current;
        match request {
            PendingRequest::Connect { conn, admission } => {
                let waits = cx.clients.conn(conn).is_some_and(|c| !c.is_closing());
                if !waits {
                    if granted {
                        response.wants.rows().for_each(|row| self.release(cx, response.tenant, row, 1));
                    }
                } else if let (Some(row), true) = (response.refused, current) {
                    cx.activity.note_limit(row);
                    return Some(Unblocked::Refuse(conn, super::connect::refusal_of(row)));
                } else {
                    if let Some(c) = cx.clients.conn(conn) {
                        c.quota_mut().connect_decided();
                    }
                    if granted {
                        connect::occupy(
                            &mut cx.clients,
                            &mut cx.tenants,
                            conn,
                            response.tenant,
                            &response.wants,
                        );
                    }
                    cx.readmit.push((conn, admission));
                }
            }
            PendingRequest::Filters { conn } => match cx.clients.conn(conn) {
                Some(c) if !c.is_closing() => {
                    c.quota_mut().filters_decided(current.then_some(response.granted));
                    cx.resumable.push(conn);
                }
                Some(_) | None if current => {
                    self.release(cx, response.tenant, Row::Subscriptions, u64::from(response.granted));
                }
                Some(_) | None => {}
            },
            PendingRequest::Group { from, join } => {
                return Some(Unblocked::Join { from, join, granted, current });
            }
            PendingRequest::Retain { .. } => {}
        }
        None
    }

    /// Requests quota for one shared group before it is created.
    pub(crate) fn request_group(&mut self, cx: &mut Context, from: ShardIx, join: crate::peer::GroupJoin) {
        let tenant = join.tenant;
        let token = cx.new_token();
        let mut wants = Wants::default();
        wants.push(Row::SharedGroups, true);
        self.pending.insert(token, PendingRequest::Group { from, join: Box::new(join) });
        let era = cx.rules_version;
        super::send_home(
            cx,
            tenant,
            QuotaMsg::Request(QuotaRequest { tenant, token, era, wants, partial: 0, moved: false }),
        );
    }

    fn lease_requested(&mut self, cx: &mut Context, from: ShardIx, tenant: TenantId, rate: u8, want: u64) {
        let Some(quota) = self.quota(tenant) else {
            lease(cx, from, tenant, rate, want, 0);
            return;
        };
        quota.accounting.leases.push_back((from, rate, want));
        self.serve_leases(cx, tenant);
    }

    /// Leases the available tokens in request order.
    pub(super) fn serve_leases(&mut self, cx: &mut Context, tenant: TenantId) {
        let now = cx.clients.now.mono;
        let Some(quota) = self.quota(tenant) else { return };
        let accounting = &mut quota.accounting;
        let mut served: SmallVec<(ShardIx, u8, u64, u64), 4> = SmallVec::new();
        let mut blocked = [false; 4];
        let mut wait = u64::MAX;
        accounting.leases.retain(|(to, rate, want)| {
            let index = usize::from(*rate).min(3);
            match &mut accounting.masters[index] {
                None => served.push((*to, *rate, *want, 0)),
                Some(master) if master.observe => {
                    let allowed = master.tokens(now).min(*want);
                    master.take(allowed);
                    served.push((*to, *rate, *want, *want - allowed));
                }
                Some(master) => {
                    // A single message may need all of the requested bytes.
                    let tokens =
                        if counts_bytes(LEASED[index]) { *want } else { master.next_lease(*want, now) };
                    if blocked[index] || !master.is_ready(tokens, now) {
                        blocked[index] = true;
                        wait = wait.min(master.wait(tokens));
                        return true;
                    }
                    master.take(tokens);
                    served.push((*to, *rate, tokens, 0));
                }
            }
            false
        });
        for (to, rate, tokens, over) in served {
            lease(cx, to, tenant, rate, tokens, over);
        }
        if wait != u64::MAX {
            self.arm_rates(cx, tenant, wait);
        }
    }

    /// Adds tokens from the home shard to this shard's bucket, and resumes the work that waited for them.
    /// `over` of the tokens exceed a limit that is only observed.
    fn leased(
        &mut self,
        cx: &mut Context,
        tenant: TenantId,
        rate: u8,
        tokens: u64,
        over: u64,
    ) -> Option<Unblocked> {
        let row = LEASED[usize::from(rate).min(3)];
        let deliveries = matches!(row, Row::DeliveriesPerSecond | Row::DeliveryBytesPerSecond);
        if over > 0
            && let Some(quota) = self.quota(tenant)
        {
            quota.hits.observed[row as usize] += if counts_bytes(row) { 1 } else { over };
        }
        let target =
            if deliveries { cx.clients.delivery_rate(tenant, row) } else { self.publish_rate(tenant, row) };
        if let Some(rate) = target {
            rate.add(tokens);
        }
        if !deliveries {
            return Some(Unblocked::Publishers(tenant));
        }
        self.wake_deliveries(cx, tenant);
        self.request_leases(cx, tenant);
        None
    }

    /// Requests missing rate tokens from the home shard.
    pub(crate) fn request_leases(&mut self, cx: &mut Context, tenant: TenantId) {
        for (number, row) in (0u8..).zip(LEASED) {
            let deliveries = number > 1;
            let target = if deliveries {
                cx.clients.delivery_rate(tenant, row)
            } else {
                self.publish_rate(tenant, row)
            };
            let Some(rate) = target.filter(|r| r.leased && !r.lease_requested && r.want > 0) else {
                continue;
            };
            rate.lease_requested = true;
            let want = rate.want;
            super::send_home(cx, tenant, QuotaMsg::LeaseRequest { tenant, rate: number, want });
        }
    }

    pub(super) fn publish_rate(&mut self, tenant: TenantId, row: Row) -> Option<&mut Rate> {
        let quota = self.quota(tenant)?;
        if row == Row::PublishesPerSecond { quota.publishes.as_mut() } else { quota.publish_bytes.as_mut() }
    }

    /// Handles the home shard's response for a retained publish.
    fn retain_decided(&mut self, cx: &mut Context, token: u64, held: bool, refused: bool) {
        let Some(PendingRequest::Retain { conn, tenant, topic, size }) = self.pending.remove(&token) else {
            return;
        };
        let answered = RetainDecision { topic, size, held, refused };
        match cx.clients.conn(conn) {
            Some(c) if !c.is_closing() => {
                c.quota_mut().retain_decided(answered);
                cx.resumable.push(conn);
            }
            Some(_) | None => self.release_retained(cx, tenant, &answered),
        }
    }
}

fn lease(cx: &mut Context, to: ShardIx, tenant: TenantId, rate: u8, tokens: u64, over: u64) {
    let msg = QuotaMsg::Lease { tenant, rate, tokens, over };
    cx.send(to, PeerMsg::Quota(Box::new(msg)));
}
