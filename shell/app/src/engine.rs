//! Assembles a broker from its store, shard threads, acceptor, admin API and metrics. An edge uses the same engine with the
//! cluster's store.

use crate::serve::{Context, Engine, LivenessCheck};
use arc_swap::ArcSwap;
use mast_admin::Admin;
use mast_admin::changes::reconcile::Cause;
use mast_admin::changes::remote_changes::PendingChanges;
use mast_admin::changes::write::{CommitSink, PendingCommits, Writer};
use mast_admin::jobs::handover;
use mast_admin::node::control::Control;
use mast_admin::node::shard_config;
use mast_admin::node::shard_rpc::{PendingRequests, ShardRpc};
use mast_admin::resources::connectors;
use mast_admin::resources::declared;
use mast_admin::statistics::drops;
use mast_api::wire::AdminHandle;
use mast_base::clock::Clock;
pub use mast_base::entropy::entropy;
use mast_base::task;
use mast_base::ticks::until_tick;
use mast_config::Config;
use mast_config::budget::{self, Budget};
pub use mast_config::core_settings::{limits_of, settings_of};
use mast_config::obs_settings::memory_thresholds;
use mast_core::cluster::ClusterConfig;
use mast_core::codec::Reason;
use mast_core::config::{ShardConfig, ShardIdentity};
use mast_core::conn::handshake::HandshakeConfig;
use mast_core::ids::ShardIx;
use mast_core::recording::Payloads;
use mast_core::store::port::Restored;
use mast_core::tenant::Tenancy;
use mast_core::tenant::registry::Registry;
use mast_mailbox::{Mailbox, ShardMessage, StoreSink};
use mast_nats::NatsOptions;
use mast_nats::bus::Bus;
use mast_net::listen::OpenListener;
use mast_net::listen::admission::Admission;
use mast_obs::Health;
use mast_obs::health::Component;
use mast_obs::log::RateLimited;
use mast_obs::memory::{self, Pressure};
use mast_obs::process;
use mast_recording::directory::{RecordingDirectory, RecordingOptions, StartError};
use mast_recording::writer::RecordingWriter;
use mast_runtime::accept::authenticate::Authenticator;
use mast_runtime::accept::{Acceptor, ActiveConfig};
use mast_runtime::driver::{ShardHandle, ShardSetup, Threads, spawn_among};
use mast_runtime::platform::{Machine, Platform};
use mast_runtime::store_handle::StoreHandle;
use mast_store::Sink;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

mod accounting;
pub(crate) mod core_role;
mod damage;
pub mod edge_role;
mod link_metrics;
mod logins;
mod moving;
pub(crate) mod offline;
mod opening;
mod read_only;
pub(crate) mod restore;
pub(crate) mod unused_store;

use opening::{OpenStore, open_cluster_store, open_store};

/// A shard without a heartbeat for this long counts as hung, and the service manager's watchdog is no longer fed.
const SHARD_HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// The running broker.
pub struct AllInOne {
    shards: Vec<ShardHandle>,
    /// Bound, but not yet accepting connections.
    bound_listeners: Vec<OpenListener>,
    acceptor: Arc<Acceptor>,
    loops: Vec<JoinHandle<()>>,
    mailboxes: Vec<Arc<Mailbox>>,
    context: Shared,
    store: Option<OpenStore>,
}

/// The settings of a node in a cluster.
#[derive(Clone, Debug)]
pub struct Clustered {
    /// How to open the cluster's store.
    pub stream: NatsOptions,
    /// A node without a heartbeat for this long counts as dead.
    pub lease: Duration,
    /// How long a dead node's sessions wait for that node or their clients to return.
    pub grace: Duration,
}

/// The state that reloads and health checks use.
struct Shared {
    admin: Arc<Admin>,
    admin_handle: AdminHandle,
    store: StoreHandle,
    store_health: Component,
    shards_health: Component,
    health: Health,
    pressure: Arc<Pressure>,
    clock: Clock,
    store_was_healthy: bool,
    /// See [`Platform::owns_process`].
    owns_process: bool,
}

