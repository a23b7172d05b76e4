//! The Kafka connector against Apache Kafka. Starting Kafka takes seconds, so related checks share a test, each with its
//! own topic.

use crate::connectors::faults::{dead_letters, send_numbers, started, until_counts};
use crate::connectors::integrations::{PATH, create, survives};
use crate::connectors::recipes::run_against;
use crate::delivery::origin::now;
use crate::support::*;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use mast_tests::certs::Authority;
use mast_tests::http::{Response, Server};
use mast_tests::kafka::{Kafka, Listener, PASSWORD, PLAIN_USER, TOPIC};
use mast_tests::{Api, Broker};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Completes a connector's settings. The timeout is long, because Kafka can be short of CPU time.
fn settings_at(kafka: &Kafka, listener: Listener, topic: &str, mut more: Value) -> Value {
    more["url"] = json!([kafka.url(listener)]);
    more["kafka_topic"] = json!(topic);
    more["topics"] = json!(["t/#"]);
    more["timeout"] = json!("1m");
    more
}

fn settings(kafka: &Kafka, topic: &str, more: Value) -> Value {
    settings_at(kafka, Listener::Plaintext, topic, more)
}

fn sasl_login(authority: &Authority, mechanism: &str, user: &str, password: &str) -> Value {
    json!({ "ca": authority.pem, "sasl": mechanism, "username": user, "password": password })
}

/// Publishes numbers to one topic, each padded to `size` bytes.
fn send_range(broker: &Broker, numbers: Range<usize>, size: usize) {
    publish_many(&mut broker.client(""), numbers.len(), |n, id| {
        publish("t/a", id, &format!("{:size$}", numbers.start + n))
    });
}

fn numbers(kafka: &Kafka, topic: &str) -> Vec<usize> {
    kafka.records(topic).iter().map(|record| record.value.trim().parse().expect("a number")).collect()
}

#[test]
fn a_connector_survives_a_frozen_broker_and_the_loss_of_its_edge() {
    let kafka = Kafka::start();
    kafka.create_topic(TOPIC, 4);
    let received = || {
        Vec::from_iter(kafka.records(TOPIC).into_iter().map(|record| {
            assert!(record.key.starts_with("t/") && record.headers["Mast-Topic"] == record.key, "{record:?}");
            (record.headers["Mast-Id"].clone(), record.value)
        }))
    };
    survives(settings(&kafka, TOPIC, json!({})), |frozen| kafka.set_frozen(frozen), received);
}

#[test]
fn records_are_stored_as_documented() {
    let kafka = Kafka::start();
    the_recipe_uses_the_sensor_as_the_key(&kafka);
    a_backlog_keeps_its_receive_time(&kafka);
    keys_go_to_the_partitions_of_the_java_producer(&kafka);
    keys_keep_the_partitions_of_earlier_releases(&kafka);
    a_tenants_connector_delivers(&kafka);
    batches_are_compressed(&kafka);
    an_empty_payload_can_be_a_tombstone(&kafka);
    an_oversized_batch_is_split_and_an_oversized_record_becomes_a_dead_letter(&kafka);
    records_that_are_too_old_do_not_block_new_ones(&kafka);
}

fn the_recipe_uses_the_sensor_as_the_key(kafka: &Kafka) {
    kafka.create_topic(TOPIC, 4);
    let broker = run_against("kafka://kafka-1.example:9092", &kafka.url(Listener::Plaintext));
    broker.until("the record", || !kafka.records(TOPIC).is_empty());
    let record = &kafka.records(TOPIC)[0];
    assert_eq!([&record.key, &record.value], ["7", "warm"]);
    assert_eq!(record.headers["Mast-Tenant"], "default");
}

