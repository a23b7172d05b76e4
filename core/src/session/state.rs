//! [`Session`], the state that the broker keeps for one client ID, and the methods that change it.
//!
//! A session is *attached* while it has a connection, and offline (`away`) otherwise. If it is persistent or
//! has a will, it also has a *record* in the store, and it is *busy* while that record is being written. Its
//! *cursor* is the stored form of its progress in the message log. A *replay* is the delivery of retained
//! messages after a SUBSCRIBE.

mod connection;
mod denied_subscriptions;
pub(super) mod packed;
mod subscriptions;

pub(crate) use self::connection::Login;

use self::denied_subscriptions::is_out_of_reach;
use super::log_scope::LogScope;
use super::shared_index::SharedIndex;
use crate::authz::{Principal, Verdict, private_topics};
use crate::conn::disconnected::Disconnected;
use crate::conn::handshake::Admission;
use crate::field::{put_skipped, take_default};
use crate::identity::{Claims, ClientType};
use crate::ids::{ConnId, NodeId, SessionUid, ShardIx, TenantId};
use crate::message::QoS;
use crate::peer::GroupRef;
use crate::session::backlog::Backlog;
use crate::session::feed::{Feed, Queued, Source};
use crate::session::inbound::InboundIds;
use crate::session::maybe_sent::MaybeSent;
use crate::session::presence::Presence;
use crate::session::record::{SessionFlags, SessionRecord};
use crate::session::replays::Replays;
use crate::session::stored::Stored;
use crate::session::will::Will;
use crate::session::window::{DeliveryWindow, Stage};
use crate::session::{ClientKey, ExpiryClock, OfflinePeriod, Subscription, client_type};
use crate::settings::Settings;
use crate::sparse::Sparse;
use crate::store::position::{Position, Seq};
use crate::sys::drops::{Party, Role};
use crate::tenant::mount::Mount;
use crate::tenant::registry::Registry;
use crate::time::Now;
use crate::timeline::Downtime;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The server-side state of one client.
///
/// It never has both a connection and an offline period. Once persistent, it stays so. While its record is being written,
/// no connection is attached to it; the latest CONNECT waits instead.
#[derive(Debug)]
pub(crate) struct Session {
    conn: Option<ConnId>,
    /// The session's tenant, in the form that qualifies the client's topics with it.
    mount: Mount,
    /// Distinguishes this session from earlier and later ones with the same client ID.
    uid: SessionUid,
    /// The messages that wait to be sent, and the read position in the log.
    feed: Feed,
    /// The outbound QoS 1 and 2 messages whose exchanges have not finished.
    window: DeliveryWindow,
    maybe_sent: MaybeSent,
    /// The session outlives its connection.
    persistent: bool,
    client_id: Box<str>,
    /// The user that owns the session; `None` if anonymous.
    principal: Option<Box<str>>,
    /// See [`SessionFlags::has_listed_owner`].
    has_listed_owner: bool,
    /// Claims from the credential of its last connection.
    claims: Claims,
    /// Its permissions; `None` if everything is allowed.
    permissions: Option<Box<Principal>>,
    /// Session Expiry Interval in seconds; `u32::MAX` means never.
    expiry_secs: u32,
    expiry_clock: ExpiryClock,
    /// Increases with each connection.
    epoch: u64,
    /// The state of the session's writes to the store.
    stored: Sparse<Stored>,
    /// Keyed by the filter as the client sent it, including any `$share/…` prefix. Ordered for determinism.
    subscriptions: Sparse<BTreeMap<Box<str>, Subscription>>,
    /// Their estimated memory, or 0 after a snapshot, which omits it.
    subscription_bytes: u32,
    shared_index: SharedIndex,
    /// The packet IDs of inbound QoS 2 messages that await PUBREL.
    inbound: Sparse<InboundIds>,
    will: Option<Box<Will>>,
    /// Set while the session is offline.
    away: Option<Box<OfflinePeriod>>,
    presence: Presence,
    /// The client was redirected to another node, and its will is held back while it reconnects there.
    redirected: bool,
    /// Size of the offline backlog. Tracked only if a full backlog refuses new messages.
    backlog: Option<Box<Backlog>>,
    /// The bodies of in-flight messages are being reloaded after a restart.
    reloading: bool,
    /// Number of retained scans that are waiting for room in the queue.
    scans: u32,
    /// Unfinished retained replays.
    replays: Replays,
    /// A write of the session record is in flight, so its revision is unknown.
    busy: bool,
    /// A connection that was admitted while the session was `busy`.
    waiting: Option<Box<(ConnId, Box<Admission>)>>,
    log_scope: Sparse<LogScope>,
    /// How the last connection ended. Not persisted.
    last_disconnect: Option<Disconnected>,
}

