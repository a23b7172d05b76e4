//! A group's use of the store. A group whose queue has filled up is *behind*: it reads its messages from the
//! log page by page until it has caught up. Meanwhile it *spills* messages that are not in the log, by
//! appending them for itself only. It also writes its *cursor*, the log position and unacknowledged messages
//! from which it resumes after a restart or a change of leader.

use crate::clients::Clients;
use crate::context::Context;
use crate::group::order::QueuedKeys;
use crate::group::reservation::is_history_only;
use crate::group::{Finished, Group, Groups};
use crate::ids::{OpId, SessionUid, TenantId};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::pending::ops::Op;
use crate::planted::ClusterBug;
use crate::policy::gap::is_in_gap;
use crate::session::feed::{Queued, Source};
use crate::session::record::{GroupCursor, UnfinishedDelivery};
use crate::session::rewinds::Rewinds;
use crate::store::key::Space;
use crate::store::port::{Append, CommitResult, Durability, Expect, Write};
use crate::store::position::{EMBEDDED, Position, Seq};
use crate::store::read::{
    BacklogScope, HistoryReader, LogEntry, LogFilter, LogRead, Measurement, Read, ReadResult,
};
use crate::store::reader::Reader;
use crate::sys::Drop;
use crate::sys::drops::Lost;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// Maximum number of messages requested per page.
const PAGE_MESSAGES: usize = 256;

impl Finished {
    /// Whether the group `uid` still has to deliver an entry. If so, its `rewinds` note that it has read the message.
    pub(super) fn admit(
        &self,
        cx: &Context,
        uid: SessionUid,
        rewinds: &mut Rewinds,
        entry: &LogEntry,
    ) -> bool {
        let is_unfinished = self.unfinished.binary_search(&entry.seq).is_ok();
        if self.contains(entry.seq)
            || rewinds.skip(entry.seq, &entry.message, entry.spilled, is_unfinished, &cx.timeline)
        {
            return false;
        }
        // The history has lost it, and it was not waiting, so it is not a drop.
        if !is_unfinished && rewinds.had_passed(entry.seq) && cx.policies.is_erased(&entry.message) {
            return false;
        }
        if !entry.spilled && uid.is_of_restored_group() {
            rewinds.note_reread(entry.seq, &entry.message);
        }
        true
    }
}

impl Group {
    /// Whether an entry is from a time in which the group took no messages.
    pub(super) fn skips(&self, cx: &Context, entry: &LogEntry) -> bool {
        is_in_gap(cx.policies.of(self.tenant).gaps_of(&self.name), entry.seq, &entry.message)
    }

    pub(crate) fn reader(&self, clients: &Clients) -> Reader {
        self.reader_from(clients, self.feed.read_pos())
    }

    /// Measures the backlog in the log. Before the stored cursor, that is only [`Group::unread`].
    pub(crate) fn measurement(&self, clients: &Clients, measurement: Measurement) -> Read {
        self.reader_from(clients, &self.measurement_start()).bound(measurement)
    }

    pub(super) fn measurement_start(&self) -> Position {
        let mut from = self.feed.read_pos().clone();
        from.raise_to(&self.finished.base);
        from
    }

    /// The messages that a page must not queue, because a member has them or they are parked. Ascending.
    pub(super) fn known(&self) -> Vec<Seq> {
        let outstanding = self.outstanding.values().filter_map(|o| o.queued.pos);
        let held = self.members.iter().flat_map(|m| m.holds.iter().copied());
        let held = held.filter(|(_, seq)| !self.rewound_holds.contains(*seq));
        let is_rewound = !self.rewinds.is_empty();
        let parked = is_rewound.then(|| self.parked().filter_map(|queued| queued.pos)).into_iter().flatten();
        let mut known: Vec<Seq> = outstanding.chain(held).chain(parked).map(|(_, seq)| seq).collect();
        known.sort_unstable();
        known
    }

    /// The unfinished messages of the stored cursor that have not been read again yet, except those that a member holds.
    pub(super) fn unread(&self) -> impl Iterator<Item = Seq> {
        let mut held: Vec<Seq> = self.members.iter().flat_map(|m| &m.holds).map(|(_, seq)| *seq).collect();
        held.sort_unstable();
        let is_unread = move |seq: &Seq| {
            self.feed.is_behind()
                && held.binary_search(seq).is_err()
                && !self.finished.started.contains(seq)
                && self.finished.base.covers(seq.partition(), *seq)
                && !self.feed.read_pos().covers(seq.partition(), *seq)
        };
        self.finished.unfinished.iter().copied().filter(is_unread)
    }