/// The state that all shards share.
struct Common<'a> {
    admin_handle: AdminHandle,
    mailboxes: &'a [Arc<Mailbox>],
    log_limit: Arc<RateLimited<&'static str>>,
    pressure: Arc<Pressure>,
    clock: Clock,
    pending_requests: Arc<PendingRequests>,
    authenticator: Arc<Authenticator>,
    /// The main runtime, which runs slow work such as re-authentication for the shards.
    runtime: tokio::runtime::Handle,
    bus: Option<Arc<Bus>>,
    cluster: Option<ClusterConfig>,
    threads: Option<Arc<Threads>>,
}

impl AllInOne {
    /// Starts a single-node broker.
    ///
    /// # Errors
    /// A message with the cause and a hint.
    pub fn start(context: Context) -> Result<AllInOne, String> {
        AllInOne::start_as(context, None, &Machine)
    }

    /// Starts an edge of a cluster.
    ///
    /// # Errors
    /// A message with the cause and a hint.
    pub fn start_edge(context: Context, clustered: Clustered) -> Result<AllInOne, String> {
        AllInOne::start_as(context, Some(clustered), &Machine)
    }

    /// Starts a single-node broker on another platform, such as a simulation.
    ///
    /// # Errors
    /// A message with the cause and a hint.
    pub fn start_on(context: Context, platform: &dyn Platform) -> Result<AllInOne, String> {
        AllInOne::start_as(context, None, platform)
    }

