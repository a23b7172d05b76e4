//! mast as a leaf node of real servers, and of one that misbehaves.

use async_nats::{HeaderMap, Message};
use bytes::Bytes;
use futures_util::StreamExt as _;
use mast_nats::Connection;
use mast_nats::api::{Api, ApiError, header};
use mast_nats::leaf::{Leaf, LeafSettings, Purpose, Running};
use mast_nats::ordered::Ordered;
use mast_nats::timeout::AdaptiveTimeout;
use mast_tests::broker::fresh_ip;
use mast_tests::nats::Servers;
use mast_tests::shaper::{Shape, Shaper};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(60);

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { timeout(DEADLINE, test).await.expect("the test ends in time") });
}

/// Returns the servers and the first one's leaf port.
fn servers(count: usize) -> (Servers, SocketAddr) {
    let servers = Servers::configured(count, |_, ip, text| {
        let login = "authorization { user: leaf, password: secret }";
        format!(
            "{}leafnodes {{ listen: \"{ip}:7422\", {login} }}\n",
            text.replace("jetstream {", "jetstream { domain: hub,")
        )
    });
    let address = servers.urls()[0].replace("nats://", "").replace(":4222", ":7422").parse().unwrap();
    (servers, address)
}

fn start(address: SocketAddr, password: &str) -> (Running, Connection) {
    let settings = LeafSettings {
        purpose: Purpose::Everything,
        node: "test".to_owned(),
        addresses: vec![address.to_string()],
        login: ("leaf".to_owned(), password.to_owned()),
        tls: None,
        max_payload: 1 << 20,
        explain: Arc::new(|_, mismatch| format!("{mismatch:?}")),
    };
    let running = Leaf::start(settings).unwrap();
    let connection = Connection::Transport(running.leaf.clone());
    (running, connection)
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn request(connection: &Connection, subject: &str) -> Result<Message, ApiError> {
    connection.request(subject.to_owned(), HeaderMap::new(), Bytes::new(), Duration::from_secs(1)).await
}

/// Answers `subject` in a queue group, until the task is aborted.
async fn serve(url: &str, subject: &'static str) -> tokio::task::JoinHandle<()> {
    let client = async_nats::connect(url).await.unwrap();
    let mut requests = client.queue_subscribe(subject, "group".to_owned()).await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            client.publish(request.reply.unwrap(), "pong".into()).await.unwrap();
        }
    })
}

/// Stores messages, and reads them back by a direct get and by a consumer. Returns their total size.
async fn use_jetstream(connection: Connection) -> usize {
    let api = Api::new(connection, Some("hub"), "LOG", AdaptiveTimeout::fixed(DEADLINE));
    let stream = json!({ "name": "LOG", "subjects": ["log.>"], "allow_direct": true });
    api.stream_request("STREAM.CREATE", &stream).await.unwrap();
    let rows = |count: usize| {
        Bytes::from_iter((0..count).flat_map(|n| format!("{{\"row\": {}}}", n % 97).into_bytes()))
    };
    let bodies = [Bytes::new(), rows(3), rows(80_000)];
    for body in &bodies {
        let mut headers = HeaderMap::new();
        headers.insert("Name", "value");
        api.publish("log.a@b".to_owned(), headers, body.clone()).await.unwrap();
    }
    let page = api.direct(&json!({ "seq": 1, "next_by_subj": "log.>", "batch": 10 })).await.unwrap();
    let mut consumer = Ordered::new(api, vec!["log.>".to_owned()], 1);
    let mut consumed = Vec::new();
    while consumed.len() < bodies.len() {
        consumed.extend(consumer.next(10, &|fault| assert_eq!(fault, None)).await);
    }
    for read in [page.messages, consumed] {
        assert!(read.iter().map(|stored| &stored.body).eq(&bodies));
        assert!(read.iter().all(|stored| stored.subject == "log.a@b"));
    }
    bodies.iter().map(Bytes::len).sum()
}

