//! Deleting a tenant in a cluster disconnects its clients from every edge and removes all its data without affecting
//! other tenants. A new tenant with the same name starts empty, even if the edge that led the deletion was killed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_tests::cluster::Cluster;
use mast_tests::edge_link::EdgeLink;
use mast_tests::nats::Servers;
use mast_tests::nats_client::NatsClient;
use mast_tests::{Api, Broker, Client, Connect, Property, Reason};
use rustix::process::Signal;
use serde_json::{Value, json};

const LEADER_LOG_LINE: &str = "this edge leads the deletion of a tenant";

/// Creates a tenant and a user on the first edge, and waits until the user can log in on the second.
fn create_tenant(edges: &[Broker], apis: &[Api; 2], name: &str, user: &str) {
    apis[0].post("/api/v1/tenants", &json!({ "name": name })).ok();
    apis[0].post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": user, "password": "pw" })).ok();
    edges[1].until("the user at the other edge", || {
        Connect::v5("early").login(user, "pw").attempt(&edges[1]).1.reason() == 0
    });
}

fn login(edge: &Broker, user: &str, id: &str) -> Client {
    Connect::v5(id).login(user, "pw").persistent().open(edge)
}

/// On both edges, creates online and offline sessions, plain and shared subscriptions, queued and retained messages,
/// and a delayed will.
fn fill(edges: &[Broker], user: &str) -> Vec<Client> {
    let mut online = Vec::new();
    for (n, edge) in edges.iter().enumerate() {
        let mut offline = login(edge, user, &format!("away{n}"));
        assert!(offline.subscribe("q/#", 1) < 0x80 && offline.subscribe("$share/g/s/#", 1) < 0x80);
        offline.disconnect();
        let delay = Property::WillDelay(3600);
        let dying = Connect::v5(&format!("dying{n}")).login(user, "pw").persistent();
        dying.will_with("q/will", "dead", 1, true, &[delay]).open(edge).reset();
        let mut client = login(edge, user, &format!("online{n}"));
        assert!(client.subscribe("$share/g/s/#", 1) < 0x80);
        online.push(client);
    }
    for (at, client) in online.iter_mut().enumerate() {
        for n in 0..20 {
            assert!(client.publish(&format!("q/{at}/{n}"), "queued", 1) < 0x80);
            assert!(client.publish(&format!("s/{at}/{n}"), "shared", 1) < 0x80);
            assert!(client.retain(&format!("r/{at}/{n}"), "kept", 1) < 0x80);
        }
    }
    online
}

fn wait_until_deleted(edge: &Broker, api: &Api, name: &str) {
    let path = format!("/api/v1/tenants/{name}");
    edge.until("the tenant to be gone", || api.get(&path).status == 404);
}

/// Recreates the tenant and asserts that it inherits nothing, although user names and client IDs are the same.
fn assert_empty(edges: &[Broker], apis: &[Api; 2], name: &str, user: &str) {
    for edge in edges {
        assert!(Connect::v5("away0").login(user, "pw").attempt(edge).1.reason() >= 0x80, "the user is gone");
    }
    create_tenant(edges, apis, name, user);
    for (edge, api) in edges.iter().zip(apis) {
        let mut early = Connect::v5("early").login(user, "pw").open(edge);
        assert_eq!(early.subscribe("#", 1), 1);
        early.assert_quiet();
        early.disconnect();
        Connect::v5("banned").login(user, "pw").open(edge).disconnect();
        for path in ["subscriptions", "retained"] {
            let answer = api.get(&format!("/api/v1/tenants/{name}/{path}"));
            assert_eq!(answer.ok()["items"], json!([]), "{path}");
        }
        let sessions = format!("/api/v1/tenants/{name}/sessions");
        edge.until("no sessions", || api.get(&sessions).items("client").is_empty());
    }
    // Connect each client ID to the edge that it did not use before.
    for (n, edge) in edges.iter().rev().enumerate() {
        let mut offline = login(edge, user, &format!("away{n}"));
        assert!(!offline.connack().session_present());
        assert!(offline.subscribe("#", 1) < 0x80 && offline.subscribe("$share/g/s/#", 1) < 0x80);
        offline.assert_quiet();
        assert!(offline.publish("q/new", "new", 1) < 0x80);
        assert_eq!(offline.message().text(), "new");
        offline.disconnect_with(0, &[Property::SessionExpiry(0)]);
    }
}

