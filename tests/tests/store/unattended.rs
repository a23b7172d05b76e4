//! `store.on_damage`: a single node starts again after its store was damaged.

use crate::support::{assert_contains, sh, subscribe_and_leave};
use mast_tests::{Api, Broker, Connect};

const SALVAGE: &str = "[store]\nsegment_size = '1MiB'\non_damage = 'salvage'\n";
const MESSAGES: usize = 30;
const ZERO_FILE: &str = "zero() { size=$(stat -c %s $1); : >$1; truncate -s $size $1; }";
/// Changes one byte of the eighth message, and removes the index of its file, so that the start reads it.
const DAMAGE_MESSAGE: &str = "grep -rboaF '<07>' data/store/ | head -1 | {
    IFS=: read file offset rest; printf X | dd of=$file bs=1 seek=$offset conv=notrunc status=none; rm ${file%.seg}.idx; }";

/// A stopped node with a queue that spans several journal files.
fn stopped_with_queue() -> Broker {
    let mut broker = Broker::with(SALVAGE);
    subscribe_and_leave(&broker, "offline", "t/#");
    let mut publisher = Connect::v5("publisher").open(&broker);
    for n in 0..MESSAGES {
        assert!(publisher.publish(&format!("t/{n}"), format!("<{n:02}>{}", "x".repeat(100_000)), 1) < 0x80);
    }
    assert!(broker.terminate().success());
    broker
}

fn alarms(broker: &Broker) -> String {
    Api::bootstrap(broker).get("/api/v1/alarms").text
}

fn assert_lacks_only_the_damaged_message(broker: &Broker) {
    let mut offline = Connect::v5("offline").persistent().open(broker);
    let topics = Vec::from_iter(offline.messages(MESSAGES - 1).into_iter().map(|message| message.topic));
    assert_eq!(topics, Vec::from_iter((0..MESSAGES).filter(|n| *n != 7).map(|n| format!("t/{n}"))));
}

fn failed_start(broker: &mut Broker) -> String {
    let before = broker.log().len();
    broker.spawn();
    assert_eq!(broker.wait_exit().code(), Some(1), "{}", broker.log());
    broker.log()[before..].to_owned()
}

#[test]
fn it_starts_whichever_file_has_become_zeros() {
    let mut broker = stopped_with_queue();
    let files = sh(&broker, "cp -a data intact; ls data/store");
    assert!(files.lines().count() >= 5, "{files}");
    let mut salvaged = 0;
    for file in files.lines() {
        sh(&broker, &format!("rm -r data; cp -a intact data; {ZERO_FILE}; zero data/store/{file}"));
        broker.launch();
        if broker.data_dir().join("store.damaged").exists() {
            salvaged += 1;
            assert_contains(&broker.http("/readyz").expect("a response").1, &["the store was damaged"]);
        } else {
            let mut offline = Connect::v5("offline").persistent().open(&broker);
            assert_eq!(offline.messages(MESSAGES).len(), MESSAGES, "{file}");
        }
        assert!(broker.terminate().success());
    }
    assert!(salvaged >= 3, "{salvaged} of {files}");
}

#[test]
fn an_alarm_lists_the_losses_until_the_original_is_removed() {
    let mut broker = stopped_with_queue();
    sh(&broker, DAMAGE_MESSAGE);
    broker.launch();
    broker.crash();
    broker.until("the alarm", || alarms(&broker).contains("lost: queued message"));
    assert_contains(&alarms(&broker), &["t/7", "store.damaged/salvage-report.txt"]);
    assert_lacks_only_the_damaged_message(&broker);
    sh(&broker, "grep -rqaF 'X07>' data/store.damaged; rm -r data/store.damaged");
    broker.until("the end of the alarm", || !alarms(&broker).contains("damaged"));
}

#[test]
fn an_interrupted_salvage_is_repeated_or_finished() {
    let mut broker = stopped_with_queue();
    sh(&broker, &format!("{DAMAGE_MESSAGE}; cp -a data before"));
    broker.launch();
    assert!(broker.terminate().success());
    sh(&broker, "mv data after");
    for interruption in [
        "cp -a before data; mkdir data/store.new; echo part >data/store.new/state",
        "cp -a before data; cp -a after/store data/store.new; cp after/store.damaged/salvage-report.txt data/store",
        "cp -a after data; mv data/store.damaged data/store.new",
    ] {
        sh(&broker, &format!("rm -rf data; {interruption}"));
        broker.launch();
        assert_eq!(sh(&broker, "cd data; echo store*"), "store store.damaged\n", "{interruption}");
        broker.until("the alarm", || alarms(&broker).contains("t/7"));
        assert_lacks_only_the_damaged_message(&broker);
        assert!(broker.terminate().success());
    }
}

#[test]
fn it_keeps_three_originals_and_then_waits_for_an_operator() {
    let mut broker = stopped_with_queue();
    sh(&broker, &format!("{DAMAGE_MESSAGE}; mkdir data/store.damaged{{,.2,.3}}"));
    assert_contains(&failed_start(&mut broker), &["damaged at byte", "3 damaged stores are kept already"]);
    sh(&broker, "rmdir data/store.damaged.3");
    broker.launch();
    broker.until("the alarm", || alarms(&broker).contains("store.damaged.3"));
}

#[test]
fn in_namespace_a_salvage_without_room_exits_and_leaves_no_copy() {
    let broker = stopped_with_queue();
    broker.write(
        "script",
        "mkdir small; mount -t tmpfs -o size=64m tmpfs small; cp -a data/. small
         cat /dev/zero >small/filler 2>/dev/null || truncate -s -1M small/filler
         timeout 60 mast -c mast.toml --data-dir small 2>&1 || echo exit $?
         test ! -e small/store.new; test ! -e small/store.damaged",
    );
    let output = sh(&broker, &format!("{DAMAGE_MESSAGE}; unshare -rm bash -e script"));
    assert_contains(&output, &["The automatic salvage failed", "No space left", "exit 1"]);
}
