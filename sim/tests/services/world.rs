//! Real shards with several tenants, and relays whose links lead to them. It takes the place of the shell's driver.

use crate::shard_support::{Client, Node};
use bytes::Bytes;
use mast_core::codec::{self, Connect, Packet, Property, PropsBuf, Version};
use mast_core::conn::handshake::Admission;
use mast_core::connector::relay::{Action, Failures, Grants, LinkId, Relay, RelayOptions};
use mast_core::declared::{GroupPolicy, OrderKey, anchor_id, service_group};
use mast_core::identity::Identity;
use mast_core::ids::TenantId;
use mast_core::policy::TenantPolicy;
use mast_core::settings::Settings;
use mast_core::tenant::registry::Registry;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const SERVICE: &str = "backend";
pub const DURABLE: &str = "tele/#";

pub fn encode(packet: &Packet<'_>, version: Version) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.encode(version, &mut bytes).expect("a valid packet");
    bytes
}

pub fn decode(mut bytes: &[u8], version: Version) -> Vec<Packet<'_>> {
    let mut packets = Vec::new();
    while let Some(frame) = codec::cut(bytes, u32::MAX).expect("a valid frame") {
        let packet = codec::decode(&frame, version).expect("a valid packet");
        codec::check_from_server(&packet, version).expect("a server's packet");
        packets.push(packet);
        bytes = &bytes[frame.total..];
    }
    assert!(bytes.is_empty());
    packets
}

fn connect_device(node: &mut Node, tenant: u32) -> Client {
    node.tenant = TenantId(tenant);
    let device = node.connect(Version::V5, "device", 0);
    node.subscribe(device, "#", 0);
    device
}

struct Pipe {
    /// `None` once the connection has ended.
    client: Option<Client>,
    unread: Vec<u8>,
    /// The driver would poll it. A relay that forgets to ask for that gets stuck, as it would in the shell.
    is_ready: bool,
}

pub struct World {
    pub node: Node,
    /// One client in each tenant, by the tenant's number. It receives all of that tenant's messages.
    pub devices: Vec<Client>,
    pub relays: BTreeMap<u64, Relay>,
    /// Set to let the relays share their failures. Only then can a message overtake one that has failed.
    pub failures: Option<Failures>,
    pipes: BTreeMap<(u64, LinkId), Pipe>,
    last_relay: u64,
}

impl World {
    pub fn new(tenants: u32) -> World {
        World::with_shards(tenants, 1)
    }

    /// Every tenant has the service's group, whether a relay selects it or not.
    pub fn with_shards(tenants: u32, shards: u16) -> World {
        let names = Vec::from_iter((0..tenants).map(|number| format!("t{number:03}")));
        let mut node = Node::new(shards, Settings::default());
        node.tenancy.registry =
            Registry::new(&Vec::from_iter(names.iter().map(String::as_str))).expect("valid names");
        node.restart_with_tenancy();
        let group = service_group(SERVICE, DURABLE);
        let mut policy = GroupPolicy::new(DURABLE);
        policy.order = OrderKey::Topic;
        let mut declared = TenantPolicy::default();
        declared.declare_group(&group, policy);
        let mut devices = Vec::new();
        for number in 0..tenants {
            node.tenant = TenantId(number);
            node.set_policy(declared.clone());
            let anchor = node.connect(Version::V5, &anchor_id(&group), u32::MAX);
            node.subscribe(anchor, &format!("$share/{group}/{DURABLE}"), 1);
            node.drop_socket(anchor);
            devices.push(connect_device(&mut node, number));
        }
        World {
            node,
            devices,
            relays: BTreeMap::new(),
            failures: None,
            pipes: BTreeMap::new(),
            last_relay: 0,
        }
    }

