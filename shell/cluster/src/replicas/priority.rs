//! Lets the verification of a running node yield the CPU to its clients and its server.

use mast_base::task;
use serde::{Deserialize, Serialize};
use tokio::task::JoinError;

/// How urgently files are read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Priority {
    /// A node stays out of the cluster until the result is known.
    #[default]
    Normal,
    Low,
}

impl Priority {
    /// Runs blocking work. Fails if it panics.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        task::spawn_blocking(move || match self {
            Priority::Normal => work(),
            // A thread cannot raise its priority again, so one from the pool would not do.
            Priority::Low => {
                let thread = std::thread::spawn(move || {
                    #[cfg(target_os = "linux")]
                    lower_priority();
                    work()
                });
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }
        })
        .await
    }
}

/// On Linux, this affects only the calling thread. It still gets a tenth of a busy CPU, so a verification always ends.
#[cfg(target_os = "linux")]
fn lower_priority() {
    if let Err(error) = rustix::process::nice(10) {
        mast_base::debug!(%error, "failed to lower the priority of a verification");
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_low_priority_does_not_outlast_its_work() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        assert_eq!(Priority::Low.run(niceness).await.unwrap(), (niceness() + 10).min(19));
        assert_eq!(Priority::Normal.run(niceness).await.unwrap(), niceness());
    }
}
