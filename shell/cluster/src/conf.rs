//! Generates the nats-server configuration from mast's, and manages the server's directory.

use super::credentials::{Credentials, User};
use super::members::token_of;
use mast_config::cluster::max_payload;
use mast_config::{Cluster, Config};
use std::fs::{File, TryLockError};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Disk space for JetStream's own data, on top of the streams.
const STORE_OVERHEAD_BYTES: u64 = 1 << 30;
/// Bytes of a NATS protocol line other than its subject.
const CONTROL_LINE_OVERHEAD_BYTES: usize = 256;

/// JetStream stores a subject's length in 16 bits. It does not refuse a longer subject, but loses the batch on every
/// attempt.
const MAX_STORED_SUBJECT_BYTES: usize = 65_535;

/// nats-server chooses a compression level by the round trip. By default it uses the highest from 100 ms, which an overloaded
/// machine reaches too. That level takes about a millisecond of CPU time for each write, so its threshold is out of reach here.
const LEAF_COMPRESSION: &str =
    "  compression: { mode: s2_auto, rtt_thresholds: [ \"10ms\", \"50ms\", \"1h\" ] }\n";

/// The maximum subject length. Encoding can expand each byte of a topic to three.
#[must_use]
pub fn max_subject(config: &Config) -> usize {
    let wanted =
        (3 * usize::from(config.mqtt.max_topic_bytes) + 1024).max(8192) - CONTROL_LINE_OVERHEAD_BYTES;
    wanted.min(MAX_STORED_SUBJECT_BYTES)
}

/// The name of this node's server: `node.name`, with characters that NATS does not allow replaced.
#[must_use]
pub fn server_name(config: &Config) -> String {
    token_of(&config.node_name)
}

/// The URL at which mast connects to its own server.
#[must_use]
pub fn own_url(cluster: &Cluster) -> String {
    let host = match cluster.client_bind.as_str() {
        "0.0.0.0" => "127.0.0.1".to_owned(),
        v6 if v6.contains(':') => format!("[{}]", if v6 == "::" { "::1" } else { v6 }),
        v4 => v4.to_owned(),
    };
    format!("nats://{host}:{}", cluster.client_port)
}

/// The addresses at which the core nodes of a core node's configuration accept edges. Each one's leaf port is assumed to be as
/// far from its route port as this one's.
#[must_use]
pub fn leaf_ports_of_cores(cluster: &Cluster) -> Vec<String> {
    if cluster.cores.is_empty() {
        let bind = cluster.members_bind().parse::<IpAddr>().ok().filter(|bind| !bind.is_unspecified());
        return vec![
            SocketAddr::new(bind.unwrap_or(Ipv4Addr::LOCALHOST.into()), cluster.leaf_port).to_string(),
        ];
    }
    let of_route = |route: &String| {
        let (host, port) = route.rsplit_once(':')?;
        let port = port.parse::<u16>().ok()?.wrapping_add(cluster.leaf_port).wrapping_sub(cluster.route_port);
        Some(format!("{host}:{port}"))
    };
    cluster.routes().iter().filter_map(of_route).collect()
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn listen(host: &str, port: u16) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    quoted(&format!("{host}:{port}"))
}

/// `[ "<scheme>://user:password@host:port", … ]`
fn urls(scheme: &str, name: &str, passwords: &[String], addresses: &[String]) -> String {
    let mut urls = Vec::new();
    for address in addresses {
        for password in passwords {
            urls.push(quoted(&format!("{scheme}://{name}:{password}@{address}")));
        }
    }
    format!("[ {} ]", urls.join(", "))
}

fn tls(cluster: &Cluster) -> String {
    match (&cluster.tls_cert, &cluster.tls_key, &cluster.tls_ca) {
        (Some(cert), Some(key), Some(ca)) => {
            let [cert, key, ca] = [cert, key, ca].map(|path| quoted(&path.display().to_string()));
            format!(
                "  tls {{ cert_file: {cert}, key_file: {key}, ca_file: {ca}, verify: true, timeout: 5 }}\n"
            )
        }
        _ => String::new(),
    }
}

