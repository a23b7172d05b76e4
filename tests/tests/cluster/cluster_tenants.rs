//! Deleting a tenant of a cluster: its clients go from every edge, everything that was kept of it goes, others notice
//! nothing, and whoever gets the name next starts empty at every edge; also when the edge that leads it is killed.

use mast_tests::cluster::Cluster;
use mast_tests::{Api, Broker, Client, Connect, Property, Reason};
use rustix::process::Signal;
use serde_json::json;

const LEADS: &str = "this edge leads the deletion of a tenant";

/// Makes a tenant with a user at the first edge, and waits until the user is known at the other one.
fn make(edges: &[Broker], apis: &[Api; 2], name: &str, user: &str) {
    apis[0].post("/api/v1/tenants", &json!({ "name": name })).ok();
    apis[0].post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": user, "password": "pw" })).ok();
    edges[1].until("the user at the other edge", || {
        Connect::v5("early").login(user, "pw").attempt(&edges[1]).1.reason() == 0
    });
}

fn login(edge: &Broker, user: &str, id: &str) -> Client {
    Connect::v5(id).login(user, "pw").lasting().open(edge)
}

/// At both edges: clients online and away, subscriptions plain and shared, queued and retained messages, a will that waits.
fn fill(edges: &[Broker], user: &str) -> Vec<Client> {
    let mut online = Vec::new();
    for (n, edge) in edges.iter().enumerate() {
        let mut away = login(edge, user, &format!("away{n}"));
        assert!(away.subscribe("q/#", 1) < 0x80 && away.subscribe("$share/g/s/#", 1) < 0x80);
        away.disconnect();
        let delay = Property::WillDelay(3600);
        let dying = Connect::v5(&format!("dying{n}")).login(user, "pw").lasting();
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

fn gone(edge: &Broker, api: &Api, name: &str) {
    let path = format!("/api/v1/tenants/{name}");
    edge.until("the tenant to be gone", || api.get(&path).status == 404);
}

/// The name is used anew, with a user and clients of the same names: nothing of the former tenant is there.
fn assert_empty(edges: &[Broker], apis: &[Api; 2], name: &str, user: &str) {
    for edge in edges {
        assert!(Connect::v5("away0").login(user, "pw").attempt(edge).1.reason() >= 0x80, "the user is gone");
    }
    make(edges, apis, name, user);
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
    // Each at the edge where its namesake was not.
    for (n, edge) in edges.iter().rev().enumerate() {
        let mut away = login(edge, user, &format!("away{n}"));
        assert!(!away.connack().session_present());
        assert!(away.subscribe("#", 1) < 0x80 && away.subscribe("$share/g/s/#", 1) < 0x80);
        away.assert_quiet();
        assert!(away.publish("q/new", "new", 1) < 0x80);
        assert_eq!(away.message().text(), "new");
        away.disconnect_with(0, &[Property::SessionExpiry(0)]);
    }
}

#[test]
fn a_tenant_is_deleted_at_all_edges_and_its_name_used_anew() {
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
    make(edges, &apis, "acme", "ann");
    make(edges, &apis, "globex", "gus");
    apis[0].post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "banned" })).ok();
    let of_acme = apis[1].with(apis[0].of_tenant("acme").token());
    let mut ended = fill(edges, "ann");
    let mut stays = fill(edges, "gus");

    let answer = apis[0].delete("/api/v1/tenants/acme");
    assert_eq!((answer.status, answer.ok()["state"].as_str()), (202, Some("ending")));
    for client in &mut ended {
        client.waiting();
        client.expect_end(Reason::ADMINISTRATIVE_ACTION.0);
    }
    edges.iter().zip(&apis).for_each(|(edge, api)| gone(edge, api, "acme"));
    of_acme.get("/api/v1/tenants").is(401, "token_unknown");
    assert_empty(edges, &apis, "acme", "ann");

    stays.iter_mut().for_each(Client::ping);
    assert_eq!(apis[0].get("/api/v1/tenants/globex/retained?filter=r/%23").items("topic").len(), 40);
    let mut away = login(&edges[1], "gus", "away0");
    assert!(away.connack().session_present());
    let queued = (0..40).map(|_| {
        loop {
            let message = away.message();
            if message.topic.starts_with("q/") {
                break message;
            }
        }
    });
    assert_eq!(queued.count(), 40);

    // Once more: the edge that leads dies before the other one has done its part, which then goes on alone.
    let leader = edges.iter().position(|edge| edge.log().contains(LEADS)).expect("one has led");
    let other = 1 - leader;
    let mut ended = fill(edges, "ann");
    let before = edges[leader].log().len();
    edges[other].freeze(Signal::STOP);
    assert_eq!(apis[leader].delete("/api/v1/tenants/acme").status, 202);
    edges[leader].until("the deletion to begin", || edges[leader].log()[before..].contains(LEADS));
    cluster.edges[leader].kill();
    let edges = &cluster.edges;
    edges[other].freeze(Signal::CONT);
    ended[other].waiting();
    ended[other].expect_end(Reason::ADMINISTRATIVE_ACTION.0);
    gone(&edges[other], &apis[other], "acme");
    cluster.edges[leader].launch();
    assert_empty(&cluster.edges, &apis, "acme", "ann");
}

