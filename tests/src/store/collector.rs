//! Sinks that collect the events that a store sends to its shards.
//!
//! A *sink* receives the store's events for one shard.

use crate::contract::{SHARDS, StoreEvent};
use mast_core::ids::ShardIx;
use mast_store::{Event, Room, Sink};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};

#[derive(Default)]
struct State {
    /// The events that have not been taken yet, by shard.
    events: Vec<VecDeque<StoreEvent>>,
    /// The number of operations that have completed.
    completed: u64,
    /// The shards have no room for more announcements.
    behind: bool,
    /// The tasks that wait for room.
    waiting: Vec<Waker>,
}

/// Collects the events of all shards. Clones share them.
#[derive(Clone)]
pub struct EventCollector {
    state: Arc<(Mutex<State>, Condvar)>,
}

struct ShardSink {
    shard: usize,
    state: Arc<(Mutex<State>, Condvar)>,
}

impl Sink for ShardSink {
    fn deliver(&mut self, events: Vec<Event>) {
        let (state, changed) = &*self.state;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            let event = match event {
                Event::CommitDone { op, result } => StoreEvent::Commit(op, result),
                Event::ReadDone { op, result } => StoreEvent::Read(op, result),
                Event::Committed(committed) => StoreEvent::Committed(committed),
                Event::Notices(notices) => StoreEvent::Notices(notices),
            };
            state.completed += u64::from(matches!(event, StoreEvent::Commit(..) | StoreEvent::Read(..)));
            state.events[self.shard].push_back(event);
        }
        changed.notify_all();
    }

    fn room(&self) -> Room {
        let state = self.state.clone();
        Box::pin(poll_fn(move |cx| {
            let mut state = state.0.lock().unwrap_or_else(PoisonError::into_inner);
            if !state.behind {
                return Poll::Ready(());
            }
            state.waiting.push(cx.waker().clone());
            Poll::Pending
        }))
    }
}

impl Default for EventCollector {
    fn default() -> EventCollector {
        let events = (0..SHARDS).map(|_| VecDeque::new()).collect();
        EventCollector { state: Arc::new((Mutex::new(State { events, ..State::default() }), Condvar::new())) }
    }
}

impl EventCollector {
    /// One sink per shard.
    #[must_use]
    pub fn sinks(&self) -> Vec<Box<dyn Sink>> {
        let sink = |shard| Box::new(ShardSink { shard, state: self.state.clone() }) as Box<dyn Sink>;
        (0..SHARDS as usize).map(sink).collect()
    }

    /// Makes the shards report that they have no room for more announcements, or that they have room again.
    pub fn set_behind(&self, behind: bool) {
        let mut state = self.state.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.behind = behind;
        state.waiting.drain(..).for_each(Waker::wake);
    }

    /// Waits until `count` operations have completed in total.
    pub fn wait(&self, count: u64) {
        let (state, changed) = &*self.state;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        while state.completed < count {
            let waited = changed.wait_timeout(state, crate::broker::DEADLINE);
            let (next, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            assert!(!timeout.timed_out(), "the store does not respond");
            state = next;
        }
    }

    /// Takes a shard's events.
    #[must_use]
    pub fn take(&self, shard: ShardIx) -> Vec<StoreEvent> {
        let mut state = self.state.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.events[shard.0 as usize].drain(..).collect()
    }
}