fn a_backlog_keeps_its_receive_time(kafka: &Kafka) {
    kafka.create_topic("backlog", 1);
    let (broker, api) = started(settings(kafka, "backlog", json!({ "enabled": false })));
    broker.client("sensor 1").publish("t/1", "x", 1);
    let queued = api.get("/api/v1/tenants/default/sessions/%24connector%2Fc/queue").ok();
    let time = queued["items"][0]["origin"]["time"].as_u64().expect("a time");
    broker.until("a later time", || now() > time + 10);
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 1, 0);
    let record = &kafka.records("backlog")[0];
    assert_eq!(record.timestamp, time);
    assert_eq!(record.headers["Mast-Client-Id"], "sensor 1");
}

fn keys_go_to_the_partitions_of_the_java_producer(kafka: &Kafka) {
    // The hash treats the bytes after the last multiple of four separately, and Java's bytes are signed.
    let keys = Vec::from_iter((0..60).map(|n| format!("t/{n}{}", "é".repeat(n % 4))));
    kafka.create_topic("from-java", 7);
    kafka.produce("from-java", &keys);
    kafka.create_topic("from-mast", 7);
    let (broker, api) = started(settings(kafka, "from-mast", json!({})));
    send_numbers(&broker, keys.len(), |n| keys[n].clone());
    until_counts(&broker, &api, keys.len(), 0);
    let [from_mast, from_java] = ["from-mast", "from-java"].map(|topic| {
        BTreeMap::from_iter(kafka.records(topic).into_iter().map(|record| (record.key, record.partition)))
    });
    assert_eq!(from_mast.len(), keys.len());
    assert_eq!(from_mast, from_java);
}

fn keys_keep_the_partitions_of_earlier_releases(kafka: &Kafka) {
    let expected = [("7", 1), ("21", 3), ("abc", 4), ("pump", 5), ("sensor-é", 5)];
    kafka.create_topic("released", 7);
    let (broker, api) = started(settings(kafka, "released", json!({ "key_level": 2 })));
    send_numbers(&broker, expected.len(), |n| format!("t/{}/state", expected[n].0));
    until_counts(&broker, &api, expected.len(), 0);
    let records = kafka.records("released");
    let found = BTreeMap::from_iter(records.iter().map(|record| (record.key.as_str(), record.partition)));
    assert_eq!(found, BTreeMap::from(expected));
}

fn records_that_are_too_old_do_not_block_new_ones(kafka: &Kafka) {
    // No record is young enough, until the topic is replaced.
    kafka.create_topic_with("aged", &[&[1]], &json!({ "message.timestamp.before.max.ms": "1" }));
    let (broker, api) = started(settings(kafka, "aged", json!({ "enabled": false })));
    send_range(&broker, 0..1500, 0);
    let sent = now();
    broker.until("a later time", || now() > sent + 10);
    sh(&broker, "mast connector enable c");
    // Each record takes its own request, so one deadline for all would depend on the machine's speed.
    for count in (100..1500).step_by(100) {
        broker.until("more dead letters", || api.get(PATH).ok()["dead_lettered"].as_u64() >= Some(count));
    }
    until_counts(&broker, &api, 0, 1500);
    assert_contains(&dead_letters(&api)[0].to_string(), &["InvalidTimestamp"]);
    kafka.delete_topic("aged");
    kafka.create_topic("aged", 1);
    send_range(&broker, 1500..1510, 0);
    until_counts(&broker, &api, 10, 1500);
    assert_eq!(numbers(kafka, "aged"), Vec::from_iter(1500..1510));
}

fn a_tenants_connector_delivers(kafka: &Kafka) {
    kafka.create_topic("tenant", 4);
    let broker = Broker::with("[connectors]\nallow = ['127.0.0.0/8']");
    let api = Api::bootstrap(&broker).for_tenant("default");
    create(&api, settings(kafka, "tenant", json!({})));
    send_range(&broker, 0..100, 3000);
    until_counts(&broker, &api, 100, 0);
    assert_eq!(numbers(kafka, "tenant"), Vec::from_iter(0..100));
}

