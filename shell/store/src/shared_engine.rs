//! The engine of a store with threads. The writer thread holds it for each turn, and lends it to a shard for
//! [direct writes](crate::engine::direct).

use crate::engine::Engine;
use crate::engine::direct::Handover;
use crate::shared::{CommitRequest, PanicGuard, Request, Shared};
use mast_base::sync::lock;
use mast_core::ids::OpId;
use mast_core::store::port::Refusal;
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, OnceLock};
use std::thread::ThreadId;

/// It is empty without a writer thread.
#[derive(Default)]
pub(super) struct SharedEngine {
    engine: Mutex<Option<Engine>>,
    /// The thread that learns when direct writes end. Only it starts them.
    borrower: OnceLock<ThreadId>,
}

/// Takes the engine back even after a panic, because it refers to the state that holds it.
struct Lent<'a>(&'a SharedEngine);

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

impl SharedEngine {
    pub fn clear(&self) {
        lock(&self.engine).take();
    }
}

/// Call this before the writer thread starts.
pub(super) fn install(shared: &Shared, engine: Engine) {
    *lock(&shared.engine.engine) = Some(engine);
}

/// The writer thread. Returns the engine, unless a shard has panicked while it had it.
pub(super) fn run_writer(shared: &Shared) -> Option<Engine> {
    let _guard = PanicGuard(shared);
    let _lent = Lent(&shared.engine);
    let mut requests = VecDeque::new();
    while shared.queue.wait(&mut requests) {
        shared.engine.engine.lock().ok()?.as_mut()?.turn(&mut requests);
    }
    let mut engine = shared.engine.engine.lock().ok()?.take()?;
    engine.end_direct();
    Some(engine)
}

/// Lets the calling thread write directly. It has to call [`poll`] whenever the descriptor becomes readable.
pub(super) fn borrow(shared: &Shared) -> Option<OwnedFd> {
    let mut engine = shared.engine.engine.lock().ok()?;
    let engine = engine.as_mut()?;
    shared.engine.borrower.set(std::thread::current().id()).ok()?;
    engine.enable_direct();
    let completions = engine.direct_completions();
    if completions.is_none() {
        engine.disable_direct();
    }
    completions
}

pub(super) fn give_back(shared: &Shared) {
    if let Some(engine) = lock(&shared.engine.engine).as_mut() {
        engine.disable_direct();
    }
}

/// Writes commits directly if possible, and otherwise queues them. Returns those that were refused.
pub(super) fn commit_all(
    shared: &Shared,
    commits: impl Iterator<Item = CommitRequest>,
) -> Vec<(OpId, Refusal)> {
    let mut borrowed = None;
    let refused = shared.queue.push_or_divert(commits, |requests| {
        if shared.engine.borrower.get() == Some(&std::thread::current().id())
            && let Ok(engine) = shared.engine.engine.try_lock()
            && engine.as_ref().is_some_and(|engine| engine.takes_directly(requests))
        {
            borrowed = Some((engine, VecDeque::from_iter(requests.drain(..))));
        }
    });
    if let Some((mut engine, mut requests)) = borrowed {
        let _guard = PanicGuard(shared);
        let handover = engine.as_mut().map(|engine| engine.start_direct(&mut requests));
        drop(engine);
        hand_over(shared, handover);
    }
    refused
}

/// Announces the result of a direct write that has ended.
pub(super) fn poll(shared: &Shared) {
    // Otherwise the writer thread has the engine, and ends the write itself.
    if let Ok(mut engine) = shared.engine.engine.try_lock() {
        let _guard = PanicGuard(shared);
        let handover = engine.as_mut().map(Engine::poll_direct);
        drop(engine);
        hand_over(shared, handover);
    }
}

fn hand_over(shared: &Shared, handover: Option<Handover>) {
    if handover == Some(Handover::Needed) {
        // After shutdown, the writer thread completes the batch without a request.
        let _queued: bool = shared.queue.push_own(Request::Recover);
    }
}
