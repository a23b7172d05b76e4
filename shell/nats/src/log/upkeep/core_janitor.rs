//! Runs the janitor on a core node, for as long as edges ask for it (see [`crate::log::trim::duty`]), and a worker for whichever
//! core is the janitor (see [`crate::log::trim::copy_job`]).
//!
//! The janitor works on a [`Log`] that has no shards or commit queues and is not registered as a reader. Its feeds carry no
//! messages: they only track the partitions' positions and epochs.

use super::generations;
use crate::api::{Api, ApiError};
use crate::connection::Transport;
use crate::feed::{self, TenantCreationTimes};
use crate::log::format::names::Streams;
use crate::log::trim::copy_job;
use crate::log::trim::duty::{self, Duty, Policy, Request, Response};
use crate::log::{Log, LogSettings};
use crate::startup::Startup;
use crate::timeout::AdaptiveTimeout;
use crate::{NatsOptions, open};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use mast_base::task;
use mast_core::tenant::registry::Registry;
use serde_json::json;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, timeout};

/// How often a core checks its janitor while no request arrives.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The janitor stops after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Edges are told to trim by themselves once the janitor has been unable to work for this long.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// A janitor that is unable to work is restarted at this interval.
const RESTART_INTERVAL: Duration = Duration::from_secs(30);

/// Receives the log once it is open.
type Slot = Arc<OnceLock<Arc<Log>>>;

/// Opens the log and starts the janitor's tasks on the current runtime. The edges have created the streams.
async fn open_log((api, feed): (Api, Api), options: NatsOptions) -> Result<Arc<Log>, ApiError> {
    let server = options.node.clone();
    // No edge's name contains a slash. A subject that is too long must fail, not be skipped.
    let options =
        NatsOptions { node: format!("core/{server}"), lanes: 0, max_subject: usize::MAX, ..options };
    let apis = [api, feed].map(|api| Streams::new(&api, &options).state);
    let found =
        open::read_state(apis.into(), &options, &["meta", "cluster"]).await.map_err(ApiError::local)?;
    let startup = Startup::new(options, found, &mut |_| Ok(Registry::default())).map_err(ApiError::local)?;
    let state = startup.shared(Vec::new());
    let next = startup.found.head + 1;
    let log = Log::new(Arc::clone(&state), LogSettings::default(), Duty::of_core(server), &startup.records);
    let generation = generations::join(&log).await?;
    log.spawn_common_tasks(generation).await?;
    let creation_times = TenantCreationTimes::read(&startup.restored);
    task::spawn(feed::follow_state(Arc::clone(&state), Arc::clone(&log), next, creation_times));
    task::spawn(feed::fences(state));
    Ok(log)
}

async fn open_into(slot: Slot, apis: Result<(Api, Api), ApiError>, options: NatsOptions) {
    match async { open_log(apis?, options).await }.await {
        Ok(log) => drop(slot.set(log)),
        Err(error) => mast_base::warn!(%error, "store: this core cannot open the log to trim it; will retry"),
    }
}

/// A running janitor. Dropping `G` stops its tasks.
struct Running<G> {
    log: Slot,
    started: Instant,
    _tasks: Option<G>,
}

/// A core's state between requests.
struct Service<G> {
    running: Option<Running<G>>,
    policy: Option<(u32, Arc<Policy>)>,
    /// When the last request arrived; `None` while the core is idle.
    asked: Option<Instant>,
    /// When the janitor was last able to work, or was first asked to.
    worked: Instant,
    /// When an edge last had longer subjects than this core's server accepts.
    mismatch: Option<Instant>,
}

impl<G> Service<G> {
    fn request_seen(&mut self, request: Request, max_subject: usize) {
        let now = Instant::now();
        if self.asked.replace(now).is_none() {
            self.worked = now;
        }
        if let Some((checksum, policy)) = request.policy {
            self.policy = Some((checksum, Arc::new(policy)));
        }
        if request.max_subject > max_subject && self.mismatch.replace(now).is_none() {
            mast_base::warn!(
                "store: an edge accepts longer topics than this core, so edges trim the log; set mqtt.max_topic_bytes \
                 to the same value on all members"
            );
        }
    }

