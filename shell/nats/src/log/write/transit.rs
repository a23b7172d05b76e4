//! Limits the messages that an edge has on their way to the log, so that a new one waits only briefly behind them.

use crate::link::window::{Sent, Window, WindowLimits};
use mast_base::sync::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const WINDOW: WindowLimits =
    WindowLimits { min: 16 << 10, initial: 32 << 10, max: 16 << 20, target: Duration::from_millis(400) };
/// With several tenants on a fast link, a short wait behind the others' messages matters more than large batches.
const SHARED_WINDOW: WindowLimits =
    WindowLimits { min: 64 << 10, initial: 64 << 10, max: 16 << 20, target: Duration::from_millis(25) };
/// The smallest window of a sole tenant on a fast link. Delay there comes from disks and CPUs, which smaller batches would not relieve.
const MIN_DIRECT_BYTES: usize = 2 << 20;
/// A message stops counting after one to two such periods, so that a partition without a leader does not stop the others.
const PERIOD: Duration = Duration::from_secs(2);

/// What the window is tuned for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Path {
    /// A slow link.
    Paced,
    /// A fast link with one tenant.
    Direct,
    /// A fast link with several tenants.
    Shared,
}

#[derive(Debug)]
struct State {
    window: Window,
    /// The path for which `window` was created.
    path: Path,
    /// The number and start of the current period.
    period: (u64, Instant),
    /// The bytes in transit that were admitted in this period and in the previous one.
    bytes: [usize; 2],
    /// The number of messages that have left.
    finished: u64,
}

#[derive(Debug)]
pub(in crate::log) struct Transit {
    state: Mutex<State>,
    /// Notified when a full window gets room.
    room: Notify,
}

/// A message's share of the window, until it is stored or has failed.
#[derive(Debug)]
pub(in crate::log) struct Slot {
    transit: Arc<Transit>,
    sent: Sent,
    period: u64,
}

impl Default for Transit {
    fn default() -> Transit {
        let state = State {
            window: Window::new(WINDOW),
            path: Path::Direct,
            period: (0, Instant::now()),
            bytes: [0; 2],
            finished: 0,
        };
        Transit { state: Mutex::new(state), room: Notify::new() }
    }
}

impl State {
    fn has_room(&self, now: Instant) -> bool {
        self.bytes[0] + self.bytes[1]
            < self.window.size(now).max(if self.path == Path::Direct { MIN_DIRECT_BYTES } else { 0 })
    }
}

impl Transit {
    /// Admits `bytes`, unless the window is full.
    pub fn enter(self: &Arc<Transit>, bytes: usize, path: Path) -> Option<Slot> {
        let state = &mut *lock(&self.state);
        let now = Instant::now();
        if std::mem::replace(&mut state.path, path) != path {
            state.window = Window::new(if path == Path::Shared { SHARED_WINDOW } else { WINDOW });
        }
        if now - state.period.1 > PERIOD {
            state.period = (state.period.0 + 1, now);
            state.bytes = [0, state.bytes[0]];
        }
        state.has_room(now).then(|| {
            let sent = state.window.sent(bytes, state.bytes[0] + state.bytes[1], now);
            state.bytes[0] += bytes;
            Slot { transit: Arc::clone(self), sent, period: state.period.0 }
        })
    }

    pub async fn room(&self) {
        self.room.notified().await;
    }

    pub fn finished(&self) -> u64 {
        lock(&self.state).finished
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let state = &mut *lock(&self.transit.state);
        let now = Instant::now();
        if !state.has_room(now) {
            self.transit.room.notify_one();
        }
        if let Some(bytes) = state.bytes.get_mut((state.period.0 - self.period) as usize) {
            *bytes -= self.sent.bytes();
        }
        state.window.confirmed(self.sent, now);
        state.finished += 1;
    }
}
