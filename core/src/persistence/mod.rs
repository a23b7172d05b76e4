//! Stores the progress of persistent sessions, so that they can resume after a restart.
//!
//! A session's *cursor* is its position in the message log and its in-flight messages. It is written at once
//! if a QoS 2 packet must not be sent before it is stored, and when the session goes offline. Otherwise the
//! session is only marked as *moved*, and a periodic *flush* writes the cursors of all moved sessions.
//!
//! A connected session that receives nothing does not move, so its stored position grows old. Instead of
//! rewriting all such cursors, a flush ends by writing one *watermark*: the end of the log when the flush
//! began. After a restart, sessions that were connected and caught up resume from there. The watermark is
//! therefore written only after every cursor of its flush is stored.

pub(crate) mod cursor_pages;
pub(crate) mod filters;
pub(crate) mod started;

use crate::clients::Followup;
use crate::codec::{AckKind, Reason};
use crate::context::Context;
use crate::ids::SessionId;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::planted::{Planted, is_planted};
use crate::report::client_events::{self, ClientEvent};
use crate::session::feed::Source;
use crate::session::record::{CursorRecord, Stamp, StoredInflight, encode_watermark};
use crate::session::window::{Inflight, Stage};
use crate::store::key::{Key, Space};
use crate::store::port::{CommitResult, Durability, Expect, Refusal, Write};
use crate::store::position::{EMBEDDED, Position, Seq};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use cursor_pages::CursorPages;

/// Delay before retrying a failed cursor write, in ms.
const RETRY_MS: u64 = 1000;
/// Maximum number of cursors written in one step.
const FLUSH_STEP: u32 = 256;

/// A cursor flush in progress.
#[derive(Debug, Default)]
struct Flushing {
    /// The log head when the flush began.
    position: Position,
    /// Number of cursor writes in flight.
    pending: u32,
    /// At least one cursor write failed.
    failed: bool,
    /// Sessions with another write in flight, each with the number of cursor writes it had issued.
    deferred: Vec<(SessionId, u64)>,
    /// Sessions not yet processed, each with the number of cursor writes it had issued.
    todo: Vec<(SessionId, u64)>,
}

crate::field::fields! { Flushing { position, pending, failed, deferred, todo } }

impl Flushing {
    /// Whether any sessions remain to be processed.
    pub fn has_todo(&self) -> bool {
        !self.todo.is_empty()
    }
}

/// Tracks which cursors have to be written, and the watermark that covers all idle sessions.
#[derive(Debug, Default)]
pub(crate) struct Persistence {
    /// Sessions whose cursor has moved since the last flush began.
    moved: Vec<SessionId>,
    flushing: Flushing,
    pages: CursorPages,
    /// The last watermark written.
    watermark: Option<Position>,
}

crate::field::fields! { Persistence { moved, flushing, pages, watermark } }

/// A write failed because the session's record has changed: another owner may have the session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fenced;

impl Persistence {
    /// Includes a session in the next flush.
    pub(crate) fn cursor_moved(&mut self, cx: &mut Context, id: SessionId) {
        self.moved.push(id);
        cx.arm_flush();
    }

    pub(crate) fn pages(&mut self) -> &mut CursorPages {
        &mut self.pages
    }

    /// Whether a flush has sessions left to write.
    #[inline]
    pub(crate) fn is_flushing(&self) -> bool {
        self.flushing.has_todo()
    }

