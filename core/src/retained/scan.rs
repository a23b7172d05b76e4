//! Sends the retained messages that match a new subscription. A scan requests them page by page from the tenant's home
//! shard, as fast as the session takes them. An UNSUBSCRIBE or a disconnect cancels it. Both the scans and the page
//! requests wait in queues in which tenants take turns, and a page is charged for every topic that it visits.

use crate::clients::{Clients, Followup};
use crate::context::Context;
use crate::delivery::permissions;
use crate::ids::{SessionId, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::peer::PeerMsg;
use crate::pending::retained_page::{Entries, Page, Receiver};
use crate::pending::turns::TenantTurns;
use crate::retained::cache::{RetainedCache, Waiter};
use crate::retained::early::SentMessages;
use crate::retained::payloads;
use crate::retained::updates::RacingUpdates;
use crate::session::feed::{Queued, Source};
use crate::session::replays::ReplayPart;
use crate::store::port::Committed;
use crate::store::position::{EMBEDDED, Partition, Position, Seq};
use crate::store::read::ReadResult;
use crate::tenant_state::{Retained, Tenants};
use crate::topic::{EarlyPages, RetainedCursor, ScanStep};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;
use smallvec::SmallVec;

/// Maximum number of messages in a page.
const PAGE_MESSAGES: u32 = 256;
/// A page ends once its messages have this many bytes.
const PAGE_BYTES: usize = 256 * 1024;
/// Maximum number of topics visited for one page, including those that the filter skips.
const PAGE_VISITS: u32 = 4096;
/// Topics visited in one step of the expiry sweep: about a millisecond.
const SWEEP_VISITS: u32 = 16_384;
/// Limit on the size of all [`SentMessages`] of a shard: about 8 MiB. Beyond it, scans wait until their filter is loaded.
const MAX_SENT_WORDS: usize = 1 << 18;

/// A subscription that has to receive its retained messages.
#[derive(Clone, Debug)]
pub(crate) struct ScanRequest {
    pub filter: Box<str>,
    pub qos: QoS,
    pub sub_id: u32,
    /// The number of the session's replay; 0 if its progress is not tracked.
    pub replay: u64,
    /// The scan continues after a reconnect, so it skips QoS 0 messages.
    pub resumed: bool,
}

/// A scan in progress.
#[derive(Debug)]
struct Scan {
    session: SessionId,
    request: ScanRequest,
    /// The messages that were sent from early pages.
    sent: SentMessages,
    /// The scan's position. `None` while a page request carries it.
    cursor: Option<Box<RetainedCursor>>,
    /// Messages retained after this position are skipped, because the subscription receives them live.
    fence: Position,
}

crate::field::fields! { Scan { session, request, sent, cursor, fence } }

/// A request for a page, handled on the tenant's home shard once its index has reached `fence`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PageRequest {
    pub from: ShardIx,
    pub tenant: TenantId,
    pub cursor: Box<RetainedCursor>,
    pub fence: (Partition, Seq),
    pub max: u32,
    pub token: u64,
}

crate::field::fields! { PageRequest { from, tenant, cursor, fence, max, token } }

/// A [`PeerMsg::RetainedGet`] that arrived before the index had reached its fence.
type EarlyGet = (ShardIx, TenantId, SessionId, (Partition, Seq), Vec<Box<str>>);

/// The work that waits for its tenant's turn.
#[derive(Debug, Default, PartialEq, Eq)]
struct Queues {
    /// The tokens of scans that can request their next page. Some may have been cancelled.
    scans: TenantTurns<u64>,
    requests: TenantTurns<PageRequest>,
}

crate::field::fields! { Queues { scans, requests } }

