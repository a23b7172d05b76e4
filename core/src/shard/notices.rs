//! Acts on the store's notices.

use crate::codec::Reason;
use crate::delivery::permissions;
use crate::pending::ops::Op;
use crate::persistence::write_barrier;
use crate::shard::Shard;
use crate::shard::cluster::trimming;
use crate::store::notice::StoreNotice;

pub(super) fn handle(shard: &mut Shard, notice: StoreNotice) {
    let cx = &mut shard.cx;
    match notice {
        StoreNotice::ReportLowWater { request } => {
            // The store has to find the filters that are still being written.
            cx.commit(Op::LowWaterBarrier { request }, alloc::vec![write_barrier()], cx.durability());
        }
        StoreNotice::Gap { end } => {
            let to_close = trimming::skip_gap(cx, &shard.quotas, &mut shard.groups, &end);
            shard.scans.cache().clear(cx);
            shard.scans.cache().load_limited(cx, &shard.quotas);
            shard.serve_retained();
            for conn in to_close {
                let why = "this node was cut off from the cluster, and the session may have missed messages";
                let props = permissions::reason_string(&mut shard.cx.clients, conn, why);
                shard.disconnect_with_props(conn, Reason::UNSPECIFIED_ERROR, props.as_props());
            }
        }
        StoreNotice::Trimmed { tenant, end } => {
            if let Some(tenant) = cx.tenancy.registry.id(&tenant) {
                shard.expiry.schedule(tenant, cx.clients.now.wall);
                shard.groups.count_trimmed(cx, tenant, None, end);
            }
        }
        StoreNotice::GroupsTrimmed { tenant, filter, end } => {
            if let Some(tenant) = cx.tenancy.registry.id(&tenant) {
                shard.groups.count_trimmed(cx, tenant, Some(&*filter), end);
            }
        }
        StoreNotice::QuorumRegained => cx.lacks_quorum = false,
        StoreNotice::QuorumLost => {
            cx.lacks_quorum = true;
            for (conn, admission) in cx.ops.take_lookups() {
                shard.retry_connect(conn, admission);
            }
        }
        StoreNotice::Progress => {
            cx.ops.extend_transfers(cx.clients.now.mono.after_millis(cx.clients.settings.store_deadline_ms));
        }
    }
}
