//! The general configuration sections, and [`SECTIONS`], which also lists those defined in other files.
//! `docs/configuration.md` is generated from that list.

use crate::operations::{Alarms, Backup};
use std::{path::PathBuf, time::Duration};

use super::console::Oidc;
use super::{
    bans::{BanKeys, Flapping},
    cluster::Cluster,
    connector::{ConnectorKeys, Connectors},
    declared::{GroupKeys, PresenceKeys, StreamKeys},
    http_auth::HttpAuth,
    identity::{CertificateKeys, Jwt, Tenant},
    kind::{Kind, Switch},
    limits::Limits,
    listener_clients::ListenerClients,
    messages::Messages,
    postgres_auth::PostgresAuth,
    rules::{DefaultAccess, RuleKeys},
    service::ServiceKeys,
    table::{SectionDef, choice, section},
    tenant_limits,
    usage::Usage,
};

const SECOND: u64 = 1_000;
const HOUR: u64 = 3_600 * SECOND;
const DAY: u64 = 24 * HOUR;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

choice! {
    /// The format of log lines.
    LogFormat {
        /// Text on a terminal, JSON otherwise.
        Auto = "auto", Text = "text", Json = "json",
    }
}
choice! {
    /// The least severe level that is logged.
    LogLevel { Error = "error", Warn = "warn", Info = "info", Debug = "debug", Trace = "trace" }
}
choice! {
    /// A listener's transport, apart from TLS.
    ListenerKind { Mqtt = "mqtt", Ws = "ws", Unix = "unix" }
}
choice! {
    /// Whether a listener expects a PROXY protocol header. There is no "optional": a client could then choose
    /// its own address.
    ProxyMode { Off = "off", Required = "required" }
}
choice! {
    /// Which part of a client certificate is the user name.
    UsernameFrom { None = "none", Cn = "cn", San = "san" }
}
choice! {
    /// How durable a message is when it is acknowledged.
    Durability { Memory = "memory", Stored = "stored", Synced = "synced" }
}

section! {
    /// Settings for this process.
    Node {
        /// Name of this node, in the first log line and in `mast_build_info`. Empty: the host name.
        name: Option<String> = "", Kind::Text;
        /// Directory of the store. Empty: the service manager's state directory, `/var/lib/mast` as root, else `$XDG_STATE_HOME/mast`.
        data_dir: Option<PathBuf> = "", Kind::Text;
        /// Number of shards; 0 means one per CPU core.
        shards: usize = "0", Kind::Int { min: 0, max: 1024 };
        /// Run the shards on fewer threads while the load is low, which saves CPU time. Threads are added when one is 85 %
        /// busy and the machine has a free CPU. Changes require a restart.
        share_threads: bool = "true", Kind::Bool;
        /// Minimum log level.
        log_level: LogLevel = "info", Kind::Choice(LogLevel::WORDS);
        /// Log format; `auto` is text on a terminal and JSON otherwise.
        log_format: LogFormat = "auto", Kind::Choice(LogFormat::WORDS);
        /// Time allowed after SIGTERM to send DISCONNECT to clients and flush cursors before the process exits.
        drain_timeout: Duration = "30s", Kind::Time { min_ms: 0, max_ms: HOUR };
    }
}

