//! Matches one receiver's missing messages with its counted drops, where a message can have several possible causes.

use super::FinalState;
use crate::facts::Publication;
use crate::tracker::DeliveryTracker;
use mast_core::sys::Drop;

/// An erasure, a purge, and a QoS 2 delivery that ended with a group member's session.
const CAUSES: [Drop; 3] = [Drop::NotAuthorized, Drop::Purged, Drop::ConnectionClosed];

/// Each message has a drop of its own as long as no set of causes has to explain more messages than it has drops.
pub(super) struct Removals<'a> {
    receiver: &'a str,
    /// The unused drops of each set of causes. The index has one bit for each cause.
    unused: [u64; 1 << CAUSES.len()],
}

impl<'a> Removals<'a> {
    /// The drops of the client or group `receiver`, which are counted under `names`.
    pub fn new(rest: &FinalState, tenant: u8, receiver: &'a str, names: &[&str]) -> Removals<'a> {
        let counted = CAUSES.map(|reason| rest.dropped_for(reason, tenant, names.iter().copied()));
        let sum =
            |set: usize| (0..CAUSES.len()).filter(|bit| set & (1 << bit) != 0).map(|bit| counted[bit]).sum();
        Removals { receiver, unused: std::array::from_fn(sum) }
    }

    /// Uses up a drop for a missing message. Returns false if none of its possible causes has one left.
    pub fn explain(
        &mut self,
        publication: &Publication,
        may_be_abandoned: bool,
        tracker: &DeliveryTracker,
    ) -> bool {
        let may_be_erased = tracker.interventions.erasures.may_cover(publication);
        let may_be_purged = tracker.interventions.backlogs.may_purge(self.receiver, publication);
        let causes = usize::from(may_be_erased)
            | (usize::from(may_be_purged) << 1)
            | (usize::from(may_be_abandoned) << 2);
        let supersets = (0..self.unused.len()).filter(|set| set & causes == causes);
        if supersets.clone().any(|set| self.unused[set] == 0) {
            return false;
        }
        for set in supersets {
            self.unused[set] -= 1;
        }
        true
    }
}
