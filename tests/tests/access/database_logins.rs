//! Logins from PostgreSQL, for the node and for a tenant.

use crate::support::*;
use mast_tests::postgres::{PASSWORD, Postgres, USER};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};

const WRONG_PASSWORD: u8 = 0x86;
const NOT_AUTHORIZED: u8 = 0x87;
const UNAVAILABLE: u8 = 0x88;
const QUERY: &str = "SELECT hash FROM devices WHERE name = $1";

/// The users `dev1` to `dev300`, whose passwords are their names and `-pw`.
fn with_devices() -> Postgres {
    let database = Postgres::start();
    database.sql(
        "CREATE TABLE devices AS SELECT 'dev' || n AS name, NULL::jsonb AS acl, 'default' AS tenant,
         '$sha256$disable$$' || encode(sha256(('dev' || n || '-pw')::bytea), 'hex') AS hash FROM generate_series(1, 300) n",
    );
    database
}

fn section(url: &str, query: &str) -> String {
    format!(
        "[postgres_auth]\nurl = '{url}'\nusername = '{USER}'\npassword = \"{PASSWORD}\"\nquery = \"{query}\"\n"
    )
}

fn part(url: &str, query: &str) -> Value {
    json!({ "settings": { "url": url, "username": USER, "password": PASSWORD, "query": query } })
}

fn device(broker: &Broker, number: usize) -> u8 {
    login(broker, &format!("dev{number}"), &format!("dev{number}-pw"))
}

#[test]
fn a_row_decides_the_password_the_tenant_and_the_permissions() {
    let database = with_devices();
    database.sql(
        r#"UPDATE devices SET tenant = 'acme', acl = '{"pub": ["own/${username}"]}' WHERE name = 'dev2'"#,
    );
    let query = "SELECT hash, acl, tenant, name AS client_id FROM devices WHERE name = $1;";
    let url = format!("{}?sslmode=verify-full", database.url());
    let broker = Broker::with(&format!("{}ca = {:?}\n[tenant.acme]", section(&url, query), database.ca()));
    let mut first = Connect::v5("dev1").login("dev1", "dev1-pw").open(&broker);
    first.subscribe("#", 1);
    let mut second = Connect::v5("dev2").login("dev2", "dev2-pw").open(&broker);
    assert!(second.publish("own/dev2", "x", 1) < 0x80);
    assert_eq!(second.publish("own/dev1", "x", 1), NOT_AUTHORIZED);
    first.assert_quiet();
    assert_eq!(Connect::v5("other").login("dev1", "dev1-pw").attempt(&broker).1.reason(), 0x85);
    for (user, password) in [("dev1", "dev2-pw"), ("nobody", "dev1-pw"), ("x' OR name = 'dev1", "dev1-pw")] {
        assert_eq!(login(&broker, user, password), WRONG_PASSWORD, "{user}");
    }
    assert_eq!(Connect::v5("").attempt(&broker).1.reason(), NOT_AUTHORIZED);
    database.sql("DELETE FROM devices WHERE name = 'dev1'");
    assert_eq!(Connect::v5("dev1").login("dev1", "dev1-pw").attempt(&broker).1.reason(), WRONG_PASSWORD);
}

#[test]
fn a_name_of_any_type_is_spelled_as_stored_unless_the_row_names_the_user() {
    const ID: &str = "00000000-0000-0000-0000-00000000000a";
    const BANNED: u8 = 0x8A;
    let database = with_devices();
    database.sql(&format!(
        "CREATE EXTENSION citext;
         CREATE TABLE typed AS SELECT hash, name, name::citext AS anycase, '{ID}'::uuid AS id FROM devices WHERE name = 'dev1'"
    ));
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let attempt = |query: &str, name: &str| {
        api.put("/api/v1/tenants/default/identity/postgres", &part(&database.url(), query)).ok();
        login(&broker, &format!("default:{name}"), "dev1-pw")
    };
    for (condition, name, reason) in [
        ("anycase = $1", "dev1", 0),
        ("anycase = $1", "DEV1", WRONG_PASSWORD),
        ("anycase = $1 AND concat($2) <> 'x'", "dev1", 0),
        ("id = $1", ID, 0),
        ("id = $1", ID.to_uppercase().as_str(), WRONG_PASSWORD),
        ("id = $1", "dev1", WRONG_PASSWORD),
        ("name = concat('dev', $1)", "1", 0),
        ("name = $1 AND name::int > 0", "dev1", UNAVAILABLE),
    ] {
        let query = format!("SELECT hash FROM typed WHERE {condition}");
        assert_eq!(attempt(&query, name), reason, "{condition}: {name}");
    }
    // Like an imported query, it returns a row for any name.
    assert_eq!(attempt("SELECT (SELECT hash FROM typed WHERE anycase = $1) AS hash", "DEV1"), WRONG_PASSWORD);
    let with_client_id = part(&database.url(), "SELECT hash FROM typed WHERE name = $1 AND anycase = $2");
    api.put("/api/v1/tenants/default/identity/postgres", &with_client_id).ok();
    let connect = |id: &str| Connect::v5(id).login("default:dev1", "dev1-pw").attempt(&broker).1.reason();
    assert_eq!([connect("dev1"), connect("DEV1")], [0, WRONG_PASSWORD]);
    let with_user = "SELECT hash, name AS user FROM typed WHERE anycase = $1";
    assert_eq!(attempt(with_user, "DEV1"), 0);
    sh(&broker, "mast ban add --user dev1 -t default");
    assert_eq!(attempt(with_user, "DEV1"), BANNED);
}

