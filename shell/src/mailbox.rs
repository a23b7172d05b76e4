//! A shard's mailbox: what other threads have for it. One lock and one wake-up per batch, however much
//! is in it. Senders look at how full it is and slow down their own inputs; nothing in it may be dropped.

use crate::listen::socket::Socket;
use crate::listen::transport::Transport;
use crate::recording::packet_trace::Trace;
use crate::recording::tape::Tape;
use crate::store::{Event, Room, Sink};
use futures_util::task::AtomicWaker;
use mast_core::ask::Ask;
use mast_core::cluster::cast::Cast;
use mast_core::cluster::mail::Letter;
use mast_core::cluster::moving::MoveOrder;
use mast_core::codec::Reason;
use mast_core::conn::handshake::{Admission, AuthAnswer};
use mast_core::ids::{NodeId, OpId, ShardIx};
use mast_core::settings::Settings;
use mast_core::shard::peer::PeerMsg;
use mast_core::tenant::Tenancy;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Messages above which other shards read publishers no further, and a store that can wait tells of no more.
const BACKLOG: usize = 16 * 1024;
/// ... and above which other shards read nobody, and what other nodes send without a promise is left out.
const CROWD: usize = 4 * BACKLOG;

/// A connection on its way from the acceptor to its shard.
#[derive(Debug)]
pub struct Arrival {
    /// The socket, not registered with any runtime.
    pub socket: Socket,
    /// Layers between socket and MQTT.
    pub transport: Transport,
    /// Who it is.
    pub admission: Box<Admission>,
    /// Bytes that must be written first (WebSocket answer, TLS records).
    pub unwritten: Vec<u8>,
    /// For log lines.
    pub peer: Box<str>,
    /// Gives its place under the connection limits back when the connection is gone.
    pub permit: Option<Permit>,
    /// Whether it may still come in.
    pub last_look: LastLook,
}

/// Asked by the shard itself, at the moment at which it takes the client in: who was banned since the login is not yet
/// among the sessions that are looked through for the ban, and later nobody would look.
pub struct LastLook(pub Box<dyn Fn(&Admission) -> bool + Send>);

impl std::fmt::Debug for LastLook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastLook")
    }
}

/// A place under the connection limits, given back when dropped.
pub struct Permit(pub Box<dyn Send>);

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Permit")
    }
}

/// One piece of mail.
#[derive(Debug)]
pub enum Mail {
    /// From the acceptor.
    Arrival(Box<Arrival>),
    /// From the store.
    Store(Event),
    /// From another shard.
    Peer(ShardIx, PeerMsg),
    /// From another node, to all.
    Cast(NodeId, Cast),
    /// From a shard of another node.
    Letter(NodeId, ShardIx, Letter),
    /// From authentication.
    Auth(OpId, AuthAnswer),
    /// New settings and tenants.
    Reconfigure(Box<Settings>, Tenancy),
    /// A question of administration.
    Ask(u64, Ask),
    /// Memory is short: what was freed goes back to the system, and consumers are cut if `cut`.
    Relieve { cut: bool },
    /// Clients go to other nodes, or no longer.
    Move(Option<MoveOrder>),
    /// Starts a packet trace.
    Trace(Arc<Trace>),
    /// Be recorded from now on, or no longer.
    Record(Option<Box<Tape>>),
    /// Say goodbye to all clients.
    Drain(Reason),
}

impl Mail {
    /// Messages in it, for the measure of a backlog. Large ones count once for every `unit` bytes.
    fn weight(&self, unit: usize) -> usize {
        let by_size = |bytes: usize| bytes.checked_div(unit).unwrap_or(0);
        match self {
            Mail::Peer(_, PeerMsg::Routes(batch)) => batch.len().max(by_size(batch.size())),
            Mail::Peer(_, PeerMsg::Route { message }) => by_size(message.size()).max(1),
            Mail::Store(Event::Committed(batch)) => {
                let bytes = batch.entries.iter().map(|entry| entry.append.message.size()).sum();
                batch.entries.len().max(by_size(bytes)).max(1)
            }
            Mail::Peer(..)
            | Mail::Arrival(_)
            | Mail::Store(_)
            | Mail::Cast(..)
            | Mail::Letter(..)
            | Mail::Auth(..)
            | Mail::Reconfigure(..)
            | Mail::Ask(..)
            | Mail::Relieve { .. }
            | Mail::Move(_)
            | Mail::Trace(_)
            | Mail::Record(_)
            | Mail::Drain(_) => 1,
        }
    }
}

