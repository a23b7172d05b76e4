//! The commits that the [intake](super::intake) holds back, and the order in which they may leave. It performs no I/O.
//!
//! Commits that share an [`OrderKey`] leave in the order in which they came. All others take turns by tenant and client.

use mast_base::fair::{FairQueue, Flow};
use std::collections::{BTreeMap, HashMap, VecDeque};

/// Something whose commits must not overtake each other. Hashes may collide, which only orders more commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::log) enum OrderKey {
    /// The messages of a session.
    Publisher(u64),
    /// The retained messages of a topic, such as a will and the next connection's status.
    RetainedTopic(u32),
    /// The stored keys of a client.
    Client(u32),
    /// All messages of a restore.
    Everything,
}

#[derive(Debug)]
struct Entry<T> {
    commit: T,
    flow: Flow,
    bytes: usize,
    keys: Vec<OrderKey>,
    /// The number of earlier commits that it waits for.
    blockers: usize,
    /// The commits that wait for it.
    followers: Vec<u64>,
}

/// Identifies a held commit.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct Ticket(u64);

/// What a client and its tenant have waiting, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::log) struct Backlog {
    /// Without the client's first commit, so that one large message does not stop it from being read.
    pub client: usize,
    pub tenant: usize,
    /// The mean of the tenants that have any.
    pub mean: usize,
}

#[derive(Debug)]
pub(in crate::log) struct Held<T> {
    entries: BTreeMap<u64, Entry<T>>,
    last_number: u64,
    /// The commits that wait for no other, unless they have been set aside.
    ready: FairQueue<u64>,
    /// The newest commit of each key.
    newest: HashMap<OrderKey, u64>,
    /// The total size of each flow's commits, and their sizes in order.
    clients: HashMap<Flow, (usize, VecDeque<usize>)>,
    tenants: BTreeMap<u64, usize>,
    bytes: usize,
}

impl<T> Default for Held<T> {
    fn default() -> Held<T> {
        let (entries, ready, newest, clients, tenants) = Default::default();
        Held { entries, last_number: 0, ready, newest, clients, tenants, bytes: 0 }
    }
}

impl<T> Held<T> {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn backlog_of(&self, flow: Flow) -> Backlog {
        Backlog {
            client: self.clients.get(&flow).map_or(0, |(bytes, sizes)| bytes - sizes.front().unwrap_or(&0)),
            tenant: self.tenants.get(&flow.group).copied().unwrap_or(0),
            mean: self.bytes / self.tenants.len().max(1),
        }
    }

    /// The newest commit with a key.
    pub fn newest(&self, key: OrderKey) -> Option<&T> {
        self.entries.get(self.newest.get(&key)?).map(|entry| &entry.commit)
    }

    /// The first commit that satisfies `wanted`.
    pub fn find(&self, wanted: impl Fn(&T) -> bool) -> Option<&T> {
        self.entries.values().map(|entry| &entry.commit).find(|commit| wanted(commit))
    }

    /// Adds a commit that waits for all that satisfy `wanted`, and that no later one waits for.
    pub fn push_after(&mut self, flow: Flow, bytes: usize, wanted: impl Fn(&T) -> bool, commit: T) {
        let number = self.last_number + 1;
        let earlier = self.entries.values_mut().filter(|entry| wanted(&entry.commit));
        let blockers = earlier.fold(0, |count, entry| {
            entry.followers.push(number);
            count + 1
        });
        self.insert(Entry { commit, flow, bytes, keys: Vec::new(), blockers, followers: Vec::new() });
    }

    pub fn push(&mut self, flow: Flow, bytes: usize, keys: Vec<OrderKey>, commit: T) {
        let number = self.last_number + 1;
        let mut blockers = 0;
        for key in &keys {
            if let Some(earlier) =
                self.newest.insert(*key, number).and_then(|earlier| self.entries.get_mut(&earlier))
            {
                earlier.followers.push(number);
                blockers += 1;
            }
        }
        self.insert(Entry { commit, flow, bytes, keys, blockers, followers: Vec::new() });
    }