    /// Handles the result of the cursor write `version`: sends the packets that waited for it, or arranges a
    /// retry. `flush` is true if the write was part of a flush. Returns `Fenced` if another owner has
    /// rewritten the session's record.
    pub(crate) fn cursor_stored(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        version: u64,
        flush: bool,
        result: &CommitResult,
    ) -> Result<(), Fenced> {
        let retry_at = cx.clients.now.mono.after_millis(RETRY_MS);
        if flush {
            self.flushing.pending -= 1;
            self.flushing.failed |= !matches!(result, CommitResult::Done { .. });
            self.write_watermark(cx);
        }
        let Some(session) = cx.clients.session(id) else { return Ok(()) };
        let was_paused = session.stored().has_unstored_drop();
        session.stored_mut().end_cursor_write(version, matches!(result, CommitResult::Done { .. }));
        match result {
            CommitResult::Done { .. } => {
                filters::release_removed(cx, id);
                cursor_reached(cx, id, version);
                // Retained messages may have been blocked by a reserved message.
                cx.clients.pump(id);
                if cx.clients.session(id).is_some_and(|s| s.stored().is_cursor_wanted()) {
                    store_cursor(cx, id);
                }
            }
            // A reconnect has updated the record: repeat the write with the current revision.
            CommitResult::Refused(Refusal::Conflict { current, .. })
                if session.is_busy()
                    || session.stored().is_unsure()
                    || *current == session.stored().revision() =>
            {
                session.stored_mut().want_cursor();
                store_cursor(cx, id);
            }
            CommitResult::Refused(Refusal::Conflict { .. }) => return Err(Fenced),
            CommitResult::Refused(_) | CommitResult::Unknown => {
                session.stored_mut().retry_cursor_at(retry_at);
                if session.stored_mut().mark_moved() {
                    cx.clients.followups.push(Followup::Moved(id));
                }
                cx.set_timer(retry_at, Timer::Retry(id));
                if was_paused {
                    cx.clients.pump(id);
                }
            }
        }
        Ok(())
    }

    /// Starts writing the cursors that moved. Once they are stored, writes the watermark that covers all idle live sessions.
    /// The watermark must not pass a session whose unfinished deliveries are not stored. One message can move many cursors,
    /// so the flush takes several steps. `on_start` runs when a new flush begins.
    pub(crate) fn flush(&mut self, cx: &mut Context, on_start: impl FnOnce(&mut Context)) {
        if self.flushing.pending > 0 || self.flushing.has_todo() {
            // The store or this shard cannot keep up with the flush interval.
            cx.arm_flush();
            return;
        }
        let deferred = core::mem::take(&mut self.flushing.deferred);
        if deferred.is_empty() {
            self.flushing = Flushing { position: cx.clients.head.clone(), ..Flushing::default() };
            for id in core::mem::take(&mut self.moved) {
                let version = cx.clients.session(id).map_or(0, |s| s.stored().version());
                self.flushing.todo.push((id, version));
            }
            if cx.is_clustered() {
                self.flushing.todo.sort_by_key(|(id, _)| id.idx);
            }
            on_start(cx);
        } else {
            self.flushing.todo = deferred;
            // Groups are written by the next flush, and there may be no other trigger for it.
            cx.arm_flush();
        }
        self.step_flush(cx, &mut 0);
    }

    /// Runs one step of the current flush.
    pub(crate) fn step_flush(&mut self, cx: &mut Context, budget: &mut u32) {
        let from = self.flushing.todo.len().saturating_sub(FLUSH_STEP as usize);
        let mut by_page = BTreeMap::<_, Vec<SessionId>>::new();
        for (id, version) in self.flushing.todo.split_off(from) {
            if !self.prepare_flush(cx, id, version) {
                continue;
            }
            self.flushing.pending += 1;
            match cx.clients.session(id).filter(|session| cursor_pages::may_use_page(session)) {
                Some(session) => {
                    by_page.entry((session.tenant(), cursor_pages::number_of(id))).or_default().push(id)
                }
                None => write_cursor(cx, id, true),
            }
        }
        for (page, moved) in by_page {
            for id in self.pages.write(cx, page, moved) {
                write_cursor(cx, id, true);
            }
        }
        *budget = budget.saturating_sub(FLUSH_STEP);
        if self.flushing.has_todo() {
            return;
        }
        self.write_watermark(cx);
        if !self.moved.is_empty() || !self.flushing.deferred.is_empty() {
            cx.arm_flush();
        }
    }

