//! An edge's leaf node server, which moves to another core node when nothing can be stored through its own.
//!
//! The edge first tries every core node through a *scout*, a temporary leaf node server. It moves only if another node works
//! and its own does not, so elections, a lost quorum and a slow link leave it where it is.

use crate::certificates::CertificateWatch;
use crate::conf::{self, ServerDir};
use crate::core::{check_port, connect_when_ready};
use crate::credentials::{Credentials, User};
use crate::go_runtime::ServerRole;
use crate::process::Server;
use crate::server_log::ServerLog;
use crate::{INFO_SUBJECT, REQUEST_TIMEOUT, binary, monitor};
use futures_util::future::join_all;
use mast_base::entropy::entropy;
use mast_config::Config;
use mast_nats::api::Api;
use mast_nats::timeout::AdaptiveTimeout;
use mast_obs::Metrics;
use mast_obs::health::Health;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A new cluster takes this long to elect its leaders.
const START_DELAY: Duration = Duration::from_secs(10);
/// How long the scouts run, and the pause after they have found nothing.
const SEARCH_TIME: Duration = Duration::from_secs(60);
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
/// A leader that has not heard a majority for this long cannot commit, though it may not have stepped down yet.
const MAX_SILENCE_NANOS: u64 = 2_500_000_000;

/// Connections to a leaf node server.
struct Probe {
    account: Api,
    system: Api,
}

