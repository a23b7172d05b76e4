//! The reader thread's queue. Tenants take turns, and so do each tenant's page reads and backlog scans, so that sessions
//! with large backlogs do not hold up all other deliveries from the log.

use super::shared::ReadRequest;
use mast_base::fair::{FairQueue, Flow};
use mast_base::sync::lock;
use mast_core::store::read::Read;
use std::sync::{Condvar, Mutex, PoisonError};

/// What reading a page is charged: one turn.
const PAGE_COST: usize = mast_base::fair::QUANTUM as usize;
/// What measuring a whole backlog is charged.
const SCAN_COST: usize = 32 * PAGE_COST;
/// The group of the reads that name no tenant. They keep their order, which the low-water marks need.
const NO_TENANT: u64 = u64::MAX;

/// The queue of reads. Reads are bounded by their callers: each session has one outstanding.
#[derive(Default)]
pub struct ReadQueue {
    state: Mutex<State>,
    condvar: Condvar,
}

#[derive(Default)]
struct State {
    reads: FairQueue<ReadRequest>,
    closed: bool,
}

impl State {
    fn take(&mut self) -> Option<ReadRequest> {
        let (flow, request) = self.reads.front()?;
        let cost = cost_of(&request.read);
        self.reads.charge(flow, cost);
        self.reads.pop(flow)
    }
}

fn cost_of(read: &Read) -> usize {
    if matches!(read, Read::Bound { .. }) { SCAN_COST } else { PAGE_COST }
}

fn flow_of(read: &Read) -> Flow {
    let tenant = match read {
        Read::Log { read, .. }
        | Read::Bound { read, .. }
        | Read::History { read, .. }
        | Read::Seek { read, .. } => Some(read.tenant),
        Read::Payloads { tenant, .. } => Some(*tenant),
        _ => None,
    };
    Flow {
        group: tenant.map_or(NO_TENANT, |tenant| tenant.0.into()),
        member: (cost_of(read) == SCAN_COST).into(),
    }
}

impl ReadQueue {
    /// Adds a read; false after shutdown.
    pub fn push(&self, request: ReadRequest) -> bool {
        let mut state = lock(&self.state);
        if state.closed {
            return false;
        }
        state.reads.push(flow_of(&request.read), cost_of(&request.read), request);
        drop(state);
        self.condvar.notify_one();
        true
    }

    /// Rejects all further reads.
    pub fn close(&self) {
        lock(&self.state).closed = true;
        self.condvar.notify_all();
    }

    /// The next read, without waiting.
    pub fn take(&self) -> Option<ReadRequest> {
        lock(&self.state).take()
    }

    /// Waits for a read; `None` once closed and empty.
    pub fn wait(&self) -> Option<ReadRequest> {
        let mut state = lock(&self.state);
        loop {
            if let Some(request) = state.take() {
                return Some(request);
            }
            if state.closed {
                return None;
            }
            state = self.condvar.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::{OpId, ShardIx, TenantId};
    use mast_core::store::position::Position;
    use mast_core::store::read::BacklogScope;
    use mast_core::store::read::LogRead;
    use mast_core::store::read::Measurement;
    use mast_core::time::Wall;

    fn log_read(tenant: u32) -> LogRead {
        LogRead {
            tenant: TenantId(tenant),
            filters: [].into(),
            spill_of: None,
            after: Position::start(),
            max_entries: 1,
            max_bytes: 1,
            now: Wall(0),
        }
    }

    /// Queues 100 scans of tenant 1, then 20 page reads of `tenant`. Returns the scans that precede the last page.
    fn scans_before_the_pages_of(tenant: u32) -> usize {
        let queue = ReadQueue::default();
        let scope = BacklogScope::All;
        let scans = (0..100).map(|_| Read::Bound {
            read: log_read(1),
            scope,
            measurement: Measurement::Count,
            exempt: Box::default(),
        });
        for (idx, read) in
            (0..).zip(scans.chain((0..20).map(|_| Read::Log { read: log_read(tenant), scope, stored: true })))
        {
            let op = OpId { idx, generation: 0 };
            assert!(queue.push(ReadRequest { shard: ShardIx(0), op, read }));
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.take()).map(|request| request.op.idx).collect();
        let (scans, pages): (Vec<u32>, Vec<u32>) = order.iter().partition(|idx| **idx < 100);
        assert!(scans.into_iter().chain(pages).eq(0..120), "each kind keeps its order");
        order.iter().take_while(|idx| **idx != 119).filter(|idx| **idx < 100).count()
    }

    #[test]
    fn backlog_scans_do_not_hold_up_another_tenant() {
        assert_eq!(scans_before_the_pages_of(2), 1);
    }

    #[test]
    fn backlog_scans_do_not_hold_up_the_same_tenants_deliveries() {
        assert_eq!(scans_before_the_pages_of(1), 1);
    }
}
