//! The configuration of nats-server, made from mast's.

use super::credentials::{Credentials, User};
use super::members::token_of;
use crate::config::cluster::max_payload;
use crate::config::{Cluster, Config};
use std::fs::{File, TryLockError};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Room on the disk for what JetStream keeps beside the stream.
const BESIDE: u64 = 1 << 30;
/// Bytes of a line beside its subject.
const BESIDE_SUBJECT: usize = 256;

/// JetStream keeps the length of a subject in 16 bits. It does not refuse a longer one: it loses the batch, again and
/// again.
const STORED_SUBJECT: usize = 65_535;

/// Longest subject: a byte of a topic takes up to three.
#[must_use]
pub fn max_subject(config: &Config) -> usize {
    let wanted = (3 * usize::from(config.mqtt.max_topic_bytes) + 1024).max(8192) - BESIDE_SUBJECT;
    wanted.min(STORED_SUBJECT)
}

/// Name of this node's server: what NATS takes in a name, of `node.name`.
#[must_use]
pub fn server_name(config: &Config) -> String {
    token_of(&config.node_name)
}

/// Where mast itself reaches the server.
#[must_use]
pub fn own_url(cluster: &Cluster) -> String {
    let host = match cluster.client_bind.as_str() {
        "0.0.0.0" => "127.0.0.1".to_owned(),
        v6 if v6.contains(':') => format!("[{}]", if v6 == "::" { "::1" } else { v6 }),
        v4 => v4.to_owned(),
    };
    format!("nats://{host}:{}", cluster.client_port)
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn listen(host: &str, port: u16) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    quoted(&format!("{host}:{port}"))
}

/// `[ "<scheme>://user:password@host:port", … ]`
fn urls(scheme: &str, credentials: &Credentials, user: User, addresses: &[String]) -> String {
    let (name, password) = credentials.login(user);
    let url = |address: &String| quoted(&format!("{scheme}://{name}:{password}@{address}"));
    format!("[ {} ]", addresses.iter().map(url).collect::<Vec<_>>().join(", "))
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

/// Login that a listener for members asks for.
fn login(credentials: &Credentials, user: User, more: &str) -> String {
    let (name, password) = credentials.login(user);
    format!("  authorization {{ user: {name}, password: {}, timeout: 5{more} }}\n", quoted(&password))
}

/// What core and edge have in common. A server that is silent for 4 to 6 s counts as gone: no sooner than its group elects
/// another leader, for one that is merely slow would be slower still with all links made anew. Clients are of the account
/// MAST, and who watches of SYS.
fn common(config: &Config, credentials: &Credentials, name: &str, jetstream: &str) -> String {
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
        max_subject(config) + BESIDE_SUBJECT,
        quoted(&system_pw),
        quoted(&client_pw),
    )
}

/// Configuration of a core's server, which keeps what it has in `dir`.
#[must_use]
pub fn core(config: &Config, credentials: &Credentials, dir: &Path) -> String {
    let cluster = &config.cluster;
    let mut text = common(config, credentials, &server_name(config), "jetstream: enabled, ");
    // The server syncs before it acknowledges. As many batches may be under way as many nodes have lanes.
    text += &format!(
        "jetstream {{\n  store_dir: {}, domain: {}, sync_interval: always\n  \
         max_memory_store: 256MB, max_file_store: {}\n  \
         limits {{ batch {{ max_inflight_per_stream: 1000, max_inflight_total: 1000 }} }}\n}}\n",
        quoted(&dir.display().to_string()),
        quoted(&cluster.name),
        // A migration needs room for a copy.
        cluster.max_bytes.saturating_mul(2).saturating_add(BESIDE),
    );
    text +=
        &format!("server_tags: [ {} ]\n", quoted(&crate::nats::log::placement::tag(&server_name(config))));
    let (bind, tls) = (cluster.members_bind(), tls(cluster));
    if !cluster.cores.is_empty() {
        text += &format!(
            "cluster {{\n  name: {}, listen: {}, ping_interval: \"2s\"\n{}{tls}  routes: {}\n}}\n",
            quoted(&cluster.name),
            listen(bind, cluster.route_port),
            login(credentials, User::Route, ""),
            urls("nats-route", credentials, User::Route, &cluster.routes()),
        );
    }
    let leaf = login(credentials, User::Leaf, ", account: MAST");
    text += &format!("leafnodes {{\n  listen: {}\n{leaf}{tls}}}\n", listen(bind, cluster.leaf_port));
    text
}

/// Configuration of an edge's server, which keeps nothing. `run` is a random number: the cores cut off whoever has the name
/// of a newer server, and it is not for a wrong `node.name` to stop an edge that works.
#[must_use]
pub fn edge(config: &Config, credentials: &Credentials, run: u64) -> String {
    let name = format!("edge-{}-{run:08x}", server_name(config));
    let mut text = common(config, credentials, &name, "");
    let cores = urls("nats-leaf", credentials, User::Leaf, &config.cluster.leaf_addresses());
    // The server reconnects only after its last write has ended. By default, a write to a silent core blocks twice for 10 s.
    text += &format!(
        "leafnodes {{\n  reconnect: 1s, write_deadline: \"4s\", write_timeout: close\n  remotes: [ {{ urls: {cores}, account: MAST\n{} }} ]\n}}\n",
        tls(&config.cluster)
    );
    text
}

/// The directory of the server. No other mast uses it meanwhile.
pub struct Home {
    /// Its path.
    pub dir: PathBuf,
    _lock: File,
}

impl Home {
    /// Makes and locks `nats/` in the data directory.
    ///
    /// # Errors
    /// It cannot be used, or is in use.
    pub fn open(data_dir: &Path) -> Result<Home, String> {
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
        Ok(Home { dir, _lock: lock })
    }

    /// Writes the configuration; nobody else may read it.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, text: &str) -> Result<PathBuf, String> {
        let path = self.dir.join("nats-server.conf");
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map(|()| path.clone()).map_err(|e| format!("{}: {e}", path.display()))
    }
}
