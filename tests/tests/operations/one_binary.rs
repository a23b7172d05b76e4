//! A release binary needs no other program, and a build from source can download nats-server.

use crate::support::{assert_contains, sh, try_sh};
use mast_tests::Broker;
use std::process::Command;

/// Runs as the first process of new network and PID namespaces, so that its brokers end with it.
const THREE_ROLES: &str = r#"
ip link set lo up
gzip -1 -c "$NATS" > server.gz
{ cat "$MAST" server.gz; printf '%016xMASTNATS' "$(stat -c %s server.gz)"; } > mast
chmod +x mast
start() { env -i PATH= STATE_DIRECTORY="$PWD/state" ./mast "$@" & }
ready() { for _ in $(seq 600); do ./mast health "$@" 2>/dev/null && return; sleep 0.1; done; return 1; }
round_trip() { ./mast pub -q 1 -r -t t -m "$1"; ./mast sub -t t -C 1; }

./mast health && exit 1
start; ready; round_trip from-one-node; kill %1; wait
start --role=core; ready
start --role=edge; ready --address 127.0.0.1:18084; round_trip from-a-cluster
MAST_TOKEN="$(cat state/edge/bootstrap-token)" ./mast backup --address 127.0.0.1:18084 backup
! STATE_DIRECTORY="$PWD/state" ./mast restore backup --role=edge --force 2>&1
"#;

#[test]
fn in_namespace_one_binary_runs_all_three_roles_without_configuration_or_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new("unshare")
        .args(["-rnpf", "--mount-proc", "bash", "-ec", THREE_ROLES])
        .envs([("MAST", mast_tests::broker::binary()), ("NATS", &mast_tests::nats::binary())])
        .current_dir(dir.path())
        .output()
        .expect("unshare runs");
    assert!(output.status.success(), "{output:?}");
    let expected = ["from-one-node\n", "from-a-cluster\n", "stop these edges first"];
    assert_contains(&String::from_utf8_lossy(&output.stdout), &expected);
}

/// Serves the directory `mirror`, through a relative redirect, for as long as its arguments run.
const MIRROR: &str = r#"
import http.server, subprocess, sys, threading
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/mirror"):
            return super().do_GET()
        self.send_response(302)
        self.send_header("Location", f"../mirror{self.path}")
        self.end_headers()
server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
url = f"http://127.0.0.1:{server.server_port}"
threading.Thread(target=server.serve_forever, daemon=True).start()
sys.exit(subprocess.call([*sys.argv[1:], "--from", url]))
"#;

#[test]
fn the_nats_server_download_is_installed_only_with_the_right_checksum() {
    let scratch = Broker::prepared();
    scratch.write("mirror.py", MIRROR);
    let server = mast_tests::nats::binary();
    sh(&scratch, &format!(
        "mkdir -p mirror/v2.15.4 release; cp '{}' release/nats-server; tar c release | gzip -1 > archive; cd mirror/v2.15.4
         for cpu in amd64 arm64; do ln ../../archive nats-server-v2.15.4-linux-$cpu.tar.gz; done; sha256sum *.gz > SHA256SUMS",
        server.display()
    ));
    let install = "python3 mirror.py mast install-nats-server --to";
    assert_contains(
        &sh(&scratch, &format!("{install} good; good/nats-server --version")),
        &["nats-server: v2.15.", "warning:", "nats-server-v2.15.4-linux-"],
    );
    let (success, output) = try_sh(&scratch, &format!("echo >> archive; {install} bad"));
    assert!(!success && !scratch.dir().join("bad").exists());
    assert_contains(&output, &["SHA-256", "nothing was installed"]);
}

#[test]
fn the_nats_server_download_reports_its_real_version_and_keeps_the_server_if_it_is_unusable() {
    let scratch = Broker::prepared();
    scratch.write("mirror.py", MIRROR);
    let install = |reported: &str| {
        scratch.write("nats-server", &format!("#!/bin/sh\necho '{reported}'\n"));
        try_sh(
            &scratch,
            "mkdir -p mirror/v2.15.4
             for cpu in amd64 arm64; do tar czf mirror/v2.15.4/nats-server-v2.15.4-linux-$cpu.tar.gz nats-server; done
             (cd mirror/v2.15.4; sha256sum *.gz > SHA256SUMS); python3 mirror.py mast install-nats-server --to installed",
        )
    };
    assert_contains(&install("nats-server: v2.15.3").1, &["installed nats-server v2.15.3"]);
    for reported in ["nats-server: v2.10.29", "another program"] {
        let (success, output) = install(reported);
        assert!(!success && output.contains("nothing was installed"), "{output}");
        assert_eq!(
            sh(&scratch, "ls -A installed; installed/nats-server"),
            "nats-server\nnats-server: v2.15.3\n"
        );
    }
}

#[test]
fn the_man_page_lists_the_commands() {
    assert_contains(&sh(&Broker::prepared(), "mast man"), &[".TH mast 1", "connector", "\\-\\-role"]);
}
