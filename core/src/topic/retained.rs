//! The retained messages of one tenant, with lookup by topic name and resumable scans by filter.
//!
//! Names are indexed twice: by hash, because publishers replace their retained messages often, and in byte
//! order for scans. In that order all names below a level are adjacent, so a scan can skip ranges that cannot
//! match. A scan's position is just a name, so it stays valid when the index changes between steps.

use super::filter::{has_wildcard, is_dollar, matches};
use super::hash::KeyedHash;
use super::slab::Slab;
use super::sorted::Sorted;
use super::text_table::TextTable;
use crate::field::{Field, Sink, Source};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering::{Greater, Less};
use core::ops::ControlFlow;

type Entries<V> = Slab<Option<(Name, V)>>;

#[derive(Clone, Debug)]
struct Name(Box<str>);

impl core::ops::Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        &self.0
    }
}

crate::field::newtypes!(Name);

fn name_at<V>(entries: &Entries<V>, at: u32) -> &str {
    entries.get(at).as_ref().map_or("", |(name, _)| name)
}

/// Topic names and one value for each.
#[derive(Clone, Debug)]
pub struct RetainedIndex<V> {
    hash: KeyedHash,
    /// `None` only in vacant slots.
    entries: Entries<V>,
    by_hash: TextTable,
    by_name: Sorted,
    name_bytes: usize,
}

impl<V: Field> Field for RetainedIndex<V> {
    fn put(&self, out: &mut Sink) {
        let RetainedIndex { hash, entries, by_hash, by_name: _, name_bytes } = self;
        hash.put(out);
        entries.put(out);
        by_hash.put(out);
        name_bytes.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<RetainedIndex<V>> {
        let (hash, entries, by_hash) = Field::take(from)?;
        let mut index = RetainedIndex {
            hash,
            entries,
            by_hash,
            by_name: Sorted::default(),
            name_bytes: Field::take(from)?,
        };
        for (at, entry) in (0..).zip(index.entries.slots().iter()) {
            if let Some((name, _)) = entry {
                index.by_name.insert(at, |other| name_at(&index.entries, other) < &**name);
            }
        }
        Some(index)
    }
}

/// Whether a scan has more to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum ScanStep {
    /// The step's budget is used up; call again.
    More,
    /// Everything was visited. Further steps find nothing.
    Done,
}

/// The position of a scan. A topic that is in the index for the whole scan is reported exactly once. One that
/// is added or removed meanwhile is reported at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedCursor {
    filter: String,
    wild: bool,
    /// The name at which to continue.
    at: String,
    /// Whether the topic `at` itself has yet to be visited.
    inclusive: bool,
    early: EarlyPages,
    done: bool,
}

/// A scan's position among the unordered pages that it can get while its filter is being loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EarlyPages {
    /// The scan takes them, but its last page was not one.
    #[default]
    Accepted,
    /// Its last page ended before topic number `next` of the load with the token `load`.
    Reading { load: u64, next: usize },
    /// The scan waits until the filter is loaded.
    Declined,
}

crate::field::fields! { RetainedCursor { filter, wild, at, inclusive, early, done } }
crate::field::variants! { EarlyPages { 0 Accepted, 1 Reading { load, next }, 2 Declined } }

impl RetainedCursor {
    /// A new scan for the topics that the checked `filter` matches.
    #[must_use]
    pub fn new(filter: &str) -> RetainedCursor {
        let mut at = String::new();
        push_literals(&mut at, filter);
        let (wild, early) = (has_wildcard(filter), Default::default());
        RetainedCursor { filter: filter.into(), wild, at, inclusive: true, early, done: false }
    }

    /// Continues after a name that the scan has already reported.
    #[must_use]
    pub fn behind(mut self, name: &str) -> RetainedCursor {
        if !self.wild {
            self.done = true;
        } else if *name >= *self.at {
            self.resume_after(Some(name));
        }
        self
    }

    /// The filter of this scan.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.filter
    }

    /// Whether a step has returned [`ScanStep::Done`].
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Whether the scan has yet to report `name`.
    pub(crate) fn is_ahead(&self, name: &str) -> bool {
        let is_later = if self.inclusive { *name >= *self.at } else { *name > *self.at };
        !self.done && is_later && matches(&self.filter, name)
    }

    pub(crate) fn early(&self) -> EarlyPages {
        self.early
    }

    pub(crate) fn set_early(&mut self, early: EarlyPages) {
        self.early = early;
    }

    fn resume_after(&mut self, name: Option<&str>) {
        if let Some(name) = name {
            self.at.clear();
            self.at.push_str(name);
            self.inclusive = false;
        }
    }
}

