//! What a partitioned store needs to know about stored records.
//!
//! The store does not decode session records itself. It uses these functions to maintain the *owner index*,
//! which lists the sessions of each node, and to find the messages that are still *owed* to a subscriber,
//! which trimming the log must not lose.

use super::custody::Custody;
use crate::identity::ClientType;
use crate::ids::{NodeId, TenantId};
use crate::message::QoS;
use crate::planted::ClusterBug;
use crate::session::ClientKey;
use crate::session::record::{
    CursorRecord, GroupCursor, GroupRecord, RawFilter, SessionRecord, StoredFilter,
};
use crate::store::key::Space;
use crate::store::partitioned::{OFFLINE, ONLINE, owner_key};
use crate::store::port::Expect;
use crate::store::port::Write;
use crate::store::position::Position;
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

/// The node that a session record names as its owner, and whether its client is [`ONLINE`] or
/// [`OFFLINE`]. `None` if the record is unreadable.
pub fn owner(record: &[u8]) -> Option<(NodeId, Bytes)> {
    let record = SessionRecord::decode(record)?;
    Some((record.node, Bytes::from_static(if record.away_since.is_some() { OFFLINE } else { ONLINE })))
}

/// The value of a restored owner key if all sessions of its node are dormant.
pub const ALL_DORMANT: &str = "dormant";

/// An entry of [`Response::Owned`](crate::store::partitioned::Response::Owned).
#[derive(Debug)]
pub struct OwnedSession {
    pub(crate) client: ClientKey,
    pub(crate) is_offline: bool,
    pub(crate) is_dormant: bool,
}

impl OwnedSession {
    /// The entry for a session record. The client ID of a dormant session follows a NUL, which no client ID contains.
    pub fn encode(tenant: TenantId, client: Box<str>, record: &[u8]) -> (ClientKey, bool) {
        let name = if is_dormant(record) { alloc::format!("\0{client}").into() } else { client };
        ((tenant, name), owner(record).is_some_and(|(_, presence)| presence == OFFLINE))
    }

    pub(crate) fn decode(entry: (ClientKey, bool)) -> OwnedSession {
        let ((tenant, name), is_offline) = entry;
        let client = (tenant, name.trim_start_matches('\0').into());
        OwnedSession { client, is_offline, is_dormant: name.starts_with('\0') }
    }
}

/// Whether a session can stay with a departed owner, because it only waits for its client or its expiry.
pub fn is_dormant(record: &[u8]) -> bool {
    SessionRecord::decode(record).is_some_and(|record| record.flags.is_dormant)
}

/// Lists a session under its owner. The key is not rewritten when the client disconnects, so it says "online", which makes
/// nodes that do not read the record wait for the grace period.
pub(crate) fn owner_put(tenant: &str, node: NodeId, client: &[u8]) -> Write {
    Write::Put {
        key: owner_key(tenant, node, client),
        value: Bytes::from_static(ONLINE),
        expect: Expect::Any,
    }
}

/// Makes a commit that creates, adopts or deletes a session record update the owner index too.
pub(crate) fn index_owner(node: NodeId, custody: &Custody, writes: &mut Vec<Write>) {
    if let Some(moves) = writes.iter().find_map(|write| custody.index_writes(node, write)) {
        writes.splice(..0, moves);
        return;
    }
    let index = writes.iter().find_map(|write| {
        let (Write::Put { key, expect: Expect::Absent, .. } | Write::Delete { key, .. }) = write else {
            return None;
        };
        let (Space::Session, tenant, client) = key.split()? else { return None };
        Some(match write {
            Write::Put { .. } => owner_put(tenant, node, client),
            _ => Write::Delete { key: owner_key(tenant, node, client), expect: Expect::Any },
        })
    });
    // The last write determines the record's revision.
    writes.splice(..0, index);
}

