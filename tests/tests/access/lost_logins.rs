//! Every kind of login, through every way of losing it. The connection ends in time, and all other connections stay.

use super::{pki, scram};
use crate::support::*;
use mast_core::codec::{Auth, Packet, PacketType};
use mast_tests::client::props_buf;
use mast_tests::http::{Response, Server};
use mast_tests::postgres::{PASSWORD, Postgres, USER};
use mast_tests::{Api, Broker, Client, Connect, Property, Reason, certs, ws};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const NOT_AUTHORIZED: u8 = 0x87;
/// The manual's bound, from the moment at which a change is acknowledged.
const BOUND: Duration = Duration::from_secs(5);
/// Every interval and expiry that this test waits for. It adds to the bound.
const INTERVAL: Duration = Duration::from_secs(1);
/// Cheap hashes keep the test quick. `hash PASSWORD [SALT]` prints one.
const HASH: &str = r#"hash() {
    echo "\$sha256\$suffix\$$(printf %s "${2:-salt}" | base64)\$$(printf %s "$1${2:-salt}" | sha256sum | cut -d' ' -f1)"
}
"#;

/// The connections that are still open, by name. Each name has two, which a cluster puts on different edges.
struct Fleet<'a> {
    broker: &'a Broker,
    clients: Vec<(&'static str, Client)>,
}

