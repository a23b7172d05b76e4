//! Collects the results of the journal writes that the shards on this thread start themselves.

use mast_store::StoreClient;
use std::io;
use tokio::io::Interest;

/// Runs on the first shard's own thread, which all shards share at a low load. Ends at once without support for such writes.
pub(super) async fn collect(store: StoreClient) {
    let Some(completions) = store.allow_direct_writes() else { return };
    // `AsyncFd` has no safe constructor, so the descriptor is wrapped as a pipe, which is used only to wait for readiness.
    let Ok(completions) = tokio::net::unix::pipe::Receiver::from_owned_fd_unchecked(completions) else {
        return store.forbid_direct_writes();
    };
    // This fails only when the runtime ends.
    while completions.ready(Interest::READABLE).await.is_ok() {
        // Only an operation that would block clears the readiness.
        completions.try_io(|| Err(io::ErrorKind::WouldBlock.into())).unwrap_or(());
        store.poll_direct_write();
    }
}
