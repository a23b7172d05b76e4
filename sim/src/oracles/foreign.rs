//! Checks every byte that the server sends with an independent decoder (mqtt-protocol-core). It frames the stream itself and
//! must see the same packets as mast's decoder. This catches a misreading of the specification that mast's encoder and
//! decoder share.
//!
//! The independent codec has no known deviation for packets that the broker sends. It is too lax in two ways: it accepts an
//! MQTT 5 PUBLISH that ends before its property length (against section 3.3.2.3.1), and it checks fixed header flags only
//! for PUBLISH (against [MQTT-2.1.3-1]). Each packet is therefore also re-encoded and compared byte by byte.
//!
//! In this file, `ours` is a packet as mast decoded it, and `theirs` is the same packet from the independent decoder.

use mast_core::codec::{Ack, Packet, Publish, Reason, SubAck};
use mqtt_protocol_core::mqtt::common::Cursor;
use mqtt_protocol_core::mqtt::connection::{PacketBuildResult, PacketBuilder, PacketData, RawPacket};
use mqtt_protocol_core::mqtt::packet::{Property, v3_1_1, v5_0};
use mqtt_protocol_core::mqtt::result_code::MqttError;
use std::collections::VecDeque;
use std::fmt;

/// The independent decoder of one connection.
pub struct IndependentDecoder {
    builder: PacketBuilder,
    v5: bool,
    /// Packets that it has framed and that have not been compared yet.
    frames: VecDeque<RawPacket>,
}

impl fmt::Debug for IndependentDecoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndependentDecoder")
            .field("v5", &self.v5)
            .field("frames", &self.frames.len())
            .finish()
    }
}

impl IndependentDecoder {
    /// Creates the decoder for a client whose maximum packet size is `max_packet` bytes (0 for no limit).
    #[must_use]
    pub fn new(v5: bool, max_packet: u32) -> IndependentDecoder {
        let builder = match max_packet {
            0 => PacketBuilder::new(),
            most => PacketBuilder::with_maximum_packet_size(most),
        };
        IndependentDecoder { builder, v5, frames: VecDeque::new() }
    }

