//! Connects an edge to the cluster's NATS: through its own core, as a leaf node, or to an external NATS.

use super::conf::{self, ServerDir};
use super::core::CoreServer;
use super::credentials::{Credentials, User};
use super::members::duplicate_name_request;
use super::{INFO_SUBJECT, Login, REQUEST_TIMEOUT, binary};
use crate::certificates::CertificateWatch;
use crate::clocks::{Clocks, Voter};
use crate::{leaf, scouts};
use async_nats::ConnectOptions;
use async_nats::{Client, HeaderMap};
use bytes::Bytes;
use mast_base::task;
use mast_config::cluster::max_payload;
use mast_config::{Config, Role};
use mast_nats::Connection;
use mast_nats::api::{Api, ApiError};
use mast_nats::cluster_id::{self, Expected};
use mast_nats::leaf::{Leaf, Purpose, Running};
use mast_nats::timeout::AdaptiveTimeout;
use mast_nats::version::check_version;
use mast_obs::health::Component;
use mast_obs::{Health, Metrics};
use serde_json::Value;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The pause between attempts to reach the cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The settings for opening the JetStream store. The fields correspond to those of `NatsOptions`.
#[derive(Clone)]
pub struct Link {
    /// Server addresses.
    pub servers: Vec<String>,
    /// The connection of a separate edge, or the shortcuts of a `core,edge` node.
    pub leaf: Option<Arc<Leaf>>,
    /// User and password.
    pub login: Option<Login>,
    /// JetStream domain of the cores.
    pub domain: Option<String>,
    /// Number of replicas of each stream.
    pub replicas: u8,
    /// Maximum bytes stored on each core.
    pub max_bytes: u64,
    /// Maximum subject length that the servers accept.
    pub max_subject: usize,
    /// The NATS server's limit on a message, in bytes.
    pub max_payload: usize,
}

