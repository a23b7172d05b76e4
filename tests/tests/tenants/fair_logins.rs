//! Tenants share password hashing, the authentication server and the node's connections.

use crate::support::{assert_contains, login, sh, start_after};
use mast_tests::client::Event;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

/// A `$7$` hash that takes several seconds to check.
fn slow_hash() -> String {
    format!("$7$10000000$c2FsdA==${}==", "A".repeat(86))
}

/// Tenant `a` has the user `slow`. Tenant `b` has `u0` to `u4`, whose hashes of `secret` take about 2 ms.
fn slow_and_quick_tenants(auth: &str) -> Broker {
    let script = format!(
        r#"echo 'slow:{}' > a; mosquitto_passwd -I 4000 -c -b one u secret; seq -f "u%g:$(cut -d: -f2 one)" 0 4 > b"#,
        slow_hash()
    );
    let tenants = "[tenant.a]\npassword_file = '{dir}/a'\n[tenant.b]\npassword_file = '{dir}/b'";
    start_after(&script, &format!("[auth]\nhash_parallel = 1\n{auth}\n{tenants}"))
}

fn start_login(broker: &Broker, user: &str, password: &str) -> Client {
    Connect::v5("").login(user, password).start_on(broker.tcp())
}

#[test]
fn thirty_accounts_created_at_once_stay_within_the_memory_budget() {
    let broker =
        Broker::with("[limits]\nmemory_budget = '256MiB'\nadmin_timeout = '5m'\n[auth]\nhash_parallel = 16");
    let api = &Api::bootstrap(&broker).for_tenant("default");
    std::thread::scope(|scope| {
        for n in 0..30 {
            let account = json!({ "name": format!("op{n}"), "role": "viewer", "password": "password" });
            scope.spawn(move || api.post("/api/v1/operators", &account).ok());
        }
    });
    let status = broker.proc("status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    let peak_kib: u64 = peak.and_then(|kib| kib.parse().ok()).expect("the peak");
    assert!(peak_kib < 256 << 10, "{peak_kib} KiB");
}

/// Memory that stayed resident would count against the budget, and could get other tenants' clients refused.
#[test]
fn a_finished_hash_leaves_no_memory_behind() {
    const HASH_BYTES: u64 = 46 << 20;
    let broker = Broker::start();
    let (api, before) = (Api::bootstrap(&broker), broker.rss());
    for name in ["ann", "bob", "eve"] {
        api.post("/api/v1/tenants/default/users", &json!({ "name": name, "password": "secret" })).ok();
        assert_eq!(login(&broker, name, "secret"), 0);
        let grown = broker.rss().saturating_sub(before);
        assert!(grown < HASH_BYTES, "{} MiB after the login of {name}", grown >> 20);
    }
}

#[test]
fn a_tenants_long_hash_does_not_delay_another_tenants_logins() {
    let broker = slow_and_quick_tenants("");
    let mut slow = ["x", "y"].map(|password| start_login(&broker, "slow", password));
    for n in 0..5 {
        assert_eq!(login(&broker, &format!("u{n}"), "secret"), 0);
    }
    assert!(slow.iter_mut().all(|client| matches!(client.read(Duration::from_millis(1)), Event::Nothing)));
}

#[test]
fn a_tenant_that_fills_the_hash_queue_is_told_the_limit_and_others_log_in() {
    let broker = slow_and_quick_tenants("hash_queue = 0");
    let mut clients = ["x", "y"].map(|password| start_login(&broker, "slow", password));
    let mut refusal = None;
    broker.until("the refusal", || {
        refusal = clients.iter_mut().find_map(|client| match client.read(Duration::from_millis(1)) {
            Event::Packet(packet) => Some(packet),
            Event::Closed | Event::Nothing => None,
        });
        refusal.is_some()
    });
    let refusal = refusal.expect("a CONNACK");
    assert_eq!(refusal.reason(), 0x97);
    assert_contains(refusal.props().reason_string().unwrap_or_default(), &["auth.hash_queue"]);
    assert_eq!(login(&broker, "u0", "secret"), 0);
}

#[test]
fn a_hash_beyond_a_cost_limit_is_refused_with_its_cause() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let create =
        |hash: &str| api.post("/api/v1/tenants/default/users", &json!({ "name": "u", "hash": hash }));
    let argon2 = |cost: &str| format!("$argon2id$v=19${cost},p=1$c2FsdHNhbHQ${}", "A".repeat(43));
    for (hash, cause) in [
        (argon2("m=262144,t=1"), "it needs 262144 KiB of memory, and the limit is 65536 KiB"),
        (argon2("m=4194304,t=1"), "the cost of this $argon2id$ hash is out of bounds"),
        (slow_hash(), "it takes about 4500 ms, and the limit is 282 ms"),
    ] {
        assert_contains(&create(&hash).text, &[cause]);
    }
    create(&argon2("m=65536,t=3")).ok();
}

