//! Runs the manual's connector recipes, and compares the stored values.

use crate::connectors::integrations::{envelopes, stream_messages, with_stream};
use crate::delivery::origin::now;
use crate::support::*;
use mast_tests::Broker;
use mast_tests::http::{Response, Server};
use mast_tests::influx::Influx;
use mast_tests::postgres::{PASSWORD, Postgres};
use serde_json::json;

fn blocks(page: &str, language: &str) -> Vec<String> {
    let text =
        std::fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"))).expect("the page");
    text.split("```").filter_map(|block| Some(block.strip_prefix(language)?.trim().to_owned())).collect()
}

fn recipe(language: &str, part: &str) -> String {
    blocks("connectors.md", language).into_iter().find(|block| block.contains(part)).expect("the recipe")
}

#[test]
fn the_device_recipes_store_the_rows_that_they_show() {
    let database = Postgres::start();
    let broker = Broker::start();
    let results = blocks("device-recipes.md", "text");
    assert!(results.len() >= 4);
    for (script, expected) in blocks("device-recipes.md", "sh").iter().zip(results) {
        let table = script.split(' ').nth(4).expect("a table");
        let script = script.replace("psql", &database.psql()).replace("mast pub", "mast pub -h $HOST");
        // A device can claim any name in its payload.
        let script = script
            .replace(r#""src": ""#, r#""src": "not-"#)
            .replace(r#""device_id": ""#, r#""device_id": "not-"#);
        sh(&broker, &format!("URL={}; PGPASSWORD=\"{PASSWORD}\"\n{script}", database.url()));
        let rows = || database.sql(&format!("SELECT * FROM {table} ORDER BY 4"));
        broker.until(table, || !rows().is_empty());
        assert!(
            rows().lines().filter_map(|row| Some(row.split_once('|')?.1)).eq(expected.lines()),
            "{}",
            rows()
        );
    }
}

#[test]
fn the_influx_recipe_stores_defaults_and_readings_in_one_field() {
    let influx = Influx::start();
    let broker = Broker::start();
    sh(
        &broker,
        &recipe("sh", "format=influx")
            .replace("http://influx.example:8086/write?db=iot", &influx.write_url()),
    );
    broker.client("").publish("sensors/7", r#"{"value": 21}"#, 1);
    broker.client("").publish("sensors/7", r#"{"value": 21.5, "battery": 87}"#, 1);
    let sums = || influx.query("SELECT sum(value), sum(battery) FROM readings WHERE sensor = '7'");
    broker.until("both points", || sums() == json!([[0, 42.5, 187]]));
}

/// Runs each argument in the ClickHouse engine, and prints the last result.
const CLICKHOUSE: &str =
    "import sys, chdb.session; s = chdb.session.Session(); print([s.query(q) for q in sys.argv[1:]][-1])";

/// Returns the result of the last statement.
pub fn clickhouse(statements: &[String]) -> String {
    let output =
        std::process::Command::new(mast_tests::broker::target_dir().join("real-clients/chdb/bin/python"))
            .args(["-c", CLICKHOUSE])
            .args(statements)
            .output()
            .expect("tests/setup.sh --all installs the engine");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn the_clickhouse_recipe_stores_the_receive_time_once() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::start();
    sh(
        &broker,
        &recipe("sh", "format=jsoneachrow").replace("http://clickhouse.example:8123", &server.url("")),
    );
    let before = now();
    broker.client("").publish("sensors/7", r#"{"value": 21.5}"#, 1);
    broker.client("").publish("sensors/7", r#"{"value": 1000000000000}"#, 1);
    let lines = || String::from_iter(server.seen().into_iter().map(|request| request.body));
    broker.until("both rows", || lines().lines().count() >= 2);
    let insert = format!("INSERT INTO readings FORMAT JSONEachRow {}", lines());
    let select = format!(
        "SELECT sum(value) FROM readings FINAL WHERE toUnixTimestamp64Milli(time) BETWEEN {before} AND {}",
        now()
    );
    assert_eq!(clickhouse(&[recipe("sql", "MergeTree"), insert.clone(), insert, select]), "1000000000021.5");
}

/// Runs the recipe that has `example` as its URL, and publishes a reading.
pub fn run_against(example: &str, url: &str) -> Broker {
    let broker = Broker::start();
    sh(&broker, &recipe("sh", example).replace(example, url));
    broker.client("").publish("sensors/7/v1.2", "warm", 1);
    broker
}

#[test]
fn the_webhook_recipe_keeps_its_backlog_while_disabled() {
    let server = Server::start(|_| Response::ok(""));
    let broker = run_against("https://example.com/mqtt", &server.url("/"));
    sh(&broker, "mast connector enable hook");
    broker.until("the request", || !server.seen().is_empty());
    let envelope = &envelopes(&server.seen()[0].body)[0];
    assert_eq!([&envelope["topic"], &envelope["payload"]], ["sensors/7/v1.2", "warm"]);
}

#[test]
fn the_nats_recipe_publishes_to_the_subject_that_it_shows() {
    let target = with_stream("mqtt.>");
    let broker = run_against("nats://nats.example", &target.urls()[0]);
    broker.until("the message", || !stream_messages(&target).is_empty());
    let (subject, _, payload) = &stream_messages(&target)[0];
    assert_eq!([subject, payload], ["mqtt.sensors.7.v1%2E2", "warm"]);
}
