//! Paces the retained reads for which a NATS server searches all of a tenant's subjects. The server takes no writes to the
//! stream meanwhile, so a burst of them would delay the acknowledgements of every tenant.

use crate::api::ApiError;
use mast_base::shares::Turns;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The searches that run at once: in all, and for one tenant.
const CONCURRENCY: (usize, usize) = (4, 1);
/// The shards bound their own reads far below this.
const MAX_WAITING: usize = 1 << 20;
/// A tenant's next search waits as long as its last one took, up to this.
const MAX_REST: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(in crate::log) struct Searches(Arc<Turns>);

impl Default for Searches {
    fn default() -> Searches {
        Searches(Turns::new(&Arc::default(), "retained_searches", CONCURRENCY, MAX_WAITING))
    }
}

/// Whether a literal level follows a wildcard, so that the server visits subjects that it does not return.
pub(in crate::log) fn is_search(filter: &str) -> bool {
    filter.split('/').skip_while(|level| *level != "+").any(|level| level != "+" && level != "#")
}

impl Searches {
    /// Runs `read` when it is the tenant's turn.
    pub async fn run<T>(
        &self,
        tenant: &str,
        read: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let turn = self.0.wait(tenant).await.map_err(|_| ApiError::local("too many reads are waiting"))?;
        let started = Instant::now();
        let result = read.await;
        sleep(started.elapsed().min(MAX_REST)).await;
        drop(turn);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_literal_level_after_a_wildcard_makes_a_search() {
        assert_eq!(["a/+/b", "+/+/b/#", "a/b", "a/+/#"].map(is_search), [true, true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenants_searches_run_one_at_a_time_and_do_not_delay_another_tenant() {
        let (searches, started) = (Searches::default(), Instant::now());
        let search = |tenant| {
            searches.run(tenant, async {
                let waited = started.elapsed().as_millis();
                sleep(Duration::from_millis(10)).await;
                Ok(waited)
            })
        };
        let waits = futures_util::future::try_join_all(["a", "a", "a", "b"].map(search)).await;
        assert_eq!(waits.ok(), Some(vec![0, 20, 40, 0]));
    }
}