impl<'a> Fleet<'a> {
    fn of(broker: &'a Broker) -> Fleet<'a> {
        Fleet { broker, clients: Vec::new() }
    }

    /// `open` gets a CONNECT with a new client ID.
    fn add(&mut self, name: &'static str, open: impl Fn(Connect) -> Client) {
        self.clients.extend((1..=2).map(|number| (name, open(Connect::v5(&format!("{name}-{number}"))))));
    }

    fn add_login(&mut self, name: &'static str, user: &str, password: &str) {
        let broker = self.broker;
        self.add(name, |connect| connect.login(user, password).open(broker));
    }

    fn add_certificate(&mut self, name: &'static str, port: u16) {
        let broker = self.broker;
        let identity = pki::identity(broker, name);
        self.add(name, |connect| connect.open_on(certs::connect(&identity, ws::tcp(broker.at(port)))));
    }

    /// Runs a script that can call `hash` and the functions for certificates.
    #[track_caller]
    fn run(&self, script: &str) {
        pki::run(self.broker, &format!("{HASH}{script}"));
    }

    #[track_caller]
    fn reload(&self, script: &str) {
        self.run(script);
        assert!(self.broker.reload(), "{}", self.broker.log());
    }

    /// The connections with these names end within the bound, and no others. Call it directly after the change.
    #[track_caller]
    fn expect_lost(&mut self, names: &[&str]) {
        self.expect_lost_within(BOUND, names);
    }

    /// Likewise, after a change that mast notices only at an interval.
    #[track_caller]
    fn expect_lost_at_interval(&mut self, names: &[&str]) {
        self.expect_lost_within(INTERVAL + BOUND, names);
    }

    #[track_caller]
    fn expect_lost_within(&mut self, bound: Duration, names: &[&str]) {
        let changed = Instant::now();
        let lost = Vec::from_iter(self.clients.extract_if(.., |client| names.contains(&client.0)));
        assert_eq!(lost.len(), 2 * names.len());
        for (name, mut client) in lost {
            println!("waiting for the end of {name}");
            client.expect_end(NOT_AUTHORIZED);
            assert!(changed.elapsed() <= bound, "{name} ended after {:?}", changed.elapsed());
        }
        for (name, client) in &mut self.clients {
            println!("pinging {name}");
            client.ping();
        }
    }
}

fn stored_users(fleet: &mut Fleet<'_>) {
    let (broker, api) = (fleet.broker, Api::bootstrap(fleet.broker));
    let path = |name: &str| format!("/api/v1/tenants/acme/users/{name}");
    let names =
        ["deleted", "disabled", "changed", "a-new-salt", "demoted", "bound", "finished", "expired", "kept"];
    fleet.run(&format!(
        "for name in {}; do mast user create -t acme $name --hash $(hash pw) --groups ops; done
         echo pw | mast user create -t acme scram --scram",
        names.join(" ")
    ));
    for name in names {
        fleet.add_login(name, &format!("acme:{name}"), "pw");
    }
    let (mut with_scram, _) = scram::log_in(broker, "acme:scram", "pw");

    api.delete(&path("deleted")).ok();
    api.patch(&path("disabled"), &json!({ "enabled": false })).ok();
    api.patch(&path("demoted"), &json!({ "groups": [] })).ok();
    api.patch(&path("bound"), &json!({ "client_id": "other" })).ok();
    api.patch(&path("kept"), &json!({ "client_id": "kept-*" })).ok();
    // A tenant's passwords are checked in the order of the names, so the end of the second shows that the first has passed.
    fleet.run(
        "mast user set -t acme a-new-salt --hash $(hash pw pepper); mast user set -t acme changed --hash $(hash new)
         for name in finished expired; do echo new | mast user rotate -t acme $name; done",
    );
    fleet.expect_lost(&["deleted", "disabled", "demoted", "bound", "changed"]);
    with_scram.ping();

    fleet.add_login("rotated", "acme:finished", "new");
    fleet.run("mast user rotate -t acme finished --finish");
    fleet.expect_lost(&["finished"]);
    fleet.run("mast user rotate -t acme expired --extend --expires-in 1s");
    fleet.expect_lost_at_interval(&["expired"]);
    fleet.run("echo new | mast user set -t acme scram --password");
    let changed = Instant::now();
    with_scram.expect_end(NOT_AUTHORIZED);
    assert!(changed.elapsed() <= BOUND, "scram ended after {:?}", changed.elapsed());
}

fn password_files(fleet: &mut Fleet<'_>) {
    for name in ["removed", "edited", "a-new-line"] {
        fleet.add_login(name, name, "pw");
    }
    fleet.reload("{ echo a-new-line:$(hash pw pepper); echo edited:$(hash new); } > users");
    fleet.expect_lost(&["removed", "edited"]);
}

fn secret(name: &str) -> String {
    format!("{name}-{JWT_SECRET}")
}

/// A key set with the secrets of these names.
fn key_set(broker: &Broker, names: &[&str]) -> String {
    let key = |name: &&str| json!({ "kty": "oct", "k": sh(broker, &format!("printf {} | base64 -w0", secret(name))) });
    json!({ "keys": Vec::from_iter(names.iter().map(key)) }).to_string()
}

fn token(key: &str, claims: &Value) -> String {
    jwt(secret(key).as_bytes(), claims)
}

fn tokens_of_the_node(fleet: &mut Fleet<'_>) {
    let broker = fleet.broker;
    let write_keys = |names: &[&str]| {
        let next = broker.write("next.json", &key_set(broker, names));
        std::fs::rename(next, broker.dir().join("keys.json")).expect("a rename");
    };
    write_keys(&["old", "new"]);
    fleet.run("mast authenticator set jwt algorithms=HS256 jwks_file=$PWD/keys.json audience=mast,other");
    let [old, new, other] = [("old", "mast"), ("new", "mast"), ("new", "other")]
        .map(|(key, audience)| token(key, &json!({ "aud": audience })));
    fleet.add_login("old-key", "ann", &old);
    fleet.add_login("new-key", "ann", &new);
    fleet.add_login("audience", "ann", &other);
    fleet.add("renewed", |connect| {
        let method = || Property::AuthMethod("JWT");
        let mut client = connect.prop(method()).prop(Property::AuthData(old.as_bytes())).open(broker);
        let props = props_buf(&[method(), Property::AuthData(new.as_bytes())]);
        client.send(&Packet::Auth(Auth { reason: Reason::REAUTHENTICATE, props: props.as_props() }));
        client.expect(PacketType::Auth);
        client
    });
    write_keys(&["new"]);
    fleet.expect_lost(&["old-key"]);
    fleet.run("mast authenticator set jwt audience=mast");
    fleet.expect_lost(&["audience"]);
    fleet.run("mast authenticator off jwt");
    fleet.expect_lost(&["new-key", "renewed"]);
}

fn tokens_of_a_tenant(fleet: &mut Fleet<'_>) {
    let broker = fleet.broker;
    let keys = Arc::new(Mutex::new(key_set(broker, &["old", "new"])));
    let serve = |text: String| *keys.lock().expect("the keys") = text;
    let served = Arc::clone(&keys);
    let server = Server::start(move |_| Response::ok(served.lock().expect("the keys").clone()));
    fleet.run(&format!(
        "mast identity set -t acme jwt issuer=https://acme.test algorithms=HS256 audience=mast jwks_refresh=1s jwks_url={}",
        server.url("/")
    ));
    for name in ["old", "new"] {
        fleet.add_login(
            name,
            "acme:ann",
            &token(name, &json!({ "iss": "https://acme.test", "aud": "mast" })),
        );
    }
    serve(key_set(broker, &["new"]));
    fleet.expect_lost_at_interval(&["old"]);
    serve("an outage".to_owned());
    let before = server.seen().len();
    broker.until("failed fetches", || server.seen().len() >= before + 2);
    fleet.expect_lost(&[]);
    fleet.run("mast identity delete -t acme jwt");
    fleet.expect_lost(&["new"]);
}

fn certificates(fleet: &mut Fleet<'_>, config: &str) {
    fleet.run("cat own.pem spare.pem > both.pem; mast identity set -t acme ca ca=@both.pem");
    for (name, port) in
        [("revoked", 8883), ("untrusted", 8883), ("unmapped", 8883), ("of-own", 8884), ("of-spare", 8884)]
    {
        fleet.add_certificate(name, port);
    }
    fleet.reload(
        "crl ca 02 2021 0A > next.pem; mv next.pem crl.pem; cp ca.pem next.pem; mv next.pem trusted.pem",
    );
    fleet.run("mast identity set -t acme ca ca=@own.pem");
    fleet.expect_lost(&["revoked", "untrusted", "of-spare"]);
    fleet.broker.configure(&config.replace("user = '%cn'", "user = 'other-%cn'"));
    fleet.reload("mast identity delete -t acme ca");
    fleet.expect_lost(&["unmapped", "of-own"]);
}

fn host_names(fleet: &mut Fleet<'_>) {
    let broker = fleet.broker;
    fleet.run(
        "mast identity set -t acme host name=acme.test; mast host approve acme.test -t acme
         mast user create -t acme hosted --hash $(hash pw)",
    );
    fleet.add("hosted", |connect| {
        let name = "acme.test".try_into().expect("a name");
        let session = rustls::ClientConnection::new(pki::identity(broker, ""), name).expect("a client");
        connect.login("hosted", "pw").open_on(rustls::StreamOwned::new(session, ws::tcp(broker.at(8884))))
    });
    fleet.run("mast identity delete -t acme host");
    fleet.expect_lost(&["hosted"]);
}

fn http_services(fleet: &mut Fleet<'_>) {
    let server = Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "default" })));
    let url = server.url("/");
    fleet.run(&format!("mast authenticator set http url={url}; mast identity set -t acme http url={url}"));
    fleet.add_login("by-node", "asked", "pw");
    fleet.add_login("by-tenant", "acme:asked", "pw");
    fleet.run("mast identity delete -t acme http");
    fleet.expect_lost(&["by-tenant"]);
    fleet.run("mast authenticator off http");
    fleet.expect_lost(&["by-node"]);
}