    /// Ensures that a session's stored state is no older than the start of the flush. `version` is the number of cursor
    /// writes it had issued by then. Returns true if the flush has to write its cursor.
    fn prepare_flush(&mut self, cx: &mut Context, id: SessionId, version: u64) -> bool {
        let attached = cx.clients.is_attached(id);
        let Some(session) = cx.clients.session(id) else { return false };
        let busy = session.is_busy();
        let stored = session.stored_mut();
        if !stored.has_moved() {
            return false;
        }
        if stored.revision().is_none() {
            stored.clear_moved();
            return false;
        }
        if stored.reached() > version {
            // Stored since the flush began, but the cursor may have moved again.
            self.moved.push(id);
            return false;
        }
        if busy || !stored.may_write_cursor() {
            // Defer the session, which also delays the watermark.
            self.flushing.deferred.push((id, version));
            return false;
        }
        if !attached && stored.is_leaving() {
            // The write at disconnect failed.
            self.flushing.deferred.push((id, version));
            self.store_offline(cx, id);
        } else {
            // If it is offline, the disconnect has stored the cursor, marked as lagging.
            stored.clear_moved();
        }
        attached
    }

    /// Writes the current flush's watermark once all writes it depends on are stored.
    fn write_watermark(&mut self, cx: &mut Context) {
        let Flushing { pending, deferred, failed, todo, .. } = &self.flushing;
        let waits = *pending > 0 || *failed || !deferred.is_empty() || !todo.is_empty();
        // A cluster's store is read by subject, so an old cursor costs nothing.
        if waits || cx.is_clustered() || self.watermark.as_ref() == Some(&self.flushing.position) {
            return;
        }
        if is_planted(Planted::CursorPastWatermark) {
            self.flushing.position = cx.clients.head.clone();
        }
        self.watermark = Some(self.flushing.position.clone());
        let value = encode_watermark(cx.hash_seed | 1, &self.flushing.position);
        let me = cx.me.0.to_be_bytes();
        let writes: Vec<Write> = cx
            .tenants
            .iter()
            .filter(|t| t.clients.keys().any(|client_id| !crate::identity::is_http_session(client_id)))
            .map(|t| Write::Put {
                key: crate::store::key::Key::new(Space::Watermark, &t.name, &[&me]),
                value: value.clone(),
                expect: Expect::Any,
            })
            .collect();
        if !writes.is_empty() {
            cx.commit(Op::Watermark, writes, Durability::Stored);
        }
    }

    /// Writes the cursor and record of a session that went offline. Until they are stored, a restart would treat the session
    /// as caught up, so `leaving` keeps the watermark from passing it.
    pub(crate) fn store_offline(&mut self, cx: &mut Context, id: SessionId) {
        let listed = cx.clients.session(id).is_some_and(|s| s.stored().has_moved());
        let mut writes = cursor_writes(cx, id);
        // Last, so that the commit's sequence is the record's revision.
        writes.push(session_write(cx, id));
        let durability = cx.durability();
        // This write changes the record's revision. Until it completes, a new connection's writes would be conditional on
        // the old revision, so `busy` delays the next CONNECT.
        if let Some(session) = cx.clients.session(id) {
            session.begin_record_write();
            session.stored_mut().begin_leaving();
            if !listed {
                self.cursor_moved(cx, id);
            }
        }
        cx.commit(Op::Offline { session: id, cursor: true }, writes, durability);
    }

    /// Stores the cursor of an offline session after an expiry sweep, a purge or a recall has changed it, unless
    /// the session's record is being written.
    pub(crate) fn store_if_changed_offline(&mut self, cx: &mut Context, id: SessionId) {
        let idle = cx.clients.session(id).filter(|s| s.conn().is_none() && !s.is_busy() && s.is_stored());
        if idle.is_some_and(|session| session.stored_mut().take_changed_offline()) {
            self.store_offline(cx, id);
        }
    }
}

