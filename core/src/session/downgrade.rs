//! A subscription that is lowered to QoS 0 still receives the backlog that it had, at its former QoS [MQTT-3.8.4-4].
//!
//! A QoS 0 subscription has no stored replay, so its record holds this in place of the replay number. Earlier releases
//! read that record as an ordinary QoS 0 subscription.

use crate::message::QoS;
use crate::session::record::{CursorRecord, FilterRecord};
use crate::store::position::{EMBEDDED, Partition, Position, Seq};

const MARKER: u64 = 1 << 62;
/// The lower bits are the end of the backlog in a single node's log.
const WAS_QOS_2: u64 = 1 << 61;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Downgrade {
    former: QoS,
    /// The end of the log at the SUBSCRIBE.
    until: Position,
}

crate::field::fields! { Downgrade { former, until } }

impl Downgrade {
    pub fn new(former: QoS, head: &Position) -> Downgrade {
        Downgrade { former, until: head.clone() }
    }

    pub fn of(record: &FilterRecord) -> Option<Downgrade> {
        (record.options.qos == QoS::AtMostOnce && record.replay & MARKER != 0).then(|| Downgrade {
            former: if record.replay & WAS_QOS_2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce },
            until: record
                .written
                .clone()
                .unwrap_or_else(|| Position::at(EMBEDDED, Seq(record.replay % WAS_QOS_2))),
        })
    }

    pub fn write_to(&self, record: &mut FilterRecord) {
        let former = if self.former == QoS::ExactlyOnce { WAS_QOS_2 } else { 0 };
        record.replay = MARKER | former | self.until.get(EMBEDDED).0;
        if let Some(written) = &mut record.written {
            written.clone_from(&self.until);
        }
    }

    /// The same downgrade in another log, where its backlog ends at `head`.
    pub fn moved_to(&self, head: &Position) -> Downgrade {
        Downgrade::new(self.former, head)
    }

    pub const fn until(&self) -> &Position {
        &self.until
    }

    /// The subscription's QoS for the message at this position.
    pub fn qos_at(&self, (partition, seq): (Partition, Seq)) -> QoS {
        if self.until.covers(partition, seq) { self.former } else { QoS::AtMostOnce }
    }

    /// Whether a stored cursor is beyond the backlog. During a restore, both are at the same position.
    pub fn is_passed_by(&self, cursor: &CursorRecord) -> bool {
        cursor.base.covers_all(&self.until)
            && cursor.base != self.until
            && cursor.inflight.iter().all(|entry| self.qos_at(entry.pos) == QoS::AtMostOnce)
    }
}