    /// Frames the next bytes from the server.
    ///
    /// # Errors
    /// Describes why the bytes are not a valid MQTT frame.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut cursor = Cursor::new(bytes);
        loop {
            match self.builder.feed(&mut cursor) {
                PacketBuildResult::Complete(packet) => self.frames.push_back(packet),
                PacketBuildResult::Incomplete => return Ok(()),
                PacketBuildResult::Error(error) => {
                    return Err(format!("the independent decoder rejects the frame: {error:?}"));
                }
            }
        }
    }

    /// Compares the next packet with `ours`, which mast decoded from `frame`.
    ///
    /// # Errors
    /// Describes how the independent decoder disagrees.
    pub fn agrees(&mut self, frame: &[u8], ours: &Packet<'_>) -> Result<(), String> {
        let Some(raw) = self.frames.pop_front() else {
            return Err("the independent decoder sees no packet here".to_owned());
        };
        match self.compare(&raw, frame, ours) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(what)) => Err(format!("the independent decoder sees a different {what} in {frame:02x?}")),
            Err(error) => Err(format!("the independent decoder rejects {frame:02x?}: {error:?}")),
        }
    }

    /// The outer error means that the independent decoder rejects the packet, and the inner one that it decodes it
    /// differently.
    fn compare(&self, raw: &RawPacket, frame: &[u8], ours: &Packet<'_>) -> Result<Comparison, MqttError> {
        /// Compares an acknowledgement in either protocol version.
        macro_rules! ack {
            ($name:ident, $ack:expr) => {{
                let ack: &Ack<'_> = $ack;
                if self.v5 {
                    let theirs = raw.parse_exact(v5_0::$name::parse)?;
                    let reason = theirs.reason_code().map_or(0, |code| code as u8);
                    let count = theirs.props().as_ref().map_or(0, |props| props.len());
                    Ok(same("packet id", theirs.packet_id() == ack.packet_id)
                        .and(same("reason", reason == ack.reason.0))
                        .and(same("number of properties", count == ack.props.iter().count()))
                        .and(same("packet", theirs.to_continuous_buffer() == frame)))
                } else {
                    let theirs = raw.parse_exact(v3_1_1::$name::parse)?;
                    Ok(same("packet id", theirs.packet_id() == ack.packet_id)
                        .and(same("packet", theirs.to_continuous_buffer() == frame)))
                }
            }};
        }
        let expected_type = ours.packet_type() as u8;
        if raw.packet_type() != expected_type {
            return Ok(Err("packet type"));
        }
        match ours {
            Packet::Publish(publish) => self.publish(raw, frame, publish),
            Packet::PubAck(a) => ack!(Puback, a),
            Packet::PubRec(a) => ack!(Pubrec, a),
            Packet::PubRel(a) => ack!(Pubrel, a),
            Packet::PubComp(a) => ack!(Pubcomp, a),
            Packet::SubAck(a) => self.suback(raw, frame, a),
            Packet::UnsubAck(a) => self.unsuback(raw, frame, a),
            Packet::ConnAck(ack) if self.v5 => {
                let theirs = raw.parse_exact(v5_0::Connack::parse)?;
                Ok(same("session present", theirs.session_present() == ack.session_present)
                    .and(same("reason", theirs.reason_code() as u8 == ack.code.0))
                    .and(same("number of properties", theirs.props().len() == ack.props.iter().count()))
                    .and(same("packet", theirs.to_continuous_buffer() == frame)))
            }
            Packet::ConnAck(ack) => {
                let theirs = raw.parse_exact(v3_1_1::Connack::parse)?;
                let success = theirs.return_code() as u8 == 0;
                Ok(same("session present", theirs.session_present() == ack.session_present)
                    .and(same("return code", success == (ack.code == Reason::SUCCESS)))
                    .and(same("packet", theirs.to_continuous_buffer() == frame)))
            }
            Packet::PingResp if self.v5 => {
                let theirs = raw.parse_exact(v5_0::Pingresp::parse)?;
                Ok(same("packet", theirs.to_continuous_buffer() == frame))
            }
            Packet::PingResp => {
                let theirs = raw.parse_exact(v3_1_1::Pingresp::parse)?;
                Ok(same("packet", theirs.to_continuous_buffer() == frame))
            }
            Packet::Disconnect(disconnect) if self.v5 => {
                let theirs = raw.parse_exact(v5_0::Disconnect::parse)?;
                let reason = theirs.reason_code().map_or(0, |code| code as u8);
                Ok(same("reason", reason == disconnect.reason.0)
                    .and(same("packet", theirs.to_continuous_buffer() == frame)))
            }
            Packet::Auth(auth) if self.v5 => {
                let theirs = raw.parse_exact(v5_0::Auth::parse)?;
                let reason = theirs.reason_code().map_or(0, |code| code as u8);
                Ok(same("reason", reason == auth.reason.0)
                    .and(same("packet", theirs.to_continuous_buffer() == frame)))
            }
            // A server never sends these packets; DISCONNECT and AUTH only in MQTT 5. Mast's own direction check rejects
            // them too.
            Packet::Disconnect(_)
            | Packet::Auth(_)
            | Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::Unsubscribe(_)
            | Packet::PingReq => Err(MqttError::ProtocolError),
        }
    }

    fn publish(&self, raw: &RawPacket, frame: &[u8], ours: &Publish<'_>) -> Result<Comparison, MqttError> {
        let PacketData::Publish(body) = &raw.data else { return Ok(Err("packet type")) };
        let flags = raw.flags();
        let id = (ours.packet_id != 0).then_some(ours.packet_id);
        if !self.v5 {
            let (theirs, _) = v3_1_1::Publish::parse(flags, body.clone())?;
            return Ok(same("topic", theirs.topic_name() == ours.topic)
                .and(same("packet id", theirs.packet_id() == id))
                .and(same("QoS", theirs.qos() as u8 == ours.qos as u8))
                .and(same("DUP", theirs.dup() == ours.dup))
                .and(same("RETAIN", theirs.retain() == ours.retain))
                .and(same("payload", theirs.payload().as_slice() == ours.payload))
                .and(same("packet", theirs.to_continuous_buffer() == frame)));
        }
        let (theirs, _) = v5_0::Publish::parse(flags, body.clone())?;
        let mut ids = ours.props.subscription_ids();
        let mut props_match = true;
        for property in theirs.props() {
            props_match &= match property {
                Property::TopicAlias(alias) => ours.props.topic_alias() == Some(alias.val()),
                Property::MessageExpiryInterval(secs) => ours.props.message_expiry() == Some(secs.val()),
                Property::SubscriptionIdentifier(id) => ids.next() == Some(id.val()),
                // Other properties come from the publisher, and the byte comparison covers them.
                _ => true,
            };
        }
        let count = ours.props.iter().count();
        Ok(same("topic", theirs.topic_name() == ours.topic)
            .and(same("packet id", theirs.packet_id() == id))
            .and(same("QoS", theirs.qos() as u8 == ours.qos as u8))
            .and(same("DUP", theirs.dup() == ours.dup))
            .and(same("RETAIN", theirs.retain() == ours.retain))
            .and(same("payload", theirs.payload().as_slice() == ours.payload))
            .and(same("property", props_match && ids.next().is_none() && theirs.props().len() == count))
            .and(same("packet", theirs.to_continuous_buffer() == frame)))
    }

    fn suback(&self, raw: &RawPacket, frame: &[u8], ours: &SubAck<'_>) -> Result<Comparison, MqttError> {
        let (id, codes, reencoded) = if self.v5 {
            let theirs = raw.parse_exact(v5_0::Suback::parse)?;
            let codes: Vec<u8> = theirs.reason_codes().into_iter().map(|code| code as u8).collect();
            (theirs.packet_id(), codes, theirs.to_continuous_buffer())
        } else {
            let theirs = raw.parse_exact(v3_1_1::Suback::parse)?;
            let codes = theirs.return_codes().into_iter().map(|code| code as u8).collect();
            (theirs.packet_id(), codes, theirs.to_continuous_buffer())
        };
        Ok(same("packet id", id == ours.packet_id)
            .and(same("codes", codes == ours.codes))
            .and(same("packet", reencoded == frame)))
    }

    fn unsuback(&self, raw: &RawPacket, frame: &[u8], ours: &SubAck<'_>) -> Result<Comparison, MqttError> {
        let (id, codes, reencoded) = if self.v5 {
            let theirs = raw.parse_exact(v5_0::Unsuback::parse)?;
            let codes: Vec<u8> = theirs.reason_codes().into_iter().map(|code| code as u8).collect();
            (theirs.packet_id(), codes, theirs.to_continuous_buffer())
        } else {
            let theirs = raw.parse_exact(v3_1_1::Unsuback::parse)?;
            (theirs.packet_id(), Vec::new(), theirs.to_continuous_buffer())
        };
        Ok(same("packet id", id == ours.packet_id)
            .and(same("codes", codes == ours.codes))
            .and(same("packet", reencoded == frame)))
    }
}