section! {
    /// A listener. The part after the dot is its name, which appears in logs and metrics. One such section
    /// replaces the default listeners.
    ListenerKeys {
        /// `mqtt` is TCP, `ws` is WebSocket, `unix` is a unix socket.
        kind: ListenerKind = "mqtt", Kind::Choice(ListenerKind::WORDS);
        /// IP addresses or `localhost` to listen on, each with an optional port. Empty: all of them, or only
        /// 127.0.0.1 and ::1 if no authentication is configured.
        bind: Vec<String> = "", Kind::List;
        /// TCP port; 0 means any free one, which is logged; `auto` is 1883, 8883 with TLS, 8083 for `ws`, 8084 for
        /// `ws` with TLS.
        port: Option<u16> = "auto", Kind::Port;
        /// Path of the unix socket.
        socket: Option<PathBuf> = "", Kind::Text;
        /// Permissions of the unix socket.
        socket_mode: u32 = "0660", Kind::Mode;
        /// Enable TLS with the certificate from `[tls]`. Giving the listener its own certificate also enables TLS.
        secure: bool = "false", Kind::Bool;
        /// Path of the WebSocket endpoint. Empty: any path.
        path: String = "", Kind::Text;
        /// Values of the Origin header that are accepted; `same` means the request's own host, and `*` any. Empty: any
        /// for clients that log in, and only local pages for anonymous ones.
        origins: Vec<String> = "", Kind::List;
        /// Maximum number of connections on this listener; 0 means only `limits.max_connections` applies.
        max_connections: usize = "0", Kind::Int { min: 0, max: 100_000_000 };
        /// Whether clients without a user name may connect here; `auto` takes the value of `auth.allow_anonymous`.
        allow_anonymous: Switch = "auto", Kind::Switch;
        /// Restricts the listener to one tenant. Anonymous clients and users whose credentials specify no tenant
        /// belong to it; users of other tenants are refused. Empty: the tenant from the credentials, otherwise
        /// `tenants.default`.
        tenant: Option<String> = "", Kind::Text;
        /// Password file for this listener, in place of all other password files and stored users.
        password_file: Option<PathBuf> = "", Kind::Text;
        /// Access control list for this listener's clients, in place of `auth.acl_file` and the tenant's.
        acl_file: Option<PathBuf> = "", Kind::Text;
        /// Authenticator chain, in evaluation order: `certificate`, `jwt`, `password`, `http`. Each accepts the
        /// client, refuses it, or defers to the next. Empty: all configured authenticators, in the order shown. `none`: every client is anonymous.
        authenticators: Vec<String> = "", Kind::List;
        /// Accept the logins of services, which reach many tenants. This counts as configured authentication.
        services: bool = "false", Kind::Bool;
    }
}

section! {
    /// Certificates. `[tls]` serves the default secure listeners and every `secure` listener that has none of its own.
    Tls {
        /// PEM file with the server's certificate chain.
        cert: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the private key.
        key: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the CAs that sign client certificates. Empty: clients are not asked for one.
        client_ca: Option<PathBuf> = "", Kind::Text;
        /// PEM file with certificate revocation lists of those CAs.
        crl: Option<PathBuf> = "", Kind::Text;
        /// Refuse clients without a certificate.
        require_client_cert: bool = "true", Kind::Bool;
        /// Which part of the client certificate is the user name: subject common name or first alternative name.
        username_from: UsernameFrom = "none", Kind::Choice(UsernameFrom::WORDS);
        /// Refuse a client that offers application protocols without `mqtt` among them.
        alpn: bool = "false", Kind::Bool;
        /// Largest TLS record sent, before encryption, for devices with small buffers. A smaller size requested by a client (`max_fragment_length`, `record_size_limit`) is always honoured.
        max_record_size: u32 = "16KiB", Kind::Size { min: 512, max: 16_384 };
        /// Accept X.509 version 1 client certificates that a CA in `client_ca` has signed directly.
        allow_v1_client_certs: bool = "false", Kind::Bool;
    }
}

section! {
    /// PROXY protocol in front of a listener.
    Proxy {
        /// `required` expects a header (version 1 or 2) as the first bytes of every connection.
        mode: ProxyMode = "off", Kind::Choice(ProxyMode::WORDS);
        /// Networks whose headers are trusted, such as "10.0.0.0/8". Connections from elsewhere are closed.
        trusted: Vec<String> = "", Kind::List;
        /// Maximum length of a version 2 header's body.
        max_header: u32 = "536B", Kind::Size { min: 36, max: 16_384 };
        /// Use the common name of a client certificate that the proxy has verified (the SSL TLV of version 2) as the user name and in certificate rules.
        client_identity: bool = "false", Kind::Bool;
    }
}

