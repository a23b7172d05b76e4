//! Settings for scheduled backups and alarm events.

use super::kind::Kind;
use super::table::section;
use std::path::PathBuf;
use std::time::Duration;

section! {
    /// Scheduled backups. In a cluster, set them on one edge, or on several with a shared directory or bucket.
    Backup {
        /// The directory for the backups, preferably on another disk, or s3://BUCKET/PREFIX. It must exist. Empty: no backup is scheduled.
        dir: Option<PathBuf> = "", Kind::Text;
        /// The time between two backups. An alarm is raised when the newest one is twice as old.
        interval: Duration = "1d", Kind::Time { min_ms: 1_000, max_ms: 366 * 86_400_000 };
        /// How many backups are kept. The oldest is deleted only after a new one has been verified.
        keep: usize = "7", Kind::Int { min: 1, max: 1000 };
    }
}

section! {
    /// Alarm events, which connectors take from the topic `$SYS-alarms`.
    Alarms {
        /// The operator's tenant, which receives the alarms of the nodes and of all tenants. Any other receives only its own. Empty: the only tenant, if there is just one.
        tenant: Option<String> = "", Kind::Text;
    }
}
