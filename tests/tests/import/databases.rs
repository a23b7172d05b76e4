//! Both imports convert logins from PostgreSQL.

use super::emqx::{accepts, assert_decisions, user};
use super::{cases, emqx};
use crate::support::{assert_contains, sh};
use mast_tests::certs::Authority;
use mast_tests::postgres::{PASSWORD, Postgres, USER};
use mast_tests::{Broker, Connect};
use serde_json::json;

fn server_of(database: &Postgres) -> String {
    database.url().trim_start_matches("postgres://").trim_end_matches("/iot").to_owned()
}

#[test]
fn emqxs_authenticator_and_acl_become_one_query() {
    let database = Postgres::start();
    database.sql(
        "CREATE TABLE mqtt_user AS SELECT username, 'salt' AS salt, username = 'root' AS is_superuser,
             CASE username WHEN 'cy' THEN 'meter-1' WHEN 'di' THEN '*' WHEN 'bob' THEN '' END AS clientid_override, 'north' AS \"client_attrs.site\",
             encode(sha256((username || '-pwsalt')::bytea), 'hex') AS password_hash FROM unnest('{ann,bob,cy,di,root}'::text[]) username;
         CREATE TABLE mqtt_acl (username text, permission text, action text, topic text, qos smallint, retain smallint);
         INSERT INTO mqtt_acl VALUES ('ann', 'deny', 'publish', 'own/#', NULL, 1), ('ann', 'allow', 'all', 'own/${username}', NULL, NULL),
             ('cy', 'allow', 'all', '${client_attrs.site}/${clientid}', NULL, NULL)",
    );
    let connection =
        json!({ "server": server_of(&database), "database": "iot", "username": USER, "password": PASSWORD });
    let mut authenticator = connection.clone();
    authenticator["mechanism"] = "password_based".into();
    authenticator["backend"] = "postgresql".into();
    authenticator["password_hash_algorithm"] = json!({ "name": "sha256", "salt_position": "suffix" });
    authenticator["query"] = "SELECT * FROM mqtt_user WHERE username = ${username} LIMIT 1".into();
    let mut source = connection;
    source["type"] = "postgresql".into();
    source["query"] =
        "SELECT permission, action, topic, qos, retain FROM mqtt_acl WHERE username = ${username}".into();
    let settings = format!(
        "authentication = [{authenticator}]\nauthorization {{no_match = deny, sources = [{source}]}}"
    );
    let mut broker = emqx::prepare(&settings, "");
    assert_contains(
        &emqx::import_and_start(&mut broker, "--emqx-version 5.8.9", 0),
        &["read when it logs in", "a filter that is wider than a row"],
    );
    assert!(!accepts(&broker, Connect::v5("").login("ann", "bob-pw")));
    assert!(!accepts(&broker, user("eve", "eve")));
    assert!(!accepts(&broker, user("cy", "meter-2")), "clientid_override binds the client ID");
    assert!(!accepts(&broker, user("di", "meter-2")), "clientid_override is not a pattern");
    assert_decisions(
        &broker,
        "ann ann publish 1 own/ann allow
         ann ann retain 1 own/ann deny
         ann ann subscribe 1 own/bob deny
         ann ann subscribe 1 own/+ allow
         bob bob publish 1 own/bob deny
         cy meter-1 publish 1 north/meter-1 allow
         root root publish 1 own/bob allow",
    );
}

#[test]
fn go_auth_keeps_its_users_superusers_and_topics_on_its_own_listener() {
    let database = Postgres::start();
    let mut broker = Broker::prepared();
    sh(&broker, "for name in ann root; do mast passwd -c -b $name.passwd $name $name-pw; done");
    let hash = |name: &str| sh(&broker, &format!("cut -d: -f2 {name}.passwd")).trim().to_owned();
    database.sql(&format!(
        "CREATE TABLE account (name text, password text, is_admin bool);
         INSERT INTO account VALUES ('ann', '{}', false), ('root', '{}', true);
         CREATE TABLE acl AS SELECT * FROM (VALUES ('ann', 'up/%u', 2), ('ann', 'down/#', 5), ('ann', '', 7), ('ann', 'a/#/b', 7),
             ('ann', '+/door', 4), ('ann', 'home/#', 1), ('ann', '$share/g/jobs/#', 4), ('ann', 'jobs/#', 1)) AS rows(name, topic, rw);
         INSERT INTO acl SELECT 'ann', 'many/' || n, 7 FROM generate_series(1, 600) n",
        hash("ann"),
        hash("root"),
    ));
    let server = server_of(&database);
    let (host, port) = server.split_once(':').expect("a port");
    let address = broker.admin().ip();
    let conf = format!(
        "per_listener_settings true\nlistener 25101 {address}\nallow_anonymous true\nauth_plugin /mosquitto/go-auth.so
auth_opt_backends postgres\nauth_opt_hasher argon2id\nauth_opt_pg_host {host}\nauth_opt_pg_port {port}\nauth_opt_pg_dbname iot
auth_opt_pg_user {USER}\nauth_opt_pg_password {PASSWORD}\nauth_opt_pg_sslmode disable
auth_opt_pg_userquery SELECT password FROM account WHERE name = $1 limit 1;
auth_opt_pg_superquery SELECT COUNT(*) FROM account WHERE name = $1 AND is_admin
auth_opt_pg_aclquery SELECT topic FROM acl WHERE name = $1 AND rw & $2 > 0
listener 25102 {address}\n"
    );
    sh(&broker, "mkdir case");
    broker.write("case/mosquitto.conf", &conf);
    assert_contains(&cases::import_and_start(&mut broker, 0), &["[postgres_auth]", "a wider filter"]);
    assert!(!accepts(&broker, Connect::v5("").login("ann", "root-pw")));
    assert!(!accepts(&broker, Connect::v5("")));
    assert_ne!(user("ann", "ann").attempt_on(mast_tests::ws::tcp(broker.at(25102))).1.reason(), 0);
    assert_decisions(
        &broker,
        "ann ann publish 1 up/ann allow
         ann ann publish 1 up/root deny
         ann ann publish 1 down/1 deny
         ann ann subscribe 1 down/1 allow
         ann ann subscribe 1 up/ann deny
         ann ann subscribe 1 # allow
         ann ann subscribe 1 home/door allow
         ann ann subscribe 1 home/lamp deny
         ann ann subscribe 1 $share/g/jobs/# allow
         ann ann subscribe 1 $share/g/down/# deny
         ann ann publish 1 many/600 allow
         root root publish 1 down/1 allow",
    );
}

