//! Deleting a tenant disconnects its clients and removes all its data without affecting other tenants. A new tenant
//! with the same name starts empty, even if the broker was killed during the deletion.

use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::json;

fn broker() -> Broker {
    Broker::with(
        "[node]\nshards = 2\n[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n\
         [listener.main]\nbind = [\"{ip}\"]\nport = 1883\nallow_anonymous = false\n",
    )
}

fn create_tenant(api: &Api, name: &str, user: &str) {
    api.post("/api/v1/tenants", &json!({ "name": name })).ok();
    api.post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": user, "password": "pw" })).ok();
}

fn login(broker: &Broker, user: &str, id: &str) -> Client {
    Connect::v5(id).login(user, "pw").persistent().open(broker)
}

/// Creates online and offline sessions, plain and shared subscriptions, queued and retained messages, and a delayed
/// will.
fn fill(broker: &Broker, user: &str) -> Client {
    let mut offline = login(broker, user, "away");
    assert!(offline.subscribe("q/#", 1) < 0x80 && offline.subscribe("$share/g/s/#", 1) < 0x80);
    offline.disconnect();
    let delay = Property::WillDelay(3600);
    let will = Connect::v5("dying").login(user, "pw").persistent();
    let will = will.will_with("q/will", "dead", 1, true, &[delay]);
    will.open(broker).reset();
    let mut online = login(broker, user, "online");
    assert!(online.subscribe("#", 1) < 0x80);
    for n in 0..20 {
        assert!(online.publish(&format!("q/{n}"), "queued", 1) < 0x80);
        assert!(online.publish(&format!("s/{n}"), "shared", 1) < 0x80);
        assert!(online.retain(&format!("r/{n}"), "kept", 1) < 0x80);
    }
    online
}

fn wait_until_deleted(broker: &Broker, api: &Api, name: &str) {
    let path = format!("/api/v1/tenants/{name}");
    broker.until("the tenant to be gone", || api.get(&path).status == 404);
}

/// Recreates the tenant and asserts that it inherits nothing, although user names and client IDs are the same.
fn assert_empty(broker: &Broker, api: &Api, name: &str, user: &str) {
    assert!(Connect::v5("away").login(user, "pw").attempt(broker).1.reason() >= 0x80, "the user is gone");
    create_tenant(api, name, user);
    for path in ["sessions", "subscriptions", "retained"] {
        let answer = api.get(&format!("/api/v1/tenants/{name}/{path}"));
        assert_eq!(answer.ok()["items"], json!([]), "{path}");
    }
    let usage = api.get(&format!("/api/v1/tenants/{name}/usage")).ok();
    for count in ["connections", "sessions", "subscriptions", "log_messages", "published"] {
        assert_eq!(usage[count], 0, "{count} in {usage}");
    }
    let mut offline = login(broker, user, "away");
    assert!(!offline.connack().session_present());
    assert!(offline.subscribe("#", 1) < 0x80);
    offline.assert_quiet();
}

#[test]
fn deleting_a_tenant_removes_all_its_data_and_does_not_affect_other_tenants() {
    let broker = broker();
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "acme", "ann");
    create_tenant(&api, "globex", "gus");
    let acme = api.for_tenant("acme");
    let mut deleted_client = fill(&broker, "ann");
    let mut other_client = fill(&broker, "gus");
    other_client.messages(60);
    let answer = api.delete("/api/v1/tenants/acme");
    assert_eq!((answer.status, answer.ok()["state"].as_str()), (202, Some("ending")));
    deleted_client.take_publishes();
    deleted_client.expect_end(0x98);
    wait_until_deleted(&broker, &api, "acme");
    acme.get("/api/v1/tenants").is(401, "token_unknown");
    other_client.ping();
    other_client.assert_quiet();
    assert_eq!(api.get("/api/v1/tenants/globex/sessions").items("client").len(), 3);
    assert_eq!(api.get("/api/v1/tenants/globex/retained?filter=r/%23").items("topic").len(), 20);
    assert_empty(&broker, &api, "acme", "ann");
    let mut offline = login(&broker, "gus", "away");
    assert!(offline.connack().session_present());
    // The session's own backlog, plus the messages of the shared group in which it is the only member.
    assert_eq!(offline.messages(40).len(), 40);
}

#[test]
fn a_tenant_deletion_resumes_after_a_kill() {
    for pause in [0, 2, 10, 40] {
        let mut broker = broker();
        let api = Api::bootstrap(&broker);
        create_tenant(&api, "acme", "ann");
        drop(fill(&broker, "ann"));
        assert_eq!(api.delete("/api/v1/tenants/acme").status, 202);
        std::thread::sleep(std::time::Duration::from_millis(pause));
        broker.crash();
        wait_until_deleted(&broker, &api, "acme");
        assert_empty(&broker, &api, "acme", "ann");
        broker.crash();
        let mut online = login(&broker, "ann", "online");
        assert!(online.subscribe("#", 1) < 0x80);
        online.assert_quiet();
    }
}
