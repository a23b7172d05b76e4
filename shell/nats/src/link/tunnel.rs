//! A pair of [channels](super::channel) between an edge and its relay. Both ends run the same code.
//!
//! A tunnel delivers everything or ends: after a lost frame or a long silence, all that it carries fails, as it would with a
//! broken connection. A large payload crosses ahead of its message, as a [blob](super::blobs).

use super::blobs::{BLOB_BYTES, Blob, Blobs};
use super::channel::{Outcome, Packet, Receiver, Sender};
use super::operation::Operation;
use crate::connection::Connection;
use async_nats::{HeaderMap, Message};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use mast_base::fair::Flow;
use mast_base::sync::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The flow of operations that are small and that others wait for.
pub(super) const CONTROL: Flow = Flow { group: 0, member: 0 };
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A tunnel ends after this long without a packet from the other end.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);

/// The tunnel has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closed;

/// Travels with a queued operation.
#[derive(Debug)]
struct Tag {
    sent: watch::Sender<bool>,
    /// The blobs that the operation refers to.
    _blobs: Vec<Arc<Blob>>,
}

#[derive(Debug)]
struct State {
    sender: Sender<Tag>,
    blobs: Blobs,
}

fn push(
    sender: &mut Sender<Tag>,
    flow: Flow,
    operation: &Operation,
    blobs: Vec<Arc<Blob>>,
) -> watch::Receiver<bool> {
    let (sent, receiver) = watch::channel(false);
    sender.push(flow, operation.encode(), None, Tag { sent, _blobs: blobs });
    receiver
}

impl State {
    fn sweep_blobs(&mut self) {
        for operation in self.blobs.sweep(Instant::now()) {
            push(&mut self.sender, CONTROL, &operation, Vec::new());
        }
    }

    /// Applies an operation that concerns blobs, or returns any other with its payloads completed.
    fn receive(&mut self, encoded: Bytes) -> Result<Option<Operation>, Closed> {
        match Operation::decode(encoded).ok_or(Closed)? {
            Operation::Keep(number, body) => self.blobs.keep(number, body).ok_or(Closed)?,
            Operation::Forget(number) => {
                self.blobs.forget(number).ok_or(Closed)?;
                self.sweep_blobs();
            }
            Operation::Released(number) => self.blobs.released(number),
            Operation::Messages(tap, mut messages) => {
                for (message, reference) in messages.iter_mut().filter(|(_, reference)| *reference > 0) {
                    let start = &message.payload[..];
                    let end = self.blobs.resolve(*reference).ok_or(Closed)?;
                    message.payload =
                        if start.is_empty() { end.clone() } else { [start, end].concat().into() };
                }
                return Ok(Some(Operation::Messages(tap, messages)));
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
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
    state: Mutex<Option<State>>,
    queued: Notify,
}

async fn until_sent(mut sent: watch::Receiver<bool>) -> Result<(), Closed> {
    sent.wait_for(|sent| *sent).await.map(drop).map_err(|_| Closed)
}

impl Tunnel {
    pub fn new(max_payload: usize) -> Tunnel {
        let state = State { sender: Sender::new(0, 1, max_payload), blobs: Blobs::default() };
        Tunnel { state: Mutex::new(Some(state)), queued: Notify::new() }
    }

    pub fn is_open(&self) -> bool {
        lock(&self.state).is_some()
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> Result<T, Closed> {
        lock(&self.state).as_mut().map(act).ok_or(Closed)
    }

    /// Queues a small operation without waiting.
    pub fn post(&self, operation: &Operation) -> Result<(), Closed> {
        self.with(|state| drop(push(&mut state.sender, CONTROL, operation, Vec::new())))?;
        self.queued.notify_one();
        Ok(())
    }

    /// Sends a payload ahead of the messages that end with it, unless the other end has its end already.
    pub async fn stage(&self, flow: Flow, body: &Bytes) -> Result<Arc<Blob>, Closed> {
        let blob = self.with(|state| {
            let blob = state.blobs.of(body, |keep| push(&mut state.sender, flow, &keep, Vec::new()));
            state.sweep_blobs();
            blob
        })?;
        self.queued.notify_one();
        until_sent(blob.sent()).await.map(|()| blob)
    }

    /// Sends NATS messages, which arrive together. Completes when their last piece is on the link.
    pub async fn send(&self, flow: Flow, tap: u64, messages: Vec<Message>) -> Result<(), Closed> {
        let mut entries = Vec::with_capacity(messages.len());
        let mut blobs = Vec::new();
        for mut message in messages {
            let mut number = 0;
            if message.payload.len() >= BLOB_BYTES {
                let blob = self.stage(flow, &message.payload).await?;
                message.payload.truncate(message.payload.len() - blob.len());
                number = blob.reference();
                blobs.push(blob);
            }
            entries.push((message, number));
        }
        let sent =
            self.with(|state| push(&mut state.sender, flow, &Operation::Messages(tap, entries), blobs))?;
        self.queued.notify_one();
        until_sent(sent).await
    }

    /// Exchanges packets with the subject `peer` until the tunnel ends. `packets` are those sent to the subject `own`.
    pub async fn run(
        &self,
        connection: &Connection,
        own: &str,
        peer: &str,
        packets: impl Stream<Item = Message> + Unpin,
        handler: &mut impl Handler,
    ) {
        let Err(Closed) = self.exchange(connection, own, peer, packets, handler).await;
        // Dropping the tags fails the waiting senders.
        *lock(&self.state) = None;
    }

    async fn exchange(
        &self,
        connection: &Connection,
        own: &str,
        peer: &str,
        mut packets: impl Stream<Item = Message> + Unpin,
        handler: &mut impl Handler,
    ) -> Result<!, Closed> {
        let send = |packet: Bytes| async move {
            let sent = connection.send(peer.to_owned(), Some(own.to_owned()), HeaderMap::new(), packet);
            sent.await.map_err(|_| Closed)
        };
        let report = |(Outcome::Sent(tag) | Outcome::Expired(tag)): Outcome<Tag>| {
            tag.sent.send_replace(true);
        };
        let mut receiver = Receiver::default();
        let mut ticks = interval(KEEP_ALIVE);
        let mut silent_ticks = 0;
        // Silence is counted in ticks, so that a stall of this process does not count as the other end's.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while let Some(frame) = self.with(|state| state.sender.next_frame(Instant::now(), report))? {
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
                    let frame = self.with(|state| {
                        state.sweep_blobs();
                        state.sender.empty_frame()
                    })?;
                    send(frame.into()).await?;
                    continue;
                }
            };
            silent_ticks = 0;
            // Anything else, such as "no responders", means that the other end is gone.
            match Packet::parse(&message.payload).ok_or(Closed)? {
                Packet::Ack(ack) => self.with(|state| _ = state.sender.acknowledged(ack, Instant::now()))?,
                Packet::Frame(header, frame) => {
                    handler.transferred(frame.len());
                    let received = receiver.receive(header, frame);
                    if received.gap {
                        return Err(Closed);
                    }
                    send(header.acknowledgement(0)).await?;
                    for encoded in received.messages {
                        if let Some(operation) = self.with(|state| state.receive(encoded))?? {
                            handler.handle(operation).await?;
                        }
                    }
                }
            }
        }
    }
}
