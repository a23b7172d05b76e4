//! Mosquitto files work unchanged: password files from the distribution's `mosquitto_passwd` and in Mosquitto 2.1's
//! formats, and an ACL file.

use mast_tests::{Broker, Client, Connect, Version};
use std::process::Command;

/// The password `secret` in Mosquitto 2.1's three hash formats, with 64-byte salts and hashes. Generated with Python
/// (argon2-cffi and hashlib).
const MOSQUITTO_2_1_HASHES: [&str; 3] = [
    "argon:$argon2id$v=19$m=47104,t=1,p=1$AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QA$m0m1/8Qlu6cSKsdR3JN67bAkSxey0oHIUkXOxGC8Q8Gmche6seXH+3AysDkicJqd8LbflcHxFePXx+OilTv9jA",
    "pbkdf:$7$20000$AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QA==$7S9xLbZPoh5luYrELP3i3TyYAUz+iP6NGawVqtXitVt2TUjSz1JwsTxqI73Mvc+2KWNd5gF+/ygIlRvU1+qyDQ==",
    "sha:$6$AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QA==$6NfUvv818/9bVj04rznnWvFWYBW+NfJIiD+BRd9quOanjICno6sXd9HIMP/Bwz74l6MI+PZ0vuow6+E3VJyT1g==",
];

/// An untidy ACL file: comments, empty lines, extra spaces and topics that contain spaces.
const ACL: &str = "\
# everybody, also without a name

topic read $SYS/#
topic read public/#

user ann
topic readwrite ann/#
topic deny ann/secret
topic write public/news of the day
# without a word it is both
topic shared/ann

user bob
topic read  ann/#

# one's own
pattern readwrite dev/%c/state
pattern write users/%u/#
";

fn passwd(broker: &Broker, words: &[&str]) {
    let file = broker.dir().join("users");
    let file = file.to_str().expect("a plain path");
    let words = words.iter().map(|word| if *word == "FILE" { file } else { word });
    let status = Command::new("mosquitto_passwd").args(words).status();
    assert!(status.expect("tests/setup.sh --all installs mosquitto").success());
}

fn broker() -> Broker {
    let mut broker = Broker::prepared();
    passwd(&broker, &["-c", "-b", "FILE", "ann", "secret"]);
    passwd(&broker, &["-b", "FILE", "bob", "pass:word with blanks"]);
    passwd(&broker, &["-H", "sha512", "-b", "FILE", "old", "secret"]);
    let generated =
        std::fs::read_to_string(broker.dir().join("users")).expect("mosquitto_passwd wrote the file");
    broker.write("users", &format!("{generated}{}\n", MOSQUITTO_2_1_HASHES.join("\n")));
    broker.write("acl", ACL);
    broker.configure(
        "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n[auth]\npassword_file = \"{dir}/users\"\n\
         acl_file = \"{dir}/acl\"\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\nallow_anonymous = true\n",
    );
    broker.launch();
    broker
}

#[test]
fn mosquitto_password_files_work_in_every_hash_format() {
    let broker = broker();
    for (user, password) in [
        ("ann", "secret"),
        ("bob", "pass:word with blanks"),
        ("old", "secret"),
        ("argon", "secret"),
        ("pbkdf", "secret"),
        ("sha", "secret"),
    ] {
        for (version, refused) in [(Version::V311, 4), (Version::V5, 0x86)] {
            Connect::new(version, user).login(user, password).open(&broker).ping();
            Connect::new(version, user).login(user, "secre").expect_refusal(&broker, refused);
        }
    }
}

#[test]
fn a_mosquitto_acl_file_grants_the_same_access_as_in_mosquitto() {
    let broker = broker();
    let login = |user: &str, password: &str| Connect::v5("c1").login(user, password).open(&broker);
    let can_publish = |client: &mut Client, topic: &str| client.publish(topic, "x", 1) < 0x80;
    let mut ann = login("ann", "secret");
    for (topic, allowed) in [
        ("ann/x", true),
        ("ann/secret", false),
        ("public/news of the day", true),
        ("public/other", false),
        ("shared/ann", true),
        ("dev/c1/state", true),
        ("dev/c2/state", false),
        ("users/ann/x", true),
        ("users/bob/x", false),
    ] {
        assert_eq!(can_publish(&mut ann, topic), allowed, "{topic}");
    }
    ann.disconnect();
    let mut bob = login("bob", "pass:word with blanks");
    assert!(!can_publish(&mut bob, "ann/x") && can_publish(&mut bob, "users/bob/x"));
    assert!(bob.subscribe("ann/#", 1) < 0x80);
    let mut ann = Connect::v5("c2").login("ann", "secret").open(&broker);
    assert!(can_publish(&mut ann, "ann/x"));
    assert_eq!(bob.message().topic, "ann/x");
    // Rules before the first `user` line apply only to anonymous clients.
    let mut anonymous = broker.client("c3");
    assert!(anonymous.subscribe("public/#", 1) < 0x80);
    assert!(!can_publish(&mut anonymous, "public/news of the day") && !can_publish(&mut anonymous, "ann/x"));
    assert!(can_publish(&mut ann, "public/news of the day"));
    assert_eq!(anonymous.message().text(), "x");
}
