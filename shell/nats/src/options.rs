//! Settings of a store on JetStream.

use crate::leaf::Leaf;
use mast_store::Clock;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How [`NatsOptions::max_bytes`] applies to a stream that already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resize {
    /// It is only a default: the cluster's limit stays.
    Keep,
    /// It was configured on this edge: it may raise the limit.
    Raise,
    /// It comes from the core nodes, which own the disks: it replaces the limit.
    Set,
}

/// Settings of a store on JetStream. [`NatsOptions::new`] has the defaults.
#[derive(Clone)]
pub struct NatsOptions {
    /// Addresses of the servers, as `nats://host:port` or `tls://host:port`.
    pub servers: Vec<String>,
    /// Provides shortcuts, and replaces `servers` if it is meant for all traffic.
    pub leaf: Option<Arc<Leaf>>,
    /// The user name and password, if the servers require them.
    pub login: Option<(String, String)>,
    /// Credentials and TLS settings for servers that mast does not run. If set, opening also checks their limits.
    pub external: Option<async_nats::ConnectOptions>,
    /// JetStream domain of the servers that hold the stream, if this node is a leaf node or is connected to one.
    pub domain: Option<String>,
    /// This node's name: letters, digits, `-` and `_`. It must be unique among the running processes that share the store.
    pub node: String,
    /// The first token of all subjects and, in upper case, the prefix of stream names. Nodes with the same root share a
    /// store.
    pub root: String,
    /// The number of stream replicas: 1, 3 or 5.
    pub replicas: u8,
    /// The store's size limit on each replica, in bytes.
    pub max_bytes: u64,
    /// Whether `max_bytes` changes the limit of an existing stream.
    pub resize: Resize,
    /// The percentage of `max_bytes` that is reserved for keys. Messages are refused once only the reserve is free.
    pub reserve: u8,
    /// The default limit on a tenant's bytes in the log.
    pub tenant_bytes: u64,
    /// Messages leave the log at this age.
    pub max_age: Duration,
    /// The number of commit queues, each with one batch in flight. A shard always uses the same queue, so its commits apply
    /// in order.
    pub lanes: usize,
    /// The most bytes of unfinished commits.
    pub queue_bytes: usize,
    /// The most unfinished commits.
    pub queue_count: usize,
    /// The batch size in bytes above which no further commit is added.
    pub batch_bytes: usize,
    /// The size of the in-memory cache of recent messages, in bytes.
    pub ring_bytes: usize,
    /// The maximum subject length. The servers' `max_control_line` must be at least 256 bytes larger, or a long topic
    /// closes the connection.
    pub max_subject: usize,
    /// The minimum request timeout, after which a request is resent. It grows while responses are slow.
    pub patience: Duration,
    /// How long opening waits for a majority of the servers.
    pub start_timeout: Duration,
    /// The wall clock, for message expiry.
    pub clock: Clock,
}

impl NatsOptions {
    pub(crate) const fn request_timeout(&self) -> Duration {
        self.patience
    }

    pub(crate) const fn start_timeout(&self) -> Duration {
        self.start_timeout
    }

    /// The defaults, for a node of this name.
    #[must_use]
    pub fn new(servers: &[&str], node: &str, clock: Clock) -> NatsOptions {
        NatsOptions {
            servers: servers.iter().map(|s| (*s).to_owned()).collect(),
            leaf: None,
            login: None,
            external: None,
            domain: None,
            node: node.to_owned(),
            root: "mast".to_owned(),
            replicas: 3,
            max_bytes: 8 << 30,
            resize: Resize::Raise,
            reserve: 10,
            tenant_bytes: u64::MAX,
            max_age: Duration::from_secs(24 * 3600),
            lanes: 8,
            queue_bytes: 64 << 20,
            queue_count: 100_000,
            batch_bytes: 1 << 20,
            ring_bytes: 64 << 20,
            // Fits the server's default `max_control_line` of 4 KiB.
            max_subject: 3840,
            patience: Duration::from_secs(2),
            start_timeout: Duration::from_secs(30),
            clock,
        }
    }

    /// Name of the stream.
    #[must_use]
    pub fn stream(&self) -> String {
        format!("{}_0", self.root.to_ascii_uppercase())
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        let is_name =
            |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        if !is_name(&self.node) || !is_name(&self.root) {
            return Err("node and root names may contain only letters, digits, `-` and `_`");
        }
        if self.lanes == 0 || self.lanes > 32 {
            return Err("the number of commit queues (lanes) must be 1 to 32");
        }
        if self.reserve > 90 {
            return Err("at most 90 percent can be reserved for keys");
        }
        if self.servers.is_empty() { Err("no server is configured") } else { Ok(()) }
    }
}

impl fmt::Debug for NatsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omits the password.
        let servers = &self.servers;
        let node = &self.node;
        let root = &self.root;
        f.debug_struct("NatsOptions")
            .field("servers", servers)
            .field("node", node)
            .field("root", root)
            .finish_non_exhaustive()
    }
}
