//! Trims the log: removes messages that no session needs, or that exceed a limit, from the index. The work is done in
//! small steps, so that the lock is held only briefly.
//!
//! Each tenant has a *trim mark*, the sequence up to which its messages count as deleted. `raise_marks` advances it as
//! far as the shards' low-water marks (`floors`) and the minimum retention allow, or further to enforce an age or size
//! limit. `sweep` then removes the messages up to the marks. For a size limit, this is the last resort: see
//! `largest_queues/mod.rs`.

use super::Index;
use super::tenants::Floor;
use mast_core::time::Wall;
use mast_core::timeline::Downtime;
use std::time::Duration;

/// The retention rules of the log.
#[derive(Clone, Debug)]
pub struct TrimRules {
    /// Messages stay at least this long.
    pub min_retention: Duration,
    /// `min_retention` applies only while the journal is smaller than this.
    pub retention_bytes: u64,
    /// Messages older than this are deleted, even if a session still needs them. Downtime does not count.
    pub max_age: Duration,
    /// The default limit on a tenant's logged bytes. Beyond it, the largest queues lose their oldest messages.
    pub tenant_bytes: u64,
}

/// The time `age` before `now`; `None` if that is before the Unix epoch.
fn before(now: Wall, age: Duration) -> Option<Wall> {
    now.0.checked_sub(age.as_millis() as u64).map(Wall)
}

impl super::tenants::Tenant {
    /// The size above which it loses messages.
    pub(crate) fn enforced_limit(&self, rules: &TrimRules) -> u64 {
        self.limit.filter(|limit| !limit.observe).map_or(rules.tenant_bytes, |limit| limit.value)
    }

    /// The sequence up to which no reader needs its messages.
    pub(super) fn unneeded_upto(&self) -> u64 {
        let upto = |floor: &Floor| match floor {
            _ if self.ended => u64::MAX,
            _ if self.is_unloaded || self.loading.is_some() => 0,
            Floor::Unknown => 0,
            Floor::Nothing => u64::MAX,
            Floor::Above(seq) => *seq,
        };
        self.floors.iter().map(upto).min().unwrap_or(u64::MAX)
    }

    pub(super) fn add_recent(&mut self, size: u32) {
        if let Some(recent) = &mut self.recent_bytes {
            *recent += u64::from(size);
        }
    }

    /// Updates the counters of how often the tenant exceeded its own limit.
    fn count_limit(&mut self, charged: u64) {
        let Some(limit) = self.limit else { return };
        let over = self.bytes > limit.value;
        if limit.observe {
            // An observed limit deletes nothing, so count only the moment at which it is crossed.
            self.hits.1 += u64::from(over && !self.over);
        } else {
            self.hits.0 += u64::from(charged > limit.value);
        }
        self.over = over;
    }
}

impl Index {
    /// The sequence up to which the log of the tenant in `slot` may be trimmed now. `hurry` ignores the minimum
    /// retention.
    #[must_use]
    pub fn trim_target(
        &self,
        slot: u32,
        rules: &TrimRules,
        downtime: &Downtime,
        now: Wall,
        head: u64,
        hurry: bool,
    ) -> u64 {
        let tenant = self.tenants.get(slot);
        if tenant.ended {
            return head;
        }
        let mut unneeded_upto = tenant.unneeded_upto().min(head);
        if !hurry {
            unneeded_upto = unneeded_upto.min(self.older_than(now, rules.min_retention));
        }
        let downtime = downtime.of_tenant(&tenant.name);
        let max_age = Duration::from_millis(downtime.age_after(rules.max_age.as_millis() as u64, now));
        let mut target = unneeded_upto.max(self.older_than(now, max_age)).max(tenant.trimmed);
        if let excess @ 1.. = self.excess(slot, rules) {
            target = target.max(self.over_limit(slot, excess));
        }
        target.min(head)
    }

    /// The bytes that a tenant over its limit must lose to be 5% below it; otherwise 0.
    pub(crate) fn excess(&self, slot: u32, rules: &TrimRules) -> u64 {
        let limit = self.tenants.get(slot).enforced_limit(rules);
        let charged = self.charged_bytes(slot);
        if charged > limit { charged - (limit - limit / 20) } else { 0 }
    }

    /// Counts that a tenant's own limit has shortened its queues, unless it is still exceeded and `raise_marks` counts it.
    pub(crate) fn count_shortening(&mut self, slot: u32, rules: &TrimRules) {
        let is_within_limit = self.excess(slot, rules) == 0;
        let tenant = self.tenants.get_mut(slot);
        tenant.hits.0 += u64::from(is_within_limit && tenant.limit.is_some_and(|limit| !limit.observe));
    }

    /// The bytes that count against a tenant's limit now.
    pub(crate) fn charged_bytes(&self, slot: u32) -> u64 {
        let tenant = self.tenants.get(slot);
        match tenant.recent_bytes {
            _ if tenant.loading.is_some() => 0,
            Some(recent) => tenant.bytes.saturating_sub(recent),
            None if self.expects_needs => 0,
            None => tenant.bytes,
        }
    }

    /// Counts the new messages of the tenants that are over their limit. If there are any, returns the end of the log.
    pub(crate) fn start_counting_recent(&mut self, rules: &TrimRules) -> Option<u64> {
        let mut end = None;
        for slot in 0..self.tenants.len() as u32 {
            let tenant = self.tenants.get_mut(slot);
            if tenant.bytes > tenant.enforced_limit(rules) {
                tenant.recent_bytes = Some(0);
                end = Some(self.latest.1);
            }
        }
        end
    }

