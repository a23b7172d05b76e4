//! Hardening cases H21 to H28, for the whole process: hashing, logging, the admin port, memory, the store and
//! privileges. `store_faults.rs` tests store faults (H25) in more depth.

use std::io::Write;
use std::path::Path;

use mast_core::codec::SubOptions;
use mast_tests::{
    Broker, Client, Connect, Version,
    broker::{DEADLINE, workspace},
    client::{Event, Out, qos},
    raw,
    two_tenants::runs_once,
    ws::{self},
};

const MIB: u64 = 1 << 20;

fn options(max_qos: u8) -> SubOptions {
    SubOptions::new(qos(max_qos))
}

#[test]
fn h21_many_similar_filters_are_subscribed_and_matched_correctly() {
    // The hash is seeded per process, so clients cannot predict collisions. A black-box test can only check that many
    // similar keys work.
    let broker = Broker::start();
    let mut c = broker.client("c");
    for block in 0..20 {
        let names: Vec<String> =
            (0..1000).map(|n| format!("{:016x}", u64::from(block * 1000u32 + n) << 40)).collect();
        let filters: Vec<_> = names.iter().map(|n| (n.as_str(), options(0))).collect();
        assert!(c.subscribe_all(&filters, &[]).codes().iter().all(|c| *c == 0));
    }
    broker.client("p").publish(&format!("{:016x}", 19_999u64 << 40), "x", 0);
    assert_eq!(c.message().text(), "x");
}

#[test]
fn h22_clients_cannot_flood_or_forge_the_log() {
    let broker = Broker::start();
    let before = broker.log().lines().count();
    for n in 0..300 {
        let mut c = Client::on(broker.tcp(), Version::V5);
        c.send_bytes(&raw::packet(0x10, &[0xFF; 20]));
        c.expect_closed();
        if n % 3 == 0 {
            let mut c = broker.client(&format!("evil\u{1b}[31m{}", "x".repeat(2000)));
            c.send_bytes(&[0x30, 0]);
            c.expect_closed();
        }
    }
    let log = broker.log();
    let lines = log.lines().count() - before;
    assert!(lines < 100, "{lines} lines for 400 bad clients");
    assert!(!log.contains('\u{1b}') && log.lines().all(|l| l.len() < 1000), "{log}");
    let (_, metrics) = broker.http("/metrics").expect("metrics");
    assert!(!metrics.contains("evil"));
    broker.until("suppressed log lines", || broker.metric("mast_log_held_back_total") >= 100.0);
    broker.until("counted violations", || broker.metric("mast_violations_total") >= 100.0);
}

#[test]
fn h23_metrics_are_served_on_a_separate_port_and_can_require_a_token() {
    let broker = Broker::with("[admin]\ntoken = \"t0ken\"\n");
    assert_eq!(broker.http_with("/metrics", "").expect("an answer").0, 401);
    assert_eq!(broker.http_with("/metrics", "Authorization: Bearer wrong\r\n").expect("an answer").0, 401);
    assert_eq!(broker.http_with("/metrics", "Authorization: Bearer t0ken\r\n").expect("an answer").0, 200);
    assert_eq!(broker.http("/livez").expect("an answer").0, 200);
    assert_eq!(broker.http("/readyz").expect("an answer").0, 200);
    // The token is not logged, and the MQTT port does not answer HTTP.
    assert!(!broker.log().contains("t0ken"));
    let mut tcp = ws::tcp(broker.address());
    tcp.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").expect("sent");
    assert!(raw::until_closed(&mut tcp).is_empty());
}

#[test]
fn h24_near_the_memory_budget_no_new_session_is_accepted() {
    // 1 MiB is less than the process itself needs.
    let broker = Broker::with("[limits]\nmemory_budget = \"1MiB\"\n");
    for connect in [Connect::v5("c"), Connect::v311("c")] {
        broker.until("the refusal", || {
            let mut c = connect.start_on(broker.tcp());
            match c.read(DEADLINE) {
                Event::Packet(connack) => connack.reason() != 0,
                Event::Closed => true,
                Event::Nothing => false,
            }
        });
    }
    assert!(broker.metric_sum("mast_connections_refused_total") > 0.0);
}

