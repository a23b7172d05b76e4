//! Shows how far long work has come, on standard error, and ends a wait at its deadline.

use crate::cli::Failure;
use mast_base::clock::Clock;
use std::cell::Cell;
use std::fmt::Display;
use std::io::IsTerminal;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// How often a terminal's line is rewritten, and how often a log gets a new line.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A request that takes longer than this is shown.
const SLOW_REQUEST: Duration = Duration::from_secs(1);
/// The deadline of a wait whose length depends on the amount of data.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An obstacle that lasts longer is not an election or a restart, so waiting does not help.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(30);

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

    fn clear(&mut self) {
        if std::mem::take(&mut self.is_shown) && self.is_terminal {
            eprint!("\r\x1b[K");
        }
    }

    pub fn update(&mut self, text: std::fmt::Arguments<'_>) {
        if self.elapsed() - self.last < if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        (self.last, self.is_shown) = (self.elapsed(), true);
        // The terminal must not wrap the line, or it could not be rewritten.
        if self.is_terminal { eprint!("\r\x1b[K\x1b[?7l{text}\x1b[?7h") } else { eprintln!("mast: {text}") }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Paces a command that polls until something has happened.
pub(super) struct Wait {
    progress: Progress,
    timeout: Duration,
    /// What to do after the deadline.
    advice: &'static str,
    obstructed_since: Option<Duration>,
}

impl Wait {
    pub fn start(timeout: Duration, advice: &'static str) -> Wait {
        Wait { progress: Progress::start(), timeout, advice, obstructed_since: None }
    }

    /// Frees the terminal's line for other output.
    pub fn clear(&mut self) {
        self.progress.clear();
    }

    /// Shows `state` and pauses. Fails at the deadline.
    pub fn pause(&mut self, state: impl Display) -> Result<(), Failure> {
        self.obstructed_since = None;
        self.sleep(state)
    }

    /// Like [`Wait::pause`], but returns `obstacle` if obstacles have prevented all progress for a while.
    pub fn pause_for(&mut self, obstacle: Failure) -> Result<(), Failure> {
        let now = self.progress.elapsed();
        if now - *self.obstructed_since.get_or_insert(now) >= OBSTACLE_TIMEOUT || now >= self.timeout {
            return Err(obstacle);
        }
        self.sleep(&obstacle.message)
    }

    fn sleep(&mut self, state: impl Display) -> Result<(), Failure> {
        let elapsed = self.progress.elapsed();
        let seconds = elapsed.as_secs();
        if elapsed >= self.timeout {
            return Err(Failure::new(format!("timed out after {seconds} s: {state}; {}", self.advice)));
        }
        self.progress.update(format_args!("{state} ({seconds} s)"));
        std::thread::sleep(POLL_INTERVAL);
        Ok(())
    }
}

/// Follows work that takes many requests. It may take any time, as long as it advances.
pub(super) struct Steps {
    progress: Progress,
    timeout: Duration,
    advanced_at: Duration,
}

impl Steps {
    pub fn start(timeout: Duration) -> Steps {
        Steps { progress: Progress::start(), timeout, advanced_at: Duration::ZERO }
    }

    /// Shows `state`. Fails if the work has not advanced within the timeout.
    pub fn update(&mut self, has_advanced: bool, state: impl Display) -> Result<(), Failure> {
        let now = self.progress.elapsed();
        if has_advanced {
            self.advanced_at = now;
        } else if now - self.advanced_at >= self.timeout {
            return Err(Failure::new(format!(
                "no progress for {} s: {state}",
                (now - self.advanced_at).as_secs()
            )));
        }
        self.progress.update(format_args!("{state}"));
        Ok(())
    }
}

thread_local! {
    static IS_WAITING: Cell<bool> = const { Cell::new(false) };
}

/// Shows the time that a single request takes. If calls are nested, the outer text is shown.
pub(in crate::cli) fn while_waiting<T>(text: &str, request: impl FnOnce() -> T) -> T {
    if IS_WAITING.replace(true) {
        return request();
    }
    let (running, finished) = channel::<()>();
    let response = std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut progress = Progress::start();
            let mut pause = SLOW_REQUEST;
            while finished.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let seconds = progress.elapsed().as_secs();
                progress.update(format_args!("{text} ({seconds} s)"));
                pause = TERMINAL_INTERVAL;
            }
        });
        let _running = running;
        request()
    });
    IS_WAITING.set(false);
    response
}
