//! The `[cluster]` section: this process's role, and the addresses and credentials of the other members.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use hyper::http::uri::Authority;

use super::{
    cluster_token::Token,
    invalid,
    keys::Mqtt,
    kind::Kind,
    layers::Layers,
    table::{choice, section},
};

/// The oldest format level that the broker runs on. Data of an earlier one is migrated first.
pub const OLDEST_FORMAT_LEVEL: u64 = 7;

const MIB: u64 = 1 << 20;
/// Room for the NATS headers and subject, on top of the MQTT packet.
const MESSAGE_OVERHEAD_BYTES: u64 = 64 << 10;
/// nats-server's limit on pending bytes per connection, which also limits the size of a message.
const MAX_PAYLOAD: u64 = 64 * MIB;
/// A shorter secret could be brute-forced from the passwords that are derived from it.
const MIN_SECRET_LEN: usize = 16;

choice! {
    /// Cluster role of a process.
    Role {
        /// The whole broker, without a cluster.
        AllInOne = "all-in-one",
        /// Stores the cluster's messages and sessions.
        Core = "core",
        /// Serves clients, and stores nothing.
        Edge = "edge",
        /// Both in one process.
        CoreEdge = "core,edge",
    }
}

impl Role {
    /// Whether the process runs a core node.
    pub fn is_core(self) -> bool {
        matches!(self, Role::Core | Role::CoreEdge)
    }

    /// Whether it serves MQTT clients.
    pub fn has_clients(self) -> bool {
        self != Role::Core
    }
}

