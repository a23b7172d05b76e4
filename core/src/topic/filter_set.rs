//! A set of filters that only tells whether any of them matches a topic.

use super::{matches, ordered};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Up to this many filters are compared one by one.
const MATCH_ONE_BY_ONE: usize = 16;

/// A set of valid topic filters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterSet(BTreeMap<Box<str>, ()>);

crate::field::newtypes!(FilterSet);

impl FilterSet {
    pub(crate) const EMPTY: FilterSet = FilterSet(BTreeMap::new());

    /// Adds a valid filter.
    pub fn insert(&mut self, filter: &str) {
        self.0.insert(filter.into(), ());
    }

    #[inline(always)]
    pub(crate) fn matches(&self, name: &str) -> bool {
        !self.0.is_empty() && self.search(name)
    }

    fn search(&self, name: &str) -> bool {
        if self.0.len() <= MATCH_ONE_BY_ONE {
            return self.0.keys().any(|filter| matches(filter, name));
        }
        let mut found = false;
        ordered::for_each_match(&self.0, name, |_| found = true);
        found
    }
}

impl<T: AsRef<str>> FromIterator<T> for FilterSet {
    fn from_iter<I: IntoIterator<Item = T>>(filters: I) -> FilterSet {
        FilterSet(filters.into_iter().map(|filter| (filter.as_ref().into(), ())).collect())
    }
}
