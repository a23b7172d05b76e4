//! Drop statistics survive a crash, and reach other edges, long before their periodic save.

use crate::support::{edge, subscribe_and_leave, try_sh};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::time::{Duration, Instant};

const DROPS: &str = "/api/v1/tenants/default/drops";
const CONFIG: &str = "[listener.main]\nbind = ['{ip}']\n[offline]\nmax_messages = 5\n";
/// Less than the interval of the periodic save.
const DEADLINE: Duration = Duration::from_secs(45);

/// Makes the broker drop three messages for `reason`, which is also the client's ID.
fn drop_three(broker: &Broker, reason: &str) {
    if reason == "not_authorized" {
        let mut client = broker.client(reason);
        for _ in 0..3 {
            assert_eq!(client.publish("locked", "x", 1), 0x87);
        }
        return;
    }
    subscribe_and_leave(broker, reason, reason);
    let mut sender = broker.client("sender");
    let is_cut = reason == "offline_limit";
    for number in 0..if is_cut { 8 } else { 3 } {
        assert!(sender.publish(reason, number.to_string(), 1) < 0x80);
    }
    if is_cut {
        assert_eq!(Connect::v5(reason).persistent().open(broker).message().text(), "3");
    } else {
        broker.client(reason).disconnect();
    }
}

/// Crashes the broker after each kind of drop, once `is_stored` has found its total.
fn assert_counts_survive(broker: &mut Broker, api: &Api, is_stored: impl Fn(&Broker, &str) -> bool) {
    let rules = json!({ "rules": [
        { "name": "locked", "effect": "deny", "action": "publish", "topics": ["locked"] },
        { "name": "rest", "effect": "allow", "action": "all" },
    ] });
    api.put("/api/v1/tenants/default/rules", &rules).ok();
    let mut expected = json!({});
    for reason in ["offline_limit", "clean_start", "not_authorized"] {
        drop_three(broker, reason);
        let dropped = Instant::now();
        broker
            .until(reason, || is_stored(broker, &format!("\"{reason}\":3")) || dropped.elapsed() > DEADLINE);
        broker.crash();
        expected[reason] = json!(3);
        assert_eq!(api.get(DROPS).ok()["totals"], expected);
        assert_eq!(api.get(&format!("{DROPS}?reason={reason}")).items("client"), [reason]);
    }
    Connect::v5("offline_limit").persistent().open(broker).message();
    drop_three(broker, "not_authorized");
    broker.restart();
    expected["not_authorized"] = json!(6);
    assert_eq!(api.get(DROPS).ok()["totals"], expected, "nothing is counted twice");
}

#[test]
fn drop_counts_survive_the_crash_of_a_single_node() {
    let mut broker = Broker::with(CONFIG);
    let api = Api::bootstrap(&broker);
    assert_counts_survive(&mut broker, &api, |broker, total| {
        try_sh(broker, &format!("grep -rqF '{total}' {}", broker.data_dir().display())).0
    });
}

#[test]
fn drop_counts_reach_other_edges_and_survive_the_crash_of_their_own() {
    let servers = Servers::start(1);
    let [mut first, second] = ["a", "b"].map(|name| edge(&servers, name, 8, CONFIG));
    let [api, other] = mast_tests::cluster::apis([&first, &second]);
    assert_counts_survive(&mut first, &api, |_, total| other.get(DROPS).ok().to_string().contains(total));
}
