//! A common interface to three third-party ("foreign") MQTT codecs: each decodes a packet and, where possible, encodes
//! it again.
//!
//! None of them checks everything or is always right, so each counts as one vote.

use bytes::BytesMut;
use mast_core::codec::{PacketType, Version};
use mqtt_protocol_core::mqtt::packet::{GenericPacketTrait, v3_1_1, v5_0};
use mqtt_protocol_core::mqtt::result_code::MqttError;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use tokio_util::codec::{Decoder, Encoder};

/// A third-party codec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// mqttbytes 0.6, for 3.1.1 and 5.
    MqttBytes,
    /// rmqtt-codec 0.3, for 3.1, 3.1.1 and 5.
    Rmqtt,
    /// mqtt-protocol-core 0.7, for 3.1.1 and 5.
    ProtocolCore,
}

/// The result of decoding one packet with a third-party codec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Accepted. Contains the re-encoded packet if this codec's encoder is trusted.
    Accepted(Option<Vec<u8>>),
    /// Rejected, or the codec asked for more bytes although the packet is complete.
    Refused(String),
    /// The codec panicked, so it has no vote.
    Panicked,
    /// The codec does not support this version or packet type.
    NotAsked,
}

thread_local! {
    static IN_FOREIGN_CODEC: Cell<bool> = const { Cell::new(false) };
}

/// Skips the panic hook while a third-party codec runs. The fuzzer's hook would abort before the panic could be caught.
fn quiet_foreign_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IN_FOREIGN_CODEC.get() {
                previous_hook(info);
            }
        }));
    });
}

impl Foreign {
    /// All codecs.
    pub const ALL: [Foreign; 3] = [Foreign::MqttBytes, Foreign::Rmqtt, Foreign::ProtocolCore];

    /// Decodes one complete packet, whose body starts at offset `body`.
    #[must_use]
    pub fn try_decode(self, packet: &[u8], body: usize, version: Version) -> Verdict {
        quiet_foreign_panics();
        IN_FOREIGN_CODEC.set(true);
        let verdict = catch_unwind(AssertUnwindSafe(|| match (self, version) {
            (Foreign::MqttBytes, Version::V5) => mqttbytes_v5(packet),
            (Foreign::MqttBytes, Version::V311) => mqttbytes_v4(packet),
            (Foreign::Rmqtt, Version::V5) => rmqtt(&mut rmqtt_codec::v5::Codec::default(), packet),
            (Foreign::Rmqtt, Version::V311 | Version::V31) => {
                rmqtt(&mut rmqtt_codec::v3::Codec::default(), packet)
            }
            (Foreign::ProtocolCore, Version::V5) => core_v5(packet[0], &packet[body..]),
            (Foreign::ProtocolCore, Version::V311) => core_v311(packet[0], &packet[body..]),
            (Foreign::MqttBytes | Foreign::ProtocolCore, Version::V31) => Verdict::NotAsked,
        }));
        IN_FOREIGN_CODEC.set(false);
        verdict.unwrap_or(Verdict::Panicked)
    }
}

fn mqttbytes_v5(packet: &[u8]) -> Verdict {
    // mqttbytes does not support AUTH, and prints to stderr when it decodes UNSUBSCRIBE.
    if matches!(PacketType::of_first_byte(packet[0]), Some(PacketType::Auth | PacketType::Unsubscribe)) {
        return Verdict::NotAsked;
    }
    match mqttbytes::v5::read(&mut BytesMut::from(packet), usize::MAX) {
        Ok(_) => Verdict::Accepted(None),
        Err(error) => Verdict::Refused(error.to_string()),
    }
}

fn mqttbytes_v4(packet: &[u8]) -> Verdict {
    match mqttbytes::v4::read(&mut BytesMut::from(packet), usize::MAX) {
        Ok(_) => Verdict::Accepted(None),
        Err(error) => Verdict::Refused(error.to_string()),
    }
}

