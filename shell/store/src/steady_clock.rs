//! The store's [steady time](mast_core::timeline), and the file that remembers the steps of the system clock.
//!
//! The file exists once the clock has been set. It has a CRC-32, and then the start, end and offset of each period, all
//! little-endian.

use super::files::Files;
use super::index::Index;
use super::options::Clock;
use super::segment::read_whole;
use bytes::{Buf, BufMut};
use mast_base::clock::{Clock as SystemClock, EARLIEST_REAL_TIME};
use mast_base::timestamp::rfc3339;
use mast_core::time::Wall;
use mast_core::timeline::{Downtime, MIN_STEP_MS, Outage, Period, Timeline};
use std::io;
use std::sync::Arc;

const FILE: &str = "clock";
/// Every version removes a file with this name when it opens the store.
const NEW_FILE: &str = "spare-clock";
const PERIOD_BYTES: usize = 24;
/// The oldest steps are forgotten beyond this.
const MAX_PERIODS: usize = 256;
/// Shards and maintenance each read the timeline every second. If none has for this long, the process was frozen.
const MIN_FREEZE_MS: u64 = 3000;

pub(super) struct SteadyClock {
    timeline: Arc<Timeline>,
    /// The clock that is watched for steps, and the steady time at its origin.
    system: Option<(SystemClock, Wall)>,
    /// The steady time up to which the current offset is known to hold.
    checked: Wall,
    /// The steady time at which the process was last known to run.
    running_at: Wall,
    is_saved: bool,
}

/// `None` if the file is damaged.
fn read(files: &dyn Files) -> Option<Vec<Period>> {
    let raw = match files.open(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(vec![Period::new(Wall(0), 0)]),
        file => read_whole(&*file.ok()?, None).ok()?,
    };
    let (checksum, rows) = raw.split_first_chunk()?;
    if rows.is_empty() || *checksum != crc32fast::hash(rows).to_le_bytes() {
        return None;
    }
    let decode = |mut row: &[u8]| {
        let mut period = Period::new(Wall(row.get_u64_le()), 0);
        period.until = Wall(row.get_u64_le());
        period.offset = row.get_i64_le();
        period
    };
    Some(rows.as_chunks::<PERIOD_BYTES>().0.iter().map(|row| decode(row)).collect())
}

pub(super) fn write(files: &dyn Files, periods: &[Period]) -> io::Result<()> {
    let mut rows = Vec::new();
    for period in periods {
        rows.put_u64_le(period.from.0);
        rows.put_u64_le(period.until.0);
        rows.put_i64_le(period.offset);
    }
    let file = files.create(NEW_FILE)?;
    file.write_at(&[&crc32fast::hash(&rows).to_le_bytes()[..], &rows].concat(), 0)?;
    file.sync_data()?;
    files.rename(NEW_FILE, FILE)?;
    files.sync_dir()
}

/// Copies the steps for a salvage. Damage stays visible, so that the copy counts no downtime.
pub(super) fn copy(from: &dyn Files, to: &dyn Files) -> io::Result<()> {
    match read(from).unwrap_or_default() {
        periods if periods.len() == 1 => Ok(()),
        periods => write(to, &periods),
    }
}

/// The steady time at a start. The clock may meanwhile have returned to an earlier, higher offset, so the shortest
/// downtime that fits is assumed.
fn time_at_start(periods: &[Period], last_write: Wall, system: Wall) -> Wall {
    let Some(current) = periods.last() else { return last_write };
    let was_unset =
        |period: &Period| period.system_time(last_write) < EARLIEST_REAL_TIME && system >= EARLIEST_REAL_TIME;
    let possible = periods.iter().filter(|period| period.offset >= current.offset && !was_unset(period));
    let times = possible.map(|period| period.steady_time(system));
    times.filter(|time| last_write.millis_since(*time) < MIN_STEP_MS).min().unwrap_or(last_write)
}

impl SteadyClock {
    /// Continues after the journal's last write.
    pub fn resume(files: &dyn Files, index: &Index, system: Wall) -> SteadyClock {
        let mut periods = read(files).unwrap_or_default();
        let last_write = index.segments.values().next_back().map_or(system, |segment| segment.wall);
        let checked = periods.last().map_or(last_write, |period| period.from.max(last_write));
        let steady = time_at_start(&periods, checked, system);
        let is_saved = !periods.is_empty();
        if !is_saved {
            periods.push(Period::new(Wall(0), 0));
        }
        let mut clock = SteadyClock {
            timeline: Arc::new(Timeline::new(None, periods)),
            system: None,
            checked,
            running_at: steady,
            is_saved,
        };
        clock.compare(steady, system);
        clock
    }

    /// Converts a clock that runs on from the system time of the start.
    pub fn convert(&self, source: Clock) -> Clock {
        let period = self.timeline.current();
        Arc::new(move || period.steady_time(source()))
    }

