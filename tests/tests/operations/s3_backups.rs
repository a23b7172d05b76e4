//! Backups in S3, against `rclone serve s3`.

use crate::support::*;
use mast_tests::cluster::Cluster;
use mast_tests::s3::{Fault, KEY_ID, S3, SECRET};
use mast_tests::{Api, Broker, Connect};
use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

fn is_part(request: &str) -> bool {
    request.starts_with("PUT")
}

fn is_completion(request: &str) -> bool {
    request.starts_with("POST") && request.contains("uploadId=")
}

fn is_read(request: &str) -> bool {
    request.starts_with("GET") && !request.contains("list-type")
}

fn count(s3: &S3, is_wanted: impl Fn(&str) -> bool) -> usize {
    s3.requests().iter().filter(|request| is_wanted(request)).count()
}

#[track_caller]
fn assert_no_secret(text: &str) {
    assert!([KEY_ID, SECRET, "X-Amz-"].iter().all(|secret| !text.contains(secret)), "{text}");
}

#[track_caller]
fn failure(broker: &Broker, s3: &S3, script: &str) -> String {
    let (success, output) = try_sh(broker, &s3.script(script));
    assert!(!success, "{script}: {output}");
    assert_no_secret(&output);
    output
}

fn scheduled(s3: &S3, settings: &str) -> Broker {
    let mut broker = Broker::prepared();
    broker.configure(&format!("[backup]\ndir = 's3://backups/site'\n{settings}"));
    s3.configure(&mut broker);
    broker.launch();
    broker
}

#[test]
fn a_backup_of_several_parts_survives_transient_failures_and_the_newest_is_restored() {
    let s3 = S3::start();
    let source = Broker::start();
    sh(&source, &s3.script("mast backup s3://backups/site"));
    let payload = "x".repeat(100_000);
    let mut writer = source.client("writer");
    for number in 0..100 {
        assert_eq!(writer.retain(&format!("state/{number}"), &payload, 1), 0);
    }

    let [parts, completions, reads] = [0; 3].map(AtomicUsize::new);
    s3.set_rule(move |request| {
        if is_part(request) && parts.fetch_add(1, SeqCst) == 1 {
            Fault::error(503, "SlowDown", "")
        } else if is_read(request) && reads.fetch_add(1, SeqCst) == 1 {
            Fault::CutResponse
        } else if is_completion(request) {
            match completions.fetch_add(1, SeqCst) {
                0 => Fault::error(200, "InternalError", ""),
                // The object exists now, and the next attempt finds no upload.
                1 => Fault::CutResponse,
                _ => Fault::None,
            }
        } else {
            Fault::None
        }
    });
    let output = sh(&source, &s3.script("mast backup s3://backups/site/"));
    assert_contains(&output, &["SlowDown", "InternalError", "complete in s3://backups/site/mast-000002-"]);
    assert_no_secret(&output);
    assert_eq!(count(&s3, |request| request.contains("partNumber=2")), 2);

    let listing = sh(&source, &s3.script("mast restore --check s3://backups/site"));
    assert_contains(&listing, &["mast-000001-", "mast-000002-", "valid backup", "retained messages: 100"]);
    let mut target = Broker::prepared();
    sh(&target, &s3.script("mast restore s3://backups/site --data-dir data"));
    target.launch();
    let mut reader = target.client("reader");
    reader.subscribe("state/99", 1);
    assert_eq!(reader.message().text(), payload);
}

#[test]
fn a_failed_upload_does_not_replace_a_named_backup() {
    const BACKUP: &str = "mast backup --tenant default s3://backups/one.backup";
    let s3 = S3::start();
    let broker = Broker::start();
    assert_contains(&failure(&broker, &s3, "mast backup --tenant default s3://backups/site"), &["a name"]);
    sh(&broker, &s3.script(BACKUP));
    let good = fs::read(s3.path("one.backup")).unwrap();
    assert_contains(&failure(&broker, &s3, BACKUP), &["--force"]);
    broker.client("writer").retain("state", "new", 1);

    for (status, code, cause) in [(200, "InvalidPart", "InvalidPart"), (404, "NoSuchUpload", "differs")] {
        s3.set_rule(
            move |request| if is_completion(request) { Fault::error(status, code, "") } else { Fault::None },
        );
        assert_contains(&failure(&broker, &s3, &format!("{BACKUP} --force")), &[cause]);
        assert_eq!(fs::read(s3.path("one.backup")).unwrap(), good);
    }
    assert_eq!(count(&s3, |request| request.starts_with("DELETE") && request.contains("uploadId=")), 1);

    s3.set_rule(|_| Fault::None);
    let output =
        sh(&broker, &s3.script(&format!("{BACKUP} --force; mast restore --check s3://backups/one.backup")));
    assert_contains(&output, &["valid backup of tenant default", "retained messages: 1"]);
}

