//! Streams a backup.

use super::Routes;
use super::wire::{AdminHandle, Body, Caller, Page, json_response};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use mast_base::model::problem::Problem;
use mast_obs::http_server::Streaming;
use serde::{Deserialize, Serialize};
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel, error::TrySendError};

const CHUNK_BYTES: usize = 64 << 10;
const BUFFERED_CHUNKS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A client that takes nothing for this many intervals is abandoned.
const STALL_POLLS: u32 = 30_000;

/// What to back up.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// Only this tenant. Default: everything.
    pub tenant: Option<String>,
}

/// A scheduled backup. It was verified when it was written.
#[derive(serde::Serialize, utoipa::ToSchema)]
struct BackupView {
    /// Its path on the node.
    file: String,
    bytes: u64,
    /// Milliseconds since the epoch.
    created: u64,
    /// In a cluster: the edge that has it.
    node: Option<String>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(backup))
        .routes(routes!(list_backups).layer(from_fn_with_state(handle.clone(), super::alarms::of_all_edges)))
}

/// Lists the scheduled backups in each node's `backup.dir`, newest first.
#[utoipa::path(get, path = "/api/v1/backups", tag = "node",
    responses((status = 200, body = Page<BackupView>), (status = "4XX", body = Problem)))]
async fn list_backups(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    let views = caller.admin.backups.files().into_iter().map(|file| BackupView {
        file: file.path.display().to_string(),
        bytes: file.bytes,
        created: file.created,
        node: caller.admin.control.node(),
    });
    Ok(json_response(200, &Page::whole(views.collect())))
}

/// The writing end of a response body.
struct Chunks(Sender<Bytes>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        // `blocking_send` would panic, because a cluster's store is read inside its runtime.
        for _ in 0..STALL_POLLS {
            match self.0.try_reserve() {
                Ok(room) => {
                    room.send(Bytes::copy_from_slice(chunk));
                    return Ok(chunk.len());
                }
                Err(TrySendError::Full(())) => std::thread::sleep(POLL_INTERVAL),
                Err(TrySendError::Closed(())) => return Err(io::Error::other("the client disconnected")),
            }
        }
        Err(io::Error::other("the client stopped reading"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Streams a backup of everything, or of one tenant. It contains password hashes and connector credentials. A failure after
/// the response has started leaves a file that `mast restore --check` refuses.
#[utoipa::path(post, path = "/api/v1/backup", tag = "node", request_body = Option<BackupRequest>,
    responses((status = 200, content_type = "application/octet-stream"), (status = "4XX", body = Problem)))]
async fn backup(caller: Caller, Body(request): Body<Option<BackupRequest>>) -> Result<Response, Problem> {
    caller.is_global()?;
    let (only, control) = (request.unwrap_or_default().tenant, &caller.admin.control);
    only.as_deref().map(|name| caller.tenant(name)).transpose()?;
    let object = only.as_ref().map_or_else(|| "all".to_owned(), |name| format!("tenant/{name}"));
    // A full store cannot write the audit record, but needs a backup most, so this failure is only logged.
    if let Err(problem) = caller.note("backup", object.clone()).await {
        mast_base::warn!(
            problem = problem.message,
            who = caller.who,
            object,
            "a backup is missing from the audit log"
        );
    }
    let failed = |error: io::Error| Problem::new(503, "backup_failed", error.to_string(), "try again");
    let contents = mast_admin::jobs::backup::of_running(&caller.admin, only).map_err(failed)?;
    let (store, (chunks, mut body), running) =
        (control.store().clone(), channel(BUFFERED_CHUNKS), Arc::new(()));
    let streaming = Streaming(Arc::downgrade(&running));
    let write = move || {
        let _running = running;
        match mast_runtime::backup::write(
            &store,
            contents,
            BufWriter::with_capacity(CHUNK_BYTES, Chunks(chunks)),
        ) {
            Ok(()) => mast_base::info!(object, "backup complete"),
            Err(error) => mast_base::warn!(object, %error, "backup failed"),
        }
    };
    std::thread::Builder::new().name("mast-backup".to_owned()).spawn(write).map_err(failed)?;
    let body = futures_util::stream::poll_fn(move |cx| {
        body.poll_recv(cx).map(|chunk| chunk.map(Ok::<_, io::Error>))
    });
    let headers = [("content-type", "application/octet-stream")];
    Ok((headers, axum::Extension(streaming), axum::body::Body::from_stream(body)).into_response())
}
