//! A shard's mailbox: the queue of messages from other threads. A batch of any size costs one lock and one wakeup. No
//! message may be dropped, so senders check how full the queue is and slow down their own inputs.
//!
//! This crate carries sockets and store events between threads, and performs no I/O itself.

use futures_util::task::AtomicWaker;
use mast_core::admin_request::AdminRequest;
use mast_core::cluster::moving::MoveOrder;
use mast_core::codec::Reason;
use mast_core::config::ShardConfig;
use mast_core::conn::handshake::{Admission, AuthOutcome};
use mast_core::conn::service::Decision;
use mast_core::ids::{NodeId, OpId, ShardIx};
use mast_core::peer::PeerMsg;
use mast_core::peer::broadcast::Broadcast;
use mast_core::peer::sequenced::SequencedMessage;
use mast_core::store::port::Restored;
use mast_net::auth::login_basis::LoginBasis;
use mast_net::listen::socket::Socket;
use mast_net::listen::transport::Transport;
use mast_recording::packet_trace::Trace;
use mast_recording::writer::RecordingWriter;
use mast_store::{Event, Room, Sink};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Above this many queued messages, other shards stop reading from publishers, and a store that can wait stops sending
/// events.
const CONGESTED_LEN: usize = 16 * 1024;
/// Above this many, other shards stop reading from all clients, and QoS 0 messages from other nodes are dropped.
const CROWDED_LEN: usize = 4 * CONGESTED_LEN;

/// A connection on its way from the acceptor to its shard.
#[derive(Debug)]
pub struct Arrival {
    /// The socket, not registered with any runtime.
    pub socket: Socket,
    /// The TLS and WebSocket state.
    pub transport: Transport,
    /// The authenticated client and its CONNECT.
    pub admission: Box<Admission>,
    /// What the login rests on. `None` for the broker's own clients.
    pub login_basis: Option<Arc<LoginBasis>>,
    /// Bytes that must be written first, such as the WebSocket response or TLS records.
    pub unwritten: Vec<u8>,
    /// The client's address and ID, for log lines.
    pub peer: Box<str>,
    /// Counts the connection against the connection limits until it is dropped.
    pub permit: Option<Permit>,
    /// Decides whether the client may still connect.
    pub last_look: FinalCheck,
}

/// A check that the shard runs as it admits a client. A ban that was added after the login would otherwise miss the client,
/// because it has no session yet when the ban disconnects the matching ones.
pub struct FinalCheck(pub Box<dyn Fn(&Admission) -> bool + Send>);

impl std::fmt::Debug for FinalCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastLook")
    }
}

/// A slot under the connection limits, released when it is dropped.
pub struct Permit(pub Box<dyn Send>);

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Permit")
    }
}

/// A message to a shard.
#[derive(Debug)]
pub enum ShardMessage {
    /// A new connection from the acceptor.
    Arrival(Box<Arrival>),
    /// An event from the store.
    Store(Event),
    /// A message from another shard of this node.
    Peer(ShardIx, PeerMsg),
    /// A broadcast from another node.
    Broadcast(NodeId, Broadcast),
    /// A sequenced message from a shard of another node.
    Sequenced(NodeId, ShardIx, SequencedMessage),
    /// The result of a re-authentication.
    Auth(OpId, AuthOutcome),
    /// The response of an authorization service.
    Decided(OpId, Decision),
    /// Records of a tenant that is restored into a running single node.
    Restored(Arc<[Restored]>),
    /// A new configuration.
    Reconfigure(Box<ShardConfig>),
    /// Logins were withdrawn, and their connections have to end.
    LoginsWithdrawn,
    /// An admin request, with the token for its response.
    AdminRequest(u64, AdminRequest),
    /// Memory is short: return freed memory to the system and, if `cut` is set, disconnect consumers.
    ShedLoad { cut: bool },
    /// Starts moving clients to other nodes; `None` stops it.
    Move(Option<MoveOrder>),
    /// Starts a packet trace.
    Trace(Arc<Trace>),
    /// Starts a recording; `None` stops it.
    Record(Option<Box<RecordingWriter>>),
    /// Disconnects all clients with this reason.
    Drain(Reason),
}

