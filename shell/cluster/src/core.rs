//! Runs a core node: starts and monitors a nats-server with JetStream, trims the log when the edges ask for it, and on
//! shutdown hands leadership to the other cores first.

use super::conf::{self, ServerDir};
use super::credentials::{Credentials, User};
use super::members::{Member, Members, Part, Question, Reply, RequestHandler};
use super::monitor::Monitor;
use super::process::Server;
use super::status::{NodeState, NodeView};
use super::{Login, REQUEST_TIMEOUT, binary, connect};
use async_nats::Client;
use mast_base::clock::Clock;
use mast_base::task;
use mast_config::Config;
use mast_nats::api::{Api, Backoff};
use mast_nats::log::core_janitor;
use mast_nats::timeout::AdaptiveTimeout;
use mast_nats::{NatsOptions, ordered};
use mast_net::listen::bind;
use mast_net::listen::holder::holder_of;
use mast_obs::{Health, Metrics};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

/// How long shutdown waits for other cores to take over leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A core's nats-server, with the tasks that monitor it.
pub struct CoreServer {
    server: Arc<Server>,
    monitor: Arc<Monitor>,
    account: Api,
    has_peers: bool,
    members: Arc<Members>,
    tasks: Vec<JoinHandle<()>>,
    _home: ServerDir,
}

/// Checks that a port can be bound, so that the error can name the configuration key to change.
pub(super) fn check_port(key: &str, host: &str, port: u16) -> Result<(), String> {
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
    health: Health,
) -> Result<(Arc<Members>, Vec<JoinHandle<()>>), String> {
    let me = Member { name: config.node_name.clone(), part: Part::Core };
    let (name, limit) = (me.name.clone(), config.cluster.max_bytes);
    let view_monitor = Arc::clone(&monitor);
    let view = move || {
        let mut problems = health.problems();
        let state = if health.is_ready() { NodeState::Ready } else { NodeState::NotReady };
        problems.extend(view_monitor.surplus());
        let (disk_used, disk_limit) = (Some(view_monitor.seen().bytes), Some(limit));
        NodeView { disk_used, disk_limit, problems, ..NodeView::new(&name, Part::Core, state) }
    };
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
    Members::join(client, &config.cluster.name, me, gone_after, answerer).await
}

impl CoreServer {
    /// Starts the server and waits until it responds. The cluster may not have a leader yet; `health` reports that.
    ///
    /// # Errors
    /// Describes why the server cannot start, and how to fix it.
    pub async fn start(config: &Config, metrics: &Metrics, health: &Health) -> Result<CoreServer, String> {
        let cluster = &config.cluster;
        let program = binary::find_for(config)?;
        let credentials = Credentials::of(cluster)?;
        let component = health.register("cluster");
        let home = ServerDir::open(&config.data_dir)?;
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
            super::interrupted_batches::complete(config, &credentials, &program, &home).await?;
        }
        let growth = if cluster.cores.is_empty() {
            super::growth::Growth::abandon(&home.dir).map(|()| None)
        } else {
            super::growth::Growth::prepare(&home.dir)
        };
        let growth =
            growth.map_err(|error| format!("cannot add cores to {}: {error}", home.dir.display()))?;
        let file = home.write(&conf::core(config, &credentials, &home.dir))?;
        let server = Server::start_beside(cluster.role == mast_config::Role::CoreEdge, program, file)
            .map_err(|e| format!("cannot start a thread: {e}"))?;
        let url = || conf::own_url(cluster);
        let system = connect_when_ready(&server, url(), &credentials.login(User::System)).await?;
        let client = connect_when_ready(&server, url(), &credentials.login(User::Client)).await?;
        let server = Arc::new(server);
        let monitor =
            Arc::new(Monitor::new(system, conf::server_name(config), cluster.clone(), home.dir.clone()));
        monitor.register(metrics, server.deaths());
        let answers = Arc::clone(&monitor).answer_edges(client.clone());
        let (members, mut tasks) =
            join_members(config, client.clone(), Arc::clone(&monitor), health.clone()).await?;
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
        let account = Api::new(client, None, "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT));
        let janitor = NatsOptions {
            login: Some(credentials.login(User::Client)),
            root: cluster.name.clone(),
            max_subject: conf::max_subject(config),
            ..NatsOptions::new(&[&url()], &monitor.name, Arc::new(Clock::wall))
        };
        tasks.push(task::spawn(core_janitor::serve(account.clone(), janitor)));
        tasks.extend(growth.map(|growth| {
            task::spawn(growth.run(
                account.clone(),
                monitor.name.clone(),
                monitor.replicas(),
                health.register("growth"),
            ))
        }));
        Ok(CoreServer {
            server,
            monitor,
            members,
            account,
            tasks,
            has_peers: !cluster.cores.is_empty(),
            _home: home,
        })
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
        if tokio::time::timeout(HANDOVER_TIMEOUT, self.hand_over()).await.is_err() {
            mast_base::warn!("no other core took over in time");
        }
        if self.has_peers {
            ordered::evacuate(&self.account.client, &self.monitor.name).await;
        }
        self.server.stop().await;
    }

    async fn hand_over(&self) {
        let own = &self.monitor.name;
        let mut stepdown_requested = false;
        while let Ok(status) = self.monitor.look().await {
            let streams: Vec<_> = status.streams.iter().filter(|(_, leader)| leader == own).collect();
            // Done if this is the only core, or if it no longer leads anything.
            if status.cores < 2 || (streams.is_empty() && status.leader != *own) {
                return;
            }
            if !stepdown_requested {
                for (stream, _) in streams {
                    self.step_down(&self.account, &format!("STREAM.LEADER.STEPDOWN.{stream}")).await;
                }
                if status.leader == *own {
                    self.step_down(&self.monitor.system, "META.LEADER.STEPDOWN").await;
                }
                stepdown_requested = true;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn step_down(&self, api: &Api, verb: &str) {
        match api.ask(verb, &Value::Null).await {
            Ok(_) => mast_base::info!(verb, "leadership handed over"),
            // This fails if the other replicas are offline.
            Err(error) => mast_base::warn!(verb, %error, "leadership was not handed over"),
        }
    }
}

impl Drop for CoreServer {
    fn drop(&mut self) {
        // The tasks hold references to the server, which stops when the last one is dropped.
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
