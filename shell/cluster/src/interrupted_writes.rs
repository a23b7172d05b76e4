//! Completes the writes that nats-server had begun when it stopped, in streams with one replica.
//!
//! Such a stream stores a batch message by message, and keeps a copy from which the next start stores the rest. That works only
//! on an unclustered server: a clustered one deletes the copy and keeps half the batch.
//!
//! A bucket also stores a value before it purges the one that this replaces. If the new value expires while the node is down,
//! the old one would be left alone. So before a core node starts, an isolated server opens those streams once.

use super::conf::{self, ServerDir};
use super::core::connect_when_ready;
use super::credentials::{Credentials, User};
use super::process::Server;
use crate::replicas::last_expiring;
use mast_config::Config;
use mast_nats::api::Api;
use mast_nats::timeout::AdaptiveTimeout;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const STREAMS: &str = "jetstream/MAST/streams";
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A stream whose last write may be incomplete.
struct Interrupted {
    name: String,
    directory: PathBuf,
    /// The subject and sequence of an expiring value whose predecessor may be left.
    replacement: Option<(String, u64)>,
}

impl Interrupted {
    /// A stream that cannot be read is left for the server to report.
    fn find(directory: PathBuf) -> Option<Interrupted> {
        let config: Value = serde_json::from_slice(&fs::read(directory.join("meta.inf")).ok()?).ok()?;
        if config["num_replicas"] != 1 {
            return None;
        }
        let has_batch =
            fs::read_dir(directory.join("batches")).is_ok_and(|mut batches| batches.next().is_some());
        let uses_rollups = config["max_msgs_per_subject"].as_u64() > Some(1);
        // A purge up to sequence 1 would remove everything.
        let replacement =
            if uses_rollups { last_expiring(&directory).filter(|(_, seq)| *seq > 1) } else { None };
        let name = config["name"].as_str()?.to_owned();
        (has_batch || replacement.is_some()).then_some(Interrupted { name, directory, replacement })
    }
}

/// Makes `store` a JetStream directory that links to the affected streams of `home`, and returns them.
fn link_streams(home: &Path, store: &Path) -> io::Result<Vec<Interrupted>> {
    if store.exists() {
        fs::remove_dir_all(store)?;
    }
    let mut streams = Vec::new();
    if !home.join(STREAMS).exists() {
        return Ok(streams);
    }
    for entry in fs::read_dir(home.join(STREAMS))? {
        let entry = entry?;
        if let Some(stream) = Interrupted::find(entry.path()) {
            fs::create_dir_all(store.join(STREAMS))?;
            std::os::unix::fs::symlink(
                stream.directory.canonicalize()?,
                store.join(STREAMS).join(entry.file_name()),
            )?;
            streams.push(stream);
        }
    }
    Ok(streams)
}

/// Call this before a server starts in `home`.
pub(super) async fn complete(
    config: &Config,
    credentials: &Credentials,
    program: &Path,
    home: &ServerDir,
) -> Result<(), String> {
    let store = home.dir.join("recovery");
    let describe = |error: &dyn std::fmt::Display| {
        format!("cannot complete the last writes in {}: {error}", home.dir.display())
    };
    let failed = |error: io::Error| describe(&error);
    let streams = link_streams(&home.dir, &store).map_err(failed)?;
    if streams.is_empty() {
        return Ok(());
    }
    mast_base::info!("completing the writes that were interrupted when this core stopped");
    let file = home.write(&conf::isolated_core(config, credentials, &store))?;
    let server = Server::start(program.to_owned(), file).map_err(failed)?;
    // The server accepts connections only after it has opened its streams.
    let client =
        connect_when_ready(&server, conf::own_url(&config.cluster), &credentials.login(User::Client)).await?;
    for stream in streams {
        if let Some((subject, seq)) = stream.replacement {
            let api = Api::new(client.clone(), None, &stream.name, AdaptiveTimeout::fixed(PURGE_TIMEOUT));
            let purged = api.stream_request("STREAM.PURGE", &json!({ "filter": subject, "seq": seq })).await;
            purged.map_err(|error| describe(&error))?;
        }
    }
    drop(client);
    server.stop().await;
    fs::remove_dir_all(&store).map_err(failed)
}