crate::field::fields! {
    Session {
        conn, mount, uid, feed, window, maybe_sent, persistent, client_id, has_listed_owner, principal, claims, permissions, expiry_secs, epoch, stored,
        subscriptions, inbound, will, away, presence, redirected, backlog, reloading, scans, replays, busy, waiting, log_scope,
        last_disconnect, expiry_clock;
        subscription_bytes(put_skipped, take_default), shared_index(put_skipped, take_default)
    }
}

/// Identity and the parts that keep their own invariants.
impl Session {
    pub const fn conn(&self) -> Option<ConnId> {
        self.conn
    }

    pub const fn mount(&self) -> Mount {
        self.mount
    }

    pub const fn uid(&self) -> SessionUid {
        self.uid
    }

    pub const fn is_persistent(&self) -> bool {
        self.persistent
    }

    pub const fn claims(&self) -> &Claims {
        &self.claims
    }

    pub const fn expiry_secs(&self) -> u32 {
        self.expiry_secs
    }

    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn away(&self) -> Option<OfflinePeriod> {
        self.away.as_deref().copied()
    }

    pub const fn last_disconnect(&self) -> Option<Disconnected> {
        self.last_disconnect
    }

    pub fn presence(&self) -> Presence {
        self.presence
    }

    pub fn presence_mut(&mut self) -> &mut Presence {
        &mut self.presence
    }

    pub const fn is_redirected(&self) -> bool {
        self.redirected
    }

    pub const fn feed(&self) -> &Feed {
        &self.feed
    }

    pub const fn feed_mut(&mut self) -> &mut Feed {
        &mut self.feed
    }

    pub const fn window(&self) -> &DeliveryWindow {
        &self.window
    }

    pub const fn window_mut(&mut self) -> &mut DeliveryWindow {
        &mut self.window
    }

    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    pub fn stored_mut(&mut self) -> &mut Stored {
        &mut self.stored
    }

    pub fn inbound(&self) -> &InboundIds {
        &self.inbound
    }

    pub fn inbound_mut(&mut self) -> &mut InboundIds {
        &mut self.inbound
    }

    pub const fn replays(&self) -> &Replays {
        &self.replays
    }

    pub const fn replays_mut(&mut self) -> &mut Replays {
        &mut self.replays
    }

    /// The queue together with the window that its messages move to.
    pub const fn feed_and_window_mut(&mut self) -> (&Feed, &mut DeliveryWindow) {
        (&self.feed, &mut self.window)
    }

