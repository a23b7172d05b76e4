//! Starts, runs and drains a broker. The binary and an embedded broker share this code; everything that concerns the whole
//! process, such as signals and logging, is behind [`Host`]. The [`Engine`] is the part that does the node's work, such as
//! serving MQTT.

use super::http::{self, HttpState};
use super::reload::Reloader;
use super::{Context, Engine, LivenessCheck, ServeError, TlsByName, applied_limits, load_tls};
use crate::{banner, identity};
use mast_admin::changes::consequences::review;
use mast_admin::process::{ADMIN_LISTENER, Process, Reloads};
use mast_api::wire::AdminHandle;
use mast_base::task;
use mast_config::obs_settings::server_limits;
use mast_config::{Config, ConfigErrors, Listener, LogLevel};
use mast_net::auth::{AuthState, Checked};
use mast_net::listen::OpenListener;
use mast_net::listen::bind::{self, BindError, Bound};
use mast_obs::health::Component;
use mast_obs::http_server::HttpServer;
use mast_obs::log::LogError;
use mast_obs::notify::Phase;
use mast_obs::signals::Request;
use mast_obs::{Health, Metrics, process};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

/// The program that runs a broker.
pub trait Host {
    /// Waits until the broker is to reload or stop. Dropping the future must not lose a request.
    fn next_request(&mut self) -> impl Future<Output = Request>;

    /// Called once, when clients can connect. `pulse` tells a watchdog whether the engine's threads are still making progress.
    fn started(&mut self, addresses: Addresses, pulse: LivenessCheck);

    /// Reports a reload or the start of a drain.
    fn report(&self, phase: Phase);

    /// Reads the configuration again, for a reload.
    fn load_config(&self) -> Result<Config, ConfigErrors>;

    /// Applies `node.log_level` after a reload.
    fn set_log_level(&self, level: LogLevel) -> Result<(), LogError>;
}

/// The TCP addresses that a broker has bound, with the ports that the system chose.
#[derive(Debug)]
pub struct Addresses {
    /// The first address of each configured TCP listener, with the listener's name.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The first address of the admin endpoint.
    pub admin: Option<SocketAddr>,
}

impl Addresses {
    fn of(listeners: &[OpenListener], admin: &[TcpListener]) -> Addresses {
        let first = |sockets: &[TcpListener]| sockets.first()?.local_addr().ok();
        let tcp = |listener: &OpenListener| match &listener.sockets {
            Bound::Tcp(sockets) => Some((listener.settings.name.clone(), first(sockets)?)),
            Bound::Unix(_) | Bound::Other(_) => None,
        };
        Addresses { listeners: listeners.iter().filter_map(tcp).collect(), admin: first(admin) }
    }
}

/// A configuration whose password files, rules and certificates are loaded.
pub struct Prepared {
    pub(super) config: Arc<Config>,
    pub(super) auth: Arc<AuthState>,
    pub(super) tls: TlsByName,
    /// `config` has former queue limits in place of the file's.
    has_former_limits: bool,
}

impl Prepared {
    /// Checks that the data directory suits the role, reads the files that `config` names, and creates the directory. It needs
    /// no runtime.
    pub fn load(mut config: Config) -> Result<Prepared, ServeError> {
        let admitted = identity::check(&config).map_err(|refusal| ServeError::DataDir {
            path: config.data_dir.clone(),
            source: std::io::Error::other(refusal),
        })?;
        log_warnings(&admitted.warnings);
        config.node_name = admitted.name;
        let has_former_limits = applied_limits::restore(&mut config);
        // `Checked` holds the validated authentication files; its remarks are warnings, such as outdated password hashes.
        let checked = Checked::read(&config)?;
        log_warnings(&checked.remarks());
        let auth = Arc::new(AuthState::new(checked)?);
        let tls = load_tls(&config)?;
        create_data_dir(&config.data_dir)?;
        Ok(Prepared { config: Arc::new(config), auth, tls, has_former_limits })
    }

