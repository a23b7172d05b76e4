//! `mast` without a command: runs the broker in its configured role.

use super::Failure;
use crate::engine::AllInOne;
use crate::engine::core_role::Core;
use crate::engine::edge_role::Edge;
use crate::engine::unused_store;
use crate::ownership::KeepOwner;
use crate::serve::{Context, ServeError, run};
use mast_cluster::credentials::Credentials;
use mast_config::{EXIT_CONFIG, Role, Sources};

/// Logs a line from before the log was open, and then starts the engine.
fn after_logging<T>(line: Option<String>, start: fn(Context) -> T) -> impl FnOnce(Context) -> T {
    move |context| {
        if let Some(line) = line {
            mast_base::info!("{line}");
        }
        start(context)
    }
}

pub fn run_broker(sources: &Sources) -> Result<(), Failure> {
    let failed = |e: ServeError| Failure { code: e.exit_code(), message: e.to_string() };
    let config = sources.load().map_err(|e| failed(e.into()))?;
    if config.cluster.role != Role::AllInOne {
        // The secret may be in a file, which is part of the configuration.
        Credentials::of(&config.cluster).map_err(|message| Failure { code: EXIT_CONFIG, message })?;
    }
    let _owner = KeepOwner::of(&config.data_dir);
    let set_aside = unused_store::set_aside(&config)
        .map_err(|error| Failure::new(format!("{}: {error}", config.data_dir.display())))?;
    let served = match config.cluster.role {
        Role::AllInOne => run(sources, config, AllInOne::start),
        Role::Core => run(sources, config, after_logging(set_aside, Core::start)),
        Role::Edge | Role::CoreEdge => run(sources, config, after_logging(set_aside, Edge::start)),
    };
    served.map_err(failed)
}
