//! `mast soak` tells a restart from a loss of data.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use mast_tests::Broker;
use mast_tests::broker::binary;
use mast_tests::line_process::LineProcess;
use rustix::process::Signal;
use serde_json::Value;

fn command(broker: &Broker) -> Command {
    command_for(broker.address())
}

fn command_for(address: SocketAddr) -> Command {
    let mut command = Command::new(binary());
    command.args(["soak", "--json", "--pairs=1", "--duration=3600"]);
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    command
}

/// Waits for a second message, which the publisher sends only after the first was acknowledged.
fn wait_for_traffic(broker: &Broker) {
    let mut watcher = broker.client("watcher");
    watcher.subscribe("soak/#", 0);
    watcher.message();
    watcher.message();
}

fn report_after(timeout: &str, failure: impl FnOnce(&mut Broker)) -> Value {
    let mut broker = Broker::start();
    let checker = LineProcess::start(command(&broker).args(["--timeout", timeout]));
    wait_for_traffic(&broker);
    failure(&mut broker);
    wait_for_traffic(&broker);
    stop(&checker)
}

#[test]
fn a_crash_shows_as_reconnects_without_loss() {
    let report = report_after("60", Broker::crash);
    assert!(report["acknowledged"].as_u64() >= Some(2), "{report}");
    assert!(report["reconnects"].as_u64() >= Some(2), "{report}");
    for field in ["lost", "unacknowledged", "out_of_order", "foreign", "sessions_left"] {
        assert_eq!(report[field], 0, "{field}: {report}");
    }
}

#[test]
fn a_deleted_store_shows_as_loss() {
    let report = report_after("1", |broker| {
        broker.kill();
        std::fs::remove_dir_all(broker.data_dir()).expect("the data directory");
        broker.launch();
    });
    assert!(report["lost"].as_u64() > Some(0), "{report}");
}

#[test]
fn bad_arguments_and_a_stopped_broker_are_errors() {
    let mut broker = Broker::start();
    broker.kill();
    for (argument, code) in [("-q0", 2), ("--rate=0", 2), ("--also=:x", 2), ("-t#", 2), ("-q1", 1)] {
        let output = command(&broker).arg(argument).output().expect("mast runs");
        assert_eq!(output.status.code(), Some(code), "{argument}: {output:?}");
    }
}

/// Starts a run that sends one message a second, and kills the broker between two of them.
fn kill_between_messages(broker: &mut Broker, timeout: &str) -> LineProcess {
    let checker = LineProcess::start(command(broker).args(["--rate=1", "--timeout", timeout]));
    wait_for_traffic(broker);
    std::thread::sleep(Duration::from_millis(300));
    broker.kill();
    std::thread::sleep(Duration::from_secs(3));
    checker
}

fn stop(checker: &LineProcess) -> Value {
    checker.signal(Signal::INT);
    serde_json::from_str(&checker.receive("the report")).expect("JSON")
}

#[test]
fn an_outage_between_two_messages_is_a_pause() {
    let mut broker = Broker::start();
    let checker = kill_between_messages(&mut broker, "60");
    broker.launch();
    wait_for_traffic(&broker);
    let report = stop(&checker);
    assert!(report["longest_pause_micros"].as_u64() >= Some(2_000_000), "{report}");
    assert_eq!(report["lost"], 0, "{report}");
}

#[test]
fn an_outage_that_lasts_to_the_end_is_a_fault() {
    let mut broker = Broker::start();
    let report = stop(&kill_between_messages(&mut broker, "1"));
    assert_eq!(report["unacknowledged"], 1, "{report}");
}

/// Starts a proxy that applies `change` to each PUBLISH from the broker. No packet may exceed 127 bytes.
fn changing_proxy(broker: &Broker, change: fn(&mut Vec<u8>)) -> SocketAddr {
    let target = broker.address();
    let listener = TcpListener::bind((target.ip(), 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    let forward = move |mut from: TcpStream, mut to: TcpStream| -> std::io::Result<()> {
        loop {
            let mut packet = vec![0; 2];
            from.read_exact(&mut packet)?;
            assert!(packet[1] < 128, "{packet:?}");
            packet.resize(2 + usize::from(packet[1]), 0);
            from.read_exact(&mut packet[2..])?;
            if packet[0] >> 4 == 3 {
                change(&mut packet);
            }
            to.write_all(&packet)?;
        }
    };
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(target).expect("the broker");
            let from = server.try_clone().expect("a socket");
            let to = client.try_clone().expect("a socket");
            std::thread::spawn(move || forward(from, to));
            std::thread::spawn(move || {
                std::io::copy(&mut client, &mut server).and_then(|_| server.shutdown(Shutdown::Both))
            });
        }
    });
    address
}

#[test]
fn a_changed_payload_or_qos_is_a_fault() {
    let flip_last_bit: fn(&mut Vec<u8>) = |packet| *packet.last_mut().expect("a payload") ^= 1;
    let lower_qos: fn(&mut Vec<u8>) = |packet| {
        let packet_id = 4 + usize::from(packet[3]);
        packet.drain(packet_id..packet_id + 2);
        packet[0] = 0x30;
        packet[1] -= 2;
    };
    for change in [flip_last_bit, lower_qos] {
        let broker = Broker::start();
        let proxy = changing_proxy(&broker, change);
        let checker = LineProcess::start(command_for(proxy).args(["--rate=2", "--timeout=5"]));
        wait_for_traffic(&broker);
        let report = stop(&checker);
        assert!(report["changed"].as_u64() > Some(0), "{report}");
        assert!(report["lost"].as_u64() > Some(0), "{report}");
    }
}
