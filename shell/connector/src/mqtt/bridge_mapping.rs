//! Applies a bridge's expressions to its outbound messages.

use crate::record::{Record, id_of};
use crate::requests::{ENCODE_BYTES, max_encoded_bytes};
use mast_config::connector::Connector;
use mast_config::mapping::Layout;
use mast_core::connector::dispatch::Outcome;
use mast_core::connector::{Delivery, Prepared, Session};
use mast_expression::{BYTES_PER_UNIT, Input};

fn decide(connector: &Connector, delivery: &Delivery, work: &mut usize) -> Prepared {
    let (publish, origin) = (delivery.publish(), delivery.origin());
    let input = Input { id: &id_of(delivery), tenant: &connector.tenant, publish, origin };
    match Record::of_message(connector, &input, work) {
        // It deletes a retained message, and has no payload to reshape.
        Ok(_) | Err(Outcome::Rejected(..)) if publish.retain && publish.payload.is_empty() => {
            Prepared::Unchanged
        }
        Ok(record) if connector.layout == Layout::Object => Prepared::Payload(record.body),
        Ok(_) => Prepared::Unchanged,
        Err(outcome) => Prepared::Ended(outcome),
    }
}

/// Prepares new messages for one step. Returns whether it has stopped because the step is over.
pub(super) fn prepare(connector: &Connector, session: &mut Session) -> bool {
    let mut bytes = 0;
    session.prepare(max_encoded_bytes(session), |delivery| {
        let mut work = 0;
        let prepared = (bytes < ENCODE_BYTES).then(|| decide(connector, delivery, &mut work));
        bytes += delivery.size() + work * BYTES_PER_UNIT;
        prepared
    });
    bytes >= ENCODE_BYTES
}
