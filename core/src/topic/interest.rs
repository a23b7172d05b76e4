//! Coarse interest: whether a topic could have a subscriber on another shard. Filters are counted by their
//! leading levels, which is small enough for every shard to keep the counts of all others. There are false
//! positives, but no false negatives.

use super::filter::{is_dollar, next_level};
use super::hash::KeyedHash;
use crate::field::{Field, Sink, Source};
use crate::split_table::SplitTable;

/// The key under which a filter is counted: a hash of its first two levels, up to the first wildcard. All
/// shards of a process share the seed, so they compute the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoarseKey(u64);

crate::field::newtypes!(CoarseKey);

impl CoarseKey {
    /// The key of filters that start with a wildcard. It matches every topic that does not start with `$`.
    pub const ANY: CoarseKey = CoarseKey(0);

    /// Many keys are added faster in this order, because each part of a table then stays in the CPU's cache.
    pub(crate) const fn part(self) -> usize {
        crate::split_table::part_of(self.0)
    }
}

/// The keys that a filter matching one topic can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicKeys {
    dollar: bool,
    first: CoarseKey,
    /// Absent for a topic of one level.
    second: Option<CoarseKey>,
}

/// Filters counted by [`CoarseKey`].
#[derive(Clone, Debug)]
pub struct Interest {
    hash: KeyedHash,
    any: u64,
    /// Every shard has a copy of all keys, and in a fleet most belong to one filter. So only the others have a count.
    keys: SplitTable<CoarseKey>,
    /// The number of filters after the first.
    further: SplitTable<(CoarseKey, u32)>,
}

