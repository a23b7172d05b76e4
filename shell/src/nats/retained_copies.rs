//! Retained updates of topics that the feed does not follow. An update's retained copy precedes its log entry in the
//! stream, but the update is announced at the log entry's sequence, so that all edges number it alike.

use super::subjects::{Kind, Named};
use super::wire::{Entry, Stored};
use mast_core::ids::SessionUid;
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::Append;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::Partition;
use mast_core::store::position::Seq;
use mast_core::tenant::registry::Registry;
use std::collections::BTreeMap;

/// Copies whose log entry the feed has not passed yet, by that entry's sequence.
#[derive(Debug, Default)]
pub(super) struct RetainedCopies(BTreeMap<u64, Append>);

impl RetainedCopies {
    /// Holds `entry` if it is a retained copy or its tombstone.
    pub fn hold(&mut self, named: Option<&Named>, stored: &Stored, entry: &Entry, registry: &Registry) {
        let Some(Named::Message { tenant, topic, kind: Kind::Retained }) = named else { return };
        let message = match (entry, registry.id(tenant)) {
            (Entry::Message(append, _), _) => append.message.clone(),
            (_, Some(tenant)) if stored.is_removal() => Message::new(&MessageParts {
                tenant,
                qos: QoS::AtMostOnce,
                retain: true,
                expires: None,
                publisher: SessionUid(0),
                topic,
                props: &[],
                payload: &[],
            }),
            _ => return,
        };
        self.0.insert(
            stored.seq + stored.offset,
            Append { message, partition: Partition(0), log: false, retain: true, spill: None },
        );
    }

    /// The feed has reached `seq`: announces the updates that it skipped, and forgets the one that arrives itself.
    pub fn pass(&mut self, seq: u64, entries: &mut Vec<CommittedEntry>) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() <= seq) {
            let (at, append) = first.remove_entry();
            if at < seq {
                entries.push(CommittedEntry { seq: Seq(at), append });
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
