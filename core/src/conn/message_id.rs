//! What a connector learns about a message from its Subscription Identifiers, which no broker forwards and no publisher
//! can set.
//!
//! Five of them are the stable ID of a stored message: its publisher's session, and its serial number or, without an
//! origin, its position in the log. One more says that the payload starts with the message's origin.

use crate::ids::SessionUid;
use smallvec::SmallVec;

const PARTS: usize = 5;
const BITS: usize = 26;

pub(crate) const fn of(publisher: SessionUid, number: u64) -> u128 {
    (publisher.0 as u128) << 64 | number as u128
}

pub(crate) fn encode(id: Option<u128>, has_origin: bool) -> SmallVec<u32, { PARTS + 1 }> {
    // An identifier is never 0.
    let parts = id.map(|id| (0..PARTS).map(move |part| (id >> (part * BITS)) as u32 % (1 << BITS) + 1));
    parts.into_iter().flatten().chain(has_origin.then_some(1)).collect()
}

/// The inverse of [`encode`].
pub(crate) fn decode(identifiers: impl Iterator<Item = u32>) -> (Option<u128>, bool) {
    let (id, count) = identifiers.fold((0, 0), |(id, part), value| {
        (if part < PARTS { id | u128::from(value - 1) << (part * BITS) } else { id }, part + 1)
    });
    ((count >= PARTS).then_some(id), count % PARTS == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ids_round_trip_through_subscription_identifiers() {
        let ids = [(0, 1), (u64::MAX, u64::MAX), (0x8000_0400_0000_0001, 1 << 55 | 77)];
        for id in
            ids.map(|(publisher, number)| Some(of(SessionUid(publisher), number))).into_iter().chain([None])
        {
            for has_origin in [false, true] {
                let identifiers = encode(id, has_origin);
                assert!(identifiers.iter().all(|id| (1..1 << 28).contains(id)));
                assert_eq!(decode(identifiers.into_iter()), (id, has_origin));
            }
        }
    }
}
