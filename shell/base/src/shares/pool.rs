//! A bounded amount of one resource, and how much of it each tenant holds.

use super::{Account, ShareExceeded, Shares, is_within_share};
use crate::sync::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Refusals are remembered for this many tenants that hold nothing.
const MAX_IDLE_ACCOUNTS: usize = 1024;

/// A resource that tenants hold for a while, such as buffer space, sockets or request slots.
#[derive(Debug)]
pub struct Pool {
    shares: Arc<Shares>,
    resource: &'static str,
    state: Mutex<State>,
    released: tokio::sync::Notify,
}

#[derive(Debug)]
struct State {
    capacity: u64,
    used: u64,
    accounts: BTreeMap<Arc<str>, Account>,
}

/// An amount that a tenant holds. Dropping it returns the amount to the pool.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    pool: Arc<Pool>,
    tenant: Arc<str>,
    amount: u64,
}

impl Pool {
    pub(super) fn new(shares: Arc<Shares>, resource: &'static str, capacity: u64) -> Pool {
        let state = Mutex::new(State { capacity, used: 0, accounts: BTreeMap::new() });
        Pool { shares, resource, state, released: tokio::sync::Notify::new() }
    }

    pub fn resource(&self) -> &'static str {
        self.resource
    }

    pub fn capacity(&self) -> u64 {
        lock(&self.state).capacity
    }

    /// Existing charges stay, even if they exceed the new capacity.
    pub fn set_capacity(&self, capacity: u64) {
        lock(&self.state).capacity = capacity;
        self.released.notify_waiters();
    }

    /// Charges `amount` to `tenant` regardless of its share and of the capacity. Another limit must bound it.
    pub fn force_charge(self: &Arc<Pool>, tenant: &str, amount: u64) -> Charge {
        let mut state = lock(&self.state);
        let known = state.accounts.get_key_value(tenant);
        let tenant = known.map_or_else(|| Arc::from(tenant), |(name, _)| Arc::clone(name));
        state.used += amount;
        state.accounts.entry(Arc::clone(&tenant)).or_default().held += amount;
        Charge { pool: Arc::clone(self), tenant, amount }
    }

    /// Charges `amount` to `tenant`. A tenant that holds nothing needs only that the amount is free.
    ///
    /// # Errors
    /// The amount is not free, or would put the tenant above its fair share. The refusal is counted.
    pub fn try_charge(self: &Arc<Pool>, tenant: &str, amount: u64) -> Result<Charge, ShareExceeded> {
        self.charge_if_fair(tenant, amount).ok_or_else(|| self.refuse(tenant))
    }

    /// Waits until `amount`, or the whole capacity if that is less, can be charged to `tenant`.
    pub async fn charge(self: &Arc<Pool>, tenant: &str, amount: u64) -> Charge {
        loop {
            let released = self.released.notified();
            if let Some(charge) = self.charge_if_fair(tenant, amount.min(self.capacity())) {
                return charge;
            }
            released.await;
        }
    }

    /// How much more a tenant can be charged within its fair share.
    pub fn room(&self, tenant: &str) -> u64 {
        let ratio = super::HELD_PER_FREE * u64::from(self.shares.entitlement(tenant).weight);
        let state = lock(&self.state);
        let held = state.accounts.get(tenant).map_or(0, |account| account.held);
        state.capacity.saturating_sub(state.used).saturating_mul(ratio).saturating_sub(held) / (ratio + 1)
    }

    /// The accounts of the tenants that hold something or were refused.
    pub fn accounts(&self) -> Vec<(Arc<str>, Account)> {
        lock(&self.state).accounts.iter().map(|(tenant, account)| (Arc::clone(tenant), *account)).collect()
    }

    fn charge_if_fair(self: &Arc<Pool>, tenant: &str, amount: u64) -> Option<Charge> {
        let weight = self.shares.entitlement(tenant).weight;
        let mut state = lock(&self.state);
        let free = state.capacity.checked_sub(state.used.saturating_add(amount))?;
        let known = state.accounts.get_key_value(tenant);
        let held = known.map_or(0, |(_, account)| account.held);
        if held > 0 && !is_within_share(held + amount, free, weight) {
            return None;
        }
        let tenant = known.map_or_else(|| Arc::from(tenant), |(name, _)| Arc::clone(name));
        state.used += amount;
        state.accounts.entry(Arc::clone(&tenant)).or_default().held += amount;
        Some(Charge { pool: Arc::clone(self), tenant, amount })
    }

    fn refuse(&self, tenant: &str) -> ShareExceeded {
        let mut state = lock(&self.state);
        if state.accounts.len() < MAX_IDLE_ACCOUNTS || state.accounts.contains_key(tenant) {
            state.accounts.entry(Arc::from(tenant)).or_default().refusals += 1;
        }
        ShareExceeded { resource: self.resource }
    }
}

impl Charge {
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Moves the amount to another tenant, regardless of that tenant's share.
    pub fn transfer(&mut self, tenant: &str) {
        if *self.tenant != *tenant {
            *self = self.pool.force_charge(tenant, self.amount);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.state);
        state.used -= self.amount;
        let is_crowded = state.accounts.len() > MAX_IDLE_ACCOUNTS;
        if let Some(account) = state.accounts.get_mut(&self.tenant) {
            account.held -= self.amount;
            if account.held == 0 && (account.refusals == 0 || is_crowded) {
                state.accounts.remove(&self.tenant);
            }
        }
        drop(state);
        self.pool.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::Entitlement;
    use futures_util::FutureExt;

    fn take_all(pool: &Arc<Pool>, tenant: &str) -> Vec<Charge> {
        std::iter::from_fn(|| pool.try_charge(tenant, 1).ok()).collect()
    }

    #[test]
    fn each_greedy_tenant_leaves_a_quarter_of_what_it_found() {
        let pool = Arc::new(Shares::default()).pool("slots", 64);
        let held = ["a", "b", "c"].map(|tenant| take_all(&pool, tenant));
        assert_eq!(held.each_ref().map(Vec::len), [48, 12, 3]);
        assert!(pool.try_charge("quiet", 1).is_ok());
        drop(held);
        assert_eq!(pool.accounts()[0], ("a".into(), Account { held: 0, refusals: 1 }));
    }

    #[test]
    fn competing_tenants_converge_to_their_weights() {
        let shares = Arc::new(Shares::default());
        shares
            .set_entitlements([("b".to_owned(), Entitlement { weight: 2, ..Entitlement::default() })].into());
        let pool = shares.pool("slots", 1000);
        let (mut a, mut b) = (take_all(&pool, "a"), Vec::new());
        for _ in 0..1000 {
            a.pop();
            b.extend(take_all(&pool, "b"));
            a.extend(take_all(&pool, "a"));
        }
        assert!(b.len().abs_diff(2 * a.len()) < 10, "{} and {}", a.len(), b.len());
    }

    #[tokio::test]
    async fn a_waiting_charge_succeeds_after_a_release() {
        let pool = Arc::new(Shares::default()).pool("bytes", 100);
        let first = pool.charge("a", 500).await;
        let mut second = std::pin::pin!(pool.charge("b", 10));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
