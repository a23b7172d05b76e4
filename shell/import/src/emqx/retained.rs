//! Converts retained messages.

use super::format::term::Term::{self, Atom, Bytes, List};
use super::global::MAX_PACKET_SIZE;
use super::installation::{Tables, UNKNOWN_RECORD};
use super::plan::Plan;
use crate::report::{Outcome, Place};
use mast_base::clock::Clock;
use mast_core::codec::{Property, PropsBuf};
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::{Append, Write};
use mast_core::store::position::Partition;
use mast_core::time::Wall;
use mast_core::topic;
use std::collections::BTreeMap;
use std::sync::Arc;

const TABLE: &str = "emqx_retainer_message";

pub(super) fn convert(plan: &mut Plan<'_>, tables: &mut Tables) {
    let now = Clock::wall();
    let mut counts = BTreeMap::<_, u64>::new();
    let exists = tables.read(plan, TABLE, |plan, fields| {
        let [_levels, record, expires] = fields else { return Err(UNKNOWN_RECORD) };
        let kind = match message(record, expires) {
            None => (Outcome::Decision, "invalid or oversized messages left out"),
            Some(message) if message.topic().starts_with("$SYS") => {
                (Outcome::NotNeeded, "EMQX's $SYS messages")
            }
            Some(message) if message.is_expired(now) => (Outcome::NotNeeded, "expired messages"),
            Some(message) => {
                let partition = Partition(0);
                plan.write(Write::Append(Append {
                    message,
                    partition,
                    log: false,
                    retain: true,
                    spill: None,
                }));
                (Outcome::CarriedOver, "retained messages")
            }
        };
        *counts.entry(kind).or_default() += 1;
        Ok(())
    });
    let place = tables.place(TABLE);
    if !exists && let Some(export) = tables.export() {
        plan.report.add(Outcome::Changed, &Place::file(export), "retained messages", "the export has none");
    }
    for ((outcome, what), count) in counts {
        plan.report.add(outcome, &place, what, count.to_string());
    }
}

fn message(record: &Term<'_>, expires: &Term<'_>) -> Option<Arc<Message>> {
    let [Atom("message"), _id, qos, _from, _flags, headers, name, data, ..] = record.fields() else {
        return None;
    };
    let name = name.text()?;
    let any = topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };
    topic::check_name(&name, &any).ok()?;
    let mut payload = Vec::new();
    flatten(data, &mut payload)?;
    let mut props = Vec::new();
    if let Some(map) = headers.get("properties") {
        properties(map)?.as_props().forwardable(&mut props);
    }
    if (name.len() + props.len() + payload.len()) as u64 > MAX_PACKET_SIZE {
        return None;
    }
    Some(Message::new(&MessageParts {
        tenant: TenantId(0),
        qos: QoS::from_bits(qos.integer()?)?,
        retain: true,
        expires: expires.integer().filter(|at| *at != 0).map(Wall),
        publisher: SessionUid(0),
        topic: &name,
        props: &props,
        payload: &payload,
    }))
}

/// A payload can be a nested list of bytes and binaries.
fn flatten(data: &Term<'_>, out: &mut Vec<u8>) -> Option<()> {
    match data {
        Bytes(bytes) => out.extend_from_slice(bytes),
        List(items) => items.iter().try_for_each(|item| flatten(item, out))?,
        other => out.push(other.integer()?),
    }
    Some(())
}

fn properties(map: &Term<'_>) -> Option<PropsBuf> {
    let mut props = PropsBuf::new();
    if let Some(Term::Integer(1)) = map.get("Payload-Format-Indicator") {
        props.push(&Property::PayloadFormat(1)).ok()?;
    }
    if let Some(value) = map.get("Content-Type") {
        props.push(&Property::ContentType(&value.text()?)).ok()?;
    }
    if let Some(value) = map.get("Response-Topic") {
        props.push(&Property::ResponseTopic(&value.text()?)).ok()?;
    }
    if let Some(Bytes(value)) = map.get("Correlation-Data") {
        props.push(&Property::CorrelationData(value)).ok()?;
    }
    if let Some(List(pairs)) = map.get("User-Property") {
        for pair in pairs {
            let [name, value] = pair.fields() else { return None };
            props.push(&Property::UserProperty(&name.text()?, &value.text()?)).ok()?;
        }
    }
    Some(props)
}