    /// Opens the store and starts the shards. It blocks on the disk. The listeners start accepting in [`Engine::ready`].
    ///
    /// # Errors
    /// A message with the cause and a hint.
    fn start_as(
        context: Context,
        clustered: Option<Clustered>,
        platform: &dyn Platform,
    ) -> Result<AllInOne, String> {
        let Context { config, listeners, auth, metrics, health, admin: admin_handle } = context;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let shards = if config.node.shards == 0 { cores } else { config.node.shards }.min(1024) as u16;
        let mailboxes: Vec<Arc<Mailbox>> = (0..shards)
            .map(|_| Arc::new(Mailbox::within(Budget::of(&config).share(8 * u64::from(shards.max(2))))))
            .collect();
        let (store_health, shards_health) = (health.register("store"), health.register("shards"));
        let (pending_commits, pending_changes) =
            (Arc::new(PendingCommits::default()), Arc::new(PendingChanges::default()));
        let sinks =
            || sinks_of(&mailboxes, CommitSink(Arc::clone(&pending_commits), Arc::clone(&pending_changes)));
        let clock = platform.clock();
        let (store, restored, records, registry) = match &clustered {
            None => open_store(&config, platform, clock, &health, sinks)?,
            Some(clustered) => open_cluster_store(&config, clustered, sinks)?,
        };
        let client = store.handle();
        let served = Arc::new(ArcSwap::from_pointee(registry.clone()));
        let cluster = match &clustered {
            None => None,
            Some(clustered) => Some(cluster_of(clustered)?),
        };
        let pressure = Arc::new(Pressure::default());
        let bus = match (&client, cluster) {
            (StoreHandle::Shared(client), Some(cluster)) => {
                let shards = (mailboxes.clone(), Arc::clone(&pressure));
                Some(Bus::open(client, cluster.node, Arc::clone(&served), shards)?)
            }
            _ => None,
        };
        let log_limit = Arc::new(RateLimited::new(Duration::from_secs(5), 256));
        let authenticator =
            Authenticator::new(Arc::clone(&auth), registry.clone(), &config, Arc::clone(&log_limit));
        let common = Common {
            admin_handle: Arc::clone(&admin_handle),
            mailboxes: &mailboxes,
            log_limit,
            pressure: Arc::clone(&pressure),
            clock,
            pending_requests: Arc::default(),
            authenticator: Arc::new(authenticator),
            runtime: tokio::runtime::Handle::current(),
            bus: bus.clone(),
            cluster,
            threads: (config.node.share_threads && platform.has_threads())
                .then(|| Arc::new(Threads::new(shards.into(), cores))),
        };
        let threads = common.threads.clone();
        metrics.register(move |out| {
            let active = threads.as_ref().map_or(shards.into(), |threads| threads.active() as u64);
            out.gauge("mast_shard_threads", "Threads that run shards at the current load.", &[], active);
        });
        client.set_log_limits(&registry, &limits_of(&registry, &config));
        let recordings = RecordingDirectory::new(&config);
        let recorders = open_recordings(&config, &recordings, shards)?;
        // Once the shards run, the store trims and groups deliver.
        client.set_streams(&declared::all_streams(&records));
        let shard_config = shard_config::initial(&config, tenancy(&registry, &auth, &config), &records);
        let handles = start_shards(&shard_config, platform, &common, &auth, (&client, restored), recorders)?;
        let open_files = process::open_file_limit().unwrap_or(1024);
        let acceptor = Arc::new(Acceptor {
            active: ArcSwap::from_pointee(active_config(&config)),
            authenticator: common.authenticator,
            admission: Admission::with_shares(
                &config.limits,
                open_files,
                Arc::clone(&pressure),
                auth.shares(),
            ),
            failures: Arc::default(),
            shards: mailboxes.clone(),
            log_limit: common.log_limit,
            clock: common.clock,
        });
        let labels = config.limits.max_tenant_labels;
        mast_runtime::driver::metrics::register(&metrics, &handles, &client, &auth, labels);
        acceptor.admission.register(&metrics);
        acceptor.failures.register(&metrics);
        let log_limit = Arc::clone(&acceptor.log_limit);
        metrics.register(move |out| {
            let help = "Suppressed log lines about clients.";
            out.counter("mast_log_held_back_total", help, &[], log_limit.held_back());
        });
        pressure.register(&metrics);
        accounting::register(
            &metrics,
            (Arc::clone(auth.shares()), Arc::clone(&pressure)),
            Arc::clone(&served),
            labels,
        );
        if let (Some(bus), StoreHandle::Shared(store)) = (bus, &client) {
            link_metrics::register(&metrics, store.clone(), bus);
        }
        let control = Control::new(
            &config,
            shard_config,
            &records,
            (auth, client.clone(), served),
            Arc::clone(&acceptor),
            mailboxes.clone(),
        );
        let writer = Writer::new(client.clone(), ShardIx(shards), pending_commits);
        let shard_rpc = ShardRpc::new(mailboxes.clone(), common.pending_requests);
        let admin = Arc::new(Admin::new(
            (records, pending_changes),
            writer,
            shard_rpc,
            control,
            recordings,
            common.clock,
        ));
        let context = Shared {
            admin,
            admin_handle,
            store: client,
            store_health,
            shards_health,
            health,
            pressure,
            clock: common.clock,
            store_was_healthy: true,
            owns_process: platform.owns_process(),
        };
        Ok(AllInOne {
            shards: handles,
            bound_listeners: listeners,
            acceptor,
            loops: Vec::new(),
            mailboxes,
            context,
            store: Some(store),
        })
    }

    /// The parts that outlive this engine and its runtime, for a caller whose process does not end with the broker.
    pub fn background_parts(&self) -> (Arc<Admin>, Vec<Arc<Mailbox>>) {
        (Arc::clone(&self.context.admin), self.mailboxes.clone())
    }

    /// Updates the store's health status, and logs each change.
    fn update_store_health(&mut self) {
        let store = self.context.store.health();
        let healthy = store.writable && !store.full;
        let reason = store.reason.as_deref().unwrap_or("not accepting writes");
        // All edges share the store, so sending clients to another edge would not help: stay ready.
        let stays_ready = store.writable && self.context.admin.edge.get().is_some();
        if let (true, Some(damaged)) = (healthy, &store.damaged) {
            let text = format!("{damaged}; damaged data is skipped (mast_store_damage_total)");
            self.context.store_health.not_ready(&text);
        } else if healthy {
            self.context.store_health.ready();
        } else if stays_ready {
            self.context.store_health.troubled(reason);
        } else {
            self.context.store_health.not_ready(reason);
        }
        match (self.context.store_was_healthy, healthy) {
            (true, false) => {
                mast_base::error!(reason, "the store is not accepting messages; QoS 0 delivery continues")
            }
            (false, true) => mast_base::info!("the store is accepting messages again"),
            (true, true) | (false, false) => {}
        }
        self.context.store_was_healthy = healthy;
    }