/// What an HTTP service thinks of the users and topics that are named after a change.
#[derive(Clone, Copy)]
enum Stage {
    Unchanged,
    Failing,
    Changed,
}

/// An authenticator and an authorization service in one.
fn changing_service(stage: Arc<Mutex<Stage>>) -> Server {
    Server::start(move |request| {
        let body: Value = serde_json::from_str(&request.body).expect("JSON");
        let subject = body["topic"].as_str().or(body["username"].as_str()).expect("a topic or a user");
        let is_recheck = request.head.contains("mast-recheck: true");
        let stage = *stage.lock().expect("the stage");
        let allow = |groups: &[&str]| json!({ "result": "allow", "tenant": "default", "groups": groups });
        match (stage, subject) {
            (Stage::Failing, "hung-up") => Response { status: None, ..Response::ok("") },
            (Stage::Failing, _) => Response::with(503, ""),
            (Stage::Changed, "wrong-key") => Response::with(401, ""),
            (Stage::Changed, "denied") => Response::ok(json!({ "result": "deny" })),
            (Stage::Changed, "one-use") if !is_recheck => Response::ok(json!({ "result": "deny" })),
            (Stage::Changed, "unknown") => Response::ok(json!({ "result": "ignore" })),
            (Stage::Changed, "regrouped") => Response::ok(allow(&[])),
            (Stage::Unchanged | Stage::Changed, _) => Response::ok(allow(&["ops"])),
        }
    })
}

