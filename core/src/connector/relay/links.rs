//! The buffers of a relay's internal connections. A link belongs to one tenant for its whole life, and its ID is never reused.

use crate::codec::{self, Connect, Disconnect, Packet, Property, Props, PropsBuf, Reason, Version};
use crate::ids::TenantId;
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// A link fails if its tenant takes none of its output for this long.
const WRITE_TIMEOUT_MS: u64 = 15_000;

/// One internal connection of a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(u64);

/// Work for the driver, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to a tenant as the service's user.
    Open {
        /// The new link.
        link: LinkId,
        /// Its tenant.
        tenant: TenantId,
        /// The encoded CONNECT.
        connect: Vec<u8>,
    },
    /// The link has new output, or room for input again.
    Poll(LinkId),
    /// Drop the connection, if it still exists.
    Close(LinkId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Receiver,
    Publisher,
    /// It writes what is left, and discards its input until the tenant closes it.
    Ending,
}

#[derive(Debug)]
struct Link {
    tenant: TenantId,
    role: Role,
    input: BytesMut,
    output: Vec<u8>,
    /// An [`Action::Poll`] is waiting for the driver.
    is_listed: bool,
    /// When a check first found output of which nothing has been written since.
    stalled_since: Option<Mono>,
}

#[derive(Debug)]
pub(super) struct Links {
    /// Begins the client ID of each link.
    id_prefix: String,
    all: BTreeMap<LinkId, Link>,
    last: u64,
    actions: Vec<Action>,
    unwritten: usize,
}

impl Links {
    pub const fn new(id_prefix: String) -> Links {
        Links { id_prefix, all: BTreeMap::new(), last: 0, actions: Vec::new(), unwritten: 0 }
    }

    /// Whether one of these links has this client ID.
    pub fn is_own(&self, client_id: &str) -> bool {
        client_id.starts_with(&self.id_prefix)
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The bytes that wait in the output of all links.
    pub const fn unwritten(&self) -> usize {
        self.unwritten
    }

    pub fn owner(&self, id: LinkId) -> Option<(TenantId, Role)> {
        self.all.get(&id).map(|link| (link.tenant, link.role))
    }

    /// Starts a clean session. Packets can follow at once.
    pub fn open(&mut self, tenant: TenantId, role: Role, properties: &[Property<'_>]) -> LinkId {
        self.last += 1;
        let id = LinkId(self.last);
        let mut props = PropsBuf::new();
        for property in properties {
            props.push(property).unwrap_or_default();
        }
        let client_id = format!("{}{}", self.id_prefix, self.last);
        let packet = Packet::Connect(Connect {
            version: Version::V5,
            bridge: false,
            clean_start: true,
            keep_alive: 0,
            props: props.as_props(),
            client_id: &client_id,
            will: None,
            username: None,
            password: None,
        });
        let mut connect = Vec::new();
        packet.encode(Version::V5, &mut connect).unwrap_or_default();
        let input = BytesMut::new();
        let link = Link { tenant, role, input, output: Vec::new(), is_listed: false, stalled_since: None };
        self.all.insert(id, link);
        self.actions.push(Action::Open { link: id, tenant, connect });
        id
    }

    pub fn close(&mut self, id: LinkId) {
        if let Some(link) = self.all.remove(&id) {
            self.unwritten -= link.output.len();
            self.actions.push(Action::Close(id));
        }
    }

    /// Sends DISCONNECT on all links, after the acknowledgements and publishes that they still hold.
    pub fn end_all(&mut self) {
        let packet = Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY });
        for id in self.ids() {
            self.send(id, &packet);
        }
        for link in self.all.values_mut() {
            link.role = Role::Ending;
            link.input = BytesMut::new();
        }
    }

    pub fn ids(&self) -> Vec<LinkId> {
        self.all.keys().copied().collect()
    }

    pub fn send(&mut self, id: LinkId, packet: &Packet<'_>) {
        self.write(id, |out| packet.encode(Version::V5, out).unwrap_or_default());
    }

    /// Lets `encode` append to a link's output, and has the driver poll the link. A closed link is ignored.
    pub fn write(&mut self, id: LinkId, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(link) = self.all.get_mut(&id) else { return };
        let before = link.output.len();
        encode(&mut link.output);
        self.unwritten += link.output.len() - before;
        if !link.is_listed {
            link.is_listed = true;
            self.actions.push(Action::Poll(id));
        }
    }

    /// Has the driver poll a link that has room for input again.
    pub fn resume(&mut self, id: LinkId) {
        self.write(id, |_| {});
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        for action in &self.actions {
            if let Action::Poll(id) = action
                && let Some(link) = self.all.get_mut(id)
            {
                link.is_listed = false;
            }
        }
        core::mem::take(&mut self.actions)
    }

    pub fn output(&self, id: LinkId) -> &[u8] {
        self.all.get(&id).map(|link| link.output.as_slice()).unwrap_or_default()
    }

    pub fn wrote(&mut self, id: LinkId, count: usize) {
        let Some(link) = self.all.get_mut(&id) else { return };
        if count == link.output.len() {
            link.output = Vec::new();
        } else {
            link.output.drain(..count);
        }
        link.stalled_since = None;
        self.unwritten -= count;
    }

    /// The start of the next packet.
    pub fn input(&self, id: LinkId) -> &[u8] {
        self.all.get(&id).map(|link| &link.input[..]).unwrap_or_default()
    }

    pub fn append(&mut self, id: LinkId, bytes: &[u8]) {
        if let Some(link) = self.all.get_mut(&id) {
            link.input.extend_from_slice(bytes);
        }
    }

    /// Takes the next packet, if all of it has arrived.
    pub fn next_packet(&mut self, id: LinkId) -> Option<Bytes> {
        let input = &mut self.all.get_mut(&id)?.input;
        let total = codec::needed(input).filter(|total| *total <= input.len())?;
        if total == input.len() {
            // An idle link keeps no buffer.
            return Some(core::mem::take(input).freeze());
        }
        Some(input.split_to(total).freeze())
    }

    /// The links whose output has been stuck for too long.
    pub fn stalled(&mut self, now: Mono) -> Vec<LinkId> {
        let mut stalled = Vec::new();
        for (id, link) in self.all.iter_mut().filter(|(_, link)| !link.output.is_empty()) {
            if now >= link.stalled_since.get_or_insert(now).after_millis(WRITE_TIMEOUT_MS) {
                stalled.push(*id);
            }
        }
        stalled
    }
}

/// Decodes a packet from [`Links::next_packet`].
pub(super) fn decode(bytes: &[u8]) -> Option<Packet<'_>> {
    codec::decode(&codec::cut(bytes, u32::MAX).ok()??, Version::V5).ok()
}
