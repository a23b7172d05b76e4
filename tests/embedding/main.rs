//! mast as the test broker of another crate.

mod client;
mod guide;
mod process;

use client::{Client, http};
use mast::{Broker, Error};
use std::assert_matches;
use std::net::{SocketAddr, TcpListener};

fn deliver_a_message(addr: SocketAddr) {
    let mut subscriber = Client::connect(addr, "subscriber");
    subscriber.subscribe("greetings/#");
    Client::connect(addr, "publisher").publish("greetings/en", "hello", false);
    assert_eq!(subscriber.message(), "hello");
}

#[test]
fn a_default_broker_delivers_messages_on_a_free_loopback_port() {
    let broker = Broker::start().expect("a broker");
    assert!(broker.addr().ip().is_loopback() && broker.addr().port() != 1883, "{broker:?}");
    assert_eq!((broker.admin_addr(), broker.admin_token()), (None, None));
    deliver_a_message(broker.addr());
}

/// Ends one broker in each way: by `stop`, by a drop, and by a failed start.
fn start_and_stop_brokers() {
    let (stopped, dropped) = (Broker::start().expect("a broker"), Broker::start().expect("a broker"));
    deliver_a_message(dropped.addr());
    Broker::builder().data_dir(stopped.data_dir()).start().expect_err("the directory is locked");
    stopped.stop().expect("a clean stop");
}

#[tokio::test]
async fn brokers_start_and_stop_inside_a_current_thread_runtime() {
    start_and_stop_brokers();
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_start_and_stop_inside_a_multi_thread_runtime() {
    start_and_stop_brokers();
    tokio::spawn(async { start_and_stop_brokers() }).await.expect("no panic on a worker thread");
}

#[test]
fn brokers_in_one_process_share_no_sessions_or_messages() {
    let [first, second] = [(); 2].map(|()| Broker::start().expect("a broker"));
    let mut on_first = Client::connect(first.addr(), "same-id");
    on_first.publish("state", "first", true);
    let mut on_second = Client::connect(second.addr(), "same-id");
    assert!(!on_second.session_present);
    on_second.subscribe("state");
    // The first client was not taken over.
    on_first.publish("state", "first again", true);
    drop((on_first, first));
    Client::connect(second.addr(), "publisher").publish("state", "second", false);
    assert_eq!(on_second.message(), "second");
}

#[test]
fn a_restart_on_the_same_directory_finds_sessions_and_retained_messages() {
    let (_no_child, dir) = (process::prevent_child_processes(), tempfile::tempdir().expect("a directory"));
    let builder = Broker::builder().data_dir(dir.path().join("data")).shards(3);
    let broker = builder.clone().start().expect("a broker");
    Client::connect(broker.addr(), "device").subscribe("commands");
    Client::connect(broker.addr(), "publisher").publish("state", "retained", true);
    Client::connect(broker.addr(), "publisher").publish("commands", "queued", false);
    broker.stop().expect("a clean stop");

    let broker = builder.start().expect("a restart");
    let mut device = Client::connect(broker.addr(), "device");
    assert!(device.session_present);
    assert_eq!(device.message(), "queued");
    device.subscribe("state");
    assert_eq!(device.message(), "retained");
}

#[test]
fn stopping_or_dropping_closes_clients_frees_the_ports_and_removes_the_temporary_directory() {
    let _no_child = process::prevent_child_processes();
    let ends: [fn(Broker); 2] = [|broker| broker.stop().expect("a clean stop"), drop];
    for end in ends {
        let broker = Broker::builder().admin_api().start().expect("a broker");
        let (addr, admin, dir) =
            (broker.addr(), broker.admin_addr().expect("an address"), broker.data_dir().to_owned());
        let mut client = Client::connect(addr, "connected");
        assert!(dir.is_dir());
        end(broker);
        assert!(client.next().is_none() && !dir.exists());
        TcpListener::bind(admin).expect("the admin port is free");
        assert_eq!(Broker::builder().port(addr.port()).start().expect("the port is free").addr(), addr);
    }
}

#[test]
fn the_configuration_comes_from_text_or_a_file_and_options_override_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, configured, chosen) =
        (dir.path().join("mast.toml"), dir.path().join("a"), dir.path().join("b"));
    let text = format!(
        "node.data_dir = {configured:?}\nadmin.bind = '127.0.0.1:0'\n\
         listener.browsers = {{ kind = 'ws', bind = '127.0.0.1', port = 0 }}\n\
         listener.devices = {{ bind = '127.0.0.1', port = 0 }}"
    );
    std::fs::write(&file, &text).expect("a file");
    for (builder, data_dir) in [
        (Broker::builder().config_toml(text), configured),
        (Broker::builder().config_file(file).data_dir(&chosen), chosen.clone()),
    ] {
        let broker = builder.start().expect("a broker");
        assert_eq!(
            (broker.listener_addr("devices"), broker.listener_addr("mqtt")),
            (Some(broker.addr()), None)
        );
        assert!(broker.listener_addr("browsers").is_some_and(|addr| addr != broker.addr()));
        assert!(broker.admin_addr().is_some());
        deliver_a_message(broker.addr());
        assert_eq!(broker.data_dir(), data_dir);
        broker.stop().expect("a clean stop");
        assert!(data_dir.join("store").is_dir());
    }
}

