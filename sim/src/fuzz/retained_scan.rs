//! Fuzz target `retained_scan`: scans the retained index while it changes between scan steps. A scan must report every
//! matching topic that existed throughout it, and no topic that does not exist.

use super::topic_match::path;
use mast_core::topic::naive::naive_matches;
use mast_core::topic::{Limits, RetainedCursor, RetainedIndex, ScanStep, check_filter, check_name};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A scan in progress and its results so far.
struct Scan {
    cursor: RetainedCursor,
    /// Matching topics that have existed since the scan started. The scan must report each of them.
    required: BTreeSet<String>,
    found: Vec<String>,
}

struct Run {
    index: RetainedIndex<u32>,
    topics: BTreeMap<String, u32>,
    scans: Vec<Scan>,
    clock: u32,
}

/// Interprets `data` as insertions and removals of topics, interleaved with small scan steps.
///
/// # Panics
/// If a scan misses a topic, or reports one twice, out of order or without a match.
pub fn retained_scan(data: &[u8]) {
    let Some((&seed, mut data)) = data.split_first() else { return };
    let index = RetainedIndex::new(u64::from(seed));
    let mut run = Run { index, topics: BTreeMap::new(), scans: Vec::new(), clock: 0 };
    while let Some((&op, rest)) = data.split_first() {
        data = rest;
        if op & 7 == 7 {
            run.step_oldest_scan(op >> 3);
            continue;
        }
        let Some(path) = path(&mut data, op >> 5) else { break };
        run.change(op & 7, path);
    }
    while !run.scans.is_empty() {
        run.step_oldest_scan(u8::MAX);
    }
}

impl Run {
    fn change(&mut self, op: u8, path: String) {
        self.clock += 1;
        let limits = Limits::default();
        match op {
            0..=2 if check_name(&path, &limits).is_ok() => {
                assert_eq!(self.index.set(&path, self.clock), self.topics.insert(path, self.clock));
            }
            3 | 4 if check_name(&path, &limits).is_ok() => {
                assert_eq!(self.index.remove(&path), self.topics.remove(&path));
                for scan in &mut self.scans {
                    scan.required.remove(&path);
                }
            }
            5 | 6 if check_filter(&path, &limits).is_ok() && self.scans.len() < 8 => {
                let required =
                    self.topics.keys().filter(|topic| naive_matches(&path, topic)).cloned().collect();
                self.scans.push(Scan { cursor: RetainedCursor::new(&path), required, found: Vec::new() });
            }
            _ => {}
        }
    }

    /// Advances the oldest scan by one step. The bits of `options` choose how many names it may visit, whether it stops
    /// at each match, and whether it then resumes with a new cursor from the last reported name, as after a restart.
    fn step_oldest_scan(&mut self, options: u8) {
        if self.scans.is_empty() {
            return;
        }
        let Scan { mut cursor, required, mut found } = self.scans.remove(0);
        let (filter, found_before) = (cursor.filter().to_owned(), found.len());
        let (mut budget, stop_at_match, restart) =
            (u32::from(options & 7) + 1, options & 8 != 0, options & 16 != 0);
        let topics = &self.topics;
        let step = self.index.scan_with(&mut cursor, &mut budget, |topic, value| {
            assert!(naive_matches(&filter, topic), "{filter:?} {topic:?}");
            assert_eq!(topics.get(topic), Some(value));
            assert!(found.last().is_none_or(|last: &String| **last < *topic), "{topic:?} after {found:?}");
            found.push(topic.to_owned());
            if stop_at_match { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if step == ScanStep::Done {
            let missed = required.iter().find(|topic| !found.contains(topic));
            assert_eq!(missed, None, "{filter:?}");
            return;
        }
        // Restart only after a name from this step. With an older name, the new cursor would repeat the work done
        // since.
        if let Some(last) = found.last().filter(|_| restart && found.len() > found_before) {
            cursor = RetainedCursor::new(&filter).behind(last);
        }
        self.scans.push(Scan { cursor, required, found });
    }
}