/// An edge is cut off while a tenant is deleted at the other one and its name given to somebody else.
#[test]
fn who_gets_a_name_behind_an_edges_back_gets_nothing_of_its_former_tenant() {
    let mut cluster = Cluster::prepared("lease = \"5s\"\ngrace = \"2s\"");
    for edge in &mut cluster.edges {
        edge.env("MAST__LISTENER__MAIN__ALLOW_ANONYMOUS", "false");
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_SOURCE", "0");
        edge.env("MAST__LIMITS__LOGIN_RATE_PER_USER", "0");
    }
    let cluster = cluster.launched();
    let (apis, edges) = (cluster.apis(), &cluster.edges);
    make(edges, &apis, "acme", "ann");
    let mut former = login(&edges[0], "ann", "former");
    assert!(former.subscribe("#", 1) < 0x80 && former.retain("r/old", "kept", 1) < 0x80);
    assert_eq!(former.message().text(), "kept");

    // With a subscriber there, QoS 0 is routed to the other edge too.
    let mut neighbour = login(&edges[1], "ann", "neighbour");
    neighbour.subscribe("late", 0);
    let mut late = login(&edges[0], "ann", "late");
    edges[0].freeze_children(Signal::STOP);
    // Some of these are in the frozen server's socket, and the rest wait in the edge.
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
    gone(&edges[1], &apis[1], "acme");
    apis[1].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    apis[1].post("/api/v1/tenants/acme/users", &json!({ "name": "eve", "password": "pw" })).ok();
    let mut new = login(&edges[1], "eve", "new");
    assert!(new.subscribe("#", 1) < 0x80 && new.publish("secret", "new", 1) < 0x80);
    assert_eq!(new.message().text(), "new");
    edges[0].freeze_children(Signal::CONT);

    // Its own tenant's last messages may arrive until the end.
    let mut seen = former.expect_closed();
    let reason = seen.pop().expect("a DISCONNECT").reason();
    assert!([Reason::ADMINISTRATIVE_ACTION.0, Reason::SESSION_TAKEN_OVER.0].contains(&reason), "{reason}");
    assert!(seen.iter().all(|packet| packet.publish().text() == "old"), "{seen:?}");
    edges[0].until("the new user at the other edge", || {
        Connect::v5("early").login("eve", "pw").attempt(&edges[0]).1.reason() == 0
    });
    let mut early = Connect::v5("early").login("eve", "pw").open(&edges[0]);
    assert!(early.subscribe("#", 1) < 0x80);
    early.assert_quiet();
    new.assert_quiet();
}
