//! Session state: everything that belongs to a client ID, whether the client is online or offline.
//!
//! `Session` (`state.rs`) combines several parts. A message first waits in the session's queue (`feed.rs`).
//! At QoS 1 or 2 it then stays in the delivery window (`window.rs`) until the client acknowledges it.
//! `replays.rs` tracks the retained messages that are due after a SUBSCRIBE. `record.rs` encodes the session
//! for the store, and `stored.rs` tracks those writes.

pub mod import;
pub mod retained_summary;
pub mod transfer;

pub mod erased_will;

pub(crate) mod backlog;
pub(crate) mod deadlines;
pub(crate) mod downgrade;
pub(crate) mod feed;
pub(crate) mod growth;
pub(crate) mod holder;
pub(crate) mod maybe_sent;
pub(crate) mod outgoing;
pub(crate) mod oversized;
pub(crate) mod presence;
mod qos0_backlog;
pub(crate) mod record;
pub(crate) mod replay_progress;
pub(crate) mod replays;
mod reread;
pub(crate) mod rewinds;
pub(crate) mod table;
pub(crate) mod will;
pub(crate) mod window;

mod deferred;
mod drop_barrier;
mod expiry_clock;
mod inbound;
mod log_scope;
mod shared_index;
mod state;
mod stored;
mod subscription;

pub(crate) use expiry_clock::ExpiryClock;
pub(crate) use state::packed::Outline;
pub(crate) use state::{Login, Session};
pub(crate) use subscription::Subscription;

use crate::codec::SubOptions;
use crate::conn::handshake::Claims;
use crate::identity::ClientType;
use crate::ids::{SessionId, TenantId};
use crate::message::QoS;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;

/// A tenant and a client ID.
pub(crate) type ClientKey = (TenantId, Box<str>);

/// How long a session has been offline. While the process runs, this uses the monotonic clock, so that a wall
/// clock step cannot advance or delay a session's expiry or its will. Across a restart only wall time is
/// available.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfflinePeriod {
    /// When the session went offline, as stored in its record.
    pub since: Wall,
    /// When the session went offline or, if it was restored, when that happened.
    at: Mono,
    /// Time spent offline before `at`, in ms.
    before: u64,
}

crate::field::fields! { OfflinePeriod { since, at, before } }

impl OfflinePeriod {
    /// Starts an offline period now.
    pub const fn begin(now: Now) -> OfflinePeriod {
        OfflinePeriod { since: now.wall, at: now.mono, before: 0 }
    }

    /// Continues an offline period from a stored record. If the wall clock was set back to before `since`, no
    /// time counts as elapsed.
    pub fn restored(since: Wall, now: Now) -> OfflinePeriod {
        OfflinePeriod { since: since.min(now.wall), at: now.mono, before: now.wall.millis_since(since) }
    }

    /// Milliseconds until the session has been offline for `secs` seconds.
    pub const fn millis_left(self, secs: u32, now: Now) -> u64 {
        let passed = self.before.saturating_add(now.mono.micros_since(self.at) / 1000);
        (secs as u64 * 1000).saturating_sub(passed)
    }
}

/// The client type that the credential's claims name. Without one, a client is an application if its ID
/// matches one of the `applications` patterns, and a device otherwise.
pub(crate) fn client_type(claims: &Claims, client_id: &str, applications: &[Box<str>]) -> ClientType {
    claims.attribute(ClientType::ATTRIBUTE).and_then(ClientType::parse).unwrap_or_else(|| {
        if is_listed_application(client_id, applications) {
            ClientType::Application
        } else {
            ClientType::Device
        }
    })
}

fn is_listed_application(client_id: &str, applications: &[Box<str>]) -> bool {
    applications.iter().any(|pattern| crate::authz::glob_matches(pattern, client_id))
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

#[cfg(test)]
mod tests {
    use super::{OfflinePeriod, Session, Sub};
    use crate::conn::Conn;
    use crate::session::window::Inflight;
    use crate::time::{Mono, Now, Wall};

    fn now(secs: u64, wall_secs: u64) -> Now {
        Now { mono: Mono(secs * 1_000_000), wall: Wall(wall_secs * 1000) }
    }

    #[test]
    fn wall_clock_steps_do_not_change_the_offline_time() {
        let away = OfflinePeriod::begin(now(100, 5_000));
        for wall in [0, 5_000, 5_007, 9_000_000] {
            assert_eq!(away.millis_left(10, now(107, wall)), 3_000, "wall {wall}");
            assert_eq!(away.millis_left(10, now(111, wall)), 0, "wall {wall}");
        }
    }

    #[test]
    fn offline_time_across_a_restart_uses_wall_time_and_ignores_a_backward_step() {
        let away = OfflinePeriod::restored(Wall(5_000_000), now(3, 5_004));
        assert_eq!(away.millis_left(10, now(3, 5_004)), 6_000);
        assert_eq!(away.millis_left(10, now(8, 0)), 1_000);
        let away = OfflinePeriod::restored(Wall(5_000_000), now(3, 4_000));
        assert_eq!((away.since, away.millis_left(10, now(3, 4_000))), (Wall(4_000_000), 10_000));
    }

    #[test]
    fn per_client_structs_stay_small() {
        // An idle client holds one of each; a fan-out reads one `Sub` per delivery.
        assert_eq!(size_of::<Sub>(), 16);
        assert!(size_of::<Conn>() <= 320, "Conn is {} bytes", size_of::<Conn>());
        assert!(size_of::<Session>() <= 320, "Session is {} bytes", size_of::<Session>());
        assert!(size_of::<Inflight>() <= 112, "Inflight is {} bytes", size_of::<Inflight>());
    }
}
