//! Runs a core node: starts and monitors a nats-server with JetStream, trims the log when the edges ask for it, and on
//! shutdown hands leadership to the other cores first.

use super::conf::{self, ServerDir};
use super::credentials::{Credentials, User};
use super::members::{Member, Members, Part, Question, Reply, RequestHandler};
use super::monitor::Monitor;
use super::process::Server;
use super::{Login, REQUEST_TIMEOUT, binary, connect};
use crate::certificates::CertificateWatch;
use crate::clocks::{Clocks, Voter};
use crate::core_data::lists_only_itself;
use crate::go_runtime::ServerRole;
use crate::process::Standby;
use crate::replicas::{self, Replicas};
use crate::server_log::ServerLog;
use async_nats::Client;
use mast_base::clock::Clock;
use mast_base::task;
use mast_config::Config;
use mast_nats::NatsOptions;
use mast_nats::api::{Api, Backoff};
use mast_nats::leaf::{Leaf, Running};
use mast_nats::log::upkeep::core_janitor;
use mast_nats::timeout::AdaptiveTimeout;
use mast_net::listen::bind;
use mast_net::listen::holder::holder_of;
use mast_obs::{Health, Metrics};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

/// A core's nats-server, with the tasks that monitor it.
pub struct CoreServer {
    server: Arc<Server>,
    monitor: Arc<Monitor>,
    account: Api,
    clocks: Arc<Clocks>,
    members: Arc<Members>,
    tasks: Vec<JoinHandle<()>>,
    /// Carries the messages of this process's edge to other core nodes.
    shortcuts: Option<Running>,
    _certificates: Option<CertificateWatch>,
    _home: ServerDir,
}

/// Checks that a port can be bound, so that the error can name the configuration key to change.
fn check_port(key: &str, host: &str, port: u16) -> Result<(), String> {
    let ip: IpAddr = host.parse().map_err(|_| format!("{host} is not an IP address"))?;
    let address = SocketAddr::new(ip, port);
    let Err(error) = bind::tcp(address, 1) else { return Ok(()) };
    let holder = holder_of(port).filter(|_| error.kind() == std::io::ErrorKind::AddrInUse);
    let who = holder.map(|h| format!(": in use by {} (process {})", h.name, h.pid)).unwrap_or_default();
    Err(format!("cannot listen on {address}: {error}{who}; change cluster.{key}"))
}

/// Connects to a server that was just started. Retries until it responds or exits.
pub(super) async fn connect_when_ready(
    server: &Server,
    url: String,
    login: &Login,
) -> Result<Client, String> {
    let urls = [url];
    let connected = async {
        let mut pause = Backoff::default();
        loop {
            match connect(&urls, Some(login)).await {
                Ok(client) => return client,
                Err(error) => mast_base::debug!(error, "nats-server is not responding yet"),
            }
            pause.wait().await;
        }
    };
    tokio::select! {
        client = connected => { server.worked(); Ok(client) }
        reason = server.gone() => Err(reason),
    }
}

/// Announces this core to the other members and serves their requests.
async fn join_members(
    config: &Config,
    client: Client,
    monitor: Arc<Monitor>,
    replicas: Arc<Replicas>,
    health: Health,
) -> Result<(Arc<Members>, Vec<JoinHandle<()>>), String> {
    let me = Member { name: config.node_name.clone(), part: Part::Core };
    let name = me.name.clone();
    let view_monitor = Arc::clone(&monitor);
    let view = move || view_monitor.report(&name, &health, replicas.health());
    let answerer = |members: &Arc<Members>| -> RequestHandler {
        let members = Arc::downgrade(members);
        Box::new(move |question| match question {
            Question::Status => {
                let reply = Reply { status: 200, body: json!(view()) };
                Box::pin(std::future::ready(reply))
            }
            Question::RemoveCore { name } => {
                let (monitor, members) = (Arc::clone(&monitor), Weak::clone(&members));
                Box::pin(async move {
                    if let Err(problem) = monitor.remove(&name).await {
                        return Reply { status: problem.status, body: json!(problem) };
                    }
                    if let Some(members) = members.upgrade() {
                        members.say_removed(&name).await;
                    }
                    Reply { status: 204, body: Value::Null }
                })
            }
            // These requests are sent only to edges.
            Question::Api(_) | Question::EndTenant { .. } | Question::Connectors(_) => {
                Box::pin(std::future::ready(Reply { status: 404, body: Value::Null }))
            }
        })
    };
    let gone_after = config.cluster.lease + config.cluster.grace;
    Members::join(client.into(), &config.cluster.name, me, gone_after, answerer).await
}

