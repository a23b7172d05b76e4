//! Divides a shard's time into rounds. In each, every tenant's sockets are read for one slice of time, and the shard's
//! pending work continues for another. The runtime polls for socket events between two rounds, so a quiet tenant waits for
//! one slice of each busy tenant, however many connections those have.
//!
//! While the store or a shard is congested, each tenant may still read a small allowance. A quiet tenant does not use it up
//! before the congestion ends, so only the tenants that cause it are paused.
//!
//! Most of a message's cost can arise on other shards, after its read has been timed. A tenant whose messages have many
//! subscribers and queue up therefore reads less at a time, and has a smaller allowance.

use super::READ_BUFFER_BYTES;
use mast_base::shares::Shares;
use mast_core::ids::{ConnId, ShardIx, TenantId};
use mast_core::tenant::registry::Registry;
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// A slice on a node with several tenants. For reading, it is multiplied by the tenant's weight.
const SLICE_MICROS: u64 = 1000;
/// The slice for pending work on a node with one tenant. A longer one needs fewer writes per delivery.
const SOLE_TENANT_SLICE_MICROS: u64 = 20_000;
/// Higher weights count as this, which bounds the length of a round.
const MAX_WEIGHT: u32 = 32;
/// Bytes that a tenant of weight 1 may read during one period of congestion.
const CONGESTION_ALLOWANCE_BYTES: usize = 32 * 1024;
/// The size of a read from that allowance.
const CONGESTED_READ_BYTES: usize = 4096;
/// The size of a read from a connection that has not published yet. Congestion does not pause it, because acknowledgements
/// free memory, so it must not be able to start with a large burst.
const CONSUMER_READ_BYTES: usize = 1024;
/// The output that the reads of one slice may cause on all shards together: the bytes read, times their subscribers.
const SLICE_OUTPUT_BYTES: usize = 512 * 1024;
/// The output that an allowance may cause.
const ALLOWANCE_OUTPUT_BYTES: usize = 64 * 1024;
/// The smallest read.
const MIN_READ_BYTES: usize = 64;
/// A round wakes this many of a tenant's waiting connections, plus two for each read of the previous round.
const MIN_WAKEUPS: usize = 16;

/// A connection's place in its tenant's queue. It is kept until the connection has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(NonZeroU64);

/// One tenant's use of the shard.
#[derive(Clone, Copy, Debug, Default)]
struct Account {
    /// The round to which `weight`, `micros`, `output_bytes` and `reads` apply.
    round: u64,
    weight: u32,
    micros: u64,
    output_bytes: usize,
    reads: usize,
    /// The deliveries per message that applied to the last read; 0 before the first.
    fanout: usize,
    /// The period of congestion to which `congested_bytes` applies.
    congestion: u64,
    congested_bytes: usize,
}

/// The progress of the current round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing waits for the next round.
    Open,
    /// The worker task has been woken to end the round.
    Ending,
    /// The worker task waits until the runtime has polled for events.
    Polling,
}

pub(super) struct Rounds {
    shares: Arc<Shares>,
    registry: Registry,
    has_several_tenants: bool,
    round: u64,
    stage: Stage,
    /// One for each tenant in `registry`.
    accounts: BTreeMap<TenantId, Account>,
    /// Shared by the tenants that are being deleted, while their last connections close.
    of_deleted: Account,
    /// Readable connections that wait for a later round. No tenant's queue is empty.
    waiting: BTreeMap<TenantId, BTreeMap<Ticket, ConnId>>,
    last_ticket: NonZeroU64,
    /// Counts the periods of congestion.
    congestion: u64,
    is_congested: bool,
}

impl Rounds {
    pub fn new(shares: Arc<Shares>, registry: &Registry) -> Rounds {
        let mut rounds = Rounds {
            shares,
            registry: Registry::default(),
            has_several_tenants: false,
            round: 1,
            stage: Stage::Open,
            accounts: BTreeMap::new(),
            of_deleted: Account::default(),
            waiting: BTreeMap::new(),
            last_ticket: NonZeroU64::MIN,
            congestion: 0,
            is_congested: false,
        };
        rounds.set_tenants(registry);
        rounds
    }

    pub fn set_tenants(&mut self, registry: &Registry) {
        self.has_several_tenants = registry.ids().nth(1).is_some();
        for tenant in registry.changed_since(&self.registry) {
            if registry.name(tenant).is_some() {
                self.accounts.entry(tenant).or_default();
            } else {
                self.accounts.remove(&tenant);
            }
        }
        self.registry = registry.clone();
    }

