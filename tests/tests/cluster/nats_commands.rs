//! `mast nats`, and settings that nats-server refuses.

use crate::support::{assert_contains, edge, sh, sh_fails};
use mast_tests::Api;
use mast_tests::broker::{fresh_ip, target_dir};
use mast_tests::cluster::member;
use mast_tests::nats::Servers;

/// Logs in with the environment of the `nats` CLI, and prints the server's description of the user.
const USER_INFO: &str = r#"
address=${NATS_URL#nats://}; exec 3<>/dev/tcp/${address/://}
printf 'CONNECT {"user":"%s","pass":"%s"}\r\nSUB r 1\r\nPUB $SYS.REQ.USER.INFO r 0\r\n\r\n' $NATS_USER $NATS_PASSWORD >&3
grep -m1 '"account"' <&3"#;

#[test]
fn the_printed_login_opens_the_chosen_account() {
    let ip = fresh_ip();
    let config = format!("[cluster]\nrole = 'core'\nsecret = 'the secret of a test'\nclient_bind = '{ip}'\n");
    let mut core = member(&config, ip);
    core.write("core.toml", &config);
    core.launch();
    for (flag, account) in [("", "\"MAST\""), ("--system", "\"SYS\"")] {
        let script = format!("eval \"$(mast nats login -c core.toml {flag})\"{USER_INFO}");
        assert_contains(&sh(&core, &script), &[account]);
    }
    assert_contains(&sh_fails(&core, "mast nats resize 1GiB -c core.toml"), &["cluster.max_bytes"]);
    core.write("edge.toml", "[cluster]\nrole = 'edge'");
    let refusal = sh_fails(&core, "mast nats login -c edge.toml");
    assert_contains(&refusal, &["an edge has no NATS server; run this on a core node"]);
}

#[test]
fn resize_lowers_the_limit_on_external_nats_and_keeps_the_other_settings() {
    let servers = Servers::start(1);
    let edge = edge(&servers, "a", 1, "");
    let settings = || servers.ask(0, "STREAM.INFO.KV_mast_state").expect("info")["config"].take();
    let mut expected = settings();
    expected["metadata"]["mast.max_bytes"] = "134217728".into();
    let resize = format!(
        "MAST__CLUSTER__NATS_SYNC_ALWAYS=true mast nats resize -c /dev/null --role edge --nats {}",
        servers.urls()[0]
    );
    assert_contains(&sh(&edge, &format!("{resize} 128MiB")), &["changed the size limit"]);
    assert_contains(&sh(&edge, &format!("{resize} 128MiB")), &["already"]);
    assert_contains(&sh_fails(&edge, &format!("{resize} 1MiB")), &["max_bytes"]);
    assert_contains(&sh_fails(&edge, &format!("MAST__CLUSTER__NAME=other {resize} 1GiB")), &["cluster.name"]);
    assert_eq!(settings(), expected);
    assert_eq!(Api::bootstrap(&edge).get("/api/v1/cluster").ok()["stream"]["max_bytes"], 128 << 20);
}

#[test]
fn a_name_that_the_newest_nats_server_reserves_is_reported_with_its_key() {
    let mut core = member("[cluster]\nrole = 'core'\nname = 'EVENT'", fresh_ip());
    let server = target_dir().join("real-clients/nats-newest/bin/nats-server");
    core.env("MAST__CLUSTER__SERVER", &server.to_string_lossy());
    core.spawn();
    assert!(!core.wait_exit().success());
    assert_contains(&core.log(), &["cluster.name: ", "is reserved"]);
}