#[test]
fn requests_subscriptions_and_jetstream_work_as_for_a_client() {
    let (servers, address) = servers(1);
    run(async {
        let (running, connection) = start(address, "secret");
        running.leaf.connected().await;
        assert_eq!(connection.home().as_deref(), Some("n0"));
        assert_eq!(request(&connection, "ping").await.err(), Some(ApiError::Nobody));
        let service = serve(&servers.urls()[0], "ping").await;
        until(async || request(&connection, "ping").await.is_ok_and(|response| response.payload == "pong"))
            .await;
        service.abort();
        until(async || request(&connection, "ping").await.err() == Some(ApiError::Nobody)).await;

        let mut messages = connection.subscribe("news.*".to_owned()).await.unwrap();
        connection.publish("news.own".to_owned(), Bytes::new()).await.unwrap();
        connection.flush().await.unwrap();
        let client = Connection::from(async_nats::connect(&servers.urls()[0]).await.unwrap());
        let mut headers = HeaderMap::new();
        headers.insert("Name", "value");
        client.send("news.other".to_owned(), None, headers, Bytes::new()).await.unwrap();
        for expected in [("news.own", None), ("news.other", Some("value"))] {
            let message = messages.next().await.unwrap();
            assert_eq!((&*message.subject, header(message.headers.as_ref(), "Name")), expected);
        }
        drop(messages);
        connection.flush().await.unwrap();
        assert_eq!(request(&client, "news.late").await.err(), Some(ApiError::Nobody));
        use_jetstream(connection).await;

        let (refused, _) = start(address, "wrong");
        until(async || refused.leaf.hint().as_deref() == Some("Secret")).await;
    });
}

#[test]
fn a_distant_link_is_compressed_in_both_directions() {
    let (_servers, address) = servers(1);
    let shaper = Shaper::start(&[address], Shape::wide_area(100.0));
    run(async {
        let (running, connection) = start(shaper.address(), "secret");
        running.leaf.connected().await;
        let bytes = use_jetstream(connection).await;
        assert!(shaper.counters().bytes() < bytes as u64 / 4, "{bytes}: {:?}", shaper.counters());
    });
}

#[test]
fn a_silent_home_is_replaced_by_an_announced_server_with_the_same_subscriptions() {
    let (servers, address) = servers(2);
    run(async {
        let (running, connection) = start(address, "secret");
        running.leaf.connected().await;
        let mut messages = connection.subscribe("news".to_owned()).await.unwrap();
        let _service = serve(&servers.urls()[1], "ping").await;
        until(async || request(&connection, "ping").await.is_ok()).await;
        for port in [4222, 6222] {
            let (refused, _) = start(SocketAddr::new(address.ip(), port), "secret");
            until(async || refused.leaf.hint().as_deref() == Some("WrongPort")).await;
        }
        servers.freeze(0);
        until(async || connection.home().as_deref() == Some("n1")).await;
        connection.flush().await.unwrap();
        let client = async_nats::connect(&servers.urls()[1]).await.unwrap();
        client.publish("news", "after".into()).await.unwrap();
        assert_eq!(messages.next().await.unwrap().payload, "after");
    });
}

#[test]
fn a_damaged_frame_or_a_newer_operation_costs_one_reconnect() {
    run(async {
        let listener = tokio::net::TcpListener::bind((fresh_ip(), 0)).await.unwrap();
        let (_running, connection) = start(listener.local_addr().unwrap(), "secret");
        let mut messages = connection.subscribe("news".to_owned()).await.unwrap();
        let info =
            "INFO {\"server_name\":\"n\",\"client_id\":1,\"max_payload\":100,\"leafnode_urls\":[]}\r\n";
        for bad in
            ["NEWER\r\n", "LMSG news 1\r\nxy\r\n", "LMSG news 99999999999\r\n", "-ERR 'Stale Connection'\r\n"]
        {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let sent = format!("{info}{info}PONG\r\nLMSG news 2\r\nok\r\n{bad}LMSG news 2\r\nno\r\n");
            socket.write_all(sent.as_bytes()).await.unwrap();
            let mut lines = socket.lines();
            while let Ok(Some(line)) = lines.next_line().await {
                assert!(!line.starts_with("LS-"), "{line}");
            }
            assert_eq!(messages.next().await.unwrap().payload, "ok", "{bad}");
        }
    });
}
