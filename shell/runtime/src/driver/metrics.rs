//! The metrics of the shards, the store and authentication.

use crate::driver::{ShardHandle, ShardSetup};
use crate::store_handle::StoreHandle;
use mast_core::sys::discards::DiscardTotals;
use mast_core::sys::drops::DropTotals;
use mast_core::sys::{CUTS, Counters, DROPS, FILTER_REFUSALS, REFUSALS, TenantCounters, TenantUsage};
use mast_core::tenant::limits::{LIMITS, Row};
use mast_net::auth::AuthState;
use mast_obs::Metrics;
use mast_obs::metrics::Samples;
use mast_store::LogUse;
use mast_store::stats::SYNC_BUCKETS;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

/// Registers these metrics. At most `max_tenants` tenants get their own series.
pub fn register(
    metrics: &Metrics,
    shards: &[ShardHandle],
    store: &StoreHandle,
    auth: &Arc<AuthState>,
    max_tenants: usize,
) {
    let setups: Vec<Arc<ShardSetup>> = shards.iter().map(|s| Arc::clone(&s.setup)).collect();
    let client = store.clone();
    metrics.register(move |out| shard_samples(&setups, &client, max_tenants, out));
    let client = store.clone();
    metrics.register(move |out| store_samples(&client, out));
    auth.bans.register(metrics);
    let servers = Arc::clone(auth);
    metrics.register(move |out| {
        let counts = servers.http_counts();
        for (reason, value) in [
            ("accepted", &counts.accepted),
            ("refused", &counts.refused),
            ("unknown", &counts.unknown),
            ("unavailable", &counts.unavailable),
            ("cached", &counts.remembered),
        ] {
            let help = "Clients checked against an authentication server, by outcome.";
            let value = value.load(Ordering::Relaxed);
            out.counter("mast_http_auth_total", help, &[("reason", reason)], value);
        }
    });
    let auth = Arc::clone(auth);
    metrics.register(move |out| {
        let Some(passwords) = auth.has_passwords().then(|| auth.verifier()) else { return };
        let counts = &passwords.counts;
        for (reason, value) in [
            ("accepted", &counts.accepted),
            ("refused", &counts.refused),
            ("busy", &counts.busy),
            ("cached", &counts.cache_hits),
        ] {
            let value = value.load(Ordering::Relaxed);
            out.counter("mast_logins_total", "Password checks by outcome.", &[("reason", reason)], value);
        }
    });
}

/// The label under which the remaining tenants are summed. It is not a valid tenant name.
pub const OTHER: &str = "_other";

fn shard_samples(setups: &[Arc<ShardSetup>], store: &StoreHandle, max_tenants: usize, out: &mut Samples) {
    let mut sum = Counters::default();
    let mut tenants: BTreeMap<String, TenantCounters> = BTreeMap::new();
    let mut usage: BTreeMap<String, TenantUsage> = BTreeMap::new();
    let mut discarded: BTreeMap<String, DiscardTotals> = BTreeMap::new();
    let mut dropped: BTreeMap<String, DropTotals> = BTreeMap::new();
    let mut receipts: BTreeMap<&str, u64> = BTreeMap::new();
    for setup in setups {
        let published = setup.published.lock().unwrap_or_else(PoisonError::into_inner).clone();
        add(&mut sum, &published.counters);
        for (status, count) in published.receipts {
            *receipts.entry(status).or_default() += count;
        }
        // Tenants are ordered by ID, so a tenant keeps its series when others are added.
        for (n, (name, counters)) in published.tenants.into_iter().enumerate() {
            let name = if n < max_tenants { name } else { OTHER.to_owned() };
            add_tenant(tenants.entry(name).or_default(), &counters);
        }
        // Limits cannot be summed across tenants, so those of the remaining tenants appear only in the API.
        for (name, part) in published.usage {
            usage.entry(name).or_default().add(&part);
        }
        for (name, totals, discards) in published.dropped {
            let name = if tenants.contains_key(&name) { name } else { OTHER.to_owned() };
            discarded.entry(name.clone()).or_default().add(&discards);
            dropped.entry(name).or_default().add(&totals);
        }
    }
    let directions = |out: &mut Samples, name, help, received, sent| {
        out.counter(name, help, &[("direction", "in")], received);
        out.counter(name, help, &[("direction", "out")], sent);
    };
    directions(out, "mast_publish_total", "PUBLISH packets.", sum.publish_in, sum.publish_out);
    directions(out, "mast_bytes_total", "MQTT bytes.", sum.bytes_in, sum.bytes_out);
    for (name, help, value) in [
        ("mast_connects_total", "Connections admitted.", sum.connects),
        ("mast_disconnects_total", "Admitted connections that ended.", sum.disconnects),
        ("mast_connects_refused_total", "CONNECTs refused after authentication.", sum.refused),
        ("mast_takeovers_total", "Connections whose session was taken over.", sum.takeovers),
        ("mast_clients_moved_total", "Clients that a drain sent to other edges.", sum.moved),
        ("mast_violations_total", "Connections closed for a protocol error.", sum.violations),
        ("mast_appended_total", "Messages submitted to the log.", sum.appended),
        ("mast_spilled_total", "Messages put into the log for a slow clean session.", sum.spilled),
        ("mast_replayed_total", "Messages read back from the log.", sum.replayed),
        (
            "mast_store_failures_total",
            "Store operations that were refused or got no response.",
            sum.store_failures,
        ),
        (
            "mast_match_over_budget_total",
            "Topics whose matching visited more than limits.max_match_nodes nodes.",
            sum.match_over_budget,
        ),
        ("mast_tenant_canary_total", "Deliveries blocked at a tenant boundary. Must stay 0.", sum.canary),
    ] {
        out.counter(name, help, &[], value);
    }
    for (status, count) in receipts {
        out.counter("mast_receipts_total", "Receipts stored for commands.", &[("status", status)], count);
    }
    for (cut, word) in CUTS {
        let help = "Connections closed by the broker without a protocol error.";
        out.counter("mast_connections_cut_total", help, &[("reason", word)], sum.cuts[cut as usize]);
    }
    for (refused, word) in FILTER_REFUSALS {
        let value = sum.filters_refused[refused as usize];
        out.counter("mast_subscribe_refused_total", "Filters refused in SUBACK.", &[("reason", word)], value);
    }
    let help = "Offline sessions whose queue is full (offline.when_full = \"refuse-new\").";
    out.gauge("mast_offline_full_sessions", help, &[], sum.offline_full);
    for (refused, word) in REFUSALS {
        let help = "QoS 1 and 2 publishes refused by a limit, before anything was stored or delivered.";
        let value = sum.refusals[refused as usize];
        out.counter("mast_publish_refused_total", help, &[("reason", word)], value);
    }
    usage.retain(|name, _| tenants.contains_key(name));
    limit_samples(&usage, &store.log_use(), out);
    for (name, counters) in &tenants {
        tenant_samples(name, counters, out);
    }
    for (name, totals) in &dropped {
        drop_samples(name, totals, out);
    }
    for (name, totals) in &discarded {
        discard_samples(name, totals, out);
    }
}

