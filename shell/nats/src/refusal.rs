//! Why the cluster's store refuses a write: JetStream's error codes, and mast's own size limit.

use mast_core::store::key::Space;
use mast_core::store::port::{Expect, Refusal, Write};

/// The account or the server is out of resources.
const FULL: [u64; 4] = [10002, 10023, 10028, 10047];
/// The server is not ready.
const TEMPORARY: [u64; 2] = [10008, 10009];
/// The message or its headers are too large.
const TOO_LARGE: [u64; 2] = [10054, 10097];
/// Any error of the server's storage. Only the description gives the cause.
const STORE_FAILED: u64 = 10077;

/// The meaning of a JetStream error, or `None` if the batch should be sent again.
pub(super) fn classify(code: u64, description: &str) -> Option<Refusal> {
    let store =
        |causes: &[&str]| code == STORE_FAILED && causes.iter().any(|cause| description.contains(cause));
    if FULL.contains(&code)
        || store(&["maximum bytes", "maximum messages", "no space left", "quota exceeded"])
    {
        Some(Refusal::Full)
    } else if TOO_LARGE.contains(&code) || store(&["large"]) {
        Some(Refusal::TooLarge)
    } else if TEMPORARY.contains(&code) || store(&["closed"]) {
        None
    } else {
        Some(Refusal::Unavailable)
    }
}

/// Whether a full log refuses `write`. Once the reserve for keys is used up too, it also refuses new sessions and
/// subscriptions. Deletions, cursors, leases and admin changes always pass, so that space can be freed.
pub(super) fn needs_space(write: &Write, reserve_used: bool) -> bool {
    match write {
        Write::Append(append) => append.log || append.spill.is_some() || !append.message.payload().is_empty(),
        Write::Put { key, expect, .. } => {
            let space = key.split().map(|(space, ..)| space);
            reserve_used
                && (space == Some(Space::Filter)
                    || space == Some(Space::Session) && *expect == Expect::Absent)
        }
        Write::Delete { .. } | Write::Check { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_failure_is_classified_by_its_cause() {
        for (description, meaning) in [
            ("maximum bytes exceeded", Some(Refusal::Full)),
            ("write 1.blk: no space left on device", Some(Refusal::Full)),
            ("message too large", Some(Refusal::TooLarge)),
            ("store is closed", None),
            ("write 1.blk: input/output error", Some(Refusal::Unavailable)),
        ] {
            assert_eq!(classify(STORE_FAILED, description), meaning, "{description}");
        }
    }
}
