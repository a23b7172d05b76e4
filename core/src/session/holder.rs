//! The client ID of a *holder*, the hidden session whose will is a [delayed publish](crate::shard::delayed).
//!
//! The ID is `PREFIX/DUE.SERIAL.RANDOM.ERASURE/PUBLISHER`, with hexadecimal numbers. IDs sort in the order in which their
//! messages are due.

use crate::erasure::{Erasure, is_covered};
use crate::identity::{DELAYED_CLIENT_PREFIX, publisher_of};
use crate::origin::Origin;
use crate::time::{Mono, Wall};
use alloc::string::String;
use alloc::vec::Vec;

/// What a holder's client ID says about its message.
pub(crate) struct Holder<'a> {
    pub publisher: &'a str,
    pub due: Wall,
    /// Orders the messages that are due in the same millisecond.
    pub serial: Mono,
    /// The number of the tenant's latest erasure when the message was received.
    pub erasure_number: u64,
}

impl Holder<'_> {
    pub fn client_id(&self, random: u64) -> String {
        let Holder { publisher, due: Wall(due), serial: Mono(serial), erasure_number } = self;
        alloc::format!(
            "{DELAYED_CLIENT_PREFIX}{due:012x}.{serial:014x}.{random:x}.{erasure_number:x}/{publisher}"
        )
    }
}

pub(crate) fn is_holder(client_id: &str) -> bool {
    client_id.starts_with(DELAYED_CLIENT_PREFIX)
}

/// Whether an erasure covers the message on `topic` that a holder has had since `received`.
pub(crate) fn is_erased(erasures: &[Erasure], client_id: &str, topic: &str, received: Wall) -> bool {
    let numbers = client_id.strip_prefix(DELAYED_CLIENT_PREFIX).and_then(|rest| rest.split_once('/'));
    let last = numbers.and_then(|(numbers, _)| numbers.rsplit_once('.'));
    let erasure_number = last.and_then(|(_, last)| u64::from_str_radix(last, 16).ok()).unwrap_or(0);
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
            let id = Holder { publisher, due: Wall(9), serial: Mono(1), erasure_number }.client_id(7);
            for received in [Wall(0), Wall(u64::MAX)] {
                assert_eq!(is_erased(&erasures, &id, topic, received), expected, "{id}");
            }
        }
    }
}
