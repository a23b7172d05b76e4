//! This node's packet traces.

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

    pub fn forget(&self, tenant: &str) {
        lock(&self.0).remove(tenant).iter().flatten().for_each(|(_, trace)| trace.stop(0));
    }
}
