//! PostgreSQL as it is deployed: behind a pooler, with few connections, with TLS only, and with tables of its own.

use crate::connectors::databases::settings;
use crate::connectors::faults::{started, until_counts};
use crate::connectors::integrations::PATH;
use crate::support::*;
use mast_tests::postgres::{PASSWORD, Postgres, USER};
use serde_json::json;

#[test]
fn two_brokers_share_a_pooler_in_transaction_mode() {
    let mut database = Postgres::start();
    let url = database.start_pooler();
    let sites = ["north", "south"].map(|site| {
        database.sql(&format!("CREATE TABLE {site} (id uuid PRIMARY KEY, site text)"));
        let keys = json!({ "url": [url], "username": USER, "topics": ["t/#"], "table": site, "columns": ["site=text"] });
        (site, started(keys))
    });
    for round in 1..=3 {
        for (site, (broker, api)) in &sites {
            publish_many(&mut broker.client(""), 100, |n, id| publish(&format!("t/{n}"), id, site));
            until_counts(broker, api, 100 * round, 0);
        }
    }
    for (site, (broker, _)) in &sites {
        assert_eq!(
            database.sql(&format!("SELECT site, count(*) FROM {site} GROUP BY 1")),
            format!("{site}|300")
        );
        assert_eq!(
            sh(broker, &format!("{} -d {url} -Atc 'SHOW statement_timeout'", database.psql())).trim(),
            "0"
        );
    }
}

#[test]
fn a_connector_uses_the_connections_that_it_gets() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, topic text, backend int DEFAULT pg_backend_pid(), pause text DEFAULT pg_sleep(0.001))");
    database.administer("ALTER USER mast CONNECTION LIMIT 2");
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": ["topic"] })));
    publish_many(&mut broker.client(""), 2000, |n, id| publish(&format!("t/{n}"), id, "1"));
    until_counts(&broker, &api, 2000, 0);
    assert_eq!(api.get(PATH).ok()["last_error"], json!(null));
    database.administer("ALTER USER mast CONNECTION LIMIT -1");
    // It fills the limit, so it logs in again after each turn.
    assert_eq!(database.sql("SELECT count(*), count(DISTINCT backend) <= 20 FROM r"), "2000|t");
}

#[test]
fn commits_stay_synchronous_after_a_reload() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, topic text, mode text DEFAULT current_setting('synchronous_commit'))");
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": ["topic"] })));
    broker.client("").publish("t/1", "1", 1);
    until_counts(&broker, &api, 1, 0);
    database.administer("ALTER SYSTEM SET synchronous_commit = off");
    database.administer("SELECT pg_reload_conf()");
    broker.until("the reload", || database.sql("SHOW synchronous_commit") == "off");
    broker.client("").publish("t/1", "1", 1);
    until_counts(&broker, &api, 2, 0);
    assert_eq!(database.sql("SELECT mode FROM r ORDER BY 1"), "local\non");
}

#[test]
fn the_url_parameters_of_psql_work_with_a_server_that_requires_tls() {
    let database = Postgres::start();
    database.require_tls();
    let (broker, api) = started(settings(&database, json!({ "enabled": false })));
    database.sql(api.get(PATH).ok()["ddl"].as_str().expect("a statement"));
    let other = mast_tests::certs::Authority::new("other").pem;
    for (query, ca, error) in [
        ("", None, None),
        ("?sslmode=allow", None, None),
        ("?sslmode=prefer", None, None),
        ("?channel_binding=require", None, None),
        ("?sslmode=require&channel_binding=require", Some(database.ca()), None),
        ("?sslmode=verify-ca", Some(database.ca()), None),
        ("?sslmode=verify-ca", Some(&*other), Some("TLS")),
        ("?sslmode=require", Some(&*other), Some("TLS")),
        ("?sslmode=disable", None, Some("pg_hba.conf")),
    ] {
        api.patch(
            PATH,
            &json!({ "settings": { "url": [database.url() + query], "ca": ca, "password": PASSWORD } }),
        )
        .ok();
        let (works, output) = try_sh(&broker, "mast connector test c");
        assert!(works == error.is_none() && output.contains(error.unwrap_or_default()), "{query}: {output}");
    }
}

#[test]
fn the_test_names_an_id_column_of_the_wrong_type_and_advises_a_valid_index() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id bigserial, message uuid, time timestamptz, topic text, PRIMARY KEY (id, time)) PARTITION BY RANGE (time)");
    let (broker, _api) = started(settings(&database, json!({ "table": "r", "columns": ["topic"] })));
    assert_contains(&sh_fails(&broker, "mast connector test c"), &["bigint", "cannot hold the message ID"]);
    let advice = sh_fails(
        &broker,
        "mast connector set c columns=topic columns=message=id >/dev/null; mast connector test c",
    );
    let (_, statement) = advice.split_once("add it with: ").expect("advice");
    database.sql(statement.split(';').next().expect("a statement"));
    sh(&broker, "mast connector test c");
}
