//! This node's packet traces.

use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_recording::packet_trace::Trace;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Traces per tenant. A new one replaces the one that ended first.
const MAX_TRACES: usize = 8;

/// By tenant and client.
#[derive(Default)]
pub struct Traces(Mutex<BTreeMap<String, BTreeMap<String, Arc<Trace>>>>);

impl Traces {
    pub fn get(&self, tenant: &str, client: &str) -> Option<Arc<Trace>> {
        lock(&self.0).get(tenant)?.get(client).cloned()
    }

    pub fn insert(&self, tenant: &str, client: &str, trace: Arc<Trace>, now_ms: u64) -> Result<(), Problem> {
        let mut all = lock(&self.0);
        let traces = all.entry(tenant.to_owned()).or_default();
        traces.remove(client).inspect(|previous| previous.stop(0));
        if traces.len() >= MAX_TRACES {
            let first = traces.values().map(|trace| trace.until_ms()).min().filter(|until| *until <= now_ms);
            let first = first.ok_or_else(|| {
                Problem::new(
                    409,
                    "too_many_traces",
                    format!("this tenant already has {MAX_TRACES} running traces"),
                    "stop one, or wait until it ends",
                )
            })?;
            traces.retain(|_, trace| trace.until_ms() > first);
        }
        traces.insert(client.to_owned(), trace);
        Ok(())
    }

    /// Deletes the erased client's trace. The tenant's other traces lose all payloads, because a traced packet does not
    /// name its publisher, and may not name its topic.
    pub(crate) fn erase(&self, erasure: &ErasureObject) {
        // An edge that was cut off may first see an erasure when it has finished. The others then keep their later packets.
        let until_ms = if erasure.finished.is_some() { erasure.requested } else { u64::MAX };
        let mut all = lock(&self.0);
        let Some(traces) = all.get_mut(&erasure.tenant) else { return };
        if let Some(client) = &erasure.client
            && traces.get(client).is_some_and(|trace| trace.has_packets_until(until_ms))
            && let Some(trace) = traces.remove(client)
        {
            trace.stop(0);
            // A shard holds a stopped trace until it next looks at its traces.
            trace.erase_payloads(u64::MAX);
        }
        traces.values().for_each(|trace| trace.erase_payloads(until_ms));
    }

    pub fn forget(&self, tenant: &str) {
        lock(&self.0).remove(tenant).iter().flatten().for_each(|(_, trace)| trace.stop(0));
    }
}
