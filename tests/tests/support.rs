//! Setup shared by the modules of this test binary.

use mast_tests::Client;
use mast_tests::api::Response;
use mast_tests::nats::Servers;
use mast_tests::{Broker, Connect, raw};
use serde_json::Value;
use std::process::Command;

/// The number in the environment variable `name`, for longer runs, or `default`.
pub fn rounds(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Starts an edge on external NATS servers. `more` continues the `[cluster]` section.
pub fn edge(servers: &Servers, name: &str, shards: u16, more: &str) -> Broker {
    let urls = servers.urls();
    Broker::with(&format!(
        "[node]\nname = '{name}'\nshards = {shards}\n\
         [cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = {}\n{more}\n",
        urls[0],
        urls.len()
    ))
}

/// An MQTT 5 PUBLISH at QoS 1.
pub fn publish(topic: &str, id: u16, payload: &str) -> Vec<u8> {
    raw::publish5(0x32, topic.as_bytes(), Some(id), &[], payload.as_bytes())
}

/// An MQTT 5 PUBLISH at QoS 1 with RETAIN.
pub fn retain(topic: &str, id: u16, payload: &str) -> Vec<u8> {
    raw::publish5(0x33, topic.as_bytes(), Some(id), &[], payload.as_bytes())
}

/// An MQTT 5 SUBSCRIBE with one filter.
pub fn subscribe(filter: &str, id: u16, options: u8) -> Vec<u8> {
    raw::subscribe(0x82, id, Some(&[]), &[(filter.as_bytes(), options)])
}

/// A single node and a cluster of two edges, one after the other, each with 8 shards.
pub fn node_and_cluster(config: &str) -> impl Iterator<Item = Broker> {
    let config = format!("[node]\nshards = 8\n{config}");
    [Broker::with, Broker::of_cluster].into_iter().map(move |start| start(&config))
}

/// The CONNACK reason code of a login at the default listener.
pub fn login(broker: &Broker, user: &str, password: &str) -> u8 {
    Connect::v5("").login(user, password).attempt(broker).1.reason()
}

/// Runs a shell script in the broker's directory, and returns its success and both outputs. It finds `mast` on the
/// PATH and the broker at `$HOST`, and has the bootstrap token.
pub fn try_sh(broker: &Broker, script: &str) -> (bool, String) {
    let bin = mast_tests::broker::binary().parent().expect("a directory").display();
    let output = Command::new("bash")
        .args(["-ec", &format!("exec 2>&1; PATH='{bin}':$PATH; {script}")])
        .current_dir(broker.dir())
        .env("HOST", broker.admin().ip().to_string())
        .env("MAST_ADMIN", broker.admin().to_string())
        .env(
            "MAST_TOKEN",
            std::fs::read_to_string(broker.data_dir().join("bootstrap-token")).unwrap_or_default(),
        )
        .output()
        .expect("bash runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Like [`try_sh`] for a script that must succeed.
#[track_caller]
pub fn sh(broker: &Broker, script: &str) -> String {
    let (success, output) = try_sh(broker, script);
    assert!(success, "{script}: {output}");
    output
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in: {text}");
}

pub const JWT_SECRET: &str = "0123456789abcdef0123456789abcdef0123";

/// An HS256 token of the user `ann` in the default tenant, with `changes` to its claims.
pub fn jwt(secret: &[u8], changes: &serde_json::Value) -> String {
    let mut claims = serde_json::json!({ "sub": "ann", "tenant": "default", "exp": 9_000_000_000_u64 });
    changes.as_object().into_iter().flatten().for_each(|(name, value)| claims[name] = value.clone());
    let key = jsonwebtoken::EncodingKey::from_secret(secret).expect("a key");
    jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token")
}

/// Starts a broker after `script` has created its files.
pub fn start_after(script: &str, config: &str) -> Broker {
    let mut broker = Broker::prepared();
    sh(&broker, script);
    broker.configure(config);
    broker.launch();
    broker
}

/// Creates an offline session with one QoS 1 subscription.
pub fn subscribe_and_leave(broker: &Broker, client: &str, filter: &str) {
    let mut client = Connect::v5(client).persistent().open(broker);
    client.subscribe(filter, 1);
    client.disconnect();
}

/// Sends QoS 1 messages in pipelined bursts. `packet` gets the message's number and its packet ID.
pub fn publish_many(writer: &mut Client, count: usize, packet: impl Fn(usize, u16) -> Vec<u8>) {
    let window = writer.connack().props().receive_maximum().map_or(1000, usize::from);
    for numbers in Vec::from_iter(0..count).chunks(window) {
        writer.send_bytes(&(1..).zip(numbers).flat_map(|(id, n)| packet(*n, id)).collect::<Vec<_>>());
        (1..=numbers.len() as u16).for_each(|id| assert_eq!(writer.finish_publish(id, 1), 0));
    }
}

/// The number of messages in all log partitions, including markers.
pub fn logged(api: &mast_tests::Api) -> u64 {
    let status = api.get("/api/v1/cluster").ok();
    let streams = status["streams"].as_array().expect("streams").iter();
    streams
        .filter(|stream| stream["name"].to_string().contains("_LOG_"))
        .filter_map(|stream| stream["messages"].as_u64())
        .sum()
}

/// A browser that is logged in to the console.
pub struct Browser {
    api: mast_tests::Api,
    pub cookie: String,
    pub csrf: String,
}

impl Browser {
    pub fn attempt(broker: &Broker, credentials: &Value) -> Response {
        mast_tests::Api::at(broker, "").send(
            "POST",
            "/api/v1/login",
            "Content-Type: application/json\r\n",
            credentials.to_string().as_bytes(),
        )
    }

    pub fn log_in(broker: &Broker, credentials: &Value) -> Browser {
        let answer = Browser::attempt(broker, credentials);
        let csrf = answer.ok()["csrf_token"].as_str().expect("a CSRF token").to_owned();
        Browser { api: mast_tests::Api::at(broker, ""), cookie: answer.cookie.expect("a cookie"), csrf }
    }

    /// Creates an account named after its role, and logs in.
    pub fn with_role(broker: &Broker, tenant: Option<&str>, role: &str) -> Browser {
        let account =
            serde_json::json!({ "name": role, "role": role, "tenant": tenant, "password": "password" });
        let id = &mast_tests::Api::bootstrap(broker).post("/api/v1/operators", &account).ok()["id"];
        Browser::log_in(broker, &serde_json::json!({ "name": id, "password": "password" }))
    }

    pub fn headers(&self) -> String {
        format!("Cookie: other=1; {}\r\nX-CSRF-Token: {}\r\n", self.cookie, self.csrf)
    }

    pub fn send(&self, method: &str, path: &str, body: &str) -> Response {
        self.api.send(method, &format!("/api/v1{path}"), &self.headers(), body.as_bytes())
    }
}

/// Like [`try_sh`] for a script that must fail.
#[track_caller]
pub fn sh_fails(broker: &Broker, script: &str) -> String {
    let (success, output) = try_sh(broker, script);
    assert!(!success, "{script}: {output}");
    output
}

/// Runs the broker with libfaketime from its next start on.
pub fn use_fake_clock(broker: &mut Broker) {
    broker.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
    broker.env("FAKETIME_TIMESTAMP_FILE", &broker.dir().join("offset").to_string_lossy());
    broker.env("FAKETIME_CACHE_DURATION", "1");
    broker.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    set_clock(broker, 0);
}

/// `offset` is the distance from the real time, in seconds.
pub fn set_clock(broker: &Broker, offset: i64) {
    let file = broker.write("next-offset", &format!("{offset:+}\n"));
    std::fs::rename(file, broker.dir().join("offset")).expect("a rename");
}
