//! Runs a broker as a process: logging, signals and the service manager. An [`Engine`] does the actual serving.

mod applied_limits;
mod console;
pub mod http;
pub mod lifecycle;
mod reload;

use mast_base::task;
pub use mast_net::listen::OpenListener;
use std::path::{Path, PathBuf};
use std::{collections::BTreeMap, future::Future, sync::Arc};

use self::http::HttpBindError;
use self::lifecycle::{Addresses, Host, Prepared};
use crate::identity::Refusal;
use mast_admin::process::ADMIN_LISTENER;
use mast_api::wire::AdminHandle;
use mast_config::obs_settings::{log_format, log_level};
use mast_config::{Config, ConfigErrors, EXIT_CONFIG, LogLevel, Sources};
use mast_net::auth::{AuthError, AuthState};
use mast_net::listen::bind::BindError;
use mast_net::listen::tls::{TlsError, TlsListener};
use mast_obs::log::{self, LogError, LogHandle};
use mast_obs::notify::{self, Phase};
use mast_obs::signals::{Request, Signals};
use mast_obs::{Health, Metrics, process};

/// The inputs for starting an engine.
pub struct Context {
    pub config: Arc<Config>,
    pub listeners: Vec<OpenListener>,
    pub auth: Arc<AuthState>,
    pub metrics: Metrics,
    pub health: Health,
    /// The engine stores its admin handle here once it is running.
    pub admin: AdminHandle,
}

/// Returns true while all of the engine's threads are making progress.
pub type LivenessCheck = Box<dyn Fn() -> bool + Send>;

/// Serves the listeners, with shard threads, a store and acceptors. An engine registers its metrics and health components
/// when it is started, and may become ready later.
pub trait Engine {
    /// Finishes the slow parts of startup, such as restoring sessions, and then accepts clients. The broker is ready once
    /// this returns.
    fn ready(&mut self) -> impl Future<Output = Result<(), String>> {
        async { Ok(()) }
    }

    /// The check behind the service manager's watchdog.
    fn pulse(&self) -> LivenessCheck {
        Box::new(|| true)
    }

    /// Refuses a configuration whose consequences need a confirmation.
    fn check_reload(&self, _config: &Config) -> impl Future<Output = Result<(), String>> {
        async { Ok(()) }
    }

    /// Applies a validated configuration. Its certificates, passwords and rules are already in use. Returns warnings for
    /// the log.
    fn reload(&mut self, config: &Arc<Config>) -> Vec<String>;

    /// Stops accepting, disconnects the clients and flushes the store. After `config.node.drain_timeout` the future is
    /// dropped.
    fn drain(&mut self) -> impl Future<Output = ()>;

    /// Why a part of the engine has failed during [`Engine::drain`], if one has.
    fn drain_failure(&mut self) -> Option<String> {
        None
    }

    /// Resolves with the reason when the engine cannot continue. It must be safe to drop the future and call this again.
    fn failed(&mut self) -> impl Future<Output = String>;
}

/// Why the broker did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("{0}")]
    Config(#[from] ConfigErrors),
    #[error("{0}")]
    Auth(#[from] AuthError),
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Bind(#[from] BindError),
    #[error("{0}")]
    Http(#[from] HttpBindError),
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("{}", describe_data_dir(path, source))]
    DataDir { path: PathBuf, source: std::io::Error },
    #[error("cannot start: {0}")]
    Runtime(#[from] std::io::Error),
    #[error("{0}")]
    Engine(String),
}

/// Whether the data directory belongs to a node with another role.
fn is_refusal(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Refusal>())
}

fn describe_data_dir(path: &Path, error: &std::io::Error) -> String {
    if is_refusal(error) {
        return error.to_string();
    }
    format!("data directory {}: {error}; choose another with --data-dir or node.data_dir", path.display())
}

impl ServeError {
    /// The process's exit code: 78 for an error in the configuration or a file that it names, or for a role that does not suit
    /// the data directory. Otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::DataDir { source, .. } if is_refusal(source) => EXIT_CONFIG,
            Self::Config(_) | Self::Auth(_) | Self::Tls(_) => EXIT_CONFIG,
            Self::Bind(_)
            | Self::Http(_)
            | Self::Log(_)
            | Self::DataDir { .. }
            | Self::Runtime(_)
            | Self::Engine(_) => 1,
        }
    }
}

/// Runs the broker until a signal stops it. It uses `config` until a reload reads `sources` again. `start` creates the
/// engine, on a thread where it may block.
pub fn run<E: Engine + Send + 'static>(
    sources: &Sources,
    config: Config,
    start: impl FnOnce(Context) -> Result<E, String> + Send + 'static,
) -> Result<(), ServeError> {
    mast_obs::reclaim::fit_allocator(mast_config::budget::bytes(&config.limits));
    let log = log::start(log_level(config.node.log_level), log_format(config.node.log_format))?;
    mast_obs::log_output::drop_lines_if_stalled();
    log_panics();
    let prepared = Prepared::load(config)?;
    process::limit_resources();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .on_thread_park(mast_obs::reclaim::release_memory_if_due)
        .enable_all()
        .build()?;
    mast_base::ticks::align();
    let served = runtime.block_on(async {
        let mut host = ProcessHost { sources, log, signals: Signals::new()? };
        prepared.serve(&mut host, start).await
    });
    // A cancelled start may still be running. Abandoning it is as safe as killing the process.
    runtime.shutdown_background();
    served
}

/// The host of a broker that owns its process: it follows signals and reports to the service manager.
struct ProcessHost<'a> {
    sources: &'a Sources,
    log: LogHandle,
    signals: Signals,
}

impl Host for ProcessHost<'_> {
    async fn next_request(&mut self) -> Request {
        self.signals.next().await
    }

    fn started(&mut self, _: Addresses, pulse: LivenessCheck) {
        notify::send(Phase::Ready);
        task::spawn(notify::watchdog(pulse));
    }

    fn report(&self, phase: Phase) {
        notify::send(phase);
    }

    fn load_config(&self) -> Result<Config, ConfigErrors> {
        self.sources.load()
    }

    fn set_log_level(&self, level: LogLevel) -> Result<(), LogError> {
        self.log.set_level(log_level(level))
    }
}

/// Sends panics to the log, where operators look for them.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("unnamed");
        let text = panic.payload_as_str().unwrap_or("no reason given");
        let trace = std::backtrace::Backtrace::capture();
        mast_base::error!(thread, place, %trace, "panic: {text}; please report this");
    }));
}

type TlsByName = BTreeMap<String, Arc<TlsListener>>;

/// Loads the certificates of all listeners.
pub fn load_tls(config: &Config) -> Result<TlsByName, TlsError> {
    let max_chain = usize::try_from(config.limits.max_cert_chain).unwrap_or(usize::MAX);
    let mut all = TlsByName::new();
    if let Some(files) = config.admin.tls() {
        all.insert(ADMIN_LISTENER.to_owned(), Arc::new(TlsListener::load(&files, true, max_chain)?));
    }
    for listener in &config.listeners {
        if let Some(files) = &listener.tls {
            let tls = TlsListener::load(files, listener.ws.is_some(), max_chain)?;
            all.insert(listener.name.clone(), Arc::new(tls));
        }
    }
    Ok(all)
}
