//! Every acknowledged message becomes exactly one row in PostgreSQL, or one point in InfluxDB.

use crate::connectors::faults::{dead_letters, started, until_counts};
use crate::connectors::integrations::{PATH, connected_owner, create};
use crate::delivery::origin::now;
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::influx::Influx;
use mast_tests::nats::Servers;
use mast_tests::postgres::{PASSWORD, Postgres, USER};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

pub fn settings(database: &Postgres, mut more: Value) -> Value {
    more["url"] = json!([format!("{}?sslmode=verify-full", database.url())]);
    (more["username"], more["password"], more["ca"]) = (json!(USER), json!(PASSWORD), json!(database.ca()));
    more["topics"] = json!(["t/#"]);
    more
}

fn rows(database: &Postgres) -> usize {
    database.sql("SELECT count(*) FROM mqtt_messages").parse().expect("a count")
}

/// Waits for an SQL condition. Each query starts two processes, so a false one pauses to leave CPU time to the broker.
fn until_true(broker: &Broker, database: &Postgres, condition: &str) {
    let query = format!("SELECT CASE WHEN {condition} THEN 'true' ELSE pg_sleep(0.5)::text END");
    broker.until(condition, || database.sql(&query) == "true");
}

/// Publishes numbers, and remembers when.
struct Readings {
    /// The first number of each step, and the times of its start and end.
    steps: Vec<(usize, u64, u64)>,
    count: usize,
}

impl Readings {
    fn send(&mut self, writer: &mut Client, count: usize) {
        let (first, start) = (self.count, now());
        publish_many(writer, count, |n, id| publish(&format!("t/{}", n % 100), id, &(first + n).to_string()));
        self.steps.push((first, start, now()));
        self.count += count;
    }

    /// Checks that each is one row, with a time from when it was published.
    fn check(&self, broker: &Broker, api: &Api, database: &Postgres) {
        let mut stored = 0;
        while stored < self.count {
            until_true(broker, database, &format!("(SELECT count(*) FROM mqtt_messages) > {stored}"));
            stored = rows(database);
        }
        broker.until("an empty backlog", || api.get(PATH).ok()["backlog"] == 0);
        let totals = database
            .sql("SELECT count(*), count(DISTINCT payload), max(payload::int) + 1 FROM mqtt_messages");
        assert_eq!(totals, format!("{0}|{0}|{0}", self.count));
        let ends = self.steps.iter().skip(1).map(|(first, ..)| *first).chain([self.count]);
        for ((first, start, end), next) in self.steps.iter().zip(ends) {
            let on_time = database.sql(&format!(
                "SELECT count(*) FROM mqtt_messages WHERE payload::int >= {first} AND payload::int < {next} \
                 AND client_id = 'writer' AND extract(epoch FROM time) * 1000 BETWEEN {start} AND {end}"
            ));
            assert_eq!(on_time, (next - first).to_string());
        }
    }
}

/// Kills something while the connector is inserting a backlog.
fn while_inserting(broker: &Broker, database: &Postgres) {
    let before = rows(database);
    broker.until("an insert", || rows(database) > before);
}

#[test]
fn each_message_becomes_one_row_although_the_broker_and_the_database_are_killed() {
    let mut database = Postgres::start();
    let (mut broker, api) = started(settings(&database, json!({})));
    database.sql(api.get(PATH).ok()["ddl"].as_str().expect("a statement"));
    // The connector must override this, or the database would lose rows that it has confirmed.
    database.sql("ALTER DATABASE iot SET synchronous_commit = off");
    let mut readings = Readings { steps: Vec::new(), count: 0 };
    for round in 0..4 {
        database.kill();
        readings.send(&mut broker.client("writer"), rounds("MAST_ROWS", 200_000) / 4);
        database.launch();
        while_inserting(&broker, &database);
        if round % 2 == 0 {
            broker.crash();
            while_inserting(&broker, &database);
        }
    }
    readings.check(&broker, &api, &database);
}

/// Makes the inserts of the numbers from `first` on wait until the table `held` is empty.
fn hold_inserts(database: &Postgres, first: usize) {
    database.sql(&format!(
        "CREATE TABLE held AS SELECT true; \
         CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS \
         'BEGIN WHILE EXISTS (SELECT FROM held) LOOP PERFORM pg_sleep(0.1); END LOOP; RETURN NEW; END'; \
         CREATE TRIGGER hold BEFORE INSERT ON mqtt_messages FOR EACH ROW \
         WHEN (NEW.payload::int >= {first}) EXECUTE FUNCTION hold()"
    ));
}

