//! Password hashes and user tables from other systems. Python's `hashlib` computed the digests of the password `secret`.

use crate::support::{assert_contains, login, sh};
use mast_tests::{Api, Broker};
use serde_json::json;
use std::time::{Duration, Instant};

const USERS: &str = "/api/v1/tenants/default/users";
const WEAK: [&str; 10] = [
    "$sha256$prefix$cGVwcGVyMTI=$6e3dc8d6ed30ff2508704aa130d7b68f7062b0716200f193cd5e9d9449f00365",
    "$sha256$suffix$cGVwcGVyMTI=$89bb7da9096f0a3b1da7538cb2a2736ef696a7235ce608bf7ce874df3e54375f",
    "$sha256$disable$$2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b",
    "$sha512$prefix$cGVwcGVyMTI=$2dedec1685e426bf3d0584c8ae230cd14e63b001fb94d4792d46cb12b52d2483a3ea0773de0d27148e45e0f4721fa194bb99cbaf7999b53b7c3ca3df915b6a6c",
    "$sha512$suffix$cGVwcGVyMTI=$2dc802ea3a323405dc68d75b69fdec3840578fc52805f95f2aededff1b883725b06989ce42e393e776c9514a8f1e11786f82c95af4b136b4780ff4687109558a",
    "$sha512$disable$$bd2b1aaf7ef4f09be9f52ce2d8d599674d81aa9d6a4421696dc4d93dd0619d682ce56b4d64a9ef097761ced99e0f67265b5f76085e5b0ee7ca4696b2ad6fe2b2",
    "pbkdf2_sha1$100$pepper12$G30+sHo/ZKqF185AZDwmw5vfbPM=",
    "PBKDF2$sha512$100$cGVwcGVyMTI=$XHMqf3cC3LqUYB59TyRgZmWWsf4IOUDgGnwTwaLuR78=",
    "PBKDF2$sha256$100$pepper12$U4eEWUE2oAmL4rnyn0InkyRmXAokl0RqIDDMhAkmOY/Vxx3n5LfTw2xF7bzGusOw/C1D/o7j+ye5yxpGOwyDkQ==",
    "$pbkdf2-sha512$i=100,l=32$cGVwcGVyMTI$XHMqf3cC3LqUYB59TyRgZmWWsf4IOUDgGnwTwaLuR78",
];
const DJANGO: &str = "pbkdf2_sha256$10000$pepper12$sfVp2qdFjDWric2GVA57HM28f/Y3J3Ng8rmJxCK0tDM=";
const SALTED_CSV: &str = "user_id,password_hash,salt,is_superuser
before,6e3dc8d6ed30ff2508704aa130d7b68f7062b0716200f193cd5e9d9449f00365,pepper12,true
after,2DC802EA3A323405DC68D75B69FDEC3840578FC52805F95F2AEDEDFF1B883725B06989CE42E393E776C9514A8F1E11786F82C95AF4B136B4780FF4687109558A,pepper12,false
unsalted,2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b,,false
bcrypt,$2b$04$w5S5CusUKxJwYtSZPdAd1O7GG2Du.SglucOQoCEMNzJLvTaVi3kuG,$2b$04$w5S5CusUKxJwYtSZPdAd1O,false
";
const PBKDF2_CSV: &str = "user_id,password_hash,salt,is_superuser
derived,0553b853779824bd7ca791e04713c7c27b1cfebd,pepper12,false
";

fn is_weak(api: &Api, name: &str) -> bool {
    api.get(&format!("{USERS}/{name}")).ok()["weak_hash"].as_bool().expect("a flag")
}

#[test]
fn hashes_of_other_systems_keep_their_passwords_and_weak_ones_are_marked() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    for (number, hash) in WEAK.into_iter().chain([DJANGO]).enumerate() {
        let name = format!("user{number}");
        api.post(USERS, &json!({ "name": name, "password": hash })).is(422, "invalid");
        api.post(USERS, &json!({ "name": name, "hash": hash })).ok();
        assert_eq!([login(&broker, &name, "secret"), login(&broker, &name, "secre")], [0, 0x86], "{hash}");
        assert_eq!(is_weak(&api, &name), hash != DJANGO, "{hash}");
    }
    assert_contains(&sh(&broker, "mast user list"), &["WEAK_HASH"]);
    let with_iterations = |count: &str| json!({ "name": count, "hash": DJANGO.replace("10000", count) });
    api.post(USERS, &with_iterations("1500000")).ok();
    api.post(USERS, &with_iterations("2100000")).is(422, "invalid");
}

