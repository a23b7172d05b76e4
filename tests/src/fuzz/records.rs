//! Fuzz target `records`: stored values, journal records and inter-node messages.

use bytes::Bytes;
use mast_base::model::records::{LimitObject, Object, TenantObject, TokenObject, UserObject, decode, encode};
use mast_core::cluster::wire;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::rewritten;
use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_store::record::{self, GROUP_HEADER, GroupWriter, RECORD_HEADER, Record};

/// The first byte selects the decoder for the rest.
///
/// # Panics
///
/// If a decoded value changes when it is encoded and decoded again.
pub fn records(data: &[u8]) {
    let Some((&kind, raw)) = data.split_first() else { return };
    match kind {
        0 => journal(raw),
        1 => node_message(raw),
        2 => {
            object::<TenantObject>(raw);
            object::<UserObject>(raw);
            object::<LimitObject>(raw);
            object::<TokenObject>(raw);
        }
        3 => key(raw),
        space => value(space, raw),
    }
}

/// Round-trips a stored value: a session, filter, cursor, group or watermark.
fn value(space: u8, raw: &[u8]) {
    let Some(space) = Space::from_byte(space % 10) else { return };
    if let Some(again) = rewritten(space, raw) {
        assert_eq!(rewritten(space, &again), Some(again.clone()), "{space:?}");
    }
}

fn key(raw: &[u8]) {
    let Some(key) = Key::from_bytes(Bytes::copy_from_slice(raw)) else { return };
    let (space, tenant, rest) = key.split().expect("a decoded value is valid");
    assert_eq!(Key::new(space, tenant, &[rest]), key);
}

fn object<T: Object>(raw: &[u8]) {
    let Ok(object) = decode::<T>(raw) else { return };
    let again = encode(&object).expect("a decoded value is valid");
    let same = decode::<T>(&again).and_then(|o| encode(&o).map_err(|e| e.to_string()));
    assert_eq!(same, Ok(again));
}

fn node_message(raw: &[u8]) {
    let registry = Registry::new(&["acme", "zeta"]).expect("valid tenant names");
    let Some((node, decoded)) = wire::decode(raw, &registry) else { return };
    let again = wire::encode(node, &decoded, &registry).expect("the tenant exists");
    let (back, same) = wire::decode(&again, &registry).expect("freshly encoded data decodes");
    assert_eq!((back, format!("{same:?}")), (node, format!("{decoded:?}")));
}

/// Round-trips a journal record. A checksum normally protects these bytes, but the decoder must not rely on it.
fn journal(body: &[u8]) {
    const SALT: u64 = 9;
    let Some(record) = record::decode(body) else { return };
    let mut out = Vec::new();
    let mut group = GroupWriter::begin(&mut out, SALT, 0);
    match &record {
        Record::Put { key, value } => group.put(key, value),
        Record::Delete { key } => group.delete(key),
        Record::Append(view) => {
            let uids: Vec<SessionUid> = view.spill_uids().collect();
            let spill = view.spill.is_some().then_some(&uids[..]);
            let message = view.to_message(TenantId(0));
            match view.moved {
                Some(seq) => group.moved(seq, body),
                None => group.append(view.tenant, &message, view.log, view.retain, spill),
            };
        }
    }
    group.finish(1, 0, Wall(0));
    let group = record::read_group(&out, SALT, 0).expect("freshly encoded data decodes");
    let again = record::decode(&group.records[RECORD_HEADER..]).expect("freshly encoded data decodes");
    assert_eq!(format!("{again:?}"), format!("{record:?}"));
    assert!(out.len() >= GROUP_HEADER + RECORD_HEADER + body.len());
}
