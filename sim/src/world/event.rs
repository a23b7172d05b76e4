//! The simulation's events, and the queue that orders them by time and breaks ties randomly.

use mast_core::conn::service::ServiceRequest;
use mast_core::ids::{ConnId, OpId};
use mast_core::store::read::Read;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// One of a shard's two input queues. Inputs in one queue arrive in order, but may overtake those in the other.
#[derive(Clone, Copy, Debug)]
pub enum InputQueue {
    /// Inputs from the store and the node's other shards, and broadcasts.
    General,
    /// Sequenced messages from other nodes.
    Sequenced,
}

/// An event. A `life` field names the life of the node that the event belongs to; after that life the event is ignored.
#[derive(Debug)]
pub enum Event {
    /// Execute the scenario's operation with this index.
    Op(usize),
    /// Inject the scenario's fault with this index.
    Fault(usize),
    /// Execute the crash fault with this index, which waited for a store write.
    Crash(usize),
    /// The scenario's next authorization rules become active.
    ChangeRules,
    /// The scenario's next tenant limits become active.
    ChangeLimits,
    /// The fault phase ends.
    BeginRecovery,
    /// A crashed node restarts.
    Restart { node: usize },
    /// `n` bytes reach the server.
    ToServer { link: usize, n: usize },
    /// The client's FIN reaches the server.
    FinToServer { link: usize },
    /// `n` bytes reach the client.
    ToClient { link: usize, n: usize },
    /// The server's FIN reaches the client.
    FinToClient { link: usize },
    /// The server continues writing to the socket.
    Flush { link: usize },
    /// The server has closed its socket, and the shard is notified.
    ServerClosed { link: usize },
    /// The server stops waiting for a closing socket to drain.
    Linger { link: usize },
    /// The authenticator responds.
    Authenticated { link: usize },
    /// The handshake times out.
    HandshakeDeadline { link: usize },
    /// The client reads again.
    ResumeReading { client: usize },
    /// The client acknowledges again.
    ResumeAcking { client: usize },
    /// The client sends PINGREQ.
    KeepAlive { client: usize, link: usize },
    /// The client reconnects automatically.
    Reconnect { client: usize },
    /// The store applies a batch of queued commits.
    Apply { life: u32 },
    /// The store completes the batch.
    Applied { life: u32, synced: bool },
    /// A lagging feed (the delivery of one log partition to a node's shards) catches up.
    CatchUp { node: usize, partition: u16 },
    /// The store executes a read.
    ExecuteRead { life: u32, shard: u16, op: OpId, read: Box<Read> },
    /// A shard receives the next input from one of its queues.
    DeliverInput { life: u32, shard: u16, input_queue: InputQueue },
    /// A shard's timer fires.
    Wake { life: u32, shard: u16, at: u64 },
    /// A tenant deletion continues after a pause.
    ContinueDeletion { life: u32, tenant: u8 },
    /// Every shard has received the erasure with this index.
    ErasureApplied(usize),
    /// The store blanks the messages of the erasure with this index, which ends it.
    EndErasure(usize),
    /// The authorization service responds.
    Decide { life: u32, shard: u16, op: OpId, conn: ConnId, request: Box<ServiceRequest> },
    /// The real store has output.
    StoreOutput,
    /// A fault of the real store or of a link ends.
    FaultEnds,
    /// The liveness oracle checks the edges.
    CheckReady,
    /// The cluster has had time to recover by itself, so the clients return.
    Recovered,
    /// Execute this step of the final checks.
    Final(u8),
}

impl Event {
    /// The name under which the event is counted.
    pub const fn kind(&self) -> &'static str {
        match self {
            Event::Op(_) => "operation",
            Event::Fault(_) | Event::Crash(_) | Event::FaultEnds => "fault",
            Event::ChangeRules => "rules",
            Event::ChangeLimits => "limits",
            Event::StoreOutput => "store output",
            Event::CheckReady => "check",
            Event::BeginRecovery | Event::Recovered | Event::Restart { .. } | Event::Final(_) => "phase",
            Event::ToServer { .. } => "bytes to server",
            Event::FinToServer { .. } => "fin to server",
            Event::ToClient { .. } => "bytes to client",
            Event::FinToClient { .. } => "fin to client",
            Event::Flush { .. } => "flush",
            Event::ServerClosed { .. } => "server closed",
            Event::Linger { .. } => "linger",
            Event::Authenticated { .. } => "authenticated",
            Event::HandshakeDeadline { .. } => "handshake deadline",
            Event::ResumeReading { .. } => "resume reading",
            Event::ResumeAcking { .. } => "resume acknowledging",
            Event::KeepAlive { .. } => "keep alive",
            Event::Reconnect { .. } => "reconnect",
            Event::Apply { .. } => "apply",
            Event::Applied { .. } => "applied",
            Event::CatchUp { .. } => "catch up",
            Event::ExecuteRead { .. } => "read",
            Event::DeliverInput { .. } => "shard input",
            Event::Wake { .. } => "wake",
            Event::ContinueDeletion { .. } => "tenant deletion",
            Event::ErasureApplied(_) | Event::EndErasure(_) => "erasure",
            Event::Decide { .. } => "authorization",
        }
    }
}

struct Entry {
    at: u64,
    /// A random value that orders events with the same time.
    tie: u64,
    /// The insertion order, which breaks any remaining tie.
    sequence: u64,
    event: Event,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        // The heap gives the greatest; we want the earliest.
        (other.at, other.tie, other.sequence).cmp(&(self.at, self.tie, self.sequence))
    }
}

/// The scheduled events, earliest first.
#[derive(Default)]
pub struct EventQueue {
    heap: BinaryHeap<Entry>,
    sequence: u64,
}

impl EventQueue {
    /// Adds an event.
    pub fn add(&mut self, at: u64, tie: u64, event: Event) {
        self.sequence += 1;
        self.heap.push(Entry { at, tie, sequence: self.sequence, event });
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|entry| entry.at)
    }

    /// Removes the earliest event and returns it with its time.
    pub fn next(&mut self) -> Option<(u64, Event)> {
        self.heap.pop().map(|entry| (entry.at, entry.event))
    }
}
