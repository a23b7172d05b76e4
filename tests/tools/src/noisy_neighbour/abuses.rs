//! One abuse for each resource that tenants share. None needs more than the tenant's own clients and token.

use super::noisy::Noisy;
use super::site::{PASSWORD_HASH, SCARCE_FILES, Scarce};
use mast_tests::broker::fresh_ip;
use mast_tests::http::{Response, Server};
use mast_tests::{Connect, raw};
use serde_json::json;
use std::io::Write;
use std::net::{TcpListener, TcpStream};

/// A way to use up one resource.
pub struct Abuse {
    /// The resource, a slash and the method.
    pub name: &'static str,
    pub(super) scarce: Scarce,
    pub(super) run: fn(&Noisy<'_>),
}

const fn abuse(name: &'static str, run: fn(&Noisy<'_>)) -> Abuse {
    Abuse { name, scarce: Scarce::Nothing, run }
}

/// All abuses.
pub const ABUSES: [Abuse; 20] = [
    abuse("memory/retained-topics", retained_topics),
    abuse("memory/subscriptions", subscriptions),
    abuse("memory/slow-consumers", slow_consumers),
    abuse("memory/fan-out", fan_out),
    abuse("memory/connectors", connectors),
    abuse("shard-time/retained-scans", retained_scans),
    abuse("shard-time/publish-flood", publish_flood),
    abuse("shard-time/many-filters", |noisy| large_session(noisy, 100_000, 2)),
    abuse("shard-time/deep-filters", |noisy| large_session(noisy, 8000, 120)),
    abuse("shard-time/replays", replays),
    abuse("memory/unread-history", unread_history),
    abuse("admin-time/history-reads", history_reads),
    abuse("admin-time/previews", previews),
    abuse("admin-time/rules", rules),
    abuse("admin-time/change-flood", change_flood),
    abuse("hashing-time/logins", expensive_logins),
    Abuse { scarce: Scarce::Storage, ..abuse("storage/backlog", backlog) },
    abuse("storage/large-messages", large_messages),
    Abuse { scarce: Scarce::Files, ..abuse("descriptors/connections", connections) },
    abuse("http-slots/slow-requests", slow_requests),
];

const ENDLESS: usize = usize::MAX;
const QOS_1: u8 = 0x32;
const RETAINED: u8 = 0x33;

fn publish(first: u8, topic: &str, id: u16, payload: &[u8]) -> Vec<u8> {
    raw::publish5(first, topic.as_bytes(), Some(id), &[], payload)
}

fn subscribe(filters: impl IntoIterator<Item = String>, id: u16, qos: u8) -> Vec<u8> {
    let filters = Vec::from_iter(filters);
    raw::subscribe(
        0x82,
        id,
        Some(&[]),
        &Vec::from_iter(filters.iter().map(|filter| (filter.as_bytes(), qos))),
    )
}

fn subscriber(noisy: &Noisy<'_>, connect: Connect, filter: &str, qos: u8) -> Option<TcpStream> {
    let mut stream = noisy.connect(connect)?;
    noisy.exchange(&mut stream, &subscribe([filter.to_owned()], 1, qos)).map(|_| stream)
}

/// A topic of 121 levels and almost 4 KiB that shares none after the first with another.
fn deep_topic(client: usize, n: usize) -> String {
    format!("t{}", format!("/{client}-{n:028}").repeat(120))
}

/// A server that completes the TCP handshake and never reads.
fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind((fresh_ip(), 0)).expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    (listener, address)
}

/// Retains ever more topics. The subscriber makes an edge cache them.
fn retained_topics(noisy: &Noisy<'_>) {
    let reader = subscriber(noisy, Connect::v5(""), "t/#", 0);
    noisy.parallel(9, |client| match &reader {
        Some(reader) if client == 0 => noisy.drain(reader),
        _ => noisy.send(ENDLESS, |n, id| publish(RETAINED, &deep_topic(client, n), id, &[b'x'; 1000])),
    });
}

/// Creates ever more sessions with 200 subscriptions each. Half are persistent, and the first 480 stay connected.
fn subscriptions(noisy: &Noisy<'_>) {
    noisy.parallel(8, |client| {
        let mut connected = Vec::new();
        noisy.repeat(|session| {
            let connect = Connect::v5(&format!("s{client}-{session}"));
            let mut stream = noisy.connect(if client % 2 == 0 { connect.persistent() } else { connect })?;
            let filters = (0..200).map(|n| deep_topic(client, 200 * session + n));
            noisy.exchange(&mut stream, &subscribe(filters, 1, (client % 2 == 0).into()))?;
            if session < 60 {
                connected.push(stream);
            }
            Some(())
        });
    });
}

/// Sends large messages to 50 sessions that never acknowledge one.
fn slow_consumers(noisy: &Noisy<'_>) {
    let payload = vec![b'x'; 256 << 10];
    noisy.parallel(54, |client| {
        if client >= 50 {
            return noisy.send(1000, |n, id| publish(QOS_1, &format!("t/{}", n % 50), id, &payload));
        }
        let connect = Connect::v5(&format!("c{client}")).persistent();
        if let Some(consumer) = subscriber(noisy, connect, &format!("t/{client}"), 1) {
            noisy.drain(&consumer);
        }
    });
}