#[test]
fn cluster_each_message_becomes_one_row_although_the_owning_edge_and_the_database_are_killed() {
    // The outage's backlog exceeds the connector's window and its queue in memory. On a busy machine, reading a much larger
    // one makes the store's requests time out, and each timeout restarts the connector.
    let eighth = rounds("MAST_ROWS", 4000) / 8;
    let mut database = Postgres::start();
    let servers = Servers::start(1);
    let mut edges = ["a", "b"].map(|name| edge(&servers, name, 8, "lease = '5s'"));
    let apis = mast_tests::cluster::apis([&edges[0], &edges[1]]);
    create(&apis[0], settings(&database, json!({ "timeout": "10m" })));
    database.sql(apis[0].get(PATH).ok()["ddl"].as_str().expect("a statement"));
    hold_inserts(&database, 2 * eighth);
    let mut readings = Readings { steps: Vec::new(), count: 0 };
    let mut writer = edges[1 - connected_owner(&edges[0], &apis[0])].client("writer");
    readings.send(&mut writer, eighth);
    database.kill();
    readings.send(&mut writer, 6 * eighth);
    writer.disconnect();
    database.launch();
    until_true(
        &edges[0],
        &database,
        "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND application_name <> 'psql')",
    );
    // The connector may have moved, as it does when its edge is short of CPU time for a few seconds.
    let owner = connected_owner(&edges[0], &apis[0]);
    edges[owner].kill();
    database.sql("DELETE FROM held");
    let survivor = 1 - owner;
    readings.send(&mut edges[survivor].client("writer"), eighth);
    readings.check(&edges[survivor], &apis[survivor], &database);
}

#[test]
fn ids_stay_the_same_and_unique_after_a_restore() {
    let database = Postgres::start();
    let (source, api) = started(settings(&database, json!({})));
    let mut readings = Readings { steps: Vec::new(), count: 0 };
    let writer = |broker: &Broker| Connect::v5("writer").persistent().open(broker);
    readings.send(&mut writer(&source), 500);
    sh(&source, "mast backup backup");
    // The restored broker sends the first 500 again, and reuses the log positions of these.
    readings.send(&mut writer(&source), 500);
    database.sql(api.get(PATH).ok()["ddl"].as_str().expect("a statement"));
    readings.check(&source, &api, &database);
    let restored = crate::operations::backups::restore(&source, Broker::prepared());
    readings.send(&mut writer(&restored), 1500);
    readings.check(&restored, &Api::bootstrap(&restored), &database);
}

