//! The current build keeps the data of each release, and restores its backups.

use super::contents;
use super::fixture::{Fixture, Kind, Release, TENANTS};

fn check_data(release: Release, kind: Kind) {
    let mut fixture = Fixture::open(release, kind);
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
    }
    if release >= Release::V0_1_5 {
        contents::check_pending_publish(&mut fixture);
    }
}

fn check_backup(release: Release, kind: Kind) {
    let mut fixture = Fixture::restore(release, kind);
    contents::check(&fixture);
    if release >= Release::V0_1_5 {
        contents::check_pending_publish(&mut fixture);
    }
}

#[test]
fn a_node_of_0_1_0_keeps_its_data() {
    check_data(Release::V0_1_0, Kind::Single);
}

#[test]
fn cluster_of_0_1_0_keeps_its_data() {
    check_data(Release::V0_1_0, Kind::Cluster);
}

#[test]
fn a_node_of_0_1_1_keeps_its_data() {
    check_data(Release::V0_1_1, Kind::Single);
}

#[test]
fn cluster_of_0_1_1_keeps_its_data() {
    check_data(Release::V0_1_1, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_1_restores_completely() {
    check_backup(Release::V0_1_1, Kind::Single);
}

#[test]
fn a_cluster_backup_of_0_1_1_restores_completely() {
    check_backup(Release::V0_1_1, Kind::Cluster);
}

#[test]
fn a_node_of_0_1_2_keeps_its_data() {
    check_data(Release::V0_1_2, Kind::Single);
}

#[test]
fn cluster_of_0_1_2_keeps_its_data() {
    check_data(Release::V0_1_2, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_2_restores_completely() {
    check_backup(Release::V0_1_2, Kind::Single);
}

#[test]
fn a_cluster_backup_of_0_1_2_restores_completely() {
    check_backup(Release::V0_1_2, Kind::Cluster);
}

#[test]
fn a_node_of_0_1_3_keeps_its_data() {
    check_data(Release::V0_1_3, Kind::Single);
}

#[test]
fn cluster_of_0_1_3_keeps_its_data() {
    check_data(Release::V0_1_3, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_3_restores_completely() {
    check_backup(Release::V0_1_3, Kind::Single);
}

#[test]
fn a_cluster_backup_of_0_1_3_restores_completely() {
    check_backup(Release::V0_1_3, Kind::Cluster);
}

#[test]
fn a_node_finishes_an_erasure_that_0_1_3_began() {
    let fixture = Fixture::unpack(Release::V0_1_3, Kind::Single);
    contents::check_erasure_finishes(fixture);
}

#[test]
fn a_node_of_0_1_4_keeps_its_data() {
    check_data(Release::V0_1_4, Kind::Single);
}

#[test]
fn cluster_of_0_1_4_keeps_its_data() {
    check_data(Release::V0_1_4, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_4_restores_completely() {
    check_backup(Release::V0_1_4, Kind::Single);
}

#[test]
fn a_cluster_backup_of_0_1_4_restores_completely() {
    check_backup(Release::V0_1_4, Kind::Cluster);
}

#[test]
fn a_node_finishes_an_erasure_that_0_1_4_began() {
    let fixture = Fixture::unpack(Release::V0_1_4, Kind::Single);
    contents::check_erasure_finishes(fixture);
}

#[test]
fn a_node_of_0_1_5_keeps_its_data() {
    check_data(Release::V0_1_5, Kind::Single);
}

#[test]
fn cluster_of_0_1_5_keeps_its_data() {
    check_data(Release::V0_1_5, Kind::Cluster);
}

#[test]
fn a_node_backup_of_0_1_5_restores_completely() {
    check_backup(Release::V0_1_5, Kind::Single);
}

#[test]
fn a_cluster_backup_of_0_1_5_restores_completely() {
    check_backup(Release::V0_1_5, Kind::Cluster);
}

#[test]
fn a_node_finishes_an_erasure_that_0_1_5_began() {
    let fixture = Fixture::unpack(Release::V0_1_5, Kind::Single);
    contents::check_erasure_finishes(fixture);
}