#[test]
fn errors_name_their_remedy_and_disclose_no_key() {
    const CHECK: &str = "mast restore --check s3://backups/site";
    let s3 = S3::start();
    let node = Broker::prepared();
    for (script, expected) in [
        (CHECK.to_owned(), "no numbered backup"),
        (format!("{CHECK}/absent.backup"), "NoSuchKey"),
        ("mast restore --check s3://absent".to_owned(), "create the bucket"),
        (format!("AWS_SECRET_ACCESS_KEY=wrong {CHECK}"), "check AWS_ACCESS_KEY_ID"),
        (format!("AWS_ACCESS_KEY_ID= {CHECK}"), "must be set"),
        (format!("mast restore --check 's3://{KEY_ID}:{SECRET}@backups'"), "contains credentials"),
    ] {
        assert_contains(&failure(&node, &s3, &script), &[expected]);
    }
    for (status, code, more, expected) in [
        (400, "AuthorizationQueryParametersError", "<Region>eu-west-1</Region>", "set AWS_REGION=eu-west-1"),
        (301, "PermanentRedirect", "", "check AWS_REGION"),
        (403, "RequestTimeTooSkewed", "", "clock"),
        (403, "AccessDenied", "<Message>Request has expired</Message>", "clock"),
        (400, "ExpiredToken", "<Message>The provided token has expired.</Message>", "AWS_SESSION_TOKEN"),
        (403, "AccessDenied", "<Message>{request}</Message>", "must be allowed"),
    ] {
        s3.set_rule(move |request| Fault::error(status, code, &more.replace("{request}", request)));
        let before = s3.requests().len();
        assert_contains(&failure(&node, &s3, CHECK), &[code, expected, "nothing was written"]);
        assert_eq!(s3.requests().len(), before + 1, "{code} is permanent");
    }
    node.configure("[backup]\ndir = 's3://backups/site'");
    assert!(!sh(&node, &s3.script("mast config check -c mast.toml")).contains("backup.dir"));
    assert_contains(
        &sh(&node, &s3.script("AWS_ACCESS_KEY_ID= mast config check -c mast.toml")),
        &["backup.dir", "AWS_"],
    );
}

#[test]
fn a_schedule_reads_every_page_of_the_listing_and_prunes_only_its_own_backups() {
    let s3 = S3::start();
    let foreign = ["site/mast-20261231-0300.backup", "site/mast-x/mast-000001-0000000000001.backup"];
    let old = (1..=1002).map(|number| format!("site/mast-{number:06}-9999999999999.backup"));
    fs::create_dir_all(s3.path("site/mast-x")).unwrap();
    for key in old.chain(foreign.map(str::to_owned)) {
        fs::write(s3.path(&key), "earlier").unwrap();
    }
    let broker = scheduled(&s3, "keep = 1000");
    broker.until("a backup", || broker.log().contains("site/mast-001003-"));
    assert!(count(&s3, |request| request.contains("continuation-token")) > 0);
    assert_eq!(s3.names("site").first().unwrap(), "mast-000004-9999999999999.backup");
    assert!(foreign.iter().all(|key| s3.path(key).exists()));
}

#[test]
fn an_empty_store_does_not_displace_the_objects_of_the_lost_one() {
    let s3 = S3::start();
    let lost = "site/mast-000001-1700000000000.backup";
    fs::create_dir(s3.path("site")).unwrap();
    fs::write(s3.path(lost), "earlier").unwrap();
    let broker = scheduled(&s3, "keep = 1");
    broker.until("a backup", || broker.log().contains("site/mast-000002-"));
    assert!(s3.path(lost).exists());
}

#[test]
fn the_backup_of_an_empty_replacement_is_not_restored_in_place_of_the_lost_stores() {
    let s3 = S3::start();
    let lost = Broker::start();
    lost.client("writer").retain("state", "saved", 1);
    sh(&lost, &s3.script("mast backup s3://backups/site"));
    sh(&Broker::start(), &s3.script("mast backup s3://backups/site"));
    let real = format!("s3://backups/site/{}", s3.names("site").first().unwrap());

    let mut target = Broker::prepared();
    let refusal = failure(&target, &s3, "mast restore s3://backups/site --data-dir data");
    assert_contains(&refusal, &["nothing was written", "an earlier store", &real]);
    assert_contains(
        &sh(&target, &s3.script("mast restore s3://backups/site --check")),
        &["an earlier store"],
    );
    sh(&target, &s3.script(&format!("mast restore {real} --data-dir data")));
    target.launch();
    let mut reader = target.client("reader");
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "saved");
}

