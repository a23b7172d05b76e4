//! Tenant tokens, which stand for tenants in the subjects of the log. A token is the tenant's name, followed by `=`
//! and a unique suffix once a tenant of that name has been deleted. The next tenant of that name therefore shares no
//! subject with the deleted one.
//!
//! The code calls the suffix the name's *generation*. It is stored in the state bucket, in the commit that deletes the
//! tenant. Its key is in `Space::Watermark` although it is no log position: writes to that key space reach every edge.

use super::names::tenant_name;
use crate::log::Log;
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::planted::ClusterBug;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Expect, Write};
use mast_core::tenant::registry::{OWN, Registry};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The start of the key that stores a suffix. The tenant's name follows.
pub(in crate::log) const PREFIX: &[u8] = b"generation\0";

/// The write that stores `id` as the new suffix of `name`, which gives that name a new token.
pub(in crate::log) fn new_generation(name: &str, id: String) -> Write {
    Write::Put {
        key: Key::new(Space::Watermark, OWN, &[&[PREFIX, name.as_bytes()].concat()]),
        value: id.into(),
        expect: Expect::Any,
    }
}

/// This edge's mapping between tenants and their tokens.
#[derive(Debug, Default)]
pub(in crate::log) struct Tenants {
    /// The current suffix of each name that has been deleted before. Unrelated to the generations of partitions.
    generations: BTreeMap<String, String>,
    /// An ID keeps the token that its name had when it was registered.
    tokens: Arc<BTreeMap<TenantId, Arc<str>>>,
    /// The reverse of `tokens`.
    ids: HashMap<Arc<str>, TenantId>,
    /// The registry that `tokens` reflects.
    registry: Registry,
}

impl Tenants {
    /// Notes a name's new suffix if `key` stores one, and ignores any other key.
    pub fn record_seen(&mut self, key: &Key, value: &[u8]) {
        if let Some((Space::Watermark, OWN, rest)) = key.split()
            && let Some(name) = rest.strip_prefix(PREFIX)
            && !ClusterBug::TenantTokenReused.is_injected()
        {
            self.generations
                .insert(String::from_utf8_lossy(name).into(), String::from_utf8_lossy(value).into());
        }
    }

    /// Assigns tokens to the tenants that are new in `registry`, and forgets those that have left it.
    pub fn register(&mut self, registry: &Registry) {
        let former = std::mem::replace(&mut self.registry, registry.clone());
        for id in registry.changed_since(&former) {
            if registry.name(id).is_none() {
                let removed = Arc::make_mut(&mut self.tokens).remove(&id);
                if let Some(token) = removed.filter(|token| self.ids.get(token) == Some(&id)) {
                    self.ids.remove(&token);
                }
            } else if !self.tokens.contains_key(&id) {
                let token: Arc<str> = self.current(registry.name(id).unwrap_or_default()).into();
                Arc::make_mut(&mut self.tokens).insert(id, Arc::clone(&token));
                self.ids.insert(token, id);
            }
        }
    }

    /// The token that a name has now, whether or not this edge serves the tenant.
    pub fn current(&self, name: &str) -> String {
        self.generations
            .get(name)
            .map_or_else(|| name.to_owned(), |generation| format!("{name}={generation}"))
    }

    /// False if the token belongs to a deleted tenant.
    pub fn is_current(&self, token: &str) -> bool {
        self.current(tenant_name(token)) == token
    }

    pub fn are_several(&self) -> bool {
        self.tokens.len() > 1
    }

    pub fn token(&self, id: TenantId) -> Option<Arc<str>> {
        self.tokens.get(&id).cloned()
    }

    pub fn id(&self, token: &str) -> Option<TenantId> {
        self.ids.get(token).copied()
    }
}

impl Log {
    /// A snapshot of the registered tenants' tokens.
    pub(crate) fn tenant_tokens(&self) -> Arc<BTreeMap<TenantId, Arc<str>>> {
        Arc::clone(&lock(&self.catalog.tenants).tokens)
    }
}
