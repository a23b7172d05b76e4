//! The oracles. Each checks one guarantee of the broker against the facts of a run: what the clients sent and received,
//! and which faults were injected.
//!
//! An oracle checks each fact as it is recorded (`take`). It checks for missing messages "at rest" (`at_rest`), when
//! faults have ended and all clients are connected and idle. Oracles share only the [`DeliveryTracker`], always named
//! `tracker`, which derives the state of sessions and publications from the facts.
//!
//! An oracle may report only what is certainly wrong, so most of its code consists of exemptions: cases in which a
//! fault or a race makes the outcome legitimate, or impossible for a client to know.
//!
//! A publication is one application message, however often it is resent; its payload carries a unique ID (`uid`). A
//! link is the number of a client's connection. An incarnation of a session lasts from its creation until it is created
//! again.

pub mod auth;
mod backlogs;
mod delays;
mod dup_flag;
pub mod duplicates;
mod erasure;
pub mod expiry;
pub mod foreign;
mod key_order;
pub mod loss;
pub mod matching;
pub mod order;
pub mod origin;
pub mod permissions;
pub(crate) mod pipelining;
pub mod present;
pub mod reference;
mod removals;
mod replay;
mod restrictions;
pub mod retained;
pub mod retained_replay;
mod service;
pub mod shared;
pub mod wills;
pub mod wire;

use crate::facts::Fact;
use crate::tracker::DeliveryTracker;
use mast_core::sys::Drop;

/// The number of messages that the broker reports as dropped, by reason, tenant and receiver (a client ID or a ShareName).
/// Messages whose receiver was not recorded are counted under the empty name.
pub type Gaps = std::collections::BTreeMap<(Drop, u8, String), u64>;

/// The broker's counters and stored data at rest, when faults and traffic have ended.
#[derive(Clone, Debug, Default)]
pub struct FinalState {
    /// Dropped messages by reason, summed over all shards and restarts.
    pub drops: [u64; mast_core::sys::DROPS.len()],
    /// The same by receiver.
    pub gaps: Gaps,
    /// The store's retained messages: tenant, topic and publication UID. The UID is `None` if no model client published it.
    pub retained: Vec<(u8, String, Option<u32>)>,
}

impl FinalState {
    /// The number of messages dropped for this reason.
    #[must_use]
    pub fn dropped(&self, reason: Drop) -> u64 {
        self.drops[reason as usize]
    }

    /// How many messages a client or group may have lost to a storage limit. A loss counts only if a limit did delete messages
    /// and the broker counted it for that receiver.
    #[must_use]
    pub fn trimmed_for(&self, tenant: u8, name: &str, tracker: &DeliveryTracker) -> u64 {
        self.counted_for(tenant, name, tracker) + self.counted_for(tenant, "", tracker)
    }

    /// Like [`FinalState::trimmed_for`], without the losses that the statistics list under no name.
    #[must_use]
    pub fn counted_for(&self, tenant: u8, name: &str, tracker: &DeliveryTracker) -> u64 {
        if tracker.log_was_cut { self.dropped_for(Drop::LogTrimmed, tenant, [name]) } else { 0 }
    }

    /// The number of messages that were dropped for these receivers, for one reason.
    #[must_use]
    pub fn dropped_for<'a>(&self, reason: Drop, tenant: u8, names: impl IntoIterator<Item = &'a str>) -> u64 {
        names.into_iter().filter_map(|name| self.gaps.get(&(reason, tenant, name.to_owned()))).sum()
    }
}

/// Checks one guarantee.
pub trait Oracle {
    /// The name under which violations are reported.
    fn name(&self) -> &'static str;

    /// Checks a new fact, which the tracker has already recorded.
    ///
    /// # Errors
    /// Describes how the fact violates the guarantee.
    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String>;

    /// Checks the system at rest: faults have ended, and all clients are connected and idle.
    ///
    /// # Errors
    /// Describes the violation, such as a missing delivery.
    fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String>;
}

/// All oracles of a run.
pub struct Oracles {
    oracles: Vec<Box<dyn Oracle + Send>>,
    /// The first violation: the oracle's name and a description.
    pub failure: Option<(&'static str, String)>,
}

impl Default for Oracles {
    fn default() -> Oracles {
        Oracles {
            oracles: vec![
                // This must come first: it checks that the UID exists, and the others index by it.
                Box::new(origin::Origin),
                Box::new(present::Present),
                Box::new(matching::Matching),
                Box::new(duplicates::Duplicates),
                Box::new(order::Order::default()),
                Box::new(key_order::KeyOrder::default()),
                Box::new(replay::Replay::default()),
                Box::new(shared::SharedGroups::default()),
                Box::new(wills::Wills::default()),
                Box::new(retained::Retained::default()),
                Box::new(retained_replay::RetainedReplay::default()),
                Box::new(loss::Loss),
                Box::new(permissions::Permissions::default()),
                Box::new(auth::Authentication::default()),
                Box::new(expiry::Expiry::default()),
                Box::new(reference::MatchesReference::default()),
                Box::new(pipelining::LastValue::default()),
                Box::new(pipelining::PacketOrder),
                Box::new(pipelining::SentBeforeClose::default()),
                Box::new(delays::Delays),
                Box::new(dup_flag::DupFlag),
                Box::new(erasure::Erased),
                Box::new(backlogs::Backlogs::default()),
                Box::new(service::ServiceDecisions::default()),
                Box::new(restrictions::Restrictions::default()),
            ],
            failure: None,
        }
    }
}

impl Oracles {
    /// Passes a fact to every oracle, until one has failed.
    pub fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) {
        for oracle in &mut self.oracles {
            if self.failure.is_none()
                && let Err(how) = oracle.take(fact, tracker)
            {
                self.failure = Some((oracle.name(), how));
            }
        }
    }

    /// Runs every oracle's check at rest, until one has failed.
    pub fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) {
        for oracle in &mut self.oracles {
            if self.failure.is_none()
                && let Err(how) = oracle.at_rest(tracker, rest)
            {
                self.failure = Some((oracle.name(), how));
            }
        }
    }
}
