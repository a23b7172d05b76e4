//! The state that all simulated hosts share: the model clients with their oracles, and each client's pending commands.

use mast_sim::book;
use mast_sim::hash::RunHash;
use mast_sim::scenario::{ClientSpec, Op};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::task::Waker;

/// A command from the test to a client.
pub enum Command {
    Do(Op),
    /// Reconnect if not connected.
    Reconnect,
}

/// A client's pending commands, and the waker of its task.
#[derive(Default)]
pub struct CommandQueue {
    pub commands: VecDeque<Command>,
    pub waker: Option<Waker>,
}

/// Extends [`book::ClientHarness`] with the clients' command queues and the hash of the run.
pub struct ClientHarness {
    book: book::ClientHarness,
    pub queues: Vec<CommandQueue>,
    /// Hash of every byte that clients received, and of its arrival time.
    pub hash: RunHash,
}

pub type Shared = Rc<RefCell<ClientHarness>>;

/// Time since the start of the simulation, µs.
pub fn now() -> u64 {
    turmoil::sim_elapsed().unwrap_or_default().as_micros() as u64
}

impl Deref for ClientHarness {
    type Target = book::ClientHarness;

    fn deref(&self) -> &book::ClientHarness {
        &self.book
    }
}

impl DerefMut for ClientHarness {
    fn deref_mut(&mut self) -> &mut book::ClientHarness {
        &mut self.book
    }
}

impl ClientHarness {
    pub fn new(specs: &[ClientSpec]) -> ClientHarness {
        let queues = specs.iter().map(|_| CommandQueue::default()).collect();
        ClientHarness { book: book::ClientHarness::new(specs), queues, hash: RunHash::default() }
    }

    /// Queues a command for a client and wakes its task.
    pub fn command(&mut self, index: usize, command: Command) {
        let queue = &mut self.queues[index];
        queue.commands.push_back(command);
        if let Some(waker) = queue.waker.take() {
            waker.wake();
        }
    }
}
