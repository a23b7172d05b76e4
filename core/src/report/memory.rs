//! Estimates each tenant's memory on a shard. Counting as messages move would slow every delivery, so the driver walks
//! the shard in bounded steps instead. The walk changes nothing, and is therefore not recorded.

use crate::conn::Conn;
use crate::context::Context;
use crate::ids::TenantId;
use crate::message::Message;
use crate::session::feed::{Feed, Queued};
use crate::session::table::Held;
use crate::session::window::Inflight;
use crate::session::{Outline, Session};
use crate::tenant::memory::{Footprint, subscription_bytes, unreleased_id_bytes};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;

/// The driver's memory for a connection: its task, socket and transport.
const TRANSPORT_BYTES: usize = 1024;
/// A session's entries in its tenant's tables and in the store's.
const SESSION_INDEX_BYTES: usize = 256;
/// The estimate for one topic alias.
const ALIAS_BYTES: usize = 64;
/// Of a long queue, this many messages are examined.
const QUEUE_SAMPLES: usize = 8;

/// One pass over a shard's tenants, connections, sessions and groups.
#[derive(Debug, Default)]
pub struct MemorySweep {
    /// The index to visit next, in each of those tables.
    next: u32,
    footprints: BTreeMap<TenantId, Footprint>,
    /// The addresses of the shared output blocks that are already counted.
    blocks: BTreeSet<usize>,
}

impl MemorySweep {
    /// The number of table rows visited so far, as a measure of the pass's cost.
    #[must_use]
    pub const fn rows(&self) -> u32 {
        self.next
    }

    /// The result, for the tenants that hold anything.
    #[must_use]
    pub fn finish(self) -> BTreeMap<TenantId, Footprint> {
        self.footprints
    }

    /// Visits the next `rows` rows. `groups` lists the groups from an index on. Returns true when the pass is complete.
    pub(crate) fn step<'a, G>(&mut self, cx: &Context, groups: impl Fn(u32) -> G, rows: u32) -> bool
    where
        G: Iterator<Item = (u32, TenantId, &'a str, &'a Feed, usize)>,
    {
        let (from, to) = (self.next, self.next.saturating_add(rows));
        self.next = to;
        for id in cx.tenants.ids_from(from).take_while(|id| id.0 < to) {
            let Some(tenant) = cx.tenants.get(id.0 as usize) else { continue };
            if tenant.usage.retained_messages + tenant.presence_usage.0 > 0 {
                self.of(id).retained += tenant.retained.heap_bytes() as u64 + tenant.retained_resident;
            }
        }
        for conn in cx.clients.conns.iter().take(to as usize).skip(from as usize).flatten() {
            self.add_conn(cx, conn);
        }
        for (_, held) in cx.clients.sessions.between(from, to) {
            match held {
                Held::Unpacked(session) => self.add_session(session),
                Held::Packed(tenant, packed) => self.add_packed(tenant, &packed.outline(), packed.bytes()),
            }
        }
        let mut groups = groups(from).peekable();
        while let Some((_, tenant, filter, feed, parked)) = groups.next_if(|(index, ..)| *index < to) {
            self.of(tenant).subscriptions += u64::from(subscription_bytes(filter));
            self.of(tenant).output +=
                queue_bytes(feed.pending(), |queued| Some(&queued.message)) + parked as u64;
        }
        if cx.clients.conns.len() > to as usize || cx.clients.sessions.end() > to || groups.peek().is_some() {
            return false;
        }
        // Only tenants are left, so skip the IDs of the deleted ones.
        let Some(next) = cx.tenants.ids_from(to).next() else { return true };
        self.next = next.0;
        false
    }

    fn of(&mut self, tenant: TenantId) -> &mut Footprint {
        self.footprints.entry(tenant).or_default()
    }

    fn add_conn(&mut self, cx: &Context, conn: &Conn) {
        let new_blocks = conn.out().shared_blocks().filter(|block| self.blocks.insert(block.as_ptr().addr()));
        let output = conn.out().capacity() + new_blocks.map(<[u8]>::len).sum::<usize>();
        let footprint = self.of(conn.tenant());
        footprint.clients += (size_of::<Conn>()
            + conn.boxed_bytes()
            + TRANSPORT_BYTES
            + conn.aliases_in().heap_bytes(ALIAS_BYTES)) as u64;
        footprint.clients += cx.decisions.bytes_of(conn.id()) as u64;
        footprint.input += conn.unprocessed().len() as u64;
        footprint.output += output as u64;
    }

