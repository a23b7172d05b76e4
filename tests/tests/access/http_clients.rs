//! mast as an HTTP client of servers that close connections or are unavailable.

use crate::support::{JWT_SECRET, assert_contains, jwt, login, sh, start_after};
use mast_tests::Broker;
use mast_tests::http::{Response, Server};
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Responds to the first request of each connection and keeps it open, then closes it when the second arrives.
/// Returns its URL and the heads of all requests.
fn closing_server(respond: fn(&str) -> String) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let heads = Arc::<Mutex<Vec<String>>>::default();
    let seen = Arc::clone(&heads);
    let read = move |stream: &mut BufReader<TcpStream>| {
        let lines = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let head = lines.collect::<Vec<_>>().join("\n").to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        stream.read_exact(&mut vec![0; length.unwrap_or(0)]).expect("the body");
        seen.lock().expect("the heads").extend((!head.is_empty()).then(|| head.clone()));
        head
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (mut stream, read) = (BufReader::new(stream), read.clone());
            std::thread::spawn(move || {
                let response = respond(&read(&mut stream));
                stream.get_mut().write_all(response.as_bytes()).unwrap_or_default();
                read(&mut stream);
            });
        }
    });
    (url, heads)
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[track_caller]
fn assert_user_agent(heads: &Mutex<Vec<String>>) {
    let heads = heads.lock().expect("the heads");
    assert!(!heads.is_empty() && heads.iter().all(|head| head.contains("user-agent: mast/")), "{heads:?}");
}

#[test]
fn an_auth_request_is_retried_when_the_server_closes_a_reused_connection() {
    let (url, heads) = closing_server(|_| ok(""));
    let broker = Broker::with(&format!("[http_auth]\nurl = '{url}'\nwire = 'status'"));
    assert_eq!(["a", "b", "c", "d", "e", "f"].map(|user| login(&broker, user, "pw")), [0; 6]);
    assert!(heads.lock().expect("the heads").len() > 6, "no connection was reused");
    assert_user_agent(&heads);
}

#[test]
fn a_download_survives_a_connection_that_closes_after_a_redirect() {
    let (url, heads) =
        closing_server(|head| match head.lines().find_map(|line| line.strip_prefix("host: ")) {
            Some(host) if !head.starts_with("get /moved ") => {
                format!("HTTP/1.1 302 Found\r\nlocation: http://{host}/moved\r\ncontent-length: 0\r\n\r\n")
            }
            _ => ok("archive"),
        });
    let output =
        sh(&Broker::prepared(), &format!("! mast install-nats-server --from {url} --to . --sha256 00"));
    assert_contains(&output, &["has the SHA-256"]);
    assert_user_agent(&heads);
}

#[test]
fn the_nats_server_download_uses_the_proxy() {
    let authority = mast_tests::certs::Authority::new("ca");
    let mirror = Server::start_tls(&authority.server([127, 0, 0, 1].into()), |_| Response::ok("archive"));
    let proxy = mast_tests::shaper::Shaper::http_proxy();
    let scratch = Broker::prepared();
    scratch.write("ca.pem", &authority.pem);
    let environment =
        format!("SSL_CERT_FILE=ca.pem NO_PROXY= no_proxy= HTTPS_PROXY='http://{} '", proxy.address());
    let url = mirror.url("").replace("localhost", "127.0.0.1");
    let output =
        sh(&scratch, &format!("! {environment} mast install-nats-server --from {url} --to . --sha256 00"));
    assert_contains(&output, &["has the SHA-256"]);
    assert_contains(&proxy.requests()[0], &["CONNECT 127.0.0.1:"]);
}

#[test]
fn the_cli_retries_a_read_once_and_never_retries_a_write() {
    let server = Server::start(|_| Response { status: None, ..Response::ok("") });
    let script = format!(
        "export MAST_TOKEN=t MAST_ADMIN={}; mast tenant list || mast tenant create acme || true",
        server.url("")
    );
    sh(&Broker::prepared(), &script);
    let seen = server.seen();
    assert_eq!(seen.iter().map(|request| &request.line[..4]).collect::<Vec<_>>(), ["GET ", "GET ", "POST"]);
    assert!(seen.iter().all(|request| request.head.contains("user-agent: mast/")));
}

#[test]
fn a_token_whose_key_cannot_be_fetched_gets_server_unavailable() {
    let server = Server::start(|_| Response { status: None, ..Response::ok("") });
    let config =
        format!("[jwt]\nalgorithms = ['HS256']\naudience = ['*']\njwks_url = '{}'\n", server.url("/keys"));
    let unknown = jwt(&[7; 32], &json!({}));
    assert_eq!(login(&Broker::with(&config), "ann", &unknown), 0x88);
    assert_contains(&server.seen()[0].head, &["user-agent: mast/"]);

    let broker =
        start_after(&format!("echo {JWT_SECRET} > secret"), &(config + "secret_file = '{dir}/secret'"));
    broker.until("the fetch", || broker.log().contains("could not be fetched"));
    let [valid, expired] = [json!({}), json!({ "exp": 1 })].map(|claims| jwt(JWT_SECRET.as_bytes(), &claims));
    assert_eq!([unknown, valid, expired].map(|token| login(&broker, "ann", &token)), [0x88, 0, 0x86]);
}
