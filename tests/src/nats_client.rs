//! A minimal NATS text protocol client for a core node's nats-server. Tests use it for JetStream API requests, and
//! benchmarks for raw NATS traffic.

use crate::Broker;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// A connection that uses mast's own NATS credentials.
pub struct NatsClient {
    reader: BufReader<TcpStream>,
    writer: TcpStream,
    timeout: Duration,
}

/// A received message.
pub struct Message {
    /// The subject that it was published to.
    pub subject: String,
    /// The reply subject. For a JetStream delivery, it encodes the stream sequence.
    pub reply: String,
    /// The payload.
    pub body: Vec<u8>,
}

impl NatsClient {
    /// Connects to a core node's server. Returns `None` if the server is not running.
    pub fn to(member: &Broker) -> Option<NatsClient> {
        NatsClient::open(member, "mast", false)
    }

    /// Like [`NatsClient::to`], for publishing messages with headers. It cannot receive them.
    pub fn with_headers(member: &Broker) -> Option<NatsClient> {
        NatsClient::open(member, "mast", true)
    }

    /// Returns a monitoring report of a core node's server, such as `LEAFZ`.
    pub fn monitor(member: &Broker, report: &str) -> Option<Value> {
        let mut client = NatsClient::open(member, "system", false)?;
        let mut greeting = String::new();
        client.reader.read_line(&mut greeting).ok()?;
        let info: Value = serde_json::from_str(greeting.strip_prefix("INFO")?).ok()?;
        let subject = format!("$SYS.REQ.SERVER.{}.{report}", info["server_id"].as_str()?);
        let response: Value = serde_json::from_str(&client.request(&subject, "")?).ok()?;
        response.get("data").cloned()
    }

    fn open(member: &Broker, user: &str, headers: bool) -> Option<NatsClient> {
        let conf = std::fs::read_to_string(member.data_dir().join("nats/nats-server.conf")).ok()?;
        let between = |before: &str| Some(conf.split_once(before)?.1.split_once('"')?.0.to_owned());
        let address = between("\nlisten: \"")?;
        let password = between(&format!("user: {user}, password: \""))?;
        let writer = TcpStream::connect(address).ok()?;
        writer.set_nodelay(true).ok()?;
        let (reader, timeout) = (BufReader::new(writer.try_clone().ok()?), Duration::from_secs(10));
        let mut client = NatsClient { reader, writer, timeout };
        client.set_timeout(timeout);
        let login = format!(
            "{{\"verbose\":false,\"headers\":{headers},\"user\":\"{user}\",\"pass\":\"{password}\"}}"
        );
        client.send(format!("CONNECT {login}\r\n").as_bytes());
        Some(client)
    }

    /// Sets how long [`NatsClient::receive`] waits.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
        self.writer.set_read_timeout(Some(timeout)).expect("a valid timeout");
    }

    /// Returns a second handle to the socket, for writing from another thread.
    pub fn writer(&self) -> TcpStream {
        self.writer.try_clone().expect("a socket")
    }

    fn send(&mut self, bytes: &[u8]) {
        self.writer.write_all(bytes).expect("the server reads");
    }

    /// Subscribes to `subject`, always with subscription ID 1.
    pub fn subscribe(&mut self, subject: &str) {
        self.send(format!("SUB {subject} 1\r\n").as_bytes());
    }

    /// Waits until the server has processed everything sent so far. Messages that arrive meanwhile are discarded.
    pub fn flush(&mut self) {
        self.send(b"PING\r\n");
        let is_answered = (&mut self.reader).split(b'\n').map_while(Result::ok).any(|line| line == b"PONG\r");
        assert!(is_answered, "no PONG from nats-server");
    }

    /// Returns the next message, or `None` after a timeout or a closed connection.
    pub fn receive(&mut self) -> Option<Message> {
        let began = Instant::now();
        // Check the total time, because the server's pings restart the socket timeout.
        while began.elapsed() < self.timeout {
            let mut line = String::new();
            if self.reader.read_line(&mut line).ok()? == 0 {
                return None;
            }
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.first().copied() {
                Some("PING") => self.send(b"PONG\r\n"),
                Some("MSG") => {
                    let size: usize = words.last()?.parse().ok()?;
                    let mut body = vec![0; size + 2];
                    self.reader.read_exact(&mut body).ok()?;
                    body.truncate(size);
                    let reply = if words.len() == 5 { words[3] } else { "" }.to_owned();
                    return Some(Message { subject: words[1].to_owned(), reply, body });
                }
                Some("-ERR") => panic!("nats-server error: {line}"),
                _ => {}
            }
        }
        None
    }

    /// Sends a request and ignores its response.
    pub fn send_request(&mut self, subject: &str, body: &str) {
        self.send(format!("PUB {subject} nobody {}\r\n{body}\r\n", body.len()).as_bytes());
    }

    /// Sends a request and waits for one response.
    pub fn request(&mut self, subject: &str, body: &str) -> Option<String> {
        let inbox = "answer.to.test";
        self.subscribe(inbox);
        self.send(format!("PUB {subject} {inbox} {}\r\n{body}\r\n", body.len()).as_bytes());
        let response = self.receive();
        self.send(b"UNSUB 1\r\n");
        response.and_then(|message| String::from_utf8(message.body).ok())
    }
}
