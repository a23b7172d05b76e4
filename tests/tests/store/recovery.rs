//! How startup, replays and `mast salvage` handle a damaged store.

use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::assert_matches;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const CONFIG: &str = "[store]\nsegment_size = '1MiB'\nmin_age = '0s'\ncheckpoint_interval = '1h'\n";
const BANNED: u8 = 0x8A;
const RETAINED: usize = 200;

fn segments(broker: &Broker) -> Vec<PathBuf> {
    let files = broker.data_dir().join("store").read_dir().expect("a store").flatten().map(|f| f.path());
    let mut segments = Vec::from_iter(files.filter(|path| path.extension().is_some_and(|end| end == "seg")));
    segments.sort();
    segments
}

fn checkpoint(broker: &Broker) -> PathBuf {
    broker.data_dir().join("store/state.redb")
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).expect("a readable file");
    change(&mut bytes);
    std::fs::write(path, bytes).expect("a writable file");
}

fn find(bytes: &[u8], text: &str) -> Vec<usize> {
    let found = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at] == text.as_bytes()[0]));
    let found = Vec::from_iter(found.into_iter().filter(|at| bytes[*at..].starts_with(text.as_bytes())));
    assert!(!found.is_empty(), "{text:?} is not in the file");
    found
}

/// Flips a bit `offset` bytes after the start of each copy of `text`.
fn flip(path: &Path, text: &str, offset: usize) {
    edit(path, |bytes| find(bytes, text).into_iter().for_each(|at| bytes[at + offset] ^= 1));
}

fn ann(client: &str) -> Connect {
    Connect::v5(client).login("ann", "password")
}

fn add_user(api: &Api, tenant: &str, name: &str) {
    api.post(&format!("/api/v1/tenants/{tenant}/users"), &json!({ "name": name, "password": "password" }))
        .ok();
}

fn set_rules(api: &Api, path: &str) {
    let deny = json!({ "name": "secret", "effect": "deny", "action": "publish", "topics": ["secret"] });
    api.put(path, &json!({ "rules": [deny, { "name": "rest", "effect": "allow", "action": "all" }] })).ok();
}

/// A stopped broker whose journal no longer holds its users, rules, ban, session and retained messages. A copy of its data is
/// in `intact`.
fn stored() -> Broker {
    let mut broker = Broker::with(CONFIG);
    let api = Api::bootstrap(&broker);
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    add_user(&api, "default", "ann");
    add_user(&api, "acme", "bob");
    set_rules(&api, "/api/v1/tenants/default/rules");
    api.post("/api/v1/bans", &json!({ "tenant": "default", "client_id": "thief" })).ok();
    let mut device = ann("device").persistent().open(&broker);
    device.subscribe("queue", 1);
    device.disconnect();
    publish_many(&mut ann("writer").open(&broker), RETAINED, |n, id| {
        retain(&format!("r/{n}"), id, &format!("<payload {n}>"))
    });
    let first = segments(&broker).remove(0);
    broker.restart();
    broker.until("the first segment is freed", || !first.exists());
    assert!(broker.terminate().success());
    sh(&broker, "cp -a data intact");
    broker
}

fn reset(broker: &mut Broker) {
    broker.kill();
    sh(broker, "rm -rf data; cp -a intact data");
}

/// The log of a start that must fail.
fn refused_start(broker: &mut Broker) -> String {
    let before = broker.log().len();
    broker.spawn();
    assert_eq!(broker.wait_exit().code(), Some(1), "{}", broker.log());
    broker.log().split_off(before)
}

/// Replaces the data with its salvaged copy, starts the broker and returns the report.
#[track_caller]
fn salvage(broker: &mut Broker, exit_code: u8) -> String {
    let report = sh(
        broker,
        "rm -rf damaged; mv data damaged; code=0; mast salvage --data-dir damaged --to data || code=$?
         cp damaged/bootstrap-token data; echo exit $code",
    );
    assert!(report.ends_with(&format!("exit {exit_code}\n")), "{report}");
    broker.launch();
    report
}

fn losses(report: &str) -> Vec<&str> {
    report.lines().filter_map(|line| line.strip_prefix("lost: ")).collect()
}

/// Checks that the rules and the ban apply.
fn restricted_client(broker: &Broker) -> Client {
    assert_eq!(ann("thief").attempt(broker).1.reason(), BANNED);
    let mut client = ann("reader").open(broker);
    assert_eq!(client.publish("secret", "x", 1), 0x87);
    client
}

