//! A pair of [channels](super::channel) between an edge and its relay. Both ends run the same code.
//!
//! A tunnel delivers everything or ends: after a lost frame or a long silence, all that it carries fails, as it would with a
//! broken connection. A large payload crosses as a *blob*, which the other end keeps for a while, so a retry or a second
//! reader does not send it again.

use super::channel::{Outcome, Packet, Receiver, Sender};
use super::fair::Flow;
use super::operation::Operation;
use crate::nats::connection::Connection;
use crate::nats::shared::lock;
use async_nats::{HeaderMap, Message};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// A payload of at least this size crosses as a blob.
pub(super) const BLOB_BYTES: usize = 32 << 10;
/// The flow of operations that are small and that others wait for.
pub(super) const CONTROL: Flow = Flow { group: 0, member: 0 };
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A tunnel ends after this long without a packet from the other end.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);
/// Limits on the blobs that are kept although nothing refers to them.
const UNUSED_BLOB_TIME: Duration = Duration::from_secs(30);
const UNUSED_BLOB_BYTES: usize = 16 << 20;
const UNUSED_BLOBS: usize = 128;
/// The tunnel ends if the other end stores more blobs here than this.
const MAX_RECEIVED_BLOB_BYTES: usize = 512 << 20;

/// The tunnel has ended.
#[derive(Clone, Copy, Debug)]
pub(in crate::nats) struct Closed;

/// A payload that the other end keeps at least until this is dropped.
#[derive(Debug)]
pub(in crate::nats) struct Blob {
    number: u64,
    body: Bytes,
    sent: watch::Receiver<bool>,
}

/// Travels with a queued operation.
#[derive(Debug)]
struct Tag {
    sent: watch::Sender<bool>,
    /// The blobs that the operation refers to.
    _blobs: Vec<Arc<Blob>>,
}

#[derive(Debug)]
struct Outgoing {
    sender: Sender<Tag>,
    /// With the time of their last use, oldest first.
    blobs: Vec<(Instant, Arc<Blob>)>,
    last_blob: u64,
}

impl Outgoing {
    fn push(&mut self, flow: Flow, operation: &Operation, blobs: Vec<Arc<Blob>>) -> watch::Receiver<bool> {
        let (sent, receiver) = watch::channel(false);
        self.sender.push(flow, operation.encode(), None, Tag { sent, _blobs: blobs });
        receiver
    }

    fn forget_unused_blobs(&mut self, now: Instant) {
        let (mut count, mut bytes) = (0, 0);
        for at in (0..self.blobs.len()).rev() {
            let (used, blob) = &self.blobs[at];
            if Arc::strong_count(blob) > 1 || !*blob.sent.borrow() {
                self.blobs[at].0 = now;
                continue;
            }
            (count, bytes) = (count + 1, bytes + blob.body.len());
            if count > UNUSED_BLOBS || bytes > UNUSED_BLOB_BYTES || now - *used > UNUSED_BLOB_TIME {
                let (_, blob) = self.blobs.remove(at);
                self.push(CONTROL, &Operation::Forget(blob.number), Vec::new());
            }
        }
    }
}

/// The receiving half, which resolves references to blobs.
#[derive(Default)]
struct Incoming {
    receiver: Receiver,
    blobs: BTreeMap<u64, Bytes>,
    blob_bytes: usize,
}

impl Incoming {
    /// Returns the operation unless it only concerns blobs.
    fn decode(&mut self, encoded: Bytes) -> Result<Option<Operation>, Closed> {
        match Operation::decode(encoded).ok_or(Closed)? {
            Operation::Keep(number, body) => {
                self.blob_bytes += body.len();
                self.blobs.insert(number, body);
                if self.blob_bytes > MAX_RECEIVED_BLOB_BYTES { Err(Closed) } else { Ok(None) }
            }
            Operation::Forget(number) => {
                self.blob_bytes -= self.blobs.remove(&number).ok_or(Closed)?.len();
                Ok(None)
            }
            Operation::Messages(tap, mut messages) => {
                for (message, blob) in messages.iter_mut().filter(|(_, blob)| *blob > 0) {
                    let end = self.blobs.get(blob).ok_or(Closed)?;
                    message.payload = if message.payload.is_empty() {
                        end.clone()
                    } else {
                        [&message.payload[..], end].concat().into()
                    };
                }
                Ok(Some(Operation::Messages(tap, messages)))
            }
            other => Ok(Some(other)),
        }
    }
}

/// What one end does with the other's operations.
pub(super) trait Handler {
    fn handle(&mut self, operation: Operation) -> impl Future<Output = Result<(), Closed>> + Send;

    /// Called for each frame, with its size, in either direction.
    fn transferred(&mut self, _bytes: usize) {}

    /// Called once a second. Returns false to end the tunnel.
    fn is_needed(&mut self) -> bool {
        true
    }
}

/// One end of a tunnel.
#[derive(Debug)]
pub(super) struct Tunnel {
    /// `None` once the tunnel has ended.
    outgoing: Mutex<Option<Outgoing>>,
    queued: Notify,
}

async fn until_sent(mut sent: watch::Receiver<bool>) -> Result<(), Closed> {
    sent.wait_for(|sent| *sent).await.map(drop).map_err(|_| Closed)
}