/// Adds one shard's counters for a tenant to the total.
pub fn add_tenant(total: &mut TenantCounters, counters: &TenantCounters) {
    total.connected += counters.connected;
    total.sessions += counters.sessions;
    total.subscriptions += counters.subscriptions;
    total.retained += counters.retained;
    total.publish_in += counters.publish_in;
    total.publish_bytes_in += counters.publish_bytes_in;
    total.publish_out += counters.publish_out;
}

/// Writes the series of one tenant.
pub fn tenant_samples(name: &str, t: &TenantCounters, out: &mut Samples) {
    let labels = [("tenant", name)];
    out.gauge("mast_tenant_connections", "Connected clients.", &labels, t.connected);
    out.gauge("mast_tenant_sessions", "Sessions, connected or not.", &labels, t.sessions);
    out.gauge("mast_tenant_subscriptions", "Subscriptions.", &labels, t.subscriptions);
    out.gauge("mast_tenant_retained", "Retained messages.", &labels, t.retained);
    out.counter("mast_tenant_publish_total", "PUBLISH packets received.", &labels, t.publish_in);
    out.counter("mast_tenant_bytes_total", "Payload bytes received.", &labels, t.publish_bytes_in);
    out.counter("mast_tenant_sent_total", "PUBLISH packets sent.", &labels, t.publish_out);
}

/// Writes a tenant's dropped messages, by reason and QoS.
pub fn drop_samples(name: &str, totals: &DropTotals, out: &mut Samples) {
    for ((_, reason), by_qos) in DROPS.iter().zip(totals.0) {
        for (qos, count) in ["0", "1", "2", "unknown"].into_iter().zip(by_qos).filter(|(_, n)| *n > 0) {
            let labels = [("tenant", name), ("reason", reason), ("qos", qos)];
            out.counter("mast_dropped_total", "Messages not delivered.", &labels, count);
        }
    }
}

/// Writes a tenant's discarded backlogs as further drop reasons.
pub fn discard_samples(name: &str, totals: &DiscardTotals, out: &mut Samples) {
    for (cause, count) in totals.iter() {
        let labels = [("tenant", name), ("reason", cause.as_str()), ("qos", "unknown")];
        out.counter("mast_dropped_total", "Messages not delivered.", &labels, count);
    }
}

