//! librdkafka's mock cluster of three brokers, read with kcat.

use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// The mock cluster's only topic.
pub const TOPIC: &str = "mqtt";

/// A running mock cluster, killed on drop.
pub struct Kafka {
    child: Child,
    addresses: String,
}

impl Kafka {
    /// Starts the cluster on loopback.
    pub fn start() -> Kafka {
        let mut child = Command::new(crate::broker::target_dir().join("real-clients/venv/bin/python"))
            .arg(crate::broker::workspace().join("tests/clients/kafka_mock.py"))
            .arg(TOPIC)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("tests/setup.sh installs confluent-kafka");
        let mut addresses = String::new();
        BufReader::new(child.stdout.take().expect("a pipe"))
            .read_line(&mut addresses)
            .expect("the addresses");
        Kafka { child, addresses: addresses.trim().into() }
    }

    /// Returns the broker URLs for a connector's settings.
    pub fn urls(&self) -> Vec<String> {
        self.addresses.split(',').map(|address| format!("kafka://{address}")).collect()
    }

    /// Stops or resumes all its brokers.
    pub fn set_frozen(&self, frozen: bool) {
        kill_process(Pid::from_child(&self.child), if frozen { Signal::STOP } else { Signal::CONT })
            .expect("a signal");
    }

    /// Returns every record, in kcat's `format`.
    pub fn records(&self, format: &str) -> Vec<String> {
        let arguments = ["-C", "-e", "-q", "-b", &self.addresses, "-t", TOPIC, "-f", &format!("{format}\\n")];
        let output = Command::new("kcat").args(arguments).output().expect("tests/setup.sh installs kcat");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
