//! The messages of a measured backlog that are larger than its whole byte limit. A cut can only drop the oldest messages, so
//! each of these is dropped when its turn comes.

use crate::session::feed::{Queued, Source};
use crate::store::position::Position;

#[derive(Debug)]
pub(crate) struct Oversized {
    pub larger_than: u64,
    /// The end of the backlog. Later messages have not waited for an offline client.
    pub upto: Position,
}

crate::field::fields! { Oversized { larger_than, upto } }

impl Oversized {
    #[cold]
    pub fn includes(&self, queued: &Queued) -> bool {
        queued.source == Source::Log
            && queued.message.size() as u64 > self.larger_than
            && queued.pos.is_some_and(|(partition, seq)| self.upto.covers(partition, seq))
    }
}
