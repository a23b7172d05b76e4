//! The client ID of a *holder*, the session in whose will 0.1.5 stored a [delayed publish](crate::shard::delayed).
//!
//! The ID is `PREFIX/DUE.SERIAL.RANDOM.ERASURE/PUBLISHER`, with hexadecimal numbers. IDs sort in the order in which their
//! messages are due.

use crate::erasure::{Erasure, is_covered};
use crate::identity::{DELAYED_CLIENT_PREFIX, is_delay_queue, publisher_of};
use crate::origin::Origin;
use crate::time::Wall;
use alloc::vec::Vec;

pub(crate) fn is_holder(client_id: &str) -> bool {
    client_id.starts_with(DELAYED_CLIENT_PREFIX) && !is_delay_queue(client_id)
}

/// The number of the tenant's latest erasure when a holder's message was received.
pub(crate) fn erasure_number(client_id: &str) -> u64 {
    let numbers = client_id.strip_prefix(DELAYED_CLIENT_PREFIX).and_then(|rest| rest.split_once('/'));
    let last = numbers.and_then(|(numbers, _)| numbers.rsplit_once('.'));
    last.and_then(|(_, last)| u64::from_str_radix(last, 16).ok()).unwrap_or(0)
}

/// Whether an erasure covers the message on `topic` that a holder has had since `received`.
pub(crate) fn is_erased(erasures: &[Erasure], client_id: &str, topic: &str, received: Wall) -> bool {
    let erasure_number = erasure_number(client_id);
    let mut origin = Vec::new();
    Origin { erasure_number, ..Origin::new(received, publisher_of(client_id), None) }.encode(&mut origin);
    is_covered(erasures, topic, &origin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::erasure::Boundary;

    #[test]
    fn an_erasure_covers_the_earlier_messages_of_its_client_or_filter_at_any_time() {
        let erasures = [Erasure::new(Some("a.1/b"), Some("lamp/#"), Boundary::Number(17))];
        for (publisher, topic, erasure_number, expected) in [
            ("a.1/b", "other", 16, true),
            ("other", "lamp/a", 0, true),
            ("a.1/b", "lamp/a", 17, false),
            ("other", "other", 0, false),
        ] {
            let id = alloc::format!("{DELAYED_CLIENT_PREFIX}9.1.7.{erasure_number:x}/{publisher}");
            for received in [Wall(0), Wall(u64::MAX)] {
                assert_eq!(is_erased(&erasures, &id, topic, received), expected, "{id}");
            }
        }
    }
}
