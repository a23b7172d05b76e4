//! The values of one tenant's `$SYS/broker/` tree, under Mosquitto's names.

use crate::ids::ShardIx;
use crate::sys::TenantCounters;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

type Counter = fn(&TenantCounters) -> u64;

const TOTALS: [(&str, Counter); 22] = [
    ("bytes/received", |c| c.bytes_in),
    ("bytes/sent", |c| c.bytes_out),
    ("clients/active", |c| c.connected),
    ("clients/connected", |c| c.connected),
    ("clients/disconnected", |c| c.sessions.saturating_sub(c.connected)),
    ("clients/expired", |c| c.sessions_expired),
    ("clients/inactive", |c| c.sessions.saturating_sub(c.connected)),
    ("clients/total", |c| c.sessions),
    ("messages/inflight", |c| c.inflight),
    ("messages/received", |c| c.packets_in),
    ("messages/sent", |c| c.publish_out + c.responses_out),
    ("messages/stored", |c| c.stored),
    ("publish/bytes/received", |c| c.publish_bytes_in),
    ("publish/bytes/sent", |c| c.publish_bytes_out),
    ("publish/messages/dropped", |c| c.dropped),
    ("publish/messages/received", |c| c.publish_in),
    ("publish/messages/sent", |c| c.publish_out),
    ("retained messages/count", |c| c.retained),
    ("shared_subscriptions/count", |c| c.shared_groups),
    ("store/messages/bytes", |c| c.stored_bytes),
    ("store/messages/count", |c| c.stored),
    ("subscriptions/count", |c| c.subscriptions),
];

const LOADS: [(&str, Counter); 9] = [
    ("bytes/received", |c| c.bytes_in),
    ("bytes/sent", |c| c.bytes_out),
    ("connections", |c| c.connects),
    ("messages/received", |c| c.packets_in),
    ("messages/sent", |c| c.publish_out + c.responses_out),
    ("publish/dropped", |c| c.dropped),
    ("publish/received", |c| c.publish_in),
    ("publish/sent", |c| c.publish_out),
    // A socket has no tenant before authentication.
    ("sockets", |c| c.connects),
];

const WINDOWS_MINUTES: [u64; 3] = [1, 5, 15];
/// Fixed-point scale of the moving averages.
const SCALE: u64 = 10_000;

/// Moving averages of a counter's increase per minute.
#[derive(Clone, Debug, Default)]
struct Load {
    total: u64,
    averages: [u64; WINDOWS_MINUTES.len()],
}

impl Load {
    fn update(&mut self, total: u64, elapsed_ms: u64) {
        let added = u128::from(total.saturating_sub(core::mem::replace(&mut self.total, total)));
        for (average, minutes) in self.averages.iter_mut().zip(WINDOWS_MINUTES) {
            let window_ms = u128::from(minutes * 60_000);
            let weighted = u128::from(*average) * window_ms + added * u128::from(60_000 * SCALE);
            *average = (weighted / (window_ms + u128::from(elapsed_ms))) as u64;
        }
    }
}

/// Lives on the tenant's home shard.
#[derive(Debug, Default)]
pub(crate) struct SysTree {
    reports: BTreeMap<ShardIx, TenantCounters>,
    loads: Vec<Load>,
    max_clients: u64,
    uptime_ms: u64,
}

crate::field::fields! {
    Load { total, averages }
    SysTree { reports, loads, max_clients, uptime_ms }
}

impl SysTree {
    /// Replaces a shard's counters.
    pub fn report(&mut self, from: ShardIx, counters: TenantCounters) {
        self.reports.insert(from, counters);
    }

    /// Advances to `uptime_ms` and returns the topics below `$SYS/broker/` with their values. `load/` starts with
    /// the tenant's first connection, so unused tenants do not pay for it.
    pub fn sample(&mut self, uptime_ms: u64) -> Vec<(String, String)> {
        let sum = |counter: Counter| self.reports.values().map(counter).sum::<u64>();
        let elapsed_ms = uptime_ms - core::mem::replace(&mut self.uptime_ms, uptime_ms);
        self.max_clients = self.max_clients.max(sum(|c| c.connected));
        let mut values: Vec<_> =
            TOTALS.iter().map(|(name, of)| (name.to_string(), sum(*of).to_string())).collect();
        values.push(("clients/maximum".into(), self.max_clients.to_string()));
        values.push(("uptime".into(), format!("{} seconds", uptime_ms / 1000)));
        values.push(("version".into(), concat!("mast ", env!("CARGO_PKG_VERSION")).into()));
        if sum(|c| c.connects) > 0 {
            self.loads.resize(LOADS.len(), Load::default());
        }
        for (load, (name, counter)) in self.loads.iter_mut().zip(LOADS) {
            load.update(sum(counter), elapsed_ms);
            for (average, minutes) in load.averages.into_iter().zip(WINDOWS_MINUTES) {
                let value = format!("{}.{:02}", average / SCALE, average % SCALE * 100 / SCALE);
                values.push((format!("load/{name}/{minutes}min"), value));
            }
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sys_load_averages_converge_on_the_rate_per_minute() {
        let mut load = Load::default();
        (1..=90).for_each(|step| load.update(step * 100, 10_000));
        assert_eq!(load.averages.map(|average| average.div_ceil(SCALE)), [600, 569, 379]);
    }
}