fn cursor_record(cx: &mut Context, id: SessionId) -> Option<CursorRecord> {
    let has_pages = cx.is_clustered();
    let head = cx.clients.head.clone();
    // Identifies this run of the shard, as in the watermark. It is never 0, which marks a session that is not
    // caught up.
    let run = cx.hash_seed | 1;
    let session = cx.clients.live_session(id)?;

    let retained_topic_of = |entry: &Inflight| {
        let retained = matches!(entry.source, Source::Retained { .. });
        if !retained || matches!(entry.stage, Stage::Releasing | Stage::Released) {
            return None;
        }
        let known = session.replays().missing_body(entry.packet_id).map(Box::from);
        entry.message.as_ref().map(|m| Box::from(m.topic())).or(known)
    };
    let inflight = session
        .window()
        .inflight()
        .iter()
        // An ordered group sends its QoS 1 messages again itself. A second copy could follow later ones.
        .filter(|entry| {
            !matches!(entry.source, Source::Group { delivery, .. } if delivery.is_ordered())
                || entry.qos == QoS::ExactlyOnce
        })
        // A purged message is never sent again. At QoS 2, its PUBREL remains.
        .filter(|entry| !entry.is_purged || entry.qos == QoS::ExactlyOnce)
        .filter_map(|entry| {
            // The client may know the packet ID of an unlogged QoS 2 message, so the ID must not be reused.
            let unlogged = (entry.qos == QoS::ExactlyOnce).then_some((EMBEDDED, Seq(0)));
            Some(StoredInflight {
                packet_id: entry.packet_id,
                pos: entry.pos.or(unlogged)?,
                qos: entry.qos,
                retain: entry.retain,
                released: entry.is_purged
                    || matches!(entry.stage, Stage::Releasing | Stage::Released | Stage::Completed),
                apart: entry.source != Source::Log,
                sub_ids: entry.sub_ids.to_vec(),
                name: retained_topic_of(entry),
            })
        })
        .collect();
    let stamp = if has_pages {
        Stamp::versioned(session.stored().version())
    } else if session.feed().is_idle() {
        Stamp::idle_in(run)
    } else {
        Stamp::default()
    };
    let (replays_upto, replays) = session.replays().to_stored();
    let history = session.replay_progress();
    let base = session.feed().floor(&head);
    Some(CursorRecord { owner: session.uid(), base, stamp, inflight, replays_upto, replays, history })
}

/// Builds the writes for a session's current cursor. Empty if the session is not stored.
fn cursor_writes(cx: &mut Context, id: SessionId) -> Vec<Write> {
    let Some(record) = cursor_record(cx, id) else { return Vec::new() };
    let Some(session) = cx.clients.live_session(id) else { return Vec::new() };
    let Some(revision) = session.stored().revision() else { return Vec::new() };
    session.stored_mut().clear_moved();
    let (tenant, client_id) = session.client_key();
    let client = client_id.as_bytes();
    let injected_bug = is_planted(Planted::EpochUnchecked);
    let expect = if injected_bug { Expect::Any } else { Expect::Revision(revision) };
    alloc::vec![
        Write::Check { key: cx.tenants.key(tenant, Space::Session, &[client]), expect },
        Write::Put {
            key: cx.tenants.key(tenant, Space::Cursor, &[client]),
            value: record.encode(),
            expect: Expect::Any
        },
    ]
}

/// The write that stores a session's started deliveries, unless they are stored already. The next flush is unaffected.
pub(crate) fn started_deliveries_write(cx: &mut Context, id: SessionId) -> Option<Write> {
    let session = cx.clients.session(id)?;
    let has_moved = session.stored().has_moved();
    let is_stored = !has_moved && session.stored().may_write_cursor() && !session.stored().names_page();
    if is_stored || !session.window().inflight().iter().any(|entry| entry.pos.is_some()) {
        return None;
    }
    extra_cursor_write(cx, id)
}

/// The write of a session's cursor, for a commit that checks the session's record. The next flush is unaffected.
pub(crate) fn extra_cursor_write(cx: &mut Context, id: SessionId) -> Option<Write> {
    let has_moved = cx.clients.session(id)?.stored().has_moved();
    let write = cursor_writes(cx, id).pop();
    if has_moved {
        cx.clients.session(id)?.stored_mut().mark_moved();
    }
    write
}

/// The cursor that has to accompany a write of the record after the write at the disconnect has failed. An offline session's
/// record vouches for its cursor, and any write of the record voids the entry in its page.
pub(crate) fn unsaved_cursor_write(cx: &mut Context, id: SessionId) -> Option<Write> {
    if cx.clients.session(id)?.stored().is_leaving() { extra_cursor_write(cx, id) } else { None }
}

/// Writes a cursor that a packet is waiting for: now, or directly after the write in flight.
pub(crate) fn store_cursor(cx: &mut Context, id: SessionId) {
    write_cursor(cx, id, false);
}

