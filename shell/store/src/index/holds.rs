//! One round of the shards' reports, arranged for looking up the oldest needed message of a topic or reader.

use mast_core::ids::{SessionUid, TenantId};
use mast_core::store::needs::{LogNeeds, Need};
use mast_core::topic::matches;
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// A topic that visits more nodes than this counts as needed by its tenant's slowest reader.
const MAX_VISITS: u32 = 256;
/// The most needs that are listed for one topic.
const MAX_NEEDS: usize = 1024;
/// The rest of a longer filter counts as `#`.
const MAX_LEVELS: usize = 16;

/// The messages after a sequence are needed by a reader, of this kind and name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hold<'a> {
    pub after: u64,
    pub holder: (&'static str, &'a str),
}

/// One shard's need for the messages of a filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilterNeed<'a> {
    pub filter: &'a str,
    pub need: &'a Need,
}

fn earlier<'a>(one: Option<Hold<'a>>, other: Option<Hold<'a>>) -> Option<Hold<'a>> {
    one.into_iter().chain(other).min()
}

#[derive(Default)]
pub(crate) struct TenantHolds<'a> {
    /// The filters as a tree of levels: each node's number and hold, by its parent and level. The root is 0.
    nodes: BTreeMap<(usize, &'a str), (usize, Option<Hold<'a>>)>,
    /// The needs whose filters end at a node, by its number.
    needs: BTreeMap<usize, Vec<FilterNeed<'a>>>,
    slowest: Option<Hold<'a>>,
    groups: BTreeMap<&'a str, u64>,
    /// Each shard's list of readers.
    reported_readers: Vec<&'a [(SessionUid, u64)]>,
    /// All of them, sorted. A fleet has millions, and most rounds look up none.
    readers: OnceCell<Vec<(SessionUid, u64)>>,
}

impl<'a> TenantHolds<'a> {
    fn add(&mut self, kind: &'static str, filter: &'a str, need: &'a Need) {
        let hold = Some(Hold { after: need.after, holder: (kind, &need.holder) });
        self.slowest = earlier(self.slowest, hold);
        let mut parent = 0;
        let mut levels = filter.split('/').take(MAX_LEVELS + 1).enumerate().peekable();
        while let Some((depth, level)) = levels.next() {
            let fresh = (self.nodes.len() + 1, None);
            let (number, own) =
                self.nodes.entry((parent, if depth < MAX_LEVELS { level } else { "#" })).or_insert(fresh);
            parent = *number;
            if levels.peek().is_none() {
                *own = earlier(*own, hold);
            }
        }
        self.needs.entry(parent).or_default().push(FilterNeed { filter, need });
    }

    /// All needs of the readers of a topic, or `None` if it takes too much work to find them.
    pub fn needs_of(&self, topic: &str) -> Option<Vec<FilterNeed<'a>>> {
        let mut found: Vec<FilterNeed<'a>> = Vec::new();
        let mut open = vec![(0, topic.split('/'))];
        let mut visits = 0;
        while let Some((node, mut levels)) = open.pop() {
            let level = levels.next();
            for end in self.child(node, "#").into_iter().chain(level.is_none().then_some(node)) {
                found.extend(self.needs.get(&end).into_iter().flatten().copied());
            }
            if let Some(level) = level {
                let children = [level, "+"].into_iter().filter_map(|level| self.child(node, level));
                open.extend(children.map(|child| (child, levels.clone())));
            }
            visits += 1;
            if visits > MAX_VISITS || found.len() > MAX_NEEDS {
                return None;
            }
        }
        // The tree shortens long filters, and lets a wildcard match a leading `$`.
        found.retain(|own| own.need.is_merged || matches(own.filter, topic));
        Some(found)
    }

    fn child(&self, node: usize, level: &str) -> Option<usize> {
        self.nodes.get(&(node, level)).map(|(number, _)| *number)
    }

    /// The earliest hold on a topic, and the work that it took to find it.
    pub fn of_topic(&self, topic: &str) -> (Option<Hold<'a>>, u32) {
        let mut visits = 0;
        let hold = self.search(0, None, topic.split('/'), &mut visits);
        (hold, visits)
    }

    fn search(
        &self,
        node: usize,
        own: Option<Hold<'a>>,
        mut levels: std::str::Split<'_, char>,
        visits: &mut u32,
    ) -> Option<Hold<'a>> {
        *visits += 1;
        if *visits > MAX_VISITS {
            return self.slowest;
        }
        let child = |level| self.nodes.get(&(node, level)).copied();
        let below = child("#").and_then(|(_, hold)| hold);
        let Some(level) = levels.next() else { return earlier(own, below) };
        [level, "+"]
            .into_iter()
            .filter_map(child)
            .map(|(next, hold)| self.search(next, hold, levels.clone(), visits))
            .fold(below, earlier)
    }

    /// The sequence after which a reader needs the messages that were stored for it alone.
    pub fn of_reader(&self, uid: SessionUid) -> Option<u64> {
        let readers = self.readers.get_or_init(|| {
            let mut all = self.reported_readers.concat();
            all.sort_unstable();
            all
        });
        let (found, after) = readers.get(readers.partition_point(|(other, _)| *other < uid))?;
        (*found == uid).then_some(*after)
    }

    /// Whether a group with this filter is behind.
    pub fn has_group(&self, filter: &str) -> bool {
        self.groups.contains_key(filter)
    }

    /// The filters of the groups that are behind, with their low-water marks.
    pub fn groups(&self) -> impl Iterator<Item = (&'a str, u64)> {
        self.groups.iter().map(|(filter, after)| (*filter, *after))
    }
}

pub(crate) struct Holds<'a> {
    head: u64,
    tenants: BTreeMap<TenantId, TenantHolds<'a>>,
    /// Ascending.
    inflight: Vec<u64>,
    none: TenantHolds<'a>,
}

impl<'a> Holds<'a> {
    pub fn new(round: &'a [LogNeeds]) -> Holds<'a> {
        let mut tenants = BTreeMap::<_, TenantHolds<'a>>::new();
        for (id, needs) in round.iter().flat_map(|report| &report.tenants) {
            let holds = tenants.entry(*id).or_default();
            holds.reported_readers.push(&needs.readers);
            for (filter, need) in &needs.sessions {
                holds.add("session", filter, need);
            }
            for (filter, need) in &needs.groups {
                holds.add("group", filter, need);
                let after = holds.groups.entry(filter).or_insert(need.after);
                *after = need.after.min(*after);
            }
        }
        let mut inflight = Vec::from_iter(round.iter().flat_map(|report| report.inflight.iter().copied()));
        inflight.sort_unstable();
        inflight.dedup();
        let head = round.iter().map(|report| report.head).min().unwrap_or(0);
        Holds { head, tenants, inflight, none: TenantHolds::default() }
    }

    /// The round says nothing about later messages.
    pub const fn head(&self) -> u64 {
        self.head
    }

    pub fn of(&self, tenant: TenantId) -> &TenantHolds<'a> {
        self.tenants.get(&tenant).unwrap_or(&self.none)
    }

    pub fn inflight(&self) -> &[u64] {
        &self.inflight
    }
}
