//! Bans that are made while running, by the API and the command line.

use mast_tests::{Api, Broker, Connect, ws};
use serde_json::json;

/// Two tenants with a door each.
fn broker(bans: &str) -> Broker {
    let door = |tenant: &str, port: u16| {
        format!(
            "[listener.{tenant}]\nbind = [\"{{ip}}\"]\nport = {port}\ntenant = \"{tenant}\"\nallow_anonymous = true\n"
        )
    };
    Broker::with(&format!(
        "[tenant.acme]\n[tenant.globex]\n{bans}\n{}{}",
        door("acme", 1884),
        door("globex", 1885)
    ))
}

fn code(broker: &Broker, id: &str, port: u16) -> u8 {
    Connect::v5(id).attempt_on(ws::tcp(broker.at(port))).1.reason()
}

#[test]
fn a_ban_disconnects_binds_at_once_and_survives_a_kill() {
    let mut broker = broker("");
    let api = Api::first(&broker);
    let open = |id: &str, port| Connect::v5(id).open_on(ws::tcp(broker.at(port)));
    let (mut bad, mut other, mut staying) = (open("bad", 1884), open("bad", 1885), open("staying", 1884));
    let made =
        api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "bad", "reason": "stolen" })).ok();
    assert_eq!((&made["disconnected"], &made["source"]), (&json!(1), &json!("api")));
    bad.expect_end(0x98);
    other.ping();
    staying.ping();
    assert_eq!((code(&broker, "bad", 1884), code(&broker, "bad", 1885)), (0x8A, 0));
    api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": "bad" })).is(409, "exists");
    broker.crash();
    assert_eq!((code(&broker, "bad", 1884), code(&broker, "bad", 1885)), (0x8A, 0));
    let one = format!("/api/v1/bans/{}", made["id"].as_str().expect("an id"));
    assert_eq!(api.get(&one).ok()["reason"], "stolen");
    api.delete(&one).ok();
    api.delete(&one).is(404, "missing");
    assert_eq!(code(&broker, "bad", 1884), 0);
    // Everybody's address, in all tenants.
    let all = api.post("/api/v1/bans", &json!({ "address": "127.0.0.0/8" })).ok();
    assert_eq!((code(&broker, "x", 1884), code(&broker, "x", 1885)), (0x8A, 0x8A));
    assert_eq!((&all["tenant"], &all["address"]), (&json!(null), &json!("127.0.0.0/8")));
}

#[test]
fn a_ban_that_has_ended_lets_in_again_and_goes_from_the_store() {
    let broker = broker("");
    let api = Api::first(&broker);
    let made = api.post("/api/v1/bans", &json!({ "client_id": "late-*", "expires_in": 2 })).ok();
    assert_eq!(code(&broker, "late-1", 1884), 0x8A);
    broker.until("the ban to end", || code(&broker, "late-1", 1884) == 0);
    assert!(api.get("/api/v1/bans").items("id").is_empty());
    let object = format!("ban/{}", made["id"].as_str().expect("an id"));
    broker.until("its record to go", || {
        let audit = api.get("/api/v1/audit").ok();
        audit["items"].as_array().is_some_and(|all| {
            all.iter()
                .any(|a| a["object"] == object.as_str() && a["action"] == "delete" && a["who"] == "mast")
        })
    });
}

#[test]
fn a_tenant_has_its_own_bans_and_those_of_the_file_stay_there() {
    let broker =
        broker("[[ban]]\nclient_id = \"filed\"\n[[ban]]\nclient_id = \"filed\"\ntenant = \"acme\"\n");
    let api = Api::first(&broker);
    let (acme, globex) = (api.of_tenant("acme"), api.of_tenant("globex"));
    let made = acme.post("/api/v1/bans", &json!({ "client_id": "*" })).ok();
    assert_eq!(made["tenant"], "acme", "a tenant's token bans in that tenant");
    assert_eq!((code(&broker, "x", 1884), code(&broker, "x", 1885)), (0x8A, 0));
    acme.post("/api/v1/bans", &json!({ "client_id": "x", "tenant": "globex" })).is(404, "missing");
    assert!(globex.get("/api/v1/bans").items("id").is_empty());
    let one = format!("/api/v1/bans/{}", made["id"].as_str().expect("an id"));
    globex.get(&one).is(404, "missing");
    globex.delete(&one).is(404, "missing");
    globex.delete("/api/v1/bans/ban.1").is(404, "missing");
    assert_eq!(api.get("/api/v1/bans/ban.1").ok()["source"], "file");
    let refused = api.delete("/api/v1/bans/ban.1");
    refused.is(409, "owned_by_file");
    assert!(refused.text.contains("ban.1") && refused.text.contains("mast.toml"), "{refused:?}");
    let refused = acme.delete("/api/v1/bans/ban.2");
    refused.is(409, "owned_by_file");
    assert!(
        !refused.text.contains("mast.toml"),
        "the node's files are none of a tenant's business: {refused:?}"
    );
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
fn a_ban_of_the_broker_itself_is_listed_and_lifted() {
    let broker = broker("[flapping]\nmax_connects = 2\nwindow = \"1h\"\nban = \"1h\"\n");
    let api = Api::first(&broker);
    assert_eq!([(); 3].map(|()| code(&broker, "flapper", 1884)), [0, 0, 0x8A]);
    let acme = api.of_tenant("acme");
    assert_eq!(acme.get("/api/v1/bans").items("source"), ["flapping"]);
    let id = acme.get("/api/v1/bans").items("id").remove(0);
    acme.delete(&format!("/api/v1/bans/{id}")).ok();
    assert_eq!(code(&broker, "flapper", 1884), 0);
}

#[test]
fn nobody_stays_who_was_let_in_while_the_ban_was_made() {
    let broker = broker("");
    let api = Api::first(&broker);
    for round in 0..5 {
        let connect = |thread: usize| {
            let (mut inside, mut code) = (Vec::new(), 0);
            // Until the ban refuses one: so some are on their way in when it comes.
            while code == 0 {
                let connect = Connect::v5(&format!("r{round}-{thread}-{}", inside.len()));
                let (client, connack) = connect.attempt_on(ws::tcp(broker.at(1884)));
                code = connack.reason();
                inside.extend((code == 0).then_some(client));
            }
            assert_eq!(code, 0x8A);
            inside
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|thread| scope.spawn(move || connect(thread))).collect();
            broker.until("some to be there", || {
                api.get("/api/v1/tenants/acme/sessions").items("client_id").len() > 20
            });
            api.post("/api/v1/bans", &json!({ "tenant": "acme", "client_id": format!("r{round}-*") })).ok();
            assert!(api.get("/api/v1/tenants/acme/sessions").items("client_id").is_empty());
            for thread in threads {
                for mut client in thread.join().expect("its connects went as they should") {
                    client.expect_end(0x98);
                }
            }
        });
    }
}