    /// The messages that are with no member, apart from those of a [`Group::measurement`].
    pub(crate) fn waiting(&self) -> u64 {
        self.in_memory().0 + self.unread().count() as u64
    }

    pub(super) fn reader_from(&self, clients: &Clients, from: &Position) -> Reader {
        let (feed, now) = (&self.feed, clients.now.wall);
        let (max_messages, max_bytes) =
            (clients.settings.queue_messages / 2, clients.settings.queue_bytes / 2);
        // The filter needs no start position, because the feed's read position is never before the group's start.
        let filters = [LogFilter { filter: self.filter.clone(), start: Position::start() }];
        let read = LogRead {
            tenant: self.tenant,
            filters: Arc::from(filters),
            spill_of: Some(self.uid),
            after: from.clone(),
            max_entries: (max_messages.saturating_sub(feed.pending().len())).clamp(1, PAGE_MESSAGES) as u32,
            max_bytes: (256 * 1024u32).min(max_bytes.max(1) as u32),
            now,
        };
        Reader::new(read, BacklogScope::All, false)
    }

    /// The rewinds for the cursor. The messages that no member has are read again after a restart.
    fn storable_rewinds(&self) -> Rewinds {
        let mut rewinds = self.rewinds.storable();
        if !rewinds.is_empty() {
            for queued in self.parked().chain(self.feed.pending()) {
                rewinds.note_unread(&queued.message);
            }
        }
        rewinds
    }

    /// The position up to which the cursor lists each unfinished message. A message that was returned or withheld therefore
    /// does not make the later ones repeat after a restart.
    pub(super) fn cursor_base(&self, head: &Position) -> Position {
        let mut base = self.assigned.clone();
        base.lower_to(&self.feed.offered_up_to(head));
        base.raise_to(&self.feed.floor(head));
        base.raise_to(&self.finished.base);
        base
    }

    /// The read of a page. A replay or a rewind can go back into the history of a stream.
    pub(super) fn page_of(&self, cx: &Context, reader: Reader) -> Read {
        if self.kind.is_replay()
            || (self.kind.is_declared() && cx.policies.of(self.tenant).is_in_stream(&self.filter))
        {
            reader.history(self.kind.replay_since(), HistoryReader::Group)
        } else {
            reader.page()
        }
    }
}

impl Groups {
    /// Makes all groups read from the log, after this node was cut off and missed the announcements of some
    /// messages. A group that is not durable counts one message as lost, because the real number is unknown.
    pub(crate) fn read_missed(&mut self, cx: &mut Context) {
        for id in self.leadership.led_ids() {
            let Some(group) = self.live(id) else { continue };
            group.feed.fall_behind(&cx.clients.head);
            cx.clients.dropped(
                Drop::LogTrimmed,
                &group.party(),
                &Lost::unseen(u64::from(!group.durable), None),
            );
            self.read_next(cx, id);
        }
    }

    /// Lets a tenant's groups count their messages up to `end`, which a limit has deleted, even if no member is receiving.
    /// With `filter`, only the groups with that filter have lost any.
    pub(crate) fn count_trimmed(
        &mut self,
        cx: &mut Context,
        tenant: TenantId,
        filter: Option<&str>,
        end: Seq,
    ) {
        let awaits_claims = self.awaits_claims(cx);
        let is_overtaken = |group: &Group| {
            let is_rereading = group.kind.has_policy() && cx.policies.of(tenant).is_in_stream(&group.filter);
            group.tenant == tenant
                && filter.is_none_or(|filter| *filter == *group.filter)
                && group.feed.is_behind()
                && !group.feed.read_pos().covers(EMBEDDED, end)
                && !is_rereading
                && !group.roster.is_waiting()
                && (!awaits_claims || group.finished.unfinished.is_empty())
        };
        for id in self.ids(is_overtaken) {
            let Some(group) = self.live(id).filter(|group| !group.feed.is_reading()) else { continue };
            let read = group.reader(&cx.clients).first();
            group.feed.begin_read(cx.read(Op::GroupPage { idx: id.0, generation: id.1 }, read));
        }
    }

