//! Every kind of login, through every way of losing it. The connection ends, and all other connections stay.

use super::{pki, scram};
use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;

const NOT_AUTHORIZED: u8 = 0x87;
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

    /// The connections with these names end, and no others.
    #[track_caller]
    fn expect_lost(&mut self, names: &[&str]) {
        let lost = Vec::from_iter(self.clients.extract_if(.., |client| names.contains(&client.0)));
        assert_eq!(lost.len(), 2 * names.len());
        for (name, mut client) in lost {
            println!("waiting for the end of {name}");
            client.expect_end(NOT_AUTHORIZED);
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
    fleet.run(
        "mast user rotate -t acme finished --finish; mast user rotate -t acme expired --extend --expires-in 1s
         echo new | mast user set -t acme scram --password",
    );
    fleet.expect_lost(&["finished", "expired"]);
    with_scram.expect_end(NOT_AUTHORIZED);
}

fn password_files(fleet: &mut Fleet<'_>) {
    for name in ["removed", "edited", "a-new-line"] {
        fleet.add_login(name, name, "pw");
    }
    fleet.reload("{ echo a-new-line:$(hash pw pepper); echo edited:$(hash new); } > users");
    fleet.expect_lost(&["removed", "edited"]);
}

const FILES: &str = "for name in removed edited a-new-line; do echo $name:$(hash pw); done > users";
const CONFIG: &str = "[node]\nshards = 8\n[tenant.default]\n[tenant.acme]\n[auth]\npassword_file = '{dir}/users'\n\
    [listener.main]\nbind = ['{ip}']\nport = 1883\n\
    [listener.open]\nbind = ['{ip}']\nport = 1884\nallow_anonymous = true\n";

fn anonymous_clients(fleet: &mut Fleet<'_>, config: &str) {
    let broker = fleet.broker;
    // The second time, the listener has been closed to them before.
    for _ in 0..2 {
        fleet.add("anonymous", |connect| connect.open_on(mast_tests::ws::tcp(broker.at(1884))));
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
}

#[test]
fn a_connection_ends_when_its_login_would_fail_on_a_node() {
    lose_every_login(Broker::prepared());
}

#[test]
fn a_connection_ends_when_its_login_would_fail_on_every_edge() {
    lose_every_login(Broker::prepared_cluster());
}
