//! Relates the two calendar times of a single node.
//!
//! *System time* is what the machine's clock shows. It stamps messages and events, and credentials expire by it. *Steady
//! time* measures ages: it equals system time until the clock is first set, and then goes on without the step.

mod downtime;

pub use downtime::{Downtime, Outage};

use crate::time::{Now, Wall};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// A smaller difference between the two times is ignored.
pub const MIN_STEP_MS: u64 = 500;

/// A span of steady time in which the clock was not set. Neighbours overlap, because a step is noticed only afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The start, in steady time.
    pub from: Wall,
    /// The end, in steady time.
    pub until: Wall,
    /// System time minus steady time, in milliseconds.
    pub offset: i64,
}

crate::field::fields! { Period { from, until, offset } }

impl Period {
    /// A period that has not ended.
    pub const fn new(from: Wall, offset: i64) -> Period {
        Period { from, until: Wall(u64::MAX), offset }
    }

    /// Converts a steady time of this period.
    pub const fn system_time(&self, steady: Wall) -> Wall {
        Wall(steady.0.saturating_add_signed(self.offset))
    }

    /// Converts a system time of this period.
    pub const fn steady_time(&self, system: Wall) -> Wall {
        Wall(system.0.saturating_add_signed(self.offset.saturating_neg()))
    }

    fn system_times(&self) -> RangeInclusive<Wall> {
        self.system_time(self.from)..=self.system_time(self.until)
    }
}

/// The steps of a node's clock, and its downtime. By default, steady time is system time, as in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// The steady time at the start of the monotonic clock.
    origin: Option<Wall>,
    /// Oldest first.
    periods: Vec<Period>,
    downtime: Downtime,
}

crate::field::fields! { Timeline { origin, periods, downtime } }

impl Timeline {
    /// `origin` is the steady time at the start of the monotonic clock.
    pub fn new(origin: Option<Wall>, periods: Vec<Period>) -> Timeline {
        Timeline { origin, periods, downtime: Downtime::default() }
    }

    /// Replaces the downtime.
    #[must_use]
    pub fn with_downtime(self, downtime: Downtime) -> Timeline {
        Timeline { downtime, ..self }
    }

    /// The times in which the node was stopped or frozen, or a tenant suspended.
    pub const fn downtime(&self) -> &Downtime {
        &self.downtime
    }

    /// All periods, oldest first.
    pub fn periods(&self) -> &[Period] {
        &self.periods
    }

    /// The latest period.
    pub fn current(&self) -> Period {
        self.periods.last().copied().unwrap_or(Period::new(Wall(0), 0))
    }

    /// The steady time at a reading of both clocks.
    #[inline]
    pub fn steady(&self, now: Now) -> Wall {
        self.origin.map_or(now.wall, |origin| Wall(origin.0.saturating_add(now.mono.0 / 1000)))
    }

    /// What the clock showed at a steady time, or will show unless it is set again.
    pub fn system_time(&self, steady: Wall) -> Wall {
        self.periods
            .iter()
            .find(|period| steady <= period.until)
            .map_or(steady, |period| period.system_time(steady))
    }

    /// The periods from the moment at which the clock first showed `time`, or else was set past it.
    fn periods_since(&self, time: Wall) -> &[Period] {
        let shown = self.periods.iter().position(|period| period.system_times().contains(&time));
        let passed = || self.periods.iter().position(|period| time <= period.system_time(period.until));
        &self.periods[shown.or_else(passed).unwrap_or(0)..]
    }

    /// The steady time at which the clock first showed `time`.
    pub fn moment_of(&self, time: Wall) -> Wall {
        self.periods_since(time).first().map_or(time, |period| period.steady_time(time).max(period.from))
    }

    /// The milliseconds that have certainly passed since the clock showed `stamp`, which it may have done more than once.
    pub fn least_age(&self, stamp: Wall, now: Now) -> u64 {
        // They differ by the drift that is too small to count as a step.
        let steady = self.steady(now).min(self.current().steady_time(now.wall));
        let moments = self.periods.iter().filter_map(|period| {
            let first = period.system_time(period.from).0.saturating_sub(MIN_STEP_MS);
            let last = period.system_time(period.until.min(steady)).0.saturating_add(MIN_STEP_MS);
            (first..=last).contains(&stamp.0).then(|| period.steady_time(stamp))
        });
        steady.0.saturating_sub(moments.max().unwrap_or_else(|| self.moment_of(stamp)).0)
    }

    /// Whether the clock may have shown `stamp` after it first showed `time`.
    pub fn is_since(&self, stamp: Wall, time: Wall) -> bool {
        stamp >= time
            || self.periods_since(time).iter().skip(1).any(|period| period.system_times().contains(&stamp))
    }

    /// Whether the clock was set to before `time` after it had shown it.
    pub fn was_set_before(&self, time: Wall) -> bool {
        self.periods_since(time).iter().skip(1).any(|period| period.system_time(period.from) < time)
    }

    /// The highest time that the clock has shown.
    pub fn latest(&self, system: Wall) -> Wall {
        self.periods
            .iter()
            .rev()
            .skip(1)
            .map(|period| period.system_time(period.until))
            .fold(system, Wall::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock is 9,000 ahead between 100 and 110.
    fn brief_jump() -> Timeline {
        let period = |from, until, offset| Period { from: Wall(from), until: Wall(until), offset };
        Timeline::new(None, [period(0, 100, 0), period(100, 110, 9000), Period::new(Wall(110), 0)].into())
    }

    #[test]
    fn a_time_is_found_in_the_first_period_that_showed_it() {
        assert_eq!([50, 9105, 200].map(|time| brief_jump().moment_of(Wall(time)).0), [50, 105, 200]);
        assert_eq!([50, 105, 200].map(|time| brief_jump().system_time(Wall(time)).0), [50, 9105, 200]);
        assert_eq!(brief_jump().latest(Wall(200)), Wall(9110));
    }

    #[test]
    fn an_age_counts_from_the_last_moment_that_fits_its_stamp() {
        let at = |wall| Now { mono: crate::time::Mono(0), wall: Wall(wall) };
        assert_eq!(brief_jump().least_age(Wall(50), at(2000)), 1950);
        assert_eq!(brief_jump().least_age(Wall(9105), at(2000)), 1895);
        assert_eq!(brief_jump().least_age(Wall(9105), at(9200)), 95);
        assert_eq!(Timeline::default().least_age(Wall(50), at(60)), 10);
    }

    #[test]
    fn stamps_after_a_step_back_count_as_later() {
        assert!(brief_jump().is_since(Wall(120), Wall(9105)));
        assert!(!brief_jump().is_since(Wall(90), Wall(9105)));
        assert!(!brief_jump().is_since(Wall(120), Wall(200)));
    }
}