    /// Starts to watch the system clock.
    pub fn watch(&mut self, system: SystemClock) {
        let origin = self.timeline.current().steady_time(system.origin());
        self.system = Some((system, origin));
        self.set_periods(self.timeline.periods().to_vec());
    }

    fn set_periods(&mut self, periods: Vec<Period>) {
        let timeline = Timeline::new(self.system.map(|(_, origin)| origin), periods);
        self.timeline = Arc::new(timeline.with_downtime(self.timeline.downtime().clone()));
    }

    pub fn downtime(&self) -> &Downtime {
        self.timeline.downtime()
    }

    pub fn set_downtime(&mut self, downtime: Downtime) {
        self.timeline = Arc::new(Timeline::clone(&self.timeline).with_downtime(downtime));
    }

    /// Starts a new period if the clock has been set, and returns the step in milliseconds.
    fn compare(&mut self, steady: Wall, system: Wall) -> Option<i64> {
        let checked = std::mem::replace(&mut self.checked, steady);
        let offset = system.0.wrapping_sub(steady.0) as i64;
        let step = offset.saturating_sub(self.timeline.current().offset);
        if step.unsigned_abs() < MIN_STEP_MS {
            return None;
        }
        let mut periods = self.timeline.periods().to_vec();
        periods.last_mut()?.until = steady;
        periods.push(Period::new(Wall(checked.0.saturating_sub(MIN_STEP_MS)), offset));
        if periods.len() > MAX_PERIODS {
            periods.remove(0);
            periods[0].from = Wall(0);
        }
        self.set_periods(periods);
        self.is_saved = false;
        Some(step)
    }

    /// Adds an outage if the process has been frozen, for example by SIGSTOP. Steady time continues through that.
    fn note_running(&mut self, steady: Wall) {
        let from = std::mem::replace(&mut self.running_at, steady);
        if steady.millis_since(from) >= MIN_FREEZE_MS {
            let mut downtime = self.downtime().clone();
            downtime.add(Outage { from, until: steady });
            self.set_downtime(downtime);
        }
    }

    /// All steps and outages up to now.
    pub fn timeline(&mut self) -> Arc<Timeline> {
        if let Some((system, _)) = self.system {
            let now = system.now();
            // A pause between the readings of the two clocks would look like a step.
            let is_exact = system.mono().micros_since(now.mono) < 100 * MIN_STEP_MS;
            let steady = self.timeline.steady(now);
            self.note_running(steady);
            if is_exact && self.compare(steady, now.wall).is_some() {
                self.log_step();
            }
        }
        Arc::clone(&self.timeline)
    }

    /// Logs the step that has not been saved yet, if any.
    pub fn log_step(&self) {
        if let ([.., before, after], false) = (self.timeline.periods(), self.is_saved) {
            let [from, to] = [before, after].map(|period| rfc3339(period.system_time(self.checked).0));
            mast_base::warn!(
                from,
                to,
                "the system clock was set; the ages of messages and sessions are unchanged"
            );
        }
    }

    /// The timeline, if it has to be written.
    pub fn unsaved(&mut self) -> Option<Arc<Timeline>> {
        let timeline = self.timeline();
        (!self.is_saved).then_some(timeline)
    }

    pub fn mark_saved(&mut self, saved: &Timeline) {
        self.is_saved = saved.periods() == self.timeline.periods();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;
    const TODAY: Wall = Wall(20_000 * DAY as u64);

    /// In days. The last write was at the steady time `TODAY`.
    fn downtime(offsets: &[i64], system: i64) -> i64 {
        let periods = Vec::from_iter(offsets.iter().map(|days| Period::new(Wall(0), days * DAY)));
        time_at_start(&periods, TODAY, Wall(TODAY.0.saturating_add_signed(system * DAY))).millis_since(TODAY)
            as i64
            / DAY
    }

    #[test]
    fn only_a_long_pause_of_the_process_is_an_outage() {
        let timeline = Arc::default();
        let mut clock =
            SteadyClock { timeline, system: None, checked: Wall(0), running_at: Wall(0), is_saved: true };
        for time in [1000, 3000, 5000, 65_000, 66_000] {
            clock.note_running(Wall(time));
        }
        assert_eq!(clock.downtime().outages(), [Outage { from: Wall(5000), until: Wall(65_000) }]);
    }

    #[test]
    fn only_real_downtime_counts() {
        assert_eq!(downtime(&[0], 9), 9);
        assert_eq!(downtime(&[0, 8], 11), 3);
        assert_eq!(downtime(&[0], -8), 0, "a start with a slow clock");
        assert_eq!(downtime(&[0, -8], 1), 1, "a slow clock was set between two runs");
        assert_eq!(downtime(&[0, -8], -6), 2, "it is still slow");
        assert_eq!(downtime(&[0, 8], 7), 0, "it is slow again, but less so");
        assert_eq!(downtime(&[-20_000], 5), 0, "it has never been right before");
        assert_eq!(downtime(&[], 9), 0, "the file is damaged");
    }
}
