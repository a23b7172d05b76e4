//! Enhanced authentication (MQTT 5, 4.12) in the handshake and on a shard. No built-in authenticator has a multi-step
//! method, so these tests act as the authenticator.

use crate::shard_support::{Client, Node};
use mast_core::authz::{Action, Conditions, Effect, OrderedRule, QosSet, RuleList, Template};
use mast_core::codec::{self, Auth, Connect, Packet, PacketType, Property, Props, PropsBuf, Reason, Version};
use mast_core::conn::handshake::{AuthOutcome, Claims, CredentialCheck, Handshake, Identity, Progress};
use mast_core::ids::TenantId;
use mast_core::rng::Rng;
use mast_core::settings::Settings;
use mast_core::tenant::rules::Rules;
use std::assert_matches;

/// Lists the specification statements that a test covers. The registry in `mast-tests` reads them from the source.
macro_rules! covers {
    ($($id:literal),+) => {};
}

fn encode(packet: &Packet<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    packet.encode(Version::V5, &mut out).expect("encodable");
    out
}

fn auth(reason: Reason, method: &str, data: &[u8]) -> Vec<u8> {
    let mut props = PropsBuf::new();
    props.push(&Property::AuthMethod(method)).expect("fits");
    props.push(&Property::AuthData(data)).expect("fits");
    encode(&Packet::Auth(Auth { reason, props: props.as_props() }))
}

fn connect(method: &str) -> Vec<u8> {
    let mut props = PropsBuf::new();
    props.push(&Property::AuthMethod(method)).expect("fits");
    props.push(&Property::AuthData(b"one")).expect("fits");
    encode(&Packet::Connect(Connect {
        version: Version::V5,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        props: props.as_props(),
        client_id: "c",
        will: None,
        username: None,
        password: None,
    }))
}

/// A node that offers a multi-step authentication method.
fn node() -> Node {
    let mut node = Node::new(1, Settings::default());
    node.auth_methods = vec![Box::from("STEPS")];
    node
}

fn handshake() -> Handshake {
    node().handshake()
}

fn identity(name: &str) -> Identity {
    Identity::new(TenantId(0), Some(Box::from(name)))
}

fn accept(name: &str, data: &'static [u8]) -> AuthOutcome {
    AuthOutcome::Accept { identity: identity(name), data: Some(data.into()) }
}

type AuthFields = (PacketType, u8, Option<String>, Option<Vec<u8>>);

/// Type, reason, method and data of the packets in a buffer.
fn auth_fields(bytes: &[u8]) -> Vec<AuthFields> {
    let mut rest = bytes;
    let mut all = Vec::new();
    while let Some(frame) = codec::cut(rest, u32::MAX).expect("well-formed") {
        let packet = codec::decode(&frame, Version::V5).expect("well-formed");
        let (reason, props) = match &packet {
            Packet::Auth(p) => (p.reason, p.props),
            Packet::ConnAck(p) => (p.code, p.props),
            Packet::Disconnect(p) => (p.reason, p.props),
            other => panic!("{other:?}"),
        };
        let (method, data) = (props.auth_method().map(str::to_owned), props.auth_data().map(<[u8]>::to_vec));
        all.push((packet.packet_type(), reason.0, method, data));
        rest = &rest[frame.total..];
    }
    all
}

fn steps(ty: PacketType, reason: u8, data: &[u8]) -> (PacketType, u8, Option<String>, Option<Vec<u8>>) {
    (ty, reason, Some("STEPS".to_owned()), Some(data.to_vec()))
}