    fn insert(&mut self, entry: Entry<T>) {
        self.last_number += 1;
        let number = self.last_number;
        let flow = entry.flow;
        let bytes = entry.bytes;
        if entry.blockers == 0 {
            self.ready.push(flow, bytes, number);
        }
        let (total, sizes) = self.clients.entry(flow).or_default();
        sizes.push_back(bytes);
        for total in [total, self.tenants.entry(flow.group).or_default(), &mut self.bytes] {
            *total += bytes;
        }
        self.entries.insert(number, entry);
    }

    /// The commit whose turn it is.
    pub fn front(&mut self) -> Option<&mut T> {
        self.entries.get_mut(self.ready.front()?.1).map(|entry| &mut entry.commit)
    }

    /// Whether other commits wait for the front one.
    pub fn has_followers(&mut self) -> bool {
        let front = self.ready.front().and_then(|(_, number)| self.entries.get(number));
        front.is_some_and(|entry| !entry.followers.is_empty())
    }

    /// Passes over the front commit until [`Held::resume`]. It still holds up those that follow it.
    pub fn set_aside(&mut self) -> Option<Ticket> {
        let (flow, _) = self.ready.front()?;
        self.ready.pop(flow).map(Ticket)
    }

    pub fn resume(&mut self, Ticket(number): Ticket) -> Option<&mut T> {
        let entry = self.entries.get_mut(&number)?;
        self.ready.push(entry.flow, entry.bytes, number);
        Some(&mut entry.commit)
    }

    /// Removes the front commit, and charges its flow `cost` bytes.
    pub fn pop(&mut self, cost: usize) -> Option<T> {
        let (flow, number) = self.ready.front().map(|(flow, number)| (flow, *number))?;
        let Entry { commit, bytes, keys, blockers, followers, .. } = self.entries.remove(&number)?;
        debug_assert_eq!(blockers, 0, "a commit leaves after those that it waits for");
        debug_assert!(followers.iter().all(|later| *later > number), "commits wait only for earlier ones");
        // Followers are queued first, so that the flow keeps its credit.
        for number in followers {
            let Some(follower) = self.entries.get_mut(&number) else { continue };
            follower.blockers -= 1;
            if follower.blockers == 0 {
                self.ready.push(follower.flow, follower.bytes, number);
            }
        }
        self.ready.charge(flow, cost);
        self.ready.pop(flow);
        for key in keys {
            if self.newest.get(&key) == Some(&number) {
                self.newest.remove(&key);
            }
        }
        self.uncount(flow, bytes);
        debug_assert!(
            !self.is_empty() || (self.bytes == 0 && self.newest.is_empty() && self.clients.is_empty()),
            "the last commit leaves no charge or key behind"
        );
        Some(commit)
    }

    fn uncount(&mut self, flow: Flow, bytes: usize) {
        self.bytes -= bytes;
        if let Some((total, sizes)) = self.clients.get_mut(&flow) {
            *total -= sizes.pop_front().unwrap_or(0);
            if sizes.is_empty() {
                self.clients.remove(&flow);
            }
        }
        if let Some(total) = self.tenants.get_mut(&flow.group) {
            *total -= bytes;
            if *total == 0 {
                self.tenants.remove(&flow.group);
            }
        }
    }

    /// Removes all commits.
    pub fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(self).entries.into_values().map(|entry| entry.commit)
    }
}

#[cfg(test)]
mod tests {
    use super::OrderKey::{Client, Publisher, RetainedTopic};
    use super::*;

    #[test]
    fn a_commit_that_is_set_aside_holds_up_only_those_that_share_a_key_with_it() {
        let mut held = Held::default();
        for (member, name, keys) in [
            (1, "will", vec![Publisher(1), RetainedTopic(7), Client(3)]),
            (2, "status", vec![Publisher(2), RetainedTopic(7)]),
            (2, "reading", vec![Publisher(2)]),
            (0, "cursor", vec![Client(3), Client(3)]),
            (4, "other", vec![Publisher(4)]),
        ] {
            held.push(Flow { group: 1, member }, 10, keys, name);
        }
        let will = held.set_aside().unwrap();
        assert_eq!([held.pop(10), held.pop(10)], [Some("other"), None]);
        held.resume(will);
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| held.pop(10))),
            ["will", "status", "reading", "cursor"]
        );
        assert!(
            held.bytes() == 0 && held.newest.is_empty() && held.clients.is_empty() && held.tenants.is_empty()
        );
    }
}
