//! A finished and an unfinished erasure.

use super::messages::publish_marker;
use super::{connect, get};
use crate::compatibility::fixture::Fixture;
use crate::support::try_sh;
use mast_tests::{Api, Client};
use serde_json::Value;

const TENANT: &str = "acme";
/// The payloads under `watches/` that neither erasure covers, oldest first.
const SPARED: [&str; 4] = ["unrelated 1", "later 1", "unrelated 2", "later 2"];

fn erasure_of(fixture: &Fixture, client_id: &str) -> Value {
    let list = get(fixture, TENANT, "erasures");
    let erasures = list["items"].as_array().expect("a list");
    erasures.iter().find(|erasure| erasure["client"] == client_id).expect(client_id).clone()
}

/// Omits the empty messages that announce the deletion of retained ones.
fn payloads_before_marker(reader: &mut Client) -> Vec<String> {
    std::iter::repeat_with(|| reader.message().text().to_owned())
        .take_while(|payload| payload != "new")
        .filter(|payload| !payload.is_empty())
        .collect()
}

pub fn check_erasures(fixture: &Fixture) {
    let broker = &fixture.broker;
    let retained = format!("/api/v1/tenants/{TENANT}/retained?filter=watches/%23");
    let mut topics = Api::bootstrap(broker).get(&retained).items("topic");
    topics.sort();
    assert_eq!(
        topics,
        ["watches/1/commands/late", "watches/1/model", "watches/2/commands/late", "watches/2/model"]
    );

    // The unfinished erasure selects this topic, but must spare a new message.
    publish_marker(fixture, TENANT, "watches/2/commands/new");
    let mut carer = connect(TENANT, "carer").open(broker);
    assert_eq!(payloads_before_marker(&mut carer), SPARED);
    let mut replayer = connect(TENANT, "watch-replayer").open(broker);
    assert_eq!(replayer.subscribe("$since/earliest/watches/#", 1), 1);
    assert_eq!(payloads_before_marker(&mut replayer), SPARED);

    for client_id in ["watch-1", "watch-2"] {
        assert!(!connect(TENANT, client_id).open(broker).connack().session_present());
        fixture.assert_original_time(erasure_of(fixture, client_id)["requested"].as_u64().expect("a time"));
    }
    fixture.assert_original_time(erasure_of(fixture, "watch-1")["finished"].as_u64().expect("a time"));
}

/// Starts an unpacked single node, and expects the unfinished erasure's messages to leave its disk.
pub fn check_erasure_finishes(fixture: Fixture) {
    let is_on_disk =
        |fixture: &Fixture| try_sh(&fixture.broker, "grep -rqE 'private (pulse|command)' data").0;
    assert!(is_on_disk(&fixture));
    let fixture = fixture.launch();
    fixture.broker.until("the erasure", || erasure_of(&fixture, "watch-2")["finished"].is_u64());
    assert!(!is_on_disk(&fixture));
    check_erasures(&fixture);
}