/// The name of the first field that differs, if any.
type Comparison = Result<(), &'static str>;

fn same(what: &'static str, holds: bool) -> Comparison {
    if holds { Ok(()) } else { Err(what) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::codec::{self, Version};

    fn verdict(v5: bool, bytes: &[u8], shown: &[u8]) -> Result<(), String> {
        let version = if v5 { Version::V5 } else { Version::V311 };
        let mut foreign = IndependentDecoder::new(v5, 0);
        for byte in bytes {
            foreign.feed(std::slice::from_ref(byte))?;
        }
        let frame = codec::cut(shown, u32::MAX).expect("a frame").expect("a complete frame");
        let packet = codec::decode(&frame, version).expect("a packet");
        foreign.agrees(shown, &packet)
    }

    #[test]
    fn packets_that_both_decoders_read_identically_pass() {
        // PUBLISH with a subscription identifier, PUBACK, SUBACK.
        let publish = [0x32, 0x0A, 0, 1, b'a', 0, 7, 2, 0x0B, 5, b'h', b'i'];
        assert_eq!(verdict(true, &publish, &publish), Ok(()));
        for (v5, bytes) in [
            (false, &[0x40, 2, 0, 9][..]),
            (true, &[0x40, 2, 0, 9]),
            (true, &[0x40, 3, 0, 9, 0x10]),
            (false, &[0x90, 3, 0, 9, 0x80]),
            (true, &[0x90, 4, 0, 9, 0, 0x97]),
            (true, &[0xE0, 2, 0x8E, 0]),
            (false, &[0x20, 2, 1, 0]),
            (false, &[0xD0, 0]),
        ] {
            assert_eq!(verdict(v5, bytes, bytes), Ok(()), "{bytes:02x?}");
        }
    }

    #[test]
    fn a_field_that_the_decoders_read_differently_is_reported() {
        let sent = [0x32, 0x0A, 0, 1, b'a', 0, 7, 2, 0x0B, 5, b'h', b'i'];
        for (at, other, what) in [
            (4, b'b', "topic"),
            (6, 8, "packet id"),
            (9, 6, "property"),
            (11, b'o', "payload"),
            (0, 0x33, "RETAIN"),
        ] {
            let mut shown = sent;
            shown[at] = other;
            let how = verdict(true, &sent, &shown).expect_err(what);
            assert!(how.contains(what), "{how}");
        }
    }

    #[test]
    fn an_oversized_or_missing_frame_is_reported() {
        // A frame above the client's maximum packet size, then a packet that the independent decoder never received.
        let mut foreign = IndependentDecoder::new(true, 4);
        assert!(foreign.feed(&[0x30, 9, 0, 1, b'a', 0]).is_err());
        assert!(verdict(true, &[], &[0x40, 2, 0, 9]).is_err());
    }
}
