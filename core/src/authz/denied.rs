//! Counts a tenant's authorization denials by client, action and topic, in bounded memory. Repeats of the same denial
//! share one entry.

use super::principal::{Access, Verdict};
use crate::recent_events::{RecentEvents, beginning};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::string::String;

/// A denied operation and how often it was attempted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The client ID, truncated if it is long.
    pub client_id: Box<str>,
    /// What was attempted.
    pub access: Access,
    /// The topic or filter, truncated if it is long.
    pub topic: Box<str>,
    /// The number of attempts.
    pub count: u64,
    /// The time of the first attempt since this entry was created.
    pub first: Wall,
    /// The time of the latest attempt.
    pub last: Wall,
    /// The verdict on the latest attempt.
    pub verdict: Verdict,
    /// A description of the rule that denied the latest attempt.
    pub why: Box<str>,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The version of the rules that `why` describes.
    rules: u64,
    denied: Denied,
}

crate::field::fields! { Entry { rules, denied } }

/// The recent denials of one tenant on one shard.
#[derive(Clone, Debug)]
pub struct Denials(RecentEvents<Entry>);

crate::field::newtypes!(Denials);

/// An attempt that was denied.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The client id.
    pub client_id: &'a str,
    /// What was attempted.
    pub access: Access,
    /// The topic or filter.
    pub topic: &'a str,
    /// The verdict.
    pub verdict: Verdict,
}

impl Denials {
    /// Creates an empty table. `seed` keys its hash function.
    #[must_use]
    pub fn new(seed: u64) -> Denials {
        Denials(RecentEvents::new(seed))
    }

    /// Counts an attempt, keeping at most `most` entries. `rules` is the version of the active rules. `why` is called
    /// only if the entry is new, or if the rules or the verdict have changed.
    pub fn note(
        &mut self,
        most: usize,
        now: Wall,
        attempt: &Attempt<'_>,
        rules: u64,
        why: impl FnOnce() -> String,
    ) {
        if most == 0 {
            return;
        }
        let mark = self.0.mark(attempt.access as u8, attempt.client_id, attempt.topic);
        if let Some(entry) = self.0.again(&mark) {
            entry.denied.count += 1;
            entry.denied.last = now;
            if entry.rules != rules || entry.denied.verdict != attempt.verdict {
                entry.rules = rules;
                entry.denied.verdict = attempt.verdict;
                entry.denied.why = why().into();
            }
            return;
        }
        let denied = Denied {
            client_id: Box::from(beginning(attempt.client_id)),
            access: attempt.access,
            topic: Box::from(beginning(attempt.topic)),
            count: 1,
            first: now,
            last: now,
            verdict: attempt.verdict,
            why: why().into(),
        };
        self.0.add(most, mark, Entry { rules, denied });
    }

    /// All entries, in unspecified order.
    pub fn iter(&self) -> impl Iterator<Item = &Denied> {
        self.0.iter().map(|e| &e.denied)
    }

    /// How many entries were evicted.
    #[must_use]
    pub const fn forgotten(&self) -> u64 {
        self.0.forgotten()
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempt, Denials};
    use crate::authz::{Access, Layer, Verdict};
    use crate::time::Wall;
    use alloc::format;
    use alloc::string::String;
    use alloc::vec::Vec;

    fn attempt<'a>(client_id: &'a str, topic: &'a str) -> Attempt<'a> {
        let verdict = Verdict { allowed: false, layer: Layer::NoRule, rule: None };
        Attempt { client_id, access: Access::Publish, topic, verdict }
    }

    #[test]
    fn repeated_denials_share_one_entry_with_a_count_and_times() {
        let mut denials = Denials::new(1);
        for n in 0..1000 {
            denials.note(8, Wall(n), &attempt("a", "t"), 1, || "one".into());
        }
        denials.note(8, Wall(5), &attempt("b", "t"), 1, || "two".into());
        let mut seen: Vec<_> =
            denials.iter().map(|d| (&*d.client_id, d.count, d.first.0, d.last.0, &*d.why)).collect();
        seen.sort_unstable();
        assert_eq!(seen, [("a", 1000, 0, 999, "one"), ("b", 1, 5, 5, "two")]);
        denials.note(8, Wall(6), &attempt("b", "t"), 2, || "three".into());
        assert!(denials.iter().any(|d| &*d.why == "three" && d.count == 2), "new rules, new reason");
    }

    #[test]
    fn denial_table_is_bounded_and_keeps_frequent_entries() {
        let mut denials = Denials::new(1);
        let long = "x".repeat(100_000);
        for n in 0..10_000 {
            denials.note(16, Wall(n), &attempt("often", "t"), 1, String::new);
            denials.note(16, Wall(n), &attempt(&format!("{n}{long}"), &long), 1, String::new);
        }
        assert_eq!(denials.iter().count(), 16);
        assert!(denials.iter().all(|d| d.client_id.len() + d.topic.len() <= 512));
        assert!(denials.iter().any(|d| d.count == 10_000), "the frequent denial was never evicted");
        assert_eq!(denials.forgotten(), 10_001 - 16);
        denials.note(0, Wall(0), &attempt("off", "t"), 1, String::new);
        assert!(denials.iter().all(|d| &*d.client_id != "off"));
    }
}
