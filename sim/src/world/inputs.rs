//! Passes inputs to shards, immediately or through their input queues.

use super::World;
use super::event::{Event, InputQueue};
use super::store::ShardInput;
use mast_core::shard::input::Input;
use mast_core::store::port::CommitResult;

impl World {
    /// Passes one input to a shard, polls the shard until it is idle, and checks the tenant limits.
    pub(super) fn feed(&mut self, shard: u16, input: Input<'_>) {
        let now = self.clock();
        let Some((node, at)) = self.locate(shard) else { return };
        node.shards[at].handle(now, input);
        if node.shards[at].has_waiting_successor() {
            self.marks.hit("a reconnect waited for QoS 0 publishes");
        }
        self.settle(shard);
        self.check_limits();
    }

    /// Queues an input for a shard, which receives it after a random delay.
    pub(super) fn send_input(&mut self, addressed: ShardInput) {
        self.enqueue(InputQueue::General, addressed.shard, addressed.input);
    }

    /// Returns when the input will arrive, or `None` if the node is down.
    pub(super) fn enqueue(
        &mut self,
        input_queue: InputQueue,
        shard: u16,
        mut input: Input<'static>,
    ) -> Option<u64> {
        let partitioned = self.layout().is_some();
        let delay = self.draw.delay(self.scenario.world.peer_delay_us);
        let now = self.now;
        let (node, local) = self.locate(shard)?;
        if partitioned {
            node.interest[local].filter(&mut input);
        }
        let (queue, last) = &mut node.inputs[local][input_queue as usize];
        queue.push_back(input);
        *last = (*last).max(now + delay);
        let at = *last;
        let life = self.life_of(shard);
        self.schedule(at, Event::DeliverInput { life, shard, input_queue });
        Some(at)
    }

    /// Delivers the next queued input. If more are queued, a busy shard may handle this one without being polled.
    pub(super) fn deliver_input(&mut self, shard: u16, input_queue: InputQueue) {
        let Some((node, local)) = self.locate(shard) else { return };
        let Some(input) = node.inputs[local][input_queue as usize].0.pop_front() else { return };
        if let Input::CommitDone { result: CommitResult::Refused(refusal), .. } = &input {
            self.remark(format!("commit refused: {refusal:?}"));
        }
        let busy = u64::from(self.scenario.world.busy);
        let Some((node, local)) = self.locate(shard) else { return };
        let more = node.inputs[local].iter().any(|(queue, _)| !queue.is_empty());
        if busy > 0 && more && self.draw.chance(busy) {
            self.marks.hit("a shard handled an input without being polled");
            let now = self.clock();
            if let Some((node, local)) = self.locate(shard) {
                node.shards[local].handle(now, input);
            }
            return;
        }
        self.feed(shard, input);
    }
}
