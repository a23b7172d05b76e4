//! A connector's session against a real shard.

use crate::shard_support::{Client, Node, text};
use bytes::BytesMut;
use mast_core::codec::Version;
use mast_core::connector::dispatch::{Channel, Message, Outcome, Reply};
use mast_core::connector::{Session, SessionOptions};
use mast_core::erasure::{Boundary, Erasure};
use mast_core::settings::Settings;
use mast_core::sys::Drop;
use std::sync::Arc;

const FLOW_CONTROL: &str = "mast-flow-control";

struct Rig {
    node: Node,
    device: Client,
    client: Client,
    session: Session,
    input: BytesMut,
    /// The payloads that the target has seen, and those that it has accepted, without padding.
    seen: Vec<String>,
    stored: Vec<String>,
    largest_page: usize,
}

impl Rig {
    /// The connector subscribes to `t/#`.
    fn new(window: u16) -> Rig {
        let mut node = Node::new(1, Settings::default());
        let device = node.connect(Version::V5, "device", 0);
        node.auth_methods = vec![FLOW_CONTROL.into()];
        node.connect_props = [vec![0x15], text(FLOW_CONTROL)].concat();
        let client = node.try_connect(Version::V5, "$connector/c", 100);
        let options = SessionOptions { window, dead_letter_topic: None, broker: Arc::default() };
        let (mut session, _) = Session::paused("$connector/c", options, node.now.mono);
        session.set_buffer_limit(usize::MAX);
        session.enable_previews();
        session.subscribe(&["t/#"], &[], false);
        session.resume();
        let input = BytesMut::new();
        let mut rig = Rig {
            node,
            device,
            client,
            session,
            input,
            seen: Vec::new(),
            stored: Vec::new(),
            largest_page: 0,
        };
        rig.exchange();
        rig
    }

    fn publish(&mut self, topic: &str, payload: &str, qos: u8) {
        self.node.publish(self.device, topic, payload.as_bytes(), qos);
    }

    fn exchange(&mut self) {
        let now = self.node.now.mono;
        self.session.settle();
        if let Some(bytes) = self.session.wanted_preview_bytes() {
            self.largest_page = self.largest_page.max(bytes);
            self.session.request_previews(bytes);
        }
        let output = self.session.take_output(now);
        self.node.send(self.client, &output);
        self.input.extend(self.node.take(self.client).concat());
        self.session.receive(now, &mut self.input).expect("a valid session");
    }

    /// Runs for ten seconds against a target that rejects the payloads that start with `bad`.
    fn deliver(&mut self) {
        self.session.dispatcher().connected(Channel::Lanes { count: 1, batch: 1, fail_separately: true });
        for _ in 0..1000 {
            self.exchange();
            let now = self.node.now.mono;
            let (dispatcher, pending) = self.session.dispatch();
            for delivery in pending.range(dispatcher.len()..) {
                let outcome = delivery.is_erased().then_some(Outcome::Skipped);
                dispatcher.push(Message::new(delivery.id(), 0, delivery.size()), outcome);
            }
            while let Some(request) = dispatcher.next_request(now) {
                let payload = pending[request.items[0].index].publish().payload;
                let payload = String::from_utf8_lossy(payload).trim_end().to_owned();
                self.seen.push(payload.clone());
                if payload.starts_with("bad") {
                    dispatcher.reply(now, request.id, Reply::Rejected("bad".into()));
                } else {
                    dispatcher.reply(now, request.id, Reply::Accepted);
                    self.stored.push(payload);
                }
            }
            self.node.advance_ms(10);
        }
    }
}

#[test]
fn previews_reach_past_small_and_large_rejected_messages_and_leave_the_backlog_alone() {
    let mut rig = Rig::new(20);
    for n in 0..600 {
        let padding = " ".repeat(if n % 200 == 100 { 400_000 } else { 0 });
        rig.publish("t/a", &format!("bad {n}{padding}"), 1);
    }
    rig.deliver();
    assert!((0..600).all(|n| rig.seen.contains(&format!("bad {n}"))));
    assert_eq!(rig.session.take_counts().0.dropped, 0);
    assert!((400_000..401_000).contains(&rig.largest_page), "{}", rig.largest_page);

    let good = Vec::from_iter((0..30).map(|n| n.to_string()));
    good.iter().for_each(|payload| rig.publish("t/a", payload, 1));
    rig.deliver();
    assert_eq!(rig.stored, good);
    let (counts, _) = rig.session.take_counts();
    assert_eq!((counts.delivered, counts.dropped), (30, 600));
}

#[test]
fn previews_include_the_messages_that_the_connector_has_returned() {
    let mut rig = Rig::new(100);
    for n in 0..40 {
        rig.publish("t/a", &format!("bad {n:02}"), 1);
    }
    rig.publish("t/a", "good", 1);
    rig.exchange();
    rig.session.pause(rig.session.buffered() / 2);
    rig.deliver();
    assert_eq!(rig.stored, ["good"]);
}

#[test]
fn an_erasure_removes_only_its_own_messages_from_a_running_connector() {
    let mut rig = Rig::new(100);
    let erasure = |filter| [Erasure::new(None, Some(filter), Boundary::Number(1))];
    let publish_round = |rig: &mut Rig, round: &str| {
        for qos in [0, 1] {
            rig.publish("t/gone", "secret", qos);
            rig.publish("t/kept", &format!("{round} {qos}"), qos);
        }
    };
    publish_round(&mut rig, "pending");
    rig.exchange();
    rig.session.erase(&erasure("other"));
    assert_eq!((rig.session.erasure_hits(), rig.session.pending().len()), (0, 4));

    let (dispatcher, pending) = rig.session.dispatch();
    dispatcher.connected(Channel::Pipeline { depth: 10 });
    pending.iter().for_each(|delivery| dispatcher.push(Message::new(delivery.id(), 0, 1), None));
    assert!(dispatcher.next_request(rig.node.now.mono).is_some());
    publish_round(&mut rig, "in the socket");
    rig.session.erase(&erasure("t/gone"));
    assert_eq!((rig.session.erasure_hits(), rig.session.dispatcher().in_flight()), (1, 0));
    rig.exchange();
    assert!(rig.session.pending().iter().all(|delivery| delivery.publish().payload != b"secret"));

    rig.publish("t/gone", "later", 0);
    rig.deliver();
    assert_eq!(rig.seen, ["pending 0", "pending 1", "in the socket 0", "in the socket 1", "later"]);
    assert_eq!(rig.session.take_erased_qos0(), 2);
    assert_eq!(rig.node.counters()[0].drops[Drop::NotAuthorized as usize], 2);
}