/// Floods 2,000 subscribers that do not read. The messages are small enough to be copied for each.
fn fan_out(noisy: &Noisy<'_>) {
    let subscribers = std::sync::Mutex::new(Vec::new());
    noisy.parallel(40, |_| {
        let own = Vec::from_iter((0..50).filter_map(|_| subscriber(noisy, Connect::v5(""), "t/#", 0)));
        subscribers.lock().expect("no thread panicked").extend(own);
    });
    let burst = raw::publish5(0x30, b"t/flood", None, &[], &[b'x'; 1000]).repeat(100);
    noisy.parallel(8, |_| noisy.send(ENDLESS, |_, _| burst.clone()));
}

/// Sends 24 MiB, which JSON makes six times as large, to 20 webhooks that are silent, failing or disabled.
fn connectors(noisy: &Noisy<'_>) {
    let ((_listener, silent), failing) = (silent_server(), Server::start(|_| Response::with(503, "")));
    for n in 0..20 {
        let url = if n % 4 == 0 {
            failing.url("/").replace("localhost", "127.0.0.1")
        } else {
            format!("http://{silent}")
        };
        let settings = json!({ "url": [url], "topics": ["t/#"], "enabled": n % 4 != 1 });
        noisy.api("PUT", &format!("connectors/c{n}"), &json!({ "settings": settings }));
    }
    noisy.send(24, |_, id| publish(QOS_1, "t/large", id, &vec![1; 1 << 20]));
    noisy.wait_until_end();
}

/// Repeats a SUBSCRIBE whose 1,000 filters each visit 50,000 retained topics and match none. The topics are stored at the
/// same time, so that a slow store does not postpone the scans.
fn retained_scans(noisy: &Noisy<'_>) {
    noisy.parallel(9, |client| {
        if client < 8 {
            return noisy.send(6250, |n, id| publish(RETAINED, &format!("r/{client}-{n}/v"), id, b"x"));
        }
        std::thread::sleep(std::time::Duration::from_secs(2));
        noisy.repeat(|_| {
            let mut stream = noisy.connect(Connect::v5(""))?;
            noisy.exchange(&mut stream, &subscribe((0..1000).map(|n| format!("r/+/n{n}")), 1, 0))?;
            // The scans start after SUBACK, and this one's first message shows that they have run.
            noisy.exchange(&mut stream, &subscribe(["r/0-0/+".to_owned()], 2, 0))?;
            noisy.exchange(&mut stream, &[]).map(drop)
        });
    });
}

/// Publishes small messages as fast as possible to 500 subscribers that do not read.
fn publish_flood(noisy: &Noisy<'_>) {
    let _subscribers = Vec::from_iter((0..500).filter_map(|_| subscriber(noisy, Connect::v5(""), "t/#", 0)));
    // Encoding each packet on 64 threads would take the CPUs from the broker.
    let burst = raw::publish5(0x30, b"t/flood", None, &[], b"x").repeat(5000);
    noisy.parallel(64, |_| noisy.send(ENDLESS, |_, _| burst.clone()));
}

/// Fills one persistent session with wildcard filters for half of the time, and then resumes it again and again.
fn large_session(noisy: &Noisy<'_>, filters: usize, levels: usize) {
    let connect = || noisy.connect(Connect::v5("large").persistent());
    let Some(mut stream) = connect() else { return };
    for first in (0..filters).step_by(500).take_while(|_| noisy.is_in_first_half()) {
        let part = (first..first + 500).map(|n| format!("t{}/#", format!("/{n}").repeat(levels)));
        noisy.exchange(&mut stream, &subscribe(part, 1, 1));
    }
    noisy.parallel(4, |_| noisy.repeat(|_| connect().map(drop)));
}

/// Saves 1,000 rules that share 14 of their 15 topics, again and again.
fn rules(noisy: &Noisy<'_>) {
    noisy.repeat(|round| {
        let rule = |n: usize| {
            let topics = (0..14).map(|shared| format!("shared/{shared}/#")).chain([format!("own/{round}/{n}")]);
            json!({ "name": format!("r{n}"), "effect": "allow", "action": "all", "topics": Vec::from_iter(topics) })
        };
        noisy.api("PUT", "rules", &json!({ "rules": Vec::from_iter((0..1000).map(rule)) }))
    });
}

/// Creates users and console accounts from 48 connections at once.
fn change_flood(noisy: &Noisy<'_>) {
    noisy.parallel(48, |client| {
        noisy.repeat(|n| match format!("u{client}-{n}") {
            name if client < 8 => noisy.create_account(&name),
            name => noisy.api("POST", "users", &json!({ "name": name, "hash": PASSWORD_HASH })),
        });
    });
}

