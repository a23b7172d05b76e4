//! Measures memory use against the budget, and sheds load before the kernel's out-of-memory killer strikes. At three rising
//! thresholds the broker refuses new clients, stops reading from publishers, and disconnects large consumers. Tenants
//! within their share are spared (`tenant_memory.rs`).
//!
//! Freed memory counts as used until the allocator releases it, which it does only on threads that are active. Above half
//! of the budget, all threads are therefore asked to release it.

use mast_base::ticks::until_tick;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::input_quota::InputQuota;
use super::output_quota::OutputQuota;
use super::reclaim::release_code;
use super::tenant_memory::{Measurement, TenantMemory};
use super::{Metrics, process};
use mast_core::ids::TenantId;
use std::collections::BTreeMap;

/// The usual time between two measurements.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Above this share of the budget, or with less headroom than a burst can fill, memory is measured `FAST_SAMPLES` times as often.
const TIGHT_PERCENT: u64 = 50;
const FAST_HEADROOM_BYTES: u64 = 128 << 20;
const FAST_SAMPLES: u32 = 25;
/// Threads are asked to release their free memory once per this many fast measurements.
const SAMPLES_PER_RELEASE: u32 = 5;
/// The QoS 0 backlog of one slow receiver may use one in this many bytes of the budget.
const BACKLOG_BUDGET_PARTS: u64 = 32;
/// The time between two calls of [`release_code`] while no threshold is reached.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// It is called earlier once mapped files take one of this many parts of the budget.
const CODE_PARTS: u64 = 5;
/// It is not called earlier below this share of the budget, because code that is in use would only be mapped again.
const EARLY_RELEASE_PERCENT: u64 = 70;

/// What happens at each level.
const EFFECTS: [&str; 4] = [
    "all traffic is accepted",
    "new clients are refused",
    "publishers are paused",
    "large consumers are disconnected",
];

fn level_at(percent: u64, thresholds: [u8; 3]) -> u8 {
    thresholds.into_iter().filter(|from| percent >= u64::from(*from)).count() as u8
}

/// The current pressure level, from 0 to 3. The acceptor and the shards read it.
#[derive(Debug, Default)]
pub struct Pressure {
    level: AtomicU8,
    budget: AtomicU64,
    is_tight: std::sync::atomic::AtomicBool,
    tight: tokio::sync::Notify,
    tenants: TenantMemory,
    input: InputQuota,
    output: OutputQuota,
}

impl Pressure {
    /// Sets and returns the level for a usage of `percent` of the budget. The other arguments are the three thresholds.
    pub fn set(&self, percent: u64, refuse: u8, pause: u8, disconnect: u8) -> u8 {
        let level = level_at(percent, [refuse, pause, disconnect]);
        self.level.store(level, Ordering::Relaxed);
        level
    }

    /// Whether new clients are refused.
    pub fn refuses(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= 1
    }

    /// Whether reading from publishers is paused.
    pub fn pauses(&self) -> bool {
        self.level.load(Ordering::Relaxed) >= 2
    }

    /// Whether a tenant's new clients are refused.
    pub fn refuses_tenant(&self, tenant: TenantId) -> bool {
        self.refuses() && !self.tenants.protects(tenant)
    }

    /// Whether reading from a tenant's publishers is paused.
    pub fn pauses_tenant(&self, tenant: TenantId) -> bool {
        self.pauses() && !self.tenants.protects(tenant)
    }

    /// What the pressure does; `None` if there is none.
    pub fn effect(&self) -> Option<&'static str> {
        self.refuses().then(|| EFFECTS[usize::from(self.level.load(Ordering::Relaxed))])
    }

    pub const fn tenants(&self) -> &TenantMemory {
        &self.tenants
    }

    pub const fn input(&self) -> &InputQuota {
        &self.input
    }

    pub const fn output(&self) -> &OutputQuota {
        &self.output
    }

    /// The memory that the QoS 0 backlog of one slow receiver may use. It is small once half of the budget is in use, and
    /// a tenant whose output is restricted gets none.
    pub fn qos0_backlog_bytes(&self) -> usize {
        const TIGHT_BUDGET_PARTS: u64 = 512;
        if self.is_tight.load(Ordering::Relaxed) {
            self.backlog_bytes(TIGHT_BUDGET_PARTS)
        } else {
            self.backlog_bytes(BACKLOG_BUDGET_PARTS)
        }
    }

    /// The small tenants keep their QoS 0 backlogs while larger ones fill the budget.
    pub fn spared_backlog_bytes(&self) -> BTreeMap<TenantId, usize> {
        if !self.is_tight.load(Ordering::Relaxed) || self.level.load(Ordering::Relaxed) > 1 {
            return BTreeMap::new();
        }
        let bytes = self.backlog_bytes(BACKLOG_BUDGET_PARTS);
        self.tenants.small_tenants().into_iter().map(|tenant| (tenant, bytes)).collect()
    }

    fn backlog_bytes(&self, budget_parts: u64) -> usize {
        const MAX_BYTES: u64 = 128 << 20;
        match self.budget.load(Ordering::Relaxed) {
            // The budget is unknown, or not measured yet.
            0 => 16 << 20,
            budget => (budget / budget_parts).min(MAX_BYTES) as usize,
        }
    }

    /// Waits until threads are next asked to release their free memory.
    pub async fn tight(&self) {
        self.tight.notified().await;
    }

    /// Registers the budget and the level as metrics.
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