fn an_oversized_batch_is_split_and_an_oversized_record_becomes_a_dead_letter(kafka: &Kafka) {
    kafka.create_topic_with("small", &[&[1]], &json!({ "max.message.bytes": "10000" }));
    let (broker, api) = started(settings(kafka, "small", json!({ "enabled": false })));
    send_range(&broker, 0..50, 1000);
    broker.client("").publish("t/large", [b'x'; 20_000], 1);
    send_range(&broker, 50..100, 1000);
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 100, 1);
    assert_eq!(numbers(kafka, "small"), Vec::from_iter(0..100));
    assert_contains(&dead_letters(&api)[0].to_string(), &["t/large", "MessageTooLarge"]);
}

#[test]
fn a_run_of_oversized_records_beyond_the_window_hides_no_later_record() {
    let kafka = Kafka::start();
    kafka.create_topic_with(TOPIC, &[&[1]], &json!({ "max.message.bytes": "2000" }));
    let (broker, api) = started(settings(&kafka, TOPIC, json!({ "window": 100, "enabled": false })));
    send_range(&broker, 0..250, 3000);
    send_range(&broker, 250..300, 0);
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 50, 250);
    assert_eq!(numbers(&kafka, TOPIC), Vec::from_iter(250..300));
}

#[test]
fn a_connector_follows_changes_to_its_topic() {
    let kafka = Kafka::start();
    messages_wait_until_a_deleted_topic_is_created_again(&kafka);
    added_partitions_are_used(&kafka);
    the_backlog_waits_while_the_topic_rejects_every_record(&kafka);
}

fn the_backlog_waits_while_the_topic_rejects_every_record(kafka: &Kafka) {
    kafka.create_topic_with("strict", &[&[1]], &json!({ "max.message.bytes": "100" }));
    let (broker, api) = started(settings(kafka, "strict", json!({ "enabled": false })));
    send_range(&broker, 0..50, 100);
    sh(&broker, "mast connector enable c");
    broker.until("the outage", || {
        let view = api.get(PATH).ok();
        assert!(view["dead_lettered"].as_u64().expect("a count") <= 20, "{view}");
        view["last_error"].to_string().contains("rejects every message: Kafka error MessageTooLarge")
    });
    kafka.delete_topic("strict");
    kafka.create_topic("strict", 1);
    broker.until("an empty backlog", || api.get(PATH).ok()["backlog"] == 0);
    // Each queue can give up ten messages before it detects the outage.
    let kept = Vec::from_iter(20..50);
    broker.until("the kept messages, in order", || numbers(kafka, "strict").ends_with(&kept));
}

fn messages_wait_until_a_deleted_topic_is_created_again(kafka: &Kafka) {
    kafka.create_topic("deleted", 1);
    let (broker, api) = started(settings(kafka, "deleted", json!({})));
    send_range(&broker, 0..10, 0);
    until_counts(&broker, &api, 10, 0);
    kafka.delete_topic("deleted");
    send_range(&broker, 10..20, 0);
    broker.until("an error", || api.get(PATH).ok()["last_error"].is_string());
    kafka.create_topic("deleted", 1);
    until_counts(&broker, &api, 20, 0);
    assert_eq!(numbers(kafka, "deleted"), Vec::from_iter(10..20));
}

fn added_partitions_are_used(kafka: &Kafka) {
    kafka.create_topic("growing", 2);
    // The rate paces the bursts until the connector next reads the metadata.
    let (broker, api) = started(settings(kafka, "growing", json!({ "rate": 50 })));
    let mut sent = 0;
    let mut partitions_after_a_burst = || {
        send_numbers(&broker, 64, |n| format!("t/{n}"));
        sent += 64;
        until_counts(&broker, &api, sent, 0);
        let records = kafka.records("growing");
        assert_eq!(records.len(), sent);
        BTreeSet::from_iter(records.iter().map(|record| record.partition)).len()
    };
    assert_eq!(partitions_after_a_burst(), 2);
    kafka.grow_topic("growing", 8);
    broker.until("all partitions", || partitions_after_a_burst() == 8);
}

#[test]
fn a_connector_follows_changes_of_leaders() {
    let kafka = Kafka::start();
    kafka.start_broker(2);
    a_partition_without_a_leader_delays_no_other(&kafka);
    an_election_loses_and_reorders_nothing(&kafka);
}