    fn add_packed(&mut self, tenant: TenantId, session: &Outline<'_>, bytes: usize) {
        let footprint = self.of(tenant);
        footprint.clients += (bytes + SESSION_INDEX_BYTES + 3 * session.client_id.len()) as u64;
        footprint.subscriptions +=
            session.filters().map(|(filter, _)| u64::from(subscription_bytes(filter))).sum::<u64>();
    }

    fn add_session(&mut self, session: &Session) {
        let will = session.will().map_or(0, |will| will.topic.len() + will.props.len() + will.payload.len());
        let footprint = self.of(session.tenant());
        footprint.clients +=
            (size_of::<Session>() + SESSION_INDEX_BYTES + 3 * session.client_id().len() + will) as u64;
        footprint.clients += session.boxed_bytes() as u64;
        if session.is_persistent() {
            footprint.clients +=
                (session.inbound().len() * unreleased_id_bytes(session.client_id().len())) as u64;
        }
        footprint.subscriptions += session.subscription_bytes();
        footprint.output += queue_bytes(session.feed().pending(), |queued: &Queued| Some(&queued.message))
            + queue_bytes(session.window().inflight(), |entry: &Inflight| entry.message.as_ref());
        if let Some(deferred) = session.feed().deferred() {
            footprint.output += queue_bytes(deferred, |queued: &Queued| Some(&queued.message));
        }
    }
}

/// The memory of a queue. Each of a message's holders is charged an equal part of it.
fn queue_bytes<T>(queue: &VecDeque<T>, message_of: impl Fn(&T) -> Option<&Arc<Message>>) -> u64 {
    let stride = queue.len().div_ceil(QUEUE_SAMPLES).max(1);
    let sampled = queue.iter().step_by(stride).filter_map(message_of);
    let bytes: usize = sampled
        .map(|message| (message.stored_size() + size_of::<Message>()) / Arc::strong_count(message))
        .sum();
    (bytes * stride + queue.capacity() * size_of::<T>()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::*;

    fn measure(cx: &Context, rows: u32) -> (Footprint, u32) {
        let (mut sweep, mut steps) = (MemorySweep::default(), 1);
        while !sweep.step(cx, |_| core::iter::empty(), rows) {
            steps += 1;
        }
        (sweep.finish()[&TENANT], steps)
    }

    #[test]
    fn a_sweep_in_small_steps_finds_the_same_as_one_large_step() {
        let mut cx = context(1);
        for client in 0..10 {
            connect(&mut cx, &alloc::format!("client{client}"));
        }
        let (whole, _) = measure(&cx, 100);
        assert!(whole.clients > 10 * TRANSPORT_BYTES as u64);
        assert_eq!(measure(&cx, 3), (whole, 4));
    }

    #[test]
    fn a_deleted_tenant_does_not_hide_the_retained_messages_of_later_ones() {
        let mut cx = context(1);
        let mut later = crate::tenant_state::TenantState::new("later", 1, 1);
        later.usage.retained_messages = 1;
        later.retained_resident = 7;
        cx.tenants.push(later);
        cx.tenants.remove(TENANT);
        let mut sweep = MemorySweep::default();
        assert!(sweep.step(&cx, |_| core::iter::empty(), 100));
        assert!(sweep.finish()[&TenantId(1)].retained >= 7);
    }

    #[test]
    fn deleted_tenants_take_no_steps() {
        let mut cx = context(1);
        for id in 1..=1000 {
            cx.tenants.push(crate::tenant_state::TenantState::new("later", 1, 1));
            cx.tenants.remove(TenantId(id - 1));
        }
        let mut sweep = MemorySweep::default();
        assert_eq!([(); 2].map(|()| sweep.step(&cx, |_| core::iter::empty(), 10)), [false, true]);
    }

    #[test]
    fn a_payload_that_many_connections_share_counts_once() {
        let (mut cx, payload) = (context(1), bytes::Bytes::from(alloc::vec![0; 1 << 20]));
        for client in 0..10 {
            connect(&mut cx, &alloc::format!("client{client}"));
        }
        cx.clients.conns.iter_mut().flatten().for_each(|conn| conn.out_mut().put_shared(payload.clone()));
        assert_eq!(measure(&cx, 100).0.output, 1 << 20);
    }
}
