//! Signals: SIGHUP reloads, the first SIGTERM or SIGINT drains, the second stops at once. SIGUSR1 and SIGUSR2 do nothing.

use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

/// What a signal asks the broker to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Reload,
    Drain,
    StopNow,
}

/// The signals of this process.
pub struct Signals {
    hangup: Stream,
    terminate: Stream,
    interrupt: Stream,
    stops: u32,
}

impl Signals {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub fn new() -> std::io::Result<Self> {
        // Log rotation scripts send these, and by default they end the process. A handler outlives its stream.
        for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
            drop(signal(kind)?);
        }
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            stops: 0,
        })
    }

    /// Waits for the next signal. Dropping the future loses none.
    pub async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.hangup.recv() => return Request::Reload,
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
        self.stops += 1;
        if self.stops == 1 { Request::Drain } else { Request::StopNow }
    }
}
