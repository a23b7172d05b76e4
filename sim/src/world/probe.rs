//! Snapshots, restores and records running shards. Probing uses its own random stream and must not affect the run: a
//! scenario gives the same hash with and without it.

use super::World;
use mast_core::recording::{NotWritten, Payloads};

/// How often shards are probed, and whether they are recorded.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// The average number of events after which a shard is serialized and replaced by the deserialized copy. 0 means never.
    pub reread: u64,
    /// Whether to record shards, and how to record payloads.
    pub record: Option<Payloads>,
    /// The average number of events after which a shard starts a new recording, including its first. With 0, each shard has
    /// one recording that covers its whole life.
    pub segment: u64,
}

impl Probe {
    /// No probing.
    pub const NONE: Probe = Probe { reread: 0, record: None, segment: 0 };
}

/// Snapshots and restores a shard a few times per run.
impl Default for Probe {
    fn default() -> Probe {
        Probe { reread: 4_000, ..Probe::NONE }
    }
}

/// The consecutive recordings of one shard's life.
pub type Segments = Vec<Vec<u8>>;

impl World {
    /// Randomly probes a shard. Called after each event, when shards are normally idle.
    pub(super) fn probe(&mut self) {
        let Probe { reread, record, segment } = self.probe;
        if reread > 0 && self.probe_draw.below(reread) == 0 {
            self.reread();
        }
        if segment > 0
            && self.probe_draw.below(segment) == 0
            && let Some(payloads) = record
        {
            self.begin_recording(payloads);
        }
    }

    fn random_shard(&mut self) -> u16 {
        let shards = u64::from(self.shards());
        self.probe_draw.below(shards) as u16
    }

    fn reread(&mut self) {
        let shard = self.random_shard();
        let Some((node, at)) = self.locate(shard) else { return };
        match node.shards[at].reread() {
            Ok(()) => self.marks.hit("a shard was restored from a snapshot"),
            Err(NotWritten::Busy) if self.scenario.world.busy > 0 => {}
            Err(why) => self.fail(
                "recording",
                &format!("shard {shard} could not be restored from its snapshot: {why:?}"),
            ),
        }
    }

    fn begin_recording(&mut self, payloads: Payloads) {
        let (now, shard) = (self.clock(), self.random_shard());
        let Some((node, at)) = self.locate(shard) else { return };
        match node.shards[at].begin_recording(now, payloads) {
            Ok(last) => node.segments[at].extend(last),
            Err(NotWritten::Busy) if self.scenario.world.busy > 0 => {}
            Err(why) => {
                self.fail("recording", &format!("shard {shard} could not start a recording: {why:?}"))
            }
        }
    }

    /// Saves the recordings of a node's shards at the end of their life.
    pub(super) fn keep_recordings(&mut self, node: usize) {
        let Some(node) = &mut self.nodes[node] else { return };
        for (shard, mut segments) in node.shards.iter_mut().zip(std::mem::take(&mut node.segments)) {
            segments.extend(shard.recorder().map(|recorder| recorder.take()));
            self.recordings.push(segments);
        }
    }
}
