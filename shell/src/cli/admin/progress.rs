//! Shows how far long work has come, on standard error.

use mast_base::clock::Clock;
use std::io::IsTerminal;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// How often a terminal's line is rewritten, and how often a log gets a new line.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Work that ends quickly shows nothing.
pub(in crate::cli) struct Progress {
    clock: Clock,
    started: Duration,
    last: Duration,
    is_terminal: bool,
    is_shown: bool,
}

impl Progress {
    pub fn start() -> Progress {
        let clock = Clock::new();
        let started = Duration::from_micros(clock.mono().0);
        Progress {
            clock,
            started,
            last: Duration::ZERO,
            is_terminal: std::io::stderr().is_terminal(),
            is_shown: false,
        }
    }

    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.clock.mono().0) - self.started
    }

    pub fn update(&mut self, text: std::fmt::Arguments<'_>) {
        if self.elapsed() - self.last < if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        (self.last, self.is_shown) = (self.elapsed(), true);
        if self.is_terminal { eprint!("\r\x1b[K{text}") } else { eprintln!("mast: {text}") }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.is_shown {
            eprint!("\r\x1b[K");
        }
    }
}

/// Shows the time that a single request takes.
pub(super) fn while_waiting<T>(text: &str, request: impl FnOnce() -> T) -> T {
    let (running, finished) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut progress = Progress::start();
            while finished.recv_timeout(TERMINAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let seconds = progress.elapsed().as_secs();
                progress.update(format_args!("{text} ({seconds} s)"));
            }
        });
        let _running = running;
        request()
    })
}
