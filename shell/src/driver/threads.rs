//! Decides which thread runs each shard. A message between two threads costs a wakeup, which at low rates is more than the
//! message itself. So all shards start on one thread, and the number of active threads follows the load.

use mast_core::time::Mono;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use tokio::runtime::Handle;

/// A thread measures its load over at least this many microseconds.
const SAMPLE_MICROS: u64 = 20_000;
/// The load of one thread, in percent, above which the number of active threads doubles.
const GROW_PERCENT: u64 = 85;
/// The number halves once the remaining threads would have stayed below this load for `SHRINK_MICROS`.
const SHRINK_PERCENT: u64 = 40;
const SHRINK_MICROS: u64 = 2_000_000;

/// A thread's CPU time in microseconds, and when it was read.
#[derive(Debug, Default)]
struct Sample {
    at: AtomicU64,
    cpu: AtomicU64,
}

impl Sample {
    /// Replaces the sample, and returns the load since the previous one in percent.
    fn advance(&self, now: Mono, cpu: u64) -> u64 {
        let elapsed = now.0.saturating_sub(self.at.swap(now.0, Relaxed));
        cpu.saturating_sub(self.cpu.swap(cpu, Relaxed)) * 100 / elapsed.max(1)
    }
}

#[derive(Debug, Default)]
struct Thread {
    runtime: OnceLock<Handle>,
    sample: Sample,
}

/// The shard threads of a process, one for each shard. The first few are active.
#[derive(Debug)]
pub(crate) struct Threads {
    threads: Vec<Thread>,
    active: AtomicUsize,
    /// The CPU time of all threads together.
    total: Mutex<Sample>,
}

impl Threads {
    pub fn new(count: usize) -> Threads {
        let threads = std::iter::repeat_with(Thread::default).take(count).collect();
        Threads { threads, active: AtomicUsize::new(1), total: Mutex::default() }
    }

    /// Makes the calling thread available as thread `index`.
    pub fn enter(&self, index: usize) {
        self.threads[index].runtime.get_or_init(Handle::current);
    }

    /// The number of threads that run shards.
    pub fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    /// The thread to which a shard's task has to move from `current`, if any.
    #[inline]
    pub fn destination(&self, shard: usize, current: usize) -> Option<(usize, &Handle)> {
        let wanted = shard % self.active();
        (wanted != current).then(|| Some((wanted, self.threads[wanted].runtime.get()?)))?
    }

    /// Measures the calling thread, which is thread `index`, if that is due.
    #[inline]
    pub fn measure(&self, index: usize, now: Mono) {
        if now.0.saturating_sub(self.threads[index].sample.at.load(Relaxed)) >= SAMPLE_MICROS {
            let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            self.adjust(index, now, cpu.tv_sec as u64 * 1_000_000 + cpu.tv_nsec as u64 / 1000);
        }
    }

    fn adjust(&self, index: usize, now: Mono, cpu: u64) {
        let load = self.threads[index].sample.advance(now, cpu);
        let total = self.total.lock().unwrap_or_else(PoisonError::into_inner);
        let (active, all) = (self.active(), || self.threads.iter().map(|t| t.sample.cpu.load(Relaxed)).sum());
        if load > GROW_PERCENT {
            total.advance(now, all());
            self.active.store((2 * active).min(self.threads.len()), Relaxed);
        } else if now.0.saturating_sub(total.at.load(Relaxed)) >= SHRINK_MICROS {
            let fewer = active.div_ceil(2);
            if total.advance(now, all()) < SHRINK_PERCENT * fewer as u64 {
                self.active.store(fewer, Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs thread 0 at a load for some time, and returns the number of active threads.
    fn run(threads: &Threads, percent: u64, micros: u64) -> usize {
        let sample = &threads.threads[0].sample;
        for _ in 0..micros / SAMPLE_MICROS {
            let (at, cpu) = (sample.at.load(Relaxed), sample.cpu.load(Relaxed));
            threads.adjust(0, Mono(at + SAMPLE_MICROS), cpu + SAMPLE_MICROS * percent / 100);
        }
        threads.active()
    }

    #[test]
    fn threads_are_added_at_once_and_removed_slowly() {
        let threads = Threads::new(6);
        assert_eq!(run(&threads, 80, 10 * SHRINK_MICROS), 1);
        assert_eq!([(); 4].map(|()| run(&threads, 100, SAMPLE_MICROS)), [2, 4, 6, 6]);
        assert_eq!(run(&threads, 10, SHRINK_MICROS - SAMPLE_MICROS), 6);
        assert_eq!(run(&threads, 60, 10 * SHRINK_MICROS), 2);
        assert_eq!(run(&threads, 10, 2 * SHRINK_MICROS), 1);
    }
}