#[test]
fn a_tenant_is_deleted_on_all_edges_and_its_name_can_be_reused() {
    let mut cluster = Cluster::prepared("grace = \"2s\"");
    for edge in &mut cluster.edges {
        edge.env("MAST__LISTENER__MAIN__ALLOW_ANONYMOUS", "false");
        // Clients try to log in until both edges know their user.
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_SOURCE", "0");
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_USER", "0");
    }
    let mut cluster = cluster.launched();
    let apis = cluster.apis();
    let edges = &cluster.edges;
    create_tenant(edges, &apis, "acme", "ann");
    create_tenant(edges, &apis, "globex", "gus");
    apis[0].post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "banned" })).ok();
    let acme_api = apis[1].with(apis[0].for_tenant("acme").token());
    let mut deleted_clients = fill(edges, "ann");
    let mut other_clients = fill(edges, "gus");

    let answer = apis[0].delete("/api/v1/tenants/acme");
    assert_eq!((answer.status, answer.ok()["state"].as_str()), (202, Some("ending")));
    for client in &mut deleted_clients {
        client.take_publishes();
        client.expect_end(Reason::ADMINISTRATIVE_ACTION.0);
    }
    edges.iter().zip(&apis).for_each(|(edge, api)| wait_until_deleted(edge, api, "acme"));
    acme_api.get("/api/v1/tenants").is(401, "token_unknown");
    assert_empty(edges, &apis, "acme", "ann");

    other_clients.iter_mut().for_each(Client::ping);
    assert_eq!(apis[0].get("/api/v1/tenants/globex/retained?filter=r/%23").items("topic").len(), 40);
    let mut offline = login(&edges[1], "gus", "away0");
    assert!(offline.connack().session_present());
    let queued = (0..40).map(|_| {
        loop {
            let message = offline.message();
            if message.topic.starts_with("q/") {
                break message;
            }
        }
    });
    assert_eq!(queued.count(), 40);

    // Delete it again, but kill the leading edge before the other has done its part. The other edge must finish alone.
    let leader =
        edges.iter().position(|edge| edge.log().contains(LEADER_LOG_LINE)).expect("an edge led the deletion");
    let other = 1 - leader;
    let mut deleted_clients = fill(edges, "ann");
    let before = edges[leader].log().len();
    edges[other].freeze(Signal::STOP);
    assert_eq!(apis[leader].delete("/api/v1/tenants/acme").status, 202);
    edges[leader].until("the deletion to begin", || edges[leader].log()[before..].contains(LEADER_LOG_LINE));
    cluster.edges[leader].kill();
    let edges = &cluster.edges;
    edges[other].freeze(Signal::CONT);
    deleted_clients[other].take_publishes();
    deleted_clients[other].expect_end(Reason::ADMINISTRATIVE_ACTION.0);
    wait_until_deleted(&edges[other], &apis[other], "acme");
    cluster.edges[leader].launch();
    assert_empty(&cluster.edges, &apis, "acme", "ann");
}

/// One edge is partitioned while the other deletes the tenant and creates a new one with the same name.
#[test]
fn a_tenant_recreated_while_an_edge_is_partitioned_shares_no_data_with_the_old_one() {
    let (cluster, apis, link) = cluster_with_acme();
    let edges = &cluster.edges;
    let mut former = login(&edges[0], "ann", "former");
    assert!(former.subscribe("#", 1) < 0x80 && former.retain("r/old", "kept", 1) < 0x80);
    assert_eq!(former.message().text(), "kept");

    // With a subscriber there, QoS 0 is routed to the other edge too.
    let mut neighbour = login(&edges[1], "ann", "neighbour");
    neighbour.subscribe("late", 0);
    let mut late = login(&edges[0], "ann", "late");
    link.cut();
    // Some of these are on the link, and the rest wait in the edge.
    for (qos, retain) in [(0, false), (1, false), (1, true)] {
        late.send_publish(&mast_tests::client::Out {
            topic: "late",
            payload: b"old",
            qos,
            retain,
            ..Default::default()
        });
    }
    assert_eq!(former.message().text(), "old");
    assert_eq!(apis[1].delete("/api/v1/tenants/acme").status, 202);
    wait_until_deleted(&edges[1], &apis[1], "acme");
    apis[1].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    apis[1].post("/api/v1/tenants/acme/users", &json!({ "name": "eve", "password": "pw" })).ok();
    let mut new = login(&edges[1], "eve", "new");
    assert!(new.subscribe("#", 1) < 0x80 && new.publish("secret", "new", 1) < 0x80);
    assert_eq!(new.message().text(), "new");
    link.restore();

    // The old tenant's last messages may arrive until the connection closes.
    let mut seen = former.expect_closed();
    let reason = seen.pop().expect("a DISCONNECT").reason();
    // The edge learns at once that the tenant, its users and its sessions are gone. Any of these can end the connection.
    let causes = [Reason::ADMINISTRATIVE_ACTION, Reason::NOT_AUTHORIZED, Reason::SESSION_TAKEN_OVER];
    assert!(causes.iter().any(|cause| cause.0 == reason), "{reason}");
    assert!(seen.iter().all(|packet| packet.publish().text() == "old"), "{seen:?}");
    edges[0].until("the new user at the other edge", || {
        Connect::v5("early").login("eve", "pw").attempt(&edges[0]).1.reason() == 0
    });
    let mut early = Connect::v5("early").login("eve", "pw").open(&edges[0]);
    assert!(early.subscribe("#", 1) < 0x80);
    early.assert_quiet();
    new.assert_quiet();
}