    /// Starts a relay without tenants, and returns its number.
    pub fn connect(&mut self, version: Version, properties: &[Property<'_>], ack_timeout_ms: u64) -> u64 {
        self.last_relay += 1;
        let grants = Grants {
            topics: vec![DURABLE.into()],
            subscribe: vec!["live/#".into()],
            publish: vec!["cmd/#".into()],
        };
        let options = RelayOptions {
            service: SERVICE.into(),
            nonce: self.last_relay,
            grants,
            ack_timeout_ms,
            settings: Arc::new(self.node.settings.clone()),
        };
        let mut props = PropsBuf::new();
        for property in properties {
            props.push(property).expect("a short property");
        }
        let connect = Connect {
            version,
            bridge: false,
            clean_start: true,
            keep_alive: 600,
            props: props.as_props(),
            client_id: "replica",
            will: None,
            username: None,
            password: None,
        };
        self.relays.insert(self.last_relay, Relay::new(options, &connect, None, self.node.now.mono));
        self.last_relay
    }

    pub fn relay(&mut self, number: u64) -> &mut Relay {
        self.relays.get_mut(&number).expect("a running relay")
    }

    /// Passes bytes from a relay's backend, polls it, and returns its bytes for the backend.
    pub fn exchange(&mut self, number: u64, input: &[u8]) -> Vec<u8> {
        let now = self.node.now.mono;
        let relay = self.relays.get_mut(&number).expect("a running relay");
        if !input.is_empty() {
            relay.receive(now, input);
        }
        if let Some(failures) = &mut self.failures {
            relay.share_failures(now, failures);
        }
        relay.poll(now);
        if let Some(failures) = &mut self.failures {
            relay.share_failures(now, failures);
        }
        let output = relay.take_output(now);
        for action in relay.take_actions() {
            self.collect();
            match action {
                Action::Open { link, tenant, connect } => {
                    let client = Some(self.admit(tenant, &connect));
                    self.pipes.insert((number, link), Pipe { client, unread: Vec::new(), is_ready: true });
                }
                Action::Poll(link) => {
                    if let Some(pipe) = self.pipes.get_mut(&(number, link)) {
                        pipe.is_ready = true;
                    }
                }
                Action::Close(link) => {
                    self.cut(number, link);
                    self.pipes.remove(&(number, link));
                }
            }
        }
        output
    }

    fn admit(&mut self, tenant: TenantId, connect: &[u8]) -> Client {
        let frame = codec::cut(connect, u32::MAX).expect("a valid frame").expect("a whole frame");
        let Ok(Packet::Connect(packet)) = codec::decode(&frame, Version::V5) else { panic!("not a CONNECT") };
        let admission = Admission {
            identity: Identity::new(tenant, Some(format!("service:{SERVICE}").into())),
            client_id: packet.client_id.into(),
            assigned: false,
            version: Version::V5,
            connect: Bytes::copy_from_slice(frame.body),
            auth_method: None,
            auth_data: None,
            leftover: Vec::new(),
        };
        self.node.admit(Version::V5, Box::new(admission))
    }

    /// Moves the shards' output into the pipes. It must precede a new connection, which may reuse the slot of a closed one.
    fn collect(&mut self) {
        for pipe in self.pipes.values_mut() {
            let Some(client) = pipe.client else { continue };
            let bytes = self.node.take(client).concat();
            if !self.node.is_open(client) {
                pipe.client = None;
            }
            pipe.is_ready |= !bytes.is_empty() || pipe.client.is_none();
            pipe.unread.extend(bytes);
        }
    }

    pub fn links_of(&self, number: u64) -> Vec<LinkId> {
        self.pipes.keys().filter(|(relay, _)| *relay == number).map(|(_, link)| *link).collect()
    }

    /// Ends a link's connection. The relay still reads what the tenant has sent.
    pub fn cut(&mut self, number: u64, link: LinkId) {
        self.collect();
        if let Some(pipe) = self.pipes.get_mut(&(number, link))
            && let Some(client) = pipe.client.take()
        {
            pipe.is_ready = true;
            self.node.drop_socket(client);
        }
    }

    /// Ends a relay without any last packet.
    pub fn crash(&mut self, number: u64) {
        for link in self.links_of(number) {
            self.cut(number, link);
            self.pipes.remove(&(number, link));
        }
        self.relays.remove(&number);
    }

    /// Kills the node with all of its relays, and starts it again.
    pub fn crash_node(&mut self) {
        self.relays.clear();
        self.pipes.clear();
        self.node.crash();
        for (tenant, device) in (0..).zip(&mut self.devices) {
            *device = connect_device(&mut self.node, tenant);
        }
    }

    /// Moves at most `max` bytes of a ready link in each direction. Returns whether it was ready.
    pub fn pump(&mut self, number: u64, link: LinkId, max: usize) -> bool {
        self.collect();
        let now = self.node.now.mono;
        let Some(relay) = self.relays.get_mut(&number) else { return false };
        let Some(pipe) = self.pipes.get_mut(&(number, link)).filter(|pipe| pipe.is_ready) else {
            return false;
        };
        let output = relay.link_output(link);
        let written = output.len().min(max);
        pipe.is_ready = written < output.len();
        if written > 0 {
            if let Some(client) = pipe.client {
                self.node.send(client, &output[..written]);
            }
            relay.link_wrote(link, written);
        }
        let room = relay.link_room(link);
        if room > 0 && !pipe.unread.is_empty() {
            let read = room.min(max).min(pipe.unread.len());
            relay.link_received(now, link, &pipe.unread[..read]);
            pipe.unread.drain(..read);
            pipe.is_ready = true;
        } else if room > 0 && pipe.client.is_none() {
            relay.link_closed(now, link);
        }
        true
    }

    /// Pumps each link of a relay once. Returns whether any was ready.
    pub fn pump_all(&mut self, number: u64) -> bool {
        let mut was_ready = false;
        for link in self.links_of(number) {
            was_ready |= self.pump(number, link, usize::MAX);
        }
        was_ready
    }

    /// Like [`World::exchange`], and continues until the links are idle.
    pub fn settle(&mut self, number: u64, input: &[u8]) -> Vec<u8> {
        let mut output = self.exchange(number, input);
        loop {
            let was_ready = self.pump_all(number);
            let more = self.exchange(number, &[]);
            if !was_ready && more.is_empty() {
                return output;
            }
            output.extend(more);
        }
    }
}
