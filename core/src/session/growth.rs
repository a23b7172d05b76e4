//! Finds the sessions, wills and subscriptions that a commit adds, for a store that is short of space.
//!
//! All other writes of keys record progress, end something or come with a message. A store does not refuse them on their own.

use crate::session::record::SessionRecord;
use crate::store::key::{Key, Space};
use crate::store::port::{Expect, Write};

/// A will up to this size is a part of its session, so a client that resumes the session adds nothing.
const SMALL_WILL_BYTES: usize = 512;
/// A tenant without room may still add sessions while they take at most its usage divided by this.
const ASSURED_PART: u64 = 32;

/// What a commit adds to a tenant's stored sessions. In the methods, `stored` is their size before the commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionGrowth<'a> {
    /// The tenant's name.
    pub tenant: &'a str,
    /// The space that the records take.
    pub bytes: u64,
    /// It stores a will that the tenant's `log_bytes` applies to.
    pub has_large_will: bool,
    has_new_key: bool,
}

/// Whether a session's record has the large will of a connected client; `None` if it is not such a record.
fn has_large_will(value: &[u8]) -> Option<bool> {
    let record = SessionRecord::decode(value)?;
    let bytes =
        record.will.as_ref().map_or(0, |will| will.topic.len() + will.props.len() + will.payload.len());
    Some(record.away_since.is_none() && bytes > SMALL_WILL_BYTES)
}

impl<'a> SessionGrowth<'a> {
    /// Returns `None` if the commit adds nothing. `is_new` tells whether a write may create its key, and `space_of` converts
    /// the length of a key and its value to the space that they take.
    pub fn of(
        writes: &'a [Write],
        is_new: impl Fn(&Key, Expect) -> bool,
        space_of: impl Fn(usize) -> u64,
    ) -> Option<SessionGrowth<'a>> {
        let addition = |write: &'a Write| {
            let Write::Put { key, value, expect } = write else { return None };
            let space = key.space().filter(|space| matches!(space, Space::Session | Space::Filter))?;
            let has_new_key = is_new(key, *expect);
            let needs_decoding = space == Space::Session && (has_new_key || value.len() > SMALL_WILL_BYTES);
            let has_large_will = needs_decoding && has_large_will(value)?;
            if !has_new_key && !has_large_will {
                return None;
            }
            let (_, tenant, _) = key.split()?;
            let bytes = space_of(key.as_bytes().len() + value.len());
            Some(SessionGrowth { tenant, bytes, has_large_will, has_new_key })
        };
        writes.iter().filter_map(addition).reduce(|sum, next| SessionGrowth {
            tenant: sum.tenant,
            bytes: sum.bytes + next.bytes,
            has_large_will: sum.has_large_will || next.has_large_will,
            has_new_key: sum.has_new_key || next.has_new_key,
        })
    }

    /// The size of the sessions to compare with a limit. A store cannot tell whether a returning client's will has grown, so
    /// such a client gets twice the room. It can then return while new sessions are refused.
    #[must_use]
    pub const fn counted(self, stored: u64) -> u64 {
        self.bytes + if self.has_new_key { stored } else { stored / 2 }
    }

    /// Whether it has a large will that does not fit into the tenant's `log_bytes`.
    #[must_use]
    pub const fn exceeds(self, stored: u64, log_bytes: u64) -> bool {
        self.has_large_will && self.counted(stored) > log_bytes
    }

    /// Whether a tenant that has filled its share with other data may add it, so that its clients can still connect. `usage`
    /// is the size of all its data. Every tenant may have `small` bytes of sessions.
    #[must_use]
    pub fn is_assured(self, stored: u64, usage: u64, small: u64) -> bool {
        self.counted(stored) <= small.max(usage / ASSURED_PART)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SessionUid;
    use crate::message::QoS;
    use crate::session::will::Will;
    use crate::time::Wall;

    fn session(will_bytes: usize, away_since: Option<Wall>, expect: Expect) -> [Write; 1] {
        let will = Will {
            qos: QoS::AtLeastOnce,
            was_routed: false,
            retain: false,
            delay_secs: 60,
            expiry_secs: None,
            topic: "t".into(),
            props: Default::default(),
            payload: alloc::vec![0; will_bytes].into(),
        };
        let record = SessionRecord {
            uid: SessionUid(1),
            epoch: 1,
            owner: 0,
            node: Default::default(),
            cursor_page: None,
            persistent: true,
            expiry_secs: 60,
            away_since,
            moved: false,
            principal: None,
            claims: Default::default(),
            will: Some(will),
            flags: Default::default(),
        };
        [Write::Put { key: Key::new(Space::Session, "acme", &[b"c"]), value: record.encode(), expect }]
    }

    fn growth(writes: &[Write]) -> Option<SessionGrowth<'_>> {
        SessionGrowth::of(writes, |_, expect| expect == Expect::Absent, |_| 10)
    }

    #[test]
    fn progress_a_disconnect_and_a_resumption_with_a_small_will_add_nothing() {
        let key = Key::new(Space::Cursor, "acme", &[b"c"]);
        assert_eq!(growth(&[Write::Put { key, value: "position".into(), expect: Expect::Absent }]), None);
        assert_eq!(growth(&session(5000, Some(Wall(1)), Expect::Any)), None);
        assert_eq!(growth(&session(500, None, Expect::Any)), None);
    }

    #[test]
    fn the_limit_refuses_large_wills_of_new_sessions_before_those_of_returning_clients() {
        let exceeds = |will_bytes, expect| {
            let writes = session(will_bytes, None, expect);
            [90, 91, 182].map(|stored| growth(&writes).expect("growth").exceeds(stored, 100))
        };
        assert_eq!(exceeds(500, Expect::Absent), [false; 3]);
        assert_eq!(exceeds(5000, Expect::Absent), [false, true, true]);
        assert_eq!(exceeds(5000, Expect::Any), [false, false, true]);
    }
}