/// Starts a cursor write, unless the session is not online or an earlier write is in flight or awaits its
/// retry. `flush` is true if the current flush waits for this write.
fn write_cursor(cx: &mut Context, id: SessionId, flush: bool) {
    let durability = cx.durability();
    if !cx.clients.is_attached(id) {
        // The revision may be changing. Pending state is written once the session is attached again.
        return;
    }
    let Some(session) = cx.clients.live_session(id) else { return };
    if !session.stored().may_write_cursor() {
        return;
    }
    let version = session.stored_mut().begin_cursor_write();
    if !session.is_stored() {
        // Nothing of this session is durable, so nothing has to wait.
        cursor_reached(cx, id, version);
        return;
    }

    let moved_before = session.stored().has_moved();
    let writes = cursor_writes(cx, id);
    if !flush && let Some(session) = cx.clients.session(id) {
        // This write may fail unnoticed by a flush that starts meanwhile. The session counts as moved until a flush has seen
        // it stored, so that the watermark cannot pass it.
        session.stored_mut().mark_moved();
        if !moved_before {
            cx.clients.followups.push(Followup::Moved(id));
        }
    }
    cx.commit(Op::Cursor { session: id, version, flush }, writes, durability);
}

/// Repeats a failed cursor write when its retry timer fires.
pub(crate) fn retry_store(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    if session.stored_mut().take_retry() {
        store_cursor(cx, id);
    }
}

/// After a reconnect, stores the cursor if packets are waiting for a write that was never issued or never completed.
pub(crate) fn store_pending(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.live_session(id) else { return };
    let waits = |e: &Inflight| matches!(e.stage, Stage::Reserving | Stage::Releasing);
    if session.stored().is_cursor_wanted() || session.window().inflight().iter().any(waits) {
        session.stored_mut().want_cursor();
        store_cursor(cx, id);
    }
}

/// Sends the packets that were waiting for cursor writes up to `version` to become durable.
fn cursor_reached(cx: &mut Context, id: SessionId, version: u64) {
    let mut index = 0;
    let mut made_room = false;
    // Send nothing before the CONNACK. Packets that become due meanwhile are sent with the other unfinished deliveries once
    // the connection is online.
    let conn = cx.clients.session(id).and_then(|s| s.conn()).filter(|c| cx.clients.is_online(*c));
    while let Some(session) = cx.clients.session(id) {
        let Some(entry) = session.window_mut().get_mut(index) else { break };
        if entry.needs <= version {
            match entry.stage {
                Stage::Reserving => {
                    entry.stage = Stage::Sent;
                    if conn.is_some() {
                        entry.sent = true;
                        let before = session.window().inflight().len();
                        cx.clients.send_inflight(id, index, false);
                        if cx.clients.session(id).is_some_and(|s| s.window().inflight().len() < before) {
                            made_room = true;
                            continue;
                        }
                    }
                }
                Stage::Releasing => {
                    entry.stage = Stage::Released;
                    // PUBLISH is never sent again: the body is not needed.
                    entry.message = None;
                    entry.sent = conn.is_some();
                    let packet_id = entry.packet_id;
                    if let Some(conn) = conn {
                        cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::SUCCESS);
                    }
                }
                Stage::Sent | Stage::Released | Stage::Confirming | Stage::Received | Stage::Completed => {}
            }
        }
        index += 1;
    }
    if made_room {
        cx.clients.pump(id);
    }
}

/// A write that changes nothing, and completes after the shard's earlier writes. Any key would do.
pub(crate) fn write_barrier() -> Write {
    Write::Check {
        key: Key::new(Space::Watermark, crate::tenant::registry::OWN, &[b"low-water"]),
        expect: Expect::Any,
    }
}