/// The `authorization` block of the route listener.
fn route_login(credentials: &Credentials) -> String {
    let (name, password) = credentials.login(User::Route);
    format!("  authorization {{ user: {name}, password: {}, timeout: 5 }}\n", quoted(&password))
}

/// The `authorization` block of the leaf node listener.
fn leaf_logins(credentials: &Credentials) -> String {
    let mut users = Vec::new();
    for (name, password) in credentials.accepted_leaf_logins() {
        users.push(format!("{{ user: {}, password: {}, account: MAST }}", quoted(&name), quoted(&password)));
    }
    format!("  authorization {{ users: [ {} ], timeout: 5 }}\n", users.join(", "))
}

/// The part that all of a core's configurations share. Clients use the account MAST, and monitoring uses SYS.
///
/// A server that does not answer pings for 4 to 6 s is disconnected. That is no shorter than a leader election, because
/// reconnecting would make a merely slow server even slower.
fn common_config(config: &Config, credentials: &Credentials, name: &str, jetstream: &str) -> String {
    let [(client, client_pw), (system, system_pw)] =
        [User::Client, User::System].map(|user| credentials.login(user));
    let cluster = &config.cluster;
    format!(
        "# Written by mast at each start, from its own configuration: change that.\n\
         server_name: {}\nlisten: {}\nlogtime: false\nping_interval: \"2s\"\nping_max: 2\n\
         max_payload: {}\nmax_control_line: {}\n\
         accounts {{\n  SYS {{ users: [ {{ user: {system}, password: {} }} ] }}\n  \
         MAST {{ {jetstream}users: [ {{ user: {client}, password: {} }} ] }}\n}}\nsystem_account: SYS\n",
        quoted(name),
        listen(&cluster.client_bind, cluster.client_port),
        max_payload(&config.mqtt),
        max_subject(config) + CONTROL_LINE_OVERHEAD_BYTES,
        quoted(&system_pw),
        quoted(&client_pw),
    )
}

/// The configuration of a core's server without its connections to other servers.
pub(super) fn isolated_core(config: &Config, credentials: &Credentials, dir: &Path) -> String {
    let cluster = &config.cluster;
    let mut text = common_config(config, credentials, &server_name(config), "jetstream: enabled, ");
    // The server syncs before it acknowledges. The batch limits must cover the commit queues of many edges at once.
    text += &format!(
        "jetstream {{\n  store_dir: {}, domain: {}, sync_interval: always\n  \
         max_memory_store: 256MB, max_file_store: {}\n  \
         limits {{ batch {{ max_inflight_per_stream: 1000, max_inflight_total: 1000 }} }}\n}}\n",
        quoted(&dir.display().to_string()),
        quoted(&cluster.name),
        // A migration needs room for a copy.
        cluster.max_bytes.saturating_mul(2).saturating_add(STORE_OVERHEAD_BYTES),
    );
    text
}

/// The configuration of a core's server, which stores its data in `dir`.
#[must_use]
pub fn core(config: &Config, credentials: &Credentials, dir: &Path) -> String {
    let (cluster, mut text) = (&config.cluster, isolated_core(config, credentials, dir));
    text += &format!(
        "server_tags: [ {} ]\n",
        quoted(&mast_nats::log::streams::placement::tag(&server_name(config)))
    );
    let (bind, tls) = (cluster.members_bind(), tls(cluster));
    let host = advertised_host(config);
    if crate::replicas::has_had_peers(dir) {
        text += &routes(cluster, host.as_deref(), credentials, credentials);
    } else {
        // A new server takes the number of route URLs for the size of the cluster. Peers with the other secret dial it instead.
        text += &routes(cluster, host.as_deref(), credentials, &credentials.without_second());
    }
    let leaf = leaf_logins(credentials);
    text += &format!(
        "leafnodes {{\n  listen: {}\n{}{leaf}{LEAF_COMPRESSION}{tls}}}\n",
        listen(bind, cluster.leaf_port),
        advertise(host.as_deref(), cluster.leaf_port),
    );
    text
}

