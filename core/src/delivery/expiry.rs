//! Removes expired messages from the front of offline sessions' backlogs, so that they are counted as dropped and
//! the log can be trimmed while the clients stay offline.
//!
//! A *pass* visits each offline session of the tenants in which a message has expired. It reads the session's
//! oldest message, and goes on page by page for as long as it finds expired ones. Each timer tick allows a
//! limited number of reads, so a pass can span several ticks.

use crate::clients::Followup;
use crate::context::Context;
use crate::delivery::pages;
use crate::ids::{SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::origin;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::persistence::Persistence;
use crate::session::Session;
use crate::session::table::Held;
use crate::store::position::{EMBEDDED, Position, Seq};
use crate::store::read::{LogEntry, LogPage, ReadResult};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::time::Wall;
use crate::topic;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// Log reads per timer tick on a single node, where they are indexed, and in a cluster, where they scan.
const READS_PER_TICK: u32 = 1024;
const CLUSTER_READS_PER_TICK: u32 = 64;
/// The session slots that one step searches.
const SLOTS_PER_STEP: u32 = 4096;

/// Schedules passes over the offline sessions of tenants whose logged messages expire. One read runs at a time.
#[derive(Debug, Default)]
pub(crate) struct ExpirySweep {
    /// For each tenant, the earliest and latest message expiry times that no pass has covered yet.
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
        *earliest = at.min(*earliest);
        *latest = at.max(*latest);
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
    fn next(&mut self, cx: &mut Context) -> Option<SessionId> {
        if self.reading || self.reads_left == 0 || self.tenants.is_empty() {
            return None;
        }
        let end = self.slot + SLOTS_PER_STEP;
        let is_next =
            |held: Held<'_>| self.tenants.contains(&held.tenant()) && has_backlog(held, &cx.clients.head);
        let found =
            cx.clients.sessions.between(self.slot, end).find(|(_, held)| is_next(*held)).map(|(id, _)| id);
        let Some(id) = found else {
            if end < cx.clients.sessions.end() {
                self.slot = end;
                cx.arm_once(Timer::Expiry, 1);
            } else {
                self.tenants.clear();
            }
            return None;
        };
        self.slot = id.idx;
        self.reading = true;
        self.reads_left -= 1;
        Some(id)
    }

    /// Ends a read. With `again`, the same session is next.
    fn finish(&mut self, again: bool) {
        self.reading = false;
        self.slot += u32::from(!again);
    }

    /// Handles a timer tick: renews the read allowance, and starts or continues a pass.
    pub(crate) fn sweep_expired(&mut self, cx: &mut Context) {
        let reads = if cx.is_clustered() { CLUSTER_READS_PER_TICK } else { READS_PER_TICK };
        self.tick(cx.clients.now.wall, reads);
        self.read_backlog_front(cx, false);
    }

    /// Reads a session's oldest message, or a `whole_page` once that has turned out to be expired.
    pub(crate) fn read_backlog_front(&mut self, cx: &mut Context, whole_page: bool) {
        if cx.draining {
            return;
        }
        let Some(id) = self.next(cx) else { return };
        let epoch = cx.clients.session(id).map_or(0, |session| session.epoch());
        let Some(read) = pages::log_read(&mut cx.clients, id).debug_expect("the session exists") else {
            return;
        };

        cx.read(Op::Expire { session: id, epoch }, if whole_page { read.page() } else { read.first() });
    }

    /// Handles the result of a read and starts the next. The result is ignored if the client has connected
    /// since, which changes the session's `epoch`.
    pub(crate) fn backlog_front_read(
        &mut self,
        cx: &mut Context,
        persistence: &mut Persistence,
        id: SessionId,
        epoch: u64,
        result: ReadResult,
    ) {
        let now = cx.clients.now.wall;
        let page = result.into_page();
        // A loss after the new position would be counted twice. A read of one message reports only the loss before it.
        let needs_single_read =
            !cx.is_clustered() && page.as_ref().is_some_and(|page| may_have_loss_after_front(page, now));
        let offline = cx.clients.session(id).filter(|s| s.epoch() == epoch && s.conn().is_none());
        let again = match (offline, page) {
            (Some(_), Some(page)) => needs_single_read || self.skip_expired(cx, persistence, id, &page),
            (Some(session), _) => {
                self.schedule(session.tenant(), now);
                false
            }
            (None, _) => false,
        };
        self.finish(again);
        self.read_backlog_front(cx, again && !needs_single_read);
    }

    /// Advances the session past the expired messages at the start of `page`. Returns true if more may follow.
    fn skip_expired(
        &mut self,
        cx: &mut Context,
        persistence: &mut Persistence,
        id: SessionId,
        page: &LogPage,
    ) -> bool {
        let now = cx.clients.now.wall;
        let clustered = cx.is_clustered();
        // The session's read position before the skip. `EMBEDDED` is the only partition of a single node's log.
        let Some(after) = cx.clients.live_session(id).map(|s| s.feed().read_pos().get(EMBEDDED)) else {
            return false;
        };
        // Do not skip over damaged messages, or a gap that the store remembers. They are counted when the client returns.
        let has_gap = if clustered { page.trimmed > 0 } else { page.may_have_lost_after(after) };
        if has_gap || !page.lost.is_empty() || cx.clients.session(id).is_some_and(|s| s.feed().is_reading()) {
            return false;
        }
        let expired = page.entries.iter().take_while(|entry| entry.message.is_expired(now)).count();
        for entry in &page.entries[..expired] {
            // A message that was never queued for the client, or is in flight, does not count as dropped.
            let pos = entry.seq.located();
            if !cx.clients.session(id).is_some_and(|s| {
                s.receives_only_live(entry.message.stored_props())
                    || is_excluded_as_own(s, entry)
                    || s.window().inflight().iter().any(|e| e.is_copy_of(pos))
            }) {
                let lost = Lost::message(&entry.message, entry.message.qos);
                cx.clients.dropped_of(id, Role::Receiver, Drop::Expired, &lost);
                if origin::is_command(entry.message.stored_props()) {
                    let command = Arc::clone(&entry.message);
                    cx.clients.followups.push(Followup::CommandDropped {
                        session: id,
                        command,
                        reason: Drop::Expired,
                    });
                }
            }
        }
        // The first unexpired message becomes the front of the backlog. Its expiry time schedules a later pass.
        let front = page.entries.get(expired);
        if let Some(entry) = front {
            self.note(&entry.message);
        }
        // The new read position is the end of the page, moved back in each partition to just before the first message that stays.
        let mut upto = page.upto.clone();
        for entry in &page.entries[expired..] {
            upto.lower(entry.seq.partition(), Seq(entry.seq.0 - 1));
        }
        if upto.get(EMBEDDED) > after {
            cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &Lost::unseen(page.trimmed, None));
        }
        let Some(session) = cx.clients.live_session(id) else { return false };
        session.feed_mut().skip_to(&upto);
        // Store the new position if messages expired. A single node stores any advance, because it trims its log by this position.
        if expired > 0 || upto.get(EMBEDDED) > after && !clustered {
            session.stored_mut().mark_changed_offline();
            persistence.store_if_changed_offline(cx, id);
        }
        (expired > 0 || page.trimmed > 0) && front.is_none()
    }
}