/// Makes a session's writes conditional on its record, so that a former owner's writes fail.
pub(crate) fn make_conditional(cx: &mut Context, id: SessionId, writes: &mut Vec<Write>) {
    if !cx.is_clustered() || is_planted(Planted::EpochUnchecked) {
        return;
    }
    // A former owner must not replace a newer retained message either. Other messages, which make up most commits, are not
    // guarded.
    let needs_guard = |write: &Write| !matches!(write, Write::Append(append) if !append.retain);
    if !writes.iter().any(needs_guard) {
        return;
    }
    let Some(revision) = cx.clients.session(id).and_then(|s| s.stored().revision()) else { return };
    let Some((tenant, client)) = cx.client_of(id) else { return };
    let key = cx.tenants.key(tenant, Space::Session, &[client.as_bytes()]);
    if !writes.iter().any(|w| key_of(w) == Some(&key)) {
        writes.insert(0, Write::Check { key, expect: Expect::Revision(revision) });
    }
}

/// Commits writes of a session. In a cluster they are conditional on the session's record.
pub(crate) fn commit_for(cx: &mut Context, session: SessionId, op: Op, mut writes: Vec<Write>) {
    make_conditional(cx, session, &mut writes);
    cx.commit(op, writes, cx.durability());
}

/// Builds the write of a session's current record.
pub(crate) fn session_write(cx: &mut Context, id: SessionId) -> Write {
    let (owner, node) = (cx.me, cx.node().unwrap_or_default());
    let is_clustered = cx.is_clustered();
    let absent = if is_clustered { Expect::Absent } else { Expect::Any };
    let Some(session) = cx.clients.live_session(id) else {
        return Write::Check { key: Key::new(Space::Session, "-", &[]), expect: Expect::Any };
    };
    let mut record = session.to_record(owner, node);
    if is_clustered && record.persistent && record.away_since.is_none() {
        record.cursor_page = Some(cursor_pages::number_of(id));
        session.stored_mut().name_page();
    }
    if is_clustered && session.stored().uncertain_filters().next().is_none() {
        let has_groups = session.subscriptions().keys().any(|filter| filter.starts_with("$share/"));
        crate::cluster::custody::mark_dormant(&mut record, session.client_id(), has_groups);
    }
    let expect = session.stored().revision().map_or(absent, Expect::Revision);
    let (tenant, client_id) = session.client_key();
    if record.away_since.is_none()
        && client_events::is_wanted(cx, (tenant, &client_id), ClientEvent::Disconnect)
    {
        record.flags.owes_disconnect = true;
    }
    let key = cx.tenants.key(tenant, Space::Session, &[client_id.as_bytes()]);
    Write::Put { key, value: record.encode(), expect }
}

fn key_of(write: &Write) -> Option<&Key> {
    match write {
        Write::Append(_) => None,
        Write::Put { key, .. } | Write::Delete { key, .. } | Write::Check { key, .. } => Some(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::*;
    use crate::effect::Effect;

    /// The key spaces written since the last call.
    fn written(effects: &mut Vec<Effect>) -> Vec<Space> {
        let writes = effects.drain(..).flat_map(|effect| match effect {
            Effect::Commit { writes, .. } => writes,
            _ => Vec::new(),
        });
        writes
            .filter(|write| matches!(write, Write::Put { .. }))
            .filter_map(|put| key_of(&put)?.space())
            .collect()
    }

    #[test]
    fn the_shard_wide_delivery_position_is_written_only_after_the_session_cursors_are_stored() {
        let conflict = CommitResult::Refused(Refusal::Conflict { part: 0, current: Some(Seq(7)) });
        for (result, outcome, watermark) in [
            (CommitResult::Done { last: Seq(9) }, Ok(()), Some(Space::Watermark)),
            (CommitResult::Unknown, Ok(()), None),
            (conflict, Err(Fenced), None),
        ] {
            let (mut persistence, mut cx) = (Persistence::default(), context(1));
            let (busy, _idle) = (connect(&mut cx, "busy"), connect(&mut cx, "idle"));
            cx.tenants[0].clients.insert("busy".into(), busy);
            cx.clients.session(busy).unwrap().mark_cursor_moved();
            persistence.cursor_moved(&mut cx, busy);
            persistence.flush(&mut cx, |_| {});
            assert_eq!(written(&mut cx.effects), [Space::Cursor]);
            assert_eq!(persistence.cursor_stored(&mut cx, busy, 1, true, &result), outcome);
            assert_eq!(written(&mut cx.effects), watermark.as_slice());
        }
    }
}
