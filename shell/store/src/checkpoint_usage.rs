//! Charges the checkpoint's keys and retained messages to their tenants.
//!
//! Each checkpoint reports what it has added and removed. Until then, the writer charges new data as if it replaced nothing.

use mast_base::sync::lock;
use mast_core::message::Message;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// A larger entry may get a page of its own, whose size is a power of two.
const SHARED_PAGE_BYTES: u64 = 1024;
/// A value's checksum and revision, and the entry's offsets in its page.
const ENTRY_OVERHEAD: u64 = 20;
/// A retained message's record header, and its tenant's name twice.
const RETAINED_OVERHEAD: usize = 64;

/// The space that a key and its value take in the checkpoint, given the sum of their lengths.
pub const fn entry_bytes(length: usize) -> u64 {
    let bytes = length as u64 + ENTRY_OVERHEAD;
    // Shared pages are about two thirds full.
    if bytes > SHARED_PAGE_BYTES { bytes.next_power_of_two() } else { bytes + bytes / 2 }
}

/// The space that a retained message takes in the checkpoint.
pub fn retained_bytes(message: &Message) -> u64 {
    entry_bytes(message.topic().len() + message.stored_size() + RETAINED_OVERHEAD)
}

/// Bytes in the checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    /// Sessions with their wills, subscriptions and cursors, and all other keys.
    pub sessions: u64,
    pub retained: u64,
}

impl Amounts {
    pub const fn total(self) -> u64 {
        self.sessions + self.retained
    }

    const fn plus(self, other: Amounts) -> Amounts {
        Amounts { sessions: self.sessions + other.sessions, retained: self.retained + other.retained }
    }
}

/// Amounts by tenant name.
#[derive(Debug, Default)]
pub(crate) struct ByTenant {
    tenants: BTreeMap<Box<[u8]>, Amounts>,
    total: u64,
}

/// The tenant's name in bytes that begin with its length.
fn leading_name(bytes: &[u8]) -> &[u8] {
    bytes.split_first().and_then(|(length, rest)| rest.get(..usize::from(*length))).unwrap_or_default()
}

impl ByTenant {
    /// Adds an entry of the table of keys.
    pub fn add_key(&mut self, key: &[u8], value_length: usize) {
        let tenant = leading_name(key.get(1..).unwrap_or_default());
        self.add(tenant, Amounts { sessions: entry_bytes(key.len() + value_length), retained: 0 });
    }

    /// Adds an entry of the table of retained messages.
    pub fn add_retained(&mut self, key: &[u8], value_length: usize) {
        self.add(leading_name(key), Amounts { sessions: 0, retained: entry_bytes(key.len() + value_length) });
    }

    fn add(&mut self, tenant: &[u8], amounts: Amounts) {
        self.total += amounts.total();
        if let Some(sum) = self.tenants.get_mut(tenant) {
            *sum = sum.plus(amounts);
        } else {
            self.tenants.insert(tenant.into(), amounts);
        }
    }

    fn add_all(&mut self, other: &ByTenant) {
        other.tenants.iter().for_each(|(tenant, amounts)| self.add(tenant, *amounts));
    }

    fn subtract_all(&mut self, other: &ByTenant) {
        for (tenant, amounts) in &other.tenants {
            let Some(sum) = self.tenants.get_mut(tenant) else { continue };
            self.total -= sum.total();
            sum.sessions = sum.sessions.saturating_sub(amounts.sessions);
            sum.retained = sum.retained.saturating_sub(amounts.retained);
            self.total += sum.total();
            if sum.total() == 0 {
                self.tenants.remove(tenant);
            }
        }
    }
}

/// What a checkpoint has changed. A replaced entry is in both.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    pub added: ByTenant,
    pub removed: ByTenant,
}

/// The checkpoint file's contents, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Written {
    pub bytes: u64,
    /// The most that the file has held. It keeps that space.
    pub peak: u64,
    /// The part of [`CheckpointUsage::charged`] that has reached the file.
    pub charged: u64,
}