/// The stored values of one subscription.
#[derive(Clone, Copy, Debug)]
pub struct StoredSubscription<'a> {
    /// The client ID.
    pub client: &'a str,
    /// The session record.
    pub session: &'a [u8],
    /// The filter record.
    pub filter: &'a [u8],
    /// The session's cursor, if it has one.
    pub cursor: Option<&'a [u8]>,
    /// For a shared subscription: the group's record, or nothing if it has none.
    pub group: Option<&'a [u8]>,
}

/// The messages of a filter that subscribers are still owed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owed {
    /// All matching messages after this position are owed.
    pub floor: Position,
    /// These messages are owed too, because they were sent but not acknowledged.
    pub inflight: BTreeSet<Seq>,
    /// At least one subscriber has the client type `Application`, which has its own backlog limits.
    pub application: bool,
}

impl StoredSubscription<'_> {
    /// The messages that this subscription is owed. `None` if it has no offline queue: its session is not
    /// persistent, it is owed nothing at QoS 0, or an earlier session left it behind. `applications` are the client ID
    /// patterns that identify applications.
    pub fn owed(&self, applications: &[Box<str>]) -> Option<Owed> {
        let (Some(session), Some(filter)) =
            (SessionRecord::decode(self.session), RawFilter::decode(self.filter))
        else {
            // Written by a later release, so everything is kept.
            return Some(Owed::default());
        };
        if !session.persistent {
            return None;
        }
        let own = self
            .cursor
            .and_then(CursorRecord::decode)
            .filter(|cursor| cursor.owner == session.uid)
            .unwrap_or_default();
        let mut inflight: BTreeSet<Seq> = own.inflight.iter().map(|entry| entry.pos.1).collect();
        let after_cursor = |mut start: Position| {
            start.raise_to(&own.base);
            start
        };
        let floor = match filter.of(session.uid) {
            StoredFilter::Leftover => return None,
            // The cursor of an offline session lists all that is in flight. That of a connected one may not yet.
            StoredFilter::Removed { start } if session.away_since.is_some() => {
                own.base.iter().chain(start.iter()).map(|(partition, _)| partition.end()).collect()
            }
            StoredFilter::Removed { start } => after_cursor(start),
            StoredFilter::Subscribed(filter) => {
                let has_backlog = filter.downgrade.is_some_and(|downgrade| !downgrade.is_passed_by(&own));
                if filter.options.qos == QoS::AtMostOnce && !has_backlog {
                    return None;
                }
                match self.group.map(GroupRecord::decode) {
                    None => after_cursor(filter.start),
                    Some(Some(group)) if group.cursor != GroupCursor::default() => {
                        inflight.extend(group.cursor.unfinished.iter().map(|entry| entry.pos.1));
                        group.cursor.base
                    }
                    Some(_) => filter.start,
                }
            }
        };
        let application = crate::session::client_type(&session.claims, self.client, applications)
            == ClientType::Application;
        if ClusterBug::InFlightNotOwed.is_injected() {
            inflight.clear();
        }
        Some(Owed { floor, inflight, application })
    }
}

impl Owed {
    /// Adds another subscriber of the same filter.
    pub fn merge(&mut self, other: Owed) {
        self.floor.lower_to(&other.floor);
        self.inflight.extend(other.inflight);
        self.application |= other.application;
    }

