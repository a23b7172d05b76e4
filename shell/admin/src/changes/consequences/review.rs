//! Carries a sender's confirmations to the commits that its request causes, and their findings back.

use mast_base::model::consequences::Consequences;
use mast_base::sync::lock;
use std::sync::{Arc, Mutex};

/// The most warnings, and the most refused changes, that one request reports.
const MAX_FINDINGS: usize = 100;

tokio::task_local! {
    static CURRENT: Option<Arc<Review>>;
}

/// The confirmations and findings of one request. Work outside a request confirms nothing.
#[derive(Default)]
pub struct Review {
    confirmations: Vec<String>,
    warnings: Mutex<Vec<String>>,
    unconfirmed: Mutex<Vec<Consequences>>,
}

/// Runs `work`, and checks the changes that it makes against `review`.
pub fn within<F: Future>(review: Option<Arc<Review>>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(review, work)
}

impl Review {
    /// `confirmations` are separated by commas.
    pub fn confirming(confirmations: &str) -> Review {
        let confirmations = confirmations.split(',').map(|one| one.trim().to_owned()).collect();
        Review { confirmations, ..Review::default() }
    }

    pub fn current() -> Option<Arc<Review>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// The current request's confirmations, as [`Review::confirming`] takes them.
    pub fn current_confirmations() -> String {
        Review::current().map(|review| review.confirmations.join(",")).unwrap_or_default()
    }

    pub(super) fn confirms(&self, consequences: &Consequences) -> bool {
        self.confirmations.contains(&consequences.confirmation)
    }

    pub(crate) fn add_warnings(&self, warnings: Vec<String>) {
        let mut all = lock(&self.warnings);
        all.extend(warnings);
        all.truncate(MAX_FINDINGS);
    }

    pub(super) fn add_unconfirmed(&self, consequences: Consequences) {
        let mut all = lock(&self.unconfirmed);
        all.push(consequences);
        all.truncate(MAX_FINDINGS);
    }

    /// The warnings about the changes that were made.
    pub fn warnings(&self) -> Vec<String> {
        lock(&self.warnings).clone()
    }

    /// The consequences of each change that was refused.
    pub fn unconfirmed(&self) -> Vec<Consequences> {
        lock(&self.unconfirmed).clone()
    }
}
