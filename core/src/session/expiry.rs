//! Removes expired messages from the front of offline sessions' backlogs, so that they are counted as dropped and
//! the log can be trimmed while the clients stay offline.

use crate::ids::{SessionId, TenantId};
use crate::message::Message;
use crate::session::Session;
use crate::shard::ops::Op;
use crate::shard::slab::Slab;
use crate::shard::{EMBEDDED, Shard};
use crate::store::port::{LogPage, Read, ReadResult};
use crate::store::position::Seq;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::time::Wall;
use alloc::collections::{BTreeMap, BTreeSet};

/// Log reads per timer tick on a single node, where they are indexed, and in a cluster, where they scan.
const READS_PER_TICK: u32 = 1024;
const CLUSTER_READS_PER_TICK: u32 = 64;

/// Schedules passes over the offline sessions of tenants whose logged messages expire. One read runs at a time.
#[derive(Debug, Default)]
pub(crate) struct ExpirySweep {
    /// The earliest and latest expiry that no pass has covered yet.
    pending: BTreeMap<TenantId, (Wall, Wall)>,
    /// The tenants of the current pass, and the session slot at which it continues.
    tenants: BTreeSet<TenantId>,
    slot: u32,
    reads_left: u32,
    reading: bool,
}

crate::field::fields! { ExpirySweep { pending, tenants, slot, reads_left, reading } }

impl ExpirySweep {
    /// Notes the expiry of a message in the log.
    #[inline]
    pub fn note(&mut self, message: &Message) {
        if let Some(at) = message.expires {
            self.schedule(message.tenant, at);
        }
    }

    /// Requests a pass over a tenant's sessions after `at`.
    pub fn schedule(&mut self, tenant: TenantId, at: Wall) {
        let (earliest, latest) = self.pending.entry(tenant).or_insert((at, at));
        (*earliest, *latest) = (at.min(*earliest), at.max(*latest));
    }

    /// Grants `reads` more reads, and starts a pass if none is running.
    fn tick(&mut self, now: Wall, reads: u32) {
        self.reads_left = reads;
        if self.tenants.is_empty() {
            self.tenants.extend(self.pending.iter().filter(|(_, at)| at.0 <= now).map(|(tenant, _)| *tenant));
            self.pending.retain(|_, (_, latest)| *latest > now);
            self.slot = 0;
        }
    }

    /// The session to read next, if a read may start.
    fn next(&mut self, sessions: &Slab<Session>, head: Seq) -> Option<SessionId> {
        if self.reading || self.reads_left == 0 || self.tenants.is_empty() {
            return None;
        }
        let found = sessions.iter_from(self.slot).find(|(_, _, session)| {
            session.conn.is_none()
                && session.feed.behind
                && session.feed.read_pos.get(EMBEDDED) < head
                && !session.subscriptions.is_empty()
                && self.tenants.contains(&session.mount.tenant())
        });
        let Some((idx, generation, _)) = found else {
            self.tenants.clear();
            return None;
        };
        (self.slot, self.reading) = (idx, true);
        self.reads_left -= 1;
        Some(SessionId { idx, generation })
    }

    /// Ends a read. With `again`, the same session is next.
    fn finish(&mut self, again: bool) {
        self.reading = false;
        self.slot += u32::from(!again);
    }
}

impl Shard {
    pub(crate) fn sweep_expired(&mut self) {
        let reads = if self.cluster.is_some() { CLUSTER_READS_PER_TICK } else { READS_PER_TICK };
        self.expiry.tick(self.plane.now.wall, reads);
        self.read_backlog_front(false);
        self.expire_group_backlogs();
    }

    /// Reads a session's oldest message, or a `whole_page` once that has turned out to be expired.
    fn read_backlog_front(&mut self, whole_page: bool) {
        if self.draining {
            return;
        }
        let Some(id) = self.expiry.next(&self.plane.sessions, self.plane.head.get(EMBEDDED)) else { return };
        let epoch = self.plane.session(id).map_or(0, |session| session.epoch);
        let Some(mut read) = self.log_read(id) else { return };
        if !whole_page {
            read.max_entries = 1;
        }
        self.read(Op::Expire { session: id, epoch }, Read::Log(read.with_expired()));
    }

    pub(crate) fn backlog_front_read(&mut self, id: SessionId, epoch: u64, result: ReadResult) {
        let now = self.plane.now.wall;
        let offline = self.plane.session(id).filter(|s| s.epoch == epoch && s.conn.is_none());
        let again = match (offline, result) {
            (Some(_), ReadResult::Page(page)) => self.skip_expired(id, &page),
            (Some(session), _) => {
                self.expiry.schedule(session.mount.tenant(), now);
                false
            }
            (None, _) => false,
        };
        self.expiry.finish(again);
        self.read_backlog_front(again);
    }

    /// Advances the session past the expired messages at the start of `page`. Returns true if more may follow.
    fn skip_expired(&mut self, id: SessionId, page: &LogPage) -> bool {
        let (now, clustered) = (self.plane.now.wall, self.cluster.is_some());
        let Some(after) = self.plane.session(id).map(|s| s.feed.read_pos.get(EMBEDDED)) else { return false };
        // Trimmed and damaged messages are counted when the client returns.
        if !page.lost.is_empty() || !clustered && page.first.0 > after.0 + 1 {
            return false;
        }
        let expired = page.entries.iter().take_while(|entry| entry.message.is_expired(now)).count();
        for entry in &page.entries[..expired] {
            let pos = (EMBEDDED, entry.seq);
            if !self.plane.session(id).is_some_and(|s| s.out.inflight.iter().any(|e| e.is_copy_of(pos))) {
                let lost = Lost::message(&entry.message, entry.message.qos);
                self.plane.dropped_of(id, Role::Receiver, Drop::Expired, &lost);
            }
        }
        let front = page.entries.get(expired);
        if let Some(entry) = front {
            self.expiry.note(&entry.message);
        }
        let upto = front.map_or(page.upto, |entry| Seq(entry.seq.0 - 1));
        let Some(session) = self.plane.session(id) else { return false };
        session.feed.read_pos.raise(EMBEDDED, upto);
        // A single node trims its log by this position, so the stored cursor has to follow.
        if expired > 0 || upto > after && !clustered {
            session.stored.swept = true;
            self.store_swept(id);
        }
        expired > 0 && front.is_none()
    }

    /// Stores a cursor that the sweep has advanced, unless the session's record is being written.
    pub(crate) fn store_swept(&mut self, id: SessionId) {
        let idle =
            self.plane.session(id).filter(|s| s.conn.is_none() && !s.busy && s.stored.revision.is_some());
        if idle.is_some_and(|session| core::mem::take(&mut session.stored.swept)) {
            self.store_leaving(id);
        }
    }
}
