//! The state of a connection to one core node: its subscriptions, and the bytes that wait for it. This file performs no I/O.

use super::protocol::{Interest, Outgoing, PING, PONG};
use super::subjects::Subjects;
use mast_base::sync::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// A PONG overtakes all but one chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// No message is added to a send buffer of this size.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// The most memory for a server's subscriptions, and the estimate for each token of one.
const MAX_INTEREST_BYTES: usize = 256 << 20;
const TOKEN_BYTES: usize = 256;

/// The server has more subscriptions than a cluster of any size needs.
#[derive(Debug, thiserror::Error)]
#[error("the server's subscriptions exceed {MAX_INTEREST_BYTES} bytes")]
pub(super) struct TooMuchInterest;

/// An unanswered PING.
#[derive(Debug)]
struct Ping {
    at: Instant,
    /// The value of [`State::sent`] at that time.
    confirms: u64,
    /// Dropping it wakes the sender.
    _waiter: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The queue group of each subscription, if it has one.
    interest: Subjects<Option<Box<str>>>,
    interest_bytes: usize,
    /// Each holds whole operations.
    chunks: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    owes_pong: bool,
    pings: VecDeque<Ping>,
    /// The totals of the counted messages that were queued, and of those that the server is known to have.
    sent: u64,
    confirmed: u64,
    is_closed: bool,
}

impl State {
    fn append(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut chunk = self.chunks.pop_back_if(|chunk| chunk.len() < CHUNK_BYTES).unwrap_or_default();
        let before = chunk.len();
        encode(&mut chunk);
        self.queued_bytes += chunk.len() - before;
        self.chunks.push_back(chunk);
    }
}

#[derive(Debug)]
pub(super) struct Peer {
    /// The server's name.
    pub name: String,
    state: Mutex<State>,
    has_output: Notify,
    has_room: Notify,
}

fn cost_of(interest: &Interest<'_>) -> usize {
    let Interest { subject, queue } = interest;
    subject.len() + subject.split('.').count() * TOKEN_BYTES + queue.map_or(0, str::len)
}

impl Peer {
    pub fn new(name: String) -> Peer {
        Peer { name, state: Mutex::default(), has_output: Notify::new(), has_room: Notify::new() }
    }

    pub fn add_interest(&self, interest: &Interest<'_>) -> Result<(), TooMuchInterest> {
        let state = &mut *lock(&self.state);
        state.interest.edit(interest.subject, |queues| {
            // A queue group is announced again whenever its size changes.
            if !queues.iter().any(|queue| queue.as_deref() == interest.queue) {
                queues.push(interest.queue.map(Into::into));
                state.interest_bytes += cost_of(interest);
            }
        });
        if state.interest_bytes > MAX_INTEREST_BYTES { Err(TooMuchInterest) } else { Ok(()) }
    }

    pub fn remove_interest(&self, interest: &Interest<'_>) {
        let state = &mut *lock(&self.state);
        state.interest.edit(interest.subject, |queues| {
            let removed = queues.extract_if(.., |queue| queue.as_deref() == interest.queue).count();
            state.interest_bytes -= removed * cost_of(interest);
        });
    }

    pub fn wants(&self, subject: &str) -> bool {
        let mut is_wanted = false;
        lock(&self.state).interest.for_each(subject, &mut |_| is_wanted = true);
        is_wanted
    }

    /// Queues a message, unless the server has no subscription for it. Returns whether it did.
    pub fn send(&self, message: Outgoing<'_>) -> bool {
        let state = &mut *lock(&self.state);
        let interest = std::mem::take(&mut state.interest);
        let mut is_wanted = false;
        let mut queues = Vec::new();
        interest.for_each(message.subject, &mut |queue| {
            is_wanted = true;
            queues.extend(queue.as_deref());
        });
        if is_wanted {
            state.append(|chunk| message.encode(&queues, chunk));
            self.has_output.notify_one();
        }
        state.interest = interest;
        is_wanted
    }

