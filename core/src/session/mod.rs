//! Session state: everything that belongs to a client ID, whether the client is online or offline.

pub mod import;
pub mod retained_summary;
pub mod transfer;

pub(crate) mod backlog;
pub(crate) mod deadlines;
pub(crate) mod feed;
pub(crate) mod outflow;
pub(crate) mod outgoing;
pub(crate) mod record;
pub(crate) mod replays;
pub(crate) mod will;

use crate::authz::{Principal, Request};
use crate::codec::SubOptions;
use crate::conn::disconnected::Disconnected;
use crate::conn::handshake::{Admission, Claims};
use crate::identity::ClientType;
use crate::ids::{ConnId, SessionId, SessionUid, TenantId};
use crate::message::QoS;
use crate::peer::GroupRef;
use crate::session::backlog::Backlog;
use crate::session::feed::Feed;
use crate::session::outflow::Outflow;
use crate::session::replays::Replays;
use crate::session::will::Will;
use crate::settings::Settings;
use crate::store::port::LogFilter;
use crate::store::position::{Position, Seq};
use crate::sys::drops::{Party, Role};
use crate::tenant::mount::Mount;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// A tenant and a client ID.
pub(crate) type ClientKey = (TenantId, Box<str>);

/// One subscription of a session.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub options: SubOptions,
    /// Subscription Identifier; 0 = none.
    pub id: u32,
    /// Log position at which the subscription starts. Messages up to here predate it.
    pub start: Position,
    /// Log position at which No Local was turned off. The client's own messages up to here are still
    /// excluded.
    pub own_from: Option<Box<Position>>,
    /// Set for a `$share` filter once the group's leader has responded.
    pub group: Option<GroupRef>,
    /// Identifies the SUBSCRIBE that last changed it, so that a late failure of an earlier one is ignored.
    pub serial: u64,
    /// It has been granted at least once, so a failed change does not remove it.
    pub confirmed: bool,
    /// The commit of an UNSUBSCRIBE for it is in flight.
    pub leaving: bool,
    /// A write of it timed out, so the store may hold it even though it was not granted.
    pub doubtful: bool,
}

impl Subscription {
    /// Whether its messages are queued while the session is offline.
    pub fn is_durable(&self) -> bool {
        self.options.qos > QoS::AtMostOnce
    }
}

/// The state of a session's stored record and cursor. At most one cursor write is in flight.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// Revision of the session record, on which other writes are conditional. `None` if nothing is stored.
    pub revision: Option<Seq>,
    /// In a cluster, the position of the session's last CONNECT in the store's order.
    pub since: Seq,
    /// A write of the record timed out, so the actual revision may be newer than `revision`.
    pub unsure: bool,
    /// Number of cursor writes issued. A packet that needs durable state waits for the next one.
    pub version: u64,
    /// The latest `version` that is known to be stored.
    pub reached: u64,
    /// A packet is waiting for the next cursor write.
    pub wanted: bool,
    /// A cursor write is in flight.
    pub writing: bool,
    /// The cursor has moved since the last write, so the next flush writes it.
    pub moved: bool,
    /// The session went offline, and the store has not yet confirmed the cursor written at that time.
    pub leaving: bool,
    /// The expiry sweep advanced the cursor after it was last written.
    pub swept: bool,
    /// When a failed write is retried.
    pub retry_at: Option<Mono>,
    /// Filters whose stored state is unknown and has to be rewritten.
    pub owed: Option<Box<Owed>>,
}

