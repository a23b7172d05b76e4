//! An edge's link to the cluster: where its engine finds the stream.

use super::conf::{self, Home};
use super::core::{CoreServer, check_port, reach};
use super::credentials::{Credentials, User};
use super::members::asks_for_namesake;
use super::process::Server;
use super::{INFO, Login, PATIENCE, binary, connect};
use crate::config::cluster::max_payload;
use crate::config::{Config, Role};
use crate::entropy::entropy;
use crate::nats::api::{Api, ApiError};
use crate::nats::patience::Patience;
use crate::nats::version::check_version;
use crate::obs::health::Component;
use crate::obs::{Health, Metrics};
use async_nats::ConnectOptions;
use async_nats::{Client, HeaderMap};
use bytes::Bytes;
use serde_json::Value;
use std::fmt;
use std::time::Duration;

/// Between two questions whether the cluster is there.
const BEAT: Duration = Duration::from_millis(500);

/// What a store on JetStream is to be opened with: the fields of `NatsOptions` of the same names.
#[derive(Clone, PartialEq, Eq)]
pub struct Link {
    /// Addresses of servers.
    pub servers: Vec<String>,
    /// User and password.
    pub login: Option<Login>,
    /// JetStream domain of the cores.
    pub domain: Option<String>,
    /// Copies of the stream.
    pub replicas: u8,
    /// Bytes that the stream may take on each core.
    pub max_bytes: u64,
    /// Length of a subject that the servers take.
    pub max_subject: usize,
    /// The NATS server's limit on a message, in bytes.
    pub max_payload: usize,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without the password.
        let Link { servers, login: _, domain, replicas, max_bytes, max_subject, max_payload } = self;
        f.debug_struct("Link")
            .field("servers", servers)
            .field("domain", domain)
            .field("replicas", replicas)
            .field("max_bytes", max_bytes)
            .field("max_subject", max_subject)
            .field("max_payload", max_payload)
            .finish_non_exhaustive()
    }
}

/// What the link needs to go on. Dropping it ends the server, if there is one.
pub struct Guard(Part);

enum Part {
    /// The server of this process's own core.
    Core(Box<CoreServer>),
    /// A server that joins the cores.
    Leaf { server: Server, _home: Home },
    /// A NATS that others run.
    Foreign,
}

impl Guard {
    /// Ends the server in order. The store has to be closed before.
    pub async fn drain(&self) {
        match &self.0 {
            Part::Core(core) => core.drain().await,
            Part::Leaf { server, .. } => server.stop().await,
            Part::Foreign => {}
        }
    }

    /// Resolves, with the reason, when the link cannot go on.
    pub async fn failed(&self) -> String {
        match &self.0 {
            Part::Core(core) => core.gone().await,
            Part::Leaf { server, .. } => server.gone().await,
            Part::Foreign => std::future::pending().await,
        }
    }

    fn hint(&self) -> Option<String> {
        match &self.0 {
            Part::Leaf { server, .. } => server.hint(),
            // A core's own watch tells its hints.
            Part::Core(_) | Part::Foreign => None,
        }
    }
}

/// Starts what the link of an edge needs (role `edge` or `core,edge`), and waits until the cluster answers: for ever, since
/// cores may be started later. The log and `health` tell what it waits for.
///
/// # Errors
/// What is in the way, and the way out.
pub async fn start_link(
    config: &Config,
    metrics: &Metrics,
    health: &Health,
) -> Result<(Link, Guard), String> {
    let cluster = &config.cluster;
    let component = health.register("link");
    let mut link = Link {
        servers: vec![conf::own_url(cluster)],
        login: None,
        domain: Some(cluster.name.clone()),
        replicas: if cluster.replicas == 0 { 3 } else { cluster.replicas },
        max_bytes: cluster.max_bytes,
        max_subject: conf::max_subject(config),
        max_payload: usize::try_from(max_payload(&config.mqtt)).unwrap_or(usize::MAX),
    };
    let (client, guard) = if cluster.nats.is_some() {
        link.servers = cluster.nats_urls();
        link.domain.clone_from(&cluster.nats_domain);
        link.login = foreign_login(config)?;
        let access = crate::nats::external::access(cluster).map_err(|e| e.to_string())?;
        let client = foreign(&link, access, &component).await?;
        // Nobody told how long its lines may be: the server's default.
        link.max_subject = 3840;
        link.max_payload = client.server_info().max_payload;
        (client, Guard(Part::Foreign))
    } else {
        let login = Credentials::of(cluster)?.login(User::Client);
        link.login = Some(login.clone());
        if cluster.role == Role::CoreEdge {
            let core = CoreServer::start(config, metrics, health).await?;
            let client = connect(&link.servers, Some(&login)).await?;
            (client, Guard(Part::Core(Box::new(core))))
        } else {
            let (server, home) = leaf(config)?;
            let client = reach(&server, conf::own_url(cluster), &login).await?;
            (client, Guard(Part::Leaf { server, _home: home }))
        }
    };
    let api = Api::new(client, link.domain.as_deref(), "", Patience::fixed(PATIENCE));
    let mut last = String::new();
    loop {
        let asked = tokio::select! {
            asked = ask(&api, &mut link, config) => asked,
            reason = guard.failed() => return Err(reason),
        };
        let Err(trouble) = asked else { break };
        let trouble = guard.hint().unwrap_or(trouble);
        component.not_ready(&trouble);
        if trouble != last {
            tracing::warn!("waiting for the cluster: {trouble}");
            last = trouble;
        }
        tokio::time::sleep(BEAT).await;
    }
    component.ready();
    tracing::info!(servers = link.servers.join(", "), replicas = link.replicas, "connected to the cluster");
    Ok((link, guard))
}