    /// The reason why the broker cannot continue, if a task or shard has ended, an older node has its name or the cluster's data has been replaced.
    fn fatal_error(&mut self) -> Option<String> {
        if self.loops.iter().any(JoinHandle::is_finished) {
            return Some("a task that accepts connections ended".to_owned());
        }
        if let Some(elder) = self.context.admin.edge.get().and_then(|edge| edge.members.elder()) {
            return Some(elder);
        }
        let log = self.context.admin.control.shared_store().map(|store| store.log());
        if let Some(replacement) = log.and_then(|log| log.replacement()) {
            return Some(replacement.to_owned());
        }
        self.dead_shard()
    }

    fn dead_shard(&mut self) -> Option<String> {
        let ended = |s: &ShardHandle| s.thread.as_ref().is_some_and(std::thread::JoinHandle::is_finished);
        let at = self.shards.iter().position(ended)?;
        let dead = self.shards.swap_remove(at);
        let number = dead.setup.shard.0;
        Some(match dead.thread?.join() {
            Ok(()) => format!("shard thread {number} ended"),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text =
                    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no reason given");
                format!("shard thread {number} panicked: {text}; please report this")
            }
        })
    }
}

/// The acceptor's settings for a configuration.
fn active_config(config: &Arc<Config>) -> ActiveConfig {
    let handshake = HandshakeConfig {
        max_connect_packet: config.limits.max_connect_packet,
        connect_deadline_ms: u64::try_from(config.limits.connect_timeout.as_millis()).unwrap_or(u64::MAX),
        auth_methods: Authenticator::methods(),
        settings: Arc::new(budget::settings(config)),
    };
    ActiveConfig { config: Arc::clone(config), handshake: Arc::new(handshake) }
}

/// The tenants with their rules and limits, as the shards need them.
fn tenancy(registry: &Registry, auth: &mast_net::auth::AuthState, config: &Config) -> Tenancy {
    Tenancy { registry: registry.clone(), rules: auth.rules(registry), limits: limits_of(registry, config) }
}

/// The store's event sinks: one for each shard, and one for the admin API.
fn sinks_of(mailboxes: &[Arc<Mailbox>], pending_commits: CommitSink) -> Vec<Box<dyn Sink>> {
    let mut sinks: Vec<Box<dyn Sink>> =
        mailboxes.iter().map(|m| Box::new(StoreSink(Arc::clone(m))) as Box<dyn Sink>).collect();
    sinks.push(Box::new(pending_commits));
    sinks
}

/// This node's ID and timeouts in the cluster.
fn cluster_of(clustered: &Clustered) -> Result<ClusterConfig, String> {
    let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let node = handover::node_id(&clustered.stream.node, entropy().map_err(|e| e.to_string())?);
    Ok(ClusterConfig { node, lease_ms: millis(clustered.lease), grace_ms: millis(clustered.grace) })
}

/// Opens a recording for each shard if `record.dir` is set.
fn open_recordings(
    config: &Config,
    directory: &RecordingDirectory,
    shards: u16,
) -> Result<Vec<RecordingWriter>, String> {
    let record = &config.record;
    let Some(dir) = &record.dir else { return Ok(Vec::new()) };
    let payloads = if record.payloads { Payloads::All } else { Payloads::None };
    let wanted = RecordingOptions { payloads, max_bytes: record.max_bytes, ring: record.ring, time: None };
    let shards: Vec<ShardIx> = (0..shards).map(ShardIx).collect();
    match directory.open(&shards, wanted) {
        Ok(recorders) => {
            mast_base::info!(
                dir = %dir.display(), max_bytes = record.max_bytes, ?payloads, ring = record.ring,
                "recording shard inputs; replay them with `mast replay FILE`"
            );
            Ok(recorders)
        }
        Err(StartError::NoRoom(there)) => {
            mast_base::warn!(
                dir = %dir.display(), there, max_bytes = record.max_bytes,
                "not recording: existing recordings use all the space; move them elsewhere or raise \
                 record.max_bytes"
            );
            Ok(Vec::new())
        }
        Err(StartError::Runs) => Err("a recording is already running".to_owned()),
        Err(StartError::Io(e)) => Err(format!("recording to {}: {e}; see record.dir", dir.display())),
    }
}