/// The server-side state of one client.
#[derive(Debug)]
pub(crate) struct Session {
    pub conn: Option<ConnId>,
    pub mount: Mount,
    pub uid: SessionUid,
    pub feed: Feed,
    pub out: Outflow,
    /// The session outlives its connection.
    pub persistent: bool,
    pub client_id: Box<str>,
    /// The user that owns the session; `None` if anonymous.
    pub principal: Option<Box<str>>,
    /// Claims from the credential of its last connection.
    pub claims: Claims,
    /// Its permissions; `None` if everything is allowed.
    pub rights: Option<Box<Principal>>,
    /// Session Expiry Interval in seconds; `u32::MAX` means never.
    pub expiry_secs: u32,
    /// Increases with each connection.
    pub epoch: u64,
    pub stored: Stored,
    /// Keyed by the filter as the client sent it, including any `$share/…` prefix. Ordered for determinism.
    pub subscriptions: BTreeMap<Box<str>, Subscription>,
    /// Packet IDs of inbound QoS 2 messages that are accepted but not yet released [MQTT-4.3.3-10].
    pub inbound: BTreeSet<u16>,
    /// Packet IDs of inbound QoS 2 messages whose write is in flight or timed out. A resend on another
    /// connection is written again, and the store detects whether it is a duplicate.
    pub inbound_unsure: BTreeSet<u16>,
    pub will: Option<Box<Will>>,
    /// Set while the session is offline.
    pub away: Option<Away>,
    /// The client was redirected to another node, and its will is held back while it reconnects there.
    pub moved: bool,
    /// Size of the offline backlog. Tracked only if a full backlog refuses new messages.
    pub backlog: Option<Box<Backlog>>,
    /// The bodies of in-flight messages are being reloaded after a restart.
    pub reviving: bool,
    /// Number of retained scans that are waiting for room in the queue.
    pub scans: u32,
    /// Unfinished retained replays. Allocated on first use.
    pub replays: Option<Box<Replays>>,
    /// A write of the session record is in flight, so its revision is unknown.
    pub busy: bool,
    /// A connection that was admitted while the session was `busy`.
    pub waiting: Option<(ConnId, Box<Admission>)>,
    /// Cached filters for log reads. Built on demand and cleared when the subscriptions change.
    pub log_filters: Option<Arc<[LogFilter]>>,
    /// Logged messages up to this position may predate one of the subscriptions.
    pub newest_start: Position,
    /// How the last connection ended. Not persisted.
    pub last_disconnect: Option<Disconnected>,
}

/// How long a session has been offline. While the process runs, this uses the monotonic clock, so that a wall
/// clock step cannot advance or delay a session's expiry or its will. Across a restart only wall time is
/// available.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Away {
    /// When the session went offline, as stored in its record.
    pub since: Wall,
    /// When the session went offline or, if it was restored, when that happened.
    at: Mono,
    /// Time spent offline before `at`, in ms.
    before: u64,
}

crate::field::fields! { Away { since, at, before } }

impl Away {
    /// Starts an offline period now.
    pub const fn begin(now: Now) -> Away {
        Away { since: now.wall, at: now.mono, before: 0 }
    }

    /// Continues an offline period from a stored record. If the wall clock was set back to before `since`, no
    /// time counts as elapsed.
    pub fn restored(since: Wall, now: Now) -> Away {
        Away { since: since.min(now.wall), at: now.mono, before: now.wall.millis_since(since) }
    }

    /// Milliseconds until the session has been offline for `secs` seconds.
    pub const fn left_of(self, secs: u32, now: Now) -> u64 {
        let passed = self.before.saturating_add(now.mono.micros_since(self.at) / 1000);
        (secs as u64 * 1000).saturating_sub(passed)
    }
}

/// See [`Session::client_type`]. `applications` are client ID patterns.
pub(crate) fn client_type(claims: &Claims, client_id: &str, applications: &[Box<str>]) -> ClientType {
    claims.attribute(ClientType::ATTRIBUTE).and_then(ClientType::parse).unwrap_or_else(|| {
        let matches = applications.iter().any(|pattern| crate::authz::glob_matches(pattern, client_id));
        if matches { ClientType::Application } else { ClientType::Device }
    })
}

impl Session {
    /// The type that the credential names, or else the type that the client ID implies.
    pub fn client_type(&self, settings: &Settings) -> ClientType {
        client_type(&self.claims, &self.client_id, &settings.application_clients)
    }

