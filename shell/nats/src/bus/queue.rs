//! The bus's outgoing queue. A shard adds a turn's messages under one lock and only then wakes the sending task, which
//! therefore cannot start a pack with just the first of them.

use mast_base::sync::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The most messages that are taken at once, to be routed and packed together.
const BATCH: usize = 1024;

/// A bounded queue with many producers and one consumer.
pub(super) struct SendQueue<T> {
    capacity: usize,
    messages: Mutex<VecDeque<T>>,
    /// The length of `messages`, for reading without the lock.
    waiting: AtomicUsize,
    arrived: Notify,
}

impl<T> SendQueue<T> {
    pub fn new(capacity: usize) -> SendQueue<T> {
        SendQueue {
            capacity,
            messages: Mutex::default(),
            waiting: AtomicUsize::new(0),
            arrived: Notify::new(),
        }
    }

    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Adds the messages that fit, and returns the number of the others.
    pub fn push(&self, mut added: impl Iterator<Item = T>) -> usize {
        let was_empty = {
            let mut messages = lock(&self.messages);
            let before = messages.len();
            messages.extend(added.by_ref().take(self.capacity - before));
            self.waiting.store(messages.len(), Ordering::Relaxed);
            before == 0
        };
        if was_empty {
            self.arrived.notify_one();
        }
        added.count()
    }

    /// Tops `batch` up with the oldest messages. Waits only while there is none at all.
    pub async fn fill(&self, batch: &mut VecDeque<T>) {
        // Other tasks must run even if the queue is never empty.
        tokio::task::coop::consume_budget().await;
        self.move_to(batch);
        while batch.is_empty() {
            self.arrived.notified().await;
            self.move_to(batch);
        }
    }

    fn move_to(&self, batch: &mut VecDeque<T>) {
        let mut messages = lock(&self.messages);
        let count = messages.len().min(BATCH.saturating_sub(batch.len()));
        batch.extend(messages.drain(..count));
        self.waiting.store(messages.len(), Ordering::Relaxed);
        if messages.is_empty() {
            // Free the memory of a burst.
            messages.shrink_to(2 * BATCH);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn a_full_queue_counts_the_excess_and_keeps_the_order() {
        let queue = SendQueue::new(BATCH + 2);
        assert_eq!(queue.push(0..BATCH + 5), 3);
        let mut batch = VecDeque::new();
        assert!(queue.fill(&mut batch).now_or_never().is_some());
        assert_eq!(batch.pop_front(), Some(0));
        assert!(queue.fill(&mut batch).now_or_never().is_some());
        assert!(batch.into_iter().eq(1..=BATCH));
        assert_eq!(queue.waiting(), 1);
    }

    #[test]
    fn a_waiting_consumer_gets_all_messages_of_a_push() {
        let queue = SendQueue::new(10);
        let mut batch = VecDeque::new();
        let mut filled = Box::pin(queue.fill(&mut batch));
        assert!(filled.as_mut().now_or_never().is_none());
        assert_eq!(queue.push(0..3), 0);
        assert!(filled.now_or_never().is_some());
        assert_eq!(batch, [0, 1, 2]);
    }
}
