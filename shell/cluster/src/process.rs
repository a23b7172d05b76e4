//! Supervises nats-server: a dedicated thread starts it, restarts it when it exits unexpectedly, and stops it with
//! mast.

use super::child;
use super::go_runtime::{self, ServerRole};
use super::server_log::ServerLog;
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

/// The restart delay starts at the minimum, and doubles up to the maximum while the server keeps crashing.
const MIN_RESTART_DELAY: Duration = Duration::from_millis(250);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(15);
/// After this much uptime, the restart delay returns to the minimum.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// How long `drop` waits for a graceful exit before it sends SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A supervised nats-server. Dropping it stops the server.
pub struct Server {
    shared: Arc<Shared>,
    /// The reason, once the server has exited and will not be restarted.
    gone: watch::Receiver<Option<String>>,
    thread: Option<JoinHandle<()>>,
}

/// The next restart delay, given the previous one and how long the server ran.
fn restart_delay(previous: Option<Duration>, uptime: Duration) -> Duration {
    match previous {
        Some(previous) if uptime < STABLE_UPTIME => (previous * 2).min(MAX_RESTART_DELAY),
        Some(_) | None => MIN_RESTART_DELAY,
    }
}

/// The configuration with which a core node's server restarts, until [`Server::leave_standby`].
pub(crate) struct Standby {
    pub config: PathBuf,
    /// The first start uses it too.
    pub is_first: bool,
}

struct Shared {
    standby: Option<PathBuf>,
    /// The next start uses `config`, even if there is a `standby`.
    is_cleared: AtomicBool,
    is_on_standby: AtomicBool,
    /// Set until the next process has been spawned.
    is_restarting: AtomicBool,
    program: PathBuf,
    config: PathBuf,
    log: ServerLog,
    role: ServerRole,
    /// The process id. It is cleared before the process is reaped, so a signal can never reach a reused id.
    running: Mutex<Option<Pid>>,
    /// Whether the server has ever accepted a connection. If not, an exit is taken as a configuration error and is not
    /// followed by a restart.
    has_started: AtomicBool,
    stopping: AtomicBool,
    deaths: AtomicU64,
}

impl Shared {
    fn signal(&self, signal: Signal) {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pid) = *running
            && let Err(error) = kill_process(pid, signal)
        {
            mast_base::warn!(%error, "failed to signal nats-server");
        }
    }

    /// Starts the server and forwards its log until it exits.
    fn run_once(&self) -> io::Result<ExitStatus> {
        let standby =
            if self.is_cleared.swap(false, Ordering::AcqRel) { None } else { self.standby.as_ref() };
        self.is_on_standby.store(standby.is_some(), Ordering::Release);
        self.log.forget_failures();
        let mut command = child::command(&self.program, standby.unwrap_or(&self.config));
        go_runtime::configure(&mut command, self.role);
        let mut child = {
            let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
            if self.stopping.load(Ordering::Acquire) {
                return Ok(ExitStatus::default());
            }
            self.is_restarting.store(false, Ordering::Release);
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
            *running = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
            child
        };
        if let Some(errors) = child.stderr.take() {
            for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
                self.log.tell(&String::from_utf8_lossy(&line));
            }
        }
        // The server has closed its standard error, so it is exiting.
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = None;
        child.wait()
    }

    /// Runs the server, restarting it after each crash. Returns the reason for not restarting it again.
    fn run(&self) -> String {
        let mut pause = None;
        loop {
            let started = Instant::now();
            let ended = self.run_once().map_or_else(|e| e.to_string(), |status| status.to_string());
            if self.stopping.load(Ordering::Acquire) {
                return "it was stopped".to_owned();
            }
            if self.is_restarting.load(Ordering::Acquire) {
                continue;
            }
            let last = self.log.hint().unwrap_or_else(|| self.log.last());
            if !self.has_started.load(Ordering::Acquire) {
                return format!("nats-server exited during startup ({ended}): {last}");
            }
            self.deaths.fetch_add(1, Ordering::Relaxed);
            let wait = restart_delay(pause, started.elapsed());
            mast_base::error!(ended, last, pause = ?wait, "nats-server died; restarting it");
            std::thread::park_timeout(wait);
            pause = Some(wait);
        }
    }
}