/// All scans of a shard, by the token of their page requests. A client that reads nothing can leave very many waiting, so no
/// operation iterates over all of them.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    scans: BTreeMap<u64, Scan>,
    /// The scans that have become ready for their next page since the last step.
    ready: BTreeSet<u64>,
    /// The scans by session and filter. A filter has at most one.
    of: BTreeMap<SessionId, BTreeMap<Box<str>, u64>>,
    /// The scans that wait until their session has room.
    parked: BTreeMap<SessionId, BTreeSet<u64>>,
    /// Page requests whose fence the index has not reached yet.
    early: Vec<PageRequest>,
    /// Page requests that have arrived, or have ceased to be early, since the last step.
    due: Vec<PageRequest>,
    early_gets: Vec<EarlyGet>,
    racing: RacingUpdates,
    cache: RetainedCache,
    /// Pages whose messages the store failed to read.
    unread: Vec<Page>,
    queues: Queues,
    /// The total size of the scans' `sent`.
    sent_words: usize,
    /// The end of the last announcement, apart from partition 0 of a partitioned store. All shards receive those in the same order.
    last_announced: Option<(Partition, Seq)>,
    /// The tenant and topic at which the expiry sweep continues.
    sweep: (u32, Option<Box<RetainedCursor>>),
}

crate::field::fields! {
    Scans { scans, ready, of, parked, early, due, early_gets, racing, cache, unread, queues, sent_words, last_announced, sweep }
}

impl Scans {
    pub fn has_ready(&self) -> bool {
        !(self.ready.is_empty()
            && self.due.is_empty()
            && self.queues.scans.is_empty()
            && self.queues.requests.is_empty())
    }

    /// The store announced commits, which may outdate pages in transit.
    pub fn announced(&mut self, batch: &Committed, is_clustered: bool) {
        self.racing.announced(batch);
        if batch.partition != EMBEDDED || !is_clustered {
            self.last_announced = Some((batch.partition, batch.upto));
        }
    }

    pub const fn cache(&mut self) -> &mut RetainedCache {
        &mut self.cache
    }

    pub fn payloads_read(&mut self, cx: &mut Context, page: Page, result: ReadResult) {
        self.unread.extend(payloads::read_done(cx, page, result));
    }

    /// Repeats the reads that failed.
    pub fn retry(&mut self, cx: &mut Context) {
        self.cache.retry(cx);
        self.unread.drain(..).for_each(|page| payloads::retry(cx, page));
    }

    /// Resumes one scan of a session that has room again. The next one resumes if room is left after that.
    pub fn wake(&mut self, session: SessionId) {
        let Some(parked) = self.parked.get_mut(&session) else { return };
        self.ready.extend(parked.pop_first());
        if parked.is_empty() {
            self.parked.remove(&session);
        }
    }

    /// Ends a scan.
    fn remove(&mut self, token: u64) {
        let Some(scan) = self.scans.remove(&token) else { return };
        self.sent_words -= scan.sent.words();
        self.ready.remove(&token);
        self.racing.end(token);
        if let Some(parked) = self.parked.get_mut(&scan.session) {
            parked.remove(&token);
            if parked.is_empty() {
                self.parked.remove(&scan.session);
            }
        }
    }

    /// Starts a scan, replacing any earlier one of the same filter.
    fn start(&mut self, token: u64, scan: Scan) {
        let filters = self.of.entry(scan.session).or_default();
        if let Some(earlier) = filters.insert(scan.request.filter.clone(), token) {
            self.remove(earlier);
        }
        self.scans.insert(token, scan);
        self.ready.insert(token);
    }

    /// Ends all scans of a session.
    pub fn cancel(&mut self, session: SessionId) {
        for token in self.of.remove(&session).into_iter().flat_map(BTreeMap::into_values) {
            self.remove(token);
        }
    }

    /// Ends the scan of one subscription.
    pub fn cancel_filter(&mut self, session: SessionId, filter: &str) {
        let Some(filters) = self.of.get_mut(&session) else { return };
        let Some(token) = filters.remove(filter) else { return };
        if filters.is_empty() {
            self.of.remove(&session);
        }
        self.remove(token);
    }

    /// The number of a session's scans.
    fn count(&self, session: SessionId) -> usize {
        self.of.get(&session).map_or(0, BTreeMap::len)
    }

    /// Marks the early page requests that `head` has reached as due.
    pub fn head_moved(&mut self, head: &Position) {
        self.due.extend(self.early.extract_if(.., |early| head.covers(early.fence.0, early.fence.1)));
    }

    /// The number of scans and page requests in progress.
    pub fn len(&self) -> usize {
        self.scans.len() + self.early.len() + self.due.len() + self.queues.requests.len() + self.unread.len()
    }

