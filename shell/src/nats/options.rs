//! Settings of a store on JetStream.

use crate::store::Clock;
use std::fmt;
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
    /// User and password, if the servers ask for them.
    pub login: Option<(String, String)>,
    /// Credentials and TLS settings for servers that mast does not run. If set, opening also checks their limits.
    pub external: Option<async_nats::ConnectOptions>,
    /// JetStream domain of the servers that hold the stream, if this node is connected to a leaf.
    pub domain: Option<String>,
    /// Name of this node among those that share the store: letters, digits, `-` and `_`. No two processes may have the
    /// same at the same time.
    pub node: String,
    /// First token of all subjects, and in capitals the beginning of the stream's name. Those who share it share the store.
    pub root: String,
    /// Copies of the stream, each on a server of its own: 1, 3 or 5.
    pub replicas: u8,
    /// Bytes that the stream may take on each of these servers.
    pub max_bytes: u64,
    /// Whether `max_bytes` changes the limit of an existing stream.
    pub resize: Resize,
    /// Part of `max_bytes` in percent that is kept for keys: messages are refused once no more is free.
    pub reserve: u8,
    /// Bytes of messages that the log keeps of a tenant without a limit of its own.
    pub tenant_bytes: u64,
    /// Messages leave the log at this age.
    pub max_age: Duration,
    /// How many batches are under way at most. Each shard always uses the same one of these lanes, so what a shard commits applies
    /// in its order.
    pub lanes: usize,
    /// Bytes of commits that wait for their end, at most.
    pub queue_bytes: usize,
    /// Commits that wait for their end, at most.
    pub queue_count: usize,
    /// Bytes of a batch, above which no further commit joins it.
    pub batch_bytes: usize,
    /// Bytes of the latest messages that are kept in memory for readers.
    pub ring_bytes: usize,
    /// Length of a subject, at most. The servers' `max_control_line` has to be 256 bytes above it, or longer topics
    /// end the connection.
    pub max_subject: usize,
    /// After this time without an answer a request is sent again; later where answers come late.
    pub patience: Duration,
    /// How long opening waits for a majority of the servers.
    pub start_patience: Duration,
    /// Wall time, for the expiry of messages.
    pub clock: Clock,
}

impl NatsOptions {
    /// The defaults, for a node of this name.
    #[must_use]
    pub fn new(servers: &[&str], node: &str, clock: Clock) -> NatsOptions {
        NatsOptions {
            servers: servers.iter().map(|s| (*s).to_owned()).collect(),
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
            // With the server's own default of 4 KiB.
            max_subject: 3840,
            patience: Duration::from_secs(2),
            start_patience: Duration::from_secs(30),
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
        // Without the password.
        let (servers, node, root) = (&self.servers, &self.node, &self.root);
        f.debug_struct("NatsOptions")
            .field("servers", servers)
            .field("node", node)
            .field("root", root)
            .finish_non_exhaustive()
    }
}
