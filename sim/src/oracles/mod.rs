//! Oracles: each judges the facts by one promise. They share the ledger and nothing else.

pub mod auth;
pub mod expiry;
pub mod foreign;
pub mod loss;
pub mod matching;
pub mod once;
pub mod order;
pub mod origin;
pub(crate) mod pipelining;
pub mod present;
pub mod reference;
pub mod replay;
pub mod retained;
pub mod rights;
pub mod shared;
pub mod wills;
pub mod wire;

use crate::facts::Fact;
use crate::ledger::Ledger;
use mast_core::sys::Drop;

/// Messages that were counted as trimmed from the log, by tenant and client ID or ShareName. The empty name has those whose
/// receiver was not recorded.
pub type Gaps = std::collections::BTreeMap<(u8, String), u64>;

/// What is known of the node when everything has come to rest.
#[derive(Clone, Debug, Default)]
pub struct Rest {
    /// Drops by reason, over all shards and lives of the node.
    pub drops: [u64; mast_core::sys::DROPS.len()],
    /// The same for the log's limits, in more detail.
    pub gaps: Gaps,
    /// Retained messages of the store: (tenant, topic, publication or `None` if it is none of ours).
    pub retained: Vec<(u8, String, Option<u32>)>,
}

impl Rest {
    /// How often something was dropped for a reason.
    #[must_use]
    pub fn dropped(&self, reason: Drop) -> u64 {
        self.drops[reason as usize]
    }

    /// How many messages a client or group may have lost to a storage limit. A loss counts only if a limit did delete messages
    /// and the broker counted it for that receiver.
    #[must_use]
    pub fn trimmed_for(&self, tenant: u8, name: &str, ledger: &Ledger) -> u64 {
        let counted = [name, ""].map(|name| self.gaps.get(&(tenant, name.to_owned())).copied().unwrap_or(0));
        if ledger.log_was_cut { counted.iter().sum() } else { 0 }
    }
}

/// A judge of one promise.
pub trait Oracle {
    /// Its name.
    fn name(&self) -> &'static str;

    /// A fact came; the ledger has it already.
    ///
    /// # Errors
    /// How it breaks the promise.
    fn take(&mut self, fact: &Fact, ledger: &Ledger) -> Result<(), String>;

    /// Faults are long over, all clients are connected, nothing moves.
    ///
    /// # Errors
    /// How what is missing breaks the promise.
    fn at_rest(&mut self, ledger: &Ledger, rest: &Rest) -> Result<(), String>;
}

/// All oracles of a run.
pub struct Judges {
    oracles: Vec<Box<dyn Oracle + Send>>,
    /// The first promise that was broken: oracle and how.
    pub failure: Option<(&'static str, String)>,
}

impl Default for Judges {
    fn default() -> Judges {
        Judges {
            oracles: vec![
                // First: the others look up what was published.
                Box::new(origin::Origin),
                Box::new(present::Present),
                Box::new(matching::Matching),
                Box::new(once::Once),
                Box::new(order::Order::default()),
                Box::new(shared::SharedGroups::default()),
                Box::new(wills::Wills::default()),
                Box::new(retained::Retained::default()),
                Box::new(replay::RetainedOwed::default()),
                Box::new(loss::Loss),
                Box::new(rights::RightsOracle::default()),
                Box::new(auth::Authentication::default()),
                Box::new(expiry::Expiry::default()),
                Box::new(reference::AsReference::default()),
                Box::new(pipelining::LastValue::default()),
                Box::new(pipelining::PacketOrder),
                Box::new(pipelining::SentBeforeClose::default()),
            ],
            failure: None,
        }
    }
}

impl Judges {
    /// Shows a fact to all.
    pub fn take(&mut self, fact: &Fact, ledger: &Ledger) {
        for oracle in &mut self.oracles {
            if self.failure.is_none()
                && let Err(how) = oracle.take(fact, ledger)
            {
                self.failure = Some((oracle.name(), how));
            }
        }
    }

    /// Everything is at rest.
    pub fn at_rest(&mut self, ledger: &Ledger, rest: &Rest) {
        for oracle in &mut self.oracles {
            if self.failure.is_none()
                && let Err(how) = oracle.at_rest(ledger, rest)
            {
                self.failure = Some((oracle.name(), how));
            }
        }
    }
}