#[test]
fn the_admin_api_accepts_the_token_and_reloads_the_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let broker = Broker::builder().config_file(file.path()).admin_api().start().expect("a broker");
    let (addr, token) = (broker.admin_addr().expect("an address"), broker.admin_token().expect("a token"));
    assert!(http(addr, "GET /readyz", "").starts_with("HTTP/1.1 200"));
    assert!(http(addr, "GET /api/v1/tenants", "wrong").starts_with("HTTP/1.1 401"));
    assert!(!http(addr, "GET /api/v1/tenants", &token).contains("acme"));
    std::fs::write(file.path(), "[tenant.acme]").expect("a write");
    let reloaded = http(addr, "POST /api/v1/reload", &token);
    assert!(reloaded.starts_with("HTTP/1.1 200") && !reloaded.contains("restart"), "{reloaded}");
    assert!(http(addr, "GET /api/v1/tenants", &token).contains("acme"));
}

#[test]
fn a_port_in_use_is_reported_with_its_address() {
    let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = socket.local_addr().expect("an address");
    for builder in [
        Broker::builder().port(taken.port()),
        Broker::builder().config_toml(format!("admin.bind = '{taken}'")),
    ] {
        let error = builder.start().expect_err("the port is in use");
        assert_matches!(&error, Error::AddressInUse { address, .. } if *address == taken.to_string());
    }
}

#[test]
fn a_bad_configuration_is_reported_with_its_key_or_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let (missing, toml) = (dir.path().join("missing"), |text: &str| Broker::builder().config_toml(text));
    for (builder, expected) in [
        (toml("[node"), "not valid TOML"),
        (toml("node.shard = 2"), "did you mean `node.shards`"),
        (toml(&format!("auth.password_file = {missing:?}")), "missing"),
        (toml("cluster.role = 'core'"), "cluster."),
        (
            toml(&format!("listener.local = {{ kind = 'unix', socket = {missing:?} }}")),
            "needs a TCP listener",
        ),
        (Broker::builder().config_file(&missing), "missing"),
        (Broker::builder().shards(2000), "Builder::shards"),
    ] {
        let error = builder.start().expect_err(expected);
        assert_matches!(&error, Error::Config { message, .. } if message.contains(expected));
    }
}

#[test]
fn a_locked_or_unusable_data_directory_is_reported_with_its_path() {
    let owner = Broker::start().expect("a broker");
    let error = Broker::builder().data_dir(owner.data_dir()).start().expect_err("the directory is locked");
    assert_matches!(&error, Error::DataDirLocked { path, .. } if path == owner.data_dir());
    deliver_a_message(owner.addr());

    let file = tempfile::NamedTempFile::new().expect("a file");
    let error = Broker::builder().data_dir(file.path()).start().expect_err("it is not a directory");
    assert_matches!(&error, Error::DataDir { path, .. } if path == file.path());
}
