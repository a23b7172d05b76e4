//! Reads the meters of all tenants from this node's shards and its store.

use super::accounting::Reading;
use crate::Admin;
use crate::node::shard_rpc::TimedOut;
use mast_base::model::usage::Counts;
use mast_core::admin_request::inspect::{Inspected, Inspection, Meters};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::{ShardIx, TenantId};
use std::collections::BTreeMap;

impl Reading {
    fn add_shard(&mut self, meters: Meters) {
        let Meters { connection_millis, messages_in, messages_out, bytes_in, bytes_out, .. } = meters;
        let counts = Counts { connection_millis, messages_in, messages_out, bytes_in, bytes_out };
        self.counts = self.counts.zip(counts, u64::saturating_add);
        self.connections += meters.connections;
        // The shards' peaks need not coincide, so their sum would be too high.
        self.peak_connections = self.peak_connections.max(meters.peak_connections).max(self.connections);
        self.stored_bytes = self.stored_bytes.max(meters.retained_bytes);
    }
}

pub(super) async fn read(admin: &Admin) -> Result<BTreeMap<TenantId, Reading>, TimedOut> {
    let steps: [fn(u32) -> Inspection; 2] =
        [|from| Inspection::CollectTraffic { from }, |from| Inspection::Meters { from }];
    let mut readings = BTreeMap::<TenantId, Reading>::new();
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        for step in steps {
            let mut next = Some(0);
            while let Some(from) = next {
                let (response, _) =
                    admin.shard_rpc().request(shard, AdminRequest::Inspect(step(from))).await?;
                let AdminResponse::Inspected(Inspected::Meters(found, rest)) = response else {
                    return Err(TimedOut);
                };
                found.into_iter().for_each(|(id, meters)| readings.entry(id).or_default().add_shard(meters));
                next = rest;
            }
        }
    }
    // One edge measures the store. It does no harm if two do so for a while.
    if admin.is_responsible().await? {
        for id in admin.control.registry().ids() {
            if let (bytes @ 1.., _) = admin.control.log_of(id) {
                readings.entry(id).or_default().stored_bytes += bytes;
            }
        }
    } else {
        readings.values_mut().for_each(|reading| reading.stored_bytes = 0);
    }
    Ok(readings)
}