    /// Starts sending the retained messages of a subscription that has been acknowledged.
    pub(crate) fn begin(&mut self, cx: &mut Context, session: SessionId, request: ScanRequest) {
        // An UNSUBSCRIBE may have overtaken a SUBSCRIBE that was still being stored [MQTT-3.10.4-2].
        let fence = cx.clients.head.clone();
        let attached = cx.clients.is_attached(session);
        let Some(state) = cx.clients.session(session) else { return };
        if !state.subscriptions().contains_key(&request.filter) {
            state.replays_mut().end(request.replay);
            return;
        }
        if request.replay > 0 {
            // The replay has ended if a later SUBSCRIBE of the filter completed first.
            let Some(replay) = state.replays_mut().get_mut(request.replay) else { return };
            replay.fence = Some(fence.clone());
        }
        // A second SUBSCRIBE of a filter replaces the scan of the first.
        state
            .replays_mut()
            .end_of_filter(&request.filter, if request.replay == 0 { u64::MAX } else { request.replay });
        self.cancel_filter(session, &request.filter);
        if attached {
            let cursor = RetainedCursor::new(&request.filter);
            self.start_scan(cx, session, request, cursor, fence);
        }
    }

    /// Restarts the unfinished replays of a session that has reconnected, each after its last topic.
    pub(crate) fn resume_replays(&mut self, cx: &mut Context, id: SessionId) {
        self.cancel(id);
        let Some(session) = cx.clients.live_session(id) else { return };
        let mut due = Vec::new();
        for replay in session.replays().iter() {
            let (Some(fence), Some(s)) = (replay.fence.clone(), session.subscriptions().get(&replay.filter))
            else {
                continue;
            };
            let (filter, qos, sub_id) = (replay.filter.clone(), s.options().qos, s.id());
            let request = ScanRequest { filter, qos, sub_id, replay: replay.number, resumed: true };
            let cursor = RetainedCursor::new(&replay.filter);
            let cursor = if replay.after.is_empty() { cursor } else { cursor.behind(&replay.after) };
            due.push((request, cursor, fence));
        }
        for (request, cursor, fence) in due {
            self.start_scan(cx, id, request, cursor, fence);
        }
    }

    fn start_scan(
        &mut self,
        cx: &mut Context,
        session: SessionId,
        request: ScanRequest,
        cursor: RetainedCursor,
        fence: Position,
    ) {
        let cursor = Some(Box::new(cursor));
        let token = cx.new_token();
        self.start(token, Scan { session, request, sent: Default::default(), cursor, fence });
        self.count_scans(&mut cx.clients, session);
    }

    /// Updates the session's count of its scans. It requests a wake-up only if it has any.
    fn count_scans(&mut self, clients: &mut Clients, session: SessionId) {
        let n = self.count(session);
        if let Some(session) = clients.session(session) {
            session.set_scan_count(n as u32);
        }
    }

    /// Serves one page request, and requests a page for one scan.
    pub(crate) fn step(&mut self, cx: &mut Context, budget: &mut u32) {
        *budget = budget.saturating_sub(PAGE_MESSAGES);
        self.fill_queues(&mut cx.clients);
        if let Some(request) = self.queues.requests.pop() {
            self.retained_read(cx, request);
        }
        if let Some(token) = self.queues.scans.pop() {
            self.request_page(cx, token);
        }
    }

    /// Moves new work to the queues of its tenants, and removes the cancelled scans once they are the majority.
    fn fill_queues(&mut self, clients: &mut Clients) {
        self.due.drain(..).for_each(|request| self.queues.requests.push(request.tenant, request));
        while let Some(token) = self.ready.pop_first() {
            let Some(scan) = self.scans.get(&token).debug_expect("a ready scan exists") else { continue };
            let id = scan.session;
            match clients.session(id) {
                Some(session) => self.queues.scans.push(session.tenant(), token),
                None => self.cancel(id),
            }
        }
        if self.queues.scans.len() > 2 * self.scans.len() {
            self.queues.scans.retain(|token| self.scans.contains_key(token));
        }
    }

