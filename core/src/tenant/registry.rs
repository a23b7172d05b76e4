//! Maps tenant names to IDs. IDs are local to the process, so only names are stored.

use crate::ids::TenantId;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Why a tenant name was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameError {
    /// Empty or longer than 64 bytes.
    Length,
    /// A character outside `[A-Za-z0-9_-]`.
    Character,
    /// Reserved for mast itself.
    Reserved,
}

/// Names that no tenant may have, because mast uses them in its own labels and paths.
pub const RESERVED: [&str; 5] = ["_other", OWN, "_global", "system", "mast"];

/// Checks a tenant's name.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), NameError> {
    if name.is_empty() || name.len() > 64 {
        return Err(NameError::Length);
    }
    if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-') {
        return Err(NameError::Character);
    }
    if RESERVED.contains(&name) { Err(NameError::Reserved) } else { Ok(()) }
}

/// The name under which mast stores its own records. It is reserved and never in a registry.
pub const OWN: &str = "_sys";

/// The tenants of a node: an immutable value shared by its shards and its store. A change creates a new
/// registry in which all tenants keep their IDs. A removed tenant's ID is not reused while the process runs.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    inner: Arc<Inner>,
}

#[derive(Clone, Debug, Default)]
struct Inner {
    /// Indexed by ID; `None` if the tenant was removed.
    names: Vec<Option<Box<str>>>,
    /// Indexed by ID: whether the tenant uses all shards.
    spread: Vec<bool>,
    by_name: BTreeMap<Box<str>, TenantId>,
}

crate::field::fields! {
    Registry { inner }
    Inner { names, spread, by_name }
}

impl Registry {
    /// A registry of `names`, numbered in order. Each uses all shards.
    ///
    /// # Errors
    /// The first name that is not acceptable, with the rule it breaks.
    pub fn new(names: &[&str]) -> Result<Registry, (Box<str>, NameError)> {
        let names: Vec<(&str, bool)> = names.iter().map(|name| (*name, true)).collect();
        Registry::placed(&names)
    }

    /// Like `new`, with a flag per name: true if the tenant uses all shards, false if it uses one.
    ///
    /// # Errors
    /// The first name that is not acceptable, with the rule it breaks.
    pub fn placed(names: &[(&str, bool)]) -> Result<Registry, (Box<str>, NameError)> {
        Registry::default().with_all(names)
    }

    /// A copy with `name` added under the next ID, on one shard. Unchanged if the name exists.
    ///
    /// # Errors
    /// The rule that the name breaks.
    pub fn with(&self, name: &str) -> Result<Registry, NameError> {
        self.with_placed(name, false)
    }

    /// Like `with`, but the tenant uses all shards if `spread` is set.
    ///
    /// # Errors
    /// The rule that the name breaks.
    pub fn with_placed(&self, name: &str, spread: bool) -> Result<Registry, NameError> {
        self.with_all(&[(name, spread)]).map_err(|(_, error)| error)
    }

    /// A copy with the missing `names` added under the next IDs, each with whether it uses all shards. The
    /// existing entries are copied at most once.
    ///
    /// # Errors
    /// The first name that is not acceptable, with the rule it breaks.
    pub fn with_all(&self, names: &[(&str, bool)]) -> Result<Registry, (Box<str>, NameError)> {
        let mut inner = Arc::clone(&self.inner);
        for (name, spread) in names {
            check_name(name).map_err(|e| (Box::from(*name), e))?;
            if !inner.by_name.contains_key(*name) {
                Arc::make_mut(&mut inner).add(name, *spread);
            }
        }
        Ok(Registry { inner })
    }

    /// A copy with `id` removed.
    #[must_use]
    pub fn without(&self, id: TenantId) -> Registry {
        let mut inner = Inner::clone(&self.inner);
        if let Some(name) = inner.names.get_mut(id.0 as usize).and_then(Option::take) {
            inner.by_name.remove(&name);
        }
        Registry { inner: Arc::new(inner) }
    }

    /// The tenant called `name`.
    #[must_use]
    pub fn id(&self, name: &str) -> Option<TenantId> {
        self.inner.by_name.get(name).copied()
    }

    /// Whether `id` uses all shards of the node rather than one. This never changes for an ID.
    #[must_use]
    pub fn is_spread(&self, id: TenantId) -> bool {
        self.inner.spread.get(id.0 as usize).copied().unwrap_or(true)
    }

    /// The name of `id`; `None` if it was removed.
    #[must_use]
    pub fn name(&self, id: TenantId) -> Option<&str> {
        self.inner.names.get(id.0 as usize)?.as_deref()
    }

    /// All tenants that were not removed, in ID order.
    pub fn ids(&self) -> impl Iterator<Item = TenantId> + '_ {
        let numbered = (0u32..).zip(&self.inner.names);
        numbered.filter(|(_, name)| name.is_some()).map(|(id, _)| TenantId(id))
    }

    /// The number of IDs assigned so far. Every ID is below it.
    #[must_use]
    pub fn numbers(&self) -> u32 {
        self.inner.names.len() as u32
    }
}

impl Inner {
    fn add(&mut self, name: &str, spread: bool) {
        let id = TenantId(self.names.len() as u32);
        self.names.push(Some(Box::from(name)));
        self.spread.push(spread);
        self.by_name.insert(Box::from(name), id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_tenants_id_is_not_reused_when_its_name_is_added_again() {
        let first = Registry::new(&["a", "b"]).expect("good names");
        let b = first.id("b").expect("b");
        let second = first.without(b);
        assert_eq!((second.id("b"), second.name(b)), (None, None));
        assert_eq!(second.ids().collect::<Vec<_>>(), [TenantId(0)]);
        let third = second.with("b").expect("a good name");
        assert_eq!(third.id("b"), Some(TenantId(2)));
        assert_eq!((third.name(b), third.name(TenantId(2)), third.numbers()), (None, Some("b"), 3));
        // The old value is unchanged.
        assert_eq!(first.name(b), Some("b"));
        assert_eq!(third.with("_sys").err(), Some(NameError::Reserved));
        assert_eq!(third.with("a").expect("an existing name").numbers(), 3);
    }

    #[test]
    fn adding_several_names_copies_the_registry_only_if_one_is_new() {
        let first = Registry::placed(&[("a", true), ("b", false), ("a", false)]).expect("good names");
        assert_eq!(
            (first.numbers(), first.is_spread(TenantId(0))),
            (2, true),
            "the first entry for a name applies"
        );
        let same = first.with_all(&[("b", true), ("a", true)]).expect("good names");
        assert!(Arc::ptr_eq(&first.inner, &same.inner));
        let more = first.with_all(&[("c", false), ("a", true), ("d", true)]).expect("good names");
        assert_eq!((more.id("c"), more.id("d"), more.numbers()), (Some(TenantId(2)), Some(TenantId(3)), 4));
        let bad = first.with_all(&[("e", false), ("a.b", false)]).err();
        assert_eq!(bad, Some(("a.b".into(), NameError::Character)));
    }

    #[test]
    fn tenant_names_allow_only_letters_digits_underscores_and_hyphens() {
        for name in ["a", "Z9", "a-b_c", "-", "0", &"x".repeat(64)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for (name, error) in [
            ("", NameError::Length),
            (&*"x".repeat(65), NameError::Length),
            ("a.b", NameError::Character),
            ("a/b", NameError::Character),
            ("a b", NameError::Character),
            ("\u{e4}", NameError::Character),
            (OWN, NameError::Reserved),
        ] {
            assert_eq!(check_name(name), Err(error), "{name}");
        }
    }
}