section! {
    /// Authentication and authorization.
    Auth {
        /// Password file in mosquitto's format, written by `mast passwd` or `mosquitto_passwd`. Its users belong to
        /// the listener's tenant, or to `tenants.default`.
        password_file: Option<PathBuf> = "", Kind::Text;
        /// Access control list in mosquitto's format, for tenants without one of their own. Empty: every client may use every topic of its tenant.
        acl_file: Option<PathBuf> = "", Kind::Text;
        /// Decision when tenant or node rules apply to a tenant but none matches. If the tenant has an access control
        /// list, the list decides, and denies by default.
        default_access: DefaultAccess = "deny", Kind::Choice(DefaultAccess::WORDS);
        /// Report the denying rule to MQTT 5 clients in a Reason String.
        explain_denials: bool = "false", Kind::Bool;
        /// Denied attempts (distinct by client, action and topic) that each shard tracks per tenant; 0 means none.
        denials_kept: u16 = "64", Kind::Int { min: 0, max: 65_535 };
        /// Whether clients without a user name may connect; `auto` means only on loopback, while no authentication is configured, and until their tenant has its first user.
        allow_anonymous: Switch = "auto", Kind::Switch;
        /// How long a successful password check is cached, to avoid hashing during a reconnect storm; 0 disables the
        /// cache. Concurrent logins with identical credentials always share one check.
        hash_cache_ttl: Duration = "5m", Kind::Time { min_ms: 0, max_ms: DAY };
        /// Maximum number of cached password checks.
        hash_cache_entries: usize = "10000", Kind::Int { min: 0, max: 10_000_000 };
        /// Maximum concurrent password hashes of one tenant; 0 means the number of CPU cores minus one. All tenants together
        /// may run one more. The memory budget can lower the number of argon2id hashes.
        hash_parallel: usize = "0", Kind::Int { min: 0, max: 256 };
        /// Maximum queued password hashes of one tenant. All tenants together may queue a third more. A tenant that has its
        /// fair share gets CONNACK 0x97 (quota exceeded), or status 429 from the admin API.
        hash_queue: usize = "10000", Kind::Int { min: 0, max: 65_536 };
        /// Networks of the HTTP proxies in front of WebSocket listeners, such as "10.0.0.0/8". Their X-Forwarded-For or Forwarded header gives the client's address. Empty: none.
        trusted_proxies: Vec<String> = "", Kind::List;
        /// Replace a stored user's weak password hash with Argon2id after a login. Checking the password then takes about 50 ms of CPU.
        replace_weak_hashes: bool = "false", Kind::Bool;
        /// How often the login databases, HTTP authenticators and authorization services of the node and its tenants are asked again about connected clients.
        recheck_interval: Duration = "1m", Kind::Time { min_ms: 1000, max_ms: DAY };
    }
}

section! {
    /// MQTT protocol features and limits.
    Mqtt {
        /// Largest packet a client may send, header included.
        max_packet_size: u32 = "4MiB", Kind::Size { min: 128, max: 268_435_460 };
        /// Maximum unacknowledged QoS 1 and 2 messages from a client.
        receive_maximum: u16 = "64", Kind::Int { min: 1, max: 65_535 };
        /// Maximum unacknowledged QoS 1 and 2 messages to a client; the client may request fewer.
        max_inflight: u16 = "64", Kind::Int { min: 1, max: 65_535 };
        /// A higher maximum for sessions that end with their connection, which saves CPU time in a fan-in; 0 means none.
        max_inflight_clean: u16 = "0", Kind::Int { min: 0, max: 65_535 };
        /// Highest QoS offered.
        max_qos: u8 = "2", Kind::Int { min: 0, max: 2 };
        /// Maximum inbound topic aliases per client.
        topic_alias_max: u16 = "16", Kind::Int { min: 0, max: 65_535 };
        /// Maximum outbound topic aliases per client; the client may request fewer.
        topic_alias_max_out: u16 = "16", Kind::Int { min: 0, max: 65_535 };
        /// Longest keep alive; a longer one, or none, is replaced by it. MQTT 3.x clients cannot be informed, so a longer one is cut short only if this key differs from its default.
        keep_alive_max: Duration = "1h", Kind::Time { min_ms: SECOND, max_ms: 65_535 * SECOND };
        /// Whether a client may turn keep alive off.
        keep_alive_off: bool = "false", Kind::Bool;
        /// Maximum session expiry; longer values are capped.
        session_expiry_max: Duration = "7d", Kind::Time { min_ms: 0, max_ms: 4_294_967_294 * SECOND };
        /// Maximum message expiry, also applied to messages without one; 0 means no limit.
        message_expiry_max: Duration = "0s", Kind::Time { min_ms: 0, max_ms: 4_294_967_294 * SECOND };
        /// Maximum levels in a topic or filter.
        max_topic_levels: u16 = "128", Kind::Int { min: 1, max: 65_535 };
        /// Maximum bytes in a topic or filter.
        max_topic_bytes: u16 = "4KiB", Kind::Size { min: 1, max: 65_535 };
        /// Offer retained messages.
        retain_available: bool = "true", Kind::Bool;
        /// Offer filters with `+` and `#`.
        wildcard_available: bool = "true", Kind::Bool;
        /// Offer shared subscriptions.
        shared_available: bool = "true", Kind::Bool;
        /// Offer subscription identifiers.
        subscription_id_available: bool = "true", Kind::Bool;
        /// Refuse payloads that are declared as UTF-8 but are not valid UTF-8.
        payload_format_check: bool = "true", Kind::Bool;
        /// Accept MQTT 3.1 and 3.1.1.
        accept_v3: bool = "true", Kind::Bool;
        /// Accept MQTT 5.
        accept_v5: bool = "true", Kind::Bool;
        /// Accept an empty client id and assign one.
        assign_client_id: bool = "true", Kind::Bool;
        /// Time between updates of `$SYS` topics; 0 turns them off.
        sys_interval: Duration = "10s", Kind::Time { min_ms: 0, max_ms: DAY };
        /// For clients that were written for EMQX: treat `$queue/FILTER` as `$share/$queue/FILTER`, delay a publish to `$delayed/SECONDS/TOPIC`, and refuse `$exclusive/`.
        emqx_prefixes: bool = "false", Kind::Bool;
    }
}

