//! A queue that serves tenants in turn, and each tenant's flows in turn, by bytes or another cost (deficit round robin).

use std::collections::{BTreeMap, VecDeque};

/// The bytes that a turn adds to a flow's credit.
pub const QUANTUM: i64 = 4096;

/// The number of flows among which the largest is chosen. A tenant can have very many.
const SEARCHED_FLOWS: usize = 32;

/// A sequence of items that keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// Groups get equal shares. A tenant is one group.
    pub group: u64,
    /// The members of a group divide its share equally.
    pub member: u64,
}

#[derive(Debug)]
struct Member<V> {
    credit: i64,
    /// The size of its queued items.
    bytes: usize,
    value: V,
}

/// Members that take turns.
#[derive(Debug)]
struct Turns<V> {
    order: VecDeque<u64>,
    members: BTreeMap<u64, Member<V>>,
}

impl<V> Default for Turns<V> {
    fn default() -> Turns<V> {
        Turns { order: VecDeque::new(), members: BTreeMap::new() }
    }
}

impl<V: Default> Turns<V> {
    fn add(&mut self, key: u64, bytes: usize) -> &mut V {
        let member = self.members.entry(key).or_insert_with(|| {
            self.order.push_back(key);
            Member { credit: QUANTUM, bytes: 0, value: V::default() }
        });
        member.bytes += bytes;
        &mut member.value
    }

    /// The member whose turn it is.
    fn current(&mut self) -> Option<(u64, &mut Member<V>)> {
        loop {
            let key = *self.order.front()?;
            let member = self.members.get_mut(&key)?;
            if member.credit > 0 {
                return Some((key, self.members.get_mut(&key)?));
            }
            member.credit += QUANTUM;
            self.order.rotate_left(1);
        }
    }

    fn remove(&mut self, key: u64) {
        self.members.remove(&key);
        if let Some(at) = self.order.iter().position(|other| *other == key) {
            self.order.remove(at);
        }
    }

    /// The largest of the next `count` members.
    fn largest(&self, count: usize) -> Option<(u64, &V)> {
        let members = self.order.iter().take(count).filter_map(|key| self.members.get_key_value(key));
        members.max_by_key(|(_, member)| member.bytes).map(|(key, member)| (*key, &member.value))
    }
}

/// Items with their sizes, by flow.
#[derive(Debug)]
pub struct FairQueue<T> {
    groups: Turns<Turns<VecDeque<(usize, T)>>>,
    bytes: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { groups: Turns::default(), bytes: 0 }
    }
}

impl<T> FairQueue<T> {
    pub fn is_empty(&self) -> bool {
        self.groups.order.is_empty()
    }

    /// The size of all items.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of a group's items, and of the flow's items after its first.
    pub fn backlog_of(&self, flow: Flow) -> (usize, usize) {
        let Some(group) = self.groups.members.get(&flow.group) else { return (0, 0) };
        let waiting = |member: &Member<VecDeque<(usize, T)>>| {
            member.bytes - member.value.front().map_or(0, |(bytes, _)| *bytes)
        };
        (group.bytes, group.value.members.get(&flow.member).map_or(0, waiting))
    }

    /// Whether a group holds at least the mean of those that hold anything.
    pub fn holds_its_share(&self, group: u64) -> bool {
        self.groups
            .members
            .get(&group)
            .is_some_and(|group| group.bytes * self.groups.order.len() >= self.bytes)
    }

    pub fn push(&mut self, flow: Flow, bytes: usize, item: T) {
        self.bytes += bytes;
        self.groups.add(flow.group, bytes).add(flow.member, bytes).push_back((bytes, item));
    }

    /// The first item of the flow whose turn it is. The turn passes on once [`FairQueue::charge`] has used up its credit.
    pub fn front(&mut self) -> Option<(Flow, &mut T)> {
        let (group, members) = self.groups.current()?;
        let (member, items) = members.value.current()?;
        Some((Flow { group, member }, &mut items.value.front_mut()?.1))
    }

    /// Records that a flow has been served `bytes`.
    pub fn charge(&mut self, flow: Flow, bytes: usize) {
        let Some(group) = self.groups.members.get_mut(&flow.group) else { return };
        group.credit -= bytes as i64;
        if let Some(member) = group.value.members.get_mut(&flow.member) {
            member.credit -= bytes as i64;
        }
    }

    /// Removes a flow's first item.
    pub fn pop(&mut self, flow: Flow) -> Option<T> {
        self.remove(flow, VecDeque::pop_front)
    }

    /// Removes the newest item of a large flow of the largest group, if `may_drop` allows it.
    pub fn drop_from_largest(&mut self, may_drop: impl Fn(&T) -> bool) -> Option<T> {
        let (group, members) = self.groups.largest(usize::MAX)?;
        let flow = Flow { group, member: members.largest(SEARCHED_FLOWS)?.0 };
        self.remove(flow, |items| items.pop_back_if(|(_, item)| may_drop(item)))
    }

    fn remove(
        &mut self,
        flow: Flow,
        take: impl FnOnce(&mut VecDeque<(usize, T)>) -> Option<(usize, T)>,
    ) -> Option<T> {
        let group = self.groups.members.get_mut(&flow.group)?;
        let member = group.value.members.get_mut(&flow.member)?;
        let (bytes, item) = take(&mut member.value)?;
        for total in [&mut member.bytes, &mut group.bytes, &mut self.bytes] {
            *total -= bytes;
        }
        if member.value.is_empty() {
            group.value.remove(flow.member);
        }
        if group.value.order.is_empty() {
            self.groups.remove(flow.group);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_get_equal_bytes_whatever_their_client_counts_and_message_sizes() {
        let mut queue = FairQueue::default();
        for _ in 0..2000 {
            (0..10).for_each(|member| queue.push(Flow { group: 1, member }, 20_000, 20_000));
            queue.push(Flow { group: 2, member: 0 }, 1000, 1000);
        }
        let mut served = BTreeMap::<Flow, usize>::new();
        while served.values().sum::<usize>() < 2_000_000 {
            let (flow, bytes) = queue.front().map(|(flow, bytes)| (flow, *bytes)).unwrap();
            queue.charge(flow, bytes);
            *served.entry(flow).or_default() += queue.pop(flow).unwrap();
        }
        for (flow, bytes) in served {
            let share = if flow.group == 1 { 100_000 } else { 1_000_000 };
            assert!(bytes.abs_diff(share) <= 20_000, "{flow:?}: {bytes}");
        }
    }

    #[test]
    fn the_largest_client_of_the_largest_tenant_loses_its_newest_item() {
        let mut queue = FairQueue::default();
        for (group, member, bytes, name) in
            [(1, 1, 50, "a"), (2, 1, 20, "b"), (2, 2, 20, "c"), (2, 2, 20, "d")]
        {
            queue.push(Flow { group, member }, bytes, name);
        }
        assert_eq!(queue.backlog_of(Flow { group: 2, member: 2 }), (60, 20));
        assert_eq!([(); 2].map(|()| queue.drop_from_largest(|_| true)), [Some("d"), Some("a")]);
        assert_eq!(queue.bytes(), 40);
    }
}
