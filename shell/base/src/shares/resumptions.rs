//! Spaces out a tenant's CONNECTs to large sessions, on all shards together. A shard resumes or ends a session in one step,
//! whose length grows with the session's subscriptions. The pause after each such step leaves time for the other tenants.

use mast_core::ids::TenantId;
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The pause is 1 µs for this many bytes of subscriptions. That is twice the length of the step for deep wildcard filters,
/// and seven times for filters without wildcards.
const BYTES_PER_MICRO: u64 = 128;
/// Pauses add up, and apply only once they exceed this.
const BURST_MICROS: u64 = 20_000;

#[derive(Debug, Default)]
pub struct Resumptions {
    /// The end of each tenant's pause. Adding a tenant removes the pauses that are over.
    paused_until: Mutex<BTreeMap<TenantId, Mono>>,
}

impl Resumptions {
    /// Whether the tenant may now connect to a session with `bytes` of subscriptions. If so, its next pause begins.
    pub fn try_begin(&self, tenant: TenantId, bytes: u64, now: Mono) -> bool {
        let mut paused_until = self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        if !paused_until.contains_key(&tenant) {
            paused_until.retain(|_, end| *end > now);
        }
        let end = paused_until.entry(tenant).or_default();
        let may_begin = *end < now.after_micros(BURST_MICROS);
        if may_begin {
            *end = now.max(*end).after_micros(bytes / BYTES_PER_MICRO);
        }
        may_begin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_with_the_session_and_applies_only_to_its_tenant() {
        let resumptions = Resumptions::default();
        let begin = |tenant, micros, now| {
            resumptions.try_begin(TenantId(tenant), micros * BYTES_PER_MICRO, Mono(now))
        };
        assert_eq!([(); 3].map(|()| begin(0, BURST_MICROS / 2, 0)), [true, true, false]);
        assert!(begin(1, 1_000_000, 0));
        assert_eq!([0, 1].map(|tenant| begin(tenant, 0, 500_000)), [true, false]);
        assert!(begin(1, 0, 1_000_000));
    }

    #[test]
    fn pauses_that_are_over_are_forgotten() {
        let resumptions = Resumptions::default();
        for id in 0..100 {
            assert!(resumptions.try_begin(TenantId(id), 2 * BYTES_PER_MICRO, Mono(u64::from(id))));
        }
        let paused_until = resumptions.paused_until.into_inner().expect("no panic");
        assert_eq!(Vec::from_iter(paused_until.into_keys()), [TenantId(98), TenantId(99)]);
    }
}