choice! {
    /// What happens when an offline session reaches its storage limit.
    WhenFull { DropOldest = "drop-oldest", RefuseNew = "refuse-new" }
}

section! {
    /// Messages stored for offline sessions. The limits apply to each session.
    Offline {
        /// Maximum number of messages.
        max_messages: u64 = "10000", Kind::Int { min: 0, max: u64::MAX };
        /// Maximum number of payload and topic bytes.
        max_bytes: u64 = "64MiB", Kind::Size { min: 0, max: u64::MAX };
        /// Behaviour at the limit: `drop-oldest` drops the session's oldest messages when its client reconnects, and
        /// counts them; `refuse-new` refuses publishes of QoS 1 and 2 that the session would get with 0x97 (MQTT 3.x:
        /// disconnected).
        when_full: WhenFull = "drop-oldest", Kind::Choice(WhenFull::WORDS);
        /// Maximum message age.
        max_age: Duration = "7d", Kind::Time { min_ms: SECOND, max_ms: 3_650 * DAY };
        /// Store QoS 0 messages for subscriptions of QoS 1 and 2 as well. After a crash, or at another edge of a
        /// cluster, some may be redelivered.
        keep_qos0: bool = "false", Kind::Bool;
        /// Maximum number of bytes for an application client, to which `max_messages` and `max_bytes` do not apply.
        application_max_bytes: u64 = "1GiB", Kind::Size { min: 0, max: u64::MAX };
        /// Client IDs that are applications, in all tenants, unless their credential names a type. `*` matches any text.
        application_clients: Vec<String> = "", Kind::List;
    }
}

choice! {
    /// The response to a damaged store at startup.
    OnDamage { Exit = "exit", Salvage = "salvage" }
}