#[test]
fn a_flipped_bit_in_the_checkpoint_loses_at_most_its_record() {
    let mut broker = stored();
    flip(&checkpoint(&broker), "<payload 7>", 2);
    assert_contains(&refused_start(&mut broker), &["state.redb", "mast salvage"]);
    assert_eq!(losses(&salvage(&mut broker, 3)), ["retained message: tenant default \"r/7\""]);
    let mut reader = restricted_client(&broker);
    reader.subscribe("r/#", 0);
    assert!(reader.messages(RETAINED - 1).iter().all(|message| message.topic != "r/7"));
    assert!(ann("device").persistent().open(&broker).connack().session_present());
    assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants/acme/users").items("name"), ["bob"]);

    reset(&mut broker);
    flip(&checkpoint(&broker), "defaultdevice\0queue", 7);
    assert_contains(&salvage(&mut broker, 0), &["repaired: ", "nothing was lost"]);
}

#[test]
fn a_structurally_damaged_checkpoint_fails_startup_and_salvage_repairs_it() {
    let mut broker = stored();
    // The first child pointer of every branch page.
    edit(&checkpoint(&broker), |bytes| {
        for page in bytes.chunks_mut(4096).filter(|page| page[0] == 2 && page[2] < 100 && page[3] == 0) {
            page[8 + 16 * (usize::from(page[2]) + 1)] ^= 1;
        }
    });
    assert_contains(&refused_start(&mut broker), &["state.redb", "the page at byte"]);
    assert_contains(&salvage(&mut broker, 0), &["repaired: ", "nothing was lost"]);
    let mut reader = restricted_client(&broker);
    reader.subscribe("r/#", 0);
    reader.messages(RETAINED);

    // The values of this table have no checksums of their own.
    reset(&mut broker);
    flip(&checkpoint(&broker), "coversformatsegments_at", 23);
    assert_contains(&refused_start(&mut broker), &["state.redb", "the page at byte"]);
    salvage(&mut broker, 0);
}

#[test]
fn salvage_bans_a_tenant_that_lost_its_rules_a_ban_or_its_record() {
    let mut broker = stored();
    for (record, offset, lost) in [
        ("\x01{\"of\":\"default\"", 30, "rules: \"default\""),
        ("\"default\",\"client_id\":\"thief\"", 2, "ban: "),
    ] {
        reset(&mut broker);
        flip(&checkpoint(&broker), record, offset);
        let report = salvage(&mut broker, 4);
        assert_matches!(losses(&report)[..], [only] if only.starts_with(lost), "{report}");
        assert_contains(&report, &["mast ban remove salvage-default"]);
        assert_eq!((login(&broker, "ann", "password"), login(&broker, "bob", "password")), (BANNED, 0));
        sh(&broker, "mast ban remove salvage-default");
        assert!(ann("device").persistent().open(&broker).connack().session_present());
    }
    reset(&mut broker);
    flip(&checkpoint(&broker), "\x01{\"name\":\"acme\"", 20);
    assert_eq!(losses(&salvage(&mut broker, 4)), ["tenant: \"acme\""]);
    assert_eq!((login(&broker, "ann", "password"), login(&broker, "bob", "password")), (0, BANNED));
}

#[test]
fn salvage_replaces_a_lost_user_with_a_locked_one_of_the_same_name() {
    let mut broker = stored();
    flip(&checkpoint(&broker), "\"name\":\"ann\",\"hash\"", 40);
    assert_eq!(losses(&salvage(&mut broker, 4)), ["user: \"default/ann\""]);
    assert_eq!((login(&broker, "ann", "password"), login(&broker, "bob", "password")), (0x86, 0));
    Api::bootstrap(&broker)
        .patch("/api/v1/tenants/default/users/ann", &json!({ "password": "password" }))
        .ok();
    restricted_client(&broker);
}