fn rmqtt<C, P>(codec: &mut C, packet: &[u8]) -> Verdict
where
    C: Decoder<Item = (P, u32), Error = rmqtt_codec::error::DecodeError>
        + Encoder<P, Error = rmqtt_codec::error::EncodeError>,
{
    match codec.decode(&mut BytesMut::from(packet)) {
        Ok(Some((decoded, _))) => {
            let mut reencoded = BytesMut::new();
            Verdict::Accepted(codec.encode(decoded, &mut reencoded).ok().map(|()| reencoded.to_vec()))
        }
        Ok(None) => Verdict::Refused(String::from("waits for more")),
        Err(error) => Verdict::Refused(format!("{error:?}")),
    }
}

fn core_verdict<P: GenericPacketTrait>(parsed: Result<(P, usize), MqttError>, len: usize) -> Verdict {
    match parsed {
        Ok((packet, used)) if used == len => Verdict::Accepted(Some(packet.to_continuous_buffer())),
        Ok(_) => Verdict::Refused(String::from("bytes are left over")),
        Err(error) => Verdict::Refused(format!("{error:?}")),
    }
}

fn core_v5(first: u8, body: &[u8]) -> Verdict {
    let Some(packet_type) = PacketType::of_first_byte(first) else { return Verdict::NotAsked };
    let n = body.len();
    match packet_type {
        PacketType::Connect => core_verdict(v5_0::Connect::parse(body), n),
        PacketType::ConnAck => core_verdict(v5_0::Connack::parse(body), n),
        PacketType::Publish => core_verdict(v5_0::Publish::parse(first & 15, body.into()), n),
        PacketType::PubAck => core_verdict(v5_0::Puback::parse(body), n),
        PacketType::PubRec => core_verdict(v5_0::Pubrec::parse(body), n),
        PacketType::PubRel => core_verdict(v5_0::Pubrel::parse(body), n),
        PacketType::PubComp => core_verdict(v5_0::Pubcomp::parse(body), n),
        PacketType::Subscribe => core_verdict(v5_0::Subscribe::parse(body), n),
        PacketType::SubAck => core_verdict(v5_0::Suback::parse(body), n),
        PacketType::Unsubscribe => core_verdict(v5_0::Unsubscribe::parse(body), n),
        PacketType::UnsubAck => core_verdict(v5_0::Unsuback::parse(body), n),
        PacketType::PingReq => core_verdict(v5_0::Pingreq::parse(body), n),
        PacketType::PingResp => core_verdict(v5_0::Pingresp::parse(body), n),
        PacketType::Disconnect => core_verdict(v5_0::Disconnect::parse(body), n),
        PacketType::Auth => core_verdict(v5_0::Auth::parse(body), n),
    }
}

fn core_v311(first: u8, body: &[u8]) -> Verdict {
    let Some(packet_type) = PacketType::of_first_byte(first) else { return Verdict::NotAsked };
    let n = body.len();
    match packet_type {
        PacketType::Connect => core_verdict(v3_1_1::Connect::parse(body), n),
        PacketType::ConnAck => core_verdict(v3_1_1::Connack::parse(body), n),
        PacketType::Publish => core_verdict(v3_1_1::Publish::parse(first & 15, body.into()), n),
        PacketType::PubAck => core_verdict(v3_1_1::Puback::parse(body), n),
        PacketType::PubRec => core_verdict(v3_1_1::Pubrec::parse(body), n),
        PacketType::PubRel => core_verdict(v3_1_1::Pubrel::parse(body), n),
        PacketType::PubComp => core_verdict(v3_1_1::Pubcomp::parse(body), n),
        PacketType::Subscribe => core_verdict(v3_1_1::Subscribe::parse(body), n),
        PacketType::SubAck => core_verdict(v3_1_1::Suback::parse(body), n),
        PacketType::Unsubscribe => core_verdict(v3_1_1::Unsubscribe::parse(body), n),
        PacketType::UnsubAck => core_verdict(v3_1_1::Unsuback::parse(body), n),
        PacketType::PingReq => core_verdict(v3_1_1::Pingreq::parse(body), n),
        PacketType::PingResp => core_verdict(v3_1_1::Pingresp::parse(body), n),
        PacketType::Disconnect => core_verdict(v3_1_1::Disconnect::parse(body), n),
        PacketType::Auth => Verdict::NotAsked,
    }
}