fn start_shards(
    config: &ShardConfig,
    platform: &dyn Platform,
    common: &Common<'_>,
    auth: &mast_net::auth::AuthState,
    (store, restored): (&StoreHandle, Vec<Restored>),
    recorders: Vec<RecordingWriter>,
) -> Result<Vec<ShardHandle>, String> {
    let shards = common.mailboxes.len() as u16;
    let seed = platform.entropy().map_err(|e| e.to_string())?;
    let restored = Arc::new(restored);
    let mut recorders = recorders.into_iter();
    let start = |index: u16| {
        let identity = ShardIdentity {
            cluster: common.cluster,
            shard: ShardIx(index),
            shards,
            seed: seed.wrapping_add(u64::from(index).wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            interest_seed: seed,
        };
        let setup = shard_setup(index, common);
        spawn_among(
            (platform, common.threads.clone(), Arc::clone(auth.shares())),
            (identity, config.clone()),
            setup,
            store.clone(),
            Arc::clone(&restored),
            recorders.next(),
        )
        .map_err(|e| format!("cannot start a shard thread: {e}"))
    };
    (0..shards).map(start).collect()
}

fn shard_setup(index: u16, common: &Common<'_>) -> Arc<ShardSetup> {
    let limit = Arc::clone(&common.log_limit);
    let clock = common.clock;
    let pending_requests = Arc::clone(&common.pending_requests);
    let logins = logins::ShardLogins::new(common, index);
    Arc::new(ShardSetup {
        shard: ShardIx(index),
        mailboxes: common.mailboxes.to_vec(),
        pressure: Arc::clone(&common.pressure),
        clock,
        bus: common.bus.clone(),
        beat: AtomicU64::new(0),
        logins: Box::new(logins),
        response: Box::new(move |token, response, peers| pending_requests.complete(token, response, peers)),
        log: Box::new(move |cause, write| {
            let now = Duration::from_micros(clock.mono().0);
            if let Some(held_back) = limit.permit(cause, now) {
                if held_back > 0 {
                    mast_base::info!(cause, held_back, "log lines were suppressed");
                }
                write();
            }
        }),
        published: std::sync::Mutex::default(),
    })
}

impl Engine for AllInOne {
    async fn ready(&mut self) -> Result<(), String> {
        for shard in &mut self.shards {
            if (&mut shard.restored).await.is_err() {
                let number = shard.setup.shard.0;
                return Err(self.dead_shard().unwrap_or_else(|| format!("shard thread {number} ended")));
            }
        }
        self.context.shards_health.ready();
        self.update_store_health();
        // Before any client connects, apply the stored admin changes and resume unfinished tenant deletions.
        self.context.admin.control.reconfigure_shards();
        if let Err(problem) = self.context.admin.begin().await {
            return Err(format!("administration: {}; {}", problem.message, problem.hint));
        }
        self.context.admin_handle.store(Some(Arc::clone(&self.context.admin)));
        if let StoreHandle::Shared(store) = &self.context.store {
            let Shared { admin, admin_handle, health, .. } = &self.context;
            mast_api::membership::join(admin, admin_handle, health, store).await?;
        }
        declared::apply_configured(&self.context.admin).await;
        self.loops.push(task::spawn(declared::maintain(Arc::clone(&self.context.admin))));
        self.context.admin.connectors.start(&self.context.admin).await;
        self.loops.push(task::spawn(connectors::supervise(Arc::clone(&self.context.admin))));
        let auth = Arc::clone(&self.acceptor.authenticator.state);
        self.loops.push(task::spawn(logins::watch(auth, self.context.clock, self.mailboxes.clone())));
        for listener in self.bound_listeners.drain(..) {
            self.loops.extend(self.acceptor.listen(listener).map_err(|e| e.to_string())?);
        }
        self.context.admin.reconcile(Cause::Ready).await.map_err(|problem| problem.message)?;
        if let StoreHandle::Shared(store) = &self.context.store {
            store.log().set_listening();
        }
        let acceptor = Arc::clone(&self.acceptor);
        let thresholds = move || memory_thresholds(&acceptor.active.load().config.limits);
        let shards = self.mailboxes.clone();
        let shed_load = move |cut| shards.iter().for_each(|shard| shard.push(ShardMessage::ShedLoad { cut }));
        self.loops.push(task::spawn(drops::save_periodically(Arc::clone(&self.context.admin))));
        let pressure = Arc::clone(&self.context.pressure);
        self.loops
            .push(task::spawn(accounting::exchange(Arc::clone(&self.context.admin), Arc::clone(&pressure))));
        self.loops.push(task::spawn(memory::watch(
            pressure,
            thresholds,
            shed_load,
            self.context.owns_process,
        )));
        Ok(())
    }

    fn pulse(&self) -> LivenessCheck {
        let setups: Vec<Arc<ShardSetup>> = self.shards.iter().map(|s| Arc::clone(&s.setup)).collect();
        let clock = self.context.clock;
        Box::new(move || {
            let now = clock.mono().0;
            let age = |s: &Arc<ShardSetup>| {
                Duration::from_micros(now.saturating_sub(s.beat.load(Ordering::Relaxed)))
            };
            setups.iter().all(|s| age(s) < SHARD_HANG_TIMEOUT)
        })
    }

    async fn check_reload(&self, config: &Config) -> Result<(), String> {
        self.context.admin.check_reload(config).await
    }

    fn reload(&mut self, config: &Arc<Config>) -> Vec<String> {
        self.context.admin.hold_added_tenants(config);
        self.context.admin.control.reload(config, active_config(config));
        mast_admin::access::ended_logins::apply_configuration(&self.context.admin);
        self.context.admin.reload_certificates();
        let admin = Arc::clone(&self.context.admin);
        task::spawn(async move {
            if let Err(problem) = admin.reconcile(Cause::Reload).await {
                mast_base::error!(
                    problem = problem.message,
                    "reload incomplete; banned clients may stay connected"
                );
            }
            declared::apply_configured(&admin).await;
        });
        let admin = &self.context.admin;
        [
            admin.listeners().failures(),
            mast_admin::node::client_binding::further_warnings(admin),
            mast_admin::jobs::unloaded_tenants::warnings(admin),
            Vec::from_iter(admin.control.missing_tenants_warning()),
        ]
        .concat()
    }

    async fn drain(&mut self) {
        let edge = self.context.admin.edge.get().cloned();
        // If the cluster's store accepts no writes, moving the clients to other edges would not help them.
        if let Some(edge) = edge.as_ref().filter(|_| self.context.store.health().writable) {
            edge.leave(&self.context.admin.control.config()).await;
        }
        self.context.admin.listeners().close_all();
        for accept in self.loops.drain(..) {
            accept.abort();
        }
        for mailbox in &self.mailboxes {
            mailbox.push(ShardMessage::Drain(Reason::SERVER_SHUTTING_DOWN));
        }
        for shard in &mut self.shards {
            // An error means that the shard's thread has ended, so there is nothing to wait for.
            (&mut shard.drained).await.unwrap_or_default();
        }
        handover::leave(&self.context.admin).await;
        mast_admin::statistics::usage::stop(&self.context.admin).await;
        if let Err(problem) = drops::save(&self.context.admin).await {
            mast_base::warn!(problem = problem.message, "failed to store the drop statistics");
        }
        if let Some(edge) = edge {
            edge.members.say_goodbye().await;
        }
        if let Some(store) = self.store.take() {
            // Closing the store blocks on the disk.
            task::spawn_blocking(move || store.shutdown()).await.unwrap_or_default();
        }
    }

    fn drain_failure(&mut self) -> Option<String> {
        self.dead_shard()
    }

    async fn failed(&mut self) -> String {
        loop {
            tokio::time::sleep(until_tick(Duration::from_millis(500))).await;
            if let Some(reason) = self.fatal_error() {
                self.context.shards_health.not_ready(&reason);
                return reason;
            }
            self.update_store_health();
        }
    }
}