    /// Whether a message from `first` to `last`, of one partition, is owed.
    pub fn includes(&self, first: Seq, last: Seq) -> bool {
        !self.floor.covers(last.partition(), last) || self.inflight.range(first..=last).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SubOptions;
    use crate::ids::{SessionUid, ShardIx};
    use crate::session::record::{FilterRecord, StoredInflight, UnfinishedDelivery};
    use crate::store::position::Partition;
    use bytes::Bytes;

    const UID: SessionUid = SessionUid(7);
    /// The last message before the subscription.
    const START: u64 = 10;

    fn session(persistent: bool) -> Bytes {
        let record = SessionRecord {
            cursor_page: None,
            uid: UID,
            epoch: 1,
            owner: 0,
            node: NodeId(1),
            persistent,
            expiry_secs: 60,
            away_since: None,
            moved: false,
            principal: None,
            claims: Default::default(),
            will: None,
            flags: Default::default(),
        };
        record.encode()
    }

    fn filter(owner: SessionUid, qos: QoS) -> Bytes {
        let options = SubOptions { qos, no_local: false, retain_as_published: false, retain_handling: 0 };
        let start = Position::from_iter([seq(START)]);
        FilterRecord { options, start, ..FilterRecord::default() }.encode(owner)
    }

    const fn seq(in_stream: u64) -> Seq {
        Seq::through(Partition(1), in_stream)
    }

    fn cursor(owner: SessionUid, base: u64, in_flight: u64) -> CursorRecord {
        let entry = StoredInflight {
            packet_id: 1,
            pos: seq(in_flight).located(),
            qos: QoS::AtLeastOnce,
            retain: false,
            released: false,
            apart: false,
            sub_ids: Vec::new(),
            name: None,
        };
        let base = Position::from_iter([seq(base)]);
        CursorRecord { owner, base, inflight: [entry].into(), ..CursorRecord::default() }
    }

    /// Which of the messages 9 to 16 a persistent QoS 1 subscription is owed.
    fn owed(cursor: Option<CursorRecord>, group: Option<&[u8]>) -> Vec<u64> {
        let (session, filter) = (session(true), filter(UID, QoS::AtLeastOnce));
        let cursor = cursor.map(|cursor| cursor.encode());
        let stored = StoredSubscription {
            client: "c",
            session: &session,
            filter: &filter,
            cursor: cursor.as_deref(),
            group,
        };
        let owed = stored.owed(&[]).expect("it has an offline queue");
        (9..=16).filter(|n| owed.includes(seq(*n), seq(*n))).collect()
    }

    #[test]
    fn a_log_trim_keeps_a_subscriptions_undelivered_and_in_flight_messages() {
        assert_eq!(owed(None, None), [11, 12, 13, 14, 15, 16]);
        assert_eq!(owed(Some(cursor(UID, 14, 12)), None), [12, 15, 16]);
    }

    #[test]
    fn a_log_trim_ignores_the_delivery_position_of_an_earlier_session() {
        assert_eq!(owed(Some(cursor(SessionUid(6), 14, 9)), None), [11, 12, 13, 14, 15, 16]);
    }

    #[test]
    fn a_log_trim_keeps_the_messages_that_a_shared_group_has_not_acknowledged() {
        let sent = UnfinishedDelivery {
            pos: seq(11).located(),
            qos: QoS::AtLeastOnce,
            retain: false,
            is_started: false,
        };
        let progress = GroupCursor {
            base: Position::from_iter([seq(14)]),
            unfinished: [sent].into(),
            ..GroupCursor::default()
        };
        let group = GroupRecord { leader: NodeId(1), shard: ShardIx(0), cursor: progress }.encode();
        assert_eq!(owed(Some(cursor(UID, 16, 13)), Some(&group)), [11, 13, 15, 16]);
        assert_eq!(owed(Some(cursor(UID, 16, 9)), Some(&[])), [9, 11, 12, 13, 14, 15, 16]);
    }

    #[test]
    fn a_log_trim_keeps_nothing_for_clean_sessions_qos_0_or_filters_of_earlier_sessions() {
        for (session, filter) in [
            (session(false), filter(UID, QoS::AtLeastOnce)),
            (session(true), filter(UID, QoS::AtMostOnce)),
            (session(true), filter(SessionUid(6), QoS::AtLeastOnce)),
        ] {
            let stored = StoredSubscription {
                client: "c",
                session: &session,
                filter: &filter,
                cursor: None,
                group: None,
            };
            assert_eq!(stored.owed(&[]), None);
        }
    }

    #[test]
    fn a_log_trim_keeps_every_message_for_a_session_whose_record_is_unreadable() {
        let filter = filter(UID, QoS::AtLeastOnce);
        let stored =
            StoredSubscription { client: "c", session: &[0xff], filter: &filter, cursor: None, group: None };
        assert!(stored.owed(&[]).is_some_and(|owed| owed.includes(seq(1), seq(1))));
    }
}
