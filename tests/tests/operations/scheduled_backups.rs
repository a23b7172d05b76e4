//! Backups that the broker writes by itself.

use crate::support::{assert_contains, sh};
use mast_tests::{Api, Broker};
use std::collections::BTreeSet;
use std::fs;

fn keeps_the_newest_backups(start: fn(&str) -> Broker) {
    let directory = tempfile::tempdir().unwrap();
    let from_the_future = directory.path().join("mast-000007-9999999999999.backup");
    let foreign = directory.path().join("mast-20261231-0300.backup");
    for file in [&from_the_future, &foreign, &directory.path().join(".mast-backup.partial")] {
        fs::write(file, "earlier").unwrap();
    }
    let mut broker = start(&format!("[backup]\ndir = {:?}\ninterval = \"1s\"\nkeep = 2\n", directory.path()));
    let api = Api::bootstrap(&broker);
    broker.client("device").retain("state", "saved", 1);
    // Both edges of a cluster share the directory.
    let files = || BTreeSet::from_iter(api.get("/api/v1/backups").items("file"));
    for _ in 0..3 {
        let before = files().pop_last();
        broker.until("another backup", || files().pop_last() > before);
    }
    broker.until("only two backups", || files().len() == 2 && !from_the_future.exists());
    assert!(foreign.exists());
    assert_contains(&api.run(&["backups"]), &[".backup"]);
    broker.kill();

    let mut restored = Broker::prepared();
    restored.configure("");
    sh(
        &broker,
        &format!(
            "mast restore --data-dir {:?} $(ls {:?}/mast-0*.backup | tail -1)",
            restored.data_dir(),
            directory.path()
        ),
    );
    restored.launch();
    let mut reader = restored.client("reader");
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "saved");
}

#[test]
fn a_node_keeps_its_newest_backups_and_they_can_be_restored() {
    keeps_the_newest_backups(Broker::with);
}

#[test]
fn a_cluster_keeps_its_newest_backups_and_they_can_be_restored() {
    keeps_the_newest_backups(Broker::of_cluster);
}

fn keeps_the_backups_of_a_lost_store(start: fn(&str) -> Broker) {
    let directory = tempfile::tempdir().unwrap();
    let lost =
        [1, 2, 3].map(|number| directory.path().join(format!("mast-00000{number}-1700000000000.backup")));
    for file in &lost {
        fs::write(file, "earlier").unwrap();
    }
    let broker = start(&format!("[backup]\ndir = {:?}\ninterval = \"1s\"\nkeep = 2\n", directory.path()));
    let api = Api::bootstrap(&broker);
    let later = directory.path().join("mast-000006").display().to_string();
    broker
        .until("three backups", || api.get("/api/v1/backups").items("file").iter().any(|file| *file > later));
    assert_eq!(lost.map(|file| file.exists()), [false, true, true]);
}

#[test]
fn an_empty_node_does_not_displace_the_backups_of_the_lost_one() {
    keeps_the_backups_of_a_lost_store(Broker::with);
}

#[test]
fn an_empty_cluster_does_not_displace_the_backups_of_the_lost_one() {
    keeps_the_backups_of_a_lost_store(Broker::of_cluster);
}

#[test]
fn a_missing_directory_raises_an_alarm_until_a_backup_succeeds() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("unmounted");
    let broker = Broker::with(&format!("[backup]\ndir = {directory:?}\ninterval = \"1s\"\n"));
    let api = Api::bootstrap(&broker);
    let alarms = || api.get("/api/v1/alarms").text;
    broker.until("the alarm", || alarms().contains("no scheduled backup has succeeded"));
    assert_contains(&alarms(), &["unmounted"]);
    assert_contains(&sh(&broker, "mast config check -c mast.toml"), &["remark: backup.dir", "unmounted"]);
    let (has_passed, _, errors) = api.command(&["backups"], "");
    assert!(!has_passed, "a directory that cannot be listed is not an empty one");
    assert_contains(&errors, &["unmounted"]);
    fs::create_dir(&directory).unwrap();
    broker.until("its end", || !alarms().contains("backup"));
    fs::rename(directory, parent.path().join("elsewhere")).unwrap();
    broker.until("an empty list", || api.get("/api/v1/backups").items("file").is_empty());
}
