//! The faults of nats-server before 2.15.4, which the pinned version must not have.

use crate::support::{assert_contains, try_sh};
use mast_tests::Broker;
use mast_tests::broker::{fresh_ip, target_dir};
use mast_tests::cluster::member;
use mast_tests::nats_client::NatsClient;
use serde_json::Value;

const CORE: &str = "[cluster]\nrole = 'core'";

fn request(core: &Broker, subject: &str, body: &str) -> Value {
    let response = NatsClient::to(core).and_then(|mut client| client.request(subject, body));
    let response: Value = serde_json::from_str(&response.expect("a response")).expect("JSON");
    assert!(response["error"].is_null(), "{subject}: {response}");
    response
}

#[test]
fn a_filtered_purge_survives_a_crash() {
    let mut core = member(CORE, fresh_ip());
    core.launch();
    // With this limit, each file holds two of the messages.
    request(&core, "$JS.API.STREAM.CREATE.T", r#"{"name":"T","subjects":["t.*"],"max_bytes":100000}"#);
    let publish = |subject| request(&core, subject, &"x".repeat(15_000));
    for subject in ["t.kept", "t.kept", "t.purged"] {
        publish(subject);
    }
    // The file that the purge empties has to stay, because it records this deletion from an earlier one.
    request(&core, "$JS.API.STREAM.MSG.DELETE.T", r#"{"seq":2,"no_erase":true}"#);
    publish("t.purged");
    publish("t.kept");
    core.restart();
    assert_eq!(request(&core, "$JS.API.STREAM.PURGE.T", r#"{"filter":"t.purged"}"#)["purged"], 2);
    core.crash();
    assert_eq!(request(&core, "$JS.API.STREAM.INFO.T", "")["state"]["messages"], 2);
}

#[test]
fn the_oldest_supported_server_runs_with_a_warning() {
    let mut node = member("[cluster]\nrole = 'core,edge'", fresh_ip());
    let oldest = target_dir().join("real-clients/nats-oldest/bin/nats-server").display().to_string();
    node.launch();
    assert!(!node.log().contains("upgrade it to"), "{}", node.log());
    node.env("MAST__CLUSTER__SERVER", &oldest);
    node.restart();
    let warning = ["nats-server 2.15.1", "upgrade it to 2.15.4"];
    assert_contains(&node.log(), &warning);
    let doctor = format!("mast doctor -c mast.toml --data-dir data --nats-server '{oldest}'");
    assert_contains(&try_sh(&node, &doctor).1, &warning);
}