impl CoreServer {
    /// Starts the server and waits until it responds. The cluster may not have a leader yet; `health` reports that.
    ///
    /// # Errors
    /// Describes why the server cannot start, and how to fix it.
    pub async fn start(config: &Config, metrics: &Metrics, health: &Health) -> Result<CoreServer, String> {
        let program = binary::find_for(config)?;
        let credentials = Credentials::of(&config.cluster)?;
        let component = health.register("cluster");
        let home = ServerDir::open(&config.data_dir)?;
        let mut config = config.clone();
        let certificates = CertificateWatch::issue(&mut config, &credentials, &home.dir, metrics, health)?;
        if lists_only_itself(&config.cluster) && !replicas::has_had_peers(&home.dir) {
            config.cluster.cores.clear();
            replicas::forget_election(&home.dir)
                .map_err(|error| format!("{}: {error}", home.dir.display()))?;
        }
        let config = &config;
        let cluster = &config.cluster;
        check_port("client_port", &cluster.client_bind, cluster.client_port)?;
        check_port("leaf_port", cluster.members_bind(), cluster.leaf_port)?;
        if cluster.cores.is_empty() {
            mast_base::warn!(
                "this core is the only one: each message batch waits for its disk, which is slow, and \
                 there is no failover; list three in cluster.cores, or omit --role to run the whole \
                 broker in one process"
            );
        } else {
            check_port("route_port", cluster.members_bind(), cluster.route_port)?;
        }
        super::interrupted_writes::complete(config, &credentials, &program, &home).await?;
        let growth = if cluster.cores.is_empty() {
            super::growth::Growth::abandon(&home.dir).map(|()| None)
        } else {
            super::growth::Growth::prepare(&home.dir)
        };
        let growth =
            growth.map_err(|error| format!("cannot add cores to {}: {error}", home.dir.display()))?;
        let file = home.write(&conf::core(config, &credentials, &home.dir))?;
        let belongs_to_cluster =
            replicas::has_had_peers(&home.dir) || replicas::cluster_id(&home.dir).is_some();
        let standby = Standby {
            config: home.write_as("standby.conf", &conf::standby(config, &credentials))?,
            is_first: !cluster.cores.is_empty() && belongs_to_cluster,
        };
        let has_edge = cluster.role == mast_config::Role::CoreEdge;
        let role = if has_edge { ServerRole::CoreBesideEdge } else { ServerRole::Core };
        let log = ServerLog::of(cluster, &credentials);
        let server = Server::start_as(role, program, file, Some(standby), log)
            .map_err(|e| format!("cannot start a thread: {e}"))?;
        let url = || conf::own_url(cluster);
        let system = connect_when_ready(&server, url(), &credentials.login(User::System)).await?;
        let client = connect_when_ready(&server, url(), &credentials.login(User::Client)).await?;
        crate::binary::warn_of_known_faults(&client);
        let server = Arc::new(server);
        let monitor =
            Arc::new(Monitor::new(system, conf::server_name(config), cluster.clone(), home.dir.clone()));
        monitor.register(metrics, server.deaths());
        let answers = Arc::clone(&monitor).answer_edges(client.clone());
        let account = Api::new(client.clone(), None, "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT));
        let replicas = Arc::new(Replicas::new(
            home.dir.clone(),
            Arc::clone(&server),
            Arc::clone(&monitor),
            account.clone(),
            cluster.cores.len(),
            health.register("replicas"),
        ));
        let (members, mut tasks) =
            join_members(config, client.clone(), Arc::clone(&monitor), Arc::clone(&replicas), health.clone())
                .await?;
        tasks.push(crate::moves::answer(client.clone(), config).await?);
        // Its own connection keeps bulk data apart from this node's heartbeats.
        let relay = connect_when_ready(&server, url(), &credentials.login(User::Client)).await?;
        tasks.extend([
            task::spawn(mast_nats::serve_relay(relay, cluster.name.clone())),
            task::spawn(Arc::clone(&monitor).run(Arc::clone(&server), component)),
            task::spawn(async {
                if let Err(error) = answers.await {
                    mast_base::error!(error, "this core cannot respond to joining edges");
                }
            }),
        ]);
        let cores = match cluster.cores.len() {
            0 => 1,
            // One name stands for several nodes.
            1 => 3,
            listed => u8::try_from(listed).unwrap_or(u8::MAX),
        };
        let voter = Voter::Core { cores, file: home.dir.join("agreed-time") };
        let clocks = Arc::new(Clocks::new(client.into(), &cluster.name, voter, health));
        tasks.push(task::spawn(Arc::clone(&clocks).run()));
        tasks.push(task::spawn(replicas.run(Arc::clone(&members))));
        let janitor = NatsOptions {
            login: Some(credentials.login(User::Client)),
            root: cluster.name.clone(),
            max_subject: conf::max_subject(config),
            ..NatsOptions::new(&[&url()], &monitor.name, Arc::new(Clock::wall))
        };
        tasks.push(task::spawn(core_janitor::serve(account.clone(), janitor)));
        tasks.extend(growth.map(|growth| {
            task::spawn(growth.run(super::growth::Target {
                account: account.clone(),
                core: monitor.name.clone(),
                replicas: monitor.replicas(),
                members: Arc::clone(&members),
                health: health.register("growth"),
            }))
        }));
        let shortcuts =
            has_edge.then(|| crate::leaf::start(config, &credentials)).transpose().unwrap_or_else(|error| {
                mast_base::warn!(
                    error,
                    "messages for other nodes take a detour through this node's nats-server"
                );
                None
            });
        Ok(CoreServer {
            shortcuts,
            server,
            monitor,
            members,
            account,
            tasks,
            clocks,
            _certificates: certificates,
            _home: home,
        })
    }

    pub(crate) fn shortcuts(&self) -> Option<Arc<Leaf>> {
        self.shortcuts.as_ref().map(|running| Arc::clone(&running.leaf))
    }

    /// Connects this process's edge, once the server has started JetStream.
    pub(crate) async fn connect_edge(&self, url: String, login: &Login) -> Result<Client, String> {
        while self.server.is_on_standby() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        connect_when_ready(&self.server, url, login).await
    }

    /// Waits until this process knows the cluster's time.
    pub(crate) async fn wait_for_time(&self, link: &mast_obs::health::Component, state: &Api) {
        if self.monitor.has_peers() {
            self.clocks.wait_for_time(link, state).await;
        } else {
            self.clocks.serve_alone();
        }
    }

    /// Resolves, with the reason, when the server has exited and will not be restarted.
    pub async fn gone(&self) -> String {
        self.server.gone().await
    }

    /// Hands over this core's leaderships, then stops the server. Without the handover, the other cores would wait
    /// several seconds before holding an election.
    pub async fn drain(&self) {
        self.members.say_goodbye().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        crate::leadership::leave(&self.monitor, &self.account).await;
        self.server.stop().await;
    }
}

impl Drop for CoreServer {
    fn drop(&mut self) {
        // The tasks hold references to the server, which stops when the last one is dropped.
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
