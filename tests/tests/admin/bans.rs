//! Bans created at runtime through the admin API.

use mast_tests::{Api, Broker, Connect, ws};
use serde_json::json;

/// Starts a broker with two tenants, each with its own listener.
fn broker(bans: &str) -> Broker {
    let listener = |tenant: &str, port: u16| {
        format!(
            "[listener.{tenant}]\nbind = [\"{{ip}}\"]\nport = {port}\ntenant = \"{tenant}\"\nallow_anonymous = true\n"
        )
    };
    Broker::with(&format!(
        "[tenant.acme]\n[tenant.globex]\n{bans}\n{}{}",
        listener("acme", 1884),
        listener("globex", 1885)
    ))
}

fn connack_reason(broker: &Broker, id: &str, port: u16) -> u8 {
    Connect::v5(id).attempt_on(ws::tcp(broker.at(port))).1.reason()
}

#[test]
fn a_ban_disconnects_matching_clients_applies_immediately_and_survives_a_kill() {
    let mut broker = broker("");
    let api = Api::bootstrap(&broker);
    let open = |id: &str, port| Connect::v5(id).open_on(ws::tcp(broker.at(port)));
    let (mut bad, mut other, mut staying) = (open("bad", 1884), open("bad", 1885), open("staying", 1884));
    let created =
        api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "bad", "reason": "stolen" })).ok();
    assert_eq!((&created["disconnected"], &created["source"]), (&json!(1), &json!("api")));
    bad.expect_end(0x98);
    other.ping();
    staying.ping();
    assert_eq!((connack_reason(&broker, "bad", 1884), connack_reason(&broker, "bad", 1885)), (0x8A, 0));
    api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "bad" })).is(409, "exists");
    broker.crash();
    assert_eq!((connack_reason(&broker, "bad", 1884), connack_reason(&broker, "bad", 1885)), (0x8A, 0));
    let one = format!("/api/v1/bans/{}", created["id"].as_str().expect("an id"));
    assert_eq!(api.get(&one).ok()["reason"], "stolen");
    api.delete(&one).ok();
    api.delete(&one).is(404, "missing");
    assert_eq!(connack_reason(&broker, "bad", 1884), 0);
    // An address ban without a tenant applies to all tenants.
    let all = api.post("/api/v1/bans", &json!({ "address": "127.0.0.0/8" })).ok();
    assert_eq!((connack_reason(&broker, "x", 1884), connack_reason(&broker, "x", 1885)), (0x8A, 0x8A));
    assert_eq!((&all["tenant"], &all["address"]), (&json!(null), &json!("127.0.0.0/8")));
}

#[test]
fn an_expired_ban_allows_connections_again_and_is_deleted_from_the_store() {
    let broker = broker("");
    let api = Api::bootstrap(&broker);
    let created = api.post("/api/v1/bans", &json!({ "client_id": "late-*", "expires_in": 2 })).ok();
    assert_eq!(connack_reason(&broker, "late-1", 1884), 0x8A);
    broker.until("the ban to end", || connack_reason(&broker, "late-1", 1884) == 0);
    assert!(api.get("/api/v1/bans").items("id").is_empty());
    let object = format!("ban/{}", created["id"].as_str().expect("an id"));
    broker.until("its record to be deleted", || {
        let audit = api.get("/api/v1/audit").ok();
        audit["items"].as_array().is_some_and(|all| {
            all.iter()
                .any(|a| a["object"] == object.as_str() && a["action"] == "delete" && a["who"] == "mast")
        })
    });
}

#[test]
fn tenants_see_only_their_own_bans_and_cannot_delete_configured_ones() {
    let broker =
        broker("[[ban]]\nclient_id = \"filed\"\n[[ban]]\nclient_id = \"filed\"\ntenant = \"acme\"\n");
    let api = Api::bootstrap(&broker);
    let (acme, globex) = (api.for_tenant("acme"), api.for_tenant("globex"));
    let created = acme.post("/api/v1/bans", &json!({ "client_id": "*" })).ok();
    assert_eq!(created["tenant"], "acme", "a tenant's token bans in that tenant");
    assert_eq!((connack_reason(&broker, "x", 1884), connack_reason(&broker, "x", 1885)), (0x8A, 0));
    acme.post("/api/v1/bans", &json!({ "client_id": "x", "tenant": "globex" })).is(404, "missing");
    assert!(globex.get("/api/v1/bans").items("id").is_empty());
    let one = format!("/api/v1/bans/{}", created["id"].as_str().expect("an id"));
    globex.get(&one).is(404, "missing");
    globex.delete(&one).is(404, "missing");
    globex.delete("/api/v1/bans/ban.1").is(404, "missing");
    assert_eq!(api.get("/api/v1/bans/ban.1").ok()["source"], "file");
    let refused = api.delete("/api/v1/bans/ban.1");
    refused.is(409, "owned_by_file");
    assert!(refused.text.contains("ban.1") && refused.text.contains("mast.toml"), "{refused:?}");
    let refused = acme.delete("/api/v1/bans/ban.2");
    refused.is(409, "owned_by_file");
    assert!(!refused.text.contains("mast.toml"), "a tenant must not see the node's file paths: {refused:?}");
    for bad in [
        json!({}),
        json!({ "client_id": "a", "user": "b" }),
        json!({ "address": "localhost" }),
        json!({ "client_id": "" }),
        json!({ "client_id": "a", "expires_in": 0 }),
        json!({ "client_id": "a", "until": 1 }),
        json!({ "client_id": "a", "until": 1, "expires_in": 1 }),
    ] {
        api.post("/api/v1/bans", &bad).is(422, "invalid");
    }
    assert_eq!(api.get("/api/v1/bans").items("client_id").len(), 3);
}

#[test]
fn an_automatic_flapping_ban_can_be_listed_and_lifted() {
    let broker = broker("[flapping]\nmax_connects = 2\nwindow = \"1h\"\nban = \"1h\"\n");
    let api = Api::bootstrap(&broker);
    assert_eq!([(); 3].map(|()| connack_reason(&broker, "flapper", 1884)), [0, 0, 0x8A]);
    let acme = api.for_tenant("acme");
    assert_eq!(acme.get("/api/v1/bans").items("source"), ["flapping"]);
    let id = acme.get("/api/v1/bans").items("id").remove(0);
    acme.delete(&format!("/api/v1/bans/{id}")).ok();
    assert_eq!(connack_reason(&broker, "flapper", 1884), 0);
}

#[test]
fn clients_that_connect_while_a_ban_is_being_created_are_disconnected() {
    let broker = broker("");
    let api = Api::bootstrap(&broker);
    for round in 0..5 {
        let connect = |thread: usize| {
            let (mut connected, mut code) = (Vec::new(), 0);
            // Connect until refused, so that some CONNECTs are in progress when the ban is created.
            while code == 0 {
                let connect = Connect::v5(&format!("r{round}-{thread}-{}", connected.len()));
                let (client, connack) = connect.attempt_on(ws::tcp(broker.at(1884)));
                code = connack.reason();
                connected.extend((code == 0).then_some(client));
            }
            assert_eq!(code, 0x8A);
            connected
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|thread| scope.spawn(move || connect(thread))).collect();
            broker.until("some clients to connect", || {
                api.get("/api/v1/tenants/acme/sessions").items("client_id").len() > 20
            });
            api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": format!("r{round}-*") })).ok();
            assert!(api.get("/api/v1/tenants/acme/sessions").items("client_id").is_empty());
            for thread in threads {
                for mut client in thread.join().expect("the connecting thread succeeds") {
                    client.expect_end(0x98);
                }
            }
        });
    }
}
