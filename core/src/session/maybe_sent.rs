//! Decides which messages get the DUP flag after a crash or a takeover [MQTT-3.3.1-1].
//!
//! QoS 1 deliveries are sent before the cursor lists them. If a connection ends without a last write of the cursor, every
//! message that was due by then may have reached the client. In a cluster, that connection can outlast the takeover, because
//! a node that was cut off may read the log before it learns that it has lost the session.

use crate::session::feed::{Queued, Source};
use crate::session::record::SessionRecord;
use crate::store::position::Position;
use alloc::boxed::Box;

/// Whether the client of a stored session may have received messages that its cursor does not list.
pub(crate) const fn has_unlisted_deliveries(record: &SessionRecord) -> bool {
    record.persistent && (record.away_since.is_none() || record.flags.has_unlisted_deliveries)
}

/// The messages that an earlier connection may have received, although they are not in the delivery window.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct MaybeSent(Option<Box<Bounds>>);

#[derive(Debug, PartialEq)]
struct Bounds {
    /// The end of the log when the session was loaded or, in a cluster, when its client returned.
    head: Position,
    /// The number of the latest retained replay when the session was loaded.
    last_replay: u64,
}

crate::field::newtypes!(MaybeSent);
crate::field::fields! { Bounds { head, last_replay } }

impl MaybeSent {
    pub fn up_to(head: Position, last_replay: u64) -> MaybeSent {
        MaybeSent(Some(Box::new(Bounds { head, last_replay })))
    }

    /// Adds the messages up to `head`, unless all deliveries are known.
    pub fn extend_to(&mut self, head: &Position) {
        if let Some(bounds) = &mut self.0 {
            bounds.head.raise_to(head);
        }
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[inline]
    pub fn contains(&self, queued: &Queued) -> bool {
        let Some(bounds) = &self.0 else { return false };
        match queued.source {
            Source::Retained { replay } => (1..=bounds.last_replay).contains(&replay.number),
            Source::Log | Source::Live | Source::Group { .. } => {
                queued.pos.is_some_and(|(partition, seq)| bounds.head.covers(partition, seq))
            }
        }
    }
}
