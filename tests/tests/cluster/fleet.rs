//! Offline devices with queued commands, and the means to damage the cluster that holds them.

use crate::support::{publish, publish_many, subscribe_and_leave};
use mast_tests::cluster::{Cluster, is_running_server, servers};
use mast_tests::nats_client::NatsClient;
use mast_tests::{Broker, Connect};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const DEVICES: usize = 20;

#[derive(Default)]
pub struct Fleet {
    sent: usize,
    received: usize,
}

impl Fleet {
    pub fn with_commands(edge: &Broker) -> Fleet {
        (0..DEVICES).for_each(|n| subscribe_and_leave(edge, &format!("device{n}"), &format!("command/{n}")));
        let mut fleet = Fleet::default();
        fleet.send(edge);
        fleet
    }

    /// Queues five commands for each device.
    pub fn send(&mut self, edge: &Broker) {
        wait_for_acknowledgement(edge);
        publish_many(&mut edge.client(""), 5 * DEVICES, |n, id| {
            publish(&format!("command/{}", n % DEVICES), id, &(self.sent + n / DEVICES).to_string())
        });
        self.sent += 5;
    }

    /// Requires every session, with all its commands.
    pub fn check(&mut self, edge: &Broker) {
        wait_for_acknowledgement(edge);
        let end = format!("end of {}", self.sent);
        publish_many(&mut edge.client(""), DEVICES, |n, id| publish(&format!("command/{n}"), id, &end));
        for n in 0..DEVICES {
            let mut device = Connect::v5(&format!("device{n}")).persistent().open(edge);
            assert!(device.connack().session_present(), "device{n} has lost its session");
            let mut missing =
                BTreeSet::from_iter((self.received..self.sent).map(|number| number.to_string()));
            for message in
                std::iter::repeat_with(|| device.message()).take_while(|message| message.text() != end)
            {
                missing.remove(message.text());
            }
            assert!(missing.is_empty(), "device{n} has lost {missing:?}");
            device.disconnect();
        }
        self.received = self.sent;
    }
}

pub fn wait_for_acknowledgement(edge: &Broker) {
    edge.until("an acknowledgement", || {
        let (mut client, connack) =
            Connect::v5(&format!("probe{}", edge.address())).persistent().attempt(edge);
        connack.reason() == 0 && client.publish("probe", "x", 1) == 0
    });
}

pub fn status(cluster: &Cluster) -> Value {
    cluster.apis()[0].get("/api/v1/cluster").ok()
}

pub fn wait_for_problem(cluster: &Cluster, words: &[&str]) {
    cluster.edges[0].until(&format!("a problem with {words:?}"), || {
        status(cluster)["problems"]
            .as_array()
            .expect("problems")
            .iter()
            .any(|problem| words.iter().all(|word| problem.to_string().contains(word)))
    });
}

/// Makes a core node the leader of every stream.
pub fn make_leader(cluster: &Cluster, core: usize) {
    let name = format!("core{}", core + 1);
    cluster.cores[core].until("the leadership", || {
        let status = status(cluster);
        let streams = status["streams"].as_array().expect("streams");
        let others = Vec::from_iter(streams.iter().filter(|stream| stream["leader"] != *name));
        for stream in &others {
            let subject =
                format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", stream["name"].as_str().expect("a name"));
            let mut client = NatsClient::to(&cluster.cores[core]).expect("a server");
            client.request(&subject, &format!(r#"{{"placement":{{"preferred":"{name}"}}}}"#));
        }
        std::thread::sleep(std::time::Duration::from_millis(300));
        streams.len() >= 4 && others.is_empty()
    });
}

/// All files below a directory, in order.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all =
        Vec::from_iter(entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }));
    all.sort();
    all
}

/// Kills a node, and waits until its nats-server has followed.
pub fn kill(core: &mut Broker) {
    let children = servers(core);
    core.kill();
    core.until("the end of its server", || !children.iter().copied().any(is_running_server));
}
