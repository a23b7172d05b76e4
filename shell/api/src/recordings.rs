//! Routes that record the input of this node's shards, for `mast replay`.

use super::Routes;
use super::wire::{Body, Caller, done, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_core::conn::handshake::shard_of;
use mast_core::ids::ShardIx;
use mast_core::recording::Payloads;
use mast_mailbox::ShardMessage;
use mast_recording::directory::{RecordingFile, RecordingOptions, StartError};
use mast_recording::writer::{Progress, RecordingWriter, TooLarge};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a shard may take to write its snapshot, or to finish its file.
const SHARD_TIMEOUT: Duration = Duration::from_secs(60);

/// A recording to start. All fields are optional.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewRecording {
    /// Record only the shards that serve this tenant, and only this tenant's payloads. Their work for other tenants is
    /// recorded too, because replay needs it. Default: all shards.
    pub tenant: Option<String>,
    /// Record only the shard that serves this client of the tenant.
    pub client: Option<String>,
    /// Also record message payloads. Default: `record.payloads`.
    pub payloads: Option<bool>,
    /// Stop the recording after this many seconds.
    #[schema(minimum = 1, maximum = 31_536_000)]
    pub seconds: Option<u64>,
    /// The most bytes of all recordings in the directory together. Default: `record.max_bytes`.
    #[schema(minimum = 1_048_576)]
    pub max_bytes: Option<u64>,
    /// At the size limit, discard the oldest data instead of stopping. Default: `record.ring`.
    pub ring: Option<bool>,
}

/// A file of a recording.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RecordingView {
    pub name: String,
    /// Its size so far.
    pub bytes: u64,
    /// The file is still being written.
    pub runs: bool,
}

/// The recordings of this node.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RecordingsView {
    /// The directory of the files, on this node.
    pub directory: String,
    /// The files, oldest first.
    pub items: Vec<RecordingView>,
}

fn failed(caller: &Caller, error: &std::io::Error) -> Problem {
    let dir = caller.admin.recordings.dir().display().to_string();
    Problem::new(503, "disk", format!("{dir}: {error}"), "fix the error, or set record.dir")
}

/// All recordings, including those from earlier runs.
fn view(caller: &Caller) -> Result<RecordingsView, Problem> {
    let recordings = caller.admin.recordings.list().map_err(|error| failed(caller, &error))?;
    // A `RecordingFile` describes one file in the recording directory.
    let items =
        recordings.into_iter().map(|RecordingFile { name, bytes, runs }| RecordingView { name, bytes, runs });
    Ok(RecordingsView {
        directory: caller.admin.recordings.dir().display().to_string(),
        items: items.collect(),
    })
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list, begin, end))
}

/// Lists this node's recordings, including those from earlier runs.
#[utoipa::path(get, path = "/api/v1/recordings", tag = "recordings",
    responses((status = 200, body = RecordingsView), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(json_response(200, &view(&caller)?))
}

/// Selects the shards to record, and the payloads to include.
fn select_shards(caller: &Caller, new: &NewRecording) -> Result<(Vec<ShardIx>, Payloads), Problem> {
    let admin = &caller.admin;
    let shards = admin.shard_rpc().shards();
    let with_payloads = new.payloads.unwrap_or(admin.control.config().record.payloads);
    let Some(name) = &new.tenant else {
        if new.client.is_some() {
            return Err(Problem::invalid("client requires tenant", "send the tenant too"));
        }
        return Ok((
            (0..shards).map(ShardIx).collect(),
            if with_payloads { Payloads::All } else { Payloads::None },
        ));
    };
    let tenant = caller.tenant(name)?;
    let spread = admin.control.is_spread(tenant);
    let chosen = match &new.client {
        None if spread => (0..shards).map(ShardIx).collect(),
        client => vec![shard_of(tenant, client.as_deref().unwrap_or_default(), shards, spread)],
    };
    Ok((chosen, if with_payloads { Payloads::Of(tenant) } else { Payloads::None }))
}

/// Starts a recording on this node. Each shard pauses while it writes a snapshot of its state. The request
/// returns once all shards are recording.
#[utoipa::path(post, path = "/api/v1/recordings", tag = "recordings", request_body = NewRecording,
    responses((status = 201, body = RecordingsView), (status = "4XX", body = Problem)))]
