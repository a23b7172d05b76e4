//! How a cluster node reacts to records written by other nodes, and to losing contact with the store.

use crate::shard_support::{Node, packet, text};
use mast_core::cluster::ClusterConfig;
use mast_core::codec::Version;
use mast_core::ids::NodeId;
use mast_core::peer::PeerMsg;
use mast_core::settings::Settings;
use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;

const CLUSTER: ClusterConfig = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: 10_000 };
const OTHER: NodeId = NodeId(9);

/// Renews the other node's lease.
fn renew_other_lease(node: &mut Node) {
    node.write_elsewhere(Key::new(Space::Node, OWN, &[&OTHER.0.to_be_bytes()]), vec![1].into());
}

/// Rewrites a record so that the other node owns the session or leads the group.
fn transfer_to_other(node: &mut Node, space: Space, name: &str) {
    let mut records = node.records(space).into_iter();
    let (key, record) =
        records.find(|(key, _)| key.as_bytes().ends_with(name.as_bytes())).expect("its record");
    node.write_elsewhere(key, [&record[..1], &OTHER.0.to_be_bytes(), &record[9..]].concat().into());
}

/// The other node took over the session and then deleted its record. A restarted feed reports only the deletion.
#[test]
fn a_session_deleted_by_another_node_is_removed_locally() {
    for online in [true, false] {
        let cluster = ClusterConfig { node: NodeId::default(), lease_ms: 10_000, grace_ms: 10_000 };
        let mut node = Node::in_cluster(1, Settings::default(), Some(cluster));
        let client = node.connect(Version::V5, "wanderer", 1000);
        node.subscribe(client, "a/#", 1);
        if !online {
            node.drop_socket(client);
        }
        assert_eq!((node.census()[0].sessions, node.is_open(client)), (1, online));
        node.delete_elsewhere("wanderer");
        let census = &node.census()[0];
        assert_eq!(
            (census.sessions, census.filters, node.is_open(client)),
            (0, 0, false),
            "online: {online}"
        );
        if online {
            // DISCONNECT, Session taken over.
            assert_eq!(node.take(client), [vec![0xE0, 1, 0x8E]]);
        }
    }
}

/// Tries to connect, and returns the CONNACK code if one arrives.
fn connack_code(node: &mut Node, expiry: u32) -> Option<u8> {
    let client = node.try_connect(Version::V5, "comes", expiry);
    let received = node.take(client);
    node.drop_socket(client);
    received.first().map(|connack| connack[3])
}

/// Otherwise clients would wait for this node's store connection, although other nodes could serve them.
#[test]
fn an_isolated_node_refuses_persistent_sessions_immediately() {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    node.advance_ms(20_000);
    assert_eq!(connack_code(&mut node, 1000), Some(0));
    node.store_unresponsive = true;
    node.advance_ms(2000);
    assert_eq!(
        connack_code(&mut node, 1000),
        None,
        "a short outage may be a leader election, so the client waits"
    );
    let waits = node.try_connect(Version::V5, "waits", 1000);
    node.advance_ms(16_000);
    assert_eq!(node.take(waits)[0][3], 0x88, "Server unavailable");
    node.advance_ms(2000);
    assert_eq!(
        (connack_code(&mut node, 1000), connack_code(&mut node, 0)),
        (Some(0x88), Some(0x88)),
        "the client has a stored session, so even a clean start is refused"
    );
    let client = node.try_connect(Version::V5, "new", 0);
    assert_eq!(node.take(client)[0][3], 0);
    node.store_unresponsive = false;
    node.advance_ms(5000);
    let client = node.try_connect(Version::V5, "late", 1000);
    assert_eq!(node.take(client)[0][3], 0);
}

/// The node has not seen its own lease renewed, but only because it was not running.
#[test]
fn a_node_accepts_persistent_sessions_right_after_a_stall() {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    node.advance_ms(20_000);
    assert_eq!(connack_code(&mut node, 1000), Some(0));
    node.stall(60_000);
    assert_eq!(connack_code(&mut node, 1000), Some(0));
}

#[test]
fn a_node_repeats_its_claims_in_bounded_steps_after_its_lease_has_lapsed() {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    node.advance_ms(3000);
    for number in 0..600 {
        node.connect(Version::V5, &format!("clean{number}"), 0);
    }
    let mut expected = std::mem::take(&mut node.claimed);
    node.stall(11_000);
    for _ in 0..10 {
        let before = node.claimed.len();
        node.advance_ms(100);
        assert!(node.claimed.len() - before <= 256, "{} claims at once", node.claimed.len() - before);
    }
    expected.sort();
    node.claimed.sort();
    assert_eq!((expected.len(), &node.claimed), (600, &expected));
}

/// If the old leader's shard is busy, a member on another shard learns of the new leader first. It rejoins, and the
/// response comes from the old leader's group, which is about to be removed.
#[test]
fn a_member_that_joined_a_former_group_leader_rejoins_at_the_new_leader() {
    for leader_shard in [0, 1] {
        let mut node = Node::in_cluster(2, Settings::default(), Some(CLUSTER));
        let (member, _) = node.connect_on_other_shard(leader_shard, 0);
        let name = node.join_led_by(member, leader_shard);
        renew_other_lease(&mut node);
        node.pause_mailbox(leader_shard);
        transfer_to_other(&mut node, Space::Group, &format!("g\0{name}"));
        node.resume_mailbox_in_one_batch(leader_shard);
        let joins = |(to, msg): &(NodeId, PeerMsg)| *to == OTHER && matches!(msg, PeerMsg::GroupJoin(_));
        assert!(node.sent_to_nodes.iter().any(joins), "{:?}", node.sent_to_nodes);
    }
}

