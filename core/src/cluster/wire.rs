//! The wire format of inter-node messages. The first byte is the format version. Tenants are sent by name,
//! because their IDs are local to a node.

use crate::ids::{NodeId, SessionId, SessionUid, ShardIx, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::peer::broadcast::Broadcast;
use crate::peer::quota::Used;
use crate::peer::sequenced::SequencedMessage;
use crate::peer::{GroupJoin, GroupRef, MemberRef, PeerMsg, Settled};
use crate::raw::{In, Out};
use crate::store::position::{Partition, Seq};
use crate::tenant::registry::Registry;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

const FORMAT: u8 = 1;
/// Room for the fixed fields and a usual tenant name, so that encoding a publish allocates once.
const HEADER_CAPACITY: usize = 128;

/// An inter-node message.
#[derive(Clone, Debug)]
pub enum NodeMessage {
    /// A broadcast to all other nodes.
    Broadcast(Broadcast),
    /// A sequenced message to one shard of one node.
    Sequenced {
        /// The sending shard.
        from: ShardIx,
        /// The receiving shard.
        to: ShardIx,
        /// The message with its link header.
        sequenced: SequencedMessage,
    },
}

/// Encodes a message from `node`. `None` if its tenant has been removed.
#[must_use]
pub fn encode(node: NodeId, node_message: &NodeMessage, registry: &Registry) -> Option<Vec<u8>> {
    let content = if let NodeMessage::Broadcast(Broadcast::Route(message)) = node_message {
        message.stored_size()
    } else {
        0
    };
    let mut out = Out(Vec::with_capacity(HEADER_CAPACITY + content));
    out.u8(FORMAT);
    out.u64(node.0);
    match node_message {
        NodeMessage::Broadcast(Broadcast::Route(message)) => {
            out.u8(0);
            put_message(&mut out, message, registry)?;
        }
        NodeMessage::Broadcast(Broadcast::Claim { tenant, client, principal, at }) => {
            out.u8(1);
            out.bytes(registry.name(*tenant)?.as_bytes());
            out.bytes(client.as_bytes());
            out.u8(u8::from(principal.is_some()));
            out.bytes(principal.as_deref().unwrap_or_default().as_bytes());
            out.u64(at.0);
        }
        NodeMessage::Broadcast(Broadcast::Used(usage)) => {
            out.u8(3);
            for (tenant, used) in usage {
                // The tenant may have been deleted meanwhile.
                let Some(name) = registry.name(*tenant) else { continue };
                out.bytes(name.as_bytes());
                used.counted.iter().chain(&used.rates).for_each(|n| out.u64(*n));
            }
        }
        NodeMessage::Sequenced { from, to, sequenced } => {
            out.u8(2);
            out.u16(from.0);
            out.u16(to.0);
            for number in
                [sequenced.epoch, sequenced.number, sequenced.acknowledged.0, sequenced.acknowledged.1]
            {
                out.u64(number);
            }
            out.u16(sequenced.places.len() as u16);
            for (node, shard) in &sequenced.places {
                out.u64(node.0);
                out.u16(shard.0);
            }
            if let Some(msg) = &sequenced.msg {
                put_msg(&mut out, msg, registry)?;
            }
        }
    }
    Some(out.0)
}

/// Decodes a message and its sender. `None` if it is malformed, has an unknown format or refers to a tenant
/// that this node does not serve.
#[must_use]
pub fn decode(raw: &[u8], registry: &Registry) -> Option<(NodeId, NodeMessage)> {
    let mut input = In(raw);
    input.u8().filter(|f| *f == FORMAT)?;
    let node = NodeId(input.u64()?);
    let node_message = match input.u8()? {
        0 => NodeMessage::Broadcast(Broadcast::Route(message(&mut input, registry)?)),
        1 => {
            let tenant = registry.id(input.str()?)?;
            let client = Box::from(input.str()?);
            let (known, name) = (input.u8()? != 0, input.str()?);
            let principal = known.then(|| Box::from(name));
            NodeMessage::Broadcast(Broadcast::Claim { tenant, client, principal, at: Seq(input.u64()?) })
        }
        2 => {
            let (from, to) = (ShardIx(input.u16()?), ShardIx(input.u16()?));
            let (epoch, number) = (input.u64()?, input.u64()?);
            let acknowledged = (input.u64()?, input.u64()?);
            let count = input.u16()?;
            let mut places = Vec::new();
            for _ in 0..count {
                places.push((NodeId(input.u64()?), ShardIx(input.u16()?)));
            }
            let msg = if input.0.is_empty() { None } else { Some(Box::new(msg(&mut input, registry)?)) };
            NodeMessage::Sequenced {
                from,
                to,
                sequenced: SequencedMessage { epoch, number, acknowledged, places, msg },
            }
        }
        3 => {
            let mut usage = Vec::new();
            while !input.0.is_empty() {
                let name = input.str()?;
                let mut used = Used::default();
                for n in used.counted.iter_mut().chain(&mut used.rates) {
                    *n = input.u64()?;
                }
                // This node may not know a new tenant yet.
                usage.extend(registry.id(name).map(|tenant| (tenant, used)));
            }
            NodeMessage::Broadcast(Broadcast::Used(usage))
        }
        _ => return None,
    };
    input.end((node, node_message))
}

fn put_message(out: &mut Out, message: &Message, registry: &Registry) -> Option<()> {
    out.bytes(registry.name(message.tenant)?.as_bytes());
    out.u8(message.qos as u8 | u8::from(message.retain) << 2 | u8::from(message.expires.is_some()) << 3);
    if let Some(at) = message.expires {
        out.u64(at.0);
    }
    out.u64(message.publisher.0);
    out.bytes(message.topic().as_bytes());
    out.bytes(message.stored_props());
    out.bytes(message.payload());
    Some(())
}

fn message(input: &mut In<'_>, registry: &Registry) -> Option<Arc<Message>> {
    let tenant = registry.id(input.str()?)?;
    let bits = input.u8()?;
    let expires = if bits & 8 != 0 { Some(Wall(input.u64()?)) } else { None };
    let publisher = SessionUid(input.u64()?);
    let (topic, props, payload) = (input.str()?, input.bytes()?, input.bytes()?);
    let (qos, retain) = (QoS::from_bits(bits & 3)?, bits & 4 != 0);
    let fits = topic.len() <= usize::from(u16::MAX);
    fits.then(|| {
        Message::new(&MessageParts { tenant, qos, retain, expires, publisher, topic, props, payload })
    })
}

fn put_session(out: &mut Out, session: SessionId) {
    out.u32(session.idx);
    out.u32(session.generation);
}

fn session(input: &mut In<'_>) -> Option<SessionId> {
    Some(SessionId { idx: input.u32()?, generation: input.u32()? })
}

fn put_member(out: &mut Out, member: &MemberRef) {
    out.u16(member.shard.0);
    put_session(out, member.session);
    out.u64(member.uid.0);
}

fn member(input: &mut In<'_>) -> Option<MemberRef> {
    Some(MemberRef { shard: ShardIx(input.u16()?), session: session(input)?, uid: SessionUid(input.u64()?) })
}

fn put_group(out: &mut Out, group: &GroupRef) {
    out.u16(group.leader.0);
    out.u32(group.idx);
    out.u32(group.generation);
}

fn group(input: &mut In<'_>) -> Option<GroupRef> {
    Some(GroupRef { leader: ShardIx(input.u16()?), idx: input.u32()?, generation: input.u32()? })
}

/// Only messages between a group's leader and its members can be sent to another node.
fn put_msg(out: &mut Out, msg: &PeerMsg, registry: &Registry) -> Option<()> {
    match msg {
        PeerMsg::GroupJoin(join) => {
            out.u8(0);
            out.bytes(registry.name(join.tenant)?.as_bytes());
            out.bytes(join.group.as_bytes());
            out.bytes(join.filter.as_bytes());
            put_member(out, &join.member);
            out.u8(join.qos as u8 | u8::from(join.persistent) << 2 | u8::from(join.start.is_some()) << 3);
            out.u16(join.window);
            out.u64(join.token);
            if let Some(start) = &join.start {
                out.position(start);
            }
            out.u64(join.since.0);
            out.u32(join.holds.len() as u32);
            for (partition, seq) in &join.holds {
                out.u16(partition.0);
                out.u64(seq.0);
            }
        }
        PeerMsg::Joined { token, member, group, ok } => {
            out.u8(1);
            out.u64(*token);
            put_session(out, *member);
            put_group(out, group);
            out.u8(u8::from(*ok));
        }
        PeerMsg::GroupLeave { group, member } => {
            out.u8(2);
            put_group(out, group);
            put_member(out, member);
        }
        PeerMsg::GroupPresence { group, member, window } => {
            out.u8(3);
            put_group(out, group);
            put_member(out, member);
            out.u16(*window);
        }
        PeerMsg::GroupDeliver { group, delivery, member, message, seq, qos } => {
            out.u8(4);
            put_group(out, group);
            out.u64(*delivery);
            put_member(out, member);
            out.u8(*qos as u8 | u8::from(seq.is_some()) << 2);
            if let Some((partition, seq)) = seq {
                out.u16(partition.0);
                out.u64(seq.0);
            }
            put_message(out, message, registry)?;
        }
        PeerMsg::GroupRecall { group, member } => {
            out.u8(5);
            put_group(out, group);
            put_member(out, member);
        }
        PeerMsg::GroupSettled { group, delivery, member, outcome } => {
            out.u8(6);
            put_group(out, group);
            out.u64(*delivery);
            put_member(out, member);
            out.u8(match outcome {
                Settled::Done => 0,
                Settled::Returned => 1,
                Settled::Unsure => 2,
            });
        }
        PeerMsg::GroupRequest { group, member } => {
            out.u8(7);
            put_group(out, group);
            put_member(out, member);
        }
        PeerMsg::GroupStored { group, member, numbers } => {
            out.u8(8);
            put_group(out, group);
            put_member(out, member);
            out.u32(numbers.len() as u32);
            numbers.iter().for_each(|number| out.u64(*number));
        }
        _ => return None,
    }
    Some(())
}

fn msg(input: &mut In<'_>, registry: &Registry) -> Option<PeerMsg> {
    Some(match input.u8()? {
        0 => {
            let tenant: TenantId = registry.id(input.str()?)?;
            let (group, filter) = (Box::from(input.str()?), Box::from(input.str()?));
            let member = member(input)?;
            let bits = input.u8()?;
            let (window, token) = (input.u16()?, input.u64()?);
            let start = if bits & 8 != 0 { Some(input.position()?) } else { None };
            let (qos, persistent) = (QoS::from_bits(bits & 3)?, bits & 4 != 0);
            let (since, mut holds) = (Seq(input.u64()?), Vec::new());
            for _ in 0..input.u32()? {
                holds.push((Partition(input.u16()?), Seq(input.u64()?)));
            }
            let join = GroupJoin {
                tenant,
                group,
                filter,
                member,
                qos,
                persistent,
                window,
                start,
                since,
                holds,
                token,
            };
            PeerMsg::GroupJoin(Box::new(join))
        }
        1 => {
            let (token, member, group) = (input.u64()?, session(input)?, group(input)?);
            PeerMsg::Joined { token, member, group, ok: input.u8()? != 0 }
        }
        2 => PeerMsg::GroupLeave { group: group(input)?, member: member(input)? },
        3 => PeerMsg::GroupPresence { group: group(input)?, member: member(input)?, window: input.u16()? },
        4 => {
            let (group, delivery, member) = (group(input)?, input.u64()?, member(input)?);
            let bits = input.u8()?;
            let seq = if bits & 4 != 0 { Some((Partition(input.u16()?), Seq(input.u64()?))) } else { None };
            let (message, qos) = (message(input, registry)?, QoS::from_bits(bits & 3)?);
            PeerMsg::GroupDeliver { group, delivery, member, message, seq, qos }
        }
        5 => PeerMsg::GroupRecall { group: group(input)?, member: member(input)? },
        6 => {
            let (group, delivery, member) = (group(input)?, input.u64()?, member(input)?);
            let outcome = match input.u8()? {
                0 => Settled::Done,
                1 => Settled::Returned,
                2 => Settled::Unsure,
                _ => return None,
            };
            PeerMsg::GroupSettled { group, delivery, member, outcome }
        }
        7 => PeerMsg::GroupRequest { group: group(input)?, member: member(input)? },
        8 => {
            let (group, member) = (group(input)?, member(input)?);
            let numbers = (0..input.u32()?).map(|_| input.u64()).collect::<Option<_>>()?;
            PeerMsg::GroupStored { group, member, numbers }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::position::Position;
    use core::assert_matches;
    use std::format;

    fn registry() -> Registry {
        Registry::placed(&[("acme", true), ("zeta", true)]).unwrap_or_default()
    }

    fn mails() -> Vec<NodeMessage> {
        let group = GroupRef { leader: ShardIx(1), idx: 7, generation: 3 };
        let session = SessionId { idx: 9, generation: 1 };
        let member = MemberRef { shard: ShardIx(0), session, uid: SessionUid(77) };
        let message = Message::new(&MessageParts {
            tenant: TenantId(1),
            qos: QoS::ExactlyOnce,
            retain: true,
            expires: Some(Wall(5)),
            publisher: SessionUid(4),
            topic: "a/\u{fc}",
            props: &[1, 1],
            payload: &[0, 255],
        });
        let join = GroupJoin {
            tenant: TenantId(0),
            group: "g".into(),
            filter: "a/#".into(),
            member,
            qos: QoS::AtLeastOnce,
            persistent: true,
            window: 12,
            start: Some(Position::at(Partition(0), Seq(8))),
            since: Seq(9),
            holds: [(Partition(0), Seq(6))].into(),
            token: 3,
        };
        let (delivery, seq) = (5, Some((Partition(0), Seq(9))));
        let deliver = PeerMsg::GroupDeliver {
            group,
            delivery,
            member,
            message: message.clone(),
            seq,
            qos: QoS::AtLeastOnce,
        };
        let msgs = [
            PeerMsg::GroupJoin(Box::new(join)),
            PeerMsg::Joined { token: 3, member: session, group, ok: true },
            PeerMsg::GroupLeave { group, member },
            PeerMsg::GroupPresence { group, member, window: 2 },
            deliver,
            PeerMsg::GroupRecall { group, member },
            PeerMsg::GroupRequest { group, member },
            PeerMsg::GroupStored { group, member, numbers: alloc::vec![4, 7] },
            PeerMsg::GroupSettled { group, delivery: 5, member, outcome: Settled::Returned },
            PeerMsg::GroupSettled { group, delivery: 6, member, outcome: Settled::Unsure },
        ];
        let sequenced = |msg| NodeMessage::Sequenced {
            from: ShardIx(2),
            to: ShardIx(3),
            sequenced: SequencedMessage {
                epoch: 1,
                number: 2,
                acknowledged: (3, 4),
                places: [(NodeId(5), ShardIx(6))].into(),
                msg,
            },
        };
        let mut all: Vec<NodeMessage> = msgs.into_iter().map(|msg| sequenced(Some(Box::new(msg)))).collect();
        all.push(sequenced(None));
        all.push(NodeMessage::Broadcast(Broadcast::Route(message)));
        all.push(NodeMessage::Broadcast(Broadcast::Claim {
            tenant: TenantId(0),
            client: "c".into(),
            principal: Some("u".into()),
            at: Seq(6),
        }));
        all
    }

    #[test]
    fn messages_round_trip_and_truncated_ones_yield_no_payload() {
        let registry = registry();
        for node_message in mails() {
            let raw = encode(NodeId(8), &node_message, &registry).expect("known tenants");
            let (node, back) = decode(&raw, &registry).expect("a valid message");
            assert_eq!((node, format!("{back:?}")), (NodeId(8), format!("{node_message:?}")));
            for end in 0..raw.len() {
                if let Some((_, part)) = decode(&raw[..end], &registry) {
                    // Without its payload, it is a valid bare acknowledgement.
                    assert_matches!(
                        part,
                        NodeMessage::Sequenced { sequenced: SequencedMessage { msg: None, .. }, .. }
                    );
                }
            }
        }
    }

    #[test]
    fn a_message_for_an_unknown_tenant_is_not_decoded() {
        let route = mails()
            .into_iter()
            .find(|node_message| matches!(node_message, NodeMessage::Broadcast(Broadcast::Route(_))));
        let raw = encode(NodeId(8), &route.expect("a routed message"), &registry()).expect("known tenants");
        assert!(decode(&raw, &Registry::default()).is_none());
    }
}
