//! How much of the memory budget is in use, and what follows from it: from one share on no client is taken,
//! from the next on publishers are not read, and from the last on consumers to whom nothing is owed are cut. The
//! kernel's out-of-memory killer asks nobody.
//!
//! What threads have freed counts as used until their allocator gives it back, which it does only while they work. So
//! from half of the budget on all are asked to.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::reclaim::release_code;
use super::{Metrics, process};
use crate::config::Limits;

// Released path.
pub use super::reclaim::release_free_memory as give_back;

/// Time between two looks.
const BEAT: Duration = Duration::from_millis(500);
/// Above this share of the budget, or with less headroom than a burst can fill, memory is measured `FAST_BEATS` times as often.
const TIGHT_PERCENT: u64 = 50;
const FAST_HEADROOM: u64 = 128 << 20;
const FAST_BEATS: u32 = 25;
/// Threads are asked for their free memory at every so many fast beats.
const GIVE_BACK_BEATS: u32 = 5;
/// The time between two calls of [`release_code`] while no threshold is reached.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// The level in force. Acceptors and shards look at it.
#[derive(Debug, Default)]
pub struct Pressure {
    level: AtomicU8,
    budget: AtomicU64,
    tight: tokio::sync::Notify,
}

impl Pressure {
    /// `percent` of the budget is in use.
    pub fn set(&self, percent: u64, refuse: u8, pause: u8, cut: u8) -> u8 {
        let level = [refuse, pause, cut].into_iter().filter(|from| percent >= u64::from(*from)).count() as u8;
        self.level.store(level, Ordering::Relaxed);
        level
    }

    /// No connection is to be taken.
    pub fn refuses(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= 1
    }

    /// Publishers are not to be read.
    pub fn pauses(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= 2
    }

    /// Waits until threads are next asked to release their free memory.
    pub(crate) async fn tight(&self) {
        self.tight.notified().await;
    }

    /// Registers budget and level.
    pub fn register(self: &Arc<Self>, metrics: &Metrics) {
        let pressure = Arc::clone(self);
        metrics.register(move |samples| {
            let budget = pressure.budget.load(Ordering::Relaxed);
            samples.gauge("mast_memory_budget_bytes", "Memory that the broker may use.", &[], budget);
            let help = "0: enough memory; 1: new clients are refused; 2: publishers are also paused; 3: \
                 consumers are disconnected.";
            samples.gauge(
                "mast_memory_pressure",
                help,
                &[],
                u64::from(pressure.level.load(Ordering::Relaxed)),
            );
        });
    }
}

/// Looks at the memory for as long as it is polled. `limits` gives those in force, `relieve` has shards give memory back,
/// and cut connections if it is told to.
pub async fn watch(pressure: Arc<Pressure>, limits: impl Fn() -> Limits, relieve: impl Fn(bool)) {
    watch_process(pressure, limits, relieve, true).await;
}

/// Like [`watch`], but unmaps the program's code only if the broker owns the process.
pub(crate) async fn watch_process(
    pressure: Arc<Pressure>,
    limits: impl Fn() -> Limits,
    relieve: impl Fn(bool),
    owns_process: bool,
) {
    let (mut last, mut beat, mut settings, mut budget) = (0, 0, limits(), None);
    let (log_limit, started) =
        (super::log::RateLimited::new(Duration::from_secs(5), 4), tokio::time::Instant::now());
    let mut released: Option<Duration> = None;
    loop {
        if beat == 0 {
            settings = limits();
            budget = super::budget::bytes(&settings);
        }
        let mut fast = false;
        // Without /proc nothing is known, so nothing is held back.
        if let (Some(budget @ 1..), Some(used)) = (budget, process::resident_bytes()) {
            pressure.budget.store(budget, Ordering::Relaxed);
            let mut percent = used.saturating_mul(100) / budget;
            let (refuse, pause) = (settings.memory_refuse_percent, settings.memory_pause_percent);
            let due = released.is_none_or(|at| started.elapsed() > at + RELEASE_INTERVAL);
            if owns_process && (percent >= u64::from(refuse) || percent >= TIGHT_PERCENT && due) {
                released = Some(started.elapsed());
                release_code();
                // The kernel maps code in large pieces, which are no reason to refuse a client.
                if percent < u64::from(pause) {
                    percent = process::resident_bytes().unwrap_or(used).saturating_mul(100) / budget;
                }
            }
            let level = pressure.set(percent, refuse, pause, settings.memory_cut_percent);
            let tight = level > 0 || percent >= TIGHT_PERCENT;
            fast = tight || budget.saturating_sub(used) < FAST_HEADROOM;
            if level > 0 && beat == 0 {
                relieve(level == 3);
            }
            if level > last || tight && beat % GIVE_BACK_BEATS == 0 {
                pressure.tight.notify_waiters();
                super::reclaim::release_free_memory();
            }
            if std::mem::replace(&mut last, level) != level
                && log_limit.permit(level, started.elapsed()).is_some()
            {
                let does = [
                    "all traffic is accepted",
                    "new clients are refused",
                    "publishers are paused",
                    "large QoS 0 consumers are disconnected",
                ];
                tracing::warn!(percent, budget, "memory: {}", does[usize::from(level)]);
            }
        }
        beat = if fast { (beat + 1) % FAST_BEATS } else { 0 };
        tokio::time::sleep(if fast { BEAT / FAST_BEATS } else { BEAT }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_levels_follow_the_percentages() {
        let pressure = Pressure::default();
        for (percent, level) in
            [(0, 0), (79, 0), (80, 1), (90, 2), (94, 2), (95, 3), (200, 3), (85, 1), (1, 0)]
        {
            assert_eq!(pressure.set(percent, 80, 90, 95), level, "{percent}");
            assert_eq!((pressure.refuses(), pressure.pauses()), (level >= 1, level >= 2));
        }
    }
}
