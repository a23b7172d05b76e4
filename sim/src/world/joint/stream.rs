//! Stores and deletes the admin record of a scenario's stream, from which the cluster store learns of it.

use crate::scenario::declared::{FILTER, KEEP_MS};
use crate::world::World;
use mast_base::model::records::{StreamObject, encode, key};
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{Durability, Expect, Write};

impl World {
    /// Requests the change through every running edge. The stream exists until the clients are gone.
    pub(in crate::world) fn store_stream(&mut self, exists: bool) {
        if self.joint.is_none() || !self.scenario.has_stream() {
            return;
        }
        let mut stream = StreamObject::default();
        (stream.tenant, stream.name, stream.id) = ("tenant0".to_owned(), "all".to_owned(), "1".to_owned());
        (stream.filter, stream.keep_ms, stream.max_bytes) = (FILTER.to_owned(), KEEP_MS, 1 << 30);
        let write = match exists {
            true => Write::Put {
                key: key(&stream),
                value: encode(&stream).expect("it is JSON"),
                expect: Expect::Absent,
            },
            false => Write::Delete { key: key(&stream), expect: Expect::Any },
        };
        // The administration's sink follows those of the shards.
        let sink = ShardIx(self.scenario.topology.shards);
        for store in self.joint().edges.iter().flatten().filter_map(|edge| edge.store()) {
            // Without the stream, the replay oracle fails.
            store
                .commit(sink, OpId { idx: 0, generation: 0 }, vec![write.clone()], Durability::Synced)
                .unwrap_or_default();
        }
    }
}