#[test]
fn salvage_bans_all_clients_if_the_checkpoint_is_lost() {
    let mut broker = stored();
    for (damage, error) in [("rm", "missing"), ("truncate -s 0", "empty"), ("truncate -s 4096", "truncated")]
    {
        reset(&mut broker);
        sh(&broker, &format!("{damage} data/store/state.redb"));
        assert_contains(&refused_start(&mut broker), &["state.redb", error]);
        let report = salvage(&mut broker, 4);
        assert_contains(&report, &["lost: rules", "lost: user", "lost: session", "lost: retained message"]);
        assert_eq!(Connect::v5("").attempt(&broker).1.reason(), BANNED);
    }
    sh(&broker, "MAST_TOKEN=$(cat data/bootstrap-token) mast ban remove salvage");
    broker.client("anyone");
}

/// Queues 200 messages for `device`, runs `then` and kills the broker.
fn killed_with_a_queue(then: impl FnOnce(&Broker)) -> Broker {
    let mut broker = Broker::with(CONFIG);
    subscribe_and_leave(&broker, "device", "queue");
    let mut writer = broker.client("writer");
    publish_many(&mut writer, 199, |n, id| publish("queue", id, &format!("<payload {n}>")));
    writer.publish("queue", "<payload 199>, which is the last", 1);
    then(&broker);
    broker.kill();
    sh(&broker, "cp -a data intact");
    broker
}

fn store_lines(broker: &mut Broker) -> String {
    let before = broker.log().len();
    broker.launch();
    broker.log()[before..].lines().filter(|line| line.contains("journal-")).collect()
}

#[test]
fn startup_logs_what_it_discards_at_the_end_of_the_journal() {
    let mut broker = killed_with_a_queue(|_| {});
    let segment = segments(&broker).remove(0);
    let bytes = std::fs::read(&segment).expect("a segment");
    let (middle, last) = (find(&bytes, "<payload 100>")[0], find(&bytes, "<payload 199>")[0]);
    // A commit starts with the same eight bytes as the first.
    let boundary =
        (4096..middle).rev().find(|at| bytes[*at..].starts_with(&bytes[4096..4104])).expect("a commit");
    for len in [middle, boundary] {
        reset(&mut broker);
        edit(&segment, |bytes| bytes.truncate(len));
        assert_contains(
            &try_sh(&broker, "mast doctor -c mast.toml --data-dir data").1,
            &["file is truncated"],
        );
        assert_contains(&store_lines(&mut broker), &["WARN", "truncated", "after sequence", "are lost"]);
    }
    let mut device = Connect::v5("device").persistent().open(&broker);
    assert_eq!(device.messages(100)[99].text(), "<payload 99>");

    reset(&mut broker);
    edit(&segment, |bytes| bytes.truncate(middle));
    assert_contains(&salvage(&mut broker, 3), &["lost: queued message", "any from sequence"]);

    // Damage the last commit's header, so that only its record shows that it existed.
    reset(&mut broker);
    let header =
        (4096..last).rev().find(|at| bytes[*at..].starts_with(&bytes[4096..4104])).expect("a commit");
    edit(&segment, |bytes| bytes[header..header + 40].fill(0xAA));
    assert_contains(&store_lines(&mut broker), &["WARN", "damaged commit"]);

    // Simulate a kill in the middle of a write.
    reset(&mut broker);
    edit(&segment, |bytes| bytes[last..].fill(0));
    let lines = store_lines(&mut broker);
    assert!(
        lines.contains("unfinished write") && !lines.contains("WARN") && !lines.contains("lost"),
        "{lines}"
    );

    // Truncating unused space is not reported.
    reset(&mut broker);
    edit(&segment, |bytes| bytes.truncate(bytes.len() / 2));
    assert_eq!(store_lines(&mut broker), "");
}

#[test]
fn losing_a_ban_at_the_end_of_the_journal_fails_startup_and_salvage_bans_all_clients() {
    let mut broker = killed_with_a_queue(|broker| drop(sh(broker, "mast ban add --client-id thief")));
    let segment = segments(&broker).remove(0);
    flip(&segment, "thief", 0);
    assert_contains(&refused_start(&mut broker), &["admin change", "mast salvage"]);
    assert_contains(&salvage(&mut broker, 4), &["lost: ban"]);
    assert_eq!(Connect::v5("thief").attempt(&broker).1.reason(), BANNED);

    reset(&mut broker);
    edit(&segment, |bytes| bytes.truncate(find(bytes, "<payload 100>")[0]));
    assert_contains(&refused_start(&mut broker), &["admin change", "mast salvage"]);
    assert_contains(&salvage(&mut broker, 4), &["lost: admin changes", "mast token reset"]);
    assert_eq!(Connect::v5("thief").attempt(&broker).1.reason(), BANNED);
    assert_eq!(Api::bootstrap(&broker).get("/api/v1/bans").status, 401);
    sh(
        &broker,
        "MAST_TOKEN=$(mast token reset --data-dir data | grep -o 'mast_[^ ]*') mast ban remove salvage",
    );
    broker.client("thief");
}

