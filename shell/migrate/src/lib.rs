//! Brings the store of an earlier release to the oldest format level that the broker runs on.
//!
//! An edge migrates when the store refuses to open with [`NatsError::Outdated`], so before its shards start. Each step looks at
//! the store, and does nothing if its work is done. A killed edge therefore starts again with the first step, and several edges
//! can migrate at once. No step changes anything while an edge of an earlier release runs.

mod level;
pub mod single_stream;

use mast_nats::api::ApiError;
use mast_nats::log::upkeep::unopened::Unopened;
use mast_nats::{LogSettings, NatsError, NatsOptions};
use std::io;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Raises the buckets from levels 2 to 6. It comes first, because an earlier release may have created them in an
    /// unfinished conversion, and the next step writes the current format.
    RaiseLevel = 1,
    /// Converts the single stream of level 1 to buckets.
    ConvertSingleStream = 2,
}

impl Step {
    const ALL: [Step; 2] = [Step::RaiseLevel, Step::ConvertSingleStream];

    async fn run(self, store: &Unopened) -> Result<(), ApiError> {
        match self {
            Step::RaiseLevel => level::raise(store).await,
            Step::ConvertSingleStream => single_stream::convert(store).await,
        }
    }
}

async fn run_steps(options: &NatsOptions, settings: &LogSettings) -> Result<(), NatsError> {
    let store = Unopened::connect(options, settings).await?;
    for step in Step::ALL {
        mast_base::debug!(number = step as u8, ?step, "store: migration step");
        store.retry(|| step.run(&store)).await?;
    }
    Ok(())
}

/// Migrates a cluster's store. Blocks for as long as an edge of an earlier release runs, and logs its name.
///
/// # Errors
/// JetStream is unavailable, or a record cannot be converted.
pub fn migrate_cluster(options: &NatsOptions, settings: &LogSettings) -> Result<(), NatsError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(NatsError::Thread)?.block_on(run_steps(options, settings))
    };
    // The caller may itself be a task of a runtime.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("mast-migrate".to_owned()).spawn_scoped(scope, run);
        let result = thread.map_err(NatsError::Thread)?.join();
        result.map_err(|_| NatsError::Thread(io::Error::other("the migration panicked")))?
    })
}
