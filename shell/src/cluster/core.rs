//! The role core: a nats-server with JetStream, watched, and ended so that the other cores take over at once.

use super::conf::{self, Home};
use super::credentials::{Credentials, User};
use super::members::{Answerer, Member, Members, Part, Question, Reply};
use super::process::Server;
use super::status::{NodeState, NodeView};
use super::watch::Watch;
use super::{Login, PATIENCE, binary, connect};
use crate::config::Config;
use crate::listen::bind;
use crate::listen::holder::holder_of;
use crate::nats::api::{Api, Pause};
use crate::nats::ordered;
use crate::nats::patience::Patience;
use crate::obs::{Health, Metrics};
use async_nats::Client;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

// Released path.
pub use crate::engine::core_role::Core;

/// How long others may take to become leaders before the server ends all the same.
const HAND_OVER: Duration = Duration::from_secs(3);

/// A core's server.
pub struct CoreServer {
    server: Arc<Server>,
    watch: Arc<Watch>,
    account: Api,
    has_peers: bool,
    members: Arc<Members>,
    tasks: Vec<JoinHandle<()>>,
    _home: Home,
}

/// Looks whether a port can be had, for an error that names its key.
pub(super) fn check_port(key: &str, host: &str, port: u16) -> Result<(), String> {
    let ip: IpAddr = host.parse().map_err(|_| format!("{host} is not an IP address"))?;
    let address = SocketAddr::new(ip, port);
    let Err(error) = bind::tcp(address, 1) else { return Ok(()) };
    let holder = holder_of(port).filter(|_| error.kind() == std::io::ErrorKind::AddrInUse);
    let who = holder.map(|h| format!(": in use by {} (process {})", h.name, h.pid)).unwrap_or_default();
    Err(format!("cannot listen on {address}: {error}{who}; change cluster.{key}"))
}

/// Connects to the server that was just started.
pub(super) async fn reach(server: &Server, url: String, login: &Login) -> Result<Client, String> {
    let urls = [url];
    let connected = async {
        let mut pause = Pause::default();
        loop {
            match connect(&urls, Some(login)).await {
                Ok(client) => return client,
                Err(error) => tracing::debug!(error, "nats-server is not responding yet"),
            }
            pause.wait().await;
        }
    };
    tokio::select! {
        client = connected => { server.worked(); Ok(client) }
        reason = server.gone() => Err(reason),
    }
}

/// Lets the other members know of this core, and says how it is when they ask.
async fn meet_others(
    config: &Config,
    client: Client,
    watch: Arc<Watch>,
    health: Health,
) -> Result<(Arc<Members>, Vec<JoinHandle<()>>), String> {
    let me = Member { name: config.node_name.clone(), part: Part::Core };
    let (name, limit) = (me.name.clone(), config.cluster.max_bytes);
    let seen = Arc::clone(&watch);
    let view = move || {
        let mut problems = health.problems();
        let state = if health.is_ready() { NodeState::Ready } else { NodeState::NotReady };
        problems.extend(seen.surplus());
        let (disk_used, disk_limit) = (Some(seen.seen().bytes), Some(limit));
        NodeView { disk_used, disk_limit, problems, ..NodeView::new(&name, Part::Core, state) }
    };
    let answerer = |members: &Arc<Members>| -> Answerer {
        let members = Arc::downgrade(members);
        Box::new(move |question| match question {
            Question::Status => {
                let reply = Reply { status: 200, body: json!(view()) };
                Box::pin(std::future::ready(reply))
            }
            Question::RemoveCore { name } => {
                let (watch, members) = (Arc::clone(&watch), Weak::clone(&members));
                Box::pin(async move {
                    if let Err(problem) = watch.remove(&name).await {
                        return Reply { status: problem.status, body: json!(problem) };
                    }
                    if let Some(members) = members.upgrade() {
                        members.say_removed(&name).await;
                    }
                    Reply { status: 204, body: Value::Null }
                })
            }
            // Only edges are asked.
            Question::Api(_) | Question::EndTenant { .. } | Question::Connectors(_) => {
                Box::pin(std::future::ready(Reply { status: 404, body: Value::Null }))
            }
        })
    };
    let gone_after = config.cluster.lease + config.cluster.grace;
    Members::join(client, &config.cluster.name, me, gone_after, answerer).await
}