#[derive(Debug, Default)]
struct Accounts {
    written: ByTenant,
    /// The charges that the running checkpoint covers.
    writing: ByTenant,
    /// The later charges.
    pending: ByTenant,
    peak: u64,
    /// The sum of the charges that checkpoints have covered.
    covered: u64,
}

/// Each tenant's part of the checkpoint, including what has yet to reach it.
#[derive(Debug, Default)]
pub(crate) struct CheckpointUsage {
    accounts: Mutex<Accounts>,
    charged: AtomicU64,
}

impl CheckpointUsage {
    /// Replaces what is known about the file with the contents of its tables.
    pub fn counted(&self, tables: [&ByTenant; 2]) {
        let mut written = ByTenant::default();
        tables.into_iter().for_each(|table| written.add_all(table));
        let mut accounts = lock(&self.accounts);
        accounts.peak = accounts.peak.max(written.total);
        accounts.written = written;
    }

    /// Sets how much the file has held. It is at least what it holds now.
    pub fn set_peak(&self, bytes: u64) {
        let mut accounts = lock(&self.accounts);
        accounts.peak = bytes.max(accounts.written.total);
    }

    /// Charges the new data of a commit.
    pub fn charge(&self, tenant: &str, amounts: Amounts) {
        if amounts.total() > 0 {
            let mut accounts = lock(&self.accounts);
            accounts.pending.add(tenant.as_bytes(), amounts);
            self.charged.fetch_add(amounts.total(), Ordering::Relaxed);
        }
    }

    /// The sum of all charges so far.
    pub fn charged(&self) -> u64 {
        self.charged.load(Ordering::Relaxed)
    }

    /// Notes that the next checkpoint covers all charges so far.
    pub fn checkpoint_started(&self) {
        let mut accounts = lock(&self.accounts);
        let pending = std::mem::take(&mut accounts.pending);
        accounts.writing.add_all(&pending);
    }

    pub fn checkpoint_written(&self, difference: &Difference) {
        let accounts = &mut *lock(&self.accounts);
        accounts.written.add_all(&difference.added);
        accounts.written.subtract_all(&difference.removed);
        accounts.covered += std::mem::take(&mut accounts.writing).total;
        accounts.peak = accounts.peak.max(accounts.written.total);
    }

    pub fn written(&self) -> Written {
        let accounts = lock(&self.accounts);
        Written { bytes: accounts.written.total, peak: accounts.peak, charged: accounts.covered }
    }

    pub fn of(&self, tenant: &str) -> Amounts {
        let accounts = lock(&self.accounts);
        let parts = [&accounts.written, &accounts.writing, &accounts.pending];
        let own = parts.into_iter().filter_map(|part| part.tenants.get(tenant.as_bytes()).copied());
        own.fold(Amounts::default(), Amounts::plus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_replaces_the_charges_that_it_covers_with_what_it_has_stored() {
        const KEY: &[u8] = b"\x01\x04acmedevice";
        let will = Amounts { sessions: 8192, retained: 0 };
        let usage = CheckpointUsage::default();
        (0..3).for_each(|_| usage.charge("acme", will));
        usage.checkpoint_started();
        usage.charge("acme", will);
        assert_eq!(usage.of("acme").total(), 4 * 8192);

        let mut difference = Difference::default();
        difference.added.add_key(KEY, 5000);
        usage.checkpoint_written(&difference);
        assert_eq!([usage.of("acme").total(), usage.of("other").total()], [2 * 8192, 0]);
        assert_eq!(usage.charged() - usage.written().charged, 8192);

        usage.checkpoint_started();
        usage.checkpoint_written(&Difference { removed: difference.added, ..Difference::default() });
        assert_eq!(usage.of("acme"), Amounts::default());
        assert_eq!([usage.written().bytes, usage.written().peak], [0, 8192]);
    }
}