    /// Runs the broker until `host` stops it or the engine fails. `start` creates the engine, on a thread where it may block.
    pub async fn serve<E: Engine + Send + 'static>(
        self,
        host: &mut impl Host,
        start: impl FnOnce(Context) -> Result<E, String> + Send + 'static,
    ) -> Result<(), ServeError> {
        let Prepared { config, auth, tls, has_former_limits } = &self;
        let (metrics, health) = (Metrics::default(), Health::default());
        process::register(&metrics, &config.node_name);
        let listening = health.register("listeners");
        let admin_sockets = http::bind(&config.admin_addresses)?;
        let listeners = bind_listeners(config, tls)?;
        let addresses = Addresses::of(&listeners, &admin_sockets);
        banner::log_start(config, &admin_sockets);
        let announcements = banner::listener_addresses(&listeners);
        // The handle is empty until the engine fills it during its start.
        let api = AdminHandle::default();
        let context = Context {
            config: Arc::clone(config),
            listeners,
            auth: Arc::clone(auth),
            metrics: metrics.clone(),
            health: health.clone(),
            admin: Arc::clone(&api),
        };
        // Health checks are answered while the engine starts.
        let admin_endpoint = spawn_admin_endpoint(&context, tls, admin_sockets);
        task::spawn(Arc::clone(auth).keep_keys_fresh());
        let starting = async {
            let started = task::spawn_blocking(move || start(context)).await;
            // The outer error means that `start` panicked.
            let mut engine = started.map_err(|e| e.to_string()).and_then(|done| done)?;
            engine.ready().await?;
            Ok::<E, String>(engine)
        };
        let mut reload_requested = false;
        let mut engine = tokio::select! {
            engine = starting => engine.map_err(ServeError::Engine)?,
            // No client has connected yet, so there is nothing to drain.
            () = stop_requested(host, &mut reload_requested) => return Ok(()),
        };
        let store = api.load_full().and_then(|admin| admin.control.shared_store().cloned());
        let joined = store.as_ref().and_then(|store| store.log().cluster_id());
        identity::maintain(Arc::clone(config), joined.map(str::to_owned), &health).await;
        let (handle, mut reloads) = Process::new(health, tls.clone());
        if let Some(admin) = api.load_full() {
            handle.attach(&admin, &metrics);
            task::spawn(mast_api::alarms::watch(Arc::downgrade(&admin)));
        }
        let mut reloader = Reloader::new(&self);
        if *has_former_limits {
            reloader.apply_file_limits(host, &mut engine).await;
        } else {
            applied_limits::save(config);
        }
        banner::log_advice(config, auth);
        announcements.iter().for_each(banner::ListenerAddress::log);
        listening.ready();
        host.started(addresses, engine.pulse());
        if reload_requested {
            reloader.reload(host, &mut engine).await.unwrap_or_default();
        }
        let stopped = run_until_stopped(&mut engine, host, &mut reloader, &mut reloads, &listening).await;
        admin_endpoint.stop().await;
        stopped
    }
}

fn spawn_admin_endpoint(context: &Context, tls: &TlsByName, sockets: Vec<TcpListener>) -> Arc<HttpServer> {
    let Context { config, metrics, health, admin, .. } = context;
    let state = HttpState {
        metrics: metrics.clone(),
        health: health.clone(),
        token: config.admin.token.clone(),
        admin: Arc::clone(admin),
    };
    let router = http::router(state, usize::try_from(config.limits.max_admin_body).unwrap_or(usize::MAX));
    let server = HttpServer::with_tls(
        server_limits(&config.limits),
        tls.get(ADMIN_LISTENER).cloned().map(http::secure),
    );
    server.register(metrics);
    for socket in sockets {
        let serving = Arc::clone(&server).serve(socket, router.clone());
        task::spawn(async move {
            if let Err(error) = serving.await {
                mast_base::error!(%error, "the metrics and health endpoint ended");
            }
        });
    }
    server
}

/// Waits for a request to stop, and notes whether a reload was requested meanwhile.
async fn stop_requested(host: &mut impl Host, reload_requested: &mut bool) {
    while host.next_request().await == Request::Reload {
        *reload_requested = true;
    }
}

async fn immediate_stop_requested(host: &mut impl Host) {
    while host.next_request().await != Request::StopNow {}
}

/// Handles reloads from the host and from the admin API, and then drains the engine.
async fn run_until_stopped(
    engine: &mut impl Engine,
    host: &mut impl Host,
    reloader: &mut Reloader,
    reloads: &mut Reloads,
    listening: &Component,
) -> Result<(), ServeError> {
    loop {
        let request = tokio::select! {
            request = host.next_request() => request,
            Some(request) = reloads.recv() => {
                let outcome = review::within(request.review, reloader.reload(host, engine)).await;
                request.reply.send(outcome.map_err(|error| error.to_string())).unwrap_or_default();
                continue;
            }
            reason = engine.failed() => return Err(ServeError::Engine(reason)),
        };
        match request {
            Request::Reload => drop(reloader.reload(host, engine).await),
            Request::Drain => break,
            Request::StopNow => return Ok(()),
        }
    }
    host.report(Phase::Stopping);
    listening.not_ready("draining");
    let deadline = reloader.config.node.drain_timeout;
    mast_base::info!(?deadline, "draining; a second signal stops at once");
    tokio::select! {
        drained = tokio::time::timeout(deadline, engine.drain()) => match drained {
            Ok(()) => mast_base::info!("stopped"),
            Err(_) => mast_base::warn!("stopped at the drain deadline"),
        },
        () = immediate_stop_requested(host) => mast_base::warn!("stopped at once by a second signal"),
    }
    engine.drain_failure().map_or(Ok(()), |reason| Err(ServeError::Engine(reason)))
}

pub(super) fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        mast_base::warn!("{warning}");
    }
}

fn bind_listeners(config: &Config, tls: &TlsByName) -> Result<Vec<OpenListener>, BindError> {
    let open = |settings: &Listener| {
        let sockets = bind::open(settings)?;
        Ok(OpenListener { settings: settings.clone(), sockets, tls: tls.get(&settings.name).cloned() })
    };
    config.listeners.iter().map(open).collect()
}

/// Creates the data directory if it is missing, readable only by its owner.
fn create_data_dir(path: &Path) -> Result<(), ServeError> {
    use std::os::unix::fs::DirBuilderExt;
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|source| ServeError::DataDir { path: path.to_owned(), source })
}