    /// Queues a protocol line, given without its end.
    pub fn send_line(&self, verb: &str, argument: &str) {
        lock(&self.state).append(|chunk| chunk.extend([verb, " ", argument, "\r\n"].concat().as_bytes()));
        self.has_output.notify_one();
    }

    /// The result resolves once the server has handled everything that is queued, or the connection has closed.
    pub fn ping(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        if !state.is_closed {
            let confirms = state.sent;
            state.pings.push_back(Ping { at: Instant::now(), confirms, _waiter: sender });
            state.append(|chunk| chunk.extend(PING));
            self.has_output.notify_one();
        }
        receiver
    }

    pub fn ping_received(&self) {
        lock(&self.state).owes_pong = true;
        self.has_output.notify_one();
    }

    pub fn pong_received(&self) {
        let state = &mut *lock(&self.state);
        if let Some(ping) = state.pings.pop_front() {
            state.confirmed = ping.confirms;
        }
    }

    /// When the oldest unanswered PING was queued.
    pub fn waiting_since(&self) -> Option<Instant> {
        lock(&self.state).pings.front().map(|ping| ping.at)
    }

    /// Counts messages that were just queued, and are lost if the connection closes before the next PONG.
    pub fn count_sent(&self, messages: u64) {
        lock(&self.state).sent += messages;
    }

    pub fn has_unconfirmed(&self) -> bool {
        let state = lock(&self.state);
        state.sent > state.confirmed
    }

    pub fn is_full(&self) -> bool {
        lock(&self.state).queued_bytes >= MAX_QUEUED_BYTES
    }

    /// Waits until the send buffer has room, as that of a closed connection has.
    pub async fn room(&self) {
        loop {
            let has_room = self.has_room.notified();
            if !self.is_full() {
                return;
            }
            has_room.await;
        }
    }

    /// Waits for the next bytes to write. `None` once the connection is closed.
    pub async fn next_output(&self) -> Option<Vec<u8>> {
        loop {
            {
                let state = &mut *lock(&self.state);
                if state.is_closed {
                    return None;
                }
                if std::mem::take(&mut state.owes_pong) {
                    return Some(PONG.to_vec());
                }
                if let Some(chunk) = state.chunks.pop_front() {
                    if state.queued_bytes >= MAX_QUEUED_BYTES {
                        self.has_room.notify_waiters();
                    }
                    state.queued_bytes -= chunk.len();
                    return Some(chunk);
                }
            }
            self.has_output.notified().await;
        }
    }

    /// Discards everything, and wakes all who wait. Returns the number of counted messages that may be lost.
    pub fn close(&self) -> u64 {
        let last = std::mem::replace(&mut *lock(&self.state), State { is_closed: true, ..State::default() });
        self.has_output.notify_one();
        self.has_room.notify_waiters();
        last.sent - last.confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn closing_counts_the_messages_that_no_pong_has_confirmed() {
        let peer = Peer::new(String::new());
        for messages in [1, 20, 300] {
            peer.count_sent(messages);
            drop(peer.ping());
        }
        peer.pong_received();
        assert_eq!([peer.close(), peer.close()], [320, 0]);
    }

    #[test]
    fn a_congested_connection_pauses_senders_and_still_answers_pings() {
        let peer = Peer::new(String::new());
        let message = Outgoing { subject: "a", reply: None, headers: &[], body: &[0; 1 << 20] };
        assert!(!peer.send(message));
        peer.add_interest(&Interest { subject: "*", queue: None }).unwrap();
        (0..16).for_each(|_| assert!(!peer.is_full() && peer.send(message)));
        let mut room = Box::pin(peer.room());
        assert!((&mut room).now_or_never().is_none());
        peer.ping_received();
        assert_eq!(peer.next_output().now_or_never().flatten().as_deref(), Some(PONG));
        assert!(peer.next_output().now_or_never().flatten().unwrap().starts_with(b"LMSG a 1048576\r\n"));
        assert!(room.now_or_never().is_some());
    }
}
