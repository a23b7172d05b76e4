//! Which rows and values a PostgreSQL table ends up with.

use crate::connectors::databases::settings;
use crate::connectors::faults::{send_numbers, started, until_counts};
use crate::connectors::integrations::PATH;
use crate::support::*;
use mast_tests::postgres::{Postgres, USER};
use serde_json::json;

#[test]
fn an_upsert_keeps_the_later_of_two_qos0_states_with_the_same_time() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid, time timestamptz, device text PRIMARY KEY, n int)");
    let columns = ["device=levels[1]", "n=payload.n", "time=payload.time"];
    let (broker, api) =
        started(settings(&database, json!({ "table": "r", "columns": columns, "upsert": ["device"] })));
    let mut client = broker.client("device");
    for n in [1, 2] {
        for device in 0..40 {
            let state = json!({ "n": n, "time": "2027-01-01T00:00:00Z" });
            client.publish(&format!("t/{device}"), state.to_string(), 0);
        }
    }
    until_counts(&broker, &api, 80, 0);
    assert_eq!(database.sql("SELECT count(*) FROM r WHERE n = 2"), "40");
}

#[test]
fn an_upsert_keeps_the_newest_row_of_each_key() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid, time timestamptz, device text PRIMARY KEY, n int)");
    let columns = ["device=levels[1]", "n=payload"];
    let (broker, api) =
        started(settings(&database, json!({ "table": "r", "columns": columns, "upsert": ["device"] })));
    let state = || database.sql("SELECT string_agg(n::text, ',' ORDER BY device) FROM r");
    send_numbers(&broker, 300, |n| format!("t/{}", n % 3));
    until_counts(&broker, &api, 300, 0);
    assert_eq!(state(), "297,298,299");

    // As after a rewind, this row is newer than the next message.
    database.sql("UPDATE r SET time = time + interval '1 day' WHERE device = '1'");
    send_numbers(&broker, 3, |n| format!("t/{n}"));
    until_counts(&broker, &api, 303, 0);
    assert_eq!(state(), "0,298,2");

    assert_contains(&sh_fails(&broker, "mast connector set c upsert=other"), &["must be one of"]);
    assert_contains(
        &sh_fails(&broker, "mast connector set c upsert=n; mast connector test c"),
        &["CREATE UNIQUE INDEX"],
    );
}

#[test]
fn no_column_cuts_text_and_a_json_array_takes_strings() {
    let database = Postgres::start();
    database.sql(
        "CREATE DOMAIN short AS varchar(3); CREATE DOMAIN code AS short; \
         CREATE TABLE r (id uuid PRIMARY KEY, a code, b name, c \"char\", d jsonb[])",
    );
    let columns = ["a=levels[1]", "b=levels[2]", "c=levels[3]", "d=payload"];
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": columns })));
    let long_name = format!("t/a/{}/c", "b".repeat(64));
    for topic in ["t/abcdef/b/c", long_name.as_str(), "t/a/b/cc", "t/a/b/c"] {
        broker.client("").publish(topic, r#"["a", [1]]"#, 1);
    }
    until_counts(&broker, &api, 1, 3);
    assert_eq!(database.sql("SELECT a, b, c, d[1], d[2] FROM r"), r#"a|b|c|"a"|[1]"#);
}

#[test]
fn a_session_pool_smaller_than_the_concurrency_causes_no_timeout() {
    let mut database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, n int)");
    let url = database.start_pooler_in("session");
    let (broker, api) = started(
        json!({ "url": [url], "username": USER, "topics": ["t/#"], "table": "r", "columns": ["n=payload"] }),
    );
    send_numbers(&broker, 3000, |n| format!("t/{}", n % 100));
    until_counts(&broker, &api, 3000, 0);
    assert!(!api.get(PATH).ok()["last_error"].to_string().contains("timed out"));
}
