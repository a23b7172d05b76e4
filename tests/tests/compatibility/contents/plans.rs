//! A plan, and the service and shared connector that select tenants by it.

use super::connectors::{assert_origin, expect_all_envelopes};
use super::messages::{Reader, publish_marker};
use super::{STARK, WAYNE, connect, get};
use crate::compatibility::fixture::{Fixture, SERVICE_PORT};
use crate::support::assert_contains;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Connect, ws};
use serde_json::Value;

/// The messages under `tele/` that the service and the shared connector have not delivered, followed by the markers.
const BACKLOGS: [(&str, [&str; 3]); 2] =
    [(WAYNE, ["wayne tele 1", "wayne tele 2", "new"]), (STARK, ["stark tele 1", "stark tele 2", "new"])];

pub fn check(fixture: &Fixture) {
    for tenant in [WAYNE, STARK] {
        publish_marker(fixture, tenant, "tele/7");
    }
    check_plan(fixture);
    check_service(fixture);
    check_shared_connector(fixture);
    check_new_tenant(fixture);
}

fn check_plan(fixture: &Fixture) {
    let api = Api::bootstrap(&fixture.broker);
    assert_eq!(api.get("/api/v1/tenants/wayne").ok()["plan"], "pro");
    let limits = api.run(&["limit", "list", "-t", WAYNE]);
    let connections = limits.lines().find(|line| line.starts_with("connections ")).expect("the limit");
    assert_contains(connections, &["500", "plan pro"]);
    assert_eq!(get(fixture, WAYNE, "streams/telemetry")["owner"], "plan");

    let mut client = connect(WAYNE, "restricted").open(&fixture.broker);
    assert_eq!(client.subscribe("denied", 1), 0x87);
    assert_eq!(client.subscribe("$presence/restricted", 1), 1);
    assert_eq!(client.message().topic, "$presence/restricted");

    for (client_id, filter) in [("replayer", "$since/earliest/tele/#"), ("member", "$share/analytics/tele/#")]
    {
        let mut reader = Reader::open(fixture, WAYNE, client_id);
        assert_eq!(reader.client.subscribe(filter, 1), 1);
        for n in 0..=2 {
            reader.expect_stored("tele/7", &format!("tele {n}"));
        }
        assert_eq!(reader.client.message().text(), "new");
    }
}

/// The service has consumed message 0 of `wayne`.
fn check_service(fixture: &Fixture) {
    let login = Connect::v5("").login("_global:backend", fixture.read("service.secret").trim());
    let mut backend = login.open_on(ws::tcp(fixture.broker.at(SERVICE_PORT)));
    assert_eq!(backend.subscribe("+/tele/#", 1), 1);
    let received = backend.messages(6);
    for (tenant, backlog) in BACKLOGS {
        let own = received.iter().filter(|message| message.topic == format!("{tenant}/tele/7"));
        assert_eq!(Vec::from_iter(own.map(|message| message.text())), backlog);
    }

    let mut device = connect(STARK, "commanded").open(&fixture.broker);
    assert_eq!(device.subscribe("cmd/7", 1), 1);
    assert_eq!(backend.publish("stark/cmd/7", "reboot", 1), 0);
    assert_eq!(device.message().text(), "reboot");
    assert_eq!(backend.publish("stark/tele/7", "not granted", 1), 0x87);
    assert_eq!(backend.publish("acme/cmd/7", "not selected", 1), 0x87);
}

fn check_shared_connector(fixture: &Fixture) {
    let target = Server::start(|_| Response::ok(""));
    let url = format!("url={}", target.url("/"));
    Api::bootstrap(&fixture.broker).run(&["connector", "set", "--shared", "warehouse", &url]);
    let envelopes = expect_all_envelopes(fixture, &target, BACKLOGS.len());
    for (tenant, backlog) in BACKLOGS {
        let own: Vec<&Value> = envelopes.iter().filter(|envelope| envelope["tenant"] == tenant).collect();
        assert_eq!(Vec::from_iter(own.iter().map(|envelope| &envelope["payload"])), backlog);
        assert_origin(fixture, tenant, own[0]);
    }
}

/// The stored plan and selectors also apply to a tenant that the current build creates.
fn check_new_tenant(fixture: &Fixture) {
    let api = Api::bootstrap(&fixture.broker);
    api.run(&["tenant", "create", "oscorp", "--plan", "pro"]);
    assert_eq!(get(fixture, "oscorp", "streams/telemetry")["settings"]["keep"], "3650d");
    assert_eq!(get(fixture, "oscorp", "connectors/@warehouse")["shared"], true);
}
