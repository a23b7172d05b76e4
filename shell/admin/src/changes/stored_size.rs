//! Charges the memory of stored objects to the tenants that own them.

use crate::objects::plans::AssignmentObject;
use crate::state::catalog::Catalog;
use crate::state::catalog::footprint;
use crate::state::{Kind, Visitor};
use crate::{Admin, Batch};
use mast_base::model::kinds::is_statistics;
use mast_base::model::operators::LoginObject;
use mast_base::model::problem::Problem;
use mast_base::model::records::{LimitObject, Object, TenantObject, encode, kind_of};
use mast_base::shares::{Charge, Pool, Shares};
use mast_config::budget::Budget;
use mast_core::store::port::Write;
use mast_core::tenant::registry::OWN;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Stored objects may take one of this many parts of the memory budget.
const BUDGET_PARTS: u64 = 3;
/// A replacement may grow by this much without a check, so that a tenant at its limit can still disable a user.
const SLACK_BYTES: u64 = 8;
/// A tenant may always have this many console logins, so that it can log in to delete something.
const ASSURED_LOGINS: usize = 100;

pub(crate) struct StoredSize {
    pool: Arc<Pool>,
    charges: Mutex<BTreeMap<String, Charge>>,
}

impl StoredSize {
    pub fn new(shares: &Arc<Shares>, budget: Budget) -> StoredSize {
        StoredSize {
            pool: shares.pool("admin_memory", budget.share(BUDGET_PARTS) as u64),
            charges: Mutex::default(),
        }
    }

    /// Charges what the tenants have stored, even beyond their share: it may predate the budget, or come from another node.
    pub fn follow(&self, catalog: &mut Catalog) {
        let mut charges = self.charges.lock().unwrap_or_else(PoisonError::into_inner);
        for tenant in catalog.take_resized() {
            match catalog.bytes(&tenant) {
                0 => charges.remove(&tenant),
                bytes => charges.insert(tenant.clone(), self.pool.force_charge(&tenant, bytes)),
            };
        }
    }

    /// Checks that a tenant may store `bytes` more.
    pub fn check(&self, tenant: &str, bytes: u64) -> Result<(), Problem> {
        self.pool.try_charge(tenant, bytes).map(drop).map_err(|exceeded| {
            let message = format!(
                "change not applied: {exceeded}, the memory for users, rules, bans, tokens and accounts"
            );
            let hint = "delete objects that are no longer needed, or raise limits.memory_budget and restart";
            Problem::new(413, "too_large", message, hint)
        })
    }
}

/// Sums the memory of the objects that it visits.
struct Total(u64);

impl Visitor for Total {
    fn visit<T: Kind + 'static>(&mut self, object: &T) {
        self.0 += footprint(&encode(object).unwrap_or_default());
    }
}

impl Admin {
    /// Checks that the tenants have room for what a batch adds. A tenant's own record, plan, limits, drop statistics and
    /// first console logins are charged, but never refused. Neither are the broker's own objects.
    pub(crate) fn check_growth(&self, batch: &Batch) -> Result<(), Problem> {
        let (state, mut tenants) = (self.state(), BTreeMap::<&str, (u64, Total)>::new());
        for entry in &batch.entries {
            let (Some(tenant), Write::Put { key, value, .. }) = (&entry.tenant, &entry.write) else {
                continue;
            };
            let is_assured = match kind_of(key).unwrap_or_default() {
                TenantObject::KIND | AssignmentObject::KIND | LimitObject::KIND => true,
                LoginObject::KIND => self.catalog().count(LoginObject::KIND, tenant) < ASSURED_LOGINS,
                kind => is_statistics(kind) || tenant.as_str() == OWN,
            };
            if !is_assured {
                let (written, replaced) = tenants.entry(tenant).or_insert((0, Total(0)));
                *written += footprint(value);
                state.visit(key, replaced);
            }
        }
        let mut growing =
            tenants.into_iter().filter(|(_, (written, replaced))| *written > replaced.0 + SLACK_BYTES);
        growing.try_for_each(|(tenant, (written, replaced))| {
            self.stored_size.check(tenant, written - replaced.0)
        })
    }

    /// How many more bytes a tenant may store.
    pub fn free_bytes(&self, tenant: &str) -> u64 {
        self.stored_size.pool.room(tenant)
    }

    /// The bytes that a change of an object is charged.
    pub fn growth<T: Kind>(before: Option<&T>, after: Option<&T>) -> i64 {
        let bytes =
            |object: Option<&T>| object.map_or(0, |object| footprint(&encode(object).unwrap_or_default()));
        let growth = bytes(after) as i64 - bytes(before) as i64;
        if growth.unsigned_abs() <= SLACK_BYTES { 0 } else { growth }
    }

    /// Checks that a tenant has room for these new objects.
    pub fn check_room<T: Kind + 'static>(&self, tenant: &str, objects: &[T]) -> Result<(), Problem> {
        let mut total = Total(0);
        objects.iter().for_each(|object| total.visit(object));
        // A tenant that holds nothing could pass with all that is free, and would then be refused in a later batch.
        let _held = self.stored_size.pool.force_charge(tenant, 1);
        if total.0 == 0 { Ok(()) } else { self.stored_size.check(tenant, total.0) }
    }
}
