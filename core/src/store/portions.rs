//! Divides a large deletion into commits that the smallest store accepts. Its records repeat the keys and topics, so their
//! number does not bound its size.

use super::key::Key;
use super::port::{Expect, Write};
use alloc::vec::Vec;

/// A portion ends once it has this size. One of keys and one of topics fit into a commit together.
const PORTION_BYTES: usize = 128 << 10;
/// An upper bound on the size of the record that deletes a key, without the key.
const KEY_RECORD_BYTES: usize = 16;
/// An upper bound on the size of the record that removes a retained message, without its topic.
const TOPIC_RECORD_BYTES: usize = 256;

fn portions<T>(mut items: impl Iterator<Item = T>, size: fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    core::iter::from_fn(move || {
        let mut portion = Vec::new();
        let mut bytes = 0;
        while bytes < PORTION_BYTES
            && let Some(item) = items.next()
        {
            bytes += size(&item);
            portion.push(item);
        }
        (!portion.is_empty()).then_some(portion)
    })
}

fn deletion_bytes(key: &Key) -> usize {
    KEY_RECORD_BYTES + key.as_bytes().len()
}

/// Whether one portion deletes all of these keys.
pub(crate) fn is_one_portion(keys: &[Key]) -> bool {
    keys.iter().map(deletion_bytes).sum::<usize>() <= PORTION_BYTES
}

/// The commits that delete these keys.
pub fn key_deletions(keys: Vec<Key>) -> impl Iterator<Item = Vec<Write>> {
    let delete = |key| Write::Delete { key, expect: Expect::Any };
    portions(keys.into_iter(), deletion_bytes).map(move |keys| Vec::from_iter(keys.into_iter().map(delete)))
}

/// Groups topics so that one commit can remove the retained messages of each group.
pub fn topic_groups<T: AsRef<str>>(topics: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    portions(topics, |topic| TOPIC_RECORD_BYTES + topic.as_ref().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::key::Space;

    #[test]
    fn long_keys_and_topics_make_more_portions() {
        let long = "x".repeat(50_000);
        for (name, expected) in [("short", &[7_usize][..]), (long.as_str(), &[3, 3, 1][..])] {
            let keys =
                Vec::from_iter((0..7).map(|n| Key::new(Space::Filter, "acme", &[&[n], name.as_bytes()])));
            assert_eq!(Vec::from_iter(key_deletions(keys).map(|writes| writes.len())), expected);
            assert_eq!(
                Vec::from_iter(topic_groups([name; 7].into_iter()).map(|topics| topics.len())),
                expected
            );
        }
        assert_eq!(key_deletions(Vec::new()).count(), 0);
    }
}