    /// Raises `newest_start` for a new or changed subscription.
    pub fn note_start(&mut self, subscription: &Subscription) {
        self.newest_start.raise_to(&subscription.start);
        if let Some(own_from) = &subscription.own_from {
            self.newest_start.raise_to(own_from);
        }
    }

    /// Whether the session has expired but has not been removed yet [MQTT-4.1.0-2]. This happens after a node
    /// failure, because the other nodes wait before they take over its sessions.
    pub fn is_over(&self, now: Now) -> bool {
        let left = |away: Away| away.left_of(self.expiry_secs, now);
        self.conn.is_none() && self.expiry_secs != u32::MAX && self.away.is_some_and(|away| left(away) == 0)
    }

    /// Identifies the client as a receiver in the drop statistics.
    pub fn receiver(&self) -> Party<'_> {
        Party { tenant: self.mount.tenant(), role: Role::Receiver, name: &self.client_id }
    }

    pub fn new(mount: Mount, uid: SessionUid, client_id: Box<str>, principal: Option<Box<str>>) -> Session {
        Session {
            conn: None,
            mount,
            uid,
            feed: Feed::default(),
            out: Outflow::default(),
            persistent: false,
            client_id,
            principal,
            claims: Claims::default(),
            rights: None,
            expiry_secs: 0,
            epoch: 0,
            stored: Stored::default(),
            subscriptions: BTreeMap::new(),
            inbound: BTreeSet::new(),
            inbound_unsure: BTreeSet::new(),
            will: None,
            away: None,
            moved: false,
            backlog: None,
            reviving: false,
            scans: 0,
            replays: None,
            busy: false,
            waiting: None,
            log_filters: None,
            newest_start: Position::start(),
            last_disconnect: None,
        }
    }

    /// The low-water mark: the session needs nothing from the log up to this position.
    pub fn floor(&self, head: &Position) -> Position {
        let mut floor = self.feed.floor(head);
        for inflight in &self.out.inflight {
            if let Some((partition, seq)) = inflight.pos {
                floor.lower(partition, Seq(seq.0.saturating_sub(1)));
            }
        }
        floor
    }

    /// Whether a QoS 2 message on `topic` has left the queue but waits for its packet id to be stored.
    pub fn is_reserving(&self, topic: &str) -> bool {
        let reserving = self.out.inflight.iter().filter(|entry| entry.stage == outflow::Stage::Reserving);
        reserving.filter_map(|entry| entry.message.as_ref()).any(|message| message.topic() == topic)
    }

    /// Whether an older retained value of `topic` has yet to be sent. A newer one must not overtake it.
    pub fn has_unsent_retained(&self, topic: &str) -> bool {
        self.feed.pending.iter().any(|q| q.message.retain && q.message.topic() == topic)
            || self.is_reserving(topic)
    }

    /// Whether the session's low-water mark restricts trimming of the log.
    pub fn needs_log(&self) -> bool {
        self.persistent || self.feed.behind
    }
}

/// Identifies a session or a group in a topic index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SubKey {
    pub idx: u32,
    /// The top bit marks a group.
    pub generation: u32,
}

const GROUP_BIT: u32 = 1 << 31;

/// The subscriber that a [`SubKey`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Session(SessionId),
    Group { idx: u32, generation: u32 },
}

impl SubKey {
    pub const fn session(id: SessionId) -> SubKey {
        SubKey { idx: id.idx, generation: id.generation & !GROUP_BIT }
    }

    pub const fn group(idx: u32, generation: u32) -> SubKey {
        SubKey { idx, generation: generation | GROUP_BIT }
    }

    pub const fn target(self) -> Target {
        if self.generation & GROUP_BIT == 0 {
            Target::Session(SessionId { idx: self.idx, generation: self.generation })
        } else {
            Target::Group { idx: self.idx, generation: self.generation & !GROUP_BIT }
        }
    }
}

/// A subscriber in the topic index: 16 bytes, since fan-out reads one per delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sub {
    pub key: SubKey,
    /// Subscription Identifier; 0 = none.
    pub id: u32,
    bits: u8,
}

crate::field::fields! { Sub { key, id, bits } }

