//! Passes events to shards, immediately or through their input queues.

use super::World;
use super::event::{Event, InputQueue};
use super::store::ShardInput;
use mast_core::options::ShardOptions;
use mast_core::shard::event::Event as ShardEvent;
use mast_core::shard::input::Input;
use mast_core::store::port::CommitResult;

impl World {
    /// The current options of every shard.
    pub(super) fn shard_options(&self) -> ShardOptions {
        let mut options = ShardOptions::default();
        options.set_origin(true);
        options.await_predecessors();
        options.store_purges();
        options.order_downgrades();
        options.store_cursors_with_records();
        // The smallest socket buffer stands for a node that is short of memory.
        if self.scenario.knobs.out_high_water > 128 {
            options.set_qos0_backlog_bytes(8 * self.scenario.knobs.out_high_water);
        }
        options.set_cursor_pages(self.joint.is_some());
        self.scenario.declare(&mut options);
        self.scenario.declare_presence(&mut options);
        self.scenario.declare_receipts(&mut options);
        self.operator.declare(&mut options);
        options
    }

    /// Like [`World::apply`], for one of the released inputs.
    pub(super) fn feed(&mut self, shard: u16, input: Input<'_>) {
        self.apply(shard, ShardEvent::Input(input));
    }

    /// Passes one event to a shard, polls the shard until it is idle, and checks the tenant limits.
    pub(super) fn apply(&mut self, shard: u16, event: ShardEvent<'_>) {
        let now = self.clock();
        let Some((node, at)) = self.locate(shard) else { return };
        node.shards[at].apply(now, event);
        if node.shards[at].has_waiting_successor() {
            self.marks.hit("a reconnect waited for QoS 0 publishes");
        }
        self.settle(shard);
        self.check_limits();
    }

    /// Queues an input for a shard, which receives it after a random delay.
    pub(super) fn send_input(&mut self, addressed: ShardInput) {
        self.enqueue(InputQueue::General, addressed.shard, ShardEvent::Input(addressed.input));
    }

    /// Returns when the event will arrive, or `None` if the node is down.
    pub(super) fn enqueue(
        &mut self,
        input_queue: InputQueue,
        shard: u16,
        mut event: ShardEvent<'static>,
    ) -> Option<u64> {
        let partitioned = self.layout().is_some();
        let delay = self.draw.delay(self.scenario.world.peer_delay_us);
        let now = self.now;
        let (node, local) = self.locate(shard)?;
        if partitioned && let ShardEvent::Input(input) = &mut event {
            node.interest[local].filter(input);
        }
        let (queue, last) = &mut node.inputs[local][input_queue as usize];
        queue.push_back(event);
        *last = (*last).max(now + delay);
        let at = *last;
        let life = self.life_of(shard);
        self.schedule(at, Event::DeliverInput { life, shard, input_queue });
        Some(at)
    }

    /// Delivers the next queued input. If more are queued, a busy shard may handle this one without being polled.
    pub(super) fn deliver_input(&mut self, shard: u16, input_queue: InputQueue) {
        let Some((node, local)) = self.locate(shard) else { return };
        let Some(event) = node.inputs[local][input_queue as usize].0.pop_front() else { return };
        if let ShardEvent::Input(Input::CommitDone { result: CommitResult::Refused(refusal), .. }) = &event {
            self.remark(format!("commit refused: {refusal:?}"));
        }
        let busy = u64::from(self.scenario.world.busy);
        let Some((node, local)) = self.locate(shard) else { return };
        let more = node.inputs[local].iter().any(|(queue, _)| !queue.is_empty());
        if busy > 0 && more && self.draw.chance(busy) {
            self.marks.hit("a shard handled an input without being polled");
            let now = self.clock();
            if let Some((node, local)) = self.locate(shard) {
                node.shards[local].apply(now, event);
            }
            return;
        }
        self.apply(shard, event);
    }
}