section! {
    /// Cluster settings. Cores store messages and sessions in JetStream, using a nats-server that mast runs; edges
    /// serve clients. See docs/cluster.md for a minimal setup.
    Cluster {
        /// Role of this process: a standalone broker, a core, an edge, or both core and edge.
        role: Role = "all-in-one", Kind::Choice(Role::WORDS);
        /// Name of the cluster, the same on all its members: letters, digits, `-` and `_`.
        name: String = "mast", Kind::Text;
        /// The cluster's token from `mast cluster init`, or a shared secret of at least 16 characters; the same on all
        /// members. A token supplies `name`, `cores` and `join`, and turns TLS on. Optional only if all addresses are on
        /// loopback.
        secret: Option<String> = "", Kind::Secret;
        /// File with the token or secret, in place of `secret`.
        secret_file: Option<PathBuf> = "", Kind::Text;
        /// On a core: addresses of all cores, `host` or `host:port` (their `route_port`). Empty: it is the only one.
        cores: Vec<String> = "", Kind::List;
        /// On an edge: addresses of the cores, `host` or `host:port` (their `leaf_port`). Empty, without
        /// `nats` and a secret: the core on this machine; the edge's default admin port is then 18084.
        join: Vec<String> = "", Kind::List;
        /// On an edge, in place of `join`: URLs of existing NATS servers, separated by commas, such as
        /// `nats://n1.example:4222,nats://n2.example:4222`. `tls://` requires TLS.
        nats: Option<String> = "", Kind::Text;
        /// Confirms that every server of `nats` has `sync_interval: always`, which an edge cannot check. Required with `nats`.
        nats_sync_always: bool = "false", Kind::Bool;
        /// JetStream domain to use with `nats`. Empty: the server's own domain.
        nats_domain: Option<String> = "", Kind::Text;
        /// User for `nats`.
        nats_user: Option<String> = "", Kind::Text;
        /// File with the password of `nats_user`.
        nats_password_file: Option<PathBuf> = "", Kind::Text;
        /// Credentials file (user JWT and seed) for `nats`.
        nats_creds_file: Option<PathBuf> = "", Kind::Text;
        /// File with the NKey seed for `nats`.
        nats_nkey_file: Option<PathBuf> = "", Kind::Text;
        /// File with the token for `nats`.
        nats_token_file: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the CAs of the `nats` servers. Makes TLS mandatory. Empty: the system's CAs.
        nats_ca: Option<PathBuf> = "", Kind::Text;
        /// PEM file with a client certificate for `nats`. Makes TLS mandatory.
        nats_cert: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the private key of `nats_cert`.
        nats_key: Option<PathBuf> = "", Kind::Text;
        /// Replicas of the stored data, each on a separate core: 1, 3 or 5. 0 means 3 with three or more cores and 1
        /// otherwise (edges query the cores for this); with `nats` it means 3. Existing replicas remain.
        replicas: u8 = "0", Kind::Int { min: 0, max: 5 };
        /// Size limit for all messages and sessions, and so the most that one core stores. The cores' value applies. With `nats`, the first edge sets it, and an edge with a value other than the default can raise it.
        max_bytes: u64 = "8GiB", Kind::Size { min: 64 * MIB, max: 1 << 50 };
        /// On an edge: the number of log partitions of a new or migrated cluster. `mast cluster partitions` raises it later.
        partitions: u16 = "1", Kind::Int { min: 1, max: 64 };
        /// On an edge: the highest [format level](upgrade.md) that it offers; 0 means the newest. A new cluster is
        /// created at this level.
        max_format_level: u64 = "0", Kind::Int { min: 0, max: 1000 };
        /// On an edge: topic filters whose QoS 1 and 2 messages are stored in packs, for all tenants. Packs cost far less to
        /// write, but a subscriber to a few of these topics reads all of them.
        telemetry: Vec<String> = "", Kind::List;
        /// On an edge: how often the log is trimmed, unless its size requires that earlier. Undelivered messages move to
        /// offline queues.
        trim_interval: Duration = "5m", Kind::Time { min_ms: 1_000, max_ms: 86_400_000 };
        /// On a core: path of nats-server. Empty: the one embedded in a release, else the mast binary's directory, then PATH.
        server: Option<PathBuf> = "", Kind::Text;
        /// Address on which a core listens for other cores and for edges. Empty: all, or only 127.0.0.1 if no secret
        /// is set.
        bind: Option<String> = "", Kind::Text;
        /// On a core: address for NATS clients: mast itself, and tools such as `nats`.
        client_bind: String = "127.0.0.1", Kind::Text;
        /// On a core: port for NATS clients.
        client_port: u16 = "4222", Kind::Int { min: 1, max: 65_535 };
        /// Port on which a core listens for other cores. With a token, `leaf_port` is 1200 higher and `client_port` 2000
        /// lower, unless they are set.
        route_port: u16 = "6222", Kind::Int { min: 1, max: 65_535 };
        /// Port on which a core listens for edges.
        leaf_port: u16 = "7422", Kind::Int { min: 1, max: 65_535 };
        /// PEM file with this member's certificate, for TLS between members; it needs `tls_key` and `tls_ca`, on all of them.
        /// Empty: with a token, the node issues and renews its own.
        tls_cert: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the private key of `tls_cert`.
        tls_key: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the CAs that sign the members' certificates.
        tls_ca: Option<PathBuf> = "", Kind::Text;
        /// On an edge: its client-facing address, `host` or `host:port`. Other edges send it to the MQTT 5 clients
        /// that they redirect (Server Reference).
        public_address: Option<String> = "", Kind::Text;
        /// Clients per second that an edge moves to other edges on SIGTERM or `mast drain`. On SIGTERM the rate is
        /// raised if needed to finish within a quarter of `node.drain_timeout`.
        drain_rate: u32 = "1000", Kind::Int { min: 1, max: 10_000_000 };
        /// Time without a heartbeat after which other edges take over an edge's sessions. While any tenant has a declared group,
        /// offline sessions and groups move after 5 s.
        lease: Duration = "15s", Kind::Time { min_ms: 5_000, max_ms: 3_600_000 };
        /// Time that a failed edge's clients have to reconnect elsewhere before their wills are published.
        grace: Duration = "60s", Kind::Time { min_ms: 0, max_ms: 3_600_000 };
    }
}

/// Normalizes `host` or `host:port` to `host:port`, with `port` as the default. `None` for any other form.
pub fn with_port(text: &str, port: u16) -> Option<String> {
    let authority: Authority = text.parse().ok()?;
    let host = authority.host();
    // If the text does not start with the host, it contains user info, which is not allowed.
    let port = match text.strip_prefix(host).filter(|_| !host.is_empty())? {
        "" => port,
        own => own.strip_prefix(':')?.parse().ok()?,
    };
    Some(format!("{host}:{port}"))
}

/// Whether a cluster can have this name.
pub(crate) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
}

fn is_nats_url(url: &str) -> bool {
    let address = url.strip_prefix("nats://").or_else(|| url.strip_prefix("tls://"));
    address.and_then(|address| with_port(address, 1)).is_some()
}

