//! The keys of a store that is being opened: those of its checkpoint, with the later changes in its journal.

use super::revisions::Revisions;
use super::startup_tables::{Keys, Part};
use super::state::Changes;
use bytes::Bytes;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::Restored;
use mast_core::store::position::Seq;
use mast_core::tenant::registry::{OWN, Registry};
use std::collections::BTreeMap;

/// A key with its value and revision.
pub(super) type KeyEntry<'a> = (Part<'a>, Part<'a>, u64);

pub(super) struct CurrentKeys<'a> {
    stored: &'a Keys,
    /// Sorted.
    changes: Vec<(&'a Bytes, &'a Option<(Bytes, u64)>)>,
}

impl<'a> CurrentKeys<'a> {
    pub fn new(stored: &'a Keys, changes: &'a Changes) -> CurrentKeys<'a> {
        let mut changes = Vec::from_iter(&changes.keys);
        changes.sort_unstable_by_key(|(key, _)| *key);
        CurrentKeys { stored, changes }
    }

    pub fn max_len(&self) -> usize {
        self.stored.len() + self.changes.len()
    }

    /// Passes them to `each` in order.
    pub fn for_each(&self, mut each: impl FnMut(KeyEntry<'a>)) {
        let mut stored = self.stored.iter().peekable();
        for (key, change) in &self.changes {
            while let Some(entry) = stored.next_if(|(own, ..)| own.bytes() <= &key[..]) {
                if entry.0.bytes() != &key[..] {
                    each(entry);
                }
            }
            if let Some((value, revision)) = change {
                each((Part::whole(key), Part::whole(value), *revision));
            }
        }
        stored.for_each(each);
    }

    /// The revisions of all valid keys. Those of an unregistered tenant stay until it is configured again or deleted.
    pub fn revisions(&self, seed: u64) -> Revisions {
        let mut table = Revisions::new(seed);
        let mut tenants = TenantNames::default();
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut names = self.stored.iter().filter_map(|(key, ..)| tenants.of(key.bytes())).peekable();
        while let Some(name) = names.next() {
            let same = std::iter::from_fn(|| names.next_if(|next| std::ptr::eq(*next, name)));
            *counts.entry(name).or_default() += 1 + same.count();
        }
        counts.into_iter().for_each(|(tenant, count)| table.expect(tenant, count));
        self.for_each(|(key, _, revision)| {
            if tenants.of(key.bytes()).is_some() {
                table.insert(key.bytes(), revision);
            }
        });
        table
    }

    /// The keys of registered tenants. Those of other tenants are counted in `unknown`.
    pub fn restored(&self, registry: &Registry, unknown: &mut BTreeMap<String, u64>) -> Vec<Restored> {
        let mut restored = Vec::with_capacity(self.max_len() + self.max_len() / 8);
        let mut tenants = TenantNames::default();
        let mut registered = None;
        self.for_each(|(key, value, revision)| match tenants.of(key.bytes()) {
            Some(tenant) if registered == Some(tenant) || registry.id(tenant).is_some() => {
                registered = Some(tenant);
                let record = |key| Restored::Key { key, value: value.share(), revision: Seq(revision) };
                restored.extend(Key::from_bytes(key.share()).map(record));
            }
            // Admin records were already passed to the `tenants` callback.
            Some(OWN) => {}
            tenant => *unknown.entry(tenant.unwrap_or("?").to_owned()).or_default() += 1,
        });
        restored
    }
}

/// Finds the tenants' names in consecutive keys, and validates each name once.
#[derive(Default)]
struct TenantNames<'a> {
    last: &'a str,
}

impl<'a> TenantNames<'a> {
    /// `None` if the key is malformed.
    fn of(&mut self, key: &'a [u8]) -> Option<&'a str> {
        let [space, len, rest @ ..] = key else { return None };
        Space::from_byte(*space)?;
        let name = rest.get(..usize::from(*len))?;
        if name != self.last.as_bytes() {
            self.last = std::str::from_utf8(name).ok()?;
        }
        Some(self.last)
    }
}