fn leaf(config: &Config) -> Result<(Server, Home), String> {
    let cluster = &config.cluster;
    let program = binary::find_for(config)?;
    let home = Home::open(&config.data_dir)?;
    check_port("client_port", &cluster.client_bind, cluster.client_port)?;
    let run = entropy().map_err(|e| format!("no random bytes: {e}"))? >> 32;
    let file = home.write(&conf::edge(config, &Credentials::of(cluster)?, run))?;
    let server = Server::start(program, file).map_err(|e| format!("cannot start a thread: {e}"))?;
    Ok((server, home))
}

fn foreign_login(config: &Config) -> Result<Option<Login>, String> {
    let (Some(user), Some(path)) = (&config.cluster.nats_user, &config.cluster.nats_password_file) else {
        return Ok(None);
    };
    let password = crate::user_file::Limit::SMALL.read_text(path);
    let password = password.map_err(|e| format!("cluster.nats_password_file: {}: {e}", path.display()))?;
    Ok(Some((user.clone(), password.trim_end().to_owned())))
}

/// Connects to a NATS that others run, as soon as it is there.
async fn foreign(link: &Link, access: ConnectOptions, component: &Component) -> Result<Client, String> {
    let mut last = String::new();
    loop {
        match super::connect_with(access.clone(), &link.servers, link.login.as_ref()).await {
            Ok(client) => {
                check_version(&client.server_info().version).map_err(|e| e.to_string())?;
                return Ok(client);
            }
            Err(error) if error != last => {
                tracing::warn!("waiting for {}: {error}", link.servers.join(", "));
                component.not_ready(&error);
                last = error;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BEAT).await;
    }
}

/// Asks the cores how large the cluster is, and JetStream whether it works; says what is missing.
async fn ask(api: &Api, link: &mut Link, config: &Config) -> Result<(), String> {
    let cluster = &config.cluster;
    let mut small_packets = false;
    if cluster.nats.is_none() {
        let told = api.publish(INFO.to_owned(), HeaderMap::new(), Bytes::new()).await;
        let told = told.map_err(|error| match error {
            ApiError::Nobody | ApiError::Silence => {
                format!(
                    "no core of {} responds; check that one is running and reachable",
                    cluster.join.join(", ")
                )
            }
            error => error.to_string(),
        })?;
        let name = told["name"].as_str().unwrap_or_default();
        if name != cluster.name {
            return Err(format!("the cores belong to the cluster \"{name}\": set cluster.name to it"));
        }
        if told["ready"] != true {
            return Err("JetStream has no leader: a majority of the cores must be running".to_owned());
        }
        if api.publish(super::growth::GROWING.to_owned(), HeaderMap::new(), Bytes::new()).await
            != Err(ApiError::Nobody)
        {
            return Err("the first core is handing its data to the new cores".to_owned());
        }
        let replicas = told["replicas"].as_u64().and_then(|n| u8::try_from(n).ok()).unwrap_or(1);
        link.replicas = if cluster.replicas == 0 { replicas } else { cluster.replicas };
        link.max_bytes = told["max_bytes"].as_u64().unwrap_or(cluster.max_bytes);
        let (ours, theirs) = (max_payload(&config.mqtt), told["max_payload"].as_u64().unwrap_or(0));
        if ours > theirs {
            // A core ends the link at a message that is larger.
            return Err(format!(
                "the cores' maximum payload is {theirs} bytes, but this edge accepts larger packets: \
                 set mqtt.max_packet_size to the same value on all members, on the cores first"
            ));
        }
        small_packets = ours < theirs;
    }
    if let Err(error) = api.ask("INFO", &Value::Null).await {
        return Err(format!(
            "JetStream is not responding ({error}): check that it is enabled and a majority of its \
             servers are running"
        ));
    }
    let name = &config.node_name;
    let (subject, question) = asks_for_namesake(&cluster.name, name)?;
    // One that died just now may still be expected to answer.
    if api.publish(subject, HeaderMap::new(), question).await.is_ok() {
        return Err(format!("another edge is called {name} and is running: give each its own node.name"));
    }
    if small_packets {
        tracing::warn!(
            "the cores forward larger packets than this edge accepts: set mqtt.max_packet_size to the \
             same value on all members"
        );
    }
    Ok(())
}