#[test]
fn a_challenge_is_sent_as_auth_0x18_with_the_same_method() {
    covers!["MQTT-4.12.0-2", "MQTT-4.12.0-3", "MQTT-4.12.0-5"];
    let (mut exchange, mut rng, mut out) = (handshake(), Rng::new(1), Vec::new());
    let asked = exchange.receive(&connect("STEPS"), &mut rng, &mut out);
    let Progress::Authenticate(CredentialCheck::Step { method, data, .. }) = asked else {
        panic!("{asked:?}")
    };
    assert_eq!((&*method, data.as_deref()), ("STEPS", Some(&b"one"[..])));
    let more = exchange.authenticated(AuthOutcome::Continue { data: b"two".as_slice().into() }, &mut out);
    assert_matches!(more, Progress::More);
    assert_eq!(auth_fields(&out), [steps(PacketType::Auth, 0x18, b"two")]);
    let asked =
        exchange.receive(&auth(Reason::CONTINUE_AUTHENTICATION, "STEPS", b"three"), &mut rng, &mut out);
    let Progress::Authenticate(CredentialCheck::Step { data, .. }) = asked else { panic!("{asked:?}") };
    assert_eq!(data.as_deref(), Some(&b"three"[..]));
    let admitted = exchange.authenticated(accept("u", b"four"), &mut out);
    let Progress::Admit(admission) = admitted else { panic!("{admitted:?}") };
    assert_eq!(admission.auth_method.as_deref(), Some("STEPS"));
}

#[test]
fn an_unexpected_method_or_packet_during_authentication_closes_the_connection() {
    covers!["MQTT-3.1.2-30", "MQTT-4.12.0-3", "MQTT-4.12.0-4", "MQTT-4.12.0-5"];
    for bytes in [
        auth(Reason::CONTINUE_AUTHENTICATION, "OTHER", b"x"),
        auth(Reason::REAUTHENTICATE, "STEPS", b"x"),
        encode(&Packet::PingReq),
    ] {
        let (mut exchange, mut rng, mut out) = (handshake(), Rng::new(1), Vec::new());
        exchange.receive(&connect("STEPS"), &mut rng, &mut out);
        exchange.authenticated(AuthOutcome::Continue { data: b"two".as_slice().into() }, &mut out);
        out.clear();
        let end = exchange.receive(&bytes, &mut rng, &mut out);
        assert_matches!(end, Progress::Close(_));
        assert!(auth_fields(&out).iter().all(|(ty, code, ..)| *ty == PacketType::ConnAck && *code >= 0x80));
    }
    let (mut exchange, mut rng, mut out) = (handshake(), Rng::new(1), Vec::new());
    exchange.receive(&connect("STEPS"), &mut rng, &mut out);
    let end = exchange.authenticated(AuthOutcome::Refuse { reason: Reason::NOT_AUTHORIZED }, &mut out);
    assert_matches!(end, Progress::Close(_));
    assert_eq!(auth_fields(&out), [(PacketType::ConnAck, 0x87, None, None)]);
}

/// A node with one client that has completed multi-step authentication as user `u`.
fn authenticated_client() -> (Node, Client) {
    let (mut node, mut exchange) = (node(), handshake());
    let (mut rng, mut out) = (Rng::new(1), Vec::new());
    exchange.receive(&connect("STEPS"), &mut rng, &mut out);
    let Progress::Admit(admission) = exchange.authenticated(accept("u", b"done"), &mut out) else {
        panic!("not admitted")
    };
    let client = node.admit(Version::V5, admission);
    assert_eq!(auth_fields(&node.take(client).concat()), [steps(PacketType::ConnAck, 0, b"done")]);
    (node, client)
}

#[test]
fn a_client_may_authenticate_again_with_the_same_method() {
    covers!["MQTT-4.12.1-1", "MQTT-4.12.0-2", "MQTT-4.12.0-5"];
    let (mut node, client) = authenticated_client();
    node.send(client, &auth(Reason::REAUTHENTICATE, "STEPS", b"again"));
    node.complete_auth(client, AuthOutcome::Continue { data: b"more".as_slice().into() });
    assert_eq!(auth_fields(&node.take(client).concat()), [steps(PacketType::Auth, 0x18, b"more")]);
    node.send(client, &auth(Reason::CONTINUE_AUTHENTICATION, "STEPS", b"x"));
    node.complete_auth(client, accept("u", b"fine"));
    assert_eq!(auth_fields(&node.take(client).concat()), [steps(PacketType::Auth, 0, b"fine")]);
}