    pub fn name_of(&self, tenant: TenantId) -> Option<&str> {
        self.registry.name(tenant)
    }

    /// With one tenant, reads are neither measured nor scheduled.
    pub const fn has_several_tenants(&self) -> bool {
        self.has_several_tenants
    }

    /// How long the shard's pending work may continue in one round, in µs.
    pub const fn work_slice_micros(&self) -> u64 {
        if self.has_several_tenants { SLICE_MICROS } else { SOLE_TENANT_SLICE_MICROS }
    }

    fn account(&mut self, tenant: TenantId) -> &mut Account {
        let account = self.accounts.get_mut(&tenant).unwrap_or(&mut self.of_deleted);
        if account.round != self.round {
            let weight = self.registry.name(tenant).map_or(1, |name| self.shares.entitlement(name).weight);
            let weight = weight.clamp(1, MAX_WEIGHT);
            *account =
                Account { round: self.round, weight, micros: 0, output_bytes: 0, reads: 0, ..*account };
        }
        if account.congestion != self.congestion {
            (account.congestion, account.congested_bytes) = (self.congestion, 0);
        }
        account
    }

    /// Whether a readable connection may be read now. If not, it is queued under its `ticket`, and the round must be ended.
    pub fn may_read(&mut self, tenant: TenantId, conn: ConnId, ticket: &mut Option<Ticket>) -> bool {
        let account = self.account(tenant);
        let has_time = account.micros < SLICE_MICROS * u64::from(account.weight)
            && account.output_bytes < SLICE_OUTPUT_BYTES * account.weight as usize;
        let is_next = match (self.waiting.get(&tenant).and_then(BTreeMap::first_key_value), *ticket) {
            (None, _) => true,
            (Some((first, _)), Some(own)) => own < *first,
            (Some(_), None) => false,
        };
        if has_time && is_next {
            *ticket = None;
            return true;
        }
        let ticket = *ticket.get_or_insert_with(|| {
            self.last_ticket = self.last_ticket.saturating_add(1);
            Ticket(self.last_ticket)
        });
        self.waiting.entry(tenant).or_default().insert(ticket, conn);
        false
    }

    /// Tells all shards that a message of the tenant has caused `deliveries` on this one.
    pub fn report_fanout(&self, tenant: TenantId, shard: ShardIx, deliveries: usize, now: Mono) {
        self.shares.fanouts().report(tenant, shard, deliveries, now);
    }

    /// The size of a tenant's next read.
    pub fn read_size(&mut self, tenant: TenantId, has_published: bool, now: Mono) -> usize {
        let (fanout, is_congested) = (self.shares.fanouts().of(tenant, now), self.is_congested);
        self.account(tenant).fanout = fanout;
        match (has_published, is_congested) {
            (false, _) => CONSUMER_READ_BYTES,
            (true, true) => (ALLOWANCE_OUTPUT_BYTES / fanout).clamp(MIN_READ_BYTES, CONGESTED_READ_BYTES),
            (true, false) => (SLICE_OUTPUT_BYTES / fanout).clamp(MIN_READ_BYTES, READ_BUFFER_BYTES),
        }
    }

    /// Charges a read of `bytes`, whose handling took `micros`. Acknowledgements of a consumer cause no output.
    pub fn charge(&mut self, tenant: TenantId, (bytes, has_published): (usize, bool), micros: u64) {
        let is_congested = self.is_congested;
        let account = self.account(tenant);
        let output_bytes = if has_published { bytes * account.fanout } else { 0 };
        account.micros += micros;
        account.output_bytes += output_bytes;
        account.reads += 1;
        if is_congested {
            account.congested_bytes +=
                bytes.max(output_bytes / (ALLOWANCE_OUTPUT_BYTES / CONGESTION_ALLOWANCE_BYTES));
        }
    }

    pub fn set_congested(&mut self, is_congested: bool) {
        self.congestion += u64::from(is_congested && !self.is_congested);
        self.is_congested = is_congested;
    }

    /// Whether a tenant's publishers may be read in spite of congestion.
    pub fn has_allowance(&mut self, tenant: TenantId) -> bool {
        let account = self.account(tenant);
        account.congested_bytes < CONGESTION_ALLOWANCE_BYTES * account.weight as usize
    }