    /// The low-water marks of the groups with a backlog that have no persistent member, or that would outlive those members.
    /// Messages in the leader's memory count too, because its successor has to read them again.
    pub(crate) fn unstored_floors(
        &self,
        head: &Position,
    ) -> impl Iterator<Item = ((TenantId, &str), Position)> {
        self.slab.iter().filter_map(move |(_, _, group)| {
            let is_unstored = !group.durable || group.members.iter().any(|member| !member.persistent);
            let floor = is_unstored.then(|| group.floor(head))?;
            let has_backlog = group.feed.is_behind() || floor != group.feed.offered_up_to(head);
            has_backlog.then_some(((group.tenant, &*group.filter), floor))
        })
    }

    /// Advances the cursors of groups of clean sessions before the log is trimmed. They have no offline queue, so a new leader
    /// would count everything after an idle group's old cursor as lost.
    pub(crate) fn refresh_cursors(&mut self, cx: &mut Context) {
        for id in self.leadership.led_ids() {
            if let Some(group) = self.get(id).filter(|group| !group.durable) {
                group.cursor.note_moved(cx);
            }
        }
    }

    /// Requests the next page if the group is behind, has room and has a member that can receive or has claimed messages.
    pub(super) fn read_next(&mut self, cx: &mut Context, id: (u32, u32)) {
        let (max_messages, max_bytes) =
            (cx.clients.settings.queue_messages / 2, cx.clients.settings.queue_bytes / 2);
        let awaits_claims = self.awaits_claims(cx);
        let Some(group) = self.get(id) else { return };
        group.claims.forget_passed(&group.feed);
        group.roster.check_deadline(cx, awaits_claims);
        let has_receiver = group.members.iter().any(|m| m.window > 0) || !group.claims.is_empty();
        if !has_receiver || !group.feed.wants_page(max_messages, max_bytes) {
            return;
        }
        if group.roster.is_waiting() || awaits_claims && !group.finished.unfinished.is_empty() {
            return;
        }
        let read = group.page_of(cx, group.reader(&cx.clients));
        let op = cx.read(Op::GroupPage { idx: id.0, generation: id.1 }, read);
        if let Some(group) = self.get(id) {
            group.feed.begin_read(op);
        }
    }

    /// Queues the messages of a page, except those that are already delivered or assigned, and requests the
    /// next page.
    pub(crate) fn page_read(&mut self, cx: &mut Context, op: OpId, id: (u32, u32), result: ReadResult) {
        let head = cx.clients.head.clone();
        let Some(group) = self.get(id) else { return };
        if !group.feed.end_read(op) {
            return;
        }
        let Some(mut page) = result.into_page() else {
            // The next flush retries the read.
            group.cursor.request_flush(cx);
            return;
        };
        let mut replayed = 0;
        // Collect these once per page, because members may hold thousands of messages.
        let known = group.known();
        let is_known =
            |group: &Group, seq: Seq| group.finished.contains(seq) || known.binary_search(&seq).is_ok();
        // The store counts all messages in a gap. A group that rereads below its cursor has finished most of them.
        let from = group.feed.read_pos().get(EMBEDDED);
        let is_gap = !cx.is_clustered() && page.trimmed > 0;
        if is_gap && from < group.finished.base.get(EMBEDDED) {
            page.upto.lower_to(&group.finished.base);
            let gap = Seq(from.0 + 1)..=page.upto.get(EMBEDDED);
            page.entries.retain(|entry| gap.contains(&entry.seq));
            page.lost.retain(|seq| gap.contains(seq));
            let is_missing = |seq: &&Seq| page.entries.binary_search_by_key(*seq, |entry| entry.seq).is_err();
            let unfinished = group.finished.unfinished.iter().filter(is_missing);
            let mut trimmed =
                Vec::from_iter(unfinished.copied().filter(|seq| gap.contains(seq) && !is_known(group, *seq)));
            trimmed.retain(|seq| !group.claims.leave_trimmed(*seq, &group.members));
            page.trimmed = trimmed.len() as u64;
        }
        let lost = page.lost.iter().filter(|seq| !is_known(group, **seq)).count();
        page.entries.retain(|entry| !group.skips(cx, entry));
        let mut queued_keys = QueuedKeys::default();
        for entry in core::mem::take(&mut page.entries) {
            group.rewound_holds.note_read(entry.seq);
            let is_owed = group.finished.admit(cx, group.uid, &mut group.rewinds, &entry);
            if !is_owed || is_known(group, entry.seq) {
                group.inherit((entry.seq.partition(), entry.seq), &entry.message);
                continue;
            }
            replayed += 1;
            let qos = entry.message.qos;
            let retain = entry.message.retain;
            let queued = Queued {
                message: entry.message,
                pos: Some(entry.seq.located()),
                source: Source::Log,
                qos,
                retain,
                sub_ids: SmallVec::new(),
            };
            match group.take_claim(entry.seq, &queued.message, &mut queued_keys) {
                Some(member) => group.resume_delivery(cx, id, member, queued),
                None => group.feed.push(queued),
            }
        }
        // A single node's store reports only that its limits have trimmed past the group's position.
        let has_gap =
            group.kind.has_policy() && page.may_have_lost_after(group.feed.read_pos().get(EMBEDDED));
        // A page lacks the expired messages, which their members still complete [MQTT-4.3.3-7].
        group.want_skipped_keys(&page.upto);
        group.look_up_keys(cx, id);
        group.feed.page_ended(&page.upto);
        if ClusterBug::ReplayGoesLiveEarly.is_injected() && group.kind.is_replay() {
            group.feed.skip_to(&head);
        }
        cx.clients.dropped(
            Drop::LogTrimmed,
            &group.party(),
            &Lost::unseen(page.trimmed + u64::from(has_gap), None),
        );
        group.feed.catch_up(&head);
        group.key_lookup.forget_passed(&group.feed);
        if page.trimmed > 0 {
            group.cursor.note_moved(cx);
        }
        cx.clients.counters.replayed += replayed;
        cx.clients.dropped(Drop::StoreDamaged, &group.party(), &Lost::unseen(lost as u64, None));
        self.assign(cx, id);
        self.read_next(cx, id);
    }

