//! Commands in a container that can write only to its data directory.

use crate::support::{assert_contains, sh};
use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::member;
use mast_tests::s3::S3;

/// Runs `command` with the image's variable, and without a usable `/tmp`.
fn in_container(node: &Broker, s3: &S3, command: &str) -> String {
    let script = format!(
        "mount --bind data data; mount --rbind /tmp /tmp; mount -o remount,bind,ro /tmp; cd \"$PWD\"
         unset TMPDIR; export STATE_DIRECTORY=$PWD/data
         {command}"
    );
    node.write("container", &s3.script(&script));
    sh(node, "unshare -rm bash -e container")
}

#[test]
fn in_namespace_a_cluster_is_restored_from_s3_without_a_temporary_directory() {
    let s3 = S3::start();
    let source = Broker::start();
    assert_eq!(source.client("").retain("kept", "saved", 1), 0);
    in_container(&source, &s3, "mast backup s3://backups/production");

    let ip = fresh_ip();
    let mut node = member("[cluster]\nrole = 'core'", ip);
    node.launch();
    let checked = in_container(&node, &s3, "mast restore s3://backups/production --check");
    assert_contains(&checked, &["valid backup"]);
    let server = mast_tests::nats::binary();
    let restore = format!("mast restore s3://backups/production -c mast.toml --nats-server {server:?}");
    in_container(&node, &s3, &format!("MAST__CLUSTER__BIND={ip} {restore}"));

    node.env("MAST__CLUSTER__ROLE", "core,edge");
    node.restart();
    let mut client = node.client("");
    client.subscribe("kept", 1);
    assert_eq!(client.message().text(), "saved");
}