#[test]
fn a_tenants_slow_requests_to_the_authentication_server_do_not_delay_another_tenant() {
    let (stall, stalled) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
    let (lock, count) = (Arc::clone(&stall), Arc::clone(&stalled));
    let server = Server::start(move |request| {
        let tenant = if request.body.contains("b:quiet") { "b" } else { "a" };
        if tenant == "a" {
            count.fetch_add(1, Ordering::SeqCst);
            drop(lock.read());
        }
        Response::ok(json!({ "result": "allow", "tenant": tenant }))
    });
    let http_auth = format!("[http_auth]\nurl = '{}'\nmax_requests = 4\ntimeout = '1m'", server.url("/"));
    let broker = Broker::with(&format!("[tenant.a]\n[tenant.b]\n{http_auth}"));
    let stalling = stall.write();
    let mut waiting = Vec::from_iter((0..8).map(|n| start_login(&broker, &format!("a:u{n}"), "x")));
    broker.until("the requests of a", || stalled.load(Ordering::SeqCst) >= 3);
    assert_eq!(login(&broker, "b:quiet", "x"), 0);
    assert_eq!(stalled.load(Ordering::SeqCst), 3);
    drop(stalling);
    assert!(waiting.iter_mut().all(|client| client.recv().reason() == 0));
}

#[test]
fn a_tenant_with_its_share_of_connections_is_told_the_limit_and_others_connect() {
    let broker = Broker::with(
        "[tenant.a]\n[tenant.b]\n[limits]\nmax_connections = 20\nconnect_timeout = '5m'\n[listener.main]\nbind = ['{ip}']\n\
         tenant = 'a'\n[listener.b]\nbind = ['{ip}']\nport = 1884\ntenant = 'b'",
    );
    let _held = Vec::from_iter((0..15).map(|_| Connect::v5("").open(&broker)));
    let (_, refusal) = Connect::v5("surplus").attempt(&broker);
    assert_eq!(refusal.reason(), 0x97);
    assert_contains(refusal.props().reason_string().unwrap_or_default(), &["limits.max_connections"]);
    assert_eq!(Connect::v311("old").attempt(&broker).1.reason(), 3);
    let listed = || sh(&broker, "mast logins refused -t a");
    broker.until("the entry", || listed().contains("surplus"));
    assert_contains(&listed(), &["fair share of connections"]);

    let _not_yet_authenticated = Vec::from_iter((0..5).map(|_| broker.tcp()));
    broker.until("a full node", || broker.metric_sum("mast_connections_open") == 20.0);
    Connect::v5("quiet").open_on(mast_tests::ws::tcp(broker.at(1884))).ping();
}

#[test]
fn the_only_tenant_of_a_node_can_use_all_connections() {
    let broker = Broker::with("[limits]\nmax_connections = 20");
    let mut held = Vec::from_iter((0..20).map(|_| Connect::v5("").open(&broker)));
    held.iter_mut().for_each(Client::ping);
}