/// Imports a listener with the plugin and these options, which `; ` separates. Returns the report and the configuration.
#[track_caller]
fn import_go_auth(options: &str, exit_code: u8) -> String {
    let broker = Broker::prepared();
    let usual = "backends postgres; pg_dbname iot; pg_user mqtt; pg_password secret; pg_userquery SELECT hash FROM users WHERE name = $1";
    let lines = format!("auth_opt_{usual}; {options}\n").replace("; ", "\nauth_opt_");
    broker.write("mosquitto.conf", &format!("listener 25101 127.0.0.1\nauth_plugin go-auth.so\n{lines}"));
    broker.write("ca.pem", &Authority::new("database").pem);
    sh(
        &broker,
        &format!(
            "code=0; mast import mosquitto mosquitto.conf --out out || code=$?; test $code = {exit_code}; cat out/mast.toml"
        ),
    )
}

#[test]
fn go_auth_never_verifies_the_database_less_than_the_plugin() {
    for (options, exit_code, expected) in [
        ("pg_sslrootcert ca.pem", 0, ["?sslmode=verify-full", "BEGIN CERTIFICATE"]),
        ("pg_sslrootcert ca.pem; pg_sslmode prefer", 0, ["?sslmode=verify-full", "BEGIN CERTIFICATE"]),
        ("pg_sslrootcert ca.pem; pg_sslmode require", 0, ["?sslmode=verify-ca", "BEGIN CERTIFICATE"]),
        ("pg_sslmode require", 3, ["?sslmode=verify-full", "set postgres_auth.ca_file"]),
        ("pg_port 5432", 3, ["?sslmode=verify-full", "pg_sslmode is missing"]),
    ] {
        assert_contains(&import_go_auth(options, exit_code), &expected);
    }
}

#[test]
fn go_auth_asks_about_what_it_does_not_convert() {
    for (options, exit_code, expected) in [
        ("check_prefix true; prefixes pg; strip_prefix true", 3, "strip_prefix is not converted"),
        ("use_clientid_as_username true", 3, "use_clientid_as_username is not converted"),
        ("pg_aclquery SELECT topic FROM acl WHERE name = $1", 3, "exactly $1 and $2"),
        ("pg_dbname iot search_path=mqtt", 3, "further settings"),
        ("pg_denyquery SELECT 1", 3, "unknown option"),
        ("pg_superquery SELECT 1", 0, "does not run it"),
        ("cache true; pg_hasher bcrypt; check_prefix false; jwt_secret unused", 0, "[postgres_auth]"),
    ] {
        assert_contains(&import_go_auth(&format!("pg_sslmode disable; {options}"), exit_code), &[expected]);
    }
}

#[test]
fn go_auth_users_log_in_with_a_raw_salt_and_a_boolean_superuser_query() {
    let database = Postgres::start();
    database.sql(
        "CREATE TABLE account AS SELECT 'ann' AS name, true AS is_admin, convert_to('PBKDF2$sha512$100$', 'UTF8')
             || decode('ff000a5c6162', 'hex') || convert_to('$PufZ/G/JjbmS83D+dLRrs+lpjASNmUn8MmAqPxQPvH0=', 'UTF8') AS password",
    );
    let mut broker = Broker::prepared();
    let server = server_of(&database);
    let (host, port) = server.split_once(':').expect("a port");
    let address = broker.admin().ip();
    let conf = format!(
        "listener 25101 {address}\nauth_plugin /mosquitto/go-auth.so\nauth_opt_backends postgres
auth_opt_hasher_salt_encoding utf-8\nauth_opt_pg_host {host}\nauth_opt_pg_port {port}\nauth_opt_pg_dbname 'iot'
auth_opt_pg_user {USER}\nauth_opt_pg_password {PASSWORD}\nauth_opt_pg_sslmode disable
auth_opt_pg_userquery SELECT password FROM account WHERE name = $1
auth_opt_pg_superquery SELECT is_admin FROM account WHERE name = $1
auth_opt_pg_aclquery SELECT 'own/%u' FROM account WHERE name = $1 AND $2 = $2\n"
    );
    sh(&broker, "mkdir case");
    broker.write("case/mosquitto.conf", &conf);
    cases::import_and_start(&mut broker, 0);
    assert!(!accepts(&broker, Connect::v5("").login("ann", "wrong")));
    // The plugin cannot read a Boolean as a count, so ann is not a superuser.
    assert_decisions(&broker, "ann ann publish 1 own/ann allow\nann ann publish 1 own/bob deny");
}
