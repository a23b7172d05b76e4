//! Settings for hourly usage.

use super::kind::Kind;
use super::table::section;
use std::time::Duration;

const DAY_MS: u64 = 86_400_000;

section! {
    /// Hourly usage per tenant, for billing.
    Usage {
        /// How long an hour's usage is kept. Use the same value on all edges.
        retention: Duration = "100d", Kind::Time { min_ms: DAY_MS, max_ms: 3660 * DAY_MS };
        /// How often usage is stored. A crash loses the usage since the last save.
        save_interval: Duration = "1m", Kind::Time { min_ms: 1_000, max_ms: 900_000 };
    }
}
