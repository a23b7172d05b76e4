//! The relay: a service next to the NATS servers that publishes and subscribes for edges with a slow link. NATS moves each
//! message whole, and JetStream sends as fast as it can; the relay exchanges both in pieces, at the link's pace.
//!
//! Every core node runs one. With external NATS, the edges with a fast link do. A relay keeps nothing that has to survive it.

use super::blobs::BLOB_BYTES;
use super::channel::Packet;
use super::digest::{DigestSet, Omissions};
use super::operation::{Operation, PUBLISH, Source, Tap};
use super::tunnel::{Closed, Handler, Tunnel};
use crate::api::{Api, parse_response};
use crate::connection::Transport;
use crate::timeout::AdaptiveTimeout;
use async_nats::{Client, HeaderMap, Message};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, poll_fn};
use mast_base::sync::lock;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

/// The first byte of a message that the relay sends back unchanged, for measuring the link.
pub(super) const ECHO: u8 = 0;
const MAX_SESSIONS: usize = 4096;
/// The most taps of one session. A tap is a subscription that the relay holds for an edge.
const MAX_TAPS: usize = 16_384;
/// The packets that wait for a session's task. If one is dropped, the session ends.
const SESSION_CAPACITY: usize = 16_384;
/// A subscription's tap is closed once it holds this much. The edge reads that, and continues with a new consumer.
const MAX_SUBSCRIPTION_BYTES: usize = 8 << 20;
/// While all taps together hold this much, those that hold more than [`BLOB_BYTES`] are closed.
const MAX_BUFFERED_BYTES: usize = 256 << 20;
/// The memory that a message needs in addition to its payload.
const MESSAGE_OVERHEAD: usize = 512;

/// The subject on which relays respond with their address. It is one that edges are already permitted to use.
pub(super) fn discovery_subject(root: &str) -> String {
    format!("{root}.node.relay")
}

/// Reduces the response to a `STREAM.MSG.GET` to its message's sequence. An error stays as it is.
fn sequence_only(mut response: Message) -> Message {
    if let Ok(found) = parse_response(&response) {
        response.payload = json!({ "message": { "seq": found["message"]["seq"] } }).to_string().into();
    }
    response
}

/// Counts a buffered message against its tap and the relay.
struct Buffered {
    bytes: usize,
    totals: [Arc<AtomicUsize>; 2],
}

