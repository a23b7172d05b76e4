//! Backups and imports that are interrupted or run out of space, and a tenant's restore beside other tenants.

use crate::support::*;
use mast_tests::{Api, Broker};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

fn create_tenant_with_sensor(broker: &Broker, tenant: &str) {
    let api = Api::bootstrap(broker);
    api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
    let user = json!({ "name": "sensor", "password": format!("{tenant}-password") });
    api.post(&format!("/api/v1/tenants/{tenant}/users"), &user).ok();
}

fn restore(target: &mut Broker, file: &std::path::Path) -> String {
    assert!(target.terminate().success());
    let output = sh(target, &format!("mast restore -c mast.toml --data-dir data --force {}", file.display()));
    target.launch();
    output
}

#[test]
fn restoring_a_tenant_does_not_change_which_tenant_owns_an_unqualified_user_name() {
    let (source, mut target) = (Broker::start(), Broker::start());
    create_tenant_with_sensor(&source, "acme");
    create_tenant_with_sensor(&target, "bolt");
    create_tenant_with_sensor(&source, "bolt");
    sh(&source, "mast backup --tenant acme acme; mast backup --tenant bolt bolt");
    // The source's acme is older than the target's bolt, and its bolt is the youngest.
    for tenant in ["acme", "bolt", "acme"] {
        restore(&mut target, &source.dir().join(tenant));
        assert_eq!(login(&target, "sensor", "bolt-password"), 0, "after {tenant}");
        assert_eq!(login(&target, "sensor", "acme-password"), 0x86, "after {tenant}");
        assert_eq!(login(&target, "acme:sensor", "acme-password"), 0, "after {tenant}");
    }
}

#[test]
fn restoring_a_tenant_merges_its_audit_records_without_duplicates() {
    let (source, mut target) = (Broker::with("[tenant.acme]"), Broker::start());
    sh(&source, "echo password | mast user create ann --tenant acme");
    create_tenant_with_sensor(&source, "other");
    create_tenant_with_sensor(&target, "bolt");
    sh(&source, "mast backup --tenant acme backup");
    assert_eq!(sh(&source, "grep -c other/sensor backup || true"), "0\n");
    let audit = |api: &Api| api.get("/api/v1/audit").items("object");
    let expected = [vec!["user/acme/ann".to_owned()], audit(&Api::bootstrap(&target))].concat();
    for _ in 0..2 {
        restore(&mut target, &source.dir().join("backup"));
        assert_eq!(audit(&Api::bootstrap(&target)), expected);
    }
    assert!(audit(&Api::bootstrap(&target).for_tenant("acme")).contains(&expected[0]));
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    let broker = Broker::prepared();
    sh(&broker, "mkdir backups");
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    for signal in ["INT", "TERM", "KILL"] {
        let mut backup = Command::new(mast_tests::broker::binary())
            .args(["backup", "backups/file"])
            .current_dir(broker.dir())
            .env("MAST_ADMIN", server.local_addr().expect("an address").to_string())
            .env("MAST_TOKEN", "token")
            .spawn()
            .expect("mast runs");
        let (mut connection, _) = server.accept().expect("a connection");
        assert!(connection.read(&mut [0; 4096]).expect("a request") > 0);
        connection.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\nMASTBACK").expect("a response");
        sh(&broker, &format!("kill -{signal} {}", backup.id()));
        // A process that was started with SIGINT ignored ends here.
        drop(connection);
        assert!(!backup.wait().expect("an exit").success());
        assert_eq!(sh(&broker, "ls -A backups"), "", "{signal}");
    }
}

#[test]
fn in_namespace_backup_reports_a_full_data_disk_and_works_once_the_node_is_stopped() {
    let broker = Broker::prepared();
    broker.configure("[store]\nsegment_size = '4MiB'\nreserve_bytes = '1MiB'\ncheckpoint_interval = '1h'\n");
    broker.write(
        "script",
        "mkdir -p data; mount -t tmpfs -o size=24m tmpfs data
         MAST__ADMIN__BIND=$MAST_ADMIN mast -c mast.toml --data-dir data >log 2>&1 & broker=$!
         trap 'kill -9 $broker 2>/dev/null || true' EXIT
         for _ in $(seq 3000); do mast health >/dev/null 2>&1 && break; sleep 0.02; done
         export MAST_TOKEN=$(cat data/bootstrap-token)
         head -c 500000 /dev/zero >payload
         for n in 1 2 3; do mast pub -h $HOST -p $PORT -t r/$n -q 1 -r -f payload; done
         cat /dev/zero >data/filler 2>/dev/null || true
         timeout 60 mast backup running || true
         kill -9 $broker; wait $broker || true
         cat /dev/zero >>data/filler 2>/dev/null || true
         mast backup --data-dir data stopped
         mast restore --check stopped",
    );
    let output = sh(&broker, &format!("PORT={} unshare -rm bash -e script", broker.address().port()));
    assert_contains(
        &output,
        &["No space left on device", "--data-dir", "valid backup", "retained messages: 3"],
    );
    assert!(!output.contains("salvage"), "{output}");
}

#[test]
fn a_killed_import_can_be_repeated() {
    let broker = Broker::prepared();
    broker.write("mosquitto.conf", "listener 1883 127.0.0.1\nallow_anonymous true\n");
    for (out, leftovers) in [
        ("existing", "mkdir -p existing/.mast-import-x/data; touch existing/.mast-import-x/mast.toml"),
        ("new", "mkdir -p .mast-import-x/data"),
        (
            "moved",
            "mkdir -p moved/{data,.mast-import-x}; cd moved/.mast-import-x; touch mast.toml
             printf 'data\\nmast.toml' >.moving",
        ),
    ] {
        sh(&broker, leftovers);
        sh(&broker, &format!("mast import mosquitto mosquitto.conf --out {out}; test -s {out}/mast.toml"));
        assert_eq!(sh(&broker, "find . -name '.mast-import-*'"), "", "{out}");
    }
    let running = "mkdir -p busy/.mast-import-x
                   flock busy/.mast-import-x mast import mosquitto mosquitto.conf --out busy";
    assert_contains(&try_sh(&broker, running).1, &["not empty"]);
}