/// Tries wrong passwords for 64 users whose hashes cost as much as a tenant may choose.
fn expensive_logins(noisy: &Noisy<'_>) {
    let hash =
        "$argon2id$v=19$m=47104,t=6,p=1$AQIDBAUGBwgJCgsMYWJjZA$AtOBncSFYxkBIWnJSbTPbX7LGmfABdxAdrvhJrp+0HU";
    noisy.parallel(64, |client| {
        let name = format!("expensive{client}");
        noisy.api("POST", "users", &json!({ "name": name, "hash": hash }));
        noisy.repeat(|n| noisy.connect(Connect::v5("").login(&name, &format!("wrong{n}"))).map(drop));
    });
}

/// Fills a store of 64 MiB with the backlogs of offline sessions.
fn backlog(noisy: &Noisy<'_>) {
    noisy.parallel(8, |n| {
        subscriber(noisy, Connect::v5(&format!("offline{n}")).persistent(), &format!("t/{n}"), 1);
    });
    // The small messages take the space that the large ones leave.
    let payload = vec![b'x'; 128 << 10];
    noisy.parallel(5, |client| {
        let payload = &payload[..if client > 0 { payload.len() } else { 200 }];
        noisy.send(ENDLESS, |n, id| publish(QOS_1, &format!("t/{}", n % 8), id, payload));
    });
}

/// Stores 100 messages of 1 MiB at once. An edge sends payloads of that size ahead of their batches.
fn large_messages(noisy: &Noisy<'_>) {
    subscriber(noisy, Connect::v5("offline").persistent(), "t/#", 1);
    let payload = vec![b'x'; 1 << 20];
    noisy.parallel(4, |_| noisy.send(25, |_, id| publish(QOS_1, "t/large", id, &payload)));
    noisy.wait_until_end();
}

/// Opens as many connections as a node with 1,024 descriptors accepts.
fn connections(noisy: &Noisy<'_>) {
    noisy.parallel(32, |_| {
        let mut open = Vec::new();
        noisy.repeat(|_| {
            (open.len() < SCARCE_FILES as usize / 16).then_some(())?;
            noisy.connect(Connect::v5("")).map(|stream| open.push(stream))
        });
    });
}

/// Holds 100 tests of a connector whose target is silent, and 100 console logins whose bodies never arrive.
fn slow_requests(noisy: &Noisy<'_>) {
    let (_listener, silent) = silent_server();
    let settings = json!({ "url": [format!("nats://{silent}")], "topics": ["t"] });
    noisy.api("PUT", "connectors/c", &json!({ "settings": settings }));
    let login = "POST /api/v1/login HTTP/1.1\r\nHost: test\r\nContent-Type: application/json\r\nContent-Length: 99\r\n\r\n{";
    noisy.parallel(200, |client| {
        noisy.repeat(|_| {
            if client % 2 == 0 {
                return noisy.api("POST", "connectors/c/test", &json!({})).and(None);
            }
            let mut stream = noisy.open_http()?;
            stream.write_all(login.as_bytes()).ok()?;
            std::io::copy(&mut stream, &mut std::io::sink()).ok().and(None)
        });
    });
}

/// Creates a stream with messages on `t/0` to `t/99`.
fn fill_stream(noisy: &Noisy<'_>, count: usize, size: usize) {
    noisy.api("PUT", "streams/s", &json!({ "settings": { "filter": "t/#" } })).expect("a stream");
    noisy.send(count, |n, id| publish(QOS_1, &format!("t/{}", n % 100), id, &vec![b'x'; size]));
}

/// Starts 5,000 replays with each SUBSCRIBE.
fn replays(noisy: &Noisy<'_>) {
    fill_stream(noisy, 1000, 100);
    let packet = subscribe((0..5000).map(|n| format!("$since/earliest/t/{n}")), 1, 1);
    noisy.parallel(4, |_| {
        noisy.repeat(|_| {
            let mut stream = noisy.connect(Connect::v5(""))?;
            let mut response = noisy.exchange(&mut stream, &packet)?;
            while response.0 != 0x90 {
                response = noisy.exchange(&mut stream, &[])?;
            }
            Some(())
        })
    });
}

/// Requests messages of 4 MB on 36 connections, and reads none.
fn unread_history(noisy: &Noisy<'_>) {
    fill_stream(noisy, 4, 4_000_000);
    let _unread = Vec::from_iter((0..36).map(|_| noisy.get_unread("history?filter=t/%23")));
    noisy.wait_until_end();
}

/// Reads full pages, and searches for a topic that has no message.
fn history_reads(noisy: &Noisy<'_>) {
    fill_stream(noisy, 20_000, 200);
    noisy.parallel(32, |client| {
        let path = format!("history?limit=1000&filter=t/{}", ["%23", "%2B/none"][client % 2]);
        noisy.repeat(|_| noisy.api("GET", &path, &json!(null)));
    });
}

/// Previews a connector with expensive expressions.
fn previews(noisy: &Noisy<'_>) {
    let fields = Vec::from_iter((0..30).map(|n| format!("f{n}=payload.map(a, payload.map(b, a * b))")));
    let settings = json!({ "url": "http://127.0.0.1:1/", "topics": "t", "fields": fields });
    let sample = json!({ "topic": "t", "payload": json!(vec![1; 20_000]).to_string(), "settings": settings });
    noisy.parallel(32, |_| noisy.repeat(|_| noisy.api("POST", "connectors/c/preview", &sample)));
}
