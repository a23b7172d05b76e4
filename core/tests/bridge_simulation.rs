//! A two-way bridge between two nodes, under seeded link failures, crashes and partial reads.

use crate::shard_support::{Client, Node};
use bytes::BytesMut;
use mast_core::codec::Version;
use mast_core::conn::handshake::{AuthOutcome, Progress};
use mast_core::connector::{Bridge, BridgeOptions, Route, Session, SessionOptions};
use mast_core::identity::Identity;
use mast_core::message::QoS;
use mast_core::rng::Rng;
use mast_core::settings::Settings;
use std::sync::Arc;

const MESSAGES: usize = 60;
const SITE: usize = 0;
const HUB: usize = 1;
/// The topic that each node's publisher uses.
const TOPICS: [&str; 2] = ["chat/site", "sites/4/chat/hub"];

/// One connection and its bytes in transit.
struct Wire {
    client: Client,
    to_node: Vec<u8>,
    from_node: Vec<u8>,
    input: BytesMut,
}

impl Wire {
    fn open(node: &mut Node, connect: &[u8]) -> Wire {
        let (mut handshake, mut out) = (node.handshake(), Vec::new());
        handshake.receive(connect, &mut Rng::new(1), &mut out);
        let accept = AuthOutcome::Accept { identity: Identity::new(node.tenant, None), data: None };
        let Progress::Admit(admission) = handshake.authenticated(accept, &mut out) else { panic!("refused") };
        Wire {
            client: node.admit(admission.version, admission),
            to_node: Vec::new(),
            from_node: Vec::new(),
            input: BytesMut::new(),
        }
    }

    /// Moves a random part of the bytes in each direction.
    fn carry(&mut self, node: &mut Node, rng: &mut Rng, output: Vec<u8>) {
        let mut part =
            |bytes: &mut Vec<u8>| bytes.drain(..bytes.len().min(rng.below(120) as usize)).collect::<Vec<_>>();
        self.to_node.extend(output);
        node.send(self.client, &part(&mut self.to_node));
        assert!(node.is_open(self.client), "the node closed the connection");
        self.from_node.extend(node.take(self.client).concat());
        self.input.extend(part(&mut self.from_node));
    }
}

/// A node's publisher and its persistent subscriber.
fn clients(node: &mut Node) -> [Client; 2] {
    [node.connect(Version::V5, "writer", 0), node.connect(Version::V5, "reader", 3600)]
}

fn run(seed: u64) {
    let (mut rng, faulty) = (Rng::new(seed), !seed.is_multiple_of(4));
    // MQTT 3.1.1 cannot announce a Receive Maximum.
    let v3 = seed.is_multiple_of(3);
    let strict = Settings { receive_maximum: if v3 { 64 } else { 3 }, ..Settings::default() };
    let mut nodes = [Node::new(2, Settings::default()), Node::new(3, strict)];
    let mut peers = nodes.each_mut().map(clients);
    nodes.iter_mut().zip(peers).for_each(|(node, [_, reader])| node.subscribe(reader, "#", 1));
    let options = BridgeOptions {
        version: if v3 { Version::V311 } else { Version::V5 },
        bridge_flag: v3,
        client_id: "site".into(),
        username: None,
        password: None,
        clean_start: false,
        session_expiry: 3600,
        keep_alive: 60,
        timeout_ms: 60_000,
        window: 1 + rng.below(20) as u16,
        routes: Route::parse("chat/# both 1 \"\" sites/4/", QoS::AtLeastOnce).into_iter().collect(),
        state_topic: None,
        retain: true,
        max_packet: u32::MAX,
    };
    let (mut local, mut remote) = (None::<(Session, Wire)>, None::<(Bridge, Wire)>);
    let (mut sent, mut seen, mut started) = ([0; 2], [[0; 2]; 2], false);
    for step in 0.. {
        assert!(step < 20_000, "seed {seed}: stuck at {seen:?}");
        let [site, hub] = &mut nodes;
        let now = site.now.mono;
        let (session, inner) = local.get_or_insert_with(|| {
            let broker = Arc::new(site.settings.clone());
            let mut session =
                Session::new(SessionOptions { window: options.window, dead_letter_topic: None, broker }, now);
            session.subscribe(&["chat/#"], &[], true);
            (session, Wire::open(site, &Session::connect_packet("link", options.window, false)))
        });
        inner.carry(site, &mut rng, session.take_output(now));
        session.receive(now, &mut inner.input).expect("a valid session");
        if session.is_ready() {
            let (bridge, outer) = remote.get_or_insert_with(|| {
                let mut bridge = Bridge::new(options.clone(), now);
                let wire = Wire::open(hub, &bridge.take_output());
                (bridge, wire)
            });
            outer.carry(hub, &mut rng, bridge.take_output());
            bridge.poll(now, &mut outer.input, session).expect("a valid connection");
            started |= bridge.is_connected();
        }
        assert_eq!(session.take_counts().0.dropped, 0, "seed {seed}");

        for (side, node) in nodes.iter_mut().enumerate() {
            if started && sent[side] < MESSAGES && rng.below(2) == 0 {
                node.publish(peers[side][0], TOPICS[side], format!("{side} {}", sent[side]).as_bytes(), 1);
                sent[side] += 1;
            }
            for text in node.messages(peers[side][1]) {
                let [from, number] =
                    text.split(' ').map(|word| word.parse().expect("a number")).collect::<Vec<usize>>()[..]
                else {
                    panic!()
                };
                let next = &mut seen[side][from];
                // Without faults, a repetition is an echo.
                assert!(
                    number == *next || faulty && number < *next,
                    "seed {seed}: node {side} got {text} after {next}"
                );
                *next = (*next).max(number + 1);
            }
        }
        if seen == [[MESSAGES; 2]; 2] {
            return;
        }
        let fault = rng.below(60) as usize;
        if faulty && step < 400 && fault < 4 {
            if let Some((_, wire)) = remote.take().filter(|_| fault != HUB) {
                nodes[HUB].drop_socket(wire.client);
            }
            if fault == SITE {
                local = None;
            }
            if let Some(node) = nodes.get_mut(fault) {
                node.crash();
                peers[fault] = clients(node);
            }
        }
    }
}

#[test]
fn a_bridge_delivers_every_message_in_order_without_echoing_it() {
    (0..200).for_each(run);
}