impl Drop for Buffered {
    fn drop(&mut self) {
        for total in &self.totals {
            total.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The relay's end of one edge's session.
#[derive(Clone)]
struct Peer {
    api: Api,
    tunnel: Arc<Tunnel>,
    /// The bytes in all taps of the relay.
    buffered: Arc<AtomicUsize>,
}

impl Peer {
    /// Reads a tap's source until it falls silent or too much waits for the link.
    async fn collect(
        &self,
        tap: &Tap,
        wanted: &Mutex<DigestSet>,
        buffer: mpsc::Sender<(Message, Buffered)>,
    ) -> Option<()> {
        let subject = tap.subject.clone();
        let mut source: BoxStream<'_, Message> = match &tap.source {
            Source::Subscription => self.api.connection().subscribe(subject).await.ok()?.boxed(),
            Source::Matching(_) => {
                let mut omissions = Omissions::default();
                let pass = move |message| {
                    futures_util::stream::iter(omissions.pass(&lock(wanted), message).into_iter().flatten())
                };
                self.api.connection().subscribe(subject).await.ok()?.flat_map(pass).boxed()
            }
            Source::Request(body) => self.api.ask_directly(subject, body.clone()).await.ok()?.boxed(),
            Source::Lookup(body) => {
                self.api.ask_directly(subject, body.clone()).await.ok()?.map(sequence_only).boxed()
            }
        };
        // A response that is cut short is useless, so lagging feeds must not use up the room for it.
        let (limit, budget) = match tap.source {
            Source::Subscription | Source::Matching(_) => (MAX_SUBSCRIPTION_BYTES, MAX_BUFFERED_BYTES),
            Source::Request(_) | Source::Lookup(_) => (usize::MAX, 2 * MAX_BUFFERED_BYTES),
        };
        let totals = [Arc::default(), Arc::clone(&self.buffered)];
        loop {
            let message = tokio::time::timeout(tap.idle_timeout, source.next()).await.ok()??;
            let bytes = message.payload.len() + MESSAGE_OVERHEAD;
            let [own, all] = totals.each_ref().map(|total| total.fetch_add(bytes, Ordering::Relaxed));
            buffer.try_send((message, Buffered { bytes, totals: totals.clone() })).ok()?;
            if own > limit || own > BLOB_BYTES && all > budget {
                return None;
            }
        }
    }

    async fn run_tap(self, number: u64, tap: Tap, wanted: Arc<Mutex<DigestSet>>) -> Result<(), Closed> {
        let (buffer, mut waiting) = mpsc::channel(MAX_BUFFERED_BYTES / MESSAGE_OVERHEAD);
        let forward = async {
            while let Some(first) = waiting.recv().await {
                // Small messages travel together. A large one goes alone, so that those before it need not wait for it.
                let mut next = Some(first);
                let mut messages = Vec::new();
                let mut counted = Vec::new();
                let mut bytes = 0;
                while let Some((message, buffered)) = next {
                    let buffered: Buffered = buffered;
                    bytes += buffered.bytes;
                    if bytes >= BLOB_BYTES && !messages.is_empty() {
                        self.tunnel.send(tap.flow, number, std::mem::take(&mut messages)).await?;
                        counted = Vec::new();
                        bytes = buffered.bytes;
                    }
                    messages.push(message);
                    counted.push(buffered);
                    next = waiting.try_recv().ok();
                }
                self.tunnel.send(tap.flow, number, messages).await?;
            }
            self.tunnel.post(&Operation::Close(number))
        };
        tokio::join!(self.collect(&tap, &wanted, buffer), forward).1
    }
}

struct Taps {
    peer: Peer,
    /// Dropping this ends the taps.
    tasks: JoinSet<Result<(), Closed>>,
    open: BTreeMap<u64, (AbortHandle, Arc<Mutex<DigestSet>>)>,
}

impl Handler for Taps {
    async fn handle(&mut self, operation: Operation) -> Result<(), Closed> {
        match operation {
            Operation::Messages(PUBLISH, messages) => {
                for (Message { subject, reply, headers, payload, .. }, _) in messages {
                    let subject = subject.into_string();
                    let reply = reply.map(|reply| reply.into_string());
                    let sent =
                        self.peer.api.connection().send(subject, reply, headers.unwrap_or_default(), payload);
                    sent.await.map_err(|_| Closed)?;
                }
            }
            Operation::Open(number, _) if self.open.len() >= MAX_TAPS => {
                self.peer.tunnel.post(&Operation::Close(number))?;
            }
            Operation::Open(number, mut tap) => {
                let wanted = Arc::<Mutex<DigestSet>>::default();
                if let Source::Matching(digests) = &mut tap.source {
                    lock(&wanted).insert_encoded(&std::mem::take(digests));
                }
                let task = self.tasks.spawn(self.peer.clone().run_tap(number, tap, Arc::clone(&wanted)));
                self.open.insert(number, (task, wanted));
            }
            Operation::Widen(number, digests) => {
                if let Some((_, wanted)) = self.open.get(&number) {
                    lock(wanted).insert_encoded(&digests);
                }
            }
            Operation::Close(number) => self.open.remove(&number).iter().for_each(|(task, _)| task.abort()),
            Operation::Messages(..) | Operation::Keep(..) | Operation::Forget(_) | Operation::Released(_) => {
                return Err(Closed);
            }
        }
        Ok(())
    }

    fn is_needed(&mut self) -> bool {
        while self.tasks.try_join_next().is_some() {}
        self.open.retain(|_, (task, _)| !task.is_finished());
        true
    }
}

async fn run_session(peer: Peer, own: String, edge: String, mut packets: mpsc::Receiver<Message>) {
    let mut taps = Taps { peer: peer.clone(), tasks: JoinSet::new(), open: BTreeMap::new() };
    peer.tunnel.run(peer.api.connection(), &own, &edge, poll_fn(|cx| packets.poll_recv(cx)), &mut taps).await;
}

/// Runs a relay for the cluster named `root`. It does not serve the edge `own`, if it runs on one. Dropping the future ends
/// its sessions.
pub(super) async fn run(api: Api, root: &str, own: Option<&str>) {
    let connection = api.connection();
    let address = api.connection().new_inbox();
    let (Ok(mut packets), Ok(mut searches)) =
        (connection.subscribe(address.clone()).await, connection.subscribe(discovery_subject(root)).await)
    else {
        return mast_base::warn!("failed to start the relay for edges with slow links");
    };
    let (mut sessions, mut tasks) = (BTreeMap::<String, mpsc::Sender<Message>>::new(), JoinSet::new());
    let buffered = Arc::default();
    loop {
        let (message, is_search) = tokio::select! {
            Some(message) = packets.next() => (message, false),
            Some(message) = searches.next() => (message, true),
            Some(_) = tasks.join_next() => {
                sessions.retain(|_, session| !session.is_closed());
                continue;
            }
            else => return,
        };
        // A notice of "no responders" has no reply subject. Its session will time out.
        let Some(edge) = message.reply.as_deref().map(str::to_owned) else { continue };
        let has_room = sessions.len() < MAX_SESSIONS;
        let response = if is_search {
            (has_room && own.is_none_or(|own| message.payload != own)).then(|| address.clone().into())
        } else if message.payload.first() == Some(&ECHO) {
            Some(message.payload)
        } else {
            let opens = matches!(Packet::parse(&message.payload), Some(Packet::Frame(header, _)) if header.number == 1);
            if opens && has_room {
                let (sender, packets) = mpsc::channel(SESSION_CAPACITY);
                let tunnel = Arc::new(Tunnel::new(connection.max_payload()));
                let peer = Peer { api: api.clone(), tunnel, buffered: Arc::clone(&buffered) };
                tasks.spawn(run_session(peer, address.clone(), edge.clone(), packets));
                sessions.insert(edge.clone(), sender);
            }
            // An empty response tells the edge that its session has ended.
            sessions.get(&edge).is_none_or(|session| session.try_send(message).is_err()).then(Bytes::new)
        };
        if let Some(response) = response
            && let Err(error) = connection.send(edge, None, HeaderMap::new(), response).await
        {
            mast_base::debug!(%error, "the relay failed to respond to an edge");
        }
    }
}

/// Runs a core node's relay.
pub fn serve_relay(client: Client, root: String) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        run(Api::new(client, None, "", AdaptiveTimeout::fixed(Duration::ZERO)), &root, None).await;
    })
}

/// Runs a relay over a transport. For the simulator.
pub async fn serve_relay_in_memory(transport: Arc<dyn Transport>, root: String) {
    run(Api::in_memory(transport, "", AdaptiveTimeout::fixed(Duration::ZERO)), &root, None).await;
}