    pub const fn tenant(&self) -> TenantId {
        self.mount.tenant()
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    pub fn client_key(&self) -> ClientKey {
        (self.tenant(), self.client_id.clone())
    }

    /// Whether it counts as one of its tenant's persistent sessions.
    pub fn counts_as_persistent(&self) -> bool {
        self.is_persistent() && !crate::identity::is_exempt_session(self.client_id())
    }

    /// Whether it acts for the broker itself, unlike a hidden client that acts for a caller of the API.
    pub fn is_privileged(&self) -> bool {
        self.client_id().starts_with(crate::identity::CONNECTOR_PREFIX)
            && self.principal() == Some(crate::identity::CONNECTOR_USER)
    }

    /// Whether a topic is one of those for its connector's dead letters. Rules apply only to the messages' own topics.
    pub fn owns_dead_letter_topic(&self, topic: &str) -> bool {
        crate::identity::is_own_dead_letter_topic(self.client_id(), topic) && self.is_privileged()
    }

    /// Whether the session receives a logged message with these properties only live, like any other QoS 0 message.
    #[inline]
    pub fn receives_only_live(&self, props: &[u8]) -> bool {
        crate::origin::is_history_only(props)
            && !self.client_id().starts_with(crate::identity::CONNECTOR_PREFIX)
    }

    /// The QoS at which a logged message is delivered. A connector acknowledges the QoS 0 messages that were stored for
    /// it, or it would lose those that its target has not taken yet.
    #[inline]
    pub fn qos_of_logged(&self, message: &crate::message::MessageParts<'_>, granted: QoS) -> QoS {
        let is_raised = message.qos == QoS::AtMostOnce
            && crate::origin::is_stored_qos0(message.props)
            && self.client_id().starts_with(crate::identity::CONNECTOR_PREFIX);
        granted.min(if is_raised { QoS::AtLeastOnce } else { message.qos })
    }

    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// The type that the credential names, or else the type that the client ID implies.
    pub fn client_type(&self, settings: &Settings) -> ClientType {
        client_type(&self.claims, &self.client_id, &settings.application_clients)
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.feed.boxed_bytes()
            + self.window.boxed_bytes()
            + self.subscriptions.boxed_bytes()
            + self.log_scope.boxed_bytes()
            + self.stored.boxed_bytes()
            + self.inbound.boxed_bytes()
            + self.away.as_deref().map_or(0, size_of_val)
    }
}

/// Creation, and the stored record.
impl Session {
    /// A session without a connection or a record.
    pub fn new(mount: Mount, uid: SessionUid, client_id: Box<str>, principal: Option<Box<str>>) -> Session {
        Session {
            conn: None,
            mount,
            uid,
            feed: Feed::default(),
            maybe_sent: Default::default(),
            has_listed_owner: Default::default(),
            window: DeliveryWindow::default(),
            persistent: false,
            client_id,
            principal,
            claims: Claims::default(),
            permissions: None,
            expiry_secs: 0,
            expiry_clock: ExpiryClock::Elapsed,
            epoch: 0,
            stored: Sparse::default(),
            subscriptions: Sparse::default(),
            subscription_bytes: 0,
            shared_index: SharedIndex::default(),
            inbound: Sparse::default(),
            will: None,
            away: None,
            presence: Default::default(),
            redirected: false,
            backlog: None,
            reloading: false,
            scans: 0,
            replays: Replays::default(),
            busy: false,
            waiting: None,
            log_scope: Sparse::default(),
            last_disconnect: None,
        }
    }

    /// An offline session from its record. If its client was connected, the offline period starts `now`.
    pub fn restored(
        mount: Mount,
        client_id: Box<str>,
        record: SessionRecord,
        revision: Seq,
        now: Now,
    ) -> Session {
        let mut session = Session {
            has_listed_owner: record.flags.has_listed_owner,
            claims: record.claims,
            persistent: record.persistent,
            expiry_secs: record.expiry_secs,
            expiry_clock: record.flags.expiry_clock,
            epoch: record.epoch,
            will: record.will.map(Box::new),
            redirected: record.moved,
            away: Some(Box::new(OfflinePeriod::restored(record.away_since.unwrap_or(now.wall), now))),
            ..Session::new(mount, record.uid, client_id, record.principal)
        };
        session.stored.confirm_revision(Some(revision));
        session.presence = Presence::new(record.flags.owes_presence);
        session
    }