/// The session moves to another node, and is no longer a member there, before the leader processes its join request
/// from this node.
#[test]
fn an_orphaned_group_membership_is_removed_after_its_session_moves_to_another_node() {
    let mut node = Node::in_cluster(2, Settings::default(), Some(CLUSTER));
    let (first_member, _) = node.connect_on_other_shard(0, 0);
    let name = node.join_led_by(first_member, 0);
    node.drop_socket(first_member);
    node.advance_ms(20_000);
    assert_eq!(node.census()[0].groups, 0);
    let (member, id) = node.connect_on_other_shard(0, 1000);
    renew_other_lease(&mut node);
    node.pause_mailbox(0);
    let filter = text(&format!("$share/g/{name}"));
    node.send(member, &packet(0x82, &[&[0, 1, 0], &filter, &[1]]));
    transfer_to_other(&mut node, Space::Session, &id);
    assert!(!node.is_open(member));
    node.resume_mailbox(0);
    assert_ne!(node.census()[0].groups, 0, "the other node may still claim the membership");
    for _ in 0..14 {
        node.advance_ms(5000);
        renew_other_lease(&mut node);
    }
    assert_eq!(node.census()[0].groups, 0);
}

/// A claim would make the other node's last cursor write fail, and the client would get acknowledged messages again.
#[test]
fn a_session_that_another_node_lists_as_connected_is_claimed_once_that_node_has_finished_or_stays_silent() {
    for finishes in [true, false] {
        let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
        renew_other_lease(&mut node);
        let client = node.connect(Version::V5, "wanderer", 1000);
        node.drop_socket(client);
        transfer_to_other(&mut node, Space::Session, "wanderer");
        let (key, offline) = node.records(Space::Session).remove(0);
        node.connect(Version::V5, "wanderer", 1000);
        transfer_to_other(&mut node, Space::Session, "wanderer");
        let online = node.records(Space::Session);

        let client = node.try_connect(Version::V5, "wanderer", 1000);
        node.advance_ms(100);
        assert_eq!(node.records(Space::Session), online);
        if finishes {
            node.write_elsewhere(key, offline);
        } else {
            node.advance_ms(300);
        }
        let connack = node.take(client).remove(0);
        assert_eq!(connack[2..4], [1, 0], "the session is resumed");
    }
}

#[test]
fn a_session_deleted_by_another_node_before_its_last_write_is_confirmed_is_removed_locally() {
    let sessions = [false, true].map(|is_resuming| {
        let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
        let client = node.connect(Version::V5, "wanderer", 1000);
        node.subscribe(client, "a/#", 1);
        node.deleted_after_commit = (!is_resuming).then_some("wanderer");
        node.drop_socket(client);
        if is_resuming {
            node.deleted_after_commit = Some("wanderer");
            node.try_connect(Version::V5, "wanderer", 1000);
        }
        node.census()[0].sessions
    });
    assert_eq!(sessions, [0, 0]);
}

#[test]
fn a_session_deleted_by_another_node_during_its_takeover_is_not_loaded() {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    renew_other_lease(&mut node);
    let client = node.connect(Version::V5, "wanderer", 1000);
    node.subscribe(client, "a/#", 1);
    node.drop_socket(client);
    transfer_to_other(&mut node, Space::Session, "wanderer");
    let unclaimed = node.records(Space::Session);

    node.delayed_reads = Some(Vec::new());
    node.try_connect(Version::V5, "wanderer", 1000);
    for _ in ["the barrier", "the read before the claim"] {
        node.resume_reads_around(|node| node.delayed_reads = Some(Vec::new()));
    }
    assert_ne!(node.records(Space::Session), unclaimed);
    assert_eq!(node.census()[0].sessions, 0);
    node.resume_reads_around(|node| node.delete_elsewhere("wanderer"));
    let census = &node.census()[0];
    assert_eq!((census.sessions, census.subscriptions), (1, 0));
}

#[test]
fn a_trim_without_this_node_disconnects_only_clean_subscribers_that_are_owed_messages() {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    let mut subscriber = |version: Version, name: &str, expiry: u32, filter: &str, qos: u8| {
        let client = node.connect(version, name, expiry);
        node.subscribe(client, filter, qos);
        client
    };
    let clean = subscriber(Version::V5, "clean", 0, "t", 1);
    let clean_v3 = subscriber(Version::V311, "clean-v3", 0, "t", 2);
    let unaffected = [
        subscriber(Version::V5, "persistent", 1000, "t", 1),
        subscriber(Version::V5, "qos0", 0, "t", 0),
        subscriber(Version::V5, "member", 0, "$share/g/t", 1),
    ];
    node.report_gap();

    assert_eq!((node.is_open(clean), node.is_open(clean_v3)), (false, false));
    let disconnect = node.take(clean).remove(0);
    assert_eq!((disconnect[0], disconnect[2]), (0xE0, 0x80));
    assert!(String::from_utf8_lossy(&disconnect).contains("missed messages"));

    let publisher = node.connect(Version::V5, "publisher", 0);
    node.publish(publisher, "t", b"after the gap", 1);
    for client in unaffected {
        assert!(node.is_open(client));
        assert_eq!(node.messages(client), ["after the gap"]);
    }
}
