//! An edge that accepts clients while it loads the offline sessions of its previous run.

use crate::shard_support::{Client, Node, WillSpec, packet, text};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::cluster::ClusterConfig;
use mast_core::codec::Version;
use mast_core::ids::NodeId;
use mast_core::settings::Settings;
use mast_core::store::read::Read;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};

const CLUSTER: ClusterConfig = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: 10_000 };
const QUOTA_EXCEEDED: u8 = 0x97;

/// A restarted edge whose store has not responded yet. The sessions "d0", "d1" and so on each have one subscription and one
/// queued message. With a will, they are claimed when they are loaded; without, they are dormant.
fn restarted(devices: usize, has_wills: bool, limits: &[(&str, u64)]) -> Node {
    let mut node = Node::in_cluster(1, Settings::default(), Some(CLUSTER));
    node.will = has_wills.then(|| WillSpec { topic: "wills".into(), qos: 0, delay: 500 });
    for number in 0..devices {
        let device = node.connect(Version::V5, &format!("d{number}"), 1000);
        node.subscribe(device, "commands", 1);
        node.drop_socket(device);
    }
    node.will = None;
    let sender = node.connect(Version::V5, "sender", 0);
    node.publish(sender, "commands", b"queued", 1);
    let mut enforced = TenantLimits::default();
    for (name, value) in limits {
        enforced.set(name, Some(Limit::enforced(*value))).expect("a valid limit");
    }
    node.tenancy.limits = Limits::shared(enforced);
    node.delayed_reads = Some(Vec::new());
    node.restart_as(NodeId(8));
    node.request(0, AdminRequest::BeginLoading);
    node.advance_ms(100);
    node
}

fn pending(node: &mut Node) -> u64 {
    match node.request(0, AdminRequest::Orphans) {
        AdminResponse::Loading(progress) => progress.pending,
        response => panic!("{response:?}"),
    }
}

fn finish_loading(node: &mut Node) {
    node.resume_results();
    node.resume_reads();
    node.advance_ms(500);
    assert_eq!(pending(node), 0);
    node.request(0, AdminRequest::EndLoading);
}

fn assert_resumed(node: &mut Node, device: Client) {
    let packets = node.take(device);
    assert_eq!(packets.len(), 2, "a CONNACK and one PUBLISH: {packets:02x?}");
    assert_eq!(packets[0][2..4], [1, 0]);
    assert!(packets[1].ends_with(b"queued"));
}

fn send_subscribe(node: &mut Node, client: Client, filters: &[&str]) {
    let list: Vec<u8> = filters.iter().flat_map(|filter| [text(filter), vec![0]].concat()).collect();
    node.send(client, &packet(0x82, &[&[0, 1, 0], &list]));
}

#[test]
fn a_connect_during_each_step_of_its_sessions_loading_resumes_it_and_counts_it_once() {
    for has_wills in [false, true] {
        // The owner index, the records, the claim and the records again.
        for steps in 0..=6 {
            let mut node = restarted(2, has_wills, &[("persistent_sessions", 2), ("subscriptions", 2)]);
            node.delayed_results = Some(Vec::new());
            for step in 0..steps {
                if step % 2 == 0 {
                    node.resume_reads_around(|node| node.delayed_reads = Some(Vec::new()));
                } else {
                    node.resume_results();
                    node.delayed_results = Some(Vec::new());
                }
            }
            let newcomer = node.try_connect(Version::V5, "newcomer", 1000);
            let device = node.try_connect(Version::V5, "d0", 1000);
            finish_loading(&mut node);

            assert_resumed(&mut node, device);
            assert_eq!(node.take(newcomer)[0][3], QUOTA_EXCEEDED, "{has_wills} {steps}");
            let usage = node.usage().remove(0).usage;
            assert_eq!((usage.persistent_sessions, usage.subscriptions), (2, 2), "{has_wills} {steps}");
        }
    }
}

#[test]
fn a_connect_overtakes_the_loading_of_other_sessions() {
    let mut node = restarted(200, false, &[]);
    node.resume_reads_around(|node| node.delayed_reads = Some(Vec::new()));
    let mut loading = node.delayed_reads.take().expect("delayed reads");
    let is_of_device = |read: &Read| matches!(read, Read::Client { client, .. } if &**client == "d199");
    let own = Vec::from_iter(loading.extract_if(.., |(.., read)| is_of_device(read)));
    assert!(own.len() == 1 && loading.len() >= 199);

    let device = node.try_connect(Version::V5, "d199", 1000);
    node.delayed_reads = Some(own);
    node.resume_reads();
    assert_resumed(&mut node, device);
    let newcomer = node.connect(Version::V5, "newcomer", 1000);
    node.subscribe(newcomer, "commands", 1);
    assert!(pending(&mut node) >= 199);
}

#[test]
fn only_new_sessions_and_filters_wait_for_the_loading_and_then_get_what_the_limits_leave() {
    let mut node = restarted(2, false, &[("persistent_sessions", 3), ("subscriptions", 3)]);
    let loading = node.delayed_reads.take();
    let device = node.try_connect(Version::V5, "d0", 1000);
    assert_resumed(&mut node, device);
    node.subscribe(device, "commands", 1);
    let clean = node.connect(Version::V5, "clean", 0);
    send_subscribe(&mut node, clean, &["a", "b"]);
    let [impatient, first, second] =
        ["impatient", "first", "second"].map(|name| node.try_connect(Version::V5, name, 1000));
    for client in [clean, impatient, first, second] {
        assert!(node.take(client).is_empty());
    }
    node.drop_socket(impatient);

    node.delayed_reads = loading;
    finish_loading(&mut node);
    assert!(node.take(clean)[0].ends_with(&[0, QUOTA_EXCEEDED]));
    assert_eq!([first, second].map(|client| node.take(client)[0][3]), [0, QUOTA_EXCEEDED]);
}

#[test]
fn a_limit_on_groups_delays_only_shared_subscriptions_during_the_loading() {
    let mut node = restarted(1, false, &[("shared_groups", 1)]);
    let loading = node.delayed_reads.take();
    let member = node.connect(Version::V5, "member", 0);
    node.subscribe(member, "plain", 1);
    send_subscribe(&mut node, member, &["$share/g/jobs"]);
    node.advance_ms(500);
    assert!(node.take(member).is_empty());

    node.delayed_reads = loading;
    finish_loading(&mut node);
    node.advance_ms(500);
    assert_eq!(node.take(member)[0].last(), Some(&0));
}