    /// The record that names this shard and node as the owner.
    pub fn to_record(&self, owner: ShardIx, node: NodeId) -> SessionRecord {
        let flags = SessionFlags {
            owes_presence: self.presence.is_owed(),
            has_unlisted_deliveries: self.has_unlisted_deliveries(),
            has_listed_owner: self.has_listed_owner,
            expiry_clock: self.expiry_clock,
            ..SessionFlags::default()
        };
        SessionRecord {
            uid: self.uid,
            epoch: self.epoch,
            owner: owner.0,
            node,
            cursor_page: None,
            persistent: self.persistent,
            expiry_secs: self.expiry_secs,
            away_since: self.away().map(|away| away.since),
            moved: self.redirected,
            principal: self.principal.clone(),
            claims: self.claims.clone(),
            will: self.will.as_deref().filter(|will| will.may_be_published()).cloned(),
            flags,
        }
    }

    /// Notes that the client may have received any message up to `head`, and those of the unfinished retained replays.
    pub fn assume_sent_up_to(&mut self, head: Position) {
        let last_replay = self.replays.iter().map(|replay| replay.number).max().unwrap_or(0);
        self.maybe_sent = MaybeSent::up_to(head, last_replay);
    }

    /// Whether the client may have received messages that are still in its backlog.
    pub fn has_unlisted_deliveries(&self) -> bool {
        !self.maybe_sent.is_empty()
    }

    /// Notes that a node that lost the session while the client was connected may have gone on delivering up to `head`.
    pub fn extend_unlisted_deliveries(&mut self, head: &Position) {
        self.maybe_sent.extend_to(head);
    }

    /// Whether an earlier connection may have received the first queued message.
    #[inline]
    pub fn may_repeat_next(&self) -> bool {
        self.feed.pending().front().is_some_and(|next| self.maybe_sent.contains(next))
    }

    /// Whether the session has a record, as far as this shard knows.
    pub fn is_stored(&self) -> bool {
        self.stored.revision().is_some()
    }

    /// Whether a CONNECT has to write the record.
    pub fn needs_record(&self) -> bool {
        self.persistent || self.will.is_some() || self.is_stored()
    }

    /// Whether a write of the record is in flight.
    pub const fn is_busy(&self) -> bool {
        self.busy
    }

    pub const fn begin_record_write(&mut self) {
        self.busy = true;
    }

    /// Returns the CONNECT that has waited for the write.
    #[must_use]
    pub fn end_record_write(&mut self) -> Option<(ConnId, Box<Admission>)> {
        self.busy = false;
        self.waiting.take().map(|waiting| *waiting)
    }

    /// Makes a CONNECT wait for the write in flight. Only the latest waits, so this returns the one that it displaces.
    #[must_use]
    pub fn wait_for_record(&mut self, conn: ConnId, admission: Box<Admission>) -> Option<ConnId> {
        debug_assert!(self.busy);
        self.waiting.replace(Box::new((conn, admission))).map(|displaced| displaced.0)
    }

    pub const fn has_waiting_connect(&self) -> bool {
        self.waiting.is_some()
    }

    pub fn take_waiting_connect(&mut self) -> Option<(ConnId, Box<Admission>)> {
        self.waiting.take().map(|waiting| *waiting)
    }

    /// Gives the session up to another node: it will end without a write or a will. A persistent session continues there
    /// and keeps its group memberships, which are returned.
    pub fn disown(&mut self) -> Vec<GroupRef> {
        self.will = None;
        self.expiry_secs = 0;
        self.busy = false;
        self.stored.confirm_revision(None);
        self.presence = Presence::default();
        self.shared_index = SharedIndex::default();
        if !self.persistent {
            return Vec::new();
        }
        self.subscriptions.values_mut().filter_map(Subscription::forget_group).collect()
    }
}

/// The will.
impl Session {
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Removes the will, to publish or discard it.
    pub const fn take_will(&mut self) -> Option<Box<Will>> {
        self.will.take()
    }