/// Whether a single node's page may count trimmed messages that follow its first unexpired one.
fn may_have_loss_after_front(page: &LogPage, now: Wall) -> bool {
    let end = page.upto.get(EMBEDDED);
    page.trimmed > 0 && page.entries.iter().any(|entry| entry.seq < end && !entry.message.is_expired(now))
}

/// Whether a session is offline and may have messages in the log.
fn has_backlog(held: Held<'_>, head: &Position) -> bool {
    match held {
        Held::Unpacked(session) => {
            session.conn().is_none()
                && session.feed().is_behind()
                && !session.feed().read_pos().covers_all(head)
                && !session.subscriptions().is_empty()
                && !crate::identity::is_delay_queue(session.client_id())
        }
        Held::Packed(_, packed) => {
            let session = packed.outline();
            !session.read_pos.covers_all(head) && session.has_subscriptions()
        }
    }
}

/// Whether No Local keeps an entry out of the session's backlog. The store ignores that option.
fn is_excluded_as_own(session: &Session, entry: &LogEntry) -> bool {
    if entry.message.publisher != session.uid() {
        return false;
    }
    let mut is_owed = false;
    topic::ordered::for_each_match(session.subscriptions(), entry.message.topic(), |subscription| {
        is_owed |= subscription.is_owed(entry, true);
    });
    !is_owed
}