    /// Appends a message to the log for this group only.
    pub(super) fn spill(&mut self, cx: &mut Context, id: (u32, u32), message: Arc<Message>) {
        let Some(group) = self.live(id) else { return };
        let uid = group.uid;
        cx.clients.counters.spilled += 1;
        let append =
            Append { message, partition: EMBEDDED, log: true, retain: false, spill: Some(Arc::from([uid])) };
        cx.commit(
            Op::GroupSpill { idx: id.0, generation: id.1 },
            alloc::vec![Write::Append(append)],
            Durability::Memory,
        );
    }

    pub(crate) fn spill_stored(&mut self, cx: &mut Context, id: (u32, u32), result: &CommitResult) {
        let Some(group) = self.get(id) else { return };
        if !matches!(result, CommitResult::Done { .. }) {
            cx.clients.dropped(Drop::StoreRefused, &group.party(), &Lost::unseen(1, None));
        }
        group.feed.end_spill(result);
        self.read_next(cx, id);
    }

    /// Writes the cursors of groups that moved.
    pub(crate) fn flush_cursors(&mut self, cx: &mut Context) {
        for id in self.ids(|group| group.cursor.is_flush_due()) {
            self.read_next(cx, id);
            let Some(group) = self.live(id) else { continue };
            group.cursor.begin_flush();
            group.expire_reservation(cx);
            // Joins may still wait for the cursor after their members have left.
            if group.cursor.is_needed() || group.cursor.is_awaited() {
                self.write_cursor(cx, id);
            }
        }
    }