    /// Requests the next round. Returns true if the worker task has to be woken.
    pub fn request_next(&mut self) -> bool {
        let is_first = self.stage == Stage::Open;
        if is_first {
            self.stage = Stage::Ending;
        }
        is_first
    }

    /// Called by the worker task. Returns true if it has to let the runtime poll for events before [`Rounds::begin_next`].
    pub fn must_poll_events(&mut self) -> bool {
        let is_ending = self.stage == Stage::Ending;
        if is_ending {
            self.stage = Stage::Polling;
        }
        is_ending
    }

    /// Begins a round, and returns the connections to wake.
    pub fn begin_next(&mut self) -> Vec<ConnId> {
        let mut woken = Vec::new();
        self.waiting.retain(|tenant, queue| {
            let account = self.accounts.get(tenant).filter(|account| account.round == self.round);
            let count = MIN_WAKEUPS + 2 * account.map_or(0, |account| account.reads);
            woken.extend(std::iter::from_fn(|| queue.pop_first()).take(count).map(|(_, conn)| conn));
            !queue.is_empty()
        });
        self.round += 1;
        self.stage = Stage::Open;
        woken
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_base::shares::Entitlement;

    const NOISY: TenantId = TenantId(0);
    const QUIET: TenantId = TenantId(1);

    fn rounds(noisy_weight: u32) -> Rounds {
        let shares = Arc::new(Shares::default());
        let entitlement = Entitlement { weight: noisy_weight, ..Entitlement::default() };
        shares.set_entitlements([("noisy".to_owned(), entitlement)].into());
        Rounds::new(shares, &Registry::new(&["noisy", "quiet"]).expect("valid names"))
    }

    fn conn(idx: u32) -> ConnId {
        ConnId { idx, generation: 0 }
    }

    #[test]
    fn flooding_connections_share_their_tenants_slice_in_order_and_leave_others_theirs() {
        for weight in [1, 3] {
            let (mut rounds, mut tickets, mut order) = (rounds(weight), [None; 100], Vec::new());
            let mut woken = Vec::from_iter((0..100).map(conn));
            for round in 1..=20 {
                for id in woken {
                    while rounds.may_read(NOISY, id, &mut tickets[id.idx as usize]) {
                        rounds.charge(NOISY, (1, true), SLICE_MICROS);
                        order.push(id.idx);
                    }
                }
                assert_eq!(order.len(), round * weight as usize);
                assert!(rounds.may_read(QUIET, conn(100), &mut None));
                woken = rounds.begin_next();
            }
            // The first connection was queued before the others, so it has a second turn.
            order.dedup();
            assert!(order.is_sorted(), "{order:?}");
            assert!(order.len() >= 18 * weight as usize, "{order:?}");
        }
    }

    #[test]
    fn a_tenant_with_many_subscribers_on_other_shards_reads_less_in_a_round() {
        let (mut rounds, now) = (rounds(1), Mono(0));
        (1..=4).for_each(|shard| rounds.report_fanout(NOISY, ShardIx(shard), 128, now));
        assert_eq!(
            [NOISY, QUIET].map(|tenant| rounds.read_size(tenant, true, now)),
            [1024, READ_BUFFER_BYTES]
        );
        rounds.charge(NOISY, (1024, false), 0);
        assert!(rounds.may_read(NOISY, conn(0), &mut None));
        rounds.charge(NOISY, (1024, true), 0);
        assert!(!rounds.may_read(NOISY, conn(0), &mut None));
    }

    #[test]
    fn a_deleted_tenant_leaves_no_account_even_if_it_is_read_afterwards() {
        let mut rounds = rounds(1);
        rounds.charge(NOISY, (1, true), 1);
        let remaining = rounds.registry.without(NOISY);
        rounds.set_tenants(&remaining);
        assert!(rounds.may_read(NOISY, conn(0), &mut None));
        assert_eq!(Vec::from_iter(rounds.accounts.keys().copied()), [QUIET]);
    }

    #[test]
    fn a_tenants_allowance_is_renewed_only_when_the_congestion_has_ended() {
        let mut rounds = rounds(1);
        rounds.set_congested(true);
        rounds.charge(NOISY, (CONGESTION_ALLOWANCE_BYTES, true), 0);
        rounds.charge(QUIET, (100, true), 0);
        rounds.begin_next();
        rounds.set_congested(true);
        assert!(!rounds.has_allowance(NOISY) && rounds.has_allowance(QUIET));
        rounds.set_congested(false);
        rounds.set_congested(true);
        assert!(rounds.has_allowance(NOISY));
    }
}