/// Credentials can be expensive to verify, so each client has at most one verification in progress.
#[test]
fn a_second_auth_and_later_packets_wait_until_the_first_auth_completes() {
    let (mut node, client) = authenticated_client();
    let again = auth(Reason::REAUTHENTICATE, "STEPS", b"again");
    node.send(client, &encode(&Packet::PingReq));
    node.send(client, &[&again[..], &encode(&Packet::PingReq)].concat());
    assert_eq!(node.take(client).len(), 2, "pings are answered during re-authentication");
    node.send(client, &[&again[..], &again, &encode(&Packet::PingReq)].concat());
    for _ in 0..3 {
        assert_eq!((node.pending_auths.len(), node.take(client).len()), (1, 0));
        node.complete_auth(client, accept("u", b"fine"));
        assert_eq!(auth_fields(&node.take(client)[0]), [steps(PacketType::Auth, 0, b"fine")]);
    }
    assert!(node.pending_auths.is_empty());
}

#[test]
fn re_authentication_applies_the_permissions_of_the_new_credential() {
    let (mut node, client) = authenticated_client();
    let mut rule = OrderedRule {
        name: "crew".into(),
        origin: "".into(),
        effect: Effect::Allow,
        action: Action::Publish,
        topics: vec![Template::parse("t").expect("a filter")],
        conditions: Conditions::default(),
        qos: QosSet::ANY,
        retain: None,
    };
    rule.conditions.groups = vec![Template::parse("crew").expect("a pattern")];
    let mut rules = Rules::default();
    rules.give_ordered(TenantId(0), std::sync::Arc::new(RuleList::new(vec![rule])));
    node.set_rules(rules);
    let crew = Claims { groups: Some([Box::from("crew")].into()), ..Claims::default() };
    // Use the same topic each time, because a cached verdict must not outlive its credential.
    for (claims, code) in [(None, 0x87), (Some(crew), 0x10), (Some(Claims::default()), 0x87)] {
        if let Some(claims) = claims {
            node.send(client, &auth(Reason::REAUTHENTICATE, "STEPS", b""));
            let identity = Identity { claims, ..identity("u") };
            node.complete_auth(client, AuthOutcome::Accept { identity, data: None });
            node.take(client);
        }
        assert_eq!(node.publish(client, "t", b"", 1), [[0x40, 3, 0, 7, code]]);
    }
}

#[test]
fn failed_re_authentication_ends_the_connection() {
    covers!["MQTT-4.12.1-1", "MQTT-4.12.1-2"];
    // The credential is refused, or belongs to a different user.
    for (response, code) in [
        (AuthOutcome::Refuse { reason: Reason::NOT_AUTHORIZED }, 0x87),
        (AuthOutcome::Refuse { reason: Reason::SERVER_BUSY }, 0x89),
        // These codes are valid only in CONNACK.
        (AuthOutcome::Refuse { reason: Reason::BANNED }, 0x87),
        (AuthOutcome::Refuse { reason: Reason::BAD_USER_NAME_OR_PASSWORD }, 0x87),
        (accept("somebody else", b""), 0x87),
    ] {
        let (mut node, client) = authenticated_client();
        node.send(client, &auth(Reason::REAUTHENTICATE, "STEPS", b"again"));
        node.complete_auth(client, response);
        assert_eq!(auth_fields(&node.take(client).concat()), [(PacketType::Disconnect, code, None, None)]);
        assert!(!node.is_open(client));
    }
    // Another method.
    let (mut node, client) = authenticated_client();
    node.send(client, &auth(Reason::REAUTHENTICATE, "OTHER", b"again"));
    assert!(node.pending_auths.is_empty());
    let auth_fields = auth_fields(&node.take(client).concat());
    assert_eq!(auth_fields.last().map(|s| (s.0, s.1)), Some((PacketType::Disconnect, 0x82)));
}

#[test]
fn a_success_auth_without_properties_is_encoded_in_two_bytes() {
    let bytes = encode(&Packet::Auth(Auth { reason: Reason::SUCCESS, props: Props::EMPTY }));
    assert_eq!(bytes, [0xF0, 0]);
}