    /// Stores the group's log position and its outstanding messages.
    pub(super) fn write_cursor(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.live(id) else { return };
        let entry = |pos, qos, retain, is_started| UnfinishedDelivery { pos, qos, retain, is_started };
        let mut base = group.cursor_base(&cx.clients.head);
        if let Some(end) = group.reservation.end() {
            base.raise(EMBEDDED, end);
        }
        let is_passed =
            |queued: &&Queued| queued.pos.is_some_and(|(partition, seq)| base.covers(partition, seq));
        let uses_reservations = group.uses_reservations(cx);
        let sent = group.outstanding.values().map(|sent| &sent.queued);
        let sent = sent.filter(|queued| !(uses_reservations && is_history_only(queued)));
        let unsent = group.parked().chain(group.feed.pending().iter().filter(is_passed));
        let in_memory = sent.chain(unsent.filter(|queued| !group.reservation.includes(queued)));
        let in_memory =
            in_memory.filter_map(|queued| Some(entry(queued.pos?, queued.qos, queued.retain, false)));
        let offered = group.feed.offered_up_to(&cx.clients.head);
        let unread = group.finished.unfinished.iter().filter(|seq| !offered.covers(seq.partition(), **seq));
        let unread = unread.map(|seq| entry(seq.located(), QoS::AtLeastOnce, false, false));
        let inherited = group.inherited_messages().map(|pos| entry(pos, QoS::ExactlyOnce, false, true));
        let unfinished = in_memory.chain(unread).chain(inherited).collect();
        if !group.rewinds.is_empty() {
            let floor = group.floor(&cx.clients.head);
            group.rewinds.advance(&floor);
        }
        let restored_uid = group.uid.is_of_restored_group().then_some(group.uid);
        group
            .finished
            .started
            .retain(|seq| !offered.covers(seq.partition(), *seq) || !base.covers(seq.partition(), *seq));
        let members = if group.kind.is_replay() { &[][..] } else { &group.members };
        let roster = group.roster.begin_write(group.confirmations.next_write(), members);
        let (started, rewinds) = (group.finished.started.clone(), group.storable_rewinds());
        let record = GroupCursor { restored_uid, base, unfinished, rewinds, started, roster };
        // A lost cursor only repeats messages, unless it has a rewind or purge that is about to be confirmed. A member's write
        // that relies on it comes later in the store's order.
        let durability = if group.confirmations.is_empty() { Durability::Stored } else { Durability::Synced };
        if cx.is_clustered() {
            self.write_cursor_as_leader(cx, id, record, durability);
            return;
        }
        group.confirmations.begin_write();
        let Some(key) = self.key(&cx.tenants, id).debug_expect("the group exists") else { return };
        let put = Write::Put { key, value: record.encode(), expect: Expect::Any };
        cx.commit(Op::GroupCursor { idx: id.0, generation: id.1 }, alloc::vec![put], durability);
    }

    fn write_cursor_as_leader(
        &mut self,
        cx: &mut Context,
        id: (u32, u32),
        record: GroupCursor,
        durability: Durability,
    ) {
        let Some(group) = self.live(id) else { return };
        let name = (group.tenant, group.name.clone(), group.filter.clone());
        match self.leader_cursor_write(cx, &name, record) {
            Some(put) => {
                self.get(id).into_iter().for_each(|group| group.confirmations.begin_write());
                let op = Op::LeaderCursor { idx: id.0, generation: id.1, name };
                cx.commit(op, alloc::vec![put], durability);
            }
            None => {
                // The record cannot be written now, so the next flush tries again.
                if let Some(group) = self.live(id) {
                    group.cursor.request_flush(cx);
                }
            }
        }
    }

    /// Handles the result of a cursor write. The next flush repeats a failed one.
    pub(crate) fn cursor_stored(&mut self, cx: &mut Context, id: (u32, u32), result: &CommitResult) {
        let Some(group) = self.get(id) else { return };
        let is_stored = matches!(result, CommitResult::Done { .. });
        let was_paused = group.confirmations.has_unstored_drop();
        let is_reserved = group.reservation.end_write();
        group.confirmations.end_write(is_stored, &mut cx.effects);
        // A member that this write has missed needs another, which the assignment starts.
        let awaits_listing =
            is_stored && group.roster.note_stored(group.confirmations.last_write(), &group.members);
        if !is_stored {
            group.cursor.request_flush(cx);
        } else if !group.cursor.is_stored() {
            self.release_joins(cx, id);
            self.assign(cx, id);
        } else if !group.confirmations.is_empty() {
            self.write_cursor(cx, id);
        }
        self.confirm_completions(cx, id, is_stored);
        if was_paused || is_reserved || awaits_listing {
            self.assign(cx, id);
        }
    }

    /// Deletes the stored groups that no restored session has joined. Their delete was lost, and their cursors would keep
    /// the log from being trimmed.
    pub(crate) fn delete_memberless(&mut self, cx: &mut Context) {
        if cx.restoring || !cx.restoring_shards.is_empty() || self.restored.is_empty() {
            return;
        }
        if let Some(own) = cx.node() {
            // Here the cursors come from elections, and a record is deleted only by its leader's conditional write.
            let place = (own, cx.me);
            self.restored
                .retain(|name, _| self.leadership.record(name).is_some_and(|known| known.place() == place));
            return;
        }
        let restored = core::mem::take(&mut self.restored);
        let writes = restored
            .into_keys()
            .map(|(tenant, name, filter)| {
                let key = cx.tenants.key(tenant, Space::Group, &[name.as_bytes(), filter.as_bytes()]);
                Write::Delete { key, expect: Expect::Any }
            })
            .collect();
        cx.commit(Op::End { fallback: Default::default(), will: None }, writes, Durability::Stored);
    }
}
