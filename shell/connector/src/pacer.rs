//! Shares the connector threads by work done.

/// A task yields after it has processed this many bytes, which takes about a millisecond.
const BYTES_PER_TURN: usize = 256 << 10;
/// What one step costs even if it moves few bytes.
const STEP_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Pacer {
    spent: usize,
}

impl Pacer {
    /// Records a step that processed `bytes`, and lets other connectors run if this one has had its turn.
    pub async fn spend(&mut self, bytes: usize) {
        self.spent += bytes + STEP_BYTES;
        if self.spent >= BYTES_PER_TURN {
            self.spent = 0;
            tokio::task::yield_now().await;
        }
    }
}
