//! Maps tenant names to IDs. IDs are local to the process, so only names are stored.

use super::map::TenantMap;
use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rpds::RedBlackTreeMapSync;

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
/// The new registry shares all unchanged entries with the old one.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    inner: Arc<Inner>,
}

#[derive(Clone, Debug, Default)]
struct Inner {
    /// The number of IDs assigned so far.
    numbers: u32,
    /// Without the tenants that were removed.
    names: TenantMap<Arc<str>>,
    /// The tenants that use one shard, including removed ones. Those that the admin API creates use all shards.
    confined: TenantMap<()>,
    by_name: RedBlackTreeMapSync<Arc<str>, TenantId>,
}

crate::field::fields! { Registry { inner } }

/// The names and the placements as vectors indexed by ID, then the IDs by name.
impl Field for Inner {
    fn put(&self, out: &mut Sink) {
        let ids = || (0..self.numbers).map(TenantId);
        let text = |name: &Arc<str>| Box::<str>::from(&**name);
        Vec::from_iter(ids().map(|id| self.names.get(id).map(text))).put(out);
        Vec::from_iter(ids().map(|id| self.confined.get(id).is_none())).put(out);
        BTreeMap::from_iter(self.by_name.iter().map(|(name, id)| (text(name), *id))).put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Inner> {
        let (names, spread): (Vec<Option<Box<str>>>, Vec<bool>) = Field::take(from)?;
        BTreeMap::<Box<str>, TenantId>::take(from)?;
        let mut inner = Inner::default();
        names.iter().zip(spread).for_each(|(name, spread)| inner.add(name.as_deref(), spread));
        Some(inner)
    }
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

    /// A copy with the missing `names` added under the next IDs, each with whether it uses all shards.
    ///
    /// # Errors
    /// The first name that is not acceptable, with the rule it breaks.
    pub fn with_all(&self, names: &[(&str, bool)]) -> Result<Registry, (Box<str>, NameError)> {
        let mut inner = Arc::clone(&self.inner);
        for (name, spread) in names {
            check_name(name).map_err(|e| (Box::from(*name), e))?;
            if !inner.by_name.contains_key(*name) {
                Arc::make_mut(&mut inner).add(Some(name), *spread);
            }
        }
        Ok(Registry { inner })
    }

    /// A copy with `id` removed.
    #[must_use]
    pub fn without(&self, id: TenantId) -> Registry {
        let mut inner = Inner::clone(&self.inner);
        if let Some(name) = self.name(id) {
            inner.names.set(id, None);
            inner.by_name.remove_mut(name);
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
        self.inner.confined.get(id).is_none()
    }

    /// The name of `id`; `None` if it was removed.
    #[must_use]
    pub fn name(&self, id: TenantId) -> Option<&str> {
        self.inner.names.get(id).map(|name| &**name)
    }

    /// All tenants that were not removed, in ID order.
    pub fn ids(&self) -> impl Iterator<Item = TenantId> + '_ {
        self.inner.names.iter().map(|(id, _)| id)
    }

    /// The tenants that were added, removed or placed differently since `former`. The cost is proportional to their
    /// number if one registry was derived from the other.
    #[must_use]
    pub fn changed_since(&self, former: &Registry) -> BTreeSet<TenantId> {
        let mut changed = BTreeSet::new();
        self.inner.names.differing(&former.inner.names, &mut changed);
        self.inner.confined.differing(&former.inner.confined, &mut changed);
        changed
    }

    /// The number of tenants that were not removed.
    pub(crate) fn count(&self) -> usize {
        self.inner.by_name.size()
    }

    /// The number of IDs assigned so far. Every ID is below it.
    #[must_use]
    pub fn numbers(&self) -> u32 {
        self.inner.numbers
    }
}

impl Inner {
    /// Assigns the next ID. Without a name, it belongs to a removed tenant.
    fn add(&mut self, name: Option<&str>, spread: bool) {
        let id = TenantId(self.numbers);
        self.numbers += 1;
        self.confined.set(id, (!spread).then_some(()));
        if let Some(name) = name.map(Arc::<str>::from) {
            self.names.set(id, Some(Arc::clone(&name)));
            self.by_name.insert_mut(name, id);
        }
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
    fn a_removed_tenant_on_all_shards_leaves_no_entry() {
        let registry = Registry::new(&["a"]).expect("a good name").without(TenantId(0));
        assert_eq!(registry.inner.names.iter().count() + registry.inner.confined.iter().count(), 0);
        assert!(registry.is_spread(TenantId(0)));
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