#[test]
fn h24_critical_memory_pressure_disconnects_only_the_largest_qos0_consumers() {
    runs_once("it fills the memory of the whole broker");
    let broker = Broker::start();
    let (mut stalled, mut quiet) = (broker.client("stalled"), broker.client("quiet"));
    let mut persistent_reader = Connect::v5("owed").persistent().open(&broker);
    stalled.subscribe("t", 0);
    quiet.subscribe("u", 0);
    persistent_reader.subscribe("t", 1);
    let mut p = broker.client("p");
    broker.until("two full sockets", || {
        (0..20).for_each(|_| {
            p.publish("t", vec![b'x'; 100_000], 0);
        });
        p.ping();
        broker.dropped("slow_consumer_qos0") >= 100.0
    });
    broker.configure("[limits]\nmemory_budget = \"1MiB\"\n");
    assert!(broker.reload());
    broker.until("the disconnect", || broker.metric("mast_connections_cut_total{reason=\"memory\"}") == 1.0);
    quiet.ping();
    broker.until("the other clients to remain", || {
        broker.metric("mast_tenant_connections{tenant=\"default\"}") == 3.0
            && broker.metric("mast_memory_pressure") == 3.0
    });
    broker.configure("");
    assert!(broker.reload());
    p.ping();
    persistent_reader.expect_publish();
}

#[test]
fn h25_a_full_store_refuses_durable_writes_reports_unready_serves_qos0_and_recovers() {
    let broker = Broker::with(
        "[store]\nsegment_size = \"1MiB\"\nmax_bytes = \"8MiB\"\nmin_age = \"0s\"\ncheckpoint_bytes = \"1MiB\"\n",
    );
    let connect = Connect::v5("s").persistent();
    let mut s = connect.open(&broker);
    s.subscribe("t", 1);
    s.disconnect();
    let mut p = broker.client("p");
    let body = vec![b'x'; 64 << 10];
    let stored = (0..400).take_while(|_| p.publish("t", &body, 1) < 0x80).count();
    assert!((10..400).contains(&stored), "{stored} messages of 64 KiB in 8 MiB");
    broker.until("/readyz to return 503", || broker.http("/readyz").is_some_and(|(s, _)| s == 503));
    assert!([0x97, 0x80].contains(&p.publish("t", &body, 2)));
    let mut old = broker.client_of(Version::V311, "old");
    old.send_publish(&Out { topic: "t", payload: &body, qos: 1, ..Out::default() });
    old.expect_end(0);
    let mut reader = broker.client("reader");
    reader.subscribe("u", 0);
    p.publish("u", "still", 0);
    assert_eq!(reader.message().text(), "still");
    // Delivering the backlog frees the space.
    let mut s = connect.open(&broker);
    for _ in 0..stored {
        assert_eq!(s.message().payload.len(), body.len());
    }
    broker.until("space to return", || p.publish("t", "x", 1) < 0x80);
    assert_eq!(s.message().text(), "x");
    broker.until("/readyz to return 200", || broker.http("/readyz").is_some_and(|(s, _)| s == 200));
}

#[test]
fn h26_core_dumps_are_disabled() {
    let broker = Broker::start();
    let limits = broker.proc("limits");
    let line = limits.lines().find(|l| l.starts_with("Max core file size")).expect("the limit");
    assert_eq!(line.split_whitespace().nth(4), Some("0"), "{line}");
}

/// The files that may contain unsafe code, and why. Only the first three are part of a shipped crate.
const UNSAFE_FILES: [(&str, &str); 7] = [
    ("shell/admin/src/thread_safety.rs", "states Send and Sync, and has the compiler check each field"),
    ("shell/obs/src/reclaim.rs", "mimalloc's option defaults and madvise have no safe interface"),
    ("shell/store/src/files/uring.rs", "the kernel reads a write's buffer after the call has returned"),
    ("benches/benches/topic_index.rs", "a benchmark's global allocator counts bytes"),
    ("benches/load/src/sys.rs", "the load generator's exact system calls are part of what is measured"),
    ("core/tests/topic_memory.rs", "a test's global allocator counts bytes"),
    ("shell/obs/src/allocator.rs", "its test calls the allocator directly"),
];

/// The length of the comment or literal at the start of `rest`, if there is one.
fn text_len(rest: &str) -> Option<usize> {
    let through =
        |from: usize, end: &str| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
    if let Some(raw) = rest.strip_prefix('r').filter(|raw| raw.trim_start_matches('#').starts_with('"')) {
        let hashes = raw.find('"')?;
        Some(through(hashes + 2, &format!("\"{}", &raw[..hashes])))
    } else if let Some(string) = rest.strip_prefix('"') {
        let mut escaped = false;
        let closes = |c: char| {
            let closes = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            closes
        };
        string.find(closes).map(|at| at + 2)
    } else if rest.starts_with("//") {
        Some(through(2, "\n"))
    } else if rest.starts_with("/*") {
        Some(through(2, "*/"))
    } else {
        // Only the characters that could be mistaken for the start of a string matter.
        ["'\"'", "'\\\"'"].into_iter().find(|quote| rest.starts_with(quote)).map(str::len)
    }
}

