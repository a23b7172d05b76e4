//! Runs the manual's recipes for databases, and compares the stored values.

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
    let output =
        std::process::Command::new(mast_tests::broker::target_dir().join("real-clients/chdb/bin/python"))
            .args(["-c", CLICKHOUSE, &recipe("sql", "MergeTree"), &insert, &insert, &select])
            .output()
            .expect("tests/setup.sh installs the engine");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "1000000000021.5", "{output:?}");
}