impl ShardMessage {
    /// How many messages this counts as in the backlog. A large message counts once for every `unit` bytes.
    fn weight(&self, unit: usize) -> usize {
        let by_size = |bytes: usize| bytes.checked_div(unit).unwrap_or(0);
        match self {
            ShardMessage::Peer(_, PeerMsg::Routes(batch)) => batch.len().max(by_size(batch.size())),
            ShardMessage::Peer(_, PeerMsg::Route { message }) => by_size(message.size()).max(1),
            ShardMessage::Store(Event::Committed(batch)) => {
                let bytes = batch.entries.iter().map(|entry| entry.append.message.size()).sum();
                batch.entries.len().max(by_size(bytes)).max(1)
            }
            ShardMessage::Peer(..)
            | ShardMessage::Arrival(_)
            | ShardMessage::Store(_)
            | ShardMessage::Broadcast(..)
            | ShardMessage::Sequenced(..)
            | ShardMessage::Auth(..)
            | ShardMessage::Decided(..)
            | ShardMessage::Restored(_)
            | ShardMessage::Reconfigure(..)
            | ShardMessage::LoginsWithdrawn
            | ShardMessage::AdminRequest(..)
            | ShardMessage::ShedLoad { .. }
            | ShardMessage::Move(_)
            | ShardMessage::Trace(_)
            | ShardMessage::Record(_)
            | ShardMessage::Drain(_) => 1,
        }
    }
}

/// The mailbox of one shard.
#[derive(Debug, Default)]
pub struct Mailbox {
    queue: Mutex<Vec<ShardMessage>>,
    /// The sum of the queued messages' weights.
    len: AtomicUsize,
    /// The bytes per unit of [`ShardMessage::weight`]; 0 if size does not count.
    unit: usize,
    arrived: Notify,
    /// The task that last called [`Mailbox::take_and_listen`]. It is woken instead of `arrived`.
    listener: AtomicWaker,
    has_listener: AtomicBool,
    /// Messages were added without a wakeup.
    is_owed_wakeup: AtomicBool,
    /// The shard runs on another shard's thread. That shard passes owed wakeups on, which saves a system call each.
    is_guest: AtomicBool,
    /// Notified when a congested queue is emptied.
    emptied: Notify,
    lagging: AtomicBool,
}

// `AtomicWaker` stays usable after a panic, but does not declare it.
impl std::panic::RefUnwindSafe for Mailbox {}

impl Mailbox {
    /// A mailbox that is also congested once its messages take about `bytes`.
    pub fn within(bytes: usize) -> Mailbox {
        Mailbox { unit: bytes / CONGESTED_LEN, ..Mailbox::default() }
    }

    /// Adds a message.
    pub fn push(&self, node_message: ShardMessage) {
        self.push_all(std::iter::once(node_message));
    }

    /// Adds several messages with one wakeup.
    pub fn push_all(&self, node_message: impl IntoIterator<Item = ShardMessage>) {
        if self.append(node_message) || self.take_owed_wakeup() {
            self.wake();
        }
    }

    /// Returns true if the queue was empty.
    fn append(&self, entries: impl IntoIterator<Item = ShardMessage>) -> bool {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let was_empty = queue.is_empty();
        let mut weight = if was_empty { 0 } else { self.len.load(Ordering::Relaxed) };
        queue.extend(entries.into_iter().inspect(|m| weight += m.weight(self.unit)));
        self.len.store(weight, Ordering::Relaxed);
        was_empty
    }

    fn wake(&self) {
        if self.has_listener.load(Ordering::Relaxed) {
            self.listener.wake()
        } else {
            self.arrived.notify_one()
        }
    }

    fn take_owed_wakeup(&self) -> bool {
        self.is_owed_wakeup.load(Ordering::Acquire) && self.is_owed_wakeup.swap(false, Ordering::AcqRel)
    }

    /// Wakes the shard if it has messages that it has not learned of. Every shard that is not a guest calls this
    /// on the others' mailboxes, after [`Mailbox::take_and_listen`] on its own.
    pub fn pass_wakeup(&self) {
        if self.take_owed_wakeup() {
            self.wake();
        }
    }

    /// Records whether the shard runs on another shard's thread.
    pub fn set_guest(&self, is_guest: bool) {
        self.is_guest.store(is_guest, Ordering::Relaxed);
    }

    /// Whether the queue is empty. The result may be slightly out of date.
    pub fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    /// Whether senders that can wait should pause.
    pub fn is_congested(&self) -> bool {
        self.len.load(Ordering::Relaxed) > CONGESTED_LEN
    }

    /// Whether the queue is so long that messages without a delivery guarantee should be dropped.
    pub fn is_crowded(&self) -> bool {
        self.len.load(Ordering::Relaxed) > CROWDED_LEN
    }

