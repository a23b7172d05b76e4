//! What a partitioned store needs to know about stored records. This is an interface between mast's own crates.

use crate::identity::ClientType;
use crate::ids::NodeId;
use crate::message::QoS;
use crate::planted::ClusterBug;
use crate::session::record::{CursorRecord, FilterRecord, GroupRecord, SessionRecord};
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

/// The owner in a session record, and the value of its owner key.
pub fn owner(record: &[u8]) -> Option<(NodeId, Bytes)> {
    let record = SessionRecord::decode(record)?;
    Some((record.node, Bytes::from_static(if record.away_since.is_some() { OFFLINE } else { ONLINE })))
}

/// Makes a commit that writes a session record update the owner index too.
pub(crate) fn index_owner(node: NodeId, writes: &mut Vec<Write>) {
    let index = writes.iter().find_map(|write| {
        let (Write::Put { key, .. } | Write::Delete { key, .. }) = write else { return None };
        let (Space::Session, tenant, client) = key.split()? else { return None };
        let (key, expect) = (owner_key(tenant, node, client), Expect::Any);
        Some(match write {
            Write::Put { value, .. } => Write::Put { key, value: owner(value)?.1, expect },
            _ => Write::Delete { key, expect },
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
    /// All messages after this position.
    pub floor: Position,
    /// And these, which are in flight.
    pub inflight: BTreeSet<Seq>,
    /// A subscriber is an APPLICATION.
    pub application: bool,
}

impl StoredSubscription<'_> {
    /// `None` unless the subscription has an offline queue. `applications` are client ID patterns.
    pub fn owed(&self, applications: &[Box<str>]) -> Option<Owed> {
        let (Some(session), Some(filter)) =
            (SessionRecord::decode(self.session), FilterRecord::decode(self.filter))
        else {
            // Written by a later release, so everything is kept.
            return Some(Owed::default());
        };
        if !session.persistent || filter.owner != session.uid || filter.options.qos == QoS::AtMostOnce {
            return None;
        }
        let own = self
            .cursor
            .and_then(CursorRecord::decode)
            .filter(|cursor| cursor.owner == session.uid)
            .unwrap_or_default();
        let mut inflight: BTreeSet<Seq> = own.inflight.iter().map(|entry| entry.pos.1).collect();
        let mut floor = filter.start;
        match self
            .group
            .map(|group| GroupRecord::decode(group).filter(|group| group.cursor != CursorRecord::default()))
        {
            None => floor.raise_to(&own.base),
            Some(None) => {}
            Some(Some(group)) => {
                inflight.extend(group.cursor.inflight.iter().map(|entry| entry.pos.1));
                floor = group.cursor.base;
            }
        }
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
