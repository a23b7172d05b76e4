//! Reads the tenants' billable usage, in steps of bounded size.

use crate::admin_request::inspect::{Inspected, Meters};
use crate::context::Context;
use alloc::vec::Vec;

/// The connections or tenants that one request examines.
const ITEMS_PER_STEP: u32 = 2048;

fn next_step(from: u32, len: usize) -> Option<u32> {
    from.checked_add(ITEMS_PER_STEP).filter(|next| (*next as usize) < len)
}

pub(super) fn collect_traffic(cx: &mut Context, from: u32) -> Inspected {
    if from == 0 {
        cx.activity.begin_period();
    }
    (from..from.saturating_add(ITEMS_PER_STEP)).for_each(|slot| cx.report_traffic(slot as usize));
    Inspected::Meters(Vec::new(), next_step(from, cx.clients.conns.len()))
}

pub(super) fn read(cx: &mut Context, from: u32) -> Inspected {
    let mut found = Vec::new();
    let mut ids = Vec::from_iter(cx.tenants.ids_from(from).take(ITEMS_PER_STEP as usize + 1));
    let next = if ids.len() > ITEMS_PER_STEP as usize { ids.pop() } else { None };
    for id in ids {
        let Some(tenant) = cx.tenants.state_mut(id) else { continue };
        let connections = tenant.connections.read(cx.clients.now.mono);
        let meters = Meters {
            connections: connections.open,
            peak_connections: connections.peak,
            connection_millis: connections.millis,
            messages_in: tenant.counters.publish_in,
            messages_out: tenant.counters.publish_out,
            bytes_in: tenant.counters.bytes_in,
            bytes_out: tenant.counters.bytes_out,
            retained_bytes: tenant.retained_usage().1,
        };
        found.extend((meters != Meters::default()).then_some((id, meters)));
    }
    Inspected::Meters(found, next.map(|id| id.0))
}