#[test]
fn a_password_file_can_have_hashes_of_other_systems() {
    let mut broker = Broker::prepared();
    let path = broker.write("passwd", &format!("ann:{}\nbob:{DJANGO}\n", WEAK[0]));
    broker.configure(&format!("[auth]\npassword_file = '{}'", path.display()));
    broker.launch();
    assert_eq!([login(&broker, "ann", "secret"), login(&broker, "bob", "secret")], [0, 0]);
    let users = Api::bootstrap(&broker).get("/api/v1/tenants/default/file-users").ok();
    assert_eq!(users["items"][0]["weak_hash"], true);
    assert_eq!(users["items"][1]["weak_hash"], false);
}

#[test]
fn both_user_tables_of_emqx_are_imported() {
    let broker = Broker::start();
    broker.write("salted.csv", SALTED_CSV);
    assert_contains(
        &sh(&broker, "! mast user import salted.csv --hash-format md5:prefix"),
        &["unsupported hash format"],
    );
    assert_contains(&sh(&broker, "mast user import salted.csv"), &["read as salted SHA-2"]);
    broker.write("derived.csv", PBKDF2_CSV);
    assert_contains(&sh(&broker, "! mast user import derived.csv"), &["row 2", "--hash-format"]);
    sh(&broker, "mast user import derived.csv --hash-format pbkdf2:sha256:4096");
    let rows: String = (0..201).map(|number| format!("plain{number},secret,false\n")).collect();
    broker.write("plain.csv", &format!("user_id,password,is_superuser\n{rows}"));
    assert_contains(&sh(&broker, "! mast user import plain.csv"), &["--quick-hashes"]);
    sh(&broker, "mast user import plain.csv --quick-hashes");
    broker.write("keyed.csv", "user_id,username,password\n7,keyed,secret\n");
    sh(&broker, "mast user import keyed.csv");
    for name in ["before", "after", "unsalted", "bcrypt", "derived", "plain200", "keyed"] {
        assert_eq!([login(&broker, name, "secret"), login(&broker, name, "secre")], [0, 0x86], "{name}");
    }
    assert_eq!(Api::bootstrap(&broker).get(&format!("{USERS}/before")).ok()["superuser"], true);
}

#[test]
fn a_weak_hash_is_replaced_after_a_login_once_the_operator_chooses_that() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    for name in ["early", "mistaken", "reset", "valid"] {
        api.post(USERS, &json!({ "name": name, "hash": WEAK[0] })).ok();
    }
    assert_eq!(login(&broker, "early", "secret"), 0);
    broker.configure("[auth]\nreplace_weak_hashes = true");
    assert!(broker.reload());
    assert_eq!([login(&broker, "mistaken", "wrong"), login(&broker, "reset", "secret")], [0x86, 0]);
    api.patch(&format!("{USERS}/reset"), &json!({ "password": "new" })).ok();
    assert_eq!(login(&broker, "valid", "secret"), 0);
    broker.until("the hash is replaced", || !is_weak(&api, "valid"));
    assert!(is_weak(&api, "early") && is_weak(&api, "mistaken"));
    broker.restart();
    assert_eq!([login(&broker, "valid", "secret"), login(&broker, "valid", "wrong")], [0, 0x86]);
    assert_eq!([login(&broker, "reset", "new"), login(&broker, "reset", "secret")], [0, 0x86]);
}

#[test]
fn a_second_import_corrects_a_guessed_hash_format_and_nothing_else() {
    const DIGEST: &str = "538784594136a0098be2b9f29f42279324665c0a2497446a2030cc840926398f";
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let rows = ["reset", "ann"].map(|name| format!("{name},{DIGEST},pepper12,true\n")).concat();
    broker.write("users.csv", &format!("user_id,password_hash,salt,is_superuser\n{rows}"));
    assert_contains(&sh(&broker, "mast user import users.csv"), &["is a guess", "--hash-format"]);
    assert_eq!(login(&broker, "ann", "secret"), 0x86);
    api.patch(&format!("{USERS}/ann"), &json!({ "superuser": false })).ok();
    api.patch(&format!("{USERS}/reset"), &json!({ "password": "new" })).ok();
    let output = sh(&broker, "mast user import users.csv --hash-format pbkdf2:sha256:100 --skip-existing");
    assert_contains(&output, &["corrected"]);
    assert_eq!([login(&broker, "ann", "secret"), login(&broker, "reset", "new")], [0, 0]);
    assert_eq!(api.get(&format!("{USERS}/ann")).ok()["superuser"], false);
}

#[test]
fn an_unknown_user_is_checked_against_a_django_hash() {
    let broker = Broker::start();
    let user = json!({ "name": "ann", "hash": DJANGO.replace("10000", "1000000") });
    Api::bootstrap(&broker).post(USERS, &user).ok();
    let started = Instant::now();
    assert_eq!(login(&broker, "unknown", "secret"), 0x86);
    // No processor computes a million iterations faster.
    assert!(started.elapsed() > Duration::from_millis(25));
}
