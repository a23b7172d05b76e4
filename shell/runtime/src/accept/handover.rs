//! Passes authenticated connections to their shards. Those that become ready together share one wakeup of the shard's thread.

use mast_base::task;
use mast_mailbox::{Arrival, Mailbox, ShardMessage};
use std::sync::{Arc, Mutex, PoisonError};

/// With this many, the shard starts while the acceptor continues.
const MAX_WAITING: usize = 64;

/// One listener's connections for one shard.
pub(super) struct Handover {
    mailbox: Arc<Mailbox>,
    waiting: Mutex<Vec<ShardMessage>>,
}

impl Handover {
    pub fn new(mailbox: &Arc<Mailbox>) -> Arc<Handover> {
        Arc::new(Handover { mailbox: Arc::clone(mailbox), waiting: Mutex::default() })
    }

    pub fn push(self: &Arc<Self>, arrival: Arrival) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.push(ShardMessage::Arrival(Box::new(arrival)));
        if waiting.len() >= MAX_WAITING {
            self.mailbox.push_all(waiting.drain(..));
        } else if waiting.len() == 1 {
            // The task runs after the handshakes that are ready now.
            let handover = Arc::clone(self);
            task::spawn(async move { handover.flush() });
        }
    }

    fn flush(&self) {
        self.mailbox.push_all(self.waiting.lock().unwrap_or_else(PoisonError::into_inner).drain(..));
    }
}