/// The memory budget, and the shares of it at which the pressure levels begin.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// In bytes, if it is known.
    pub budget: Option<u64>,
    pub refuse_percent: u8,
    pub pause_percent: u8,
    pub disconnect_percent: u8,
}

/// Measures memory until the future is dropped. `thresholds` returns the current ones. `shed_load` makes the shards release
/// memory and, if its argument is true, disconnect consumers. The program's code is unmapped only if the broker
/// owns the process.
pub async fn watch(
    pressure: Arc<Pressure>,
    thresholds: impl Fn() -> Thresholds,
    shed_load: impl Fn(bool),
    owns_process: bool,
) {
    let (mut last, mut sample, mut settings) = (0, 0, thresholds());
    let (log_limit, started) =
        (super::log::RateLimited::new(Duration::from_secs(5), 4), tokio::time::Instant::now());
    let (mut released, mut paused): (Option<Duration>, Option<Duration>) = (None, None);
    let mut next_interval = Duration::ZERO;
    loop {
        let starts_interval = started.elapsed() >= next_interval;
        if starts_interval {
            next_interval = started.elapsed() + until_tick(SAMPLE_INTERVAL);
            settings = thresholds();
        }
        let (mut fast, mut headroom, mut output_headroom, mut free) = (false, None, None, 0);
        // Without /proc the usage is unknown, so no load is shed.
        if let (Some(budget @ 1..), Some(used)) = (settings.budget, process::resident_bytes()) {
            let former_backlog = pressure.qos0_backlog_bytes();
            pressure.budget.store(budget, Ordering::Relaxed);
            let mut percent = used.saturating_mul(100) / budget;
            let (refuse, pause) = (settings.refuse_percent, settings.pause_percent);
            let due = released.is_none_or(|at| started.elapsed() > at + RELEASE_INTERVAL);
            let has_much_code = || {
                process::private_bytes()
                    .is_some_and(|private| used.saturating_sub(private) > budget / CODE_PARTS)
            };
            if owns_process
                && (percent >= u64::from(refuse)
                    || percent >= TIGHT_PERCENT && due
                    || percent >= EARLY_RELEASE_PERCENT && has_much_code())
            {
                released = Some(started.elapsed());
                release_code();
                // The kernel maps code in large pieces. Measure again without them, so that they do not cause a client to
                // be refused. They count towards the higher levels only if the other memory has reached a threshold.
                let without_code = process::resident_bytes().unwrap_or(used).saturating_mul(100) / budget;
                if percent < u64::from(pause) || without_code < u64::from(refuse) {
                    percent = without_code;
                }
            }
            // Unused reservations stop the other tenants earlier, but are no reason to disconnect anybody.
            let (disconnect, reserved) =
                (settings.disconnect_percent, pressure.tenants.unused_reservations(budget));
            let claimed = percent + reserved.saturating_mul(100) / budget;
            let level = level_at(percent, [refuse, pause, disconnect])
                .max(level_at(claimed, [refuse, pause, disconnect]).min(2));
            paused = (level >= 2).then(|| paused.unwrap_or_else(|| started.elapsed()));
            let paused_for = paused.map_or(Duration::ZERO, |since| started.elapsed() - since);
            // The restrictions come first, so that the new level never applies to a protected tenant.
            let sheds = pressure.tenants.restrict(Measurement {
                used: budget / 100 * percent,
                budget,
                level,
                paused_for,
            });
            pressure.level.store(level, Ordering::Relaxed);
            let tight = level > 0 || percent >= TIGHT_PERCENT;
            free = budget.saturating_sub(used);
            fast = tight || free < FAST_HEADROOM_BYTES;
            headroom = Some((budget / 100 * u64::from(pause)).saturating_sub(used));
            output_headroom = Some((budget / 100 * u64::from(refuse)).saturating_sub(used));
            if level > 0 && starts_interval {
                shed_load(sheds);
            }
            pressure.is_tight.store(tight, Ordering::Relaxed);
            if level != last
                || pressure.qos0_backlog_bytes() != former_backlog
                || tight && sample % SAMPLES_PER_RELEASE == 0
            {
                pressure.tight.notify_waiters();
                super::reclaim::release_free_memory();
            }
            if std::mem::replace(&mut last, level) != level
                && log_limit.permit(level, started.elapsed()).is_some()
            {
                mast_base::warn!(percent, budget, "memory: {}", EFFECTS[usize::from(level)]);
            }
        }
        pressure.input.renew(headroom);
        pressure.output.renew(output_headroom, free);
        if fast {
            sample = (sample + 1) % FAST_SAMPLES;
            tokio::time::sleep(SAMPLE_INTERVAL / FAST_SAMPLES).await;
        } else {
            _ = tokio::time::timeout(until_tick(SAMPLE_INTERVAL), pressure.input.used_up()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pressure_level_counts_the_thresholds_reached() {
        let pressure = Pressure::default();
        for (percent, level) in
            [(0, 0), (79, 0), (80, 1), (90, 2), (94, 2), (95, 3), (200, 3), (85, 1), (1, 0)]
        {
            assert_eq!(pressure.set(percent, 80, 90, 95), level, "{percent}");
            assert_eq!((pressure.refuses(), pressure.pauses()), (level >= 1, level >= 2));
        }
    }
}