#[test]
fn a_change_does_not_conflict_with_an_action_that_has_finished_on_another_edge() {
    let mut cluster = Cluster::prepared("");
    let link = EdgeLink::of_first_edge(&mut cluster);
    let cluster = cluster.launched();
    let [first, second] = cluster.apis();
    let _device = cluster.edges[1].client("device");
    // The first edge cannot learn of the action before its own request begins.
    link.cut();
    second.post("/api/v1/tenants/default/sessions/device/disconnect", &json!({})).ok();
    std::thread::scope(|scope| {
        let change = scope.spawn(|| first.post("/api/v1/tenants", &json!({ "name": "acme" })));
        std::thread::sleep(std::time::Duration::from_millis(200));
        link.restore();
        change.join().expect("a response").ok();
    });
}

fn state_request(core: &Broker, operation: &str, request: &Value) -> Value {
    let subject = format!("$JS.API.STREAM.{operation}.KV_mast_state");
    let response = NatsClient::to(core).expect("a server").request(&subject, &request.to_string());
    let response: Value = serde_json::from_str(&response.expect("a response")).expect("JSON");
    assert!(response["error"].is_null(), "{response}");
    response
}

const ACME: &str = "/api/v1/tenants/acme";

fn cluster_with_acme() -> (Cluster, [Api; 2], EdgeLink) {
    let mut cluster = Cluster::prepared("lease = \"5s\"\ngrace = \"2s\"");
    for edge in &mut cluster.edges {
        edge.env("MAST__LISTENER__MAIN__ALLOW_ANONYMOUS", "false");
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_SOURCE", "0");
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_USER", "0");
    }
    let link = EdgeLink::of_first_edge(&mut cluster);
    let cluster = cluster.launched();
    let apis = cluster.apis();
    create_tenant(&cluster.edges, &apis, "acme", "ann");
    (cluster, apis, link)
}

/// Deletes the tenant and runs `then` while the first edge is cut off. That edge reads only the last write of each key,
/// because it loses what was sent to it meanwhile.
fn delete_acme_during_outage(edges: &[Broker], apis: &[Api; 2], link: &EdgeLink, then: impl FnOnce()) {
    link.cut();
    assert_eq!(apis[1].delete(ACME).status, 202);
    wait_until_deleted(&edges[1], &apis[1], "acme");
    then();
    link.reset();
}

#[test]
fn a_cut_off_edge_applies_the_settings_that_precede_the_record_of_a_recreated_tenant() {
    let (cluster, apis, link) = cluster_with_acme();
    let edges = &cluster.edges;
    delete_acme_during_outage(edges, &apis, &link, || {
        apis[1].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
        apis[1].put(&format!("{ACME}/presence"), &json!({ "enabled": true })).ok();
        apis[1].patch(ACME, &json!({ "description": "new" })).ok();
        apis[1].post(&format!("{ACME}/users"), &json!({ "name": "eve", "password": "pw" })).ok();
    });
    edges[0]
        .until("the new user", || Connect::v5("early").login("eve", "pw").attempt(&edges[0]).1.reason() == 0);
    let _device = Connect::v5("device").login("eve", "pw").open(&edges[0]);
    let presence = format!("{ACME}/retained/message?topic=%24presence/device");
    edges[0].until("the device's presence", || apis[1].get(&presence).status == 200);
}

#[test]
fn a_recreated_tenant_does_not_inherit_the_drops_of_a_cut_off_edge() {
    let (cluster, apis, link) = cluster_with_acme();
    let edges = &cluster.edges;
    let deny_all = json!({ "rules": [{ "name": "all", "effect": "deny", "action": "all" }] });
    apis[0].put(&format!("{ACME}/rules"), &deny_all).ok();
    let mut former = Connect::v5("former").login("ann", "pw").open(&edges[0]);
    link.cut();
    assert_eq!(former.publish("private", "x", 1), 0x87);
    delete_acme_during_outage(edges, &apis, &link, || {
        apis[1].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    });
    // This change follows the edge's pending write of its statistics.
    let description = json!({ "description": "new" });
    edges[0].until("a change through the first edge", || apis[0].patch(ACME, &description).status == 200);
    edges[1].until("that change", || apis[1].get(ACME).ok()["description"] == "new");
    for api in &apis {
        assert_eq!(api.get(&format!("{ACME}/drops")).ok(), json!({ "totals": {}, "items": [], "total": 0 }));
    }
}