fn a_partition_without_a_leader_delays_no_other(kafka: &Kafka) {
    let mut replicas: [&[u16]; 12] = [&[1]; 12];
    replicas[5] = &[2];
    kafka.create_topic_with("leaderless", &replicas, &json!({}));
    kafka.stop_broker(2);
    let broker = Broker::with("[limits]\nmemory_budget = '256MiB'");
    let api = Api::bootstrap(&broker);
    create(&api, settings(kafka, "leaderless", json!({ "window": 50 })));
    send_numbers(&broker, 2400, |n| format!("t/{n}"));
    broker.until("the other partitions", || {
        let view = api.get(PATH).ok();
        view["delivered"].as_u64() > Some(2000) && view["backlog"] == view["waiting"] && view["waiting"] != 0
    });
    kafka.start_broker(2);
    until_counts(&broker, &api, 2400, 0);
    let mut stored = numbers(kafka, "leaderless");
    stored.sort_unstable();
    assert_eq!(stored, Vec::from_iter(0..2400));
    broker.until("the partition's return", || broker.metric_sum("mast_connector_waiting_topics") == 0.0);
}

fn an_election_loses_and_reorders_nothing(kafka: &Kafka) {
    kafka.create_topic_with("replicated", &[&[2, 1]], &json!({}));
    let (broker, api) = started(settings(kafka, "replicated", json!({ "batch": 2 })));
    send_range(&broker, 0..10, 0);
    until_counts(&broker, &api, 10, 0);
    send_range(&broker, 10..400, 0);
    kafka.stop_broker(2);
    send_range(&broker, 400..500, 0);
    until_counts(&broker, &api, 500, 0);
    assert_eq!(numbers(kafka, "replicated"), Vec::from_iter(0..500));
}

/// Checks that the `wrong` credentials fail with `cause`, and that the waiting message arrives with the `right` ones.
fn check_credentials(
    kafka: &Kafka,
    listener: Listener,
    topic: &str,
    wrong: Value,
    cause: &str,
    right: Value,
) {
    kafka.create_topic(topic, 1);
    let (broker, api) = started(settings_at(kafka, listener, topic, wrong));
    send_range(&broker, 0..1, 0);
    broker.until(cause, || api.get(PATH).ok()["last_error"].to_string().contains(cause));
    assert!(kafka.records(topic).is_empty(), "{topic}");
    create(&api, settings_at(kafka, listener, topic, right));
    until_counts(&broker, &api, 1, 0);
    assert_eq!(numbers(kafka, topic), [0], "{topic}");
}

#[test]
fn a_connector_authenticates_with_tls_and_sasl_and_needs_only_the_write_permission() {
    let authority = Authority::new("kafka");
    let kafka = Kafka::secured(&authority, "");
    let anonymous = json!({ "ca": authority.pem });
    check_credentials(
        &kafka,
        Listener::Tls,
        "tls",
        json!({ "ca": Authority::new("other").pem }),
        "UnknownIssuer",
        anonymous.clone(),
    );

    let pair = authority.client("connector");
    let with_certificate = json!({ "ca": authority.pem, "cert": pair.cert, "key": pair.key });
    kafka.allow_write("CN=connector");
    check_credentials(&kafka, Listener::MutualTls, "mutual-tls", anonymous, "alert", with_certificate);

    for (mechanism, user) in [("plain", PLAIN_USER), ("scram-sha-256", "a,n=n"), ("scram-sha-512", "b=o,b")] {
        if user != PLAIN_USER {
            kafka.add_scram_user(user, mechanism);
        }
        kafka.allow_write(user);
        let [wrong, right] =
            ["wrong", PASSWORD].map(|password| sasl_login(&authority, mechanism, user, password));
        check_credentials(&kafka, Listener::Sasl, mechanism, wrong, "SaslAuthenticationFailed", right);
    }
    writes_beyond_a_users_quota_are_stored_once(&kafka, &authority);
    an_error_names_the_missing_tls_login_or_acl(&kafka, &authority);
    only_a_valid_oauth_token_logs_in(&kafka, &authority);
}

