//! Times, lists of readings and oversized values are stored as they are meant, or become dead letters.

use crate::connectors::databases::settings;
use crate::connectors::faults::{dead_letters, started, until_counts};
use crate::connectors::integrations::PATH;
use crate::support::*;
use mast_tests::influx::Influx;
use mast_tests::postgres::Postgres;
use serde_json::json;

#[test]
fn a_time_in_seconds_or_an_oversized_value_becomes_a_dead_letter_at_once() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, at timestamptz, times timestamptz[], name text UNIQUE, deep jsonb)");
    let columns = [
        "at=payload.?at",
        "times=payload.?times",
        "name=payload.?name",
        "deep=bytes(payload.?deep.orValue('1'))",
    ];
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": columns })));
    let incompressible = database.sql("SELECT string_agg(md5(n::text), '') FROM generate_series(1, 200) n");
    let bad = [
        (json!({ "at": 1_800_000_000 }), "for seconds"),
        (json!({ "times": [1_800_000_000.5] }), "for seconds"),
        (json!({ "at": 20_261_201 }), "calendar date"),
        (json!({ "at": 20_261_201_083_000_u64 }), "calendar date"),
        (json!({ "name": 8.901_410_321_111_851e19 }), "lost digits"),
        (json!({ "name": incompressible }), "SQLSTATE 54000"),
        (json!({ "deep": "[".repeat(60_000) }), "SQLSTATE 54001"),
    ];
    let mut writer = broker.client("");
    bad.iter().for_each(|(payload, _)| _ = writer.publish("t/1", payload.to_string(), 1));
    writer.publish("t/1", r#"{"times": [1800000000123, "2027-01-01T01:00:00+01:00"]}"#, 1);
    until_counts(&broker, &api, 1, bad.len());
    for (letter, (_, reason)) in dead_letters(&api).iter().zip(&bad) {
        assert_contains(letter["reason"].as_str().expect("a reason"), &[reason]);
    }
    assert_eq!(
        database.sql("SELECT times FROM r"),
        r#"{"2027-01-15 08:00:00.123+00","2027-01-01 00:00:00+00"}"#
    );
}

#[test]
fn each_item_becomes_one_row_even_if_its_message_is_repeated() {
    let database = Postgres::start();
    let keys =
        json!({ "table": "r", "each": "payload", "where": "item != 0", "columns": ["index", "n=item"] });
    let (source, api) = started(settings(&database, keys));
    let mut writer = source.client("");
    for payload in [json!([7, 7, 0, 9]), json!([]), json!([1, "x"]), json!(5), json!(vec![1; 1001])] {
        writer.publish("t/1", payload.to_string(), 1);
    }
    sh(&source, "mast backup backup");
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, index int, n int)");
    until_counts(&source, &api, 1, 3);
    assert_eq!(api.get(PATH).ok()["filtered"], 1);
    let restored = crate::operations::backups::restore(&source, mast_tests::Broker::prepared());
    until_counts(&restored, &mast_tests::Api::bootstrap(&restored), 1, 3);
    assert_eq!(database.sql("SELECT index, n FROM r ORDER BY 1"), "0|7\n1|7\n3|9");
    assert_contains(&sh_fails(&source, "mast connector set c columns=id=topic"), &["must use item or index"]);
}

#[test]
fn each_item_becomes_one_point_at_its_own_time() {
    let influx = Influx::start();
    let (broker, api) = started(json!({
        "url": [influx.write_url()], "format": "influx", "topics": ["t"], "each": "payload", "fields": ["index", "time=item"],
    }));
    broker.client("").publish("t", r#"["2023-11-14T23:13:20+01:00", 1700000000000, 1700000000001]"#, 1);
    broker.client("").publish("t", "[1700000000]", 1);
    until_counts(&broker, &api, 1, 1);
    for (index, millis) in [0, 0, 1].into_iter().enumerate() {
        let points = influx.query(&format!(r#"SELECT "index" FROM mqtt WHERE "index" = {index}"#));
        assert_eq!(points, json!([[1_700_000_000_000_u64 + millis, index]]));
    }
}

#[test]
fn a_whole_default_has_the_type_of_the_readings_that_it_stands_in_for() {
    let influx = Influx::start();
    let fields =
        ["a=payload.?n.orValue(100)", "b=has(payload.n) ? payload.n : -1", "c=int(payload.?n.orValue(1))"];
    let (mut broker, api) = started(
        json!({ "url": [influx.write_url()], "format": "influx", "topics": ["t"], "fields": fields }),
    );
    sh(&broker, "mast connector set c batch=1");
    broker.restart();
    for payload in ["{}", r#"{"n": 87.5}"#] {
        broker.client("").publish("t", payload, 1);
    }
    until_counts(&broker, &api, 2, 0);
    assert_eq!(influx.query("SHOW FIELD KEYS"), json!([["a", "float"], ["b", "float"], ["c", "integer"]]));
}

#[test]
fn a_time_with_an_offset_is_stored_in_utc_in_columns_without_a_zone() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, at timestamp, day date, times timestamp[])");
    let columns = ["at=payload.at", "day=payload.at", "times=[payload.at]"];
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": columns })));
    broker.client("").publish("t/1", r#"{"at": "2026-12-01T00:30:00+01:00"}"#, 1);
    until_counts(&broker, &api, 1, 0);
    let row = database.sql("SELECT at, day, times[1] FROM r");
    assert_eq!(row, "2026-11-30 23:30:00|2026-11-30|2026-11-30 23:30:00");
}
