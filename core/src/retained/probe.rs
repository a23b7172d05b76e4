//! Asks a tenant's home shard whether a filter has retained messages. A *probe* is a request for a page of one message, whose
//! token names a pending operation instead of a scan.

use crate::context::Context;
use crate::ids::{OpId, TenantId};
use crate::peer::PeerMsg;
use crate::retained::scan::Scans;
use crate::topic::RetainedCursor;
use alloc::boxed::Box;

/// Scans count their tokens up from zero, and a generation has only 31 bits.
const PROBE: u64 = 1 << 63;

pub(crate) fn send(cx: &mut Context, scans: &Scans, tenant: TenantId, filter: &str, op: OpId) {
    let token = PROBE | u64::from(op.generation) << 32 | u64::from(op.idx);
    let cursor = Box::new(RetainedCursor::new(filter));
    let fence = scans.page_fence(&cx.clients);
    cx.send(cx.home(tenant), PeerMsg::RetainedRead { tenant, cursor, fence, max: 1, token });
}

/// The operation that waits for the page with this token, if it is a probe.
pub(crate) fn operation_of(token: u64) -> Option<OpId> {
    (token & PROBE != 0).then_some(OpId { idx: token as u32, generation: ((token & !PROBE) >> 32) as u32 })
}