/// The result of comparing a name with the scan's filter.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    Match,
    /// No match, but the next name may be one.
    Next,
    /// No match here or before the jump target.
    Jump,
    /// No match here or in any later name.
    End,
}

fn split_level(path: &str) -> (&str, Option<&str>) {
    match path.split_once('/') {
        Some((level, rest)) => (level, Some(rest)),
        None => (path, None),
    }
}

/// Appends the smallest prefix of a name that matches `filter`: its levels up to the first wildcard.
fn push_literals(target: &mut String, filter: &str) {
    let mut rest = filter;
    loop {
        let (level, more) = split_level(rest);
        if level == "+" || level == "#" {
            return;
        }
        target.push_str(level);
        match more {
            None | Some("#") => return, // `a/#` matches `a`
            Some(more) => {
                target.push('/');
                rest = more;
            }
        }
    }
}

/// Sets `target` to the smallest string greater than every name below `level`, a path without a trailing
/// separator.
fn set_past_subtree(target: &mut String, level: &str) {
    target.clear();
    target.push_str(level);
    target.push('0'); // the character after '/'
}

/// Compares `name`, the first name at or after the scan's position, with the filter. For a jump, sets
/// `target` to the smallest name that can match next, which is greater than `name`.
fn compare(filter: &str, name: &str, target: &mut String) -> Comparison {
    if is_dollar(name) && filter.starts_with(['+', '#']) {
        target.clear();
        target.push('%'); // the character after '$' [MQTT-4.7.2-1]
        return Comparison::Jump;
    }
    let (mut rest, mut from) = (filter, 0);
    // Where the last level matched by `+` ends in `name`.
    let mut last_plus = None;
    loop {
        let (want, more_filter) = split_level(rest);
        if want == "#" && more_filter.is_none() {
            return Comparison::Match;
        }
        let (have, more_name) = split_level(&name[from..]);
        let end = from + have.len();
        if want == "+" {
            last_plus = Some(end);
        } else if want != have {
            return jump_after_mismatch(
                &name[..from],
                &name[from..],
                rest,
                last_plus.map(|end| &name[..end]),
                target,
            );
        }
        match (more_filter, more_name) {
            (Some(more), Some(_)) => (rest, from) = (more, end + 1),
            (None, None) | (Some("#"), None) => return Comparison::Match,
            (Some(_), None) => return Comparison::Next,
            (None, Some(_)) => {
                set_past_subtree(target, &name[..end]);
                return Comparison::Jump;
            }
        }
    }
}

/// Handles a mismatch after `prefix`. `filter` and `name` are the remainders, and `filter` starts with a
/// literal level that `name` does not have. `plus` is the name up to the last level that `+` matched.
fn jump_after_mismatch(
    prefix: &str,
    name: &str,
    filter: &str,
    plus: Option<&str>,
    target: &mut String,
) -> Comparison {
    let (want, more) = split_level(filter);
    target.clear();
    if name < want {
        target.push_str(prefix);
        push_literals(target, filter);
        return Comparison::Jump;
    }
    // Between `a` and `a/` in byte order are names such as `a-b`.
    if let (Some(more), Some(tail)) = (more, name.strip_prefix(want))
        && tail.as_bytes().first().is_some_and(|&b| b < b'/')
    {
        target.push_str(prefix);
        target.push_str(want);
        target.push('/');
        push_literals(target, more);
        return Comparison::Jump;
    }
    match plus {
        Some(level) => {
            set_past_subtree(target, level);
            Comparison::Jump
        }
        None => Comparison::End,
    }
}

/// A jump first tries this many following names, because a step is 20 times cheaper than a search.
const NEIGHBOURS: u32 = 4;

impl<V> RetainedIndex<V> {
    /// An empty index. `seed` keys its hash and should be unknown to clients.
    #[must_use]
    pub fn new(seed: u64) -> RetainedIndex<V> {
        RetainedIndex {
            hash: KeyedHash::new(seed),
            entries: Slab::new(),
            by_hash: TextTable::new(),
            by_name: Sorted::default(),
            name_bytes: 0,
        }
    }

    fn entry(&self, at: u32) -> Option<&(Name, V)> {
        self.entries.get(at).as_ref()
    }

    fn find(&self, hash: u64, topic: &str) -> Option<u32> {
        self.by_hash.find(hash, |at| self.entry(at).is_some_and(|(name, _)| **name == *topic))
    }

    /// Stores `value` for `topic` and returns what was there before. O(1) to replace, O(log n) to add.
    pub fn set(&mut self, topic: &str, value: V) -> Option<V> {
        let hash = self.hash.bytes(topic.as_bytes());
        if let Some(at) = self.find(hash, topic) {
            let (_, old) = self.entries.get_mut(at).as_mut()?;
            return Some(core::mem::replace(old, value));
        }
        let at = self.entries.add(Some((Name(topic.into()), value)));
        self.by_hash.insert(hash, at);
        self.by_name.insert(at, |other| name_at(&self.entries, other) < topic);
        self.name_bytes += topic.len();
        None
    }

