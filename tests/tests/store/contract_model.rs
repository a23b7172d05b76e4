//! The store contract on the simulator's model store, so that simulations test `mast-core` against the same behaviour that
//! the real stores have.

use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::shard::input::Input;
use mast_core::store::port::{Durability, Restored, Write};
use mast_core::store::position::Position;
use mast_core::store::read::Read;
use mast_sim::draw::Draw;
use mast_sim::world::state::PARTITION;
use mast_sim::world::store::SimStore;
use mast_tests::contract::{SHARDS, StoreEvent, StoreUnderTest};
use std::collections::VecDeque;

/// The model store, which groups commits into batches at random.
struct Model {
    store: SimStore,
    draw: Draw,
    reads: VecDeque<(u16, OpId, Read)>,
    events: Vec<Vec<StoreEvent>>,
    /// Whether reopening simulates a power cut. If not, it simulates a kill.
    power_cut: bool,
}

impl Model {
    fn start(power_cut: bool) -> Model {
        let events = (0..SHARDS).map(|_| Vec::new()).collect();
        Model {
            store: SimStore::default(),
            draw: Draw::new(11, 3),
            reads: VecDeque::new(),
            events,
            power_cut,
        }
    }

    /// Processes all submitted commits and reads.
    fn pump(&mut self) {
        while self.store.can_begin() {
            // Sync every batch, whatever its durability class, because the rules expect commits to survive a power cut.
            self.store.apply_batch(0, &mut self.draw);
            for output in self.store.finish_batch(true, SHARDS) {
                let event = match output.input {
                    Input::Committed(committed) => StoreEvent::Committed(committed),
                    Input::CommitDone { op, result } => StoreEvent::Commit(op, result),
                    other => panic!("a store never sends {other:?}"),
                };
                self.events[output.shard as usize].push(event);
            }
        }
        for (shard, op, read) in std::mem::take(&mut self.reads) {
            let result = self.store.read(0, &read);
            self.events[shard as usize].push(StoreEvent::Read(op, result));
        }
    }
}

impl StoreUnderTest for Model {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        self.store.submit(shard.0, op, writes, class);
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        self.reads.push_back((shard.0, op, read));
    }

    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        let floor = floor.map(|f| f.get(PARTITION).0);
        self.store.floor(shard.0, SHARDS, tenant, floor);
    }

    fn trim(&mut self) {
        // The model trims as soon as a low-water mark is set.
    }

    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent> {
        self.pump();
        std::mem::take(&mut self.events[shard.0 as usize])
    }

    fn reopen(&mut self) -> Vec<Restored> {
        self.pump();
        self.store.crash(self.power_cut, &mut self.draw);
        let mut records = self.store.state.records();
        records.push(Restored::End { head: self.store.state.position() });
        records
    }
}

mod killed {
    use super::Model;
    mast_tests::contract_suite!(single_node: Model::start(false));
}

mod after_a_power_cut {
    use super::Model;
    mast_tests::contract_suite!(single_node: Model::start(true));
}