impl CoreServer {
    /// Starts the server and waits until it answers. The cluster may have no leader yet: `health` tells.
    ///
    /// # Errors
    /// What is in the way, and the way out.
    pub async fn start(config: &Config, metrics: &Metrics, health: &Health) -> Result<CoreServer, String> {
        let cluster = &config.cluster;
        let program = binary::find_for(config)?;
        let credentials = Credentials::of(cluster)?;
        let component = health.register("cluster");
        let home = Home::open(&config.data_dir)?;
        check_port("client_port", &cluster.client_bind, cluster.client_port)?;
        check_port("leaf_port", cluster.members_bind(), cluster.leaf_port)?;
        if cluster.cores.is_empty() {
            tracing::warn!(
                "this core is the only one: each message batch waits for its disk, which is slow, and \
                 there is no failover; list three in cluster.cores, or omit --role to run the whole \
                 broker in one process"
            );
        } else {
            check_port("route_port", cluster.members_bind(), cluster.route_port)?;
        }
        let growth = if cluster.cores.is_empty() {
            super::growth::Growth::abandon(&home.dir).map(|()| None)
        } else {
            super::growth::Growth::prepare(&home.dir)
        };
        let growth =
            growth.map_err(|error| format!("cannot add cores to {}: {error}", home.dir.display()))?;
        let file = home.write(&conf::core(config, &credentials, &home.dir))?;
        let server = Server::start(program, file).map_err(|e| format!("cannot start a thread: {e}"))?;
        let url = || conf::own_url(cluster);
        let system = reach(&server, url(), &credentials.login(User::System)).await?;
        let client = reach(&server, url(), &credentials.login(User::Client)).await?;
        let server = Arc::new(server);
        let watch =
            Arc::new(Watch::new(system, conf::server_name(config), cluster.clone(), home.dir.clone()));
        watch.register(metrics, server.deaths());
        let answers = Arc::clone(&watch).answer_edges(client.clone());
        let (members, mut tasks) =
            meet_others(config, client.clone(), Arc::clone(&watch), health.clone()).await?;
        tasks.extend([
            tokio::spawn(Arc::clone(&watch).run(Arc::clone(&server), component)),
            tokio::spawn(async {
                if let Err(error) = answers.await {
                    tracing::error!(error, "this core cannot respond to joining edges");
                }
            }),
        ]);
        let account = Api::new(client, None, "", Patience::fixed(PATIENCE));
        tasks.extend(growth.map(|growth| {
            tokio::spawn(growth.run(
                account.clone(),
                watch.name.clone(),
                watch.replicas(),
                health.register("growth"),
            ))
        }));
        Ok(CoreServer {
            server,
            watch,
            members,
            account,
            tasks,
            has_peers: !cluster.cores.is_empty(),
            _home: home,
        })
    }

    /// Resolves, with the reason, when the server cannot go on.
    pub async fn gone(&self) -> String {
        self.server.gone().await
    }

    /// Hands over what is led from here, and ends the server. Without it others would wait for seconds until they elect.
    pub async fn drain(&self) {
        self.members.say_goodbye().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        if tokio::time::timeout(HAND_OVER, self.hand_over()).await.is_err() {
            tracing::warn!("no other core took over in time");
        }
        if self.has_peers {
            ordered::evacuate(&self.account.client, &self.watch.name).await;
        }
        self.server.stop().await;
    }

    async fn hand_over(&self) {
        let own = &self.watch.name;
        let mut asked = false;
        while let Ok(seen) = self.watch.look().await {
            let streams: Vec<_> = seen.streams.iter().filter(|(_, leader)| leader == own).collect();
            // Alone there is nobody to hand over to.
            if seen.cores < 2 || (streams.is_empty() && seen.leader != *own) {
                return;
            }
            if !asked {
                for (stream, _) in streams {
                    self.step_down(&self.account, &format!("STREAM.LEADER.STEPDOWN.{stream}")).await;
                }
                if seen.leader == *own {
                    self.step_down(&self.watch.system, "META.LEADER.STEPDOWN").await;
                }
                asked = true;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn step_down(&self, api: &Api, verb: &str) {
        match api.ask(verb, &Value::Null).await {
            Ok(_) => tracing::info!(verb, "leadership handed over"),
            // Its other copies may be away: then nobody can take over.
            Err(error) => tracing::warn!(verb, %error, "leadership was not handed over"),
        }
    }
}

impl Drop for CoreServer {
    fn drop(&mut self) {
        // They hold the server, which ends when nobody does.
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