/// The mailbox of one shard.
#[derive(Debug, Default)]
pub struct Mailbox {
    queue: Mutex<Vec<Mail>>,
    /// By weight.
    len: AtomicUsize,
    /// See [`Mail::weight`]; 0 if size does not count.
    unit: usize,
    bell: Notify,
    /// The task that [`Mailbox::take_and_listen`] last ran on. It is woken instead of `bell`.
    listener: AtomicWaker,
    has_listener: AtomicBool,
    /// Rung when a backlog was taken out.
    relief: Notify,
}

// `AtomicWaker` stays usable after a panic, but does not declare it.
impl std::panic::RefUnwindSafe for Mailbox {}

impl Mailbox {
    /// A mailbox that is also congested once its messages take about `bytes`.
    pub(crate) fn within(bytes: usize) -> Mailbox {
        Mailbox { unit: bytes / BACKLOG, ..Mailbox::default() }
    }

    /// Adds mail.
    pub fn push(&self, mail: Mail) {
        self.push_all(std::iter::once(mail));
    }

    /// Adds several pieces with one wake-up.
    pub fn push_all(&self, mail: impl IntoIterator<Item = Mail>) {
        let was_empty = {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            let was_empty = queue.is_empty();
            let mut weight = if was_empty { 0 } else { self.len.load(Ordering::Relaxed) };
            queue.extend(mail.into_iter().inspect(|m| weight += m.weight(self.unit)));
            self.len.store(weight, Ordering::Relaxed);
            was_empty
        };
        if was_empty && self.has_listener.load(Ordering::Relaxed) {
            self.listener.wake();
        } else if was_empty {
            self.bell.notify_one();
        }
    }

    /// True if nothing waits, about.
    pub fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    /// True if whoever can wait should send no more for now.
    pub fn is_congested(&self) -> bool {
        self.len.load(Ordering::Relaxed) > BACKLOG
    }

    /// True if there is no room for what nobody needs.
    pub fn is_crowded(&self) -> bool {
        self.len.load(Ordering::Relaxed) > CROWD
    }

    /// Returns once it is not congested.
    pub async fn room(&self) {
        loop {
            // Made before the look, or the relief could fall in between.
            let relief = self.relief.notified();
            if !self.is_congested() {
                return;
            }
            relief.await;
        }
    }

    /// Takes all mail; `into` is swapped in as the next buffer.
    pub fn take(&self, into: &mut Vec<Mail>) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut *queue, into);
        let taken = self.len.swap(0, Ordering::Relaxed);
        drop(queue);
        if taken > BACKLOG {
            self.relief.notify_waiters();
        }
    }

    /// Like [`Mailbox::take`], and wakes `waker` when more arrives.
    pub(crate) fn take_and_listen(&self, into: &mut Vec<Mail>, waker: &std::task::Waker) {
        // The queue's lock orders this before any push that the take misses.
        self.has_listener.store(true, Ordering::Relaxed);
        self.listener.register(waker);
        self.take(into);
    }

    /// Waits for mail.
    pub async fn wait(&self) {
        self.bell.notified().await;
    }
}

/// The store's way to a shard.
pub struct StoreSink(pub Arc<Mailbox>);

impl Sink for StoreSink {
    fn deliver(&mut self, events: Vec<Event>) {
        self.0.push_all(events.into_iter().map(Mail::Store));
    }

    fn room(&self) -> Room {
        let mailbox = Arc::clone(&self.0);
        Box::pin(async move { mailbox.room().await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn whoever_can_wait_waits_until_a_backlog_is_taken() {
        let mailbox = Mailbox::default();
        let mut look = Context::from_waker(Waker::noop());
        mailbox.push_all((0..BACKLOG).map(|_| Mail::Relieve { cut: false }));
        assert!(pin!(mailbox.room()).poll(&mut look).is_ready());
        mailbox.push(Mail::Relieve { cut: false });
        let mut room = pin!(mailbox.room());
        assert!(room.as_mut().poll(&mut look).is_pending());
        // Answers and letters come in all the same.
        mailbox.push_all((BACKLOG..CROWD).map(|_| Mail::Relieve { cut: false }));
        assert!(mailbox.is_crowded());
        let mut mail = Vec::new();
        mailbox.take(&mut mail);
        assert_eq!(mail.len(), CROWD + 1);
        assert!(room.as_mut().poll(&mut look).is_ready());
    }
}