    /// Starts, restarts or stops the janitor.
    fn supervise(&mut self, launch: impl Fn(Slot) -> Option<G>) {
        self.asked.take_if(|at| at.elapsed() > IDLE_TIMEOUT);
        self.mismatch.take_if(|at| at.elapsed() > IDLE_TIMEOUT);
        if self.asked.is_none() || self.mismatch.is_some() {
            if self.running.take().is_some() {
                mast_base::info!("store: this core no longer trims the log");
            }
            return;
        }
        self.running.take_if(|running| running.started.max(self.worked).elapsed() > RESTART_INTERVAL);
        let running = self.running.get_or_insert_with(|| {
            mast_base::info!("store: this core trims the log");
            let log = Slot::default();
            Running { _tasks: launch(Arc::clone(&log)), log, started: Instant::now() }
        });
        if let Some((log, (_, policy))) = running.log.get().zip(self.policy.as_ref()) {
            log.adopt(policy);
            if log.is_janitor() && log.state.health().writable {
                self.worked = Instant::now();
            }
        }
    }

    fn is_opening(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.log.get().is_none())
    }

    fn response(&self) -> Response {
        Response {
            serves: self.running.is_some() && self.worked.elapsed() < FAILURE_TIMEOUT,
            policy: self.policy.as_ref().map(|(checksum, _)| *checksum),
        }
    }
}

/// Responds to the edges until the connection closes. `launch` starts a janitor.
async fn serve_with<G>(api: &Api, options: &NatsOptions, launch: impl Fn(Slot) -> Option<G>) {
    let mut requests = match api.connection().subscribe(duty::subject(&options.node)).await {
        Ok(requests) => requests,
        Err(error) => return mast_base::error!(%error, "store: this core cannot trim the log; edges will"),
    };
    let mut service =
        Service { running: None, policy: None, asked: None, worked: Instant::now(), mismatch: None };
    loop {
        // The policy is applied soon after the log has opened.
        let interval = if service.is_opening() { CHECK_INTERVAL / 20 } else { CHECK_INTERVAL };
        let mut reply = None;
        match timeout(interval, requests.next()).await {
            Ok(Some(message)) => match serde_json::from_slice(&message.payload) {
                Ok(request) => {
                    service.request_seen(request, options.max_subject);
                    reply = message.reply;
                }
                Err(error) => {
                    mast_base::debug!(%error, "store: ignoring a malformed request to trim the log")
                }
            },
            Ok(None) => return,
            Err(_) => {}
        }
        service.supervise(&launch);
        if let Some(reply) = reply {
            // The edge repeats its request.
            drop(
                api.connection()
                    .publish(reply.into_string(), json!(service.response()).to_string().into())
                    .await,
            );
        }
    }
}

/// A runtime that can be dropped from within another one.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs a task, and those that it spawns, on a thread of their own.
fn spawn_thread(name: &str, task: impl Future<Output = ()> + Send + 'static) -> Option<Threads> {
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build();
    let runtime = runtime
        .inspect_err(|error| mast_base::warn!(%error, "store: cannot start a thread to trim the log"))
        .ok()?;
    task::spawn_on(runtime.handle(), task);
    Some(Threads(Some(runtime)))
}

async fn serve_jobs(writes: &Api, reads: &Api, options: &NatsOptions) {
    let subject = copy_job::core_subject(&options.node);
    copy_job::serve(Streams::new(writes, options), Streams::new(reads, options), subject).await;
}

/// Copies partitions over separate connections, so that the core's other requests do not wait behind the data.
async fn run_worker(options: NatsOptions) {
    loop {
        match open::connect_both(&options).await {
            Ok((writes, reads)) => serve_jobs(&writes, &reads, &options).await,
            Err(error) => {
                mast_base::debug!(%error, "store: this core cannot help to trim the log; will retry")
            }
        }
        tokio::time::sleep(RESTART_INTERVAL).await;
    }
}

/// Serves as the janitor on request. `options` connect to the core's own server, whose name is `options.node`.
pub fn serve(api: Api, options: NatsOptions) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _worker = spawn_thread("mast-copy", run_worker(options.clone()));
        let launch = |slot| {
            let options = options.clone();
            spawn_thread("mast-janitor", async move {
                let apis = open::connect_both(&options).await.map_err(ApiError::local);
                open_into(slot, apis, options).await;
            })
        };
        serve_with(&api, &options, launch).await;
    })
}

/// Serves as a core's janitor on the current runtime, for the simulator. `connect` returns a janitor's two connections, and
/// a guard that closes them when it is dropped.
pub async fn serve_janitor_in_memory<G>(
    requests: Arc<dyn Transport>,
    options: NatsOptions,
    connect: impl Fn() -> ([Arc<dyn Transport>; 2], G),
) {
    let api = |transport| Api::in_memory(transport, "", AdaptiveTimeout::new(options.request_timeout()));
    let launch = |slot| {
        let (transports, guard) = connect();
        task::spawn(open_into(slot, Ok(transports.map(api).into()), options.clone()));
        Some(guard)
    };
    let requests = api(requests);
    tokio::join!(serve_with(&requests, &options, launch), serve_jobs(&requests, &requests, &options));
}
