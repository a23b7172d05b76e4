//! A nats-server that is kept running: started by a thread of its own, started again when it dies, and ended with mast.

use super::child;
use super::lines::Lines;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Between a death and the next start; it doubles with each death that comes soon, up to the second one.
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(15));
/// Whoever lived so long did not die of its start: the pause begins anew.
const LONG_LIFE: Duration = Duration::from_secs(60);
/// How long dropping waits before it kills.
const END: Duration = Duration::from_secs(5);

/// A running server. Dropping it ends it.
pub struct Server {
    shared: Arc<Shared>,
    /// `Some` once it is not started again, with the reason.
    gone: watch::Receiver<Option<String>>,
    thread: Option<JoinHandle<()>>,
}

/// The pause after a life of this length, behind the `former` one.
fn pause_after(former: Option<Duration>, lived: Duration) -> Duration {
    match former {
        Some(former) if lived < LONG_LIFE => (former * 2).min(PAUSE.1),
        Some(_) | None => PAUSE.0,
    }
}

struct Shared {
    program: PathBuf,
    config: PathBuf,
    lines: Lines,
    /// The process, until it is reaped: its number cannot mean another one meanwhile.
    running: Mutex<Option<Pid>>,
    /// It has worked, so that a death is no mistake of its configuration.
    worked: AtomicBool,
    stopping: AtomicBool,
    deaths: AtomicU64,
}

impl Shared {
    fn signal(&self, signal: Signal) {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pid) = *running
            && let Err(error) = kill_process(pid, signal)
        {
            tracing::warn!(%error, "failed to signal nats-server");
        }
    }

    /// One life.
    fn live(&self) -> io::Result<ExitStatus> {
        let mut command = child::command(&self.program, &self.config);
        let mut child = {
            let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
            if self.stopping.load(Ordering::Acquire) {
                return Ok(ExitStatus::default());
            }
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
            *running = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
            child
        };
        if let Some(errors) = child.stderr.take() {
            for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
                self.lines.tell(&String::from_utf8_lossy(&line));
            }
        }
        // It has closed its log, so it is ending.
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = None;
        child.wait()
    }

    /// All its lives; gives the reason why there is no further one.
    fn run(&self) -> String {
        let mut pause = None;
        loop {
            let begun = Instant::now();
            let ended = self.live().map_or_else(|e| e.to_string(), |status| status.to_string());
            if self.stopping.load(Ordering::Acquire) {
                return "it was stopped".to_owned();
            }
            let last = self.lines.hint().unwrap_or_else(|| self.lines.last());
            if !self.worked.load(Ordering::Acquire) {
                return format!("nats-server exited during startup ({ended}): {last}");
            }
            self.deaths.fetch_add(1, Ordering::Relaxed);
            let wait = pause_after(pause, begun.elapsed());
            tracing::error!(ended, last, pause = ?wait, "nats-server died; restarting it");
            std::thread::park_timeout(wait);
            pause = Some(wait);
        }
    }
}

impl Server {
    /// Starts `program` with the configuration file `config`.
    ///
    /// # Errors
    /// There is no thread to be had.
    pub fn start(program: PathBuf, config: PathBuf) -> io::Result<Server> {
        let shared = Arc::new(Shared {
            program,
            config,
            lines: Lines::default(),
            running: Mutex::default(),
            worked: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            deaths: AtomicU64::new(0),
        });
        let (sender, gone) = watch::channel(None);
        let own = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("mast-nats-server".into()).spawn(move || {
            sender.send_replace(Some(own.run()));
        })?;
        Ok(Server { shared, gone, thread: Some(thread) })
    }

    /// From now on it is started again when it dies.
    pub fn worked(&self) {
        self.shared.worked.store(true, Ordering::Release);
    }

    /// Resolves, with the reason, when it has ended and is not started again.
    pub async fn gone(&self) -> String {
        let mut gone = self.gone.clone();
        match gone.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the thread that runs nats-server has panicked".to_owned(),
        }
    }

    /// Ends it in order, and waits for its end.
    pub async fn stop(&self) {
        self.ask_to_end();
        self.gone().await;
    }

    fn ask_to_end(&self) {
        self.shared.stopping.store(true, Ordering::Release);
        self.shared.signal(Signal::TERM);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// What it complains of, if that can be put right.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        self.shared.lines.hint()
    }

    /// All is well: what it complained of is of no interest.
    pub fn forget_hint(&self) {
        self.shared.lines.forget();
    }

    /// Its deaths so far, to be asked at any time.
    pub fn deaths(&self) -> impl Fn() -> u64 + Send + Sync + 'static {
        let shared = Arc::clone(&self.shared);
        move || shared.deaths.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.ask_to_end();
        let Some(thread) = self.thread.take() else { return };
        let step = Duration::from_millis(10);
        let mut waited = Duration::ZERO;
        while !thread.is_finished() && waited < END {
            std::thread::sleep(step);
            waited += step;
        }
        self.shared.signal(Signal::KILL);
        if thread.join().is_err() {
            tracing::error!("the thread that runs nats-server has panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_deaths_that_come_soon_and_begins_anew_after_a_long_life() {
        let soon = |former| Some(pause_after(former, Duration::from_secs(1)));
        let pauses: Vec<Duration> = std::iter::successors(soon(None), |p| soon(Some(*p))).take(9).collect();
        assert_eq!((pauses[0], pauses[1], pauses[8]), (PAUSE.0, 2 * PAUSE.0, PAUSE.1));
        assert_eq!(pause_after(Some(PAUSE.1), LONG_LIFE), PAUSE.0);
    }
}
