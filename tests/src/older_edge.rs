//! Imitates what an edge of format level 6 leaves in an external NATS server: its registration, and the stored level.

use crate::broker::DEADLINE;
use crate::nats::Servers;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// Its name sorts before those of the tests' edges, so they leave the work of the first edge to it.
pub const NAME: &str = "0-older";
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// An edge that keeps renewing its registration. Dropping it is a crash.
pub struct OlderEdge {
    address: String,
    running: Sender<()>,
    renewals: JoinHandle<()>,
}

fn register(address: &str, is_stopped: bool) {
    let report = json!({
        "run": "1", "stopped": is_stopped, "level": 6, "acknowledged": u64::MAX, "floors": {}, "written": {},
    });
    let head = "NATS/1.0\r\nNats-Rollup: sub\r\n\r\n";
    let message = format!("{head}{report}");
    let commands = format!(
        "CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB ack 1\r\n\
         HPUB $KV.mast_state.cluster._sys.reader.{NAME} ack {} {}\r\n{message}\r\n",
        head.len(),
        message.len()
    );
    let mut stream = TcpStream::connect(address).expect("the server runs");
    stream.set_read_timeout(Some(DEADLINE)).expect("a valid timeout");
    stream.write_all(commands.as_bytes()).expect("the server reads");
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let ack = lines.find(|line| line.starts_with('{')).expect("an acknowledgement");
    assert!(!ack.contains("error"), "{ack}");
}

impl OlderEdge {
    /// Registers with the cluster that an edge has created on `servers`.
    #[must_use]
    pub fn start(servers: &Servers) -> OlderEdge {
        let address = servers.urls()[0].trim_start_matches("nats://").to_owned();
        register(&address, false);
        let (running, stop) = mpsc::channel();
        let server = address.clone();
        let renewals = std::thread::spawn(move || {
            while stop.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                register(&server, false);
            }
        });
        OlderEdge { address, running, renewals }
    }

    /// Stops as after SIGTERM.
    pub fn stop(self) {
        drop(self.running);
        self.renewals.join().expect("every renewal is stored");
        register(&self.address, true);
    }
}

fn config_of(servers: &Servers, stream: &str) -> Value {
    servers.ask(0, &format!("STREAM.INFO.{stream}")).expect("the server responds")["config"].take()
}

/// Changes the configuration of a stream.
pub fn reconfigure(servers: &Servers, stream: &str, change: impl FnOnce(&mut Value)) {
    let mut config = config_of(servers, stream);
    change(&mut config);
    let response = servers.tell(0, &format!("STREAM.UPDATE.{stream}"), &config.to_string());
    let response = response.expect("the server responds");
    assert!(response["error"].is_null(), "{response}");
}

pub fn set_format_level(servers: &Servers, level: u64) {
    reconfigure(servers, "KV_mast_state", |config| {
        config["metadata"]["mast.format"] = level.to_string().into()
    });
}

#[must_use]
pub fn format_level(servers: &Servers) -> u64 {
    let config = config_of(servers, "KV_mast_state");
    config["metadata"]["mast.format"].as_str().and_then(|level| level.parse().ok()).expect("a level")
}
