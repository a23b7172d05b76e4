//! The `[limits]` section: the limits that protect the broker from its clients.

use std::time::Duration;

use super::{kind::Kind, table::section};

const SECOND: u64 = 1_000;
const HOUR: u64 = 3_600 * SECOND;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MAX_COUNT: u64 = 100_000_000;

section! {
    /// Limits that protect the broker.
    Limits {
        /// Largest first packet (CONNECT).
        max_connect_packet: u32 = "128KiB", Kind::Size { min: 128, max: 16 * MIB };
        /// Time from the end of the transport handshakes to a complete CONNECT. Waiting for authentication does not count.
        connect_timeout: Duration = "30s", Kind::Time { min_ms: 100, max_ms: 300 * SECOND };
        /// Time for each of the TLS, WebSocket and PROXY handshakes. For TLS it restarts whenever bytes arrive, up to four times this in total.
        handshake_timeout: Duration = "30s", Kind::Time { min_ms: 100, max_ms: 300 * SECOND };
        /// Time that a packet may take from its first to its last byte, within what keep alive allows. It is checked at least every 30 seconds.
        packet_timeout: Duration = "5m", Kind::Time { min_ms: SECOND, max_ms: HOUR };
        /// Maximum total connections; 0 means what the limit on open files allows.
        max_connections: usize = "0", Kind::Int { min: 0, max: MAX_COUNT };
        /// Maximum connections per tenant; the older name of `tenant_limits.connections`, which takes precedence. 0
        /// means no separate limit.
        max_connections_per_tenant: usize = "0", Kind::Int { min: 0, max: MAX_COUNT };
        /// Maximum connections from one IPv4 address or one IPv6 /64 network; 0 means no separate limit.
        max_connections_per_source: usize = "0", Kind::Int { min: 0, max: MAX_COUNT };
        /// Maximum connections accepted per second, before any handshake.
        accept_rate: u32 = "5000", Kind::Int { min: 1, max: 10_000_000 };
        /// Connections accepted at once beyond the rate.
        accept_burst: u32 = "10000", Kind::Int { min: 1, max: 10_000_000 };
        /// Connections accepted per second from one source (behind a proxy, the original client address); 0 means no
        /// separate limit.
        accept_rate_per_source: u32 = "0", Kind::Int { min: 0, max: 10_000_000 };
        /// Maximum connections before CONNACK (in the TLS, WebSocket or MQTT handshake); beyond it the oldest is
        /// closed.
        max_handshakes: usize = "10000", Kind::Int { min: 1, max: 1_000_000 };
        /// Share of open files that connections before CONNACK may hold, in percent; beyond it the oldest is closed.
        max_unauthenticated_percent: u8 = "50", Kind::Int { min: 1, max: 100 };
        /// File descriptors reserved for the store, the log and administration.
        reserved_files: usize = "128", Kind::Int { min: 16, max: 65_536 };
        /// Connections waiting in the kernel to be accepted.
        backlog: u32 = "4096", Kind::Int { min: 16, max: 65_535 };
        /// Maximum filters in one SUBSCRIBE; additional filters are refused.
        max_filters_per_subscribe: usize = "65536", Kind::Int { min: 1, max: 65_536 };
        /// Maximum subscriptions per session. With several tenants, they may together use 512 bytes of memory for each, or
        /// 16 MiB if that is more, so fewer fit if their filters are long or have wildcards.
        max_subscriptions_per_session: usize = "100000", Kind::Int { min: 1, max: MAX_COUNT };
        /// Maximum levels with `+` in one filter.
        max_plus_per_filter: usize = "16", Kind::Int { min: 0, max: 65_535 };
        /// Maximum nodes of the topic index that the matching of one publish may visit; beyond it the publish is
        /// refused with 0x97 (MQTT 3.x: disconnected; QoS 0: dropped and counted).
        max_match_nodes: u32 = "10000", Kind::Int { min: 100, max: 1_000_000_000 };
        /// Maximum user properties in one packet.
        max_user_properties: usize = "64", Kind::Int { min: 0, max: 65_536 };
        /// Maximum bytes of user properties in one packet.
        max_user_property_bytes: u32 = "8KiB", Kind::Size { min: 0, max: 16 * MIB };
        /// Maximum members of a shared subscription group. In a full group, a persistent session replaces the member that has been offline for the longest time, until that returns.
        max_group_members: usize = "1024", Kind::Int { min: 1, max: 1_000_000 };
        /// Bytes buffered per socket. Further messages wait in the client's queue, but QoS 0 only while memory is plentiful.
        socket_buffer: u32 = "256KiB", Kind::Size { min: 4 * KIB, max: 256 * MIB };
        /// Time that a socket may accept no data before a clean session is disconnected with 0x97. A persistent
        /// session is not disconnected until its keep alive expires.
        stall_timeout: Duration = "30s", Kind::Time { min_ms: SECOND, max_ms: HOUR };
        /// Messages queued in memory for a connected client before it reads from the log.
        max_queued_messages: usize = "1000", Kind::Int { min: 1, max: 1_000_000 };
        /// Bytes queued in memory for a connected client before it reads from the log. QoS 0 is dropped once both this and `max_queued_messages` are reached.
        max_queued_bytes: u64 = "8MiB", Kind::Size { min: 64 * KIB, max: GIB };
        /// Maximum bytes of offline messages per tenant; 0 means no separate limit.
        max_offline_bytes_per_tenant: u64 = "0", Kind::Size { min: 0, max: u64::MAX };
        /// Largest will: topic, properties and payload together.
        max_will_size: u32 = "128KiB", Kind::Size { min: 0, max: 16 * MIB };
        /// Maximum will delay; longer values are capped.
        will_delay_max: Duration = "1d", Kind::Time { min_ms: 0, max_ms: 4_294_967_294 * SECOND };
        /// Wrong passwords, tokens and names per second from one source address, with a burst of ten times the rate.
        /// Retries for a user name that has just failed there have a separate budget of the same size; 0 means no
        /// separate limit.
        login_rate_per_source: u32 = "10", Kind::Int { min: 0, max: 1_000_000 };
        /// Wrong passwords per second for one user of one tenant, with a burst of ten times the rate; 0 means no
        /// separate limit.
        login_rate_per_user: u32 = "10", Kind::Int { min: 0, max: 1_000_000 };
        /// Maximum bytes of a client's certificate chain.
        max_cert_chain: u32 = "16KiB", Kind::Size { min: KIB, max: 64 * KIB };
        /// Maximum bytes of a WebSocket upgrade request.
        max_http_header: u32 = "8KiB", Kind::Size { min: KIB, max: 64 * KIB };
        /// Maximum body size of an admin request, except for a user import.
        max_admin_body: u32 = "1MiB", Kind::Size { min: KIB, max: 64 * MIB };
        /// Maximum tenants with their own metric series. The rest are aggregated as the tenant `_other`; each
        /// tenant's own metrics are available at /metrics with that tenant's token.
        max_tenant_labels: usize = "200", Kind::Int { min: 0, max: 100_000 };
        /// Maximum connections to the admin endpoint, across all its addresses. At the limit, a new connection
        /// replaces one without an authenticated request, which may still finish one request. Global requests get 429 at twice
        /// the limit, and tenants' requests share three quarters of it. 32 times as many can publish or wait for a device's reply.
        /// Changes require a restart.
        max_admin_connections: usize = "64", Kind::Int { min: 4, max: 65_536 };
        /// Timeout for receiving request headers on the admin endpoint, including between requests on one connection.
        /// Changes require a restart.
        admin_timeout: Duration = "10s", Kind::Time { min_ms: 100, max_ms: 300 * SECOND };
        /// Maximum characters of client-supplied text in one log line.
        max_log_text: usize = "256", Kind::Int { min: 16, max: 65_536 };
        /// Limit on resident memory; 0 means the control group's limit, or the machine's memory. Caches and queues are sized
        /// from it at startup.
        memory_budget: u64 = "0", Kind::Size { min: 0, max: u64::MAX };
        /// Percent of the budget at which CONNECT is refused with 0x89 (server busy).
        memory_refuse_percent: u8 = "80", Kind::Int { min: 1, max: 100 };
        /// Percent of the budget at which the broker stops reading from connections that have published.
        memory_pause_percent: u8 = "90", Kind::Int { min: 1, max: 100 };
        /// Percent of the budget at which the QoS 0 consumers with the largest backlog in bytes are disconnected, an
        /// eighth of them twice per second.
        memory_cut_percent: u8 = "95", Kind::Int { min: 1, max: 100 };
    }
}