#[test]
fn a_url_without_sslmode_uses_the_tls_that_the_server_offers() {
    let database = with_devices();
    let only_with_tls = format!("{QUERY} AND (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid())");
    for (parameters, reason) in [("", 0), ("?sslmode=allow", WRONG_PASSWORD)] {
        let broker = Broker::with(&section(&(database.url() + parameters), &only_with_tls));
        assert_eq!(device(&broker, 1), reason, "{parameters}");
    }
}

#[test]
fn another_tenants_stored_user_does_not_hide_a_row() {
    let database = with_devices();
    let broker = Broker::with(&format!("{}[tenant.acme]", section(&database.url(), QUERY)));
    sh(
        &broker,
        "echo stored | mast user create -t acme dev1; echo stored | mast user create -t default dev2",
    );
    assert_eq!([login(&broker, "dev1", "stored"), device(&broker, 1)], [0, 0]);
    assert_eq!([login(&broker, "dev2", "stored"), device(&broker, 2)], [0, WRONG_PASSWORD]);
}

#[test]
fn an_outage_is_not_a_wrong_password_and_uses_up_no_attempts() {
    let mut database = with_devices();
    let broker =
        Broker::with(&format!("{}[limits]\nlogin_rate_per_source = 1", section(&database.url(), QUERY)));
    assert_eq!(device(&broker, 1), 0);
    database.kill();
    for number in 1..=30 {
        assert_eq!(device(&broker, number), UNAVAILABLE);
    }
    broker.until("the cause", || broker.log().contains("failed to look a user up in PostgreSQL"));
    let has_alarm =
        || Api::bootstrap(&broker).get("/api/v1/alarms").ok().to_string().contains("login_database");
    assert!(has_alarm());
    database.launch();
    assert_eq!(device(&broker, 31), 0);
    assert!(!has_alarm());
    // The idle connection is now dead.
    database.kill();
    database.launch();
    assert_eq!(device(&broker, 32), 0);
}

#[test]
fn a_login_over_the_rate_limit_sends_no_query_unless_it_was_accepted_before() {
    const OVER_THE_LIMIT: u8 = 0x9F;
    let database = with_devices();
    // The query fails for the client ID `probe`, so 0x88 shows that it was sent.
    let query =
        "SELECT hash FROM devices WHERE name = $1 AND 1 / (CASE $2 WHEN 'probe' THEN 0 ELSE 1 END) = 1";
    let broker =
        Broker::with(&format!("{}[limits]\nlogin_rate_per_user = 1", section(&database.url(), query)));
    let probe = |password: &str| Connect::v5("probe").login("dev1", password).attempt(&broker).1.reason();
    assert_eq!([device(&broker, 1), probe("wrong")], [0, UNAVAILABLE]);
    broker.until("a refusal without a query", || {
        login(&broker, "dev1", "wrong") == OVER_THE_LIMIT && probe("wrong") == OVER_THE_LIMIT
    });
    assert_eq!(device(&broker, 1), 0);
}

#[test]
fn a_burst_logs_in_through_a_pooler_and_leaves_its_session_unchanged() {
    let mut database = with_devices();
    let url = database.start_pooler();
    let broker = Broker::with(&format!("{}[node]\nshards = 8", section(&url, QUERY)));
    broker.until("the pooler", || device(&broker, 1) == 0);
    std::thread::scope(|scope| {
        for first in 1..=30 {
            let broker = &broker;
            scope.spawn(move || {
                (first..=300).step_by(30).for_each(|number| assert_eq!(device(broker, number), 0))
            });
        }
    });
    let shown = sh(
        &broker,
        &format!(
            "{} -d {url} -Atc 'SHOW statement_timeout' -c 'SHOW transaction_read_only'",
            database.psql()
        ),
    );
    assert_eq!(shown.trim(), "0\noff");
}