/// Whether the code contains the keyword `unsafe`, or names its lint anywhere but in `deny` or `forbid`.
fn has_unsafe(mut source: &str) -> bool {
    let mut code = String::new();
    while let Some(next) = source.chars().next() {
        let skipped = text_len(source);
        code.push(if skipped.is_some() { ' ' } else { next });
        source = &source[skipped.unwrap_or(next.len_utf8())..];
    }
    let code = code.replace("deny(unsafe_code)", "").replace("forbid(unsafe_code)", "");
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .any(|word| word == "unsafe" || word == "unsafe_code")
}

#[test]
fn h27_the_search_for_unsafe_code_finds_every_form_and_ignores_text() {
    for source in [
        "fn f() { let x = unsafe{g()}; }",
        "pub unsafe\nfn f() {}",
        "unsafe impl Send for T {}",
        "unsafe trait T {}",
        "unsafe extern \"C\" {}",
        "#[unsafe(no_mangle)] fn f() {}",
        "macro_rules! m { () => { unsafe {} } }",
        "#![allow(unused, unsafe_code)]",
        "#[cfg_attr(unix, expect(unsafe_code))] mod m;",
        r##"f('"', "//\\", r#"a"b\"#, /* " */ '\"'); unsafe {} "end""##,
    ] {
        assert!(has_unsafe(source), "{source}");
    }
    assert!(!has_unsafe("#![forbid(unsafe_code)]\n/// unsafe\nfn unsafe_name() { \"unsafe {\"; } // unsafe"));
}

#[test]
fn h27_unsafe_code_is_only_in_the_listed_files() {
    let (root, mut found) = (workspace(), Vec::new());
    let read = |path: &Path| std::fs::read_to_string(path).expect("a text file");
    let mut pending = vec![root.clone()];
    while let Some(path) = pending.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            // Cargo marks its build directories with this file.
            let generated = path.join("CACHEDIR.TAG").exists() || path == root.join("target");
            if path == root || !(generated || name.starts_with('.') || name == "node_modules") {
                pending.extend(path.read_dir().expect("a directory").map(|e| e.expect("an entry").path()));
            }
        } else if name.ends_with(".rs") && has_unsafe(&read(&path)) {
            found.push(path.strip_prefix(&root).expect("below the root").display().to_string());
        } else if name == "Cargo.toml" {
            assert!(
                read(&path).contains("[lints]\nworkspace = true") || path == root.join(&*name),
                "{path:?}"
            );
        }
    }
    let mut allowed = UNSAFE_FILES.map(|(file, _reason)| file);
    allowed.sort_unstable();
    found.sort();
    assert_eq!(found, allowed);
    assert!(read(&root.join("Cargo.toml")).contains("unsafe_code = \"deny\""));
    assert!(root.join("deny.toml").is_file());
}

#[test]
fn h28_a_single_node_listens_only_on_its_configured_ports() {
    // A single node does not use NATS, so no NATS port may be open.
    let broker = Broker::start();
    let sockets = |table: &str| {
        let mine: Vec<String> = std::fs::read_dir(format!("/proc/{}/fd", broker.id()))
            .expect("the broker's files")
            .filter_map(|e| std::fs::read_link(e.ok()?.path()).ok())
            .filter_map(|l| Some(l.to_str()?.strip_prefix("socket:[")?.trim_end_matches(']').to_owned()))
            .collect();
        let all = broker.proc(table);
        let listening = all.lines().skip(1).filter(|l| l.split_whitespace().nth(3) == Some("0A"));
        let own =
            listening.filter(|l| l.split_whitespace().nth(9).is_some_and(|i| mine.iter().any(|m| m == i)));
        let mut ports: Vec<u16> = own
            .filter_map(|l| u16::from_str_radix(l.split_whitespace().nth(1)?.rsplit(':').next()?, 16).ok())
            .collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    };
    assert_eq!(sockets("net/tcp"), [1883, 18083]);
    assert_eq!(sockets("net/tcp6"), [0u16; 0]);
    assert!(broker.rss() < 256 * MIB);
}