fn http_responses(fleet: &mut Fleet<'_>) {
    let broker = fleet.broker;
    let stage = Arc::new(Mutex::new(Stage::Unchanged));
    let enter = |next: Stage| *stage.lock().expect("the stage") = next;
    let server = changing_service(Arc::clone(&stage));
    let url = server.url("/");
    fleet.run(&format!(
        "mast authenticator set http url={url} cache_ttl=1h; mast identity set -t acme http url={url} cache_ttl=1h
         mast authenticator on http; mast identity set -t acme authorization url={url}"
    ));
    for name in ["denied", "unknown", "regrouped", "one-use", "hung-up"] {
        fleet.add_login(name, name, "pw");
    }
    for (name, user) in
        [("tenant-denied", "denied"), ("tenant-regrouped", "regrouped"), ("tenant-one-use", "one-use")]
    {
        fleet.add_login(name, &format!("acme:{user}"), "pw");
    }
    let subscriber = |connect: Connect, filter: &str| {
        let mut client = connect.persistent().login("acme:reader", "pw").open(broker);
        assert_eq!([client.subscribe("allowed", 1), client.subscribe(filter, 1)], [1, 1]);
        client
    };
    for (name, filter) in [("reader", "denied"), ("member", "$share/g/denied"), ("bystander", "wrong-key")] {
        fleet.add(name, |connect| subscriber(connect, filter));
    }

    enter(Stage::Failing);
    let before = server.seen().len();
    broker.until("failed requests about every client", || {
        let failed = server.seen().split_off(before);
        let has_failed = |text: &str| failed.iter().any(|request| request.body.contains(text));
        ["\"denied-1", "hung-up-2", "tenant-denied-1", "\"topic\":\"denied"].into_iter().all(has_failed)
    });
    fleet.expect_lost(&[]);
    enter(Stage::Changed);
    fleet.expect_lost_at_interval(&[
        "denied",
        "unknown",
        "regrouped",
        "tenant-denied",
        "tenant-regrouped",
        "reader",
        "member",
    ]);

    // Neither a cached response nor a persistent session brings the access back.
    Connect::v5("denied-1").login("denied", "pw").expect_refusal(broker, 0x86);
    Connect::v5("tenant-denied-1").login("acme:denied", "pw").expect_refusal(broker, 0x86);
    let mut resumed = Connect::v5("reader-1").persistent().login("acme:reader", "pw").open(broker);
    fleet.run("mast identity delete -t acme authorization");
    for topic in ["denied", "allowed"] {
        let publish = json!({ "topic": topic, "payload": topic, "qos": 1 });
        Api::bootstrap(broker).post("/api/v1/tenants/acme/publish", &publish).ok();
    }
    assert_eq!(resumed.message().text(), "allowed");
    fleet.run("mast identity delete -t acme http; mast authenticator off http");
    fleet.expect_lost(&["one-use", "hung-up", "tenant-one-use", "bystander"]);
}

const QUERY: &str = "SELECT hash, acl FROM devices WHERE name = $1";

fn rows(fleet: &mut Fleet<'_>, database: &mut Postgres) {
    let (broker, api) = (fleet.broker, Api::bootstrap(fleet.broker));
    let hash = |arguments: &str| sh(broker, &format!("{HASH}hash {arguments}")).trim().to_owned();
    let names = ["a-new-row", "dropped", "limited", "reset"];
    database.sql(&format!(
        "CREATE TABLE devices AS SELECT unnest(ARRAY['{}']) AS name, '{}' AS hash, NULL::jsonb AS acl",
        names.join("', '"),
        hash("pw")
    ));
    let part = "/api/v1/tenants/acme/identity/postgres";
    let settings = json!({ "url": database.url(), "username": USER, "password": PASSWORD, "query": QUERY });
    api.put(part, &json!({ "settings": settings })).ok();
    for name in names {
        fleet.add_login(name, name, "pw");
    }
    fleet.add_login("tenant-dropped", "acme:dropped", "pw");
    fleet.add_login("tenant-kept", "acme:a-new-row", "pw");

    database.kill();
    broker.until("a failed lookup", || api.get("/api/v1/alarms").text.contains("login_database"));
    fleet.expect_lost(&[]);
    database.launch();
    database.sql(&format!(
        r#"UPDATE devices SET hash = '{}' WHERE name = 'a-new-row'; UPDATE devices SET hash = '{}' WHERE name = 'reset';
           UPDATE devices SET acl = '{{"pub": ["a"]}}' WHERE name = 'limited'; DELETE FROM devices WHERE name = 'dropped'"#,
        hash("pw pepper"),
        hash("new")
    ));
    fleet.expect_lost_at_interval(&["dropped", "limited", "reset", "tenant-dropped"]);
    api.delete(part).ok();
    fleet.expect_lost(&["tenant-kept"]);
}