fn only_a_valid_oauth_token_logs_in(kafka: &Kafka, authority: &Authority) {
    let issuer = Server::start(|request| {
        let expiry = if request.body.contains("scope=expired") { 1 } else { now() / 1000 + 3600 };
        let [header, claims] = [json!({ "alg": "none" }), json!({ "sub": "bearer", "exp": expiry })]
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        Response::ok(json!({ "access_token": format!("{header}.{claims}.") }))
    });
    let [wrong, right] = ["expired", "write"].map(|scope| {
        json!({
            "ca": authority.pem, "oauth_token_url": issuer.url("/token"), "oauth_scope": scope,
            "oauth_client_id": "mast", "oauth_client_secret": PASSWORD,
        })
    });
    kafka.allow_write("bearer");
    check_credentials(kafka, Listener::Sasl, "oauth", wrong, "refused the OAuth token", right);
}

fn writes_beyond_a_users_quota_are_stored_once(kafka: &Kafka, authority: &Authority) {
    kafka.limit_bytes(PLAIN_USER, 2000);
    kafka.create_topic("quota", 1);
    let login = sasl_login(authority, "plain", PLAIN_USER, PASSWORD);
    let (broker, api) = started(settings_at(kafka, Listener::Sasl, "quota", login));
    // Kafka averages over at most 11 seconds, so this record alone exceeds the quota.
    send_range(&broker, 0..1, 23_000);
    until_counts(&broker, &api, 1, 0);
    send_range(&broker, 1..2, 0);
    until_counts(&broker, &api, 2, 0);
    assert!(
        kafka.metric("kafka.network:type=RequestMetrics,name=ThrottleTimeMs,request=Produce", "Max") > 0.0
    );
    assert_eq!(numbers(kafka, "quota"), [0, 1]);
}

#[test]
fn a_connector_reconnects_after_kafka_closes_an_expired_or_idle_connection() {
    let authority = Authority::new("kafka");
    let kafka = Kafka::secured(&authority, "connections.max.reauth.ms=3000\nconnections.max.idle.ms=5000");
    kafka.allow_write(PLAIN_USER);
    kafka.create_topic(TOPIC, 1);
    let mut login = sasl_login(&authority, "plain", PLAIN_USER, PASSWORD);
    login["rate"] = json!(10);
    let (broker, api) = started(settings_at(&kafka, Listener::Sasl, TOPIC, login));
    let mut sent = 0;
    let mut deliver_one = || {
        send_range(&broker, sent..sent + 1, 0);
        sent += 1;
        until_counts(&broker, &api, sent, 0);
    };
    let metric = |name| kafka.listener_metric(Listener::Sasl, name);
    broker.until("an expired login", || {
        deliver_one();
        metric("expired-connections-killed-count") + metric("successful-reauthentication-total") > 0.0
    });
    broker.until("the end of the idle connections", || metric("connection-count") == 0.0);
    deliver_one();
    assert_eq!(numbers(&kafka, TOPIC), Vec::from_iter(0..sent));
}

fn batches_are_compressed(kafka: &Kafka) {
    for codec in ["gzip", "snappy"] {
        // Only a compressed record fits.
        kafka.create_topic_with(codec, &[&[1]], &json!({ "max.message.bytes": "10000" }));
        let (broker, api) = started(settings(kafka, codec, json!({ "compression": codec })));
        send_range(&broker, 0..3, 20_000);
        until_counts(&broker, &api, 3, 0);
        assert_eq!(numbers(kafka, codec), [0, 1, 2]);
    }
}

fn an_empty_payload_can_be_a_tombstone(kafka: &Kafka) {
    for (topic, tombstones) in [("empty", false), ("null", true)] {
        kafka.create_topic(topic, 1);
        let (broker, api) = started(settings(kafka, topic, json!({ "tombstones": tombstones })));
        broker.client("").publish("t/1", "", 1);
        until_counts(&broker, &api, 1, 0);
        assert_eq!(kafka.records(topic)[0].is_tombstone, tombstones);
    }
}