/// Whether `address` is a loopback address or `localhost`.
fn is_loopback(address: &str) -> bool {
    if let Ok(ip) = address.parse::<IpAddr>() {
        return ip.is_loopback();
    }
    let host = with_port(address, 1).unwrap_or_default();
    let host = host.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Cluster {
    /// The URLs in `nats`.
    pub fn nats_urls(&self) -> Vec<String> {
        self.nats.iter().flat_map(|urls| urls.split(',')).map(|url| url.trim().to_owned()).collect()
    }

    /// Whether a secret is configured.
    pub fn has_secret(&self) -> bool {
        self.secret.is_some() || self.secret_file.is_some()
    }

    /// The cores' route addresses, as `host:port`.
    pub fn routes(&self) -> Vec<String> {
        self.cores.iter().filter_map(|core| with_port(core, self.route_port)).collect()
    }

    /// The leaf node addresses that an edge connects to, as `host:port`.
    pub fn leaf_addresses(&self) -> Vec<String> {
        self.join.iter().filter_map(|core| with_port(core, self.leaf_port)).collect()
    }

    /// Address on which a core listens for other members.
    pub fn members_bind(&self) -> &str {
        let default_bind = if self.has_secret() { "0.0.0.0" } else { "127.0.0.1" };
        self.bind.as_deref().unwrap_or(default_bind)
    }
}

/// The `max_payload` of the members' NATS servers, in bytes. A server closes the connection on a larger message, so the
/// 8 MiB minimum keeps the value equal on all members unless very large packets are configured.
pub fn max_payload(mqtt: &Mqtt) -> u64 {
    (u64::from(mqtt.max_packet_size) + MESSAGE_OVERHEAD_BYTES).max(8 * MIB)
}

/// Checks the telemetry filters of the key at `path`.
pub(super) fn check_telemetry(layers: &mut Layers, path: &[&str], filters: &[String]) {
    let limits = mast_core::topic::Limits { max_bytes: 256, max_levels: 256, max_plus: 256 };
    for filter in filters {
        if let Err(error) = mast_core::topic::check_filter(filter, &limits) {
            invalid(
                layers,
                path,
                format!("{filter:?} is not a topic filter of up to 256 bytes: {}", error.why()),
            );
        }
    }
}

/// Validates the section. Errors are added to `layers` and warnings to `remarks`.
pub(super) fn check(layers: &mut Layers, cluster: &Cluster, mqtt: &Mqtt, remarks: &mut Vec<String>) {
    check_telemetry(layers, &["cluster", "telemetry"], &cluster.telemetry);
    let mut report = |key: &str, problem: String| invalid(layers, &["cluster", key], problem);
    if !is_name(&cluster.name) {
        report("name", "the name may contain only letters, digits, - and _".into());
    }
    for (key, addresses) in [("cores", &cluster.cores), ("join", &cluster.join)] {
        for address in addresses.iter().filter(|a| with_port(a, 1).is_none()) {
            report(key, format!("\"{address}\" is not an address such as \"core1\" or \"10.0.0.1:7000\""));
        }
    }
    for (key, address) in [("bind", cluster.members_bind()), ("client_bind", &cluster.client_bind)] {
        if address.parse::<IpAddr>().is_err() {
            report(key, format!("\"{address}\" is not an IP address; set the port with its own key"));
        }
    }
    if let Some(address) = cluster.public_address.as_ref().filter(|a| with_port(a, 1).is_none()) {
        report(
            "public_address",
            format!("\"{address}\" is not an address such as \"edge1.example\" or \"10.0.0.1:1883\""),
        );
    }
    if !matches!(cluster.replicas, 0 | 1 | 3 | 5) {
        report("replicas", "expected 1, 3 or 5 replicas: an even number adds no fault tolerance".into());
    }
    let tls = [&cluster.tls_cert, &cluster.tls_key, &cluster.tls_ca];
    if tls.iter().any(|f| f.is_some()) && tls.iter().any(|f| f.is_none()) {
        report("tls_cert", "TLS between members needs all three: tls_cert, tls_key and tls_ca".into());
    }
    check_secret(cluster, &mut report);
    check_role(cluster, &mut report);
    check_format_level(cluster, &mut report);
    check_nats_access(cluster, &mut report);
    if cluster.role != Role::AllInOne && max_payload(mqtt) > MAX_PAYLOAD {
        let what = "a cluster carries messages of up to 64 MiB: set it to 63 MiB or less";
        invalid(layers, &["mqtt", "max_packet_size"], what.into());
    }
    if cluster.role != Role::AllInOne && cluster.nats.is_none() && !cluster.has_secret() {
        remarks.push("the cluster has no secret: anyone on this machine can read and change its data".into());
    }
    // A token cannot leave its list empty, so one address is not a sign of a missing one.
    let has_token_of_one_core = || matches!(Token::configured(cluster), Ok(Some(token)) if token.cores() == cluster.cores && token.cores().len() == 1);
    if cluster.role.is_core() && matches!(cluster.cores.len(), 1 | 2) && !has_token_of_one_core() {
        remarks.push(
            "cluster.cores should list all cores; use one or three, since a cluster of two stops if either fails"
                .into(),
        );
    }
}

fn check_nats_access(cluster: &Cluster, report: &mut impl FnMut(&str, String)) {
    let logins = [
        ("nats_creds_file", &cluster.nats_creds_file),
        ("nats_nkey_file", &cluster.nats_nkey_file),
        ("nats_token_file", &cluster.nats_token_file),
    ];
    let tls = [("nats_ca", &cluster.nats_ca), ("nats_cert", &cluster.nats_cert)];
    for (key, _) in logins.iter().chain(&tls).filter(|(_, file)| file.is_some() && cluster.nats.is_none()) {
        report(key, "applies only to an existing NATS; set cluster.nats, or remove it".into());
    }
    // Only the system account and the monitoring port show this setting.
    if cluster.nats.is_some() && !cluster.nats_sync_always {
        let problem = "by default, nats-server acknowledges a message before it is on disk, so a power cut loses it. Set \
            `sync_interval: always` in the jetstream block of every server, and then set this key to true";
        report("nats_sync_always", problem.into());
    }
    let mut methods = logins
        .iter()
        .filter(|(_, file)| file.is_some())
        .map(|(key, _)| *key)
        .chain(cluster.nats_user.as_ref().map(|_| "nats_user"));
    if let (Some(first), Some(second)) = (methods.next(), methods.next()) {
        report(first, format!("cluster.{second} is also set; use one authentication method"));
    }
    if cluster.nats_cert.is_some() != cluster.nats_key.is_some() {
        report(
            if cluster.nats_cert.is_some() { "nats_cert" } else { "nats_key" },
            "nats_cert and nats_key must be set together".into(),
        );
    }
}

fn check_secret(cluster: &Cluster, report: &mut impl FnMut(&str, String)) {
    if cluster.secret.is_some() && cluster.secret_file.is_some() {
        report("secret_file", "cluster.secret is also set; remove one of them".into());
    }
    if cluster.secret.as_ref().is_some_and(|s| s.len() < MIN_SECRET_LEN) {
        report(
            "secret",
            format!(
                "it has fewer than {MIN_SECRET_LEN} characters; `openssl rand -hex 32` generates a suitable one"
            ),
        );
    }
    if cluster.has_secret() {
        return;
    }
    let binds = [cluster.members_bind(), &cluster.client_bind];
    let mut all = cluster.cores.iter().chain(&cluster.join).map(String::as_str).chain(binds);
    let outside = all.find(|address| !is_loopback(address));
    if let Some(address) = outside.filter(|_| cluster.role != Role::AllInOne) {
        let what = format!(
            "{address} can be reached from other machines, so the members need a secret: run `mast cluster init` and \
             `mast cluster join`, or set cluster.secret or cluster.secret_file, the same on all of them \
             (`openssl rand -hex 32` generates one)"
        );
        report("secret", what);
    }
}

fn check_format_level(cluster: &Cluster, report: &mut impl FnMut(&str, String)) {
    let limit = cluster.max_format_level;
    let is_edge = cluster.role != Role::AllInOne && cluster.role.has_clients();
    if is_edge && (1..OLDEST_FORMAT_LEVEL).contains(&limit) {
        let problem = format!(
            "it is {limit}, but this version needs level {OLDEST_FORMAT_LEVEL}. Remove that key, or keep the previous \
             version. Data of a lower level is migrated at the next start, which cannot be undone"
        );
        report("max_format_level", problem);
    }
}

fn check_role(cluster: &Cluster, report: &mut impl FnMut(&str, String)) {
    let set = [
        ("cores", !cluster.cores.is_empty(), cluster.role.is_core()),
        ("join", !cluster.join.is_empty(), cluster.role == Role::Edge),
        ("nats", cluster.nats.is_some(), cluster.role == Role::Edge),
        ("public_address", cluster.public_address.is_some(), cluster.role.has_clients()),
    ];
    for (key, _, _) in set.iter().filter(|(_, set, fits)| *set && !fits) {
        let role = cluster.role.as_str();
        let wanted = if *key == "cores" { "core" } else { "edge" };
        report(key, format!("not used in the role {role}; set --role={wanted} (cluster.role), or remove it"));
    }
    if cluster.role != Role::Edge {
        return;
    }
    match (&cluster.nats, cluster.join.is_empty()) {
        // The token would name the cores. Its own error is reported instead.
        (None, true) if Token::configured(cluster).is_err() => {}
        (None, true) => report(
            "join",
            "an edge needs a cluster: name its cores with --join (cluster.join), or an existing NATS with --nats \
             (cluster.nats)"
                .into(),
        ),
        (Some(_), false) => {
            report("nats", "cluster.join is also set: an edge uses either cores or an existing NATS; remove one".into());
        }
        (Some(_), true) => {
            // The error does not quote the URL, because it may contain a password.
            if !cluster.nats_urls().iter().all(|url| is_nats_url(url)) {
                report("nats", "expected an address such as \"nats://nats.example:4222\" (without a user)".into());
            }
        }
        (None, false) => {}
    }
    if cluster.nats_user.is_some() != cluster.nats_password_file.is_some() {
        report("nats_user", "nats_user and nats_password_file must be set together".into());
    }
}

/// If an edge has no cluster configured, makes it join the core on this machine and changes its default admin port so
/// that it does not conflict with that core's. Returns whether it did so.
pub(super) fn join_local_core(layers: &Layers, cluster: &mut Cluster, admin: &mut super::Admin) -> bool {
    let named = ["join", "nats", "secret", "secret_file"].iter().any(|key| layers.is_set(&["cluster", key]));
    if cluster.role != Role::Edge || named {
        return false;
    }
    cluster.join = vec!["127.0.0.1".into()];
    if !layers.is_set(&["admin", "bind"]) {
        admin.bind = vec!["127.0.0.1:18084".into()];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, ConfigErrors, FlagValue, Place, Sources};

    fn load(settings: &[(&'static str, &str)]) -> Result<Config, ConfigErrors> {
        let variables = settings
            .iter()
            .map(|(key, value)| (format!("MAST__CLUSTER__{}", key.to_uppercase()), (*value).to_owned()));
        let place = Place { variables: variables.collect(), is_root: true };
        Sources { place, flags: Vec::<FlagValue>::new(), ..Sources::default() }.load()
    }

    fn refused(settings: &[(&'static str, &str)], words: &[&str]) {
        let error = load(settings).map(|_| ()).expect_err("refused").to_string();
        words.iter().for_each(|word| assert!(error.contains(word), "{word}: {error}"));
    }

    #[test]
    fn an_address_without_a_port_gets_the_default_port() {
        assert_eq!(with_port("core1", 7).as_deref(), Some("core1:7"));
        assert_eq!(with_port("10.0.0.1:99", 7).as_deref(), Some("10.0.0.1:99"));
        assert_eq!(with_port("[::1]", 7).as_deref(), Some("[::1]:7"));
        for report in ["", "a b", "u@h", "nats://h", "h:", "h:x", "h:70000"] {
            assert_eq!(with_port(report, 7), None, "{report}");
        }
    }

    #[test]
    fn inconsistent_cluster_settings_are_refused_with_a_hint() {
        refused(&[("role", "edge"), ("secret", "0123456789abcdef")], &["--join", "--nats"]);
        refused(&[("join", "127.0.0.1")], &["cluster.join", "--role=edge"]);
        refused(
            &[("role", "core"), ("cores", "10.0.0.1,10.0.0.2,10.0.0.3")],
            &["10.0.0.1", "cluster.secret"],
        );
        refused(&[("role", "core"), ("bind", "0.0.0.0")], &["0.0.0.0", "cluster.secret"]);
        refused(&[("role", "core"), ("secret", "short")], &["openssl"]);
        refused(&[("role", "core"), ("replicas", "2")], &["1, 3 or 5"]);
        refused(&[("role", "edge"), ("nats", "nats://u:p@h")], &["without a user"]);
    }

    #[test]
    fn external_nats_is_refused_until_its_sync_interval_is_confirmed() {
        let (role, nats) = (("role", "edge"), ("nats", "nats://127.0.0.1:4222"));
        refused(&[role, nats], &["cluster.nats_sync_always", "sync_interval: always"]);
        let config = load(&[role, nats, ("nats_sync_always", "true")]).unwrap_or_else(|e| panic!("{e}"));
        assert!(config.cluster.nats_sync_always);
    }

    #[test]
    fn a_cluster_on_loopback_needs_no_secret_and_a_core_serves_no_clients() {
        let core = load(&[("role", "core"), ("cores", "localhost:1,127.0.0.1:2,[::1]:3")]);
        let core = core.unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(core.cluster.members_bind(), "127.0.0.1");
        assert!(core.listeners.is_empty());
        let edge = load(&[("role", "edge"), ("join", "a,b:1"), ("secret", "0123456789abcdef")]);
        let edge = edge.unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(edge.cluster.leaf_addresses(), ["a:7422", "b:1"]);
        assert!(!edge.listeners.is_empty());
    }
}
