//! Huge files, devices and pipes in place of the files that the configuration and the CLI read.

use crate::support::{assert_contains, sh};
use mast_tests::Broker;

/// Keeps a command without a limit from exhausting the machine.
const GUARD: &str = "ulimit -v 2000000; truncate -s 100G huge; ! timeout 60";

#[test]
fn every_configured_file_has_a_size_limit() {
    let broker = Broker::prepared();
    for config in [
        "[auth]\npassword_file = 'FILE'",
        "[auth]\nacl_file = 'FILE'",
        "[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = 'FILE'",
        "[jwt]\nalgorithms = ['RS256']\naudience = ['*']\nkey_file = 'FILE'",
        "[jwt]\nalgorithms = ['RS256']\naudience = ['*']\njwks_file = 'FILE'",
        "[http_auth]\nurl = 'http://{ip}:1'\nheaders_file = 'FILE'",
        "[http_auth]\nurl = 'https://{ip}:1'\nca_file = 'FILE'",
        "[listener.main]\nbind = '{ip}:8883'\ntls = { cert = 'FILE', key = 'FILE' }",
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = 'nats://{ip}:1'\nnats_token_file = 'FILE'",
        "[cluster]\nrole = 'edge'\njoin = ['{ip}:1']\nsecret_file = 'FILE'",
    ] {
        for file in ["/dev/zero", "huge"] {
            broker.configure(&config.replace("FILE", file));
            assert_contains(
                &sh(&broker, &format!("{GUARD} mast config check -c mast.toml")),
                &[file, " MiB"],
            );
        }
    }
}

#[test]
fn every_file_that_a_cli_command_reads_has_a_size_limit() {
    let broker = Broker::start();
    for command in [
        "config check -c FILE",
        "tenant list --token-file FILE",
        "user import -t default FILE",
        "rule set -t default FILE",
        "branding --logo FILE",
        "passwd -b FILE ann pw",
        "pub -h $HOST -t a -f FILE",
    ] {
        for file in ["/dev/zero", "huge"] {
            let output = sh(&broker, &format!("{GUARD} mast {}", command.replace("FILE", file)));
            assert_contains(&output, &[file, "limit of", " MiB"]);
        }
    }
    assert_contains(&sh(&broker, &format!("{GUARD} mast passwd new ann < /dev/zero")), &["limit of 1 MiB"]);
    assert_contains(
        &sh(&broker, &format!("{GUARD} mast import mosquitto huge --out out")),
        &["limit of 128 MiB"],
    );
}

#[test]
fn a_pipe_is_read_unless_it_has_no_writer() {
    let broker = Broker::prepared();
    let script = "mkfifo fifo; echo '[node]' > fifo & mast config check -c fifo
        mast config check -c <(sleep 0.1; echo '[node]'); true | mast config check -c /dev/stdin
        mast config check -c /dev/null";
    sh(&broker, script);
    assert_contains(&sh(&broker, "! timeout 60 mast config check -c fifo"), &["fifo", "without a writer"]);
    assert_contains(&sh(&broker, "! timeout 60 mast restore --check fifo"), &["not a regular file"]);
}
