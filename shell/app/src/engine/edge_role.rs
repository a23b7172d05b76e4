//! The edge role, alone or with a core node in the same process: a broker on the cluster's store.

use crate::engine::{AllInOne, Clustered};
use crate::serve::{Context, Engine, LivenessCheck};
use mast_base::clock::Clock;
use mast_cluster::certificates::CertificateWatch;
use mast_cluster::conf::server_name;
use mast_cluster::link::{Guard, Link};
use mast_config::kind::Value;
use mast_config::table::is_default;
use mast_config::{Cluster, Config};
use mast_nats::NatsOptions;
use mast_nats::options::Resize;
use mast_nats::plan;
use std::sync::Arc;

/// The engine of an edge.
pub struct Edge {
    broker: AllInOne,
    link: Guard,
    max_packet: u32,
    _certificates: Option<CertificateWatch>,
}

/// Lowers `mqtt.max_packet_size` to a size that NATS can carry.
fn fit_packets(config: &Arc<Config>, max_packet: u32) -> Arc<Config> {
    let mut config = Arc::clone(config);
    if config.mqtt.max_packet_size > max_packet {
        mast_base::warn!(max_packet, "mqtt.max_packet_size lowered to fit the NATS server's max_payload");
        Arc::make_mut(&mut config).mqtt.max_packet_size = max_packet;
    }
    config
}

/// The options with which the edge `name` opens the cluster's store.
pub(super) fn stream_options(config: &Config, name: &str, link: Link) -> Result<NatsOptions, String> {
    let mut stream = NatsOptions::new(&[], name, Arc::new(Clock::wall));
    stream.servers = link.servers;
    stream.leaf = link.leaf;
    stream.login = link.login;
    if config.cluster.nats.is_some() {
        stream.external = Some(mast_nats::external::access(&config.cluster).map_err(|e| e.to_string())?);
    }
    stream.domain = link.domain;
    // Several clusters may share one NATS deployment.
    stream.root.clone_from(&config.cluster.name);
    stream.replicas = link.replicas;
    stream.max_bytes = link.max_bytes;
    stream.resize = match config.cluster.nats {
        None => Resize::Set,
        Some(_) if !is_default(Cluster::KEYS, "max_bytes", Value::Size(link.max_bytes)) => Resize::Raise,
        Some(_) => Resize::Keep,
    };
    stream.max_subject = link.max_subject;
    if config.limits.max_offline_bytes_per_tenant > 0 {
        stream.tenant_bytes = config.limits.max_offline_bytes_per_tenant;
    }
    stream.max_age = config.offline.max_age;
    stream.ring_bytes = usize::try_from(config.store.tail_ring)
        .unwrap_or(usize::MAX)
        .min(mast_config::budget::Budget::of(config).share(16));
    Ok(stream)
}

impl Edge {
    /// Connects to NATS, waits for the cluster and opens its store. It blocks until that is done.
    ///
    /// # Errors
    /// A message with the cause and a hint.
    pub fn start(mut context: Context) -> Result<Edge, String> {
        let config = Arc::clone(&context.config);
        let certificates = CertificateWatch::start(&config.cluster, &context.metrics, &context.health)?;
        let (link, guard) = super::moving::connect(&context)?;
        let max_packet =
            u32::try_from(plan::max_packet(link.max_payload, link.max_subject).max(128)).unwrap_or(u32::MAX);
        context.config = fit_packets(&config, max_packet);
        let stream = stream_options(&config, &server_name(&config), link)?;
        let (lease, grace) = (config.cluster.lease, config.cluster.grace);
        let broker = AllInOne::start_edge(context, Clustered { stream, lease, grace })?;
        Ok(Edge { broker, link: guard, max_packet, _certificates: certificates })
    }
}

impl Engine for Edge {
    async fn ready(&mut self) -> Result<(), String> {
        self.broker.ready().await
    }

    /// The check behind the service manager's watchdog: whether the broker's threads are making progress.
    fn pulse(&self) -> LivenessCheck {
        self.broker.pulse()
    }

    async fn check_reload(&self, config: &Config) -> Result<(), String> {
        self.broker.check_reload(config).await
    }

    fn reload(&mut self, config: &Arc<Config>) -> Vec<String> {
        self.broker.reload(&fit_packets(config, self.max_packet))
    }

    async fn drain(&mut self) {
        self.broker.drain().await;
        // The store is closed now, so the link is no longer needed.
        self.link.drain().await;
    }

    fn drain_failure(&mut self) -> Option<String> {
        self.broker.drain_failure()
    }

    async fn failed(&mut self) -> String {
        tokio::select! {
            reason = self.broker.failed() => reason,
            reason = self.link.failed() => reason,
        }
    }
}
