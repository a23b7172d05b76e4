//! Connects TCP clients to the model, through the NATS client protocol.

use mast_sim::jetstream::{ClientId, Inbox, LinkId, Message, Model};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

const INFO: &str = "INFO {\"version\":\"2.15.1\",\"proto\":1,\"headers\":true,\"max_payload\":1048576}\r\n";

/// What happens to the batch IDs of the store's commit queues (lanes).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchIds {
    Unchanged,
    /// An injected bug: the lane's index is removed, so the IDs of different lanes collide.
    Colliding,
}

struct Subscription {
    sid: String,
    output: mpsc::UnboundedSender<Vec<u8>>,
    unsubscribed: AtomicBool,
}

impl Inbox for Subscription {
    fn deliver(&self, message: Message) {
        let (Message { subject, reply, body, .. }, headers) = (&message, message.header_block());
        let total = headers.len() + body.len();
        let head = format!("HMSG {subject} {} {reply} {} {total}\r\n{headers}", self.sid, headers.len());
        // Sending fails only if the client has disconnected.
        drop(self.output.send([head.as_bytes(), body, b"\r\n"].concat()));
    }

    fn is_open(&self) -> bool {
        !self.unsubscribed.load(Ordering::Relaxed) && !self.output.is_closed()
    }
}

/// Accepts clients until the listener fails.
pub(super) async fn serve(listener: TcpListener, model: Model, batch_ids: BatchIds) {
    let link = model.edit().add_link();
    while let Ok((socket, _)) = listener.accept().await {
        let (model, clients, subscriptions) = (model.clone(), BTreeMap::new(), BTreeMap::new());
        tokio::spawn(Connection { model, link, batch_ids, clients, subscriptions }.run(socket));
    }
}

struct Connection {
    model: Model,
    link: LinkId,
    batch_ids: BatchIds,
    /// One model client per lane, and one under the empty name for all other messages. The model keeps only each client's
    /// writes in order, so the batches of different lanes interleave, as they can in the store's NATS client.
    clients: BTreeMap<String, ClientId>,
    /// By subscription ID.
    subscriptions: BTreeMap<String, Arc<Subscription>>,
}

impl Connection {
    fn client(&mut self, lane: String) -> ClientId {
        *self.clients.entry(lane).or_insert_with(|| self.model.edit().connect(self.link))
    }

    fn subscribe(&mut self, filter: &str, sid: &str, output: mpsc::UnboundedSender<Vec<u8>>) {
        let subscription = Arc::new(Subscription { sid: sid.to_owned(), output, unsubscribed: false.into() });
        self.subscriptions.insert(sid.to_owned(), Arc::clone(&subscription));
        let client = self.client(String::new());
        self.model.edit().subscribe(client, filter.to_owned(), subscription);
    }

    fn unsubscribe(&mut self, sid: &str) {
        if let Some(subscription) = self.subscriptions.remove(sid) {
            subscription.unsubscribed.store(true, Ordering::Relaxed);
        }
    }

    fn publish(&mut self, mut message: Message) {
        let mut lane = String::new();
        if let Some((_, id)) = message.headers.iter_mut().find(|(name, _)| name == "Nats-Batch-Id")
            && let [process, index, attempt] = *id.split('.').collect::<Vec<_>>()
        {
            index.clone_into(&mut lane);
            if self.batch_ids == BatchIds::Colliding {
                *id = format!("{process}.{attempt}");
            }
        }
        let client = self.client(lane);
        self.model.edit().publish(client, message, self.model.now());
    }

    /// Handles the client's commands. Returns `None` once it disconnects or sends a malformed one.
    async fn run(mut self, socket: TcpStream) -> Option<()> {
        socket.set_nodelay(true).ok()?;
        let (reader, mut writer) = socket.into_split();
        let (output, mut queued) = mpsc::unbounded_channel::<Vec<u8>>();
        tokio::spawn(async move {
            let mut chunks: Vec<Vec<u8>> = vec![INFO.into()];
            while writer.write_all(&std::mem::take(&mut chunks).concat()).await.is_ok()
                && queued.recv_many(&mut chunks, 1024).await > 0
            {}
        });
        let mut reader = BufReader::new(reader);
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).await.ok()?;
            let (subject, reply, header_len, total) = match *line.split_ascii_whitespace().collect::<Vec<_>>()
            {
                ["PUB", subject, ref reply @ .., total] => (subject, reply.concat(), "0", total),
                ["HPUB", subject, ref reply @ .., header_len, total] => {
                    (subject, reply.concat(), header_len, total)
                }
                ref other => {
                    match *other {
                        [] => return None,
                        ["PING"] => output.send("PONG\r\n".into()).ok()?,
                        ["SUB", filter, sid] => self.subscribe(filter, sid, output.clone()),
                        ["UNSUB", sid] => self.unsubscribe(sid),
                        _ => {}
                    }
                    continue;
                }
            };
            let (header_len, total): (usize, usize) = (header_len.parse().ok()?, total.parse().ok()?);
            let mut bytes = vec![0; total + "\r\n".len()];
            reader.read_exact(&mut bytes).await.ok()?;
            let headers = std::str::from_utf8(&bytes[..header_len])
                .ok()?
                .lines()
                .filter_map(|line| line.split_once(": "))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();
            let body = bytes[header_len..total].to_vec().into();
            self.publish(Message { subject: subject.to_owned(), reply, status: None, headers, body });
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        Vec::from_iter(self.subscriptions.keys().cloned()).iter().for_each(|sid| self.unsubscribe(sid));
    }
}