#[test]
fn a_cut_off_edge_drops_a_deleted_tenant_and_its_tokens_without_reading_their_records() {
    let (cluster, apis, link) = cluster_with_acme();
    let edges = &cluster.edges;
    let former_api = apis[0].for_tenant("acme");
    let token = former_api.get("/api/v1/tokens").items("id").remove(0);
    let mut former = Connect::v5("former").login("ann", "pw").open(&edges[0]);
    delete_acme_during_outage(edges, &apis, &link, || {
        // As if the tombstones had expired, or a successor had overwritten them further on in the stream.
        for key in ["tenant.admin.acme".to_owned(), format!("token.admin.{token}")] {
            let request = json!({ "filter": format!("$KV.mast_state.meta._sys.{key}") });
            assert_eq!(state_request(&cluster.cores[0], "PURGE", &request)["purged"], 1, "{key}");
        }
    });
    wait_until_deleted(&edges[0], &apis[0], "acme");
    former.expect_closed();
    apis[1].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    former_api.delete(&format!("{ACME}/rules")).is(401, "token_unknown");
}

#[test]
fn a_departed_edge_is_forgotten_and_one_that_was_only_cut_off_carries_on() {
    let mut cluster = Cluster::start();
    let apis = cluster.apis();
    let core = &cluster.cores[0];
    let filters = ["$KV.mast_state.lane._sys.edge2.*", "$KV.mast_state.fence._sys.edge2"];
    let exists = |filter: &str| {
        state_request(core, "INFO", &json!({ "subjects_filter": filter }))["state"]["subjects"].is_object()
    };
    assert!(filters.into_iter().all(exists));
    create_tenant(&cluster.edges, &apis, "acme", "ann");

    // This is what an edge finds after a long absence.
    for filter in filters {
        state_request(core, "PURGE", &json!({ "filter": filter }));
    }
    login(&cluster.edges[1], "ann", "device").disconnect();
    assert!(login(&cluster.edges[0], "ann", "device").connack().session_present());
    assert!(filters.into_iter().all(exists));

    cluster.edges[1].terminate();
    core.until("the removal of the edge's keys", || !filters.into_iter().any(exists));
    assert_eq!(apis[0].delete("/api/v1/tenants/acme").status, 202);
    wait_until_deleted(&cluster.edges[0], &apis[0], "acme");
    assert!(!filters.into_iter().any(exists));
}

/// The tenant tokens that have telemetry filters in the first partition's epoch record.
fn packed_tokens(servers: &Servers) -> Vec<String> {
    let request = json!({ "last_by_subj": "mast.part.1.epoch" }).to_string();
    let response = servers.tell(0, "STREAM.MSG.GET.MAST_LOG_1", &request).expect("a response");
    let body = STANDARD.decode(response["message"]["data"].as_str().expect("a record")).expect("base64");
    let epoch: Value = serde_json::from_slice(&body).expect("JSON");
    epoch["packed"].as_object().expect("the packed filters").keys().cloned().collect()
}

#[test]
fn a_trim_drops_the_telemetry_filters_of_a_deleted_tenant_and_keeps_those_of_its_successor() {
    let servers = Servers::start(1);
    let broker = crate::support::edge(
        &servers,
        "a",
        1,
        "max_bytes = '64MiB'\npartitions = 1\ntelemetry = ['dev/+']\ntrim_interval = '1s'",
    );
    let api = Api::bootstrap(&broker);
    let create_and_publish = |payload: &str| {
        api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
        api.post("/api/v1/tenants/acme/users", &json!({ "name": "ann", "password": "pw" })).ok();
        let mut offline = login(&broker, "ann", "offline");
        assert_eq!(offline.subscribe("dev/+", 1), 1);
        offline.disconnect();
        let mut writer = login(&broker, "ann", "writer");
        assert!(writer.publish("dev/1", payload, 1) < 0x80);
        writer.disconnect();
    };
    create_and_publish("old");
    assert_eq!(packed_tokens(&servers), ["acme"]);
    assert_eq!(api.delete("/api/v1/tenants/acme").status, 202);
    wait_until_deleted(&broker, &api, "acme");

    create_and_publish("new");
    broker.until("only the successor's token", || {
        let tokens = packed_tokens(&servers);
        tokens.len() == 1 && tokens[0].starts_with("acme=")
    });
    assert_eq!(login(&broker, "ann", "offline").message().text(), "new");
}