    /// Requests a scan's next page, or parks the scan until its session has room.
    fn request_page(&mut self, cx: &mut Context, token: u64) {
        let Some(session_id) = self.scans.get(&token).map(|scan| scan.session) else { return };
        let settings = &cx.clients.settings;
        let (queue, bytes, high) = (settings.queue_messages, settings.queue_bytes, settings.out_high_water);
        let room = cx.clients.session(session_id).map(|s| {
            let (queued, queued_bytes) = s.feed().load();
            let free = (queue / 2).max(1).saturating_sub(queued);
            (if queued_bytes >= bytes / 2 { 0 } else { free }, s.conn(), s.tenant())
        });
        let (room, conn, tenant) = match room {
            Some((room, Some(conn), tenant)) => (room, conn, tenant),
            Some((_, None, _)) | None => {
                self.cancel(session_id);
                return;
            }
        };
        // A QoS 0 backlog keeps the socket buffer full.
        let has_backlog =
            cx.clients.session(session_id).is_some_and(|s| s.feed().qos0_backlog().messages() > 0);
        let blocked = cx.clients.conn(conn).is_none_or(|c| c.out().len() >= high / 2 && !has_backlog);
        let Some(scan) = self.scans.get_mut(&token).debug_expect("a ready scan exists") else { return };
        if room == 0 || blocked {
            // `pump` wakes it when there is room.
            cx.clients.counters.scans_parked += 1;
            self.parked.entry(session_id).or_default().insert(token);
            return;
        }
        let Some(cursor) = scan.cursor.take().debug_expect("a ready scan has its cursor") else { return };
        let fence = self.page_fence(&cx.clients);
        self.racing.begin(token);
        let home = cx.home(tenant);
        let max = PAGE_MESSAGES.min(room as u32);
        if home == cx.me {
            self.retained_read(cx, PageRequest { from: home, tenant, cursor, fence, max, token });
        } else {
            cx.send(home, PeerMsg::RetainedRead { tenant, cursor, fence, max, token });
        }
    }

    /// The home shard must have seen every update that was announced to this shard.
    pub(super) fn page_fence(&self, clients: &Clients) -> (Partition, Seq) {
        self.last_announced.unwrap_or((EMBEDDED, clients.head.get(EMBEDDED)))
    }

    /// Accepts a page request on the tenant's home shard. A later step serves it.
    pub(crate) fn page_requested(&mut self, request: PageRequest) {
        self.due.push(request);
    }