impl Probe {
    async fn connect(server: &Server, config: &Config, credentials: &Credentials) -> Result<Probe, String> {
        let api = |client| {
            Api::new(client, Some(&config.cluster.name), "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT))
        };
        let account =
            connect_when_ready(server, conf::own_url(&config.cluster), &credentials.login(User::Client))
                .await?;
        let system =
            connect_when_ready(server, conf::own_url(&config.cluster), &credentials.login(User::System))
                .await?;
        Ok(Probe { account: api(account), system: api(system) })
    }

    /// The core node to which the server is connected.
    async fn core(&self) -> Option<String> {
        let response = monitor::query(&self.system, "LEAFZ", "").await.ok()?;
        response["data"]["leafs"][0]["name"].as_str().map(str::to_owned)
    }

    async fn has_quorum(&self, stream: &str) -> bool {
        let Ok(info) = self.account.request(&format!("STREAM.INFO.{stream}"), &Value::Null).await else {
            return false;
        };
        let followers = info["cluster"]["replicas"].as_array().map_or(&[][..], Vec::as_slice);
        let active = followers.iter().filter(|follower| {
            follower["active"].as_u64().is_some_and(|nanos| (1..MAX_SILENCE_NANOS).contains(&nanos))
        });
        info["cluster"]["leader"].is_string() && 2 * (active.count() + 1) > followers.len() + 1
    }

    /// Whether the leaders of JetStream and of all streams respond, and have their followers.
    async fn can_commit(&self) -> bool {
        let Ok(list) = self.account.request("STREAM.NAMES", &Value::Null).await else { return false };
        let names = list["streams"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let checks = Vec::from_iter(names.map(|name| self.has_quorum(name)));
        !join_all(checks).await.contains(&false)
    }

    /// The server's core node, if commits succeed through it.
    async fn working_core(&self) -> Option<String> {
        if self.can_commit().await { self.core().await } else { None }
    }
}

pub(crate) struct Leaf {
    server: Server,
    home: ServerDir,
    program: PathBuf,
    config: Config,
    credentials: Credentials,
    _certificates: Option<CertificateWatch>,
}

fn run_number() -> Result<u64, String> {
    entropy()
        .map(|random| random >> 32)
        .map_err(|error| format!("the random number generator failed: {error}"))
}

impl Leaf {
    pub fn start(config: &Config, metrics: &Metrics, health: &Health) -> Result<Leaf, String> {
        let cluster = &config.cluster;
        let program = binary::find_for(config)?;
        let home = ServerDir::open(&config.data_dir)?;
        check_port("client_port", &cluster.client_bind, cluster.client_port)?;
        let credentials = Credentials::of(cluster)?;
        let mut config = config.clone();
        let certificates = CertificateWatch::issue(&mut config, &credentials, &home.dir, metrics, health)?;
        let file = home.write(&conf::edge(&config, &credentials, run_number()?))?;
        let log = ServerLog::of(&config.cluster, &credentials);
        let server = Server::start_as(ServerRole::Leaf, program.clone(), file, None, log)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Leaf { server, home, program, config, credentials, _certificates: certificates })
    }

    pub const fn server(&self) -> &Server {
        &self.server
    }

    /// Starts a scout for the entry of `cluster.join` with this index.
    async fn scout(&self, index: usize) -> Result<(Probe, Server), String> {
        let mut config = self.config.clone();
        config.cluster.join = vec![config.cluster.join[index].clone()];
        let free = std::net::TcpListener::bind((&*config.cluster.client_bind, 0))
            .and_then(|socket| socket.local_addr());
        config.cluster.client_port = free.map_err(|error| error.to_string())?.port();
        let file = self.home.write_as(
            &format!("scout-{index}.conf"),
            &conf::edge(&config, &self.credentials, run_number()?),
        )?;
        let log = ServerLog::of(&config.cluster, &self.credentials);
        let server = Server::start_as(ServerRole::Leaf, self.program.clone(), file, None, log)
            .map_err(|error| error.to_string())?;
        Ok((Probe::connect(&server, &config, &self.credentials).await?, server))
    }

    /// The indexes of the scouts that are better off than this edge, twice in a row. Empty once the edge can commit.
    async fn better_scouts(own: &Probe, scouts: &[(Probe, Server)]) -> Vec<usize> {
        let mut previous = Vec::new();
        loop {
            let next = Instant::now() + CHECK_INTERVAL;
            let checks = Vec::from_iter(scouts.iter().map(|(probe, _)| probe.working_core()));
            let (working, current, can_commit) = tokio::join!(join_all(checks), own.core(), own.can_commit());
            if can_commit {
                return Vec::new();
            }
            let is_at_fault = current.is_some() && !working.contains(&current);
            let better =
                Vec::from_iter((0..working.len()).filter(|index| is_at_fault && working[*index].is_some()));
            previous.retain(|index| better.contains(index));
            if !previous.is_empty() {
                return previous;
            }
            previous = better;
            tokio::time::sleep_until(next).await;
        }
    }

    async fn move_if_better(&self, own: &Probe) -> Result<(), String> {
        let mut scouts = Vec::new();
        for index in 0..self.config.cluster.join.len() {
            scouts.push(self.scout(index).await?);
        }
        let better = timeout(SEARCH_TIME, Leaf::better_scouts(own, &scouts)).await.unwrap_or_default();
        if !better.is_empty() {
            let run = run_number()?;
            let mut config = self.config.clone();
            config.cluster.join.swap(0, better[run as usize % better.len()]);
            let from = own.core().await.unwrap_or_default();
            mast_base::warn!(
                from,
                to = config.cluster.join[0],
                "nothing can be stored through this edge's core node; moving to another"
            );
            self.home.write(&conf::leaf(&config, &self.credentials, run, true))?;
            self.server.restart().await;
        }
        for (_, server) in scouts {
            server.stop().await;
        }
        Ok(())
    }

    /// Looks for a better core node whenever the edge is not ready.
    pub async fn watch(self: Arc<Self>, health: Health) {
        if self.config.cluster.join.len() < 2 {
            return;
        }
        let started = Instant::now();
        while !health.is_ready() && started.elapsed() < START_DELAY {
            sleep(CHECK_INTERVAL).await;
        }
        let Ok(own) = Probe::connect(&self.server, &self.config, &self.credentials).await else { return };
        loop {
            sleep(2 * CHECK_INTERVAL).await;
            if health.is_ready() {
                continue;
            }
            // Scouts would only burden a link that is down or clogged.
            let info = own.account.publish(INFO_SUBJECT.to_owned(), Default::default(), Default::default());
            if let (Ok(_), false) = tokio::join!(info, own.can_commit()) {
                if let Err(error) = self.move_if_better(&own).await {
                    mast_base::warn!(error, "failed to try the other core nodes");
                }
                sleep(SEARCH_PAUSE).await;
            }
        }
    }
}
