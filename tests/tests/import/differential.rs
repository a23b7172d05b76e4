//! Generated ACL and dynamic security files give the same deliveries on Mosquitto and on the imported mast.

use crate::import::cases::import_and_start;
use crate::import::data::take_over;
use crate::support::rounds;
use mast_core::rng::Rng;
use mast_tests::mosquitto::Mosquitto;
use mast_tests::{Client, Connect};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::TcpStream;

/// The empty name is an anonymous client.
const USERS: [&str; 4] = ["", "a", "b", "c"];
const LEVELS: [&str; 3] = ["a", "b", "%u"];
const ROLES: [&str; 4] = ["r0", "r*", "r2", "r3"];
/// The salt and hash of the password `pw`.
pub const SALT: &str = "SMboB0p624c5akzw";
pub const HASH: &str =
    "h4svjh0TeV3cR5D/+QTXUM31QVgzRhzkr7/jGhcS7RapBAeaPm7UACPqC9OI5/MfviezNUBUgvpCGUl7ssvJag==";

struct Draw(Rng);

impl Draw {
    fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    fn pick<'a>(&mut self, items: &[&'a str]) -> &'a str {
        items[self.below(items.len())]
    }

    fn filter(&mut self, levels: &[&str]) -> String {
        let mut filter: Vec<&str> =
            (0..self.below(3)).map(|_| self.pick(&[levels, &["+", "+"]].concat())).collect();
        if filter.is_empty() || self.below(2) == 0 {
            filter.push("#");
        }
        filter.join("/")
    }

    fn references(&mut self, key: &str, names: &[&str]) -> Vec<Value> {
        let drawn = names.iter().map(|name| (name, self.below(6)));
        drawn
            .filter(|(_, n)| *n < 4)
            .map(|(name, n)| if n == 3 { json!({ key: name }) } else { json!({ key: name, "priority": n }) })
            .collect()
    }

    fn acl_file(&mut self) -> String {
        let mut text = String::new();
        for user in USERS {
            text += &if user.is_empty() { String::new() } else { format!("user {user}\n") };
            for _ in 0..self.below(7) {
                let kind = self.pick(&["topic", "topic", "topic", "pattern"]);
                let access = self.pick(&["read", "write", "readwrite", "", "", "deny"]);
                text += &format!("{kind} {access} {}\n", self.filter(&["a", "b", "%u", "%c"]));
            }
        }
        text
    }

    fn dynamic_security(&mut self) -> String {
        let types = ["publishClientSend", "publishClientReceive", "subscribeLiteral", "subscribePattern"];
        let roles = ROLES.map(|name| {
            let rules: std::collections::BTreeMap<_, _> = (0..8).map(|_| ((self.pick(&types), self.filter(&LEVELS)), (self.below(3) > 0, self.below(3)))).collect();
            let acls = rules.iter().map(|((kind, topic), (allow, priority))| json!({ "acltype": kind, "topic": topic, "allow": allow, "priority": priority }));
            json!({ "rolename": name, "acls": acls.collect::<Vec<_>>() })
        });
        let clients = USERS[1..].iter().map(|name| {
            let own = &ROLES[self.below(4)..];
            json!({ "username": name, "password": HASH, "salt": SALT, "iterations": 101, "roles": self.references("rolename", own) })
        });
        let clients: Vec<Value> = clients.collect();
        let groups = ["g1", "g0"].map(|name| {
            json!({ "groupname": name, "roles": self.references("rolename", &ROLES), "clients": self.references("username", &USERS[1..]) })
        });
        let [send, receive, subscribe] = [(); 3].map(|()| self.below(2) == 0);
        let defaults = json!({ "publishClientSend": send, "publishClientReceive": receive, "subscribe": subscribe, "unsubscribe": true });
        json!({ "defaultACLAccess": defaults, "clients": clients, "groups": groups, "roles": roles, "anonymousGroup": "g1" }).to_string()
    }
}

fn topics() -> Vec<String> {
    let deeper = |topics: &[String]| {
        topics.iter().flat_map(|topic| LEVELS.map(|level| format!("{topic}/{level}"))).collect::<Vec<_>>()
    };
    let first = ["a", "b", "%u", "c", "1"].map(String::from);
    [&first[..], &deeper(&first), &deeper(&deeper(&first[..2]))].concat()
}

/// Subscribes, then lets every user publish to every topic. Returns the subscribers.
fn exchange(connect: impl Fn() -> TcpStream, subscriptions: &[(&str, String)]) -> Vec<Client> {
    let open = |user: &str, id: usize| {
        let anonymous = Connect::v5(&id.to_string());
        if user.is_empty() { anonymous } else { anonymous.login(user, "pw") }.open_on(connect())
    };
    let mut subscribers: Vec<Client> =
        subscriptions.iter().enumerate().map(|(n, (user, _))| open(user, USERS.len() + n)).collect();
    subscribers
        .iter_mut()
        .zip(subscriptions)
        .for_each(|(client, (_, filter))| _ = client.subscribe(filter, 0));
    for (id, user) in USERS.into_iter().enumerate() {
        let mut publisher = open(user, id);
        topics().iter().for_each(|topic| _ = publisher.publish(topic, user, 1));
    }
    subscribers
}

fn received(client: &mut Client) -> BTreeSet<(String, String)> {
    client.ping();
    client.take_publishes().into_iter().map(|message| (message.text().to_owned(), message.topic)).collect()
}

fn compare(options: &str, file: fn(&mut Draw) -> String) {
    let mut deliveries = 0;
    for seed in 0..rounds("MAST_IMPORT_SEEDS", 6) {
        let mut draw = Draw(Rng::new(seed as u64));
        let (text, mut original) =
            (file(&mut draw), Mosquitto::prepared(&format!("allow_anonymous true\n{options}")));
        let passwords: String =
            USERS[1..].iter().map(|user| format!("{user}:$7$101${SALT}${HASH}\n")).collect();
        std::fs::write(original.dir().join("users"), passwords).expect("a file");
        std::fs::write(original.dir().join("rules"), &text).expect("a file");
        let mut broker = take_over(&original);
        import_and_start(&mut broker, 0);
        original.launch();

        let subscriptions: Vec<_> =
            USERS.iter().cycle().take(24).map(|user| (*user, draw.filter(&LEVELS))).collect();
        let mut there = exchange(|| original.tcp(), &subscriptions);
        let mut here = exchange(|| broker.tcp(), &subscriptions);
        // Mosquitto has one thread, so it has delivered everything. mast's other shards may still be working.
        std::thread::sleep(std::time::Duration::from_millis(100));
        for ((there, here), subscription) in there.iter_mut().zip(&mut here).zip(&subscriptions) {
            let (expected, mut got) = (received(there), received(here));
            broker.until(&format!("seed {seed}: {subscription:?} to get {expected:?} under\n{text}"), || {
                got.append(&mut received(here));
                got.len() >= expected.len()
            });
            assert_eq!(got, expected, "seed {seed}: {subscription:?} under\n{text}");
            deliveries += got.len();
        }
    }
    assert!(deliveries > 500, "the generated rules allow too little: {deliveries}");
}

#[test]
fn generated_acl_files_give_the_same_deliveries_as_on_mosquitto() {
    compare("password_file users\nacl_file rules", Draw::acl_file);
}

#[test]
fn generated_dynamic_security_files_give_the_same_deliveries_as_on_mosquitto() {
    compare(
        &format!("plugin {}\nplugin_opt_config_file rules", Mosquitto::dynamic_security().display()),
        Draw::dynamic_security,
    );
}
