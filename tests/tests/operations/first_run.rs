//! The documented first steps, run as they are written.

use crate::support::{assert_contains, sh, start_after};
use mast_tests::Broker;
use mast_tests::broker::{target_dir, workspace};

fn page(path: &str) -> String {
    std::fs::read_to_string(workspace().join(path)).expect("the page exists")
}

/// Runs the `sh` blocks of `text` on the default ports, in namespaces of their own, and checks each `# prints:`.
fn run_blocks(text: &str) {
    let script: String = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let expected: Vec<&str> = script.lines().filter_map(|line| line.split("# prints: ").nth(1)).collect();
    assert!(!expected.is_empty(), "no expected output in: {script}");
    let scratch = Broker::prepared();
    scratch.write(
        "script",
        &format!("ip link set lo up; unset MAST_ADMIN MAST_TOKEN; mkdir empty; cd empty\n{script}"),
    );
    let output = sh(&scratch, "timeout -s KILL 120 unshare -rnpf --kill-child bash -eo pipefail script");
    assert_contains(&output, &expected);
}

#[test]
fn in_namespace_the_readme_tour_runs() {
    run_blocks(page("README.md").split("\n## ").find(|section| section.starts_with("Tour")).expect("a tour"));
}

#[test]
fn in_namespace_the_tls_tutorial_runs() {
    run_blocks(&page("docs/two-tenants-tls.md"));
}

#[test]
fn paho_resumes_a_password_protected_session_after_a_restart() {
    let mut broker = start_after("mast passwd -c -b users ann pw", "[auth]\npassword_file = '{dir}/users'");
    let paho = |broker: &Broker, code: &str| {
        let setup = "from paho.mqtt import publish, subscribe\nat = dict(hostname='$HOST', qos=1, auth=dict(username='ann', password='pw'))\n\
                     receive = lambda topic: subscribe.simple(topic, client_id='c', clean_session=False, **at).payload";
        sh(
            broker,
            &format!(
                "timeout 60 '{}/real-clients/venv/bin/python' -c \"{setup}\n{code}\"",
                target_dir().display()
            ),
        )
    };
    paho(
        &broker,
        "publish.single('t', 'first', retain=True, **{**at, 'qos': 0}); receive('t'); publish.single('t', 'queued', **at)",
    );
    broker.crash();
    assert_contains(&paho(&broker, "print(receive('other'))"), &["queued"]);
}

#[test]
fn the_test_setup_leaves_an_installed_mosquitto_running() {
    // Functions stand in for the package manager and systemd, and only nft appears to be missing.
    let script = format!(
        r#"id() {{ echo 0; }}; apt-get() {{ :; }}; systemctl() {{ echo "$*" >> "$CALLS"; }}; command() {{ [[ $2 != nft ]]; }}
           export -f id apt-get systemctl command; export CALLS=$PWD/calls; touch calls; bash '{}/tests/setup.sh' --system-packages; cat calls"#,
        workspace().display()
    );
    let output = sh(&Broker::prepared(), &script);
    assert!(output.contains("install nftables") && !output.contains("disable"), "{output}");
}
