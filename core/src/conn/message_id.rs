//! The stable ID of a stored message: its publisher's session and its position in the log. Connectors receive it as
//! Subscription Identifiers, which no broker forwards and no publisher can set.

use crate::ids::SessionUid;
use crate::store::position::Seq;

const PARTS: usize = 5;
const BITS: usize = 26;

#[cold]
pub(crate) fn encode(publisher: SessionUid, seq: Seq) -> [u32; PARTS] {
    let id = u128::from(publisher.0) << 64 | u128::from(seq.0);
    // An identifier is never 0.
    core::array::from_fn(|part| (id >> (part * BITS)) as u32 % (1 << BITS) + 1)
}

pub(crate) fn decode(identifiers: impl Iterator<Item = u32>) -> Option<u128> {
    let parts = identifiers.take(PARTS).enumerate();
    parts.map(|(part, value)| u128::from(value - 1) << (part * BITS)).reduce(|id, part| id | part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ids_round_trip_through_subscription_identifiers() {
        for (publisher, seq) in [(0, 1), (u64::MAX, u64::MAX), (0x8000_0400_0000_0001, 1 << 55 | 77)] {
            let identifiers = encode(SessionUid(publisher), Seq(seq));
            assert!(identifiers.iter().all(|id| (1..1 << 28).contains(id)));
            assert_eq!(decode(identifiers.into_iter()), Some(u128::from(publisher) << 64 | u128::from(seq)));
        }
        assert_eq!(decode(core::iter::empty()), None);
    }
}
