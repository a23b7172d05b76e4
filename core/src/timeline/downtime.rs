//! The times in which no client could connect. mast's own retention does not count them.

use crate::time::Wall;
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
    const fn millis(self) -> u64 {
        self.until.millis_since(self.from)
    }
}

/// A series of outages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downtime {
    /// Oldest first, and without overlaps.
    outages: Vec<Outage>,
}

crate::field::fields! {
    Outage { from, until }
    Downtime { outages }
}

impl Downtime {
    /// All outages, oldest first.
    pub fn outages(&self) -> &[Outage] {
        &self.outages
    }

    /// Adds the part of an outage that follows the latest one.
    pub fn add(&mut self, outage: Outage) {
        let from = self.outages.last().map_or(outage.from, |latest| latest.until.max(outage.from));
        if from < outage.until {
            self.outages.push(Outage { from, until: outage.until });
        }
        if self.outages.len() > MAX_OUTAGES {
            // An outage that moves to a later time can only make things younger.
            let shortest = (0..MAX_OUTAGES / 2).min_by_key(|at| self.outages[*at].millis()).unwrap_or(0);
            let moved = self.outages.remove(shortest);
            let next = &mut self.outages[shortest];
            next.from = Wall(next.from.0.saturating_sub(moved.millis()));
        }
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
    fn combined_outages_never_make_anything_older() {
        let downtime = downtime((0..1000).map(|n| (n * 100, n * 100 + 10)));
        assert_eq!(downtime.outages().len(), MAX_OUTAGES);
        let since = |n: u64| downtime.millis_between(Wall(n * 100), Wall(100_000));
        assert!((0..1000).all(|n| since(n) >= (1000 - n) * 10));
        assert_eq!([0, 900].map(since), [10_000, 1000]);
    }
}
