//! The messages that a relay has read from its tenants. Tenants take turns, one message each.
//!
//! Each link is read ahead by a few kilobytes, so that its SUBACKs arrive while the backend is busy. A larger message waits in
//! its tenant, until it gets room from a budget that all links share.

use super::links::{LinkId, Links};
use crate::codec;
use crate::time::Mono;
use alloc::collections::{BTreeMap, VecDeque};
use bytes::Bytes;

const READ_AHEAD_BYTES: usize = 16 << 10;
/// For all larger messages. One message can always be read.
const LARGE_BYTES: usize = 16 << 20;

/// A PUBLISH as its tenant has sent it.
#[derive(Debug)]
pub(super) struct Received {
    pub packet: Bytes,
    pub at: Mono,
}

/// The claim of a link's next message on [`LARGE_BYTES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reservation {
    #[default]
    None,
    Requested,
    Granted(usize),
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Received>,
    bytes: usize,
    reservation: Reservation,
}

#[derive(Debug, Default)]
pub(super) struct Inbox {
    queues: BTreeMap<LinkId, Queue>,
    /// The links that have messages.
    turns: VecDeque<LinkId>,
    /// The links with [`Reservation::Requested`].
    requests: VecDeque<LinkId>,
    granted: usize,
}

impl Inbox {
    /// How many bytes may be read from a link.
    pub fn room(&self, links: &Links, link: LinkId) -> usize {
        let partial = links.input(link).len();
        match self.queues.get(&link) {
            Some(Queue { reservation: Reservation::Granted(size), bytes: 0, .. }) => {
                size.saturating_sub(partial)
            }
            Some(queue) => READ_AHEAD_BYTES.saturating_sub(queue.bytes + partial),
            None => READ_AHEAD_BYTES.saturating_sub(partial),
        }
    }

    /// Whether the link waits for the backend, or for room.
    pub fn is_waiting(&self, link: LinkId) -> bool {
        self.queues.contains_key(&link)
    }

    pub fn push(&mut self, link: LinkId, received: Received) {
        let queue = self.queues.entry(link).or_default();
        if queue.messages.is_empty() {
            self.turns.push_back(link);
        }
        queue.bytes += received.packet.len();
        queue.messages.push_back(received);
    }

    /// Requests room for a link's incomplete packet, if that is its next message and too large to be read ahead.
    pub fn reserve(&mut self, links: &mut Links, link: LinkId) {
        if codec::needed(links.input(link)).is_none_or(|size| size <= READ_AHEAD_BYTES) {
            return;
        }
        let queue = self.queues.entry(link).or_default();
        if queue.messages.is_empty() && queue.reservation == Reservation::None {
            queue.reservation = Reservation::Requested;
            self.requests.push_back(link);
            self.grant(links);
        }
    }

    fn grant(&mut self, links: &mut Links) {
        while let Some(&link) = self.requests.front() {
            let size = codec::needed(links.input(link)).unwrap_or_default();
            if self.granted > 0 && self.granted + size > LARGE_BYTES {
                return;
            }
            self.requests.pop_front();
            if let Some(queue) = self.queues.get_mut(&link) {
                queue.reservation = Reservation::Granted(size);
                self.granted += size;
                links.resume(link);
            }
        }
    }

    fn release(&mut self, links: &mut Links, reservation: Reservation) {
        if let Reservation::Granted(size) = reservation {
            self.granted -= size;
            self.grant(links);
        }
    }

    /// The next message of the link whose turn it is.
    pub fn pop(&mut self, links: &mut Links) -> Option<(LinkId, Received)> {
        let link = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&link)?;
        let received = queue.messages.pop_front()?;
        queue.bytes -= received.packet.len();
        if queue.messages.is_empty() {
            let reservation = core::mem::take(&mut queue.reservation);
            self.queues.remove(&link);
            self.release(links, reservation);
            self.reserve(links, link);
        } else {
            self.turns.push_back(link);
        }
        links.resume(link);
        Some((link, received))
    }

    /// Removes all that a closed link has left, and returns its messages.
    pub fn discard(&mut self, links: &mut Links, link: LinkId) -> VecDeque<Received> {
        let Some(queue) = self.queues.remove(&link) else { return VecDeque::new() };
        self.turns.retain(|other| *other != link);
        self.requests.retain(|other| *other != link);
        self.release(links, queue.reservation);
        queue.messages
    }
}