impl Tunnel {
    pub fn new(max_payload: usize) -> Tunnel {
        let outgoing = Outgoing { sender: Sender::new(0, 1, max_payload), blobs: Vec::new(), last_blob: 0 };
        Tunnel { outgoing: Mutex::new(Some(outgoing)), queued: Notify::new() }
    }

    pub fn is_open(&self) -> bool {
        lock(&self.outgoing).is_some()
    }

    fn with<T>(&self, act: impl FnOnce(&mut Outgoing) -> T) -> Result<T, Closed> {
        lock(&self.outgoing).as_mut().map(act).ok_or(Closed)
    }

    /// Queues a small operation without waiting.
    pub fn post(&self, operation: &Operation) -> Result<(), Closed> {
        self.queued.notify_one();
        self.with(|outgoing| drop(outgoing.push(CONTROL, operation, Vec::new())))
    }

    /// Sends a payload ahead of the messages that end with it, unless the other end has its end already.
    pub async fn stage(&self, flow: Flow, body: &Bytes) -> Result<Arc<Blob>, Closed> {
        let blob = self.with(|outgoing| {
            let now = Instant::now();
            let known = outgoing.blobs.iter().rposition(|(_, blob)| {
                body.len() < blob.body.len() + 4 * BLOB_BYTES && body.ends_with(&blob.body)
            });
            let blob = known.map(|at| outgoing.blobs.remove(at).1).unwrap_or_else(|| {
                outgoing.last_blob += 1;
                let number = outgoing.last_blob;
                let sent = outgoing.push(flow, &Operation::Keep(number, body.clone()), Vec::new());
                Arc::new(Blob { number, body: body.clone(), sent })
            });
            outgoing.blobs.push((now, Arc::clone(&blob)));
            outgoing.forget_unused_blobs(now);
            blob
        })?;
        self.queued.notify_one();
        until_sent(blob.sent.clone()).await.map(|()| blob)
    }

    /// Sends NATS messages, which arrive together. Completes when their last piece is on the link.
    pub async fn send(&self, flow: Flow, tap: u64, messages: Vec<Message>) -> Result<(), Closed> {
        let (mut entries, mut blobs) = (Vec::with_capacity(messages.len()), Vec::new());
        for mut message in messages {
            let mut number = 0;
            if message.payload.len() >= BLOB_BYTES {
                let blob = self.stage(flow, &message.payload).await?;
                message.payload.truncate(message.payload.len() - blob.body.len());
                number = blob.number;
                blobs.push(blob);
            }
            entries.push((message, number));
        }
        let sent = self.with(|outgoing| outgoing.push(flow, &Operation::Messages(tap, entries), blobs))?;
        self.queued.notify_one();
        until_sent(sent).await
    }

    /// Exchanges packets with the subject `peer` until the tunnel ends. `packets` are those sent to the subject `own`.
    pub async fn run(
        &self,
        connection: Connection<'_>,
        (own, peer): (&str, &str),
        packets: impl Stream<Item = Message> + Unpin,
        handler: &mut impl Handler,
    ) {
        let Err(Closed) = self.exchange(connection, (own, peer), packets, handler).await;
        // Dropping the tags fails the waiting senders.
        *lock(&self.outgoing) = None;
    }

    async fn exchange(
        &self,
        connection: Connection<'_>,
        (own, peer): (&str, &str),
        mut packets: impl Stream<Item = Message> + Unpin,
        handler: &mut impl Handler,
    ) -> Result<std::convert::Infallible, Closed> {
        let send = |packet: Bytes| async move {
            let sent = connection.send(peer.to_owned(), Some(own.to_owned()), HeaderMap::new(), packet);
            sent.await.map_err(|_| Closed)
        };
        let report = |(Outcome::Sent(tag) | Outcome::Expired(tag)): Outcome<Tag>| {
            tag.sent.send_replace(true);
        };
        let (mut incoming, mut ticks, mut silent_ticks) = (Incoming::default(), interval(KEEP_ALIVE), 0);
        // Silence is counted in ticks, so that a stall of this process does not count as the other end's.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while let Some(frame) =
                self.with(|outgoing| outgoing.sender.next_frame(Instant::now(), report))?
            {
                handler.transferred(frame.len());
                send(frame).await?;
            }
            let message = tokio::select! {
                message = packets.next() => message.ok_or(Closed)?,
                () = self.queued.notified() => continue,
                _ = ticks.tick() => {
                    silent_ticks += 1;
                    if KEEP_ALIVE * silent_ticks > SILENCE_TIMEOUT || !handler.is_needed() {
                        return Err(Closed);
                    }
                    let frame = self.with(|outgoing| {
                        outgoing.forget_unused_blobs(Instant::now());
                        outgoing.sender.empty_frame()
                    })?;
                    send(frame.into()).await?;
                    continue;
                }
            };
            silent_ticks = 0;
            // Anything else, such as "no responders", means that the other end is gone.
            match Packet::parse(&message.payload).ok_or(Closed)? {
                Packet::Ack(ack) => {
                    self.with(|outgoing| _ = outgoing.sender.acknowledged(ack, Instant::now()))?
                }
                Packet::Frame(header, frame) => {
                    handler.transferred(frame.len());
                    let received = incoming.receiver.receive(header, frame);
                    if received.gap {
                        return Err(Closed);
                    }
                    send(header.acknowledgement(0)).await?;
                    for encoded in received.messages {
                        if let Some(operation) = incoming.decode(encoded)? {
                            handler.handle(operation).await?;
                        }
                    }
                }
            }
        }
    }
}