impl Server {
    /// Starts `program` with the configuration file `config`.
    ///
    /// # Errors
    /// The supervisor thread cannot be spawned.
    pub fn start(program: PathBuf, config: PathBuf) -> io::Result<Server> {
        Server::start_as(ServerRole::Core, program, config, None, ServerLog::default())
    }

    /// Like [`Server::start`], for any role.
    pub(crate) fn start_as(
        role: ServerRole,
        program: PathBuf,
        config: PathBuf,
        standby: Option<Standby>,
        log: ServerLog,
    ) -> io::Result<Server> {
        let is_on_standby = standby.as_ref().is_some_and(|standby| standby.is_first);
        let shared = Arc::new(Shared {
            standby: standby.map(|standby| standby.config),
            is_cleared: AtomicBool::new(!is_on_standby),
            is_on_standby: AtomicBool::new(is_on_standby),
            is_restarting: AtomicBool::new(false),
            role,
            program,
            config,
            log,
            running: Mutex::default(),
            has_started: AtomicBool::new(false),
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

    /// Marks the startup as successful, so that the server is restarted if it exits from now on.
    pub fn worked(&self) {
        self.shared.has_started.store(true, Ordering::Release);
    }

    /// Resolves, with the reason, when the server has exited and will not be restarted.
    pub async fn gone(&self) -> String {
        let mut gone = self.gone.clone();
        match gone.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the thread that runs nats-server has panicked".to_owned(),
        }
    }

    /// Stops the server gracefully and waits until it has exited.
    pub async fn stop(&self) {
        self.request_stop();
        self.gone().await;
    }

    /// Replaces the server's process, and waits until the new one has been spawned.
    pub(crate) async fn restart(&self) {
        self.shared.is_restarting.store(true, Ordering::Release);
        self.shared.signal(Signal::TERM);
        let started = tokio::time::Instant::now();
        while self.shared.is_restarting.load(Ordering::Acquire) {
            if started.elapsed() > STOP_TIMEOUT {
                self.shared.signal(Signal::KILL);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn leave_standby(&self) {
        self.shared.is_cleared.store(true, Ordering::Release);
        self.restart().await;
    }

    pub(crate) fn is_on_standby(&self) -> bool {
        self.shared.is_on_standby.load(Ordering::Acquire)
    }

    /// Whether the running process has given up on its disk. It does not try again.
    pub(crate) fn has_write_failure(&self) -> bool {
        self.shared.log.has_write_failure()
    }

    /// Whether the server has complained about a file since the last call.
    pub(crate) fn take_read_failure(&self) -> bool {
        self.shared.log.take_read_failure()
    }

    fn request_stop(&self) {
        self.shared.stopping.store(true, Ordering::Release);
        self.shared.signal(Signal::TERM);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// A hint for the operator, if the server has logged a known problem.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        self.shared.log.hint()
    }

    /// Clears the hint. Called when the cluster is healthy.
    pub fn forget_hint(&self) {
        self.shared.log.forget();
    }

    /// Returns a function that reads the number of unexpected exits.
    pub fn deaths(&self) -> impl Fn() -> u64 + Send + Sync + 'static {
        let shared = Arc::clone(&self.shared);
        move || shared.deaths.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.request_stop();
        let Some(thread) = self.thread.take() else { return };
        let step = Duration::from_millis(10);
        let mut waited = Duration::ZERO;
        while !thread.is_finished() && waited < STOP_TIMEOUT {
            std::thread::sleep(step);
            waited += step;
        }
        self.shared.signal(Signal::KILL);
        if thread.join().is_err() {
            mast_base::error!("the thread that runs nats-server has panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restart_delay_doubles_after_quick_crashes_and_resets_after_a_stable_run() {
        let after_quick_crash = |previous| Some(restart_delay(previous, Duration::from_secs(1)));
        let delays: Vec<Duration> =
            std::iter::successors(after_quick_crash(None), |p| after_quick_crash(Some(*p))).take(9).collect();
        assert_eq!(
            (delays[0], delays[1], delays[8]),
            (MIN_RESTART_DELAY, 2 * MIN_RESTART_DELAY, MAX_RESTART_DELAY)
        );
        assert_eq!(restart_delay(Some(MAX_RESTART_DELAY), STABLE_UPTIME), MIN_RESTART_DELAY);
    }
}
