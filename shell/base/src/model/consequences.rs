//! What an admin change would do beyond its evident purpose, as the API, the command line and the console exchange it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The error code of a change that waits for its confirmation.
pub const NEEDS_CONFIRMATION: &str = "needs_confirmation";
/// The request header with one or more values of [`Consequences::confirmation`], separated by commas.
pub const CONFIRM_HEADER: &str = "mast-confirm";

/// Whether a change deletes messages, locks out clients or opens topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ConsequenceEffect)]
pub enum Effect {
    Deletes,
    LocksOut,
    Opens,
}

/// One consequence of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Consequence {
    pub effect: Effect,
    pub tenant: String,
    /// What is affected in the tenant, such as `stream/readings`, `limit/offline_messages` or `rules`.
    pub object: String,
    /// The messages or clients that are affected.
    pub count: u64,
    /// There may be more than `count`, because they could not all be counted.
    pub is_lower_bound: bool,
    /// A sentence with all of this.
    pub message: String,
}

/// The consequences of one change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Consequences {
    /// At most 1000.
    pub items: Vec<Consequence>,
    /// Their number, including those that `items` has no room for.
    pub total: usize,
    /// Send it in the header `Mast-Confirm` to accept exactly these consequences. Their counts may change meanwhile.
    pub confirmation: String,
}

impl Consequences {
    /// The sentences of at most `max` consequences, followed by one that counts the others.
    pub fn sentences(&self, max: usize) -> Vec<String> {
        let mut sentences = Vec::from_iter(self.items.iter().take(max).map(|item| item.message.clone()));
        if self.total > sentences.len() {
            sentences.push(format!("and {} more", self.total - sentences.len()));
        }
        sentences
    }
}
