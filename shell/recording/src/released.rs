//! The released names of renamed methods. Each forwards to the current name, which new code should use.

use super::writer::{RecordingWriter, TooLarge};
use mast_core::recording::Recorded;
use mast_core::time::Now;
use tokio::sync::oneshot;

impl RecordingWriter {
    /// The released name of [`Self::with_snapshot`].
    #[must_use]
    pub fn amid(self, began: oneshot::Sender<Result<(), TooLarge>>) -> RecordingWriter {
        self.with_snapshot(began)
    }

    /// The released name of [`Self::snapshot_if_due`].
    pub fn write_down(&mut self, now: Now, shard: &mut Recorded) {
        self.snapshot_if_due(now, shard);
    }
}
