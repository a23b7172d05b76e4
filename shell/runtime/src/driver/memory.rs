//! Reports the memory of a shard's tenants, and passes their restrictions to the shard.

use crate::driver::{Driver, READ_BUFFER_BYTES, ShardSetup, Shared};
use mast_base::ticks::until_tick;
use mast_core::ids::ConnId;
use mast_core::shard::MemorySweep;
use mast_core::shard::input::Input;
use mast_core::tenant::memory::Qos0Allowance;
use mast_core::time::Now;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Table rows that are measured before the shard's other tasks get their turn.
const ROWS_PER_STEP: u32 = 512;
/// The pause after a measurement grows by this much per row, which keeps its cost near one percent of a CPU core.
const PAUSE_PER_ROW: Duration = Duration::from_micros(20);
/// The longest pause while memory is tight.
const MAX_TIGHT_PAUSE: Duration = Duration::from_secs(2);
/// With enough memory, the figures are only displayed, so the pause is this many times as long.
const RELAXED_FACTOR: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the life of the shard.
pub(super) async fn account(driver: Shared, setup: Arc<ShardSetup>) {
    let (mut measured, mut pause) = (Instant::now(), Duration::ZERO);
    // The first measurement may have preceded this task.
    driver.lock().apply_restrictions();
    loop {
        let is_tight = tokio::time::timeout(until_tick(POLL_INTERVAL), setup.pressure.tight()).await.is_ok();
        driver.lock().apply_restrictions();
        driver.lock().report_activity(0);
        if measured.elapsed() < if is_tight { pause.min(MAX_TIGHT_PAUSE) } else { pause * RELAXED_FACTOR } {
            continue;
        }
        let mut sweep = MemorySweep::default();
        while !driver.lock().shard.measure_memory(&mut sweep, ROWS_PER_STEP) {
            tokio::task::yield_now().await;
        }
        (measured, pause) = (Instant::now(), PAUSE_PER_ROW * sweep.rows());
        setup.pressure.tenants().report(setup.shard, sweep.finish());
    }
}

impl Driver {
    /// Whether a connection must not be read while memory pressure pauses publishers.
    pub(super) fn waits_for_memory(&mut self, id: ConnId) -> bool {
        let Some((tenant, publisher)) = self.shard.publisher_of(id) else { return false };
        (publisher.is_some() || self.shard.unprocessed(id).len() >= READ_BUFFER_BYTES)
            && self.setup.pressure.pauses_tenant(tenant)
    }

    /// Whether a connection's tenant has sent so much that memory has to be measured again first.
    pub(super) fn waits_for_measurement(&mut self, id: ConnId) -> bool {
        let Some(tenant) = self.slot(id).map(|io| io.tenant) else { return false };
        self.input_meter.must_wait(self.setup.pressure.input(), tenant)
    }

    /// Charges the growth of a connection's output buffer to its tenant.
    pub(super) fn charge_output(&mut self, id: ConnId) {
        let Some((len, capacity)) = self.shard.output(id).map(|out| (out.own_len(), out.capacity())) else {
            return;
        };
        let Some(io) = self.slot(id) else { return };
        let (growth, tenant) = (io.output_size.grow(len, capacity), io.tenant);
        let pressure = &self.setup.pressure;
        let is_small = || pressure.tenants().is_small(tenant);
        if growth > 0
            && self.output_meter.charge(pressure.output(), (tenant, is_small), growth, self.now.mono)
        {
            self.restrict(self.now);
        }
    }

    pub(super) fn apply_restrictions(&mut self) {
        let now = self.now();
        self.restrict(now);
    }

    fn restrict(&mut self, now: Now) {
        let mut restrictions = Arc::unwrap_or_clone(self.setup.pressure.tenants().restrictions());
        let pressure = &self.setup.pressure;
        restrictions.qos0 =
            Qos0Allowance { bytes: pressure.qos0_backlog_bytes(), spared: pressure.spared_backlog_bytes() };
        self.output_meter.add_restrictions(&mut restrictions, now.mono);
        if restrictions != *self.shard.restrictions() {
            self.shard.handle(now, Input::Restrict(restrictions));
        }
    }
}