section! {
    /// The embedded store.
    Store {
        /// Guarantee for an acknowledged publish: with `memory` and `stored` it is written to a file; with `synced`
        /// the file is also synced to disk. Single node only.
        durability: Durability = "synced", Kind::Choice(Durability::WORDS);
        /// Size of a journal file.
        segment_size: u64 = "64MiB", Kind::Size { min: MIB, max: GIB };
        /// Journal bytes written between checkpoints of keyed state.
        checkpoint_bytes: u64 = "32MiB", Kind::Size { min: MIB, max: 4 * GIB };
        /// Maximum time until a write that no acknowledgement waits for is synced. A checkpoint of keyed state follows if
        /// the journal has grown by 1 MiB, and otherwise after 120 intervals.
        checkpoint_interval: Duration = "5s", Kind::Time { min_ms: 100, max_ms: HOUR };
        /// Maximum size of the stored messages, retained messages and sessions; beyond it new data is refused with 0x97. At
        /// least four journal files; 0 means until the disk is full.
        max_bytes: u64 = "0", Kind::Size { min: 0, max: u64::MAX };
        /// Disk space that the store leaves free.
        reserve_bytes: u64 = "128MiB", Kind::Size { min: 0, max: u64::MAX };
        /// Size of the in-memory cache of recent messages that sessions read again.
        tail_ring: u64 = "32MiB", Kind::Size { min: MIB, max: 64 * GIB };
        /// Minimum time that messages stay in the log, even if every session has received them. It applies only
        /// while the journal is below 96 MiB and space is not short.
        min_age: Duration = "10m", Kind::Time { min_ms: 0, max_ms: 3_650 * DAY };
        /// Timeout for a store operation, after which its outcome is treated as unknown.
        deadline: Duration = "15s", Kind::Time { min_ms: 100, max_ms: HOUR };
        /// What happens if the store is damaged at startup. `exit` waits for an operator. `salvage` starts on a copy of the
        /// intact data, keeps the original, and raises an alarm that lists the losses. Single node only.
        on_damage: OnDamage = "exit", Kind::Choice(OnDamage::WORDS);
    }
}

section! {
    /// Metrics, health and administration over HTTP.
    Admin {
        /// Listen addresses, each with a port. Empty: the endpoint is disabled.
        bind: Vec<String> = "127.0.0.1:18083", Kind::List;
        /// Bearer token that `/metrics` requires. Empty: the node's series are open, and tenants' series need an API token.
        token: Option<String> = "", Kind::Secret;
        /// Certificate chain in PEM. With `tls_key`, the endpoint serves HTTPS only.
        tls_cert: Option<PathBuf> = "", Kind::Text;
        /// Private key in PEM.
        tls_key: Option<PathBuf> = "", Kind::Text;
        /// The console's URL as browsers see it, including a proxy's sub-path. Single sign-on requires it.
        public_url: Option<String> = "", Kind::Text;
        /// How long a console login lasts.
        login_lifetime: Duration = "12h", Kind::Time { min_ms: 1_000, max_ms: 2_592_000_000 };
    }
}

section! {
    /// Records all input to the core for `mast replay` (docs/replay.md), from process startup. Use `mast record` to
    /// start and stop a recording at runtime.
    Record {
        /// Directory for recordings, one per shard and process start. Empty: nothing is recorded at startup,
        /// and `mast record` writes to `recordings` in the data directory.
        dir: Option<PathBuf> = "", Kind::Text;
        /// Maximum total size of the recordings in the directory, including those of earlier runs. At the limit,
        /// recording stops and the broker keeps running.
        max_bytes: u64 = "256MiB", Kind::Size { min: MIB, max: u64::MAX };
        /// Keep the newest data instead of the oldest: recording continues in a new file, and the oldest files in the
        /// directory are deleted.
        ring: bool = "false", Kind::Bool;
        /// Also record message payloads. Otherwise they are replaced with placeholder bytes.
        payloads: bool = "false", Kind::Bool;
    }
}

section! {
    /// Tenants of this deployment.
    Tenants {
        /// Names of the tenants, besides those that have a section `[tenant.<name>]`.
        names: Vec<String> = "default", Kind::List;
        /// Tenant for clients that authentication does not assign to one. Empty: they are refused.
        default: Option<String> = "default", Kind::Text;
    }
}

const TENANT_RULES_DOC: &str = "Rules of a tenant (`[[tenant.<name>.rule]]`); they are evaluated after those of \
 the node (`[[rule]]`) and before its access control list.";

