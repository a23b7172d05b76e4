//! Checks the protocol rules of a single connection: Receive Maximum, topic aliases, packet IDs, the order of
//! acknowledgements, and that DUP is set only in a resumed session.

use crate::scenario::ClientSpec;
use mast_core::codec::{Packet, Reason};
use mast_core::message::QoS;
use std::collections::{BTreeMap, VecDeque};

/// Follows the packets of one connection in both directions.
#[derive(Debug)]
pub struct ProtocolChecker {
    /// A CONNACK has been received.
    connack: bool,
    /// Its Session Present flag.
    present: bool,
    receive_maximum: usize,
    alias_maximum: u16,
    /// The packet IDs of the server's unacknowledged publishes on this connection, each with whether it is QoS 2.
    inflight: BTreeMap<u16, bool>,
    /// The packet IDs of the client's publishes that await PUBACK, in order.
    pubacks: VecDeque<u16>,
    /// The packet IDs of the client's publishes that await PUBREC, in order.
    pubrecs: VecDeque<u16>,
    /// The packet IDs of the client's PUBRELs that await PUBCOMP.
    pubcomps: VecDeque<u16>,
    /// The number of PINGREQs that await PINGRESP.
    pings: u32,
}

impl ProtocolChecker {
    /// Creates the checker for a client that announces the limits in `spec`.
    #[must_use]
    pub fn new(spec: &ClientSpec) -> ProtocolChecker {
        let window = if spec.v5 && spec.receive_maximum > 0 { spec.receive_maximum } else { u16::MAX };
        ProtocolChecker {
            connack: false,
            present: false,
            receive_maximum: window as usize,
            alias_maximum: if spec.v5 { spec.alias_maximum } else { 0 },
            inflight: BTreeMap::new(),
            pubacks: VecDeque::new(),
            pubrecs: VecDeque::new(),
            pubcomps: VecDeque::new(),
            pings: 0,
        }
    }

    /// Records a packet that the client sent.
    pub fn sent(&mut self, packet: &Packet<'_>) {
        match packet {
            Packet::Publish(p) => match p.qos {
                QoS::AtMostOnce => {}
                QoS::AtLeastOnce => self.pubacks.push_back(p.packet_id),
                QoS::ExactlyOnce => self.pubrecs.push_back(p.packet_id),
            },
            Packet::PubAck(a) | Packet::PubComp(a) => {
                self.inflight.remove(&a.packet_id);
            }
            Packet::PubRel(a) => self.pubcomps.push_back(a.packet_id),
            Packet::PingReq => self.pings += 1,
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::PubRec(_)
            | Packet::Subscribe(_)
            | Packet::SubAck(_)
            | Packet::Unsubscribe(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp
            | Packet::Disconnect(_)
            | Packet::Auth(_) => {}
        }
    }

    /// Checks a packet that the server sent.
    ///
    /// # Errors
    /// Names the rule that the packet violates.
    pub fn received(&mut self, packet: &Packet<'_>) -> Result<(), String> {
        match packet {
            Packet::ConnAck(ack) => {
                if self.connack {
                    return Err("second CONNACK".to_owned());
                }
                self.connack = true;
                self.present = ack.session_present;
                if ack.session_present && ack.code != Reason::SUCCESS {
                    return Err("[MQTT-3.2.2-6] session present in a refusal".to_owned());
                }
                return Ok(());
            }
            Packet::Auth(_) if !self.connack => return Ok(()),
            _ if !self.connack => return Err("packet before CONNACK".to_owned()),
            _ => {}
        }
        match packet {
            Packet::Publish(p) => self.publish(p),
            Packet::PubAck(a) => check_order(&mut self.pubacks, a.packet_id, "PUBACK"),
            Packet::PubRec(a) => check_order(&mut self.pubrecs, a.packet_id, "PUBREC"),
            Packet::PubComp(a) => {
                // PUBCOMPs may be reordered while they wait for the store.
                let at = self.pubcomps.iter().position(|id| *id == a.packet_id);
                at.map(|at| self.pubcomps.remove(at))
                    .map_or_else(|| Err("PUBCOMP without PUBREL".to_owned()), |_| Ok(()))
            }
            Packet::PubRel(a) => {
                // A resumed session may resend PUBREL without its PUBLISH. That message also counts towards Receive
                // Maximum.
                self.inflight.insert(a.packet_id, true);
                self.check_window()
            }
            Packet::PingResp => {
                self.pings =
                    self.pings.checked_sub(1).ok_or_else(|| "PINGRESP without PINGREQ".to_owned())?;
                Ok(())
            }
            Packet::ConnAck(_)
            | Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::SubAck(_)
            | Packet::Unsubscribe(_)
            | Packet::UnsubAck(_)
            | Packet::PingReq
            | Packet::Disconnect(_)
            | Packet::Auth(_) => Ok(()),
        }
    }

    fn publish(&mut self, p: &mast_core::codec::Publish<'_>) -> Result<(), String> {
        if let Some(alias) = p.props.topic_alias()
            && alias > self.alias_maximum
        {
            return Err(format!("[MQTT-3.1.2-26] alias above {}", self.alias_maximum));
        }
        if p.qos == QoS::AtMostOnce {
            return Ok(());
        }
        if p.dup && !self.present {
            return Err("DUP on a session that is new".to_owned());
        }
        if self.inflight.insert(p.packet_id, p.qos == QoS::ExactlyOnce).is_some() {
            return Err("[MQTT-2.2.1-4] packet id in use, or a resend within a connection".to_owned());
        }
        self.check_window()
    }

    fn check_window(&self) -> Result<(), String> {
        if self.inflight.len() > self.receive_maximum {
            return Err(format!("[MQTT-3.3.4-9] more than {} unacknowledged", self.receive_maximum));
        }
        Ok(())
    }
}

/// Checks that an acknowledgement is for the oldest packet ID that awaits one.
fn check_order(expected: &mut VecDeque<u16>, id: u16, what: &str) -> Result<(), String> {
    match expected.pop_front() {
        Some(first) if first == id => Ok(()),
        first => Err(format!("[MQTT-4.6.0-2] {what} {id}, expected {first:?}")),
    }
}
