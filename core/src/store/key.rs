//! Keys of durable state. Every key starts with its space and its tenant's name, so tenants cannot share a key by accident.

use alloc::vec::Vec;
use bytes::Bytes;

/// The kind of record that a key identifies. "Rest" is the part of the key after the tenant's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// Session record: owner, epoch, expiry, will (rest = client id).
    Session = 1,
    /// Subscriptions of a session (rest = client id, NUL, filter).
    Filter = 2,
    /// Cursor of a session (rest = client id).
    Cursor = 3,
    /// Outbound QoS 2 window of a session (rest = client id).
    Window = 4,
    /// Inbound QoS 2 packet id that is not released yet (rest = client id, NUL, session uid and
    /// packet id, both big-endian).
    Inbound = 5,
    /// Shared group: members, cursor (rest = group, NUL, filter).
    Group = 6,
    /// The log position that a shard's idle, connected sessions have reached (rest = shard, big-endian).
    Watermark = 7,
    /// Admin records, under mast's reserved tenant name (rest = kind, NUL, parts of the record's name).
    Admin = 8,
    /// The leases of the nodes that share a store, under mast's reserved tenant name (rest = node number, big-endian).
    Node = 9,
    /// A message that was committed with keys and has yet to reach its partition (rest = client id, NUL, a unique name).
    Outbox = 10,
    /// The index of sessions by owner (rest = the node's number in hexadecimal, NUL, client id).
    Owner = 11,
}

impl Space {
    /// Whether each write is announced to every node that shares the store ([`super::port::Committed::records`]).
    #[must_use]
    pub const fn is_shared(self) -> bool {
        matches!(self, Space::Session | Space::Group | Space::Watermark | Space::Admin | Space::Node)
    }

    /// The space that a key's first byte encodes.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Space> {
        match byte {
            1 => Some(Space::Session),
            2 => Some(Space::Filter),
            3 => Some(Space::Cursor),
            4 => Some(Space::Window),
            5 => Some(Space::Inbound),
            6 => Some(Space::Group),
            7 => Some(Space::Watermark),
            8 => Some(Space::Admin),
            9 => Some(Space::Node),
            10 => Some(Space::Outbox),
            11 => Some(Space::Owner),
            _ => None,
        }
    }
}

/// An encoded key: the space byte, the length of the tenant's name, the name, and the rest. Keys sort by bytes, so those of
/// one space and tenant are contiguous.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// A key of `space` for `tenant` (1 to 64 bytes, checked by the registry) and `parts`, which are
    /// joined by NUL: no MQTT string may contain it [MQTT-1.5.4-2].
    #[must_use]
    pub fn new(space: Space, tenant: &str, parts: &[&[u8]]) -> Key {
        let rest: usize = parts.iter().map(|p| p.len() + 1).sum();
        let mut out = Vec::with_capacity(2 + tenant.len() + rest);
        out.push(space as u8);
        out.push(tenant.len() as u8);
        out.extend_from_slice(tenant.as_bytes());
        for (i, part) in parts.iter().enumerate() {
            if i > 0 {
                out.push(0);
            }
            out.extend_from_slice(part);
        }
        Key(Bytes::from(out))
    }

    /// Validates a stored key; `None` if it is malformed.
    #[must_use]
    pub fn from_bytes(raw: Bytes) -> Option<Key> {
        let key = Key(raw);
        key.split().map(|_| ())?;
        Some(key)
    }

    /// Space, tenant name and rest.
    #[must_use]
    pub fn split(&self) -> Option<(Space, &str, &[u8])> {
        let (&space, tail) = self.0.split_first()?;
        let (&len, tail) = tail.split_first()?;
        let tenant = tail.get(..len as usize)?;
        Some((Space::from_byte(space)?, core::str::from_utf8(tenant).ok()?, &tail[len as usize..]))
    }

    /// The key's space.
    #[must_use]
    pub fn space(&self) -> Option<Space> {
        self.0.first().and_then(|byte| Space::from_byte(*byte))
    }

    /// The encoded bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}
