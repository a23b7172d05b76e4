//! The times in which no client could connect. mast's own retention does not count them.

use crate::time::Wall;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// Beyond this, older outages are combined.
const MAX_OUTAGES: usize = 256;

/// A span of steady time in which no client could connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The start.
    pub from: Wall,
    /// The end.
    pub until: Wall,
}

impl Outage {
    /// The end of an outage or suspension that has not ended.
    pub const ONGOING: Wall = Wall(u64::MAX);

    const fn millis(self) -> u64 {
        self.until.millis_since(self.from)
    }
}

/// The outages of a node or cluster, and the suspensions of its tenants. Each list is oldest first, and has no overlaps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downtime {
    outages: Vec<Outage>,
    /// By tenant name.
    suspensions: BTreeMap<Box<str>, Vec<Outage>>,
}

crate::field::fields! {
    Outage { from, until }
    Downtime { outages, suspensions }
}

/// Appends the part of an outage that follows the latest one.
fn append(outages: &mut Vec<Outage>, outage: Outage) {
    let from = outages.last().map_or(outage.from, |latest| latest.until.max(outage.from));
    if from < outage.until {
        outages.push(Outage { from, until: outage.until });
    }
}

/// Like [`append`], but stays within [`MAX_OUTAGES`].
fn append_bounded(outages: &mut Vec<Outage>, outage: Outage) {
    append(outages, outage);
    if outages.len() > MAX_OUTAGES {
        // An outage that moves to a later time can only make things younger.
        let shortest = (0..MAX_OUTAGES / 2).min_by_key(|at| outages[*at].millis()).unwrap_or(0);
        let moved = outages.remove(shortest);
        let next = &mut outages[shortest];
        next.from = Wall(next.from.0.saturating_sub(moved.millis()));
    }
}

impl Downtime {
    /// The outages that concern every tenant.
    pub fn outages(&self) -> &[Outage] {
        &self.outages
    }

    /// Adds the part of an outage that follows the latest one.
    pub fn add(&mut self, outage: Outage) {
        append_bounded(&mut self.outages, outage);
    }

    /// The suspensions by tenant name.
    pub const fn suspensions(&self) -> &BTreeMap<Box<str>, Vec<Outage>> {
        &self.suspensions
    }

    /// Adds the part of a suspension that follows the tenant's latest one.
    pub fn add_suspension(&mut self, tenant: &str, suspension: Outage) {
        append_bounded(self.suspensions.entry(Box::from(tenant)).or_default(), suspension);
    }

    /// Records that exactly these tenants are suspended from `now` on.
    pub fn set_suspended(&mut self, tenants: &BTreeSet<String>, now: Wall) {
        for (tenant, suspensions) in &mut self.suspensions {
            if let Some(latest) = suspensions.last_mut()
                && latest.until == Outage::ONGOING
                && !tenants.contains(&**tenant)
            {
                latest.until = now.max(latest.from);
            }
        }
        for tenant in tenants {
            self.add_suspension(tenant, Outage { from: now, until: Outage::ONGOING });
        }
    }

    /// Removes the suspensions of a deleted tenant.
    pub fn forget_tenant(&mut self, tenant: &str) {
        self.suspensions.remove(tenant);
    }

    /// The downtime of one tenant, whose outages include its suspensions.
    pub fn of_tenant(&self, tenant: &str) -> Cow<'_, Downtime> {
        let Some(suspensions) = self.suspensions.get(tenant) else { return Cow::Borrowed(self) };
        let mut both = Vec::from_iter(self.outages.iter().chain(suspensions).copied());
        both.sort_by_key(|outage| outage.from);
        let mut outages = Vec::with_capacity(both.len());
        for outage in both {
            append(&mut outages, outage);
        }
        Cow::Owned(Downtime { outages, suspensions: BTreeMap::new() })
    }

    /// The milliseconds of downtime from `since` to `now`.
    pub fn millis_between(&self, since: Wall, now: Wall) -> u64 {
        let later = self.outages.iter().rev().take_while(|outage| outage.until > since);
        later.map(|outage| outage.until.min(now).millis_since(outage.from.max(since))).sum()
    }

    /// The age in milliseconds, at `now`, of something that has existed for `uptime_ms` outside the outages.
    pub fn age_after(&self, uptime_ms: u64, now: Wall) -> u64 {
        let mut age = uptime_ms;
        for outage in self.outages.iter().rev() {
            if now.millis_since(outage.until) > age {
                break;
            }
            age = age.saturating_add(outage.until.min(now).millis_since(outage.from));
        }
        age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn downtime(spans: impl IntoIterator<Item = (u64, u64)>) -> Downtime {
        let mut downtime = Downtime::default();
        for (from, until) in spans {
            downtime.add(Outage { from: Wall(from), until: Wall(until) });
        }
        downtime
    }

    #[test]
    fn only_the_downtime_inside_a_span_counts() {
        let downtime = downtime([(100, 200), (300, 350), (340, 400)]);
        let since = |time| downtime.millis_between(Wall(time), Wall(500));
        assert_eq!([0, 150, 250, 400].map(since), [200, 150, 100, 0]);
        assert_eq!(downtime.millis_between(Wall(0), Wall(320)), 120);
    }

    #[test]
    fn an_age_includes_the_outages_that_its_uptime_reaches() {
        let downtime = downtime([(100, 200), (300, 400)]);
        let age = |uptime| downtime.age_after(uptime, Wall(500));
        assert_eq!([99, 101, 199, 201].map(age), [99, 201, 299, 401]);
    }

    #[test]
    fn a_suspension_counts_for_its_tenant_and_only_once_during_an_outage() {
        let mut downtime = downtime([(100, 200)]);
        let acme = BTreeSet::from([String::from("acme")]);
        downtime.set_suspended(&acme, Wall(50));
        downtime.set_suspended(&acme, Wall(250));
        assert_eq!(downtime.of_tenant("acme").millis_between(Wall(0), Wall(280)), 230);
        downtime.set_suspended(&BTreeSet::new(), Wall(300));
        let total = |tenant: &str| downtime.of_tenant(tenant).millis_between(Wall(0), Wall(500));
        assert_eq!(["acme", "bolt"].map(total), [250, 100]);
    }

    #[test]
    fn combined_outages_never_make_anything_older() {
        let downtime = downtime((0..1000).map(|n| (n * 100, n * 100 + 10)));
        assert_eq!(downtime.outages().len(), MAX_OUTAGES);
        let since = |n: u64| downtime.millis_between(Wall(n * 100), Wall(100_000));
        assert!((0..1000).all(|n| since(n) >= (1000 - n) * 10));
        assert_eq!([0, 900].map(since), [10_000, 1000]);
    }
}