fn an_error_names_the_missing_tls_login_or_acl(kafka: &Kafka, authority: &Authority) {
    kafka.add_scram_user("denied", "scram-sha-256");
    kafka.create_topic("causes", 1);
    let with = |login| settings_at(kafka, Listener::Sasl, "causes", login);
    let mut without_tls = with(json!({}));
    without_tls["url"] = json!([kafka.url(Listener::Tls).replace("kafkas", "kafka")]);
    for (settings, cause) in [
        (without_tls, "kafkas URL"),
        (with(json!({ "ca": authority.pem })), "needs a login"),
        (with(sasl_login(authority, "scram-sha-256", "denied", PASSWORD)), "ACL"),
    ] {
        let (broker, api) = started(settings);
        broker.until(cause, || api.get(PATH).ok()["last_error"].to_string().contains(cause));
    }
}

#[test]
fn three_brokers_store_each_message_once_while_the_urls_broker_restarts() {
    let kafka = Kafka::start();
    kafka.start_broker(2);
    kafka.start_broker(3);
    kafka.create_topic_with(TOPIC, &[&[2, 3, 1], &[3, 1, 2], &[1, 2, 3]], &json!({}));
    let mut settings = settings(&kafka, TOPIC, json!({ "batch": 5, "rate": 300 }));
    settings["url"] = json!([kafka.url_of(2)]);
    let (broker, api) = started(settings);
    let send = |first: usize| {
        publish_many(&mut broker.client(""), 1000, |n, id| {
            publish(&format!("t/{}", n % 20), id, &(first + n).to_string())
        });
    };
    send(0);
    broker.until("a delivery", || api.get(PATH).ok()["delivered"].as_u64() > Some(0));
    kafka.stop_broker(2);
    send(1000);
    until_counts(&broker, &api, 2000, 0);
    send(2000);
    kafka.start_broker(2);
    until_counts(&broker, &api, 3000, 0);
    let stored = numbers(&kafka, TOPIC);
    for key in 0..20 {
        let of_key = Vec::from_iter(stored.iter().copied().filter(|number| number % 20 == key));
        assert_eq!(of_key, Vec::from_iter((key..3000).step_by(20)));
    }
}

#[test]
fn the_side_queue_stores_an_unconfirmed_batch_once_without_the_urls_broker() {
    let kafka = Kafka::start();
    kafka.start_broker(2);
    kafka.create_topic(TOPIC, 4);
    let mut settings = settings(&kafka, TOPIC, json!({}));
    settings["url"] = json!([kafka.url_of(2)]);
    settings["timeout"] = json!("5s");
    let (broker, api) = started(settings);
    send_range(&broker, 0..10, 0);
    until_counts(&broker, &api, 10, 0);
    kafka.stop_broker(2);
    // Kafka stores the next batch when it resumes, after the request has timed out.
    kafka.set_frozen(true);
    send_range(&broker, 10..20, 0);
    broker.until("the side queue", || api.get(PATH).ok()["waiting"].as_u64() > Some(0));
    kafka.set_frozen(false);
    until_counts(&broker, &api, 20, 0);
    assert_eq!(numbers(&kafka, TOPIC), Vec::from_iter(0..20));
}

#[test]
fn a_thousand_partitions_share_one_connection() {
    let authority = Authority::new("kafka");
    let kafka = Kafka::secured(&authority, "");
    kafka.create_topic(TOPIC, 1000);
    let (broker, api) = started(settings_at(&kafka, Listener::Tls, TOPIC, json!({ "ca": authority.pem })));
    send_numbers(&broker, 3000, |n| format!("t/{n}"));
    until_counts(&broker, &api, 3000, 0);
    assert_eq!(kafka.listener_metric(Listener::Tls, "connection-count"), 1.0);
}