    /// Whether the shard has taken its messages but has too many deliveries waiting, so that publishers should pause.
    pub fn is_lagging(&self) -> bool {
        self.lagging.load(Ordering::Relaxed)
    }

    pub fn set_lagging(&self, is_lagging: bool) {
        self.lagging.store(is_lagging, Ordering::Relaxed);
    }

    /// Waits until the mailbox is not congested.
    pub async fn room(&self) {
        loop {
            // Created before the check, so that a notification in between is not missed.
            let emptied = self.emptied.notified();
            if !self.is_congested() {
                return;
            }
            emptied.await;
        }
    }

    /// Swaps the queue with the empty `into`.
    pub fn take(&self, into: &mut Vec<ShardMessage>) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut *queue, into);
        let taken = self.len.swap(0, Ordering::Relaxed);
        drop(queue);
        if taken > CONGESTED_LEN {
            self.emptied.notify_waiters();
        }
    }

    /// Swaps the queue with the empty `into`, and wakes `waker` when more arrives.
    pub fn take_and_listen(&self, into: &mut Vec<ShardMessage>, waker: &std::task::Waker) {
        // The queue's lock orders this before any push that the take misses.
        self.has_listener.store(true, Ordering::Relaxed);
        self.listener.register(waker);
        self.take(into);
    }

    /// Waits for a message.
    pub async fn wait(&self) {
        self.arrived.notified().await;
    }
}

/// Delivers the store's events to a shard's mailbox.
pub struct StoreSink(pub Arc<Mailbox>);

impl Sink for StoreSink {
    fn deliver(&mut self, events: Vec<Event>) {
        self.0.push_all(events.into_iter().map(ShardMessage::Store));
    }

    fn enqueue(&mut self, events: Vec<Event>) {
        if self.0.append(events.into_iter().map(ShardMessage::Store)) {
            self.0.is_owed_wakeup.store(true, Ordering::Release);
        }
    }

    fn wake(&mut self) {
        // Even if it has taken its messages already, because it may have missed a guest's.
        if !self.0.is_guest.load(Ordering::Relaxed) {
            self.0.is_owed_wakeup.store(false, Ordering::Relaxed);
            self.0.wake();
        }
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

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl std::task::Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_store_wakes_one_shard_of_a_thread_and_that_one_wakes_its_guests() {
        let mut sinks = [(); 2].map(|()| StoreSink(Arc::default()));
        let wakeups = [(); 2].map(|()| Arc::new(Wakeups::default()));
        let listen = |sink: &StoreSink, at: usize| {
            sink.0.take_and_listen(&mut Vec::new(), &Arc::clone(&wakeups[at]).into())
        };
        let counts = || wakeups.each_ref().map(|count| count.0.load(Ordering::Relaxed));
        sinks[1].0.set_guest(true);
        for (at, sink) in sinks.iter_mut().enumerate() {
            listen(sink, at);
            sink.enqueue(vec![Event::CommitDone {
                op: OpId { idx: 0, generation: 0 },
                result: mast_core::store::port::CommitResult::Unknown,
            }]);
        }
        // The host takes its messages for another reason, and must still be woken.
        listen(&sinks[0], 0);
        assert_eq!(counts(), [0, 0]);
        sinks.iter_mut().for_each(Sink::wake);
        assert_eq!(counts(), [1, 0]);
        sinks[1].0.pass_wakeup();
        assert_eq!(counts(), [1, 1]);
    }

    #[test]
    fn a_sender_that_waits_for_room_resumes_once_the_backlog_is_taken() {
        let mailbox = Mailbox::default();
        let mut cx = Context::from_waker(Waker::noop());
        mailbox.push_all((0..CONGESTED_LEN).map(|_| ShardMessage::ShedLoad { cut: false }));
        assert!(pin!(mailbox.room()).poll(&mut cx).is_ready());
        mailbox.push(ShardMessage::ShedLoad { cut: false });
        let mut room = pin!(mailbox.room());
        assert!(room.as_mut().poll(&mut cx).is_pending());
        // A congested mailbox still accepts messages.
        mailbox.push_all((CONGESTED_LEN..CROWDED_LEN).map(|_| ShardMessage::ShedLoad { cut: false }));
        assert!(mailbox.is_crowded());
        let mut node_message = Vec::new();
        mailbox.take(&mut node_message);
        assert_eq!(node_message.len(), CROWDED_LEN + 1);
        assert!(room.as_mut().poll(&mut cx).is_ready());
    }
}