impl Sub {
    pub fn new(key: SubKey, options: SubOptions, id: u32) -> Sub {
        let bits =
            options.qos as u8 | u8::from(options.no_local) << 2 | u8::from(options.retain_as_published) << 3;
        Sub { key, id, bits }
    }

    #[inline]
    pub const fn qos(self) -> QoS {
        match self.bits & 3 {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            _ => QoS::ExactlyOnce,
        }
    }

    #[inline]
    pub const fn no_local(self) -> bool {
        self.bits & 4 != 0
    }

    #[inline]
    pub const fn retain_as_published(self) -> bool {
        self.bits & 8 != 0
    }
}

impl crate::topic::Subscriber for Sub {
    type Key = SubKey;

    fn key(&self) -> SubKey {
        self.key
    }
}

/// Such filters of a session.
#[derive(Debug, Default)]
pub(crate) struct Owed {
    /// With whether one came into doubt again while it was being written.
    pub filters: BTreeMap<Box<str>, bool>,
    pub writing: bool,
}

crate::field::fields! { Owed { filters, writing } }

impl Session {
    /// See [`Shard::awaits_moved`].
    pub fn awaits_moved(&self, hold_secs: u32, now: Now) -> bool {
        let away = self.away.filter(|_| self.moved && self.will.is_some() && self.conn.is_none());
        away.is_some_and(|away| away.left_of(hold_secs, now) > 0)
    }

    /// Milliseconds until the session has been offline for `secs` seconds. A redirected client with a will
    /// gets at least `hold_secs`.
    pub fn absence_left(&self, secs: u32, hold_secs: u32, now: Now) -> u64 {
        let secs = if self.moved && self.will.is_some() { secs.max(hold_secs) } else { secs };
        self.away.map_or(0, |away| away.left_of(secs, now))
    }
}

impl Session {
    /// Whether the session may receive through a shared subscription. `filter` excludes the `$share/…`
    /// prefix.
    pub(crate) fn may_share(&self, filter: &str, qos: QoS) -> bool {
        self.rights.as_deref().is_none_or(|r| r.check(&Request::subscribe(filter, qos)).allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::{Away, Session, Sub};
    use crate::conn::Conn;
    use crate::session::outflow::Inflight;
    use crate::time::{Mono, Now, Wall};

    fn now(secs: u64, wall_secs: u64) -> Now {
        Now { mono: Mono(secs * 1_000_000), wall: Wall(wall_secs * 1000) }
    }

    #[test]
    fn a_wall_clock_that_steps_neither_shortens_nor_lengthens_an_absence() {
        let away = Away::begin(now(100, 5_000));
        for wall in [0, 5_000, 5_007, 9_000_000] {
            assert_eq!(away.left_of(10, now(107, wall)), 3_000, "wall {wall}");
            assert_eq!(away.left_of(10, now(111, wall)), 0, "wall {wall}");
        }
    }

    #[test]
    fn an_absence_goes_on_over_a_restart_by_wall_time_and_a_clock_set_back_meanwhile_counts_nothing() {
        let away = Away::restored(Wall(5_000_000), now(3, 5_004));
        assert_eq!(away.left_of(10, now(3, 5_004)), 6_000);
        assert_eq!(away.left_of(10, now(8, 0)), 1_000);
        let away = Away::restored(Wall(5_000_000), now(3, 4_000));
        assert_eq!((away.since, away.left_of(10, now(3, 4_000))), (Wall(4_000_000), 10_000));
    }

    #[test]
    fn what_every_client_costs_stays_small() {
        // An idle client holds one of each; a fan-out reads one `Sub` per delivery.
        assert_eq!(size_of::<Sub>(), 16);
        assert!(size_of::<Conn>() <= 512, "Conn is {} bytes", size_of::<Conn>());
        assert!(size_of::<Session>() <= 640, "Session is {} bytes", size_of::<Session>());
        assert!(size_of::<Inflight>() <= 112, "Inflight is {} bytes", size_of::<Inflight>());
    }
}
