//! The raw client ([`Role::Stranger`]), which sends arbitrary bytes given by the scenario. It tracks only the protocol
//! version of its connection, which it needs to decode the broker's responses.

use super::{Client, Ctx, Wire};
use crate::draw::{Draw, Stream};
use crate::facts::parse_payload;
use crate::oracles::wire::ProtocolChecker;
use crate::scenario::Role;
use mast_core::codec::{self, Packet, Version};
use std::collections::BTreeMap;

/// Prefixes of packets that a client must never send.
const GARBAGE: [&[u8]; 6] = [
    &[0x00, 0x00],
    &[0x36, 0x02, 0x00],
    &[0x60, 0x02, 0x00, 0x01],
    &[0x20, 0x02, 0, 0],
    &[0x82, 0x01, 0x00],
    &[0xFF; 5],
];

/// Generates bytes that are not valid MQTT.
#[must_use]
pub fn garbage(seed: u64) -> Vec<u8> {
    let mut draw = Draw::of(seed, Stream::Garbage);
    let mut bytes = draw.pick(&GARBAGE).to_vec();
    for _ in 0..draw.below(20) {
        bytes.push(draw.below(256) as u8);
    }
    bytes
}

/// What a raw client has inferred from the bytes that it sent.
#[derive(Clone, Debug, Default)]
pub struct RawState {
    /// Bytes sent on the current connection, collected until the protocol version is known.
    sent_prefix: Vec<u8>,
    /// The protocol version in the connection's CONNECT.
    version: Option<Version>,
}

impl Client {
    /// Whether this is a raw client.
    #[must_use]
    pub fn is_raw(&self) -> bool {
        self.spec.role == Role::Stranger
    }

    /// Starts a raw connection with the number `link`.
    pub fn start_raw_connection(&mut self, link: usize) {
        self.lost();
        self.raw.sent_prefix.clear();
        self.raw.version = None;
        self.wire = Some(Wire {
            link,
            online: false,
            buf: Vec::new(),
            judge: ProtocolChecker::new(&self.spec),
            // The third-party decoder needs the protocol version, which is not known yet.
            foreign: None,
            aliases_in: BTreeMap::new(),
            aliases_out: BTreeMap::new(),
            alias_maximum: 0,
            receive_maximum: 0,
            exchange: None,
        });
    }

    /// Inspects bytes that a raw client is about to send, to learn the protocol version.
    pub fn observe_raw_bytes(&mut self, bytes: &[u8]) {
        let raw = &mut self.raw;
        if raw.version.is_some() {
            return;
        }
        raw.sent_prefix.extend_from_slice(bytes);
        let Ok(Some(frame)) = codec::cut(&raw.sent_prefix, u32::MAX) else { return };
        raw.version = codec::connect_version(&frame);
    }

    /// Handles received bytes. They must be valid server packets and contain no message of another tenant.
    pub(super) fn receive_raw(&mut self, ctx: &mut Ctx<'_>, bytes: &[u8]) {
        let Some(wire) = &mut self.wire else { return };
        wire.buf.extend_from_slice(bytes);
        let buf = std::mem::take(&mut wire.buf);
        let mut at = 0;
        while ctx.broken.is_none() {
            match codec::cut(&buf[at..], u32::MAX) {
                Ok(None) => break,
                Ok(Some(frame)) => {
                    at += frame.total;
                    self.check_raw_frame(ctx, &frame);
                }
                Err(violation) => ctx.broken = Some(format!("invalid frame: {violation}")),
            }
        }
        if let Some(wire) = &mut self.wire {
            wire.buf = buf[at..].to_vec();
        }
    }

    fn check_raw_frame(&mut self, ctx: &mut Ctx<'_>, frame: &codec::Frame<'_>) {
        // If the client sent no valid version, the server may respond in any version.
        let versions = self.raw.version.map_or_else(|| Version::ALL.to_vec(), |version| vec![version]);
        let decoded = versions.iter().find_map(|v| codec::decode(frame, *v).ok().map(|p| (*v, p)));
        let Some((version, packet)) = decoded else {
            ctx.broken = Some(format!("packet does not decode: {frame:?}"));
            return;
        };
        if let Err(violation) = codec::check_from_server(&packet, version) {
            ctx.broken = Some(format!("{violation}"));
            return;
        }
        match &packet {
            Packet::Publish(publish) => {
                if let Some((tenant, _, uid)) = parse_payload(publish.payload)
                    && tenant != self.spec.tenant
                {
                    ctx.broken = Some(format!("CANARY: {uid} of tenant {tenant} reached a stranger"));
                }
            }
            Packet::ConnAck(_)
            | Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubRel(_)
            | Packet::PubComp(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp
            | Packet::Disconnect(_)
            | Packet::Auth(_) => {}
            Packet::Connect(_) | Packet::Subscribe(_) | Packet::Unsubscribe(_) | Packet::PingReq => {
                ctx.broken = Some(format!("server sent {packet:?}"));
            }
        }
    }
}