/// All sections, in the order of the reference.
pub const SECTIONS: &[SectionDef] = &[
    SectionDef::new(&["node"], Node::DOC, Node::KEYS),
    SectionDef::new(&["listener", "*"], ListenerKeys::DOC, ListenerKeys::KEYS),
    SectionDef::new(&["listener", "*", "tls"], Tls::DOC, Tls::KEYS),
    SectionDef::new(&["listener", "*", "proxy"], Proxy::DOC, Proxy::KEYS),
    SectionDef::new(&["listener", "*", "clients"], ListenerClients::DOC, ListenerClients::KEYS),
    SectionDef::new(&["tls"], Tls::DOC, Tls::KEYS),
    SectionDef::new(&["auth"], Auth::DOC, Auth::KEYS),
    SectionDef::new(&["mqtt"], Mqtt::DOC, Mqtt::KEYS),
    SectionDef::new(&["limits"], Limits::DOC, Limits::KEYS),
    SectionDef::new(&["offline"], Offline::DOC, Offline::KEYS),
    SectionDef::new(&["store"], Store::DOC, Store::KEYS),
    SectionDef::new(&["admin"], Admin::DOC, Admin::KEYS),
    SectionDef::new(&["oidc"], Oidc::DOC, Oidc::KEYS),
    SectionDef::new(&["record"], Record::DOC, Record::KEYS),
    SectionDef::new(&["messages"], Messages::DOC, Messages::KEYS),
    SectionDef::new(&["usage"], Usage::DOC, Usage::KEYS),
    SectionDef::new(&["backup"], Backup::DOC, Backup::KEYS),
    SectionDef::new(&["alarms"], Alarms::DOC, Alarms::KEYS),
    SectionDef::new(&["tenants"], Tenants::DOC, Tenants::KEYS),
    SectionDef::new(&["tenant_limits"], tenant_limits::DOC_ALL, &tenant_limits::DEFAULT_KEYS),
    SectionDef::new(&["tenant", "*"], Tenant::DOC, Tenant::KEYS),
    SectionDef::new(&["tenant", "*", "limits"], tenant_limits::DOC_OWN, &tenant_limits::OWN_KEYS),
    SectionDef::new(&["tenant", "*", "rule", "*"], TENANT_RULES_DOC, RuleKeys::KEYS),
    SectionDef::new(&["tenant", "*", "connector", "*"], ConnectorKeys::DOC, ConnectorKeys::KEYS),
    SectionDef::new(&["tenant", "*", "group", "*"], GroupKeys::DOC, GroupKeys::KEYS),
    SectionDef::new(&["tenant", "*", "stream", "*"], StreamKeys::DOC, StreamKeys::KEYS),
    SectionDef::new(&["tenant", "*", "presence"], PresenceKeys::DOC, PresenceKeys::KEYS),
    SectionDef::new(&["connector", "*"], crate::connector::shared::DOC, ConnectorKeys::KEYS).with_selector(),
    SectionDef::new(&["connectors"], Connectors::DOC, Connectors::KEYS),
    SectionDef::new(&["service", "*"], ServiceKeys::DOC, ServiceKeys::KEYS).with_selector(),
    SectionDef::new(&["rule", "*"], RuleKeys::DOC, RuleKeys::KEYS),
    SectionDef::new(&["certificate", "*"], CertificateKeys::DOC, CertificateKeys::KEYS),
    SectionDef::new(&["jwt"], Jwt::DOC, Jwt::KEYS),
    SectionDef::new(&["http_auth"], HttpAuth::DOC, HttpAuth::KEYS),
    SectionDef::new(&["postgres_auth"], PostgresAuth::DOC, PostgresAuth::KEYS),
    SectionDef::new(&["ban", "*"], BanKeys::DOC, BanKeys::KEYS),
    SectionDef::new(&["flapping"], Flapping::DOC, Flapping::KEYS),
    SectionDef::new(&["cluster"], Cluster::DOC, Cluster::KEYS),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_a_valid_default_and_a_description() {
        for section in SECTIONS {
            for key in section.keys() {
                assert!(key.default_value().is_some(), "{:?}.{}", section.path, key.name);
                assert!(key.doc.trim().ends_with('.'), "{:?}.{}", section.path, key.name);
            }
        }
    }

    #[test]
    fn no_section_lists_a_key_twice() {
        for section in SECTIONS {
            let names = std::collections::BTreeSet::from_iter(section.keys().map(|key| key.name));
            assert_eq!(names.len(), section.keys().count(), "{:?}", section.path);
        }
    }
}