/// The host under which a core node with TLS announces itself. Servers that learn of it from a third one would otherwise dial
/// one of its IP addresses, which its certificate may not name.
fn advertised_host(config: &Config) -> Option<String> {
    // A single address may stand for several nodes.
    if config.cluster.tls_cert.is_none() || config.cluster.cores.len() < 2 {
        return None;
    }
    let [host] = <[String; 1]>::try_from(crate::core_data::own_hosts(config)).ok()?;
    Some(host)
}

fn advertise(host: Option<&str>, port: u16) -> String {
    host.map(|host| format!("  advertise: {}\n", quoted(&format!("{host}:{port}")))).unwrap_or_default()
}

/// Without `no_advertise`, mast's connections could move to another node's server while their own restarts.
fn routes(
    cluster: &Cluster,
    host: Option<&str>,
    credentials: &Credentials,
    dial_with: &Credentials,
) -> String {
    if cluster.cores.is_empty() {
        return String::new();
    }
    let bind = cluster.members_bind();
    let tls = tls(cluster);
    // A dial with the wrong password would take a slot of the route pool until it is refused, and displace working routes.
    // With compression, the server registers a route only after a second INFO, which follows the login.
    let compression = if credentials.is_rotating() { "  compression: s2_auto\n" } else { "" };
    format!(
        "cluster {{\n  name: {}, listen: {}, no_advertise: true, ping_interval: \"2s\"\n{}{}{tls}{compression}  routes: {}\n}}\n",
        quoted(&cluster.name),
        listen(bind, cluster.route_port),
        advertise(host, cluster.route_port),
        route_login(credentials),
        urls("nats-route", User::Route.name(), &dial_with.dial_passwords(User::Route), &cluster.routes()),
    )
}

/// The configuration of a core's server without JetStream or edges. It has another domain, because peers that have no leader
/// yet would otherwise leave it out of their quorum's size. The mappings let an edge in the same process use those peers.
pub(crate) fn standby(config: &Config, credentials: &Credentials) -> String {
    let domain = &config.cluster.name;
    let verbs = ["INFO", "STREAM.>", "CONSUMER.>", "DIRECT.>", "ACCOUNT.>"];
    let mappings = verbs.map(|verb| format!("\"$JS.{domain}.API.{verb}\": \"$JS.API.{verb}\", ")).concat();
    let account =
        format!("jetstream: enabled, mappings {{ {mappings}\"$JS.{domain}.API.$KV.>\": \"$KV.>\" }}, ");
    let common = common_config(config, credentials, &server_name(config), &account);
    format!(
        "{common}jetstream {{ enabled: false, domain: \"{domain}-standby\" }}\n{}",
        routes(&config.cluster, advertised_host(config).as_deref(), credentials, credentials)
    )
}

/// The server's directory, locked against other mast processes.
pub struct ServerDir {
    /// The directory's path.
    pub dir: PathBuf,
    _lock: File,
}

impl ServerDir {
    /// Creates and locks `nats/` in the data directory.
    ///
    /// # Errors
    /// The directory cannot be created, or another process has locked it.
    pub fn open(data_dir: &Path) -> Result<ServerDir, String> {
        let dir = data_dir.join("nats");
        let bad = |e: std::io::Error| format!("{}: {e}; choose another with node.data_dir", dir.display());
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(bad)?;
        let lock = File::create(dir.join("lock")).map_err(bad)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(error)) => return Err(bad(error)),
            Err(TryLockError::WouldBlock) => {
                let place = dir.display();
                return Err(format!("{place} is in use by another mast: give each its own node.data_dir"));
            }
        }
        Ok(ServerDir { dir, _lock: lock })
    }

    /// Writes the configuration file and returns its path. Only its owner can read it, because it contains passwords.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, text: &str) -> Result<PathBuf, String> {
        self.write_as("nats-server.conf", text)
    }

    pub(crate) fn write_as(&self, name: &str, text: &str) -> Result<PathBuf, String> {
        let path = self.dir.join(name);
        // A full disk would not take it again.
        if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
            return Ok(path);
        }
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map(|()| path.clone()).map_err(|e| format!("{}: {e}", path.display()))
    }
}
