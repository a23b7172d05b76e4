//! Frees the slots of tenants that have left the registry and have no messages.
//!
//! Their records can still be in the journal, and only the trim mark keeps a restart from loading them again. So the mark
//! outlives the slot, until those segments are freed or the next tenant of that name inherits it.

use super::{Tenant, Tenants};
use crate::index::evicted::Evicted;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
struct Mark {
    trimmed: u64,
    /// The newest segment to which compaction can have moved one of the records.
    segment: u64,
}

#[derive(Debug, Default)]
pub(super) struct Retired {
    slots: BTreeSet<u32>,
    marks: BTreeMap<Box<str>, Mark>,
}

impl Tenant {
    /// A tenant that was not deleted may return, and its sessions must then learn what they have lost.
    fn can_retire(&self) -> bool {
        self.id.is_none()
            && self.count == 0
            && self.by_name.is_empty()
            && self.streams.is_empty()
            && (self.ended || self.evicted.memory() == 0)
    }
}

impl Tenants {
    /// Puts a new tenant into the lowest free slot.
    pub(super) fn occupy(&mut self, mut tenant: Tenant) -> u32 {
        if let Some(mark) = self.retired.marks.remove(&tenant.name) {
            tenant.trimmed = mark.trimmed;
            tenant.evicted = Evicted::opened_at(mark.trimmed);
        }
        if let Some(slot) = self.retired.slots.pop_first() {
            self.tenants[slot as usize] = tenant;
            return slot;
        }
        self.tenants.push(tenant);
        self.tenants.len() as u32 - 1
    }

    pub(super) fn occupied(&self) -> impl Iterator<Item = &Tenant> {
        let slots = (0..).zip(&self.tenants);
        slots.filter(|(slot, _)| !self.retired.slots.contains(slot)).map(|(_, tenant)| tenant)
    }

    /// Frees the unused slots. The log ends at `head`, in `segment`. Only maintenance may call this, between its passes.
    pub(crate) fn retire(&mut self, head: u64, segment: u64) {
        for (slot, tenant) in (0..).zip(&mut self.tenants) {
            if tenant.can_retire() && self.retired.slots.insert(slot) {
                let trimmed = if tenant.ended { tenant.trimmed.max(head) } else { tenant.trimmed };
                let name = std::mem::take(&mut tenant.name);
                tenant.floors = Vec::new();
                tenant.evicted = Evicted::default();
                tenant.shrink();
                self.slots.remove(&name);
                self.retired.marks.insert(name, Mark { trimmed, segment });
            }
        }
        // Slot 0 stays, because the free topics refer to it.
        while self.tenants.len() > 1 && self.retired.slots.remove(&(self.tenants.len() as u32 - 1)) {
            self.tenants.pop();
        }
        if self.tenants.len() < self.tenants.capacity() / 4 {
            self.tenants.shrink_to_fit();
            self.slots.shrink_to_fit();
            self.by_id.shrink_to_fit();
        }
    }

    /// The trim marks of the names without a slot.
    pub(crate) fn retired_marks(&self) -> impl Iterator<Item = (Box<str>, u64)> {
        self.retired.marks.iter().map(|(name, mark)| (name.clone(), mark.trimmed))
    }

    /// Drops the marks that hide no record. `oldest` is the first segment on disk, and begins at the sequence `base`.
    pub(crate) fn expire_marks(&mut self, oldest: u64, base: u64) {
        // Recovery from a failed sync copies records to a newer segment, under the same sequences.
        self.retired.marks.retain(|_, mark| mark.segment >= oldest || mark.trimmed >= base);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::tenant::registry::Registry;

    fn create(tenants: &mut Tenants, name: &str) -> u32 {
        tenants.register(&tenants.registry.with(name).expect("a good name"));
        tenants.slot(name)
    }

    fn delete(tenants: &mut Tenants, name: &str) {
        let slot = tenants.slot(name);
        tenants.get_mut(slot).ended = true;
        let id = tenants.registry.id(name).expect("a registered tenant");
        tenants.register(&tenants.registry.without(id));
    }

    #[test]
    fn deleted_tenants_leave_nothing_once_their_segments_are_freed() {
        let mut tenants = Tenants::new(1, 1);
        create(&mut tenants, "default");
        for number in 0..100 {
            let slot = create(&mut tenants, &format!("t{number}"));
            let topic = tenants.topic(slot, "a");
            tenants.release_if_empty(topic);
            delete(&mut tenants, &format!("t{number}"));
        }
        tenants.retire(50, 3);
        assert_eq!([tenants.tenants.capacity(), tenants.slots.len(), tenants.by_id.len()], [1; 3]);
        assert_eq!(tenants.mark_of(tenants.topic_at(0).expect("a free topic")), 0);
        tenants.expire_marks(3, 51);
        tenants.expire_marks(4, 50);
        assert_eq!(tenants.retired_marks().count(), 100);
        tenants.expire_marks(4, 51);
        assert_eq!(tenants.retired_marks().count(), 0);
    }

    #[test]
    fn a_mark_goes_with_the_name_and_not_with_the_slot() {
        let mut tenants = Tenants::new(1, 1);
        let slot = create(&mut tenants, "acme");
        let id = tenants.get(slot).id.expect("an ID");
        create(&mut tenants, "default");
        delete(&mut tenants, "acme");
        tenants.retire(50, 3);
        assert_eq!(tenants.iter().count(), 1);
        assert_eq!(create(&mut tenants, "other"), slot);
        assert_eq!(tenants.trimmed(slot), 0);
        assert_eq!(tenants.slot_of(id), None);
        let successor = create(&mut tenants, "acme");
        assert_eq!(tenants.trimmed(successor), 50);
    }

    #[test]
    fn an_unregistered_tenant_with_messages_keeps_its_slot() {
        let mut tenants = Tenants::new(1, 1);
        let slot = create(&mut tenants, "acme");
        tenants.account(slot, 10, 1);
        tenants.register(&Registry::default());
        tenants.retire(50, 3);
        assert_eq!(tenants.iter().count(), 1);
    }
}
