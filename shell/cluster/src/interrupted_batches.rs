//! Completes the batches that nats-server was storing when it stopped.
//!
//! A stream with one replica stores a batch message by message, and keeps a copy from which the next start stores the rest.
//! That works only on an unclustered server: a clustered one deletes the copy and keeps half the batch. So before a core
//! starts in a cluster, an unclustered server opens those streams once.

use super::conf::{self, ServerDir};
use super::core::connect_when_ready;
use super::credentials::{Credentials, User};
use super::process::Server;
use mast_config::Config;
use serde_json::Value;
use std::path::Path;
use std::{fs, io};

const STREAMS: &str = "jetstream/MAST/streams";

/// A stream that cannot be read is left for the server to report.
fn has_interrupted_batch(stream: &Path) -> bool {
    let config = || serde_json::from_slice::<Value>(&fs::read(stream.join("meta.inf")).ok()?).ok();
    fs::read_dir(stream.join("batches")).is_ok_and(|mut batches| batches.next().is_some())
        && config().is_some_and(|config| config["num_replicas"] == 1)
}

/// Makes `store` a JetStream directory that links to the affected streams of `home`. Returns whether there are any.
fn link_streams(home: &Path, store: &Path) -> io::Result<bool> {
    if store.exists() {
        fs::remove_dir_all(store)?;
    }
    if !home.join(STREAMS).exists() {
        return Ok(false);
    }
    for entry in fs::read_dir(home.join(STREAMS))? {
        let entry = entry?;
        if has_interrupted_batch(&entry.path()) {
            fs::create_dir_all(store.join(STREAMS))?;
            std::os::unix::fs::symlink(
                entry.path().canonicalize()?,
                store.join(STREAMS).join(entry.file_name()),
            )?;
        }
    }
    Ok(store.exists())
}

/// Call this before a clustered server starts in `home`.
pub(super) async fn complete(
    config: &Config,
    credentials: &Credentials,
    program: &Path,
    home: &ServerDir,
) -> Result<(), String> {
    let store = home.dir.join("recovery");
    let failed =
        |error: io::Error| format!("cannot complete the last writes in {}: {error}", home.dir.display());
    if !link_streams(&home.dir, &store).map_err(failed)? {
        return Ok(());
    }
    mast_base::info!("completing the writes that were interrupted when this core stopped");
    let file = home.write(&conf::isolated_core(config, credentials, &store))?;
    let server = Server::start(program.to_owned(), file).map_err(failed)?;
    // The server accepts connections only after it has opened its streams.
    drop(
        connect_when_ready(&server, conf::own_url(&config.cluster), &credentials.login(User::System)).await?,
    );
    server.stop().await;
    fs::remove_dir_all(&store).map_err(failed)
}
