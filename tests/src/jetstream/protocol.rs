//! The NATS client protocol.

use super::server::Server;
use mast::nats::shared::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

const INFO: &str = "INFO {\"version\":\"2.15.1\",\"proto\":1,\"headers\":true,\"max_payload\":1048576}\r\n";

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub subject: String,
    pub reply: String,
    pub status: Option<u16>,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Message {
    pub fn status(code: u16) -> Message {
        Message { status: Some(code), ..Message::default() }
    }

    pub fn json(value: &serde_json::Value) -> Message {
        Message { body: value.to_string().into(), ..Message::default() }
    }

    pub fn error(code: u64) -> Message {
        Message::json(&serde_json::json!({ "error": { "code": 400, "err_code": code } }))
    }

    pub fn with(mut self, header: &str, value: impl ToString) -> Message {
        self.headers.insert(header.to_owned(), value.to_string());
        self
    }

    pub fn number(&self, header: &str) -> Option<u64> {
        self.headers.get(header)?.parse().ok()
    }

    pub fn header_block(&self) -> String {
        let mut block =
            self.status.map_or_else(|| "NATS/1.0\r\n".to_owned(), |status| format!("NATS/1.0 {status}\r\n"));
        self.headers.iter().for_each(|(name, value)| block.extend([name, ": ", value, "\r\n"]));
        block + "\r\n"
    }

    /// Encodes a delivery. A message without a subject of its own takes the subject `to` which it is sent.
    pub fn encode(&self, to: &str, sid: &str) -> Vec<u8> {
        let (subject, head) = (if self.subject.is_empty() { to } else { &self.subject }, self.header_block());
        let line = format!(
            "HMSG {subject} {sid} {} {} {}\r\n{head}",
            self.reply,
            head.len(),
            head.len() + self.body.len()
        );
        [line.as_bytes(), &self.body, b"\r\n"].concat()
    }
}

pub(super) fn matches(filter: &str, subject: &str) -> bool {
    let Some(literal) = filter.find(['*', '>']) else { return filter == subject };
    let Some(rest) = subject.strip_prefix(&filter[..literal]) else { return false };
    let mut tokens = rest.split('.');
    filter[literal..]
        .split('.')
        .all(|wanted| tokens.next().is_some_and(|token| [token, "*", ">"].contains(&wanted)))
        && (filter.ends_with('>') || tokens.next().is_none())
}

/// Accepts clients and ticks the server every millisecond. The tick also keeps a paused clock from jumping past I/O.
pub(super) async fn serve(listener: TcpListener, server: Arc<Mutex<Server>>) {
    let ticking = Arc::clone(&server);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            lock(&ticking).tick();
        }
    });
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(connection(socket, Arc::clone(&server)));
    }
}

async fn connection(socket: TcpStream, server: Arc<Mutex<Server>>) -> Option<()> {
    socket.set_nodelay(true).ok()?;
    let ((reader, mut writer), (output, mut queued)) =
        (socket.into_split(), mpsc::unbounded_channel::<Vec<u8>>());
    tokio::spawn(async move {
        let mut chunks: Vec<Vec<u8>> = vec![INFO.into()];
        while writer.write_all(&std::mem::take(&mut chunks).concat()).await.is_ok()
            && queued.recv_many(&mut chunks, 1024).await > 0
        {}
    });
    let (mut reader, client) = (BufReader::new(reader), lock(&server).connect(output.clone()));
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).await.ok()?;
        let (subject, reply, head, total) = match *line.split_ascii_whitespace().collect::<Vec<_>>() {
            ["PUB", subject, ref reply @ .., total] => (subject, reply.concat(), "0", total),
            ["HPUB", subject, ref reply @ .., head, total] => (subject, reply.concat(), head, total),
            ref other => {
                match *other {
                    [] => return None,
                    ["PING"] => output.send("PONG\r\n".into()).ok()?,
                    ["SUB", filter, sid] => lock(&server).subscribe(client, sid, Some(filter)),
                    ["UNSUB", sid] => lock(&server).subscribe(client, sid, None),
                    _ => {}
                }
                continue;
            }
        };
        let (head, total): (usize, usize) = (head.parse().ok()?, total.parse().ok()?);
        let mut bytes = vec![0; total + 2];
        reader.read_exact(&mut bytes).await.ok()?;
        let headers = std::str::from_utf8(&bytes[..head])
            .ok()?
            .lines()
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        lock(&server).receive(
            client,
            Message {
                subject: subject.to_owned(),
                reply,
                status: None,
                headers,
                body: bytes[head..total].to_vec(),
            },
        );
    }
}