    /// Counts the messages in `after + 1..=upto` as recent. Returns the sequence to resume after, or `None` when done.
    pub(crate) fn count_recent(&mut self, mut after: u64, upto: u64, mut budget: u32) -> Option<u64> {
        loop {
            let (seq, place) = match self.blocks.next(after, upto, &mut budget) {
                Ok(found) => found?,
                Err(reached) => return Some(reached),
            };
            after = seq;
            if let Some(slot) = self.tenants.topic_at(place.topic).map(|topic| topic.tenant) {
                self.tenants.get_mut(slot).add_recent(place.size);
            }
        }
    }

    /// Removes a topic's oldest message, unless that follows `floor`. One after `needed_after` is lost to a reader.
    pub(crate) fn remove_oldest(&mut self, topic: u32, floor: u64, needed_after: u64) -> bool {
        let Some(tenant) = self.tenants.topic_at(topic).map(|topic| topic.tenant) else { return false };
        let Some(seq) = self.tenants.pop(topic, floor) else { return false };
        if seq > needed_after {
            self.tenants.note_evicted(topic, seq, self.blocks.is_history_only(seq));
        }
        self.forget(tenant, seq);
        true
    }

    /// The last sequence that is known to be older than `age`.
    pub(crate) fn older_than(&self, now: Wall, age: Duration) -> u64 {
        before(now, age).map_or(0, |wall| self.seq_at(wall))
    }

    /// The sequence up to which a tenant's log must be trimmed to lose `excess` bytes.
    fn over_limit(&self, slot: u32, mut excess: u64) -> u64 {
        let tenant = self.tenants.get(slot);
        let mut at = tenant.trimmed;
        let mut budget = u32::MAX;
        while let Ok(Some((seq, place))) = self.blocks.next(at, u64::MAX, &mut budget) {
            at = seq;
            let owner = if place.spilled {
                tenant.spilled.binary_search(&seq).ok().map(|_| slot)
            } else {
                self.tenants.topic_at(place.topic).map(|t| t.tenant)
            };
            if owner == Some(slot) {
                excess = excess.saturating_sub(u64::from(place.size));
                if excess == 0 {
                    break;
                }
            }
        }
        at
    }

    /// Advances every tenant's trim mark. Returns true if there may be messages to sweep.
    pub fn raise_marks(
        &mut self,
        rules: &TrimRules,
        downtime: &Downtime,
        now: Wall,
        head: u64,
        hurry: bool,
    ) -> bool {
        let mut rose = false;
        for slot in 0..self.tenants.len() as u32 {
            let target = self.trim_target(slot, rules, downtime, now, head, hurry);
            let charged = self.charged_bytes(slot);
            let tenant = self.tenants.get_mut(slot);
            tenant.count_limit(charged);
            tenant.recent_bytes = None;
            tenant.evicted.prune(tenant.unneeded_upto());
            tenant.cuts.retain(|_, cut| cut > target);
            if target > tenant.trimmed {
                tenant.trimmed = target;
                rose |= tenant.count > 0;
            }
        }
        rose
    }

    /// Removes the messages up to the trim marks, starting at topic number `from`, for about `budget` steps. Returns
    /// the topic to resume at, or `None` when done.
    pub fn sweep(&mut self, from: u32, budget: u32) -> Option<u32> {
        let mut left = budget;
        let mut ix = from;
        while ix < self.tenants.topic_slots() {
            let Some(topic) = self.tenants.topic_at(ix) else { break };
            let needed_after = self.tenants.get(topic.tenant).unneeded_upto();
            let floor = self.tenants.mark_of(topic);
            // The previous call may have ended on this topic's last message.
            let mut popped = ix == from;
            while self.remove_oldest(ix, floor, needed_after) {
                popped = true;
                left = left.saturating_sub(1);
                if left == 0 {
                    return Some(ix);
                }
            }
            if popped {
                self.tenants.release_if_empty(ix);
            }
            left = left.saturating_sub(1);
            ix += 1;
            if left == 0 {
                return Some(ix);
            }
        }
        self.sweep_spills();
        None
    }

    /// Removes the spilled messages up to the trim marks. This needs no budget, because only slow sessions spill.
    fn sweep_spills(&mut self) {
        for slot in 0..self.tenants.len() as u32 {
            let floor = self.tenants.trimmed(slot);
            let tenant = self.tenants.get_mut(slot);
            let cut = tenant.spilled.partition_point(|&s| s <= floor);
            if cut == 0 {
                continue;
            }
            let gone: Vec<u64> = tenant.spilled.drain(..cut).collect();
            tenant.further_readers = tenant.further_readers.split_off(&floor.saturating_add(1));
            let unneeded_upto = tenant.unneeded_upto();
            tenant.spills.retain(|reader, list| {
                let cut = list.partition_point(|&s| s <= floor);
                for seq in list.drain(..cut).filter(|seq| *seq > unneeded_upto) {
                    let name = super::evicted::name_of_reader(*reader);
                    tenant.evicted.insert(&name, seq, self.blocks.is_history_only(seq));
                }
                !list.is_empty()
            });
            for seq in gone {
                self.forget(slot, seq);
            }
        }
    }
}