    /// Removes the value of `topic`. O(log n).
    pub fn remove(&mut self, topic: &str) -> Option<V> {
        let hash = self.hash.bytes(topic.as_bytes());
        let at = self.find(hash, topic)?;
        self.by_hash.remove(hash, at);
        self.by_name.remove(|other| name_at(&self.entries, other) < topic);
        self.name_bytes -= topic.len();
        self.entries.take(at).map(|(_, value)| value)
    }

    /// The value of `topic`. O(1).
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<&V> {
        self.entry(self.find(self.hash.bytes(topic.as_bytes()), topic)?).map(|(_, value)| value)
    }

    /// Number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the index has no topics.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Total length of all names, in bytes.
    #[must_use]
    pub fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// Estimated heap bytes, excluding allocator overhead and memory owned by the values.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.name_bytes + self.by_name.heap_bytes() + self.entries.heap_bytes() + self.by_hash.heap_bytes()
    }

    /// All topics in byte order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.by_name.from(&|_| false).filter_map(|at| self.entry(at)).map(|(name, value)| (&**name, value))
    }

    /// Continues a scan, calling `each` for every match in byte order. Stops at the end, after visiting
    /// `budget` names, or when `each` breaks; that topic counts as reported. Every name visited reduces
    /// `budget`, whether or not it matches.
    pub fn scan_with(
        &self,
        cursor: &mut RetainedCursor,
        budget: &mut u32,
        mut each: impl FnMut(&str, &V) -> ControlFlow<()>,
    ) -> ScanStep {
        if !cursor.wild && !cursor.done {
            return self.scan_exact(cursor, budget, each);
        }
        while !cursor.done {
            if self.scan_run(cursor, budget, &mut each).is_break() {
                return ScanStep::More;
            }
        }
        ScanStep::Done
    }

    fn scan_exact(
        &self,
        cursor: &mut RetainedCursor,
        budget: &mut u32,
        mut each: impl FnMut(&str, &V) -> ControlFlow<()>,
    ) -> ScanStep {
        if *budget == 0 {
            return ScanStep::More;
        }
        *budget -= 1;
        cursor.done = true;
        if let Some(value) = self.get(&cursor.filter) {
            // This is the only match, so a break makes no difference.
            let (ControlFlow::Continue(()) | ControlFlow::Break(())) = each(&cursor.filter, value);
        }
        ScanStep::Done
    }

    /// Visits consecutive names. Returns `Continue` at a long jump or the end of the scan, and `Break` at the
    /// end of the step.
    fn scan_run(
        &self,
        cursor: &mut RetainedCursor,
        budget: &mut u32,
        each: &mut impl FnMut(&str, &V) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let (from, inclusive) = (cursor.at.as_str(), cursor.inclusive);
        let tie = if inclusive { Greater } else { Less };
        let names = self.by_name.from(&|at| name_at(&self.entries, at).cmp(from).then(tie).is_lt());
        // The last name visited, if it is after `cursor.at`.
        let mut last = None;
        let mut passed = 0;
        let mut jumping = false;
        for (name, value) in names.filter_map(|at| self.entry(at)) {
            if *budget == 0 {
                cursor.resume_after(last);
                return ControlFlow::Break(());
            }
            *budget -= 1;
            if jumping && **name < *cursor.at {
                passed += 1;
                if passed == NEIGHBOURS {
                    return ControlFlow::Continue(());
                }
                continue;
            }
            jumping = false;
            match compare(&cursor.filter, name, &mut cursor.at) {
                Comparison::Match => {
                    last = Some(&**name);
                    if each(name, value).is_break() {
                        cursor.resume_after(last);
                        return ControlFlow::Break(());
                    }
                }
                Comparison::Next => last = Some(&**name),
                Comparison::Jump => {
                    cursor.inclusive = true;
                    (last, passed, jumping) = (None, 0, true);
                }
                Comparison::End => break,
            }
        }
        cursor.done = true;
        ControlFlow::Continue(())
    }
}

impl<V: Clone> RetainedIndex<V> {
    /// [`scan_with`](Self::scan_with), collecting names and values.
    pub fn scan(
        &self,
        cursor: &mut RetainedCursor,
        budget: &mut u32,
        out: &mut Vec<(String, V)>,
    ) -> ScanStep {
        self.scan_with(cursor, budget, |name, value| {
            out.push((name.into(), value.clone()));
            ControlFlow::Continue(())
        })
    }
}