    /// Puts back a will that was not published.
    pub fn return_will(&mut self, will: Box<Will>) {
        self.will = Some(will);
    }
}

/// Permissions.
impl Session {
    /// `None` if everything is allowed.
    pub fn permissions(&self) -> Option<&Principal> {
        self.permissions.as_deref()
    }

    pub fn set_permissions(&mut self, permissions: Option<Box<Principal>>) {
        self.permissions = permissions;
        self.mark_denied_subscriptions();
    }

    /// Applies the claims of a new credential, and returns true if they differ. The address, the listener and its mount point
    /// belong to the connection, so they stay.
    pub fn renew_claims(&mut self, claims: Claims) -> bool {
        let claims = Claims { source: self.claims.source, ..claims }
            .with_listener(self.claims.listener())
            .with_mount_point(self.claims.mount_point())
            .with_deleted_user(self.claims.has_deleted_user());
        let changed = self.claims != claims;
        if changed {
            self.claims = claims;
        }
        changed
    }

    #[inline]
    pub fn may_receive(&self, topic: &str, props: &[u8]) -> bool {
        if private_topics::is_private(topic) && self.private_denial(topic).is_some() {
            return false;
        }
        match self.permissions() {
            Some(p) => p.may_read(topic, props) && !is_out_of_reach(p, &self.subscriptions, topic),
            None => !crate::erasure::is_blank(props),
        }
    }

    #[cold]
    fn private_denial(&self, filter: &str) -> Option<Verdict> {
        private_topics::denial(self.principal(), &self.claims, self.permissions(), filter)
    }

    /// The work that one check of its permissions is charged. A few rules are free, so that ordinary traffic never ends a step.
    #[inline]
    pub fn rule_work(&self) -> usize {
        const FREE_RULES: usize = 16;
        let Some(permissions) = self.permissions() else { return 0 };
        let filters = if permissions.has_denied_subscriptions() { self.subscriptions.len() } else { 0 };
        (permissions.rule_count() + filters).saturating_sub(FREE_RULES)
    }

    /// Removes the queued messages that the client may no longer receive, and passes each to `denied`. Returns true if
    /// there were any. Logged messages that the cursor cannot pass yet stay until their turn, or they could be counted twice.
    pub fn remove_denied(&mut self, mut denied: impl FnMut(&Party<'_>, &Queued)) -> bool {
        let Some(permissions) = self.permissions.as_deref() else { return false };
        if permissions.reads_everything() && !permissions.has_denied_subscriptions() {
            return false;
        }
        let subscriptions = &*self.subscriptions;
        let receiver = Party { tenant: self.tenant(), role: Role::Receiver, name: &self.client_id };
        let mut holds_cursor = false;
        let removed = self.feed.retain(|queued| {
            let is_logged = queued.source == Source::Log;
            let topic = queued.message.topic();
            let stays = is_logged && holds_cursor
                || permissions.may_read(topic, queued.message.stored_props())
                    && !is_out_of_reach(permissions, subscriptions, topic);
            holds_cursor |= is_logged && stays;
            if !stays {
                denied(&receiver, queued);
            }
            stays
        });
        if removed > 0 {
            self.replays.recount(&self.feed);
        }
        removed > 0
    }
}

/// Deliveries.
impl Session {
    /// Records that the stored cursor of a persistent session is out of date. Returns true if the session has to be added
    /// to the next flush.
    pub fn mark_cursor_moved(&mut self) -> bool {
        self.persistent && self.stored.mark_moved()
    }

    /// Makes the QoS 2 exchange at `index` of the window wait for a cursor write before its PUBREL. Returns true if that
    /// write has to be requested.
    pub fn begin_release(&mut self, index: usize) -> bool {
        if let Some(entry) = self.window.get_mut(index) {
            entry.stage = Stage::Releasing;
            entry.needs = self.stored.version() + 1;
        }
        self.stored.want_cursor()
    }

