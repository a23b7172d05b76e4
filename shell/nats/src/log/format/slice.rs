//! A trim handles the tenants in *slices*, consecutive ranges of names, so that it holds the subscriptions and the queue
//! index of only one slice at a time. A slice starts with all remaining tenants and ends earlier whenever its records do not
//! fit. A tenant is never divided.

use std::collections::BTreeMap;

/// The most filters, group records or index keys in a slice of several tenants.
const MAX_RECORDS: usize = 1 << 17;

/// A range of tenant names. The default is all of them.
#[derive(Debug, Default)]
pub(in crate::log) struct Slice {
    from: String,
    /// The first name of the next slice.
    until: Option<String>,
}

impl Slice {
    pub fn contains(&self, name: &str) -> bool {
        *self.from <= *name && self.until.as_deref().is_none_or(|until| name < until)
    }

    /// Leaves the last tenants to the next slice until the rest fits. `records` holds this slice's, by tenant name.
    pub fn fit<K, V>(&mut self, records: &mut BTreeMap<String, BTreeMap<K, V>>) {
        let mut total: usize = records.values().map(BTreeMap::len).sum();
        while total > MAX_RECORDS
            && records.len() > 1
            && let Some((name, removed)) = records.pop_last()
        {
            total -= removed.len();
            self.until = Some(name);
        }
    }

    /// The tenants after this slice, if there are any.
    pub fn next(self) -> Option<Slice> {
        self.until.map(|from| Slice { from, until: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tenant_is_in_one_slice_and_only_a_single_tenant_may_exceed_its_size() {
        let tenants = [("d", 1), ("a", MAX_RECORDS / 2), ("c", MAX_RECORDS + 1), ("b", 1)];
        let (mut slices, mut next) = (Vec::new(), Some(Slice::default()));
        while let Some(mut slice) = next {
            let mut records = BTreeMap::new();
            for (name, count) in tenants {
                if slice.contains(name) {
                    records.insert(name.to_owned(), BTreeMap::from_iter((0..count).map(|n| (n, ()))));
                    slice.fit(&mut records);
                }
            }
            slices.push(String::from_iter(records.into_keys()));
            next = slice.next();
        }
        assert_eq!(slices, ["ab", "c", "d"]);
    }
}