impl Link {
    /// A connection to the core nodes that mast runs.
    pub(crate) async fn connect(&self) -> Result<Connection, String> {
        match &self.leaf {
            Some(leaf) if leaf.settings().purpose == Purpose::Everything => {
                Ok(Connection::Transport(Arc::clone(leaf) as _))
            }
            _ => super::connect(&self.servers, self.login.as_ref()).await.map(Connection::Client),
        }
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the password.
        let Link { servers, leaf: _, login: _, domain, replicas, max_bytes, max_subject, max_payload } = self;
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

/// Keeps the link's nats-server or leaf node running until it is dropped.
pub struct Guard {
    backend: Backend,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

enum Backend {
    /// The server of this process's own core.
    Core(Box<CoreServer>),
    /// A separate edge.
    Leaf { running: Running, _certificates: Option<CertificateWatch>, _home: ServerDir },
    /// An external NATS, which mast does not run. The directory only shows that an edge runs here, so it is not required.
    External { _home: Option<ServerDir> },
}

impl Guard {
    /// Stops the server gracefully. Close the store first.
    pub async fn drain(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        match &self.backend {
            Backend::Core(core) => core.drain().await,
            Backend::Leaf { .. } | Backend::External { .. } => {}
        }
    }

    /// Resolves, with the reason, when the local server has exited and will not be restarted.
    pub async fn failed(&self) -> String {
        match &self.backend {
            Backend::Core(core) => core.gone().await,
            Backend::Leaf { .. } | Backend::External { .. } => std::future::pending().await,
        }
    }

    fn hint(&self) -> Option<String> {
        match &self.backend {
            Backend::Leaf { running, .. } => running.leaf.hint(),
            // A core reports its hints through its own monitor.
            Backend::Core(_) | Backend::External { .. } => None,
        }
    }
}

/// Starts the link of an edge (role `edge` or `core,edge`) and waits until the cluster is ready. There is no timeout,
/// because the cores may be started later. The log and `health` report what it is waiting for.
///
/// # Errors
/// Describes why the link cannot start, and how to fix it.
pub async fn start_link(
    config: &Config,
    metrics: &Metrics,
    health: &Health,
) -> Result<(Link, Guard), String> {
    start_link_to(None, config, metrics, health).await
}

/// Like [`start_link`]. For an edge that has belonged to a cluster, it also waits until it reaches that cluster's data.
///
/// # Errors
/// Describes why the link cannot start, and how to fix it.
pub async fn start_link_to(
    expected: Option<&Expected>,
    config: &Config,
    metrics: &Metrics,
    health: &Health,
) -> Result<(Link, Guard), String> {
    let cluster = &config.cluster;
    let component = health.register("link");
    let mut link = Link {
        servers: vec![conf::own_url(cluster)],
        leaf: None,
        login: None,
        domain: Some(cluster.name.clone()),
        replicas: if cluster.replicas == 0 { 3 } else { cluster.replicas },
        max_bytes: cluster.max_bytes,
        max_subject: conf::max_subject(config),
        max_payload: usize::try_from(max_payload(&config.mqtt)).unwrap_or(usize::MAX),
    };
    let (client, backend) = if cluster.nats.is_some() {
        let home = ServerDir::open(&config.data_dir).ok();
        link.servers = cluster.nats_urls();
        link.domain.clone_from(&cluster.nats_domain);
        link.login = external_login(config)?;
        let access = mast_nats::external::access(cluster).map_err(|e| e.to_string())?;
        let client = connect_external(&link, access, &component).await?;
        // An external server's line length limit is unknown, so assume the default.
        link.max_subject = 3840;
        link.max_payload = client.server_info().max_payload;
        binary::warn_of_known_faults(&client);
        (client.into(), Backend::External { _home: home })
    } else if cluster.role == Role::CoreEdge {
        let login = Credentials::of(cluster)?.login(User::Client);
        let core = CoreServer::start(config, metrics, health).await?;
        let client = core.connect_edge(conf::own_url(cluster), &login).await?;
        link.login = Some(login);
        link.leaf = core.shortcuts();
        (client.into(), Backend::Core(Box::new(core)))
    } else {
        let home = ServerDir::open(&config.data_dir)?;
        let credentials = Credentials::of(cluster)?;
        let mut config = config.clone();
        let certificates = CertificateWatch::issue(&mut config, &credentials, &home.dir, metrics, health)?;
        let running = leaf::start(&config, &credentials)?;
        link.servers = cluster.leaf_addresses();
        link.leaf = Some(Arc::clone(&running.leaf));
        // The checks below report a failure.
        drop(tokio::time::timeout(REQUEST_TIMEOUT, running.leaf.connected()).await);
        (link.connect().await?, Backend::Leaf { running, _certificates: certificates, _home: home })
    };
    let mut guard = Guard { backend, tasks: Vec::new() };
    if let Backend::Leaf { running, .. } = &guard.backend {
        guard.tasks.push(task::spawn(scouts::watch(
            Arc::clone(&running.leaf),
            config.clone(),
            health.clone(),
        )));
    }
    let api = Api::new(client, link.domain.as_deref(), "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT));
    let state = api.for_stream(format!("KV_{}_state", cluster.name));
    let mut last_logged = String::new();
    loop {
        let checks = async {
            check_cluster(&api, &mut link, config).await?;
            check_data(&state, expected).await
        };
        let result = tokio::select! {
            result = checks => result,
            reason = guard.failed() => return Err(reason),
        };
        let Err(problem) = result else { break };
        let problem = guard.hint().unwrap_or(problem);
        component.not_ready(&problem);
        if problem != last_logged {
            mast_base::warn!("waiting for the cluster: {problem}");
            last_logged = problem;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    if let Backend::Core(core) = &guard.backend {
        tokio::select! {
            () = core.wait_for_time(&component, &state) => {}
            reason = guard.failed() => return Err(reason),
        }
    } else {
        let voter = if cluster.nats.is_some() {
            Voter::External(Box::new(state.clone()))
        } else {
            Voter::Edge { replicas: link.replicas }
        };
        let clocks = Arc::new(Clocks::new(api.client, &cluster.name, voter, health));
        tokio::select! {
            () = clocks.wait_for_time(&component, &state) => {}
            reason = guard.failed() => return Err(reason),
        }
        guard.tasks.push(task::spawn(clocks.run()));
    }
    component.ready();
    mast_base::info!(servers = link.servers.join(", "), replicas = link.replicas, "connected to the cluster");
    Ok((link, guard))
}

pub(crate) fn external_login(config: &Config) -> Result<Option<Login>, String> {
    let (Some(user), Some(path)) = (&config.cluster.nats_user, &config.cluster.nats_password_file) else {
        return Ok(None);
    };
    let password = mast_base::user_file::Limit::SMALL.read_text(path);
    let password = password.map_err(|e| format!("cluster.nats_password_file: {}: {e}", path.display()))?;
    Ok(Some((user.clone(), password.trim_end().to_owned())))
}

/// Connects to an external NATS, retrying until it is reachable.
async fn connect_external(
    link: &Link,
    access: ConnectOptions,
    component: &Component,
) -> Result<Client, String> {
    let mut last_logged = String::new();
    loop {
        match super::connect_with(access.clone(), &link.servers, link.login.as_ref()).await {
            Ok(client) => {
                check_version(&client.server_info().version).map_err(|e| e.to_string())?;
                return Ok(client);
            }
            Err(error) if error != last_logged => {
                mast_base::warn!("waiting for {}: {error}", link.servers.join(", "));
                component.not_ready(&error);
                last_logged = error;
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Checks that the store is that of the cluster `expected`. An edge would otherwise create an empty one, and serve from it.
async fn check_data(state: &Api, expected: Option<&Expected>) -> Result<(), String> {
    let Some(expected) = expected else { return Ok(()) };
    let compared = cluster_id::compare(state, expected).await;
    let compared = compared.map_err(|error| format!("the state bucket is not responding ({error})"))?;
    let Some(mismatch) = compared else { return Ok(()) };
    let hint = if expected.is_at_former_addresses {
        "If the data is lost, run `mast restore` with a whole backup"
    } else {
        "This edge has no record of its cluster with these settings"
    };
    Err(format!(
        "this edge belongs to cluster {}, but {mismatch}. Check the addresses and cluster.name in [cluster]. {hint}. To join \
         this cluster as it is, stop this node and run `mast cluster forget`",
        expected.id
    ))
}

/// Checks that the cluster is ready for this edge, and updates `link` with the cores' settings. The error says what is
/// missing.
async fn check_cluster(api: &Api, link: &mut Link, config: &Config) -> Result<(), String> {
    let cluster = &config.cluster;
    let mut small_packets = false;
    if cluster.nats.is_none() {
        let info = api.publish(INFO_SUBJECT.to_owned(), HeaderMap::new(), Bytes::new()).await;
        let info = info.map_err(|error| match error {
            ApiError::Nobody | ApiError::Silence => {
                format!(
                    "no core of {} responds; check that one is running and reachable",
                    cluster.join.join(", ")
                )
            }
            error => error.to_string(),
        })?;
        let name = info["name"].as_str().unwrap_or_default();
        if name != cluster.name {
            return Err(format!("the cores belong to the cluster \"{name}\": set cluster.name to it"));
        }
        if info["ready"] != true {
            return Err("JetStream has no leader: a majority of the cores must be running".to_owned());
        }
        if api.publish(super::growth::GROWING_SUBJECT.to_owned(), HeaderMap::new(), Bytes::new()).await
            != Err(ApiError::Nobody)
        {
            return Err("the first core is handing its data to the new cores".to_owned());
        }
        let replicas = info["replicas"].as_u64().and_then(|n| u8::try_from(n).ok()).unwrap_or(1);
        link.replicas = if cluster.replicas == 0 { replicas } else { cluster.replicas };
        link.max_bytes = info["max_bytes"].as_u64().unwrap_or(cluster.max_bytes);
        let (ours, theirs) = (max_payload(&config.mqtt), info["max_payload"].as_u64().unwrap_or(0));
        if ours > theirs {
            // A core would close the connection on receiving a larger message.
            return Err(format!(
                "the cores' maximum payload is {theirs} bytes, but this edge accepts larger packets: \
                 set mqtt.max_packet_size to the same value on all members, on the cores first"
            ));
        }
        small_packets = ours < theirs;
    }
    if let Err(error) = api.request("INFO", &Value::Null).await {
        return Err(format!(
            "JetStream is not responding ({error}): check that it is enabled and a majority of its \
             servers are running"
        ));
    }
    let name = &config.node_name;
    let (subject, request) = duplicate_name_request(&cluster.name, name)?;
    // Only a response counts as a duplicate. A request to an edge that has just died may time out instead of finding no
    // responders.
    if api.publish(subject, HeaderMap::new(), request).await.is_ok() {
        return Err(format!("another edge is called {name} and is running: give each its own node.name"));
    }
    if small_packets {
        mast_base::warn!(
            "the cores forward larger packets than this edge accepts: set mqtt.max_packet_size to the \
             same value on all members"
        );
    }
    Ok(())
}
