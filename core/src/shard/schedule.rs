//! Decides which work a shard continues in a step. The kinds of work take turns, so that none starves another.

use crate::ids::{ConnId, TenantId};
use crate::pending::turns::TenantTurns;
use alloc::collections::BTreeMap;

/// Interrupted connections let the fan-out queue drain before they add to it, but for at most this many steps.
const MAX_STEPS_SKIPPED: u32 = 64;
/// A message that causes less work on a shard is not reported as expensive.
const EXPENSIVE_WORK: usize = 4;

/// A kind of work that continues across steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Fanout,
    Scans,
    /// Packets that were received but not handled before their step ended.
    Input,
    /// Session expiries and wills that are due.
    Deadlines,
}

crate::field::variants! { Kind { 0 Fanout, 1 Scans, 2 Input, 3 Deadlines } }

impl Kind {
    const fn next(self) -> Kind {
        match self {
            Kind::Fanout => Kind::Scans,
            Kind::Scans => Kind::Input,
            Kind::Input => Kind::Deadlines,
            Kind::Deadlines => Kind::Fanout,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    /// The kind that runs while it has work and the step has budget.
    current: Kind,
    /// Connections whose input was interrupted. Some may have closed.
    connections: TenantTurns<ConnId>,
    /// Steps since one of `connections` last had its turn.
    steps_skipped: u32,
    /// More deadlines were due than a step could handle.
    has_due_deadlines: bool,
}

crate::field::fields! { Schedule { current, connections, steps_skipped, has_due_deadlines } }

impl Schedule {
    /// The work to do next, given whether there are fan-outs and scans; `None` if there is none.
    pub(super) fn choose(&mut self, has_fanouts: bool, has_scans: bool) -> Option<Kind> {
        if !(has_fanouts || has_scans || self.has_work()) {
            self.current = Kind::default();
            return None;
        }
        loop {
            let is_ready = match self.current {
                Kind::Fanout => has_fanouts,
                Kind::Scans => has_scans,
                Kind::Input => {
                    !self.connections.is_empty() && (!has_fanouts || self.steps_skipped >= MAX_STEPS_SKIPPED)
                }
                Kind::Deadlines => self.has_due_deadlines,
            };
            if is_ready {
                return Some(self.current);
            }
            self.current = self.current.next();
        }
    }

    /// Records that a step has used up its budget. The next one starts with another kind.
    pub(super) fn end_step(&mut self) {
        self.current = self.current.next();
        self.steps_skipped += u32::from(!self.connections.is_empty());
    }

    /// Whether connections or deadlines are waiting.
    pub(super) const fn has_work(&self) -> bool {
        !self.connections.is_empty() || self.has_due_deadlines
    }

    pub(super) fn add_connection(&mut self, tenant: TenantId, conn: ConnId) {
        self.connections.push(tenant, conn);
    }

    pub(super) fn next_connection(&mut self) -> Option<ConnId> {
        self.steps_skipped = 0;
        self.connections.pop()
    }

    pub(super) const fn has_due_deadlines(&self) -> bool {
        self.has_due_deadlines
    }

    pub(super) const fn set_due_deadlines(&mut self, remain: bool) {
        self.has_due_deadlines = remain;
    }
}

/// An estimate of the fan-outs that wait in a shard, for the driver's backpressure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FanoutBacklog {
    /// The messages in the queue.
    pub messages: usize,
    /// Their deliveries, if they have as many subscribers as recent messages had.
    pub deliveries: usize,
}

/// The figures behind [`FanoutBacklog`]. They do not affect the shard's output, so snapshots omit them.
#[derive(Debug, Default)]
pub(crate) struct FanoutLoad {
    /// Messages in the queued batches of commits.
    committed: usize,
    /// The largest work of a recent message from the queue. It decays with each further message.
    recent_work: u32,
    /// The work of each tenant's most expensive message since the driver last asked.
    expensive: BTreeMap<TenantId, usize>,
}

impl FanoutLoad {
    /// Notes the subscriptions and index nodes that one message of a tenant has visited.
    #[inline]
    pub(super) fn note_cost(&mut self, tenant: TenantId, work: usize) {
        if work >= EXPENSIVE_WORK {
            let highest = self.expensive.entry(tenant).or_default();
            *highest = work.max(*highest);
        }
    }

    pub(crate) fn pop_expensive(&mut self) -> Option<(TenantId, usize)> {
        self.expensive.pop_first()
    }

    pub(super) const fn announced(&mut self, messages: usize) {
        self.committed += messages;
    }

    pub(super) const fn batch_delivered(&mut self, messages: usize) {
        self.committed = self.committed.saturating_sub(messages);
    }

    pub(super) fn observe(&mut self, work: u32) {
        self.recent_work = work.max(self.recent_work - self.recent_work.div_ceil(8));
    }

    /// The backlog of a queue with this many entries.
    pub(super) const fn backlog(&self, entries: usize) -> FanoutBacklog {
        let messages = entries + self.committed;
        FanoutBacklog { messages, deliveries: messages.saturating_mul(self.recent_work as usize + 1) }
    }
}