impl Field for Interest {
    fn put(&self, out: &mut Sink) {
        let Interest { hash, any, keys, further } = self;
        hash.put(out);
        any.put(out);
        keys.len().put(out);
        for key in keys.iter() {
            (*key, 1 + further.find(key.0, |(k, _)| k == key).map_or(0, |(_, count)| *count)).put(out);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<Interest> {
        let (hash, any) = Field::take(from)?;
        let mut interest = Interest { hash, any, keys: SplitTable::new(), further: SplitTable::new() };
        for _ in 0..from.number()? {
            let (key, count): (CoarseKey, u32) = Field::take(from)?;
            interest.keys.insert(key.0, key, |k| k.0);
            if count > 1 {
                interest.further.insert(key.0, (key, count - 1), |(k, _)| k.0);
            }
        }
        Some(interest)
    }
}

impl Interest {
    /// An empty interest. All shards of a process must use the same `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Interest {
        Interest { hash: KeyedHash::new(seed), any: 0, keys: SplitTable::new(), further: SplitTable::new() }
    }

    fn key(&self, levels: &[u8]) -> CoarseKey {
        // Zero is taken by ANY.
        CoarseKey(self.hash.bytes(levels).max(1))
    }

    /// The key of a checked filter. For a shared subscription, pass the part after the group name.
    #[must_use]
    pub fn key_of_filter(&self, filter: &str) -> CoarseKey {
        let path = filter.as_bytes();
        let (first, rest) = next_level(path);
        if matches!(first, b"+" | b"#") {
            return CoarseKey::ANY;
        }
        match rest.map(|r| next_level(r).0) {
            None | Some(b"+" | b"#") => self.key(first),
            Some(second) => self.key(&path[..first.len() + 1 + second.len()]),
        }
    }

    /// The keys of a topic name. Compute them once to query several `Interest`s.
    #[must_use]
    pub fn keys_of_topic(&self, topic: &str) -> TopicKeys {
        let path = topic.as_bytes();
        let (first, rest) = next_level(path);
        let two = rest.map(|r| first.len() + 1 + next_level(r).0.len());
        TopicKeys {
            dollar: is_dollar(topic),
            first: self.key(first),
            second: two.map(|n| self.key(&path[..n])),
        }
    }

    /// Counts a filter. Returns true if it is the first with its key.
    pub fn add(&mut self, key: CoarseKey) -> bool {
        if key == CoarseKey::ANY {
            self.any += 1;
            return self.any == 1;
        }
        // The key is a keyed hash already.
        if !self.has(key) {
            self.keys.insert(key.0, key, |k| k.0);
            return true;
        }
        match self.further.find_mut(key.0, |(k, _)| *k == key) {
            Some((_, count)) => *count += 1,
            None => self.further.insert(key.0, (key, 1), |(k, _)| k.0),
        }
        false
    }

    /// Removes a filter from the count. Returns true if it was the last with its key. An unknown key is
    /// ignored.
    pub fn remove(&mut self, key: CoarseKey) -> bool {
        if key == CoarseKey::ANY {
            let last = self.any == 1;
            self.any = self.any.saturating_sub(1);
            return last;
        }
        let Some((_, count)) = self.further.find_mut(key.0, |(k, _)| *k == key) else {
            return self.keys.remove(key.0, |k| *k == key, |k| k.0).is_some();
        };
        *count -= 1;
        if *count == 0 {
            self.further.remove(key.0, |(k, _)| *k == key, |(k, _)| k.0);
        }
        false
    }

    /// False only if no counted filter matches `topic`.
    #[must_use]
    pub fn may_match(&self, topic: &str) -> bool {
        self.any > 0 && !is_dollar(topic)
            || !self.keys.is_empty() && self.may_match_keys(&self.keys_of_topic(topic))
    }

    /// [`may_match`](Self::may_match) with keys that any `Interest` of the same seed computed.
    #[must_use]
    pub fn may_match_keys(&self, topic: &TopicKeys) -> bool {
        self.any > 0 && !topic.dollar
            || self.has(topic.first)
            || topic.second.is_some_and(|second| self.has(second))
    }

    fn has(&self, key: CoarseKey) -> bool {
        self.keys.find(key.0, |k| *k == key).is_some()
    }

    /// True if nothing is counted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.any == 0 && self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topic_prefilter_groups_filters_by_their_leading_literal_levels() {
        let interest = Interest::new(1);
        let key = |f| interest.key_of_filter(f);
        assert_eq!(key("#"), CoarseKey::ANY);
        assert_eq!(key("+/a"), CoarseKey::ANY);
        for filter in ["a/#", "a/+", "a/+/b"] {
            assert_eq!(key(filter), key("a"), "{filter}");
        }
        for filter in ["a/b/#", "a/b/c", "a/b/+/d"] {
            assert_eq!(key(filter), key("a/b"), "{filter}");
        }
        assert_ne!(key("a"), key("a/b"));
        assert_ne!(key("a"), key("a/"));
    }

    #[test]
    fn the_topic_prefilter_reports_a_change_only_for_the_first_and_last_filter_of_a_prefix() {
        let mut interest = Interest::new(1);
        for filter in ["#", "a", "a/b/c"] {
            let key = interest.key_of_filter(filter);
            assert_eq!([interest.add(key), interest.add(key)], [true, false]);
            assert_eq!(
                [interest.remove(key), interest.remove(key), interest.remove(key)],
                [false, true, false]
            );
        }
        assert!(interest.is_empty());
    }

    #[test]
    fn the_topic_prefilter_rejects_topics_that_share_no_prefix_with_a_filter() {
        let mut interest = Interest::new(9);
        interest.add(interest.key_of_filter("a/b/#"));
        interest.add(interest.key_of_filter("c/+"));
        for (topic, may) in
            [("a/b", true), ("a/b/x", true), ("a/c", false), ("a", false), ("c/x", true), ("d", false)]
        {
            assert_eq!(interest.may_match(topic), may, "{topic}");
        }
        interest.add(CoarseKey::ANY);
        assert!(interest.may_match("d"));
        assert!(!interest.may_match("$SYS/d"));
    }
}
