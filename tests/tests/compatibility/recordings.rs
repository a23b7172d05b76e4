//! `mast replay` lists the inputs in the recordings of each release. Only that release can rerun them.

use super::fixture::{FIXTURES, Fixture, Kind, Release};
use crate::support::{assert_contains, sh, try_sh};
use mast_tests::Broker;

/// Lists the files that match `pattern`, each to its end. Together they must contain `inputs`.
fn check_listing(scratch: &Broker, pattern: &str, version: &str, inputs: &[&str]) {
    let mut listings = String::new();
    let mut failed = Vec::new();
    for file in sh(scratch, &format!("ls {pattern}")).lines() {
        let (success, listing) = try_sh(scratch, &format!("mast replay --trace '{file}'"));
        assert_contains(
            &listing,
            &[&format!("mast {version}"), "inputs: ", "drains 1", "end: the broker was stopped"],
        );
        listings.push_str(&listing);
        if !success {
            failed.push(file.to_owned());
        }
    }
    assert_contains(&listings, inputs);
    assert!(failed.is_empty(), "mast replay exited with an error for {failed:?}");
}

fn check_recordings(release: Release, version: &str) {
    let scratch = Fixture::unpack(release, Kind::Single).broker;
    check_listing(&scratch, "recordings/*", version, &["queue/1", "queue/2"]);
}

#[test]
fn recordings_of_0_1_0_list_their_inputs() {
    check_recordings(Release::V0_1_0, "0.1.0");
}

#[test]
fn recordings_of_0_1_1_list_their_inputs() {
    check_recordings(Release::V0_1_1, "0.1.1");
}

#[test]
fn recordings_of_0_1_2_list_their_inputs() {
    check_recordings(Release::V0_1_2, "0.1.2");
}

#[test]
fn recordings_of_0_1_3_list_their_inputs() {
    check_recordings(Release::V0_1_3, "0.1.3");
}

#[test]
fn recordings_of_0_1_4_list_their_inputs() {
    check_recordings(Release::V0_1_4, "0.1.4");
}

#[test]
fn recordings_of_0_1_5_list_their_inputs() {
    check_recordings(Release::V0_1_5, "0.1.5");
}

#[test]
fn a_recording_that_begins_with_a_snapshot_of_0_1_2_lists_its_inputs() {
    let file = format!("'{FIXTURES}/f6ab1fa/snapshot.mastrec'");
    check_listing(&Broker::prepared(), &file, "0.1.2", &["after/snapshot"]);
}

#[test]
fn recordings_that_begin_with_a_snapshot_of_0_1_5_list_their_inputs() {
    let scratch = Fixture::unpack(Release::V0_1_5, Kind::Single).broker;
    check_listing(&scratch, "snapshots/*", "0.1.5", &["after/snapshot"]);
}