#[test]
fn a_bad_row_becomes_a_dead_letter_without_its_batch_and_text_stays_data() {
    let database = Postgres::start();
    database.sql(r#"CREATE TABLE "a""; --" (id uuid, time timestamptz, "dev; ice" varchar(60), n int CHECK (n < 1000) UNIQUE, note text, more jsonb, UNIQUE (time, id))"#);
    let columns = ["dev; ice=levels[1]", "n=payload.n", "note=payload.?note", "more=payload.?more"];
    let (broker, api) =
        started(settings(&database, json!({ "table": "a\"; --", "columns": columns, "enabled": false })));
    let (mut writer, hostile) = (broker.client(""), r#"'); DROP TABLE x; -- {"a",NULL} \ é"#);
    let bad = [
        ("t/7", "on", "the payload is not JSON"),
        ("t/7", r#"{"n": "high"}"#, "SQLSTATE 22P02"),
        ("t/7", r#"{"n": 1.5}"#, "SQLSTATE 22P02"),
        ("t/7", r#"{"n": 5000}"#, "SQLSTATE 23514"),
        ("t/7", r#"{"n": 0}"#, "SQLSTATE 23505"),
        ("t/7", r#"{"n": 900, "note": "\u0000"}"#, "NUL byte"),
        ("t/7", r#"{"n": 901, "more": ["\u0000"]}"#, "SQLSTATE 22P05"),
        (&format!("t/{}", "x".repeat(61)), r#"{"n": 902}"#, "SQLSTATE 22001"),
    ];
    for (index, (topic, payload, _)) in bad.iter().enumerate() {
        publish_many(&mut writer, 100, |n, id| {
            publish("t/7", id, &json!({ "n": 100 * index + n }).to_string())
        });
        writer.publish(topic, payload, 1);
    }
    writer.publish(
        &format!("t/{hostile}"),
        json!({ "n": 999, "note": hostile, "more": hostile }).to_string(),
        1,
    );
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 100 * bad.len() + 1, bad.len());
    for (letter, (_, _, reason)) in dead_letters(&api).iter().zip(&bad) {
        assert_contains(letter["reason"].as_str().expect("a reason"), &[reason]);
    }
    assert_eq!(database.sql(r#"SELECT count(*), count(time) FROM "a""; --""#), "801|801");
    let stored = database.sql(r#"SELECT "dev; ice", note, more #>> '{}' FROM "a""; --" WHERE n = 999"#);
    assert_eq!(stored, [hostile; 3].join("|"));
}

#[test]
fn values_are_written_for_the_types_of_their_columns() {
    let database = Postgres::start();
    database.sql("CREATE SCHEMA s; CREATE TABLE s.t (serial bigint GENERATED ALWAYS AS IDENTITY, message text PRIMARY KEY, at timestamptz, day date, list text[], numbers int[], raw bytea, big bigint, code char(3), flag bool)");
    let columns = [
        "at=payload.at",
        "message=id",
        "day='2027-01-02'",
        "list=payload.list",
        "numbers=[[1, 2], [3, null]]",
        "raw=b'\\x00\\xff'",
        "big=payload.big",
        "code='abc'",
        "flag=retain",
    ];
    let (broker, api) = started(settings(&database, json!({ "table": "s.t", "columns": columns })));
    broker.client("").publish(
        "t/1",
        r#"{"at": 1800000000123.5, "list": ["a,\"b", "NULL"], "big": 9007199254740993}"#,
        1,
    );
    until_counts(&broker, &api, 1, 0);
    assert_eq!(
        database.sql("SELECT at, day, list, numbers, raw, big, code, flag FROM s.t"),
        r#"2027-01-15 08:00:00.1235+00|2027-01-02|{"a,\"b","NULL"}|{{1,2},{3,NULL}}|\x00ff|9007199254740993|abc|f"#
    );
}

#[test]
fn a_column_whose_type_is_altered_takes_the_values_of_its_new_type() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, n int)");
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": ["n=payload"] })));
    let mut writer = broker.client("");
    writer.publish("t/1", "1.5", 1);
    until_counts(&broker, &api, 0, 1);
    database.sql("ALTER TABLE r ALTER n TYPE real");
    sh(&broker, "mast connector resend c");
    until_counts(&broker, &api, 1, 1);
    database.sql("ALTER TABLE r ALTER n TYPE double precision");
    writer.publish("t/1", "123456.789012", 1);
    until_counts(&broker, &api, 2, 1);
    assert_eq!(database.sql("SELECT n FROM r ORDER BY n"), "1.5\n123456.789012");
}

#[test]
fn a_table_that_does_not_fit_is_reported_and_its_messages_wait_with_an_alarm() {
    let database = Postgres::start();
    let (broker, api) =
        started(settings(&database, json!({ "table": "r", "columns": ["v=payload"], "timeout": "4s" })));
    publish_many(&mut broker.client(""), 50, |n, id| publish("t/1", id, &n.to_string()));
    for (error, fix) in [
        ("does not exist", "CREATE TABLE r (vv int, site text NOT NULL)"),
        ("no column for the message ID", "ALTER TABLE r ADD id uuid"),
        ("no column \"v\"; it has vv, site, id", "ALTER TABLE r RENAME vv TO v"),
        ("\"site\" needs a value", "ALTER TABLE r ALTER site SET DEFAULT 'a'"),
        (
            "no unique key",
            "CREATE UNIQUE INDEX ON r (id) WHERE v > 0; CREATE UNIQUE INDEX ON r (v) INCLUDE (id)",
        ),
        ("no unique key", "REVOKE INSERT ON r FROM mast; CREATE UNIQUE INDEX ON r (id)"),
    ] {
        let (success, output) = try_sh(&broker, "mast connector test c");
        assert!(!success && output.contains(error), "{output}");
        database.sql(fix);
    }
    assert_contains(&try_sh(&broker, "mast connector test c").1, &["permission denied"]);
    database.sql(
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'closed for repairs'; END$$; \
         CREATE TRIGGER f BEFORE INSERT ON r FOR EACH ROW EXECUTE FUNCTION f(); GRANT INSERT ON r TO mast",
    );
    assert_contains(&sh_fails(&broker, "mast connector test c"), &["closed for repairs"]);
    broker.until("the alarm", || {
        let view = api.get(PATH).ok();
        !view["stalled_since"].is_null() && view["last_error"].to_string().contains("closed for repairs")
    });
    database.sql("DROP TRIGGER f ON r");
    until_counts(&broker, &api, 50, 0);
    let other_ca = mast_tests::certs::Authority::new("other").pem;
    for (change, error) in [
        (json!({ "password": "wrong" }), "password authentication failed"),
        (json!({ "ca": other_ca, "password": PASSWORD }), "TLS"),
    ] {
        api.patch(PATH, &json!({ "settings": change })).ok();
        assert_contains(&try_sh(&broker, "mast connector test c").1, &[error]);
    }
}

#[test]
fn an_erased_value_that_a_target_has_quoted_is_in_no_error_or_alarm() {
    const VALUE: &str = "private-Xw93kLp2";
    const ECHOED: &str = "private-Qm48tRv1";
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid UNIQUE, v int)");
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": ["v=payload.v"] })));
    // mast cannot tell which part of a trigger's error is a value.
    database.sql(
        "CREATE TABLE e (id uuid UNIQUE, v text);
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'bad %', NEW.v USING ERRCODE = '23000'; END $$;
        CREATE TRIGGER refuse BEFORE INSERT ON e FOR EACH ROW EXECUTE FUNCTION refuse()",
    );
    let mut echo = settings(&database, json!({ "table": "e", "columns": ["v=payload.v"] }));
    echo["topics"] = json!(["echo"]);
    api.put("/api/v1/tenants/default/connectors/echo", &json!({ "settings": echo })).ok();
    // The events stay in this connector's backlog.
    let chat = Server::start(|_| Response::with(503, ""));
    let url = format!("url={}", chat.url("/"));
    api.run(&["connector", "create", "chat", &url, "format=raw", "topics=$SYS-alarms"]);
    let mut device = broker.client("device");
    device.publish("t/1", json!({ "v": format!("a\"{VALUE}") }).to_string(), 1);
    device.publish("echo", json!({ "v": ECHOED }).to_string(), 1);
    let text_of = |path: &str| api.get(path).ok().to_string();
    let paths = ["/api/v1/tenants/default/connectors", "/api/v1/alarms", "/api/v1/alarm-history"];
    for path in paths {
        broker.until(path, || ["for type integer", ECHOED].iter().all(|cause| text_of(path).contains(cause)));
        assert!(!text_of(path).contains(VALUE), "{path}");
    }
    broker.until("the stored event", || {
        try_sh(&broker, "grep -rqsaE '(Warning|Critical): default/echo' data").0
    });
    sh(&broker, "mast erase --client device");
    broker.until("the erasure", || {
        api.get("/api/v1/tenants/default/erasures").ok()["items"][0]["finished"].is_u64()
    });
    for path in paths {
        assert!(!text_of(path).contains(ECHOED), "{path}");
    }
    assert_contains(&text_of("/api/v1/alarm-history"), &["default/echo", "an erasure has removed the error"]);
    assert_eq!(try_sh(&broker, &format!("grep -rlsaF -e {VALUE} -e {ECHOED} data")).1, "");
}

#[test]
fn a_tenant_reaches_only_an_allowed_database() {
    let broker = Broker::start();
    let settings = json!({ "url": ["postgres://127.0.0.1:9/iot"], "username": "u", "topics": ["t"] });
    Api::bootstrap(&broker)
        .for_tenant("default")
        .put(PATH, &json!({ "settings": settings }))
        .is(422, "destination");
}

#[test]
fn each_message_becomes_one_point_and_text_stays_data() {
    let influx = Influx::start();
    let (broker, api) =
        started(json!({ "url": [influx.write_url()], "format": "influx", "topics": ["t/#"] }));
    let (mut writer, before) = (broker.client(""), now());
    // Many share a millisecond.
    publish_many(&mut writer, 3000, |n, id| publish("t/1", id, &format!("{}", n as f64 / 2.0)));
    let (topic, text) = ("t/a b,c=d \"e\\f", "x\" 1\nother value=1 1\n\\");
    writer.publish(
        topic,
        json!({ "k ey,=\"": text, "time": true, "more": [1], "none": null }).to_string(),
        1,
    );
    for (topic, payload) in [
        ("t/1", "on"),
        ("t/1", "\"a string for a float field\""),
        ("t/1", "{}"),
        ("t/a\\", "1"),
        ("t/1", "{\"a\\nb\": 1}"),
    ] {
        writer.publish(topic, payload, 1);
    }
    until_counts(&broker, &api, 3001, 5);
    let range = format!("time >= {before}ms AND time <= {}ms", now() + 1);
    assert_eq!(
        influx.query(&format!("SELECT count(value), max(value) FROM mqtt WHERE {range}"))[0]
            .as_array()
            .expect("a row")[1..],
        [json!(3000), json!(1499.5)]
    );
    let point = influx.query(r#"SELECT topic, "k ey,=\"", payload_time, more FROM mqtt"#);
    assert_eq!(
        point[0].as_array().expect("a row")[1..],
        [json!(topic), json!(text.replace('\n', "\\n")), json!(true), json!("[1]")]
    );
    assert_eq!(influx.query("SHOW MEASUREMENTS"), json!([["mqtt"]]));

    let own = json!({ "measurement": "a b", "tags": ["device=levels[1]"], "fields": ["n=int(payload.n)", "time=payload.at"] });
    api.patch(PATH, &json!({ "settings": own })).ok();
    writer.publish("t/7", r#"{"n": 3, "at": 1700000000000}"#, 1);
    broker.until("the point", || {
        influx.query(r#"SELECT device, n FROM "a b""#) == json!([[1_700_000_000_000_u64, "7", 3]])
    });
}
