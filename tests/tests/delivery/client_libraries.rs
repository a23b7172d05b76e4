//! The HiveMQ and Paho client libraries for Java and Go, through the drivers in `tests/clients`.
//!
//! A driver's arguments are the library, the host and the port. It reads one command per line:
//!
//! | Command | Response |
//! | --- | --- |
//! | `connect` | `connected SESSION_PRESENT` |
//! | `subscribe FILTER QOS` | `subscribed` |
//! | `publish TOPIC QOS COUNT` | `published`, once the numbers below the count are acknowledged |
//!
//! It also prints `message TOPIC QOS PAYLOAD` and `disconnected`. Its session is persistent, and it never reconnects by
//! itself.

use crate::support::*;
use mast_tests::line_process::{LineProcess, installed, java};
use mast_tests::{Broker, Connect};
use std::collections::VecDeque;
use std::process::Command;

const BURST: usize = 1000;
/// More than the broker sends without an acknowledgement.
const BACKLOG: usize = 100;

#[derive(Clone, Copy)]
enum Library {
    Java(&'static str),
    Go(&'static str),
}

struct Driver {
    process: LineProcess,
    /// Messages that arrived before a command's response.
    messages: VecDeque<String>,
}

impl Driver {
    fn connect(library: Library, broker: &Broker) -> Driver {
        let address = broker.address();
        let server = [address.ip().to_string(), address.port().to_string()];
        let process = match library {
            Library::Java(name) => {
                LineProcess::start(java("java-clients").args(["Driver", name]).args(server))
            }
            Library::Go(name) => {
                LineProcess::start(Command::new(installed("go-clients/driver")).arg(name).args(server))
            }
        };
        let mut driver = Driver { process, messages: VecDeque::new() };
        driver.run("connect", "connected false");
        driver
    }

    #[track_caller]
    fn run(&mut self, command: &str, response: &str) {
        self.process.send(command);
        let mut line = self.process.receive(response);
        while line.starts_with("message ") {
            self.messages.push_back(line);
            line = self.process.receive(response);
        }
        assert_eq!(line, response, "after `{command}`");
    }

    #[track_caller]
    fn expect(&mut self, event: &str) {
        let line = self.messages.pop_front().unwrap_or_else(|| self.process.receive(event));
        assert_eq!(line, event);
    }

    #[track_caller]
    fn expect_numbers(&mut self, topic: &str, qos: u8, count: usize) {
        for number in 0..count {
            self.expect(&format!("message {topic} {qos} {number}"));
        }
    }
}

/// The bursts come last, so that no acknowledgement is in flight at the restart and any duplicate is an error.
fn check_session_and_bursts(library: Library) {
    let mut broker = Broker::start();
    let mut driver = Driver::connect(library, &broker);
    driver.run("subscribe t/# 2", "subscribed");
    broker.restart();
    driver.expect("disconnected");

    let mut writer = broker.client("");
    for qos in [1, 2] {
        for number in 0..BACKLOG {
            assert_eq!(writer.publish("t/backlog", number.to_string(), qos), 0);
        }
    }
    broker.crash();
    driver.run("connect", "connected true");
    for qos in [1, 2] {
        driver.expect_numbers("t/backlog", qos, BACKLOG);
    }

    for qos in [0, 1, 2] {
        driver.run(&format!("publish t/burst {qos} {BURST}"), "published");
        driver.expect_numbers("t/burst", qos, BURST);
    }
    driver.run("publish t/end 2 1", "published");
    driver.expect_numbers("t/end", 2, 1);
}

/// MQTT 3.1.1 has no Receive Maximum, so a client may send every PUBLISH before its first PUBREL.
fn check_large_qos_2_burst(library: Library) {
    const COUNT: usize = 10_000;
    let broker = Broker::with("[offline]\napplication_clients = ['reader']");
    subscribe_and_leave(&broker, "reader", "t");
    Driver::connect(library, &broker).run(&format!("publish t 2 {COUNT}"), "published");
    broker.client("").publish("t", "end", 1);
    let mut reader = Connect::v5("reader").persistent().open(&broker);
    for number in 0..COUNT {
        assert_eq!(reader.message().text(), number.to_string());
    }
    assert_eq!(reader.message().text(), "end");
}

#[test]
fn hivemq_3_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Java("hivemq3"));
}

#[test]
fn hivemq_5_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Java("hivemq5"));
}

#[test]
fn paho_java_3_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Java("paho3"));
}

#[test]
fn paho_java_5_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Java("paho5"));
}

#[test]
fn paho_go_3_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Go("paho3"));
}

#[test]
fn paho_go_5_resumes_its_session_and_exchanges_bursts() {
    check_session_and_bursts(Library::Go("paho5"));
}

#[test]
fn hivemq_3_publishes_10000_qos_2_messages_on_one_connection() {
    check_large_qos_2_burst(Library::Java("hivemq3"));
}

#[test]
fn paho_go_3_publishes_10000_qos_2_messages_on_one_connection() {
    check_large_qos_2_burst(Library::Go("paho3"));
}