/// Writes each tenant's limits, its usage and how often it reached them. `log` holds the size of each tenant's log.
fn limit_samples(usage: &BTreeMap<String, TenantUsage>, log: &BTreeMap<String, LogUse>, out: &mut Samples) {
    for (name, tenant) in usage {
        let own_log = log.get(name).copied().unwrap_or_default();
        for def in &LIMITS {
            let labels = [("tenant", name.as_str()), ("limit", def.name)];
            let (mut enforced, mut observed) =
                (tenant.hits.enforced[def.row as usize], tenant.hits.observed[def.row as usize]);
            let mut used = tenant.usage.of(def.row);
            if def.row == Row::LogBytes {
                (used, enforced, observed) = (Some(own_log.bytes), own_log.enforced, own_log.observed);
            }
            let limit = tenant.limit(def.row);
            if let Some(limit) = limit {
                out.gauge("mast_tenant_limit", "Tenant limits.", &labels, limit.value);
            }
            if let Some(used) = used {
                out.gauge("mast_tenant_usage", "Usage of tenants with limits.", &labels, used);
            }
            if limit.is_none() && enforced == 0 && observed == 0 {
                continue;
            }
            for (mode, value) in [("enforced", enforced), ("observed", observed)] {
                let help = "Times that a tenant reached a limit; observed: nothing was refused or throttled.";
                let labels = [("tenant", name.as_str()), ("limit", def.name), ("mode", mode)];
                out.counter("mast_tenant_limit_hits_total", help, &labels, value);
            }
        }
    }
}

fn add(sum: &mut Counters, other: &Counters) {
    sum.publish_in += other.publish_in;
    sum.publish_out += other.publish_out;
    sum.bytes_in += other.bytes_in;
    sum.bytes_out += other.bytes_out;
    sum.appended += other.appended;
    sum.spilled += other.spilled;
    sum.replayed += other.replayed;
    sum.connects += other.connects;
    sum.disconnects += other.disconnects;
    sum.refused += other.refused;
    sum.takeovers += other.takeovers;
    sum.moved += other.moved;
    sum.violations += other.violations;
    sum.store_failures += other.store_failures;
    sum.canary += other.canary;
    sum.match_over_budget += other.match_over_budget;
    sum.offline_full += other.offline_full;
    let others = other.refusals.iter().chain(&other.cuts).chain(&other.filters_refused);
    let mine = sum.refusals.iter_mut().chain(&mut sum.cuts).chain(&mut sum.filters_refused);
    for (mine, theirs) in mine.zip(others) {
        *mine += theirs;
    }
}

fn store_samples(client: &StoreHandle, out: &mut Samples) {
    let help = "Messages refused because their tenant had used its share of the store.";
    out.counter("mast_storage_share_refusals_total", help, &[], client.share_refusals().total());
    if let StoreHandle::Own(store) = client {
        let help = "Journal writes that went through io_uring instead of the writer thread.";
        out.counter("mast_store_direct_writes_total", help, &[], store.direct_writes());
    }
    let Some(stats) = client.stats() else { return };
    for (name, help, value) in [
        ("mast_store_commits_total", "Commits applied.", stats.commits),
        ("mast_store_appends_total", "Messages appended.", stats.appends),
        ("mast_store_batches_total", "Journal writes; each batches all pending commits.", stats.batches),
        ("mast_store_journal_bytes_total", "Bytes written to the journal.", stats.journal_bytes),
        ("mast_store_moved_bytes_total", "Bytes rewritten to free segments.", stats.moved_bytes),
        ("mast_store_checkpoint_bytes_total", "Bytes written to the checkpoint.", stats.state_bytes),
        ("mast_store_checkpoints_total", "Checkpoints.", stats.checkpoints),
        ("mast_store_checkpoint_failures_total", "Checkpoints that failed.", stats.checkpoint_failures),
        ("mast_store_reads_total", "Reads completed.", stats.reads),
        ("mast_store_read_entries_total", "Messages returned to readers.", stats.read_entries),
        ("mast_store_damage_total", "Damaged locations found in the journal.", stats.damage),
        (
            "mast_store_read_disk_total",
            "Messages returned to readers that came from disk.",
            stats.read_from_disk,
        ),
    ] {
        out.counter(name, help, &[], value);
    }
    for (reason, value) in [
        ("conflict", stats.conflicts),
        ("full", stats.refused_full),
        ("unavailable", stats.refused_unavailable),
        ("unknown", stats.unknown),
    ] {
        let labels = [("reason", reason)];
        out.counter(
            "mast_store_refused_total",
            "Commits that failed or whose outcome is unknown.",
            &labels,
            value,
        );
    }
    for (name, help, value) in [
        ("mast_store_segments", "Journal segments in use.", stats.segments),
        ("mast_store_log_messages", "Messages in the log.", stats.log_entries),
        ("mast_store_index_bytes", "Memory of the log's index.", stats.index_bytes),
        ("mast_store_keys", "Keys.", stats.keys),
        ("mast_store_queue_bytes", "Bytes of queued requests.", stats.queue_bytes),
    ] {
        out.gauge(name, help, &[], value);
    }
    let bounds: Vec<f64> = SYNC_BUCKETS.iter().map(|us| *us as f64 / 1e6).collect();
    let sum = stats.sync_micros as f64 / 1e6;
    let help = "Duration of a journal sync.";
    out.histogram("mast_store_sync_seconds", help, &[], &bounds, &stats.sync_buckets, sum);
    let health = client.health();
    let writable = u64::from(health.writable && !health.full);
    out.gauge("mast_store_writable", "1 if the store accepts messages.", &[], writable);
}