#[test]
fn a_damaged_restore_target_or_an_unfinished_salvage_is_reported_with_a_fix() {
    let mut broker = killed_with_a_queue(|broker| drop(sh(broker, "mast backup backup")));
    sh(&broker, "truncate -s 4096 data/store/state.redb");
    let output = try_sh(&broker, "mast restore backup --data-dir data --force").1;
    assert_contains(&output, &["target is damaged", "empty data directory", "nothing was written"]);

    reset(&mut broker);
    sh(&broker, "touch data/store/salvage-unfinished");
    assert_contains(&refused_start(&mut broker), &["repeat `mast salvage`"]);
    assert_contains(&sh(&broker, "mast salvage --data-dir intact --to data"), &["nothing was lost"]);
    broker.launch();
    Connect::v5("device").persistent().open(&broker).messages(200);
}

#[test]
fn every_lost_part_of_the_journal_is_reported() {
    let mut broker = killed_with_a_queue(|_| {});
    let first = segments(&broker).remove(0);
    std::fs::remove_file(&first).expect("a segment");
    assert_contains(&refused_start(&mut broker), &["journal-", "missing"]);

    reset(&mut broker);
    broker.launch();
    broker.restart();
    assert!(broker.terminate().success());
    sh(&broker, "rm -r intact; cp -a data intact");
    for damage in ["rm", "truncate -s 0", "truncate -s 10000"] {
        reset(&mut broker);
        sh(&broker, &format!("{damage} {}", first.display()));
        assert_contains(&refused_start(&mut broker), &["journal-", "mast salvage"]);
        let report = salvage(&mut broker, 3);
        assert_matches!(losses(&report)[..], [only] if only.starts_with("queued message: any in"),
            "{report}");
        assert!(Connect::v5("device").persistent().open(&broker).connack().session_present());
    }
    reset(&mut broker);
    flip(&first, "<payload 7>", 1);
    assert_eq!(losses(&salvage(&mut broker, 3)), ["queued message: tenant default \"queue\""]);
}

#[test]
fn replays_and_backups_report_damaged_history() {
    let broker = Broker::with("[store]\nsegment_size = '1MiB'\ntail_ring = '1MiB'\n");
    sh(&broker, "mast stream create m 'm/#' --keep 30d");
    publish_many(&mut broker.client("meter"), 3, |n, id| publish("m/1", id, &format!("<payload {n}>")));
    // These displace the first three from the cache.
    publish_many(&mut broker.client("filler"), 80, |_, id| publish("m/2", id, &"x".repeat(16_000)));
    let api = Api::bootstrap(&broker);
    let history = || api.get("/api/v1/tenants/default/history?filter=m/1").ok();
    assert_eq!(history()["incomplete"], false);

    // In place, because the broker is using the file.
    let segment = segments(&broker).remove(0);
    let at = find(&std::fs::read(&segment).expect("a segment"), "<payload 1>")[0];
    let file = std::fs::File::options().write(true).open(segment).expect("a writable file");
    file.write_all_at(b"?", at as u64).expect("a changed byte");

    let mut reader = broker.client("reader");
    assert_eq!(reader.subscribe("$since/earliest/m/1", 1), 1);
    assert_eq!(reader.message().text(), "<payload 0>");
    assert_eq!(reader.message().text(), "<payload 2>");
    broker.until("the damage is counted", || broker.dropped("store_damaged") == 1.0);
    assert_eq!(broker.dropped("log_trimmed"), 0.0);
    assert_eq!(history()["incomplete"], true);

    assert_contains(&sh(&broker, "mast backup backup"), &["already lost 1 "]);
    let restored = crate::operations::backups::restore(&broker, Broker::prepared());
    let page = Api::bootstrap(&restored).get("/api/v1/tenants/default/history?filter=m/1").ok();
    assert_eq!(page["items"].as_array().map(Vec::len), Some(2));
    assert_eq!(page["incomplete"], true);
}