    /// Serves a page request from any shard, on the tenant's home shard.
    pub(super) fn retained_read(&mut self, cx: &mut Context, request: PageRequest) {
        let PageRequest { from, tenant, mut cursor, fence, max, token } = request;
        if !cx.clients.head.covers(fence.0, fence.1) {
            self.early.push(PageRequest { from, tenant, cursor, fence, max, token });
            return;
        }
        let now = cx.clients.now.wall;
        let load = self.cache.require(cx, tenant, cursor.filter());
        let Some(state) = cx.tenants.state_mut(tenant) else { return };
        let (mut entries, start) = (Entries::default(), cursor.clone());
        let mut expired: Vec<Box<str>> = Vec::new();
        let mut visit = |name: &str, retained: &Retained| {
            if retained.expires <= now {
                expired.push(Box::from(name));
            } else if retained.partition != fence.0 || retained.seq <= fence.1 {
                entries.push(name, retained);
            }
            if entries.is_full(max, PAGE_BYTES) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if let Some(load) = load {
            // Expired messages stay in the index, where they hide the older values that later pages may bring.
            let visit = |name: &str| {
                state.retained.get(name).map_or(ControlFlow::Continue(()), |found| visit(name, found))
            };
            cx.meter.charge(PAGE_VISITS as usize);
            if !load.visit_current(&mut cursor, PAGE_VISITS, visit) {
                return load
                    .wait(Waiter::Peer(from, PeerMsg::RetainedRead { tenant, cursor, fence, max, token }));
            }
            return payloads::send(
                cx,
                tenant,
                entries,
                Receiver::Replay { shard: from, token, start, cursor, done: false },
            );
        }
        if cursor.early() != EarlyPages::Declined {
            cursor.set_early(EarlyPages::Accepted);
        }
        let mut budget = PAGE_VISITS;
        let step = state.retained.scan_with(&mut cursor, &mut budget, visit);
        cx.meter.charge((PAGE_VISITS - budget) as usize);
        for name in expired {
            // [MQTT-3.3.2-5] applies to the retained copy too.
            state.remove_retained(&name);
        }
        let done = step == ScanStep::Done;
        payloads::send(cx, tenant, entries, Receiver::Replay { shard: from, token, start, cursor, done });
    }

    /// Queues a page that has arrived for one of this shard's scans.
    pub(crate) fn retained_page(
        &mut self,
        clients: &mut Clients,
        token: u64,
        mut cursor: Box<RetainedCursor>,
        mut entries: Vec<(Seq, Arc<Message>)>,
        done: bool,
    ) {
        let Some(scan) = self.scans.get_mut(&token) else { return };
        let (session, request) = (scan.session, scan.request.clone());
        entries.retain(|(seq, _)| scan.fence.covers(seq.partition(), *seq));
        let is_early = matches!(cursor.early(), EarlyPages::Reading { .. });
        if !is_early {
            entries.retain(|(seq, _)| !scan.sent.contains(*seq));
        } else if self.sent_words >= MAX_SENT_WORDS || (request.replay > 0 && request.qos == QoS::ExactlyOnce)
        {
            // A replay that resumes repeats its early pages, which QoS 2 does not allow.
            cursor.set_early(EarlyPages::Declined);
            entries.clear();
        } else {
            let before = scan.sent.words();
            entries.retain(|(seq, _)| scan.sent.insert(*seq));
            self.sent_words += scan.sent.words() - before;
        }
        scan.cursor = Some(cursor);
        self.racing.remove_stale(&mut entries);
        self.racing.end(token);
        for (seq, message) in entries {
            queue_retained(clients, session, &request, seq, message, is_early);
        }
        if done {
            self.cancel_filter(session, &request.filter);
            replay_scanned(clients, session, request.replay);
        } else {
            self.ready.insert(token);
        }
        self.count_scans(clients, session);
        clients.pump(session);
    }

    /// Retries the early requests for single messages, because the index has advanced.
    pub(crate) fn answer_early_gets(&mut self, cx: &mut Context) {
        for (from, tenant, session, fence, names) in core::mem::take(&mut self.early_gets) {
            self.retained_get(cx, from, tenant, session, fence, names);
        }
    }

    /// Serves a request for single retained messages from any shard, on the tenant's home shard.
    pub(crate) fn retained_get(
        &mut self,
        cx: &mut Context,
        from: ShardIx,
        tenant: TenantId,
        session: SessionId,
        fence: (Partition, Seq),
        names: Vec<Box<str>>,
    ) {
        if cx.restoring || !cx.clients.head.covers(fence.0, fence.1) {
            self.early_gets.push((from, tenant, session, fence, names));
            return;
        }
        for name in &names {
            if let Some(waiters) = self.cache.waiters(cx, tenant, name) {
                return waiters
                    .push(Waiter::Peer(from, PeerMsg::RetainedGet { tenant, session, fence, names }));
            }
        }
        let Some(state) = cx.tenants.state_mut(tenant) else { return };
        let mut entries = Entries::default();
        for name in &names {
            state.retained.get(name).into_iter().for_each(|retained| entries.push(name, retained));
        }
        payloads::send(cx, tenant, entries, Receiver::Session { shard: from, session });
    }

    /// Removes expired retained messages, which use quota and may never be found by a scan. Each call continues through the
    /// tenants for a bounded number of topics. Topics that begin with `$` are left to the scans.
    pub(crate) fn sweep_expired(&mut self, clients: &Clients, tenants: &mut Tenants) {
        let now = clients.now.wall;
        let mut budget = SWEEP_VISITS;
        for _ in 0..tenants.count() {
            let (wanted, cursor) = core::mem::take(&mut self.sweep);
            let Some(TenantId(number)) = tenants.ids_from(wanted).chain(tenants.ids_from(0)).next() else {
                return;
            };
            let cursor = if number == wanted { cursor } else { None };
            let Some(tenant) = tenants.get_mut(number as usize).filter(|tenant| !tenant.retained.is_empty())
            else {
                self.sweep = (number + 1, None);
                continue;
            };
            let mut cursor = cursor.unwrap_or_else(|| Box::new(RetainedCursor::new("#")));
            let mut expired: Vec<Box<str>> = Vec::new();
            let step = tenant.retained.scan_with(&mut cursor, &mut budget, |name, retained| {
                if retained.expires <= now {
                    expired.push(Box::from(name));
                }
                ControlFlow::Continue(())
            });
            for name in expired {
                tenant.remove_retained(&name);
            }
            if step == ScanStep::More {
                self.sweep = (number, Some(cursor));
                return;
            }
            self.sweep = (number + 1, None);
        }
    }
}

/// Records that all messages of a replay have been queued.
fn replay_scanned(clients: &mut Clients, id: SessionId, number: u64) {
    let Some(session) = clients.live_session(id) else { return };
    if session.replays_mut().scan_finished(number) && session.mark_cursor_moved() {
        clients.followups.push(Followup::Moved(id));
    }
}

fn queue_retained(
    clients: &mut Clients,
    session: SessionId,
    request: &ScanRequest,
    seq: Seq,
    message: Arc<Message>,
    is_early: bool,
) {
    // An erased message only awaits its deletion, so the subscriber does not lose it.
    let principal = clients.session(session).and_then(|session| session.permissions());
    if principal.is_some_and(|principal| principal.is_erased(message.topic(), message.stored_props())) {
        return;
    }
    let qos = message.qos.min(request.qos);
    if !permissions::may_receive(clients, session, &message, qos) {
        return;
    }
    if request.resumed && qos == QoS::AtMostOnce {
        return;
    }
    // [MQTT-3.8.3-3] No Local applies to retained messages too.
    let state = clients.session(session).filter(|s| s.uid() == message.publisher);
    let filter = state.and_then(|s| s.subscriptions().get(&request.filter));
    if filter.is_some_and(|s| s.options().no_local) {
        return;
    }
    if let Some(replay) = clients.session(session).and_then(|s| s.replays_mut().get_mut(request.replay)) {
        replay.queued += 1;
    }
    let mut sub_ids = SmallVec::new();
    if request.sub_id != 0 {
        sub_ids.push(request.sub_id);
    }
    // [MQTT-3.3.1-8] A message sent because of a new subscription has RETAIN 1.
    clients.enqueue(
        session,
        Queued {
            message,
            pos: (qos > QoS::AtMostOnce).then_some(seq.located()),
            source: Source::Retained { replay: ReplayPart { number: request.replay, is_early } },
            qos,
            retain: true,
            sub_ids,
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::*;

    #[test]
    fn a_retained_scan_waits_for_earlier_writes_and_excludes_later_ones() {
        let (mut scans, mut cx) = (Scans::default(), context(1));
        scans.retained_read(
            &mut cx,
            PageRequest {
                from: ShardIx(0),
                tenant: TENANT,
                cursor: Box::new(RetainedCursor::new("#")),
                fence: (EMBEDDED, Seq(5)),
                max: 10,
                token: 1,
            },
        );
        assert!(sent(&mut cx).is_empty() && !scans.has_ready());
        for (topic, seq) in [("before", Seq(5)), ("after", Seq(6))] {
            cx.tenants[0].set_retained(topic, Retained::new(EMBEDDED, seq, &message(topic)));
            cx.clients.head.raise(EMBEDDED, seq);
        }
        scans.head_moved(&cx.clients.head);
        scans.step(&mut cx, &mut 1);
        let Some(PeerMsg::RetainedPage { entries, done: true, .. }) = sent(&mut cx).pop() else {
            panic!("no page")
        };
        assert_eq!(entries, [(Seq(5), message("before"))]);
    }

    #[test]
    fn a_retained_scan_pauses_while_the_subscribers_queue_is_full() {
        let (mut scans, mut cx) = (Scans::default(), context(1));
        let id = connect(&mut cx, "c");
        let request =
            ScanRequest { filter: "#".into(), qos: QoS::AtLeastOnce, sub_id: 0, replay: 0, resumed: false };
        scans.start_scan(&mut cx, id, request.clone(), RetainedCursor::new("#"), Position::start());
        queue_retained(&mut cx.clients, id, &request, Seq(1), message("queued"), false);
        for (max_bytes, requests) in [(2, 0), (usize::MAX, 1)] {
            cx.clients.settings.queue_bytes = max_bytes;
            scans.wake(id);
            scans.step(&mut cx, &mut 1);
            assert_eq!(sent(&mut cx).len(), requests);
        }
        scans.cancel(id);
        assert_eq!(scans.len(), 0);
    }
}
