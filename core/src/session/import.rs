//! The store records of a session that comes from another broker.

use super::record::{CursorRecord, FilterRecord, SessionRecord, StoredInflight, inbound_tail};
use crate::codec::SubOptions;
use crate::identity::Claims;
use crate::ids::{NodeId, SessionUid};
use crate::message::QoS;
use crate::store::key::{Key, Space};
use crate::store::port::{Expect, Write};
use crate::store::position::{Partition, Seq};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The user that may resume an imported session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// This user.
    User(Box<str>),
    /// The first client that connects with its ID.
    Unknown,
}

/// An outbound QoS 2 message whose packet ID the client may know.
#[derive(Clone, Copy, Debug)]
pub struct Unfinished {
    /// The packet ID.
    pub packet_id: u16,
    /// The message in the log. `None` once the client has sent PUBREC.
    pub message: Option<Seq>,
}

/// An offline session. It reads the log from the start, including the messages that are appended for its `uid` only.
#[derive(Clone, Debug)]
pub struct ImportedSession {
    /// Unique, and not 0.
    pub uid: SessionUid,
    /// The client ID.
    pub client_id: Box<str>,
    /// The user that may resume it.
    pub owner: Owner,
    /// When it went offline.
    pub away_since: Wall,
    /// Seconds from `away_since` until it expires; `u32::MAX` is never.
    pub expiry_secs: u32,
    /// Filters with their options and Subscription Identifiers.
    pub subscriptions: Vec<(Box<str>, SubOptions, u32)>,
    /// Outbound QoS 2 exchanges, oldest first.
    pub unfinished: Vec<Unfinished>,
    /// The packet IDs of inbound QoS 2 messages that await PUBREL.
    pub unreleased: Vec<u16>,
}

impl ImportedSession {
    /// The writes that create it in a single node's store.
    #[must_use]
    pub fn writes(&self, tenant: &str) -> Vec<Write> {
        let client = self.client_id.as_bytes();
        let put = |space, parts: &[&[u8]], value| Write::Put {
            key: Key::new(space, tenant, parts),
            value,
            expect: Expect::Any,
        };
        let (principal, claims) = match &self.owner {
            Owner::User(user) => (Some(user.clone()), Claims::default()),
            Owner::Unknown => (None, Claims::default().unowned()),
        };
        let session = SessionRecord {
            cursor_page: None,
            uid: self.uid,
            epoch: 1,
            owner: 0,
            node: NodeId::default(),
            persistent: true,
            expiry_secs: self.expiry_secs,
            away_since: Some(self.away_since),
            moved: false,
            principal,
            claims,
            will: None,
            flags: Default::default(),
        };
        let inflight = self.unfinished.iter().map(|entry| StoredInflight {
            packet_id: entry.packet_id,
            pos: (Partition(0), entry.message.unwrap_or_default()),
            qos: QoS::ExactlyOnce,
            retain: false,
            released: entry.message.is_none(),
            apart: false,
            sub_ids: Vec::new(),
            name: None,
        });
        let cursor =
            CursorRecord { owner: self.uid, inflight: inflight.collect(), ..CursorRecord::default() };
        let mut writes = alloc::vec![
            put(Space::Session, &[client], session.encode()),
            put(Space::Cursor, &[client], cursor.encode())
        ];
        for (filter, options, id) in &self.subscriptions {
            let record = FilterRecord { options: *options, id: *id, ..FilterRecord::default() };
            writes.push(put(Space::Filter, &[client, filter.as_bytes()], record.encode(self.uid)));
        }
        for packet_id in &self.unreleased {
            writes.push(put(
                Space::Inbound,
                &[client, &inbound_tail(self.uid, *packet_id)],
                Bytes::from_static(&[1]),
            ));
        }
        writes
    }
}