pub async fn begin(caller: Caller, Body(new): Body<NewRecording>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let (shards, payloads) = select_shards(&caller, &new)?;
    let record = caller.admin.control.config().record.clone();
    let wanted = RecordingOptions {
        payloads,
        max_bytes: new.max_bytes.unwrap_or(record.max_bytes),
        ring: new.ring.unwrap_or(record.ring),
        time: new.seconds.map(Duration::from_secs),
    };
    if new.seconds.is_some_and(|s| s == 0 || s > 31_536_000) || wanted.max_bytes < 1 << 20 {
        let message = "seconds must be 1 to 31536000, and max_bytes at least 1048576";
        return Err(Problem::invalid(message, "choose other values, or omit them"));
    }
    let object = match (&new.tenant, &new.client) {
        (Some(tenant), Some(client)) => format!("client/{tenant}/{client}"),
        (Some(tenant), None) => format!("tenant/{tenant}"),
        (None, _) => "all".to_owned(),
    };
    let admin = Arc::clone(&caller.admin);
    let opened = task::spawn_blocking(move || admin.recordings.open(&shards, wanted)).await;
    let writers = match opened {
        Ok(Ok(writers)) => writers,
        Ok(Err(StartError::Runs)) => {
            let message = "a recording is already running";
            return Err(Problem::new(409, "runs", message, "stop it first: `mast record stop`"));
        }
        Ok(Err(StartError::NoRoom(used_bytes))) => {
            let message = format!("existing recordings use {used_bytes} bytes, leaving no space");
            return Err(Problem::new(409, "no_room", message, "move them elsewhere, or raise max_bytes"));
        }
        Ok(Err(StartError::Io(error))) => return Err(failed(&caller, &error)),
        Err(_) => return Err(Problem::slow()),
    };
    let action = if payloads == Payloads::None { "record" } else { "record with payloads" };
    if let Err(problem) = caller.note(action, object.clone()).await {
        writers.into_iter().for_each(RecordingWriter::discard);
        return Err(problem);
    }
    mast_base::info!(token = caller.who, object, ?payloads, "recording shard inputs");
    let files: Vec<Arc<Progress>> = writers.iter().map(RecordingWriter::progress).collect();
    let mut receivers = Vec::new();
    for writer in writers {
        let (started, receiver) = oneshot::channel();
        let shard = writer.progress().shard;
        caller
            .admin
            .shard_rpc()
            .notify(shard, ShardMessage::Record(Some(Box::new(writer.with_snapshot(started)))));
        receivers.push(receiver);
    }
    for receiver in receivers {
        match tokio::time::timeout(SHARD_TIMEOUT, receiver).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(TooLarge { shard, room }))) => {
                stop(&caller, &files);
                let message = format!(
                    "not recorded: a shard's state needs {shard} bytes, but the file size limit is {room}"
                );
                return Err(Problem::new(409, "no_room", message, "raise max_bytes"));
            }
            Ok(Err(_)) | Err(_) => {
                stop(&caller, &files);
                return Err(Problem::slow());
            }
        }
    }
    let mut view = view(&caller)?;
    let names: Vec<_> = files.iter().filter_map(|progress| progress.file()).collect();
    view.items.retain(|item| names.iter().any(|path| path.ends_with(&item.name)));
    Ok(json_response(201, &view))
}

fn stop(caller: &Caller, recordings: &[Arc<Progress>]) {
    for progress in recordings {
        caller.admin.shard_rpc().notify(progress.shard, ShardMessage::Record(None));
    }
}

/// Stops all active recordings on this node, including one that began at startup.
#[utoipa::path(delete, path = "/api/v1/recordings", tag = "recordings",
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn end(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let running = caller.admin.recordings.running();
    if running.is_empty() {
        return Ok(done());
    }
    caller.note("end recording", "all".to_owned()).await?;
    mast_base::info!(token = caller.who, "stopping the recording");
    stop(&caller, &running);
    // Wait, so that the files are complete when the request returns.
    let ended = async {
        while running.iter().any(|progress| progress.file().is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SHARD_TIMEOUT, ended).await.map_err(|_| Problem::slow())?;
    Ok(done())
}
