//! Keeps a replay that has stored no progress within its stream. Its cursor is at the start of the log, which can still hold
//! a deleted stream's messages, or those that a restore has replaced.

use super::Transfer;
use crate::history::Replay;
use crate::store::position::{Position, Seq};
use crate::topic;

impl Transfer {
    /// Notes that the history of the stream with this filter follows `start` in the old log.
    pub fn start_replays_after(&mut self, stream_filter: &str, start: &Position) {
        for ((name, filter), at) in &self.groups {
            if Replay::of_group(name).is_none() || !topic::covers(stream_filter, filter) {
                continue;
            }
            let feed = &mut self.feeds[*at];
            let subscribed = feed.exceptions.get_or_insert_default().subscribed.clone();
            for (partition, seq) in start.iter() {
                if feed.floor.get(partition) == Seq(0) {
                    // A replay that is older than the stream is still owed what followed its SUBSCRIBE.
                    feed.floor.raise(partition, seq.min(subscribed.get(partition)));
                }
            }
            feed.base.raise_to(&feed.floor);
        }
    }
}
