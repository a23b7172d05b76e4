//! The packet trace of one client: its newest packets, kept in memory for a limited time.

use mast_core::ids::TenantId;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use utoipa::ToSchema;

/// A trace keeps this many of the newest packets.
const MAX_PACKETS: usize = 1000;
const MAX_TOPIC_BYTES: usize = 512;

/// A packet. Passwords and authentication data are omitted.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct TracedPacket {
    /// Counts from 1 on each node.
    number: u64,
    node: Option<String>,
    /// Milliseconds since the epoch.
    at: u64,
    /// `in` from the client, or `out`.
    direction: &'static str,
    /// The packet type, or `CLOSED` for the end of the connection.
    packet: &'static str,
    size: usize,
    detail: String,
    #[serde(skip)]
    payload: Option<TracedPayload>,
}

/// The start of a message's payload, which only some callers may see.
#[derive(Clone, Debug)]
pub struct TracedPayload {
    /// `None` if the packet has a Topic Alias instead, or the topic is too long to keep.
    topic: Option<String>,
    text: String,
}

impl TracedPayload {
    pub fn new(topic: &str, text: String) -> TracedPayload {
        TracedPayload { topic: (1..=MAX_TOPIC_BYTES).contains(&topic.len()).then(|| topic.to_owned()), text }
    }
}

/// The packets of a client, shared by its shard and the admin API.
#[derive(Debug)]
pub struct Trace {
    pub tenant: TenantId,
    pub client: String,
    node: Option<String>,
    until_ms: AtomicU64,
    packets: Mutex<VecDeque<TracedPacket>>,
}

impl Trace {
    pub fn new(tenant: TenantId, client: &str, node: Option<String>, until_ms: u64) -> Trace {
        Trace {
            tenant,
            client: client.to_owned(),
            node,
            until_ms: until_ms.into(),
            packets: Mutex::default(),
        }
    }

    pub fn until_ms(&self) -> u64 {
        self.until_ms.load(Relaxed)
    }

    pub fn stop(&self, now_ms: u64) {
        self.until_ms.fetch_min(now_ms, Relaxed);
    }

    /// Whether it has a packet from up to this time.
    pub fn has_packets_until(&self, until_ms: u64) -> bool {
        self.packets.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|packet| packet.at <= until_ms)
    }

    /// Removes the payloads of the packets from up to this time.
    pub fn erase_payloads(&self, until_ms: u64) {
        let mut packets = self.packets.lock().unwrap_or_else(PoisonError::into_inner);
        for packet in packets.iter_mut().filter(|packet| packet.at <= until_ms) {
            packet.payload = None;
        }
    }

    /// `may_read` decides by a message's topic, if that is known, whether its payload is shown.
    pub fn packets(&self, may_read: impl Fn(Option<&str>) -> bool) -> Vec<TracedPacket> {
        let mut packets = Vec::from(self.packets.lock().unwrap_or_else(PoisonError::into_inner).clone());
        for packet in &mut packets {
            if let Some(TracedPayload { topic, text }) = packet.payload.take() {
                packet
                    .detail
                    .extend([" payload=", if may_read(topic.as_deref()) { &text } else { "(withheld)" }]);
            }
        }
        packets
    }

    pub fn push(
        &self,
        at: u64,
        inbound: bool,
        size: usize,
        (packet, detail): (&'static str, String),
        payload: Option<TracedPayload>,
    ) {
        let mut packets = self.packets.lock().unwrap_or_else(PoisonError::into_inner);
        let number = packets.back().map_or(1, |last| last.number + 1);
        if packets.len() == MAX_PACKETS {
            packets.pop_front();
        }
        packets.push_back(TracedPacket {
            number,
            node: self.node.clone(),
            at,
            direction: if inbound { "in" } else { "out" },
            packet,
            size,
            detail,
            payload,
        });
    }
}