#[test]
fn a_query_that_is_slow_wrong_or_writes_admits_nobody_and_names_the_cause() {
    let database = with_devices();
    database.sql("CREATE FUNCTION wipe() RETURNS bool LANGUAGE sql AS 'DELETE FROM devices; SELECT true'");
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    for (query, cause) in [
        ("SELECT hash FROM devices, pg_sleep(60) WHERE name = $1", "time"),
        ("SELECT hash, wipe() AS superuser FROM devices WHERE name = $1", "read-only"),
        ("SELECT hash, acl AS acls FROM devices WHERE name = $1", "unknown column"),
        ("SELECT name AS hash FROM devices WHERE name = $1", "not a password hash"),
        ("SELECT hash FROM missing WHERE name = $1", "does not exist"),
        ("SELECT '$2b$15$' || repeat('.', 53) AS hash WHERE $1 <> ''", "too expensive"),
        ("SELECT repeat(hash, 10000) AS hash FROM devices WHERE name = $1", "256 KiB|closed"),
    ] {
        let mut settings = part(&database.url(), query);
        settings["settings"]["timeout"] = "2s".into();
        api.put("/api/v1/tenants/default/identity/postgres", &settings).ok();
        assert_eq!(login(&broker, "default:dev1", "dev1-pw"), UNAVAILABLE, "{query}");
        let warnings = api.get("/api/v1/tenants/default/identity/postgres").ok()["warnings"].to_string();
        assert!(cause.split('|').any(|text| warnings.contains(text)), "{query}: {warnings}");
        assert!(api.for_tenant("default").get("/api/v1/alarms").ok().to_string().contains("login_database"));
    }
    assert_eq!(database.sql("SELECT count(*) FROM devices"), "300");
}

#[test]
fn a_tenants_database_admits_users_only_to_that_tenant() {
    let database = with_devices();
    for broker in node_and_cluster("[tenant.acme]\n[tenant.globex]") {
        let api = Api::bootstrap(&broker);
        let query = "SELECT hash, 'globex' AS tenant FROM devices WHERE name = $1";
        let view = api.put("/api/v1/tenants/acme/identity/postgres", &part(&database.url(), query)).ok();
        assert_eq!([&view["settings"]["password"], &view["locked"]], [&json!("********"), &json!(true)]);
        let _client = Connect::v5("probe").login("acme:dev1", "dev1-pw").open(&broker);
        assert_eq!(api.get("/api/v1/tenants/acme/sessions/probe").ok()["user"], "dev1");
        assert_eq!(login(&broker, "acme:dev1", "wrong"), WRONG_PASSWORD);
        assert_eq!(login(&broker, "acme:nobody", "wrong"), WRONG_PASSWORD);
        assert_contains(&sh(&broker, "mast identity list -t acme"), &["postgres", "active"]);
    }
}

#[test]
fn a_tenant_cannot_reach_other_servers_or_redirect_a_stored_password() {
    let broker = Broker::with("[tenant.acme]\n[connectors]\nallow = ['127.0.0.1:9', '127.0.0.1:10']");
    let api = Api::bootstrap(&broker).for_tenant("acme");
    let path = "/api/v1/tenants/acme/identity/postgres";
    api.put(path, &part("postgres://127.0.0.1:11/app", QUERY)).is(422, "destination");
    api.put(path, &part("postgres://127.0.0.1:9/app", QUERY)).ok();
    for (change, cause) in [
        (json!({ "url": "postgres://127.0.0.1:10/app" }), "send its secrets again"),
        (json!({ "url": "http://127.0.0.1:9/app", "password": "x" }), "postgres://"),
        (json!({ "query": "SELECT hash FROM devices" }), "select by the user name"),
        (json!({ "ca_file": "/etc/passwd" }), "unknown key"),
    ] {
        assert_contains(&api.patch(path, &json!({ "settings": change })).json().to_string(), &[cause]);
    }
    assert_eq!(api.get(path).ok()["settings"]["query"], QUERY);
}

#[test]
fn a_self_signed_server_is_trusted_only_with_its_own_certificate() {
    let database = with_devices();
    let url = format!("{}?sslmode=verify-full", database.url());
    let host = url.trim_start_matches("postgres://").split(':').next().expect("a host");
    database.administer(&format!(
        "COPY (SELECT WHERE false) TO PROGRAM 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
         -keyout ../server.key -out ../server.crt -subj /CN=db -addext subjectAltName=IP:{host}'; SELECT pg_reload_conf()"
    ));
    let certificate = database.administer("SELECT pg_read_file('../server.crt')");
    let trusting = |ca: &str| Broker::with(&format!("{}ca = {ca:?}", section(&url, QUERY)));
    let broker = trusting(&certificate);
    broker.until("the new certificate", || device(&broker, 1) == 0);
    assert_eq!(device(&trusting(database.ca()), 1), UNAVAILABLE);
}