#[test]
fn a_failed_or_interrupted_scheduled_backup_prunes_nothing() {
    let s3 = S3::start();
    let good = BTreeSet::from(["mast-000001-9999999999999.backup".to_owned()]);
    fs::create_dir(s3.path("site")).unwrap();
    fs::write(s3.path("site").join(good.first().unwrap()), "earlier").unwrap();
    s3.set_rule(|request| if is_read(request) { Fault::DamageResponse } else { Fault::None });
    let mut broker = scheduled(&s3, "keep = 1");
    let api = Api::bootstrap(&broker);
    broker.until("the alarm", || api.get("/api/v1/alarms").text.contains("differs from the uploaded backup"));
    assert_eq!(s3.names("site"), good);

    broker.kill();
    s3.set_rule(
        |request| if is_completion(request) { Fault::error(503, "SlowDown", "") } else { Fault::None },
    );
    broker.launch();
    broker.until("a repeated request", || broker.log().contains("SlowDown"));
    broker.kill();
    assert_no_secret(&broker.log());
    assert_eq!(s3.names("site"), good);

    s3.set_rule(|_| Fault::None);
    broker.launch();
    let listed = || api.get("/api/v1/backups").items("file");
    broker.until(
        "the new backup",
        || matches!(&listed()[..], [file] if file.starts_with("s3://backups/site/mast-000002-")),
    );
    assert!(s3.names("site").is_disjoint(&good));
}

#[test]
fn another_edge_takes_a_backup_only_after_the_one_that_began_it_has_died() {
    let s3 = S3::start();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let is_first = Arc::new(AtomicBool::new(true));
    s3.set_rule({
        let is_first = Arc::clone(&is_first);
        move |request| {
            if is_part(request) && is_first.swap(false, SeqCst) {
                released.lock().unwrap().recv().unwrap_err();
            }
            Fault::None
        }
    });
    let servers = mast_tests::nats::Servers::start(1);
    let edge = |name: &str| {
        let url = &servers.urls()[0];
        scheduled(
            &s3,
            &format!(
                "[node]\nname = '{name}'\n[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{url}'\nreplicas = 1"
            ),
        )
    };
    let mut first = edge("first");
    first.until("its upload", || !is_first.load(SeqCst));
    let listings = || count(&s3, |request| request.contains("list-type"));
    let before = listings();
    let second = edge("second");
    let uploads = || count(&s3, |request| request.contains("uploads="));
    // An edge that takes a backup lists three times before its upload.
    second.until("four checks", || listings() >= before + 4 || uploads() > 1);
    assert_eq!(uploads(), 1);
    first.kill();
    second.until("its backup", || second.log().contains("scheduled backup complete"));
    drop(release);
    assert_eq!(s3.names("site").len(), 1);
}

/// The command of docs/backup.md that starts with `start`.
fn from_manual(start: &str) -> String {
    let page = fs::read_to_string(mast_tests::broker::workspace().join("docs/backup.md")).unwrap();
    page.lines().find(|line| line.starts_with(start)).expect(start).to_owned()
}

#[test]
fn a_cluster_that_has_lost_all_disks_returns_from_s3_by_the_manual() {
    let s3 = S3::start();
    let mut cluster = Cluster::prepared("");
    for edge in &mut cluster.edges {
        s3.configure(edge);
    }
    let mut cluster = cluster.launched();
    let [api, _] = cluster.apis();
    subscribe_and_leave(&cluster.edges[0], "device", "commands");
    assert_eq!(cluster.edges[1].client("writer").retain("commands", "saved", 1), 0);
    api.run(&["ban", "add", "--client-id", "banned"]);
    for edge in &cluster.edges {
        let config = fs::read_to_string(edge.dir().join("mast.toml")).unwrap();
        edge.write("mast.toml", &format!("{config}\n[backup]\n{}\n", from_manual("dir = \"s3://")));
        assert!(edge.reload());
    }
    cluster.edges[0]
        .until("a backup that both edges list", || api.get("/api/v1/backups").items("node").len() == 2);
    assert_eq!(s3.names("production").len(), 1);

    for node in cluster.edges.iter_mut().chain(&mut cluster.cores) {
        let servers = mast_tests::cluster::servers(node);
        node.kill();
        node.until("the end of its server", || {
            !servers.iter().copied().any(mast_tests::cluster::is_running_server)
        });
        fs::remove_dir_all(node.data_dir()).unwrap();
    }

    let edge = &cluster.edges[0];
    assert_contains(
        &sh(edge, &s3.script(&from_manual("mast restore s3://backups/production --check"))),
        &["sessions: 1"],
    );
    cluster.cores.iter_mut().for_each(Broker::spawn);
    cluster.cores.iter_mut().for_each(Broker::wait_ready);
    let restore = from_manual("mast restore s3://backups/production -c");
    let server = mast_tests::nats::binary();
    sh(&cluster.cores[0], &s3.script(&format!("{restore} --data-dir data --nats-server {server:?}")));
    cluster.edges.iter_mut().for_each(Broker::spawn);
    cluster.edges.iter_mut().for_each(Broker::wait_ready);

    let mut device = Connect::v5("device").persistent().open(&cluster.edges[1]);
    assert_eq!(device.message().text(), "saved");
    assert_contains(&api.run(&["ban", "list"]), &["banned"]);
}