    /// Keeps only the queued messages that `keep` selects, and updates the progress of the retained replays.
    pub fn retain_queued(&mut self, keep: impl FnMut(&Queued) -> bool) {
        self.feed.retain(keep);
        self.replays.recount(&self.feed);
    }

    /// Whether anything waits for room in the window or in the socket buffer.
    pub fn has_more_to_send(&self) -> bool {
        !self.feed.pending().is_empty() || self.feed.is_behind() || self.has_scans()
    }

    /// Whether the bodies of in-flight messages are being reloaded. Nothing is sent meanwhile.
    pub const fn is_reloading(&self) -> bool {
        self.reloading
    }

    pub const fn set_reloading(&mut self, reloading: bool) {
        self.reloading = reloading;
    }

    pub const fn has_scans(&self) -> bool {
        self.scans > 0
    }

    pub const fn set_scan_count(&mut self, scans: u32) {
        self.scans = scans;
    }

    /// The measured backlog, if it is being tracked.
    pub fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        self.backlog.as_deref_mut()
    }

    pub const fn tracks_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    pub fn track_backlog(&mut self) {
        debug_assert!(self.persistent && self.conn.is_none() && self.backlog.is_none());
        self.backlog = Some(Box::default());
    }

    pub fn untrack_backlog(&mut self) {
        let backlog = self.backlog.take();
        debug_assert!(
            backlog.is_none_or(|backlog| !backlog.is_full()),
            "the other shards still count it as full"
        );
    }

    /// Whether the session has expired but has not been removed yet [MQTT-4.1.0-2]. This happens after a node
    /// failure, because the other nodes wait before they take over its sessions.
    pub fn is_over(&self, downtime: &Downtime, registry: &Registry, now: Now) -> bool {
        let left = |away: OfflinePeriod| away.millis_left(self.lifetime_secs(downtime, registry, now), now);
        self.conn.is_none() && self.expiry_secs != u32::MAX && self.away().is_some_and(|away| left(away) == 0)
    }

    /// Identifies the client as a receiver in the drop statistics.
    pub fn receiver(&self) -> Party<'_> {
        Party { tenant: self.mount.tenant(), role: Role::Receiver, name: &self.client_id }
    }

    /// The low-water mark: the session needs nothing from the log up to this position.
    pub fn floor(&self, head: &Position) -> Position {
        self.inflight_floor(&self.feed.floor(head))
    }

    /// `position`, lowered to before the session's in-flight messages.
    pub fn inflight_floor(&self, position: &Position) -> Position {
        let mut floor = position.clone();
        for inflight in self.window.inflight() {
            if let Some((partition, seq)) = inflight.pos {
                floor.lower(partition, Seq(seq.0.saturating_sub(1)));
            }
        }
        floor
    }

    /// Whether an older retained value of `topic` has yet to be sent. A newer one must not overtake it.
    pub fn has_unsent_retained(&self, topic: &str) -> bool {
        self.feed.pending().iter().any(|q| q.message.retain && q.message.topic() == topic)
            || self.window.is_reserving(topic)
    }

    /// Whether the session's low-water mark restricts trimming of the log.
    pub fn needs_log(&self) -> bool {
        self.persistent || self.feed.is_behind()
    }

    /// Whether the client was redirected to another node and its will is still held back, for at most `hold_secs`.
    pub fn awaits_redirect(&self, hold_secs: u32, now: Now) -> bool {
        let holds_will = self.redirected && self.will.is_some() && self.conn.is_none();
        holds_will && self.away().is_some_and(|away| away.millis_left(hold_secs, now) > 0)
    }

    /// Milliseconds until the session has been offline for `secs` seconds. A redirected client with a will
    /// gets at least `hold_secs`.
    pub fn offline_millis_left(&self, secs: u32, hold_secs: u32, now: Now) -> u64 {
        let secs = if self.redirected && self.will.is_some() { secs.max(hold_secs) } else { secs };
        self.away().map_or(0, |away| away.millis_left(secs, now))
    }
}
