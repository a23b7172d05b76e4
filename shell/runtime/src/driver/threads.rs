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
const SHRINK_PERCENT: u64 = 55;
const SHRINK_MICROS: u64 = 2_000_000;
/// The kernel counts the machine's CPU time in ticks of 10 ms, so its load is measured over at least this long.
const MACHINE_MICROS: u64 = 200_000;
/// A CPU counts as taken if other processes use this much of it.
const TAKEN_PERCENT: u64 = 20;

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
pub struct Threads {
    threads: Vec<Thread>,
    usable: usize,
    active: AtomicUsize,
    /// The most threads that may be active. More than there are free CPUs would only add wakeups.
    limit: AtomicUsize,
    /// The CPU time of all threads together.
    total: Mutex<Sample>,
    /// The CPU time of other processes.
    others: Sample,
    others_percent: AtomicU64,
}

/// Half of the usable CPUs are always claimed, so that busy neighbours cannot confine the broker to one.
fn limit(threads: usize, usable: usize, cpus: usize, others_percent: u64) -> usize {
    let taken = ((others_percent + 100 - TAKEN_PERCENT) / 100) as usize;
    let usable = usable.min(threads);
    cpus.saturating_sub(taken).clamp(usable.div_ceil(2), usable)
}

impl Threads {
    /// `usable` is the number of CPUs that this process may use.
    pub fn new(count: usize, usable: usize) -> Threads {
        let threads = std::iter::repeat_with(Thread::default).take(count).collect();
        let (active, limit) = (AtomicUsize::new(1), AtomicUsize::new(limit(count, usable, 0, 0)));
        let (total, others, others_percent) = Default::default();
        Threads { threads, usable, active, limit, total, others, others_percent }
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
            let load = self.threads[index]
                .sample
                .advance(now, cpu.tv_sec as u64 * 1_000_000 + cpu.tv_nsec as u64 / 1000);
            if self.threads.len() > 1
                && (load > GROW_PERCENT || self.active() > self.usable / 2 && load > SHRINK_PERCENT / 2)
            {
                self.measure_machine(now);
            }
            self.adjust(now, load);
        }
    }

    fn measure_machine(&self, now: Mono) {
        let elapsed = now.0.saturating_sub(self.others.at.load(Relaxed));
        if elapsed < MACHINE_MICROS {
            return;
        }
        let (cpus, micros) = mast_obs::process::others_cpu().unwrap_or((self.usable, 0));
        let percent = self.others.advance(now, micros);
        // A sample from before the load began says nothing about now.
        if elapsed < 2 * MACHINE_MICROS {
            // The higher of two samples, because each is coarse.
            let percent = percent.max(self.others_percent.swap(percent, Relaxed));
            self.limit.store(limit(self.threads.len(), self.usable, cpus, percent), Relaxed);
        }
    }

    /// Reacts to the load of one thread.
    fn adjust(&self, now: Mono, load: u64) {
        let total = self.total.lock().unwrap_or_else(PoisonError::into_inner);
        let (active, all) = (self.active(), || self.threads.iter().map(|t| t.sample.cpu.load(Relaxed)).sum());
        let limit = self.limit.load(Relaxed);
        if load > GROW_PERCENT && active < limit {
            total.advance(now, all());
            self.active.store((2 * active).min(limit), Relaxed);
        } else if now.0.saturating_sub(total.at.load(Relaxed)) >= SHRINK_MICROS {
            let fewer = active.div_ceil(2);
            let light = total.advance(now, all()) < SHRINK_PERCENT * fewer as u64;
            self.active.store(limit.min(if light { fewer } else { active }), Relaxed);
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
            let now = Mono(at + SAMPLE_MICROS);
            threads.adjust(now, sample.advance(now, cpu + SAMPLE_MICROS * percent / 100));
        }
        threads.active()
    }

    #[test]
    fn worker_threads_are_added_quickly_under_load_and_removed_slowly() {
        let threads = Threads::new(6, 6);
        threads.limit.store(6, Relaxed);
        assert_eq!(run(&threads, 80, 10 * SHRINK_MICROS), 1);
        assert_eq!([(); 4].map(|()| run(&threads, 100, SAMPLE_MICROS)), [2, 4, 6, 6]);
        assert_eq!(run(&threads, 10, SHRINK_MICROS - 2 * SAMPLE_MICROS), 6);
        assert_eq!(run(&threads, 60, 10 * SHRINK_MICROS), 2);
        assert_eq!(run(&threads, 10, 2 * SHRINK_MICROS), 1);
    }

    #[test]
    fn the_thread_limit_drops_when_other_processes_use_cpus_but_not_below_half() {
        assert_eq!([0, 19, 20, 200].map(|others| limit(2, 2, 2, others)), [2, 2, 1, 1]);
        assert_eq!([0, 250, 1600].map(|others| limit(16, 16, 16, others)), [16, 13, 8]);
        assert_eq!((limit(8, 4, 64, 3000), limit(2, 64, 64, 3000)), (4, 2));
    }
}