fn enrolled_devices_and_services(fleet: &mut Fleet<'_>) {
    let broker = fleet.broker;
    let create = |command: &str, field: &str| {
        let created: Value =
            serde_json::from_str(&Api::bootstrap(broker).run(&Vec::from_iter(command.split(' '))))
                .expect("JSON");
        created[field].as_str().expect("a text").to_owned()
    };
    let code = create("enrollment create kit -t acme --uses 2 --json", "code");
    fleet.add_login("enrolled", "_enroll:kit", &format!("{code}.{JWT_SECRET}"));
    let secret = create("service create backend --tenants acme --topics tele/# --json", "secret");
    fleet.add_login("service", "_global:backend", &secret);
    fleet.run("mast enrollment delete kit -t acme; mast service rotate backend");
    fleet.expect_lost(&["service"]);
    fleet.run("mast user delete -t acme enrolled-1 enrolled-2");
    fleet.expect_lost(&["enrolled"]);
}

const FILES: &str = "for name in removed edited a-new-line; do echo $name:$(hash pw); done > users
    for name in ca other own spare; do root $name $name; done; cat ca.pem other.pem > trusted.pem
    leaf server ca 01 subjectAltName=DNS:localhost,DNS:acme.test; { crl ca 01 2020; crl other 01 2020; } > crl.pem
    leaf revoked ca 0A; leaf unmapped ca 0B; leaf untrusted other 0C; leaf of-own own 0D; leaf of-spare spare 0E";
/// Port 1884 is open to anonymous clients, 8883 has the operator's CAs, and 8884 belongs to acme.
const CONFIG: &str = "[node]\nshards = 8\n[tenant.default]\n[tenant.acme]\n\
    [auth]\npassword_file = '{dir}/users'\nrecheck_interval = '1h'\n\
    [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\n\
    [[certificate]]\ncn = '*'\ntenant = 'default'\nuser = '%cn'\n\
    [listener.main]\nbind = ['{ip}']\nport = 1883\nservices = true\n\
    [listener.open]\nbind = ['{ip}']\nport = 1884\nallow_anonymous = true\n\
    [listener.mutual]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
    tls = { client_ca = '{dir}/trusted.pem', crl = '{dir}/crl.pem' }\n\
    [listener.acme]\nbind = ['{ip}']\nport = 8884\nsecure = true\ntenant = 'acme'\n";

fn anonymous_clients(fleet: &mut Fleet<'_>, config: &str) {
    let broker = fleet.broker;
    // The second time, the listener has been closed to them before.
    for _ in 0..2 {
        fleet.add("anonymous", |connect| connect.open_on(ws::tcp(broker.at(1884))));
        broker.configure(&config.replace("allow_anonymous = true", "allow_anonymous = false"));
        assert!(broker.reload());
        fleet.expect_lost(&["anonymous"]);
        broker.configure(config);
        assert!(broker.reload());
    }
}

fn lose_every_login(mut broker: Broker) {
    pki::run(&broker, &format!("{HASH}{FILES}"));
    broker.configure(CONFIG);
    broker.launch();
    let mut fleet = Fleet::of(&broker);
    stored_users(&mut fleet);
    password_files(&mut fleet);
    anonymous_clients(&mut fleet, CONFIG);
    tokens_of_the_node(&mut fleet);
    tokens_of_a_tenant(&mut fleet);
    certificates(&mut fleet, CONFIG);
    host_names(&mut fleet);
    http_services(&mut fleet);
    enrolled_devices_and_services(&mut fleet);

    // Until here, no connection may have waited for the interval.
    let mut database = Postgres::start();
    let config = CONFIG.replace("'1h'", "'1s'");
    broker.configure(&config);
    assert!(broker.reload());
    http_responses(&mut fleet);
    broker.configure(&format!(
        "{config}[postgres_auth]\nurl = '{}'\nusername = '{USER}'\npassword = \"{PASSWORD}\"\nquery = '{QUERY}'",
        database.url()
    ));
    assert!(broker.reload());
    rows(&mut fleet, &mut database);
    fleet.run("mast authenticator chain main certificate");
    fleet.expect_lost(&["a-new-salt", "kept", "rotated", "a-new-line", "a-new-row"]);
}

#[test]
fn a_connection_ends_when_its_login_would_fail_on_a_node() {
    lose_every_login(Broker::prepared());
}

#[test]
fn a_connection_ends_when_its_login_would_fail_on_every_edge() {
    lose_every_login(Broker::prepared_cluster());
}
