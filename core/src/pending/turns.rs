//! A queue in which tenants take turns, so that a tenant's wait does not depend on how much the others have queued.

use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use alloc::collections::{BTreeMap, VecDeque};

/// Items by tenant. Each tenant's items leave in order of arrival.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TenantTurns<T> {
    /// None of the queues is empty.
    queues: BTreeMap<TenantId, VecDeque<T>>,
    /// The lowest tenant ID that has not had its turn in this round.
    next: u32,
    len: usize,
}

impl<T> Default for TenantTurns<T> {
    fn default() -> Self {
        TenantTurns { queues: BTreeMap::new(), next: 0, len: 0 }
    }
}

impl<T: Field> Field for TenantTurns<T> {
    fn put(&self, out: &mut Sink) {
        let TenantTurns { queues, next, len } = self;
        queues.put(out);
        next.put(out);
        len.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Self> {
        let (queues, next, len) = Field::take(from)?;
        Some(TenantTurns { queues, next, len })
    }
}

impl<T> TenantTurns<T> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, tenant: TenantId, item: T) {
        self.queues.entry(tenant).or_default().push_back(item);
        self.len += 1;
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flatten()
    }

    pub fn has(&self, tenant: TenantId) -> bool {
        self.queues.contains_key(&tenant)
    }

    /// Removes all items of a tenant.
    pub fn take(&mut self, tenant: TenantId) -> VecDeque<T> {
        let items = self.queues.remove(&tenant).unwrap_or_default();
        self.len -= items.len();
        items
    }

    /// The oldest item of the tenant whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let (tenant, _) =
            self.queues.range(TenantId(self.next)..).next().or(self.queues.first_key_value())?;
        let tenant = *tenant;
        self.next = tenant.0.wrapping_add(1);
        self.pop_of(tenant)
    }

    /// The oldest item of a tenant, which keeps its turn.
    pub fn pop_of(&mut self, tenant: TenantId) -> Option<T> {
        let queue = self.queues.get_mut(&tenant)?;
        let item = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&tenant);
        }
        self.len -= 1;
        Some(item)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.queues.retain(|_, queue| {
            queue.retain(&mut keep);
            !queue.is_empty()
        });
        self.len = self.queues.values().map(VecDeque::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    #[test]
    fn tenants_alternate_and_each_keeps_its_order() {
        let mut turns = TenantTurns::default();
        "abcd".chars().for_each(|item| turns.push(TenantId(0), item));
        "XYZ".chars().for_each(|item| turns.push(TenantId(7), item));
        turns.retain(|item| *item != 'Y');
        assert_eq!(turns.len(), 6);
        assert_eq!(String::from_iter(core::iter::from_fn(|| turns.pop())), "aXbZcd");
    }
}
