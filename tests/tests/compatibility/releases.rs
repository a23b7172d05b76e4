//! The current build keeps the data, commands, flags, keys, routes, JSON fields and metrics of each release.

use super::contents;
use super::fixture::{FIXTURES, Fixture, Kind, Release, TENANTS, path};
use crate::support::{assert_contains, sh, try_sh};
use std::collections::BTreeSet;

fn check_data_and_names(release: Release, kind: Kind) {
    let fixture = Fixture::open(release, kind);
    contents::check(&fixture);
    if release >= Release::V0_1_2 {
        for tenant in TENANTS {
            contents::check_stream_position(&fixture, tenant);
        }
    }
    if release >= Release::V0_1_3 {
        for tenant in TENANTS {
            contents::check_alarm_history(&fixture, tenant);
        }
    }
    if release >= Release::V0_1_4 {
        contents::check_drops(&fixture);
        // This gives `mast_unrouted_total` its first sample.
        contents::publish_marker(&fixture, contents::UMBRELLA, "unrouted");
    }

    let released = std::fs::read_to_string(path(release, kind, "txt")).expect("the list");
    let mut missing: BTreeSet<&str> = released.lines().collect();
    // Some metrics appear only after their first sample.
    fixture.broker.until("every released name", || {
        let only_metrics = missing.iter().all(|name| name.starts_with("metric "));
        let option = if only_metrics { "--metrics" } else { "" };
        for name in sh(&fixture.broker, &format!("bash '{FIXTURES}/interface.sh' {option}")).lines() {
            missing.remove(name);
        }
        println!("missing: {missing:?}");
        missing.is_empty()
    });
}

fn check_recordings(release: Release) {
    let scratch = Fixture::unpack(release, Kind::Single).broker;
    let mut traces = String::new();
    for file in sh(&scratch, "ls recordings/*").lines() {
        // The replay may report a difference where behaviour was corrected.
        let (_, trace) = try_sh(&scratch, &format!("mast replay --trace {file}"));
        assert_contains(&trace, &["Drain"]);
        traces.push_str(&trace);
    }
    assert_contains(&traces, &["queue/2"]);
}

#[test]
fn a_node_of_0_1_0_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_0, Kind::Single);
}

#[test]
fn cluster_of_0_1_0_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_0, Kind::Cluster);
}

#[test]
fn recordings_of_0_1_0_are_read_to_the_end() {
    check_recordings(Release::V0_1_0);
}

#[test]
fn a_node_of_0_1_1_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_1, Kind::Single);
}

#[test]
fn cluster_of_0_1_1_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_1, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_1_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_1, Kind::Single));
}

#[test]
fn a_cluster_backup_of_0_1_1_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_1, Kind::Cluster));
}

#[test]
fn recordings_of_0_1_1_are_read_to_the_end() {
    check_recordings(Release::V0_1_1);
}

#[test]
fn a_node_of_0_1_2_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_2, Kind::Single);
}

#[test]
fn cluster_of_0_1_2_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_2, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_2_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_2, Kind::Single));
}

#[test]
fn a_cluster_backup_of_0_1_2_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_2, Kind::Cluster));
}

#[test]
fn recordings_of_0_1_2_are_read_to_the_end() {
    check_recordings(Release::V0_1_2);
}

#[test]
fn a_recording_that_begins_with_a_snapshot_of_0_1_2_lists_its_inputs() {
    let file = mast_tests::broker::workspace().join("tests/fixtures/f6ab1fa/snapshot.mastrec");
    let trace = sh(&mast_tests::Broker::prepared(), &format!("mast replay --trace {}", file.display()));
    assert_contains(
        &trace,
        &["after/snapshot", "inputs: ", "end: the broker was stopped", "not verified", "mast 0.1.2"],
    );
}

#[test]
fn a_node_of_0_1_3_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_3, Kind::Single);
}

#[test]
fn cluster_of_0_1_3_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_3, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_3_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_3, Kind::Single));
}

#[test]
fn a_cluster_backup_of_0_1_3_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_3, Kind::Cluster));
}

#[test]
fn recordings_of_0_1_3_are_read_to_the_end() {
    check_recordings(Release::V0_1_3);
}

#[test]
fn a_node_finishes_an_erasure_that_0_1_3_began() {
    let fixture = Fixture::unpack(Release::V0_1_3, Kind::Single);
    contents::check_erasure_finishes(fixture);
}

#[test]
fn a_node_of_0_1_4_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_4, Kind::Single);
}

#[test]
fn cluster_of_0_1_4_keeps_its_data_and_names() {
    check_data_and_names(Release::V0_1_4, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_4_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_4, Kind::Single));
}

#[test]
fn a_cluster_backup_of_0_1_4_restores_completely() {
    contents::check(&Fixture::restore(Release::V0_1_4, Kind::Cluster));
}

#[test]
fn recordings_of_0_1_4_are_read_to_the_end() {
    check_recordings(Release::V0_1_4);
}

#[test]
fn a_node_finishes_an_erasure_that_0_1_4_began() {
    let fixture = Fixture::unpack(Release::V0_1_4, Kind::Single);
    contents::check_erasure_finishes(fixture);
}
