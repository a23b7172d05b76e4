//! Rebuilds a shard's state from the store: sessions, subscriptions, cursors, in-flight windows, wills and
//! retained messages. A session's records can arrive in any order, so they are assembled at the end.
//!
//! A running single node loads the sessions of a restored tenant in the same way. From the first key on, every shard counts
//! as restoring again, so that no message is missed and no group's cursor is deleted before its members have joined.

mod collected;

use self::collected::{Collected, RawRecord};
use crate::codec::SubOptions;
use crate::delivery::{offline, permissions, sharing};
use crate::effect::LogEvent;
use crate::ids::{SessionId, SessionUid, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::peer::{GroupJoin, InterestChange, MemberRef, PeerMsg};
use crate::persistence::started;
use crate::planted::{Planted, is_planted};
use crate::report::client_events;
use crate::session::feed::{Feed, Source};
use crate::session::maybe_sent::has_unlisted_deliveries;
use crate::session::record::{
    CursorRecord, FilterRecord, GroupCursor, RawFilter, SessionRecord, StoredFilter, decode_watermark,
    inbound_tail, parse_inbound_tail,
};
use crate::session::retained_summary::{Summary, summaries};
use crate::session::window::{Inflight, Stage};
use crate::session::{ClientKey, Session, Subscription};
use crate::shard::{Shard, delayed};
use crate::store::key::{Key, Space};
use crate::store::port::{CommittedRecord, Expect, Restored, Write};
use crate::store::position::{EMBEDDED, Position, Seq};
use crate::tenant::limits::Row;
use crate::tenant::mount::Mount;
use crate::tenant_state::Retained;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;

/// The records of one session that have been read so far.
#[derive(Debug, Default)]
struct SessionRecords {
    record: Option<(SessionRecord, Seq)>,
    cursor: Option<CursorRecord>,
    filters: Vec<(Box<str>, RawFilter, Seq)>,
    inbound: Vec<(u16, SessionUid)>,
    /// All keys found. They are deleted if there is no session record.
    keys: Vec<Key>,
}

impl SessionRecords {
    /// Adds a record; `None` if it is malformed. `tail` is the part of its key after the client ID.
    fn add(&mut self, space: Space, tail: &[u8], value: &[u8], revision: Seq) -> Option<()> {
        match space {
            Space::Session => self.record = Some((SessionRecord::decode(value)?, revision)),
            Space::Cursor => self.cursor = Some(CursorRecord::decode(value)?),
            Space::Filter => {
                let filter = Box::from(core::str::from_utf8(tail).ok()?);
                self.filters.push((filter, RawFilter::decode(value)?, revision));
            }
            Space::Inbound => self.inbound.push(parse_inbound_tail(tail)?),
            Space::Window
            | Space::Group
            | Space::Watermark
            | Space::Admin
            | Space::Node
            | Space::Outbox
            | Space::Owner => {}
        }
        Some(())
    }
}

/// Records collected until the restore ends.
#[derive(Debug, Default)]
pub(crate) struct Restoring {
    sessions: Collected,
    watermarks: BTreeMap<(TenantId, u16), (u64, Position)>,
}

crate::field::fields! { Restoring { sessions, watermarks } }

/// The sessions that a restore has built.
#[derive(Default)]
struct Assembled {
    sessions: Vec<SessionId>,
    /// Those that owe a disconnect event.
    owing: Vec<(SessionId, SessionRecord)>,
}

impl Shard {
    pub(crate) fn restore(&mut self, record: &Restored) {
        match record {
            // A cluster node starts without any sessions of its own.
            Restored::Key { key, value, revision } if self.cx.is_clustered() => {
                self.record_seen(&CommittedRecord {
                    seq: *revision,
                    key: key.clone(),
                    value: Some(value.clone()),
                });
            }
            Restored::Key { key, value, revision } => {
                if !self.cx.restoring && self.cx.restoring_shards.insert(self.cx.me) {
                    self.cx.restoring_shards.extend((0..self.cx.shards).map(ShardIx));
                }
                if self.restore_key(key, value, *revision).is_none() {
                    let space = key.space().map_or("unknown", space_name);
                    self.cx.log(LogEvent::BadRecord { space });
                }
            }
            Restored::Retained { partition, seq, message } => {
                if self.cx.home(message.tenant) != self.cx.me {
                    return;
                }
                self.cx.set_stored_retained(*partition, *seq, message);
            }
            Restored::End { .. } if !self.cx.restoring => {
                if self.cx.restoring_shards.remove(&self.cx.me) {
                    let tenants = BTreeSet::from_iter(self.restored.sessions.tenants());
                    let sessions = self.assemble_sessions(tenants);
                    self.resume_sessions(sessions);
                    self.groups.read_claimed(&mut self.cx);
                }
            }
            Restored::End { head } => {
                self.cx.clients.head = head.clone();
                self.finish_restoring();
                let head = self.cx.clients.head.clone();
                self.scans.head_moved(&head);
                self.scans.answer_early_gets(&mut self.cx);
            }
        }
    }

    /// Restores one key; `None` if it is malformed.
    fn restore_key(&mut self, key: &Key, value: &[u8], revision: Seq) -> Option<()> {
        let (space, tenant, rest) = key.split()?;
        let Some(tenant) = self.cx.tenancy.registry.id(tenant) else {
            // The key has no tenant, or one that this node does not currently serve. Leave it untouched.
            return Some(());
        };
        if space == Space::Watermark
            && let Some(summaries) = summaries(key, value)
        {
            let at_home = self.cx.home(tenant) == self.cx.me;
            let state = self.cx.tenants.state_mut(tenant)?;
            for Summary { topic, seq, size, expires } in summaries.take_while(|_| at_home) {
                let expires = expires.unwrap_or(Retained::NEVER);
                state
                    .set_retained(topic, Retained { partition: EMBEDDED, seq, message: None, size, expires });
            }
            return Some(());
        }
        match space {
            Space::Watermark => {
                let shard = u16::from_be_bytes(rest.try_into().ok()?);
                self.restored.watermarks.insert((tenant, shard), decode_watermark(value)?);
                return Some(());
            }
            Space::Group => {
                let at = rest.iter().position(|b| *b == 0)?;
                let group: Box<str> = Box::from(core::str::from_utf8(&rest[..at]).ok()?);
                let filter: Box<str> = Box::from(core::str::from_utf8(&rest[at + 1..]).ok()?);
                if self.cx.leader_of(tenant, &group, &filter) == self.cx.me {
                    self.groups.restore_cursor((tenant, group, filter), GroupCursor::decode(value)?);
                }
                return Some(());
            }
            // These spaces never occur under a tenant's name, so the key is invalid.
            Space::Admin | Space::Node | Space::Outbox | Space::Owner => return None,
            Space::Session | Space::Filter | Space::Cursor | Space::Window | Space::Inbound => {}
        }
        let end = rest.iter().position(|b| *b == 0).unwrap_or(rest.len());
        let client = core::str::from_utf8(&rest[..end]).ok()?;
        let tail = rest.get(end + 1..).unwrap_or_default();
        if self.cx.shard_for(tenant, client) != self.cx.me {
            return Some(());
        }
        self.restored
            .sessions
            .push(tenant, RawRecord { space, client_id: client.as_bytes(), tail, value, revision });
        Some(())
    }

    fn finish_restoring(&mut self) {
        self.cx.restoring = false;
        let sessions = self.assemble_sessions(self.cx.tenancy.registry.ids().collect());
        self.begin_lease();
        self.scans.cache().load_limited(&mut self.cx, &self.quotas);
        self.resume_sessions(sessions);
    }

    /// Builds the sessions that have been collected, and reports the usage of `tenants`.
    fn assemble_sessions(&mut self, tenants: BTreeSet<TenantId>) -> Assembled {
        let Restoring { mut sessions, watermarks } = core::mem::take(&mut self.restored);
        sessions.sort();
        let mut orphans = Vec::new();
        let mut assembled = Assembled::default();
        let mut changes: BTreeMap<TenantId, Vec<InterestChange>> = BTreeMap::new();
        for (tenant, client_id, records) in sessions.sessions() {
            let Ok(client_id) = core::str::from_utf8(client_id).map(Box::from) else { continue };
            let parts = self.decode_session(tenant, records);
            let owner = parts.record.as_ref().map(|(record, _)| record.owner);
            let watermark = owner.and_then(|owner| watermarks.get(&(tenant, owner)));
            let changes = changes.entry(tenant).or_default();
            let record = parts.record.as_ref().map(|(record, _)| record);
            let owed = record.filter(|record| record.flags.owes_disconnect).cloned();
            let id = self.assemble_session(tenant, client_id, parts, watermark, &mut orphans, changes);
            let Some(id) = id else { continue };
            let is_owing = owed.is_some();
            assembled.owing.extend(owed.map(|record| (id, record)));
            if is_owing || !self.put_to_rest(id) {
                assembled.sessions.push(id);
            }
        }
        drop(sessions);
        for changes in changes.into_values() {
            self.cx.announce(changes);
        }
        for tenant in tenants {
            self.quotas.report_usage(&mut self.cx, tenant);
        }
        if self.cx.is_clustered() || !self.groups.is_rejoining() {
            self.announce_restored();
        }
        self.delete_in_portions(orphans);
        self.quotas.respond_to_early_requests(&mut self.cx);
        assembled
    }

    fn decode_session<'a>(
        &mut self,
        tenant: TenantId,
        records: impl Iterator<Item = RawRecord<'a>> + Clone,
    ) -> SessionRecords {
        let mut parts = SessionRecords::default();
        for record in records.clone() {
            if parts.add(record.space, record.tail, record.value, record.revision).is_none() {
                self.cx.log(LogEvent::BadRecord { space: space_name(record.space) });
            }
        }
        if parts.record.is_none() {
            let key_of = |record: RawRecord<'_>| match record.tail {
                [] => self.cx.tenants.key(tenant, record.space, &[record.client_id]),
                tail => self.cx.tenants.key(tenant, record.space, &[record.client_id, tail]),
            };
            parts.keys.extend(records.map(key_of));
        }
        parts
    }

    /// Resumes and packs a restored session at once if that only schedules its expiry, and then returns true. A fleet would
    /// otherwise take several times its memory during a restart.
    fn put_to_rest(&mut self, id: SessionId) -> bool {
        let is_waiting =
            self.cx.clients.session(id).is_some_and(|s| s.is_at_rest() && s.outlives_connection());
        if !is_waiting || offline::refuses_new(&self.cx.clients.settings) {
            return false;
        }
        self.after_restart(id);
        self.cx.clients.sessions.pack_resting();
        true
    }

    fn resume_sessions(&mut self, assembled: Assembled) {
        for (id, record) in assembled.owing {
            self.report_failed_connection(id, &record);
        }
        for id in assembled.sessions {
            self.after_restart(id);
        }
    }

    /// Appends the disconnect event of a client that was connected when the node failed, once.
    fn report_failed_connection(&mut self, id: SessionId, record: &SessionRecord) {
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let (tenant, client_id) = session.client_key();
        let stays = session.outlives_connection();
        if client_events::emit_owed(&mut self.cx, (tenant, &client_id), record) && stays {
            self.persistence.store_offline(&mut self.cx, id);
        }
    }

    /// Sends an empty interest change to tell the other shards that all restored interest has been announced.
    /// A group led by another shard is announced by that shard, once this shard's sessions have joined it.
    pub(crate) fn announce_restored(&mut self) {
        let token = self.cx.new_token();
        for peer in self.cx.peers() {
            self.cx.send(peer, PeerMsg::Interest { token, changes: Vec::new() });
        }
    }

    /// Builds a session from its records. Keys that belong to no current session are added to `orphans`.
    fn assemble_session(
        &mut self,
        tenant: TenantId,
        client_id: Box<str>,
        mut parts: SessionRecords,
        watermark: Option<&(u64, Position)>,
        orphans: &mut Vec<Key>,
        changes: &mut Vec<InterestChange>,
    ) -> Option<SessionId> {
        let Some((record, revision)) = parts.record else {
            orphans.extend(parts.keys);
            return None;
        };
        // An earlier session of this client can leave records behind if its deletes failed.
        let uid = record.uid;
        let has_inflight = parts.cursor.as_ref().is_some_and(|cursor| !cursor.inflight.is_empty());
        let client = client_id.clone();
        let mut stale = |space, parts: &[&[u8]]| {
            orphans.push(self.cx.tenants.key(tenant, space, parts));
        };
        let mut subscribed = Vec::new();
        let mut removed = Vec::new();
        for (filter, raw, revision) in parts.filters {
            match raw.of(uid) {
                StoredFilter::Subscribed(record) => subscribed.push((filter, record, revision)),
                StoredFilter::Removed { .. } if has_inflight => removed.push(filter),
                StoredFilter::Removed { .. } | StoredFilter::Leftover => {
                    stale(Space::Filter, &[client.as_bytes(), filter.as_bytes()])
                }
            }
        }
        for (id, owner) in parts.inbound.iter().filter(|(_, owner)| *owner != uid) {
            stale(Space::Inbound, &[client.as_bytes(), &inbound_tail(*owner, *id)]);
        }
        parts.inbound.retain(|(_, owner)| *owner == uid);
        let cursor = parts.cursor.filter(|c| c.owner == uid).unwrap_or_default();
        let may_repeat = has_unlisted_deliveries(&record);
        let id = self.rebuild(tenant, client_id, record, revision, watermark, &cursor);
        if let Some(session) = self.cx.clients.session(id) {
            parts.inbound.into_iter().for_each(|(packet_id, _)| session.inbound_mut().accept(packet_id));
        }
        let progress = cursor.history_by_filter();
        for (filter, record, revision) in subscribed {
            let number = record.replay;
            let revision = record.written.clone().unwrap_or_else(|| Position::at(EMBEDDED, revision));
            self.restore_filter(id, filter.clone(), record, progress.get(&*filter).copied(), changes);
            self.restore_replay(id, &filter, number, &cursor, revision);
        }
        if may_repeat {
            let head = self.cx.clients.head.clone();
            self.cx.clients.live_session(id)?.assume_sent_up_to(head);
        }
        let session = self.cx.clients.live_session(id)?;
        session.end_downgrades(&cursor.base);
        for filter in &removed {
            session.stored_mut().keep_removed(filter.clone());
        }
        for filter in removed {
            self.groups.resume_departure(&mut self.cx, id, &filter);
        }
        Some(id)
    }

    /// Builds a session that this node has taken over from its stored `records`.
    pub(crate) fn rebuild_from(
        &mut self,
        client: &ClientKey,
        records: Vec<(Key, Bytes, Seq)>,
    ) -> Option<SessionId> {
        let mut parts = SessionRecords::default();
        for (key, value, revision) in records {
            let Some((space, _, rest)) = key.split() else { continue };
            let end = rest.iter().position(|b| *b == 0).unwrap_or(rest.len());
            let tail = rest.get(end + 1..).unwrap_or_default().to_vec();
            if parts.add(space, &tail, &value, revision).is_none() {
                self.cx.log(LogEvent::BadRecord { space: space_name(space) });
            }
            parts.keys.push(key);
        }
        let mut orphans = Vec::new();
        let mut changes = Vec::new();
        let (tenant, name) = client.clone();
        let id = self.assemble_session(tenant, name, parts, None, &mut orphans, &mut changes);
        self.cx.announce(changes);
        if let Some(session) = id.and_then(|id| self.cx.clients.session(id)) {
            let filters = session.counted_subscriptions();
            let persistent = session.counts_as_persistent();
            self.quotas.charge(&mut self.cx, tenant, Row::PersistentSessions, u64::from(persistent));
            self.quotas.charge(&mut self.cx, tenant, Row::Subscriptions, filters);
        }
        if let Some(id) = id
            && !orphans.is_empty()
        {
            let writes = orphans.into_iter().map(|key| Write::Delete { key, expect: Expect::Any }).collect();
            self.commit_undo(id, writes);
        }
        id
    }

    /// Adds an offline session with the log position and in-flight messages of its cursor. The bodies of
    /// those messages are reloaded when the client connects. `watermark` is the run ID of the session's
    /// previous shard, and the log position that the idle sessions there had reached.
    fn rebuild(
        &mut self,
        tenant: TenantId,
        client_id: Box<str>,
        mut record: SessionRecord,
        revision: Seq,
        watermark: Option<&(u64, Position)>,
        cursor: &CursorRecord,
    ) -> SessionId {
        let now = self.cx.clients.now;
        let permissions =
            permissions::resolve(&self.cx, tenant, record.principal.as_deref(), &client_id, &record.claims);
        let was_online = record.away_since.is_none();
        super::presence::mark_if_connected(&self.cx, tenant, &client_id, &mut record);
        let mut session = Session::restored(Mount::new(tenant), client_id, record, revision, now);
        session.set_permissions(permissions);
        let mut base = cursor.base.clone();
        if was_online
            && let Some((run, watermark)) = watermark
            && cursor.stamp.idle_run() == *run
        {
            // The session was live, and its cursor lists every delivery that was unfinished at the watermark.
            for (partition, seq) in watermark.iter() {
                base.raise(partition, seq);
            }
        }
        if is_planted(Planted::DuplicateOnResume) {
            cursor.inflight.iter().for_each(|e| base.lower(e.pos.0, Seq(e.pos.1.0.saturating_sub(1))));
        }
        *session.feed_mut() = Feed::reading_from(base);
        for entry in &cursor.inflight {
            let packet_id = entry.packet_id;
            let serial = 0;
            let mut source = if entry.apart { Source::Live } else { Source::Log };
            if let Some(name) = &entry.name {
                source = Source::Retained { replay: Default::default() };
                session.replays_mut().add_missing_body(packet_id, name.clone());
            }
            session.window_mut().push(Inflight {
                packet_id,
                serial,
                message: None,
                pos: Some(entry.pos).filter(|(_, seq)| *seq > Seq(0)),
                source,
                qos: entry.qos,
                retain: entry.retain,
                sub_ids: SmallVec::from(&entry.sub_ids[..]),
                stage: if entry.released { Stage::Released } else { Stage::Sent },
                is_command: false,
                sent: false,
                is_purged: false,
                needs: 0,
            });
        }
        session.replays_mut().resume_numbers(cursor.replays_upto);
        session.window_mut().resume_ids();
        self.add_session(session)
    }

    /// Restores the unfinished retained replay of a filter.
    fn restore_replay(
        &mut self,
        id: SessionId,
        filter: &str,
        number: u64,
        cursor: &CursorRecord,
        revision: Position,
    ) {
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let Some(subscription) =
            session.subscriptions().get(filter).cloned().debug_expect("the filter was just restored")
        else {
            return;
        };
        session.replays_mut().restore(filter, number, cursor, revision, &subscription);
    }

    /// Restores one subscription. A shared one rejoins its group. For any other, the interest that the other
    /// shards must learn of is added to `changes`.
    pub(super) fn restore_filter(
        &mut self,
        id: SessionId,
        filter: Box<str>,
        record: FilterRecord,
        received: Option<&Position>,
        changes: &mut Vec<InterestChange>,
    ) {
        let me = self.cx.me;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let tenant_id = session.tenant();
        let persistent = session.is_persistent();
        let uid = session.uid();
        let options: SubOptions = record.options;
        let start = record.start.clone();
        let mut subscription = Subscription::restored(record);
        if let Some(received) = received {
            for at in received.iter() {
                subscription.receive(at);
            }
        }
        let durable = subscription.is_durable();
        let mount = session.mount();
        let is_counted = crate::identity::is_counted_filter(session.client_id(), &filter);
        session.subscribe(filter.clone(), subscription);
        let shared = topic::split_share(&filter).ok().flatten();
        let Some(tenant) = self.cx.tenants.live_mut(tenant_id) else { return };
        tenant.counters.subscriptions += u64::from(is_counted);
        match shared {
            None => {
                let Some(mut entry) = self.cx.tenants.filter(mount.mount(&filter)) else { return };
                changes.extend(entry.add_live());
                if persistent && durable {
                    changes.extend(entry.add_durable());
                }
                self.cx.add_demand(tenant_id, &filter);
            }
            Some(shared) => {
                let token = self.cx.new_token();
                let holds = started::started_group_deliveries(&mut self.cx.clients, id, &filter);
                let since = sharing::revision_of(&mut self.cx.clients, id);
                self.groups.expect_rejoin(token, filter.clone());
                let join = GroupJoin {
                    tenant: tenant_id,
                    group: Box::from(shared.group),
                    filter: Box::from(shared.filter),
                    member: MemberRef { shard: me, session: id, uid },
                    qos: options.qos,
                    persistent,
                    window: 0,
                    start: Some(start),
                    since,
                    holds,
                    token,
                };
                self.groups.send_join(&mut self.cx, join);
            }
        }
    }

    /// Ends a restored session or schedules its deadlines. If it was connected when the node failed, its will
    /// delay and expiry count from the restart, because the client could not reconnect earlier.
    pub(crate) fn after_restart(&mut self, id: SessionId) {
        let redirected = self.awaits_redirect(id);
        let Some(session) = self.cx.clients.live_session(id) else { return };
        if !session.outlives_connection() && !redirected && !session.presence().is_owed() {
            let writes = self.end_session_writes(id);
            self.commit_end(writes);
            return;
        }
        // The expiry times in its backlog are unknown.
        let tenant = session.tenant();
        self.expiry.schedule(tenant, self.cx.clients.now.wall);
        self.schedule_deadlines(id);
        self.schedule_remaining_expiry(id);
        delayed::resume(self, id);
        offline::watch_backlog(&mut self.cx, id);
        self.cx.clients.sessions.may_rest(id.idx);
    }
}

fn space_name(space: Space) -> &'static str {
    match space {
        Space::Session => "session",
        Space::Filter => "filter",
        Space::Cursor => "cursor",
        Space::Window => "window",
        Space::Inbound => "inbound",
        Space::Group => "group",
        Space::Watermark => "watermark",
        Space::Admin => "admin",
        Space::Node => "node",
        Space::Outbox => "outbox",
        Space::Owner => "owner",
    }
}
