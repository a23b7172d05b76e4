//! Collects one turn's QoS 0 messages for other nodes. The bus sends whatever it has when it wakes, so messages that were
//! handed over one by one would travel in many small packs. A turn grows with the load, and so do the packs.

use mast_core::cluster::wire::NodeMessage;
use mast_core::ids::NodeId;
use mast_core::peer::broadcast::Broadcast;
use mast_nats::bus::Bus;

/// A batch with this many messages or bytes does not wait for the end of the turn.
const MAX_MESSAGES: usize = 512;
const MAX_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct BusBatch {
    messages: Vec<(Option<NodeId>, NodeMessage)>,
    bytes: usize,
}

impl BusBatch {
    pub const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Adds a message for one node, or for all others. Anything but a QoS 0 publish is sent at once, after those before it.
    pub fn push(&mut self, bus: &Bus, to: Option<NodeId>, node_message: NodeMessage) {
        let NodeMessage::Broadcast(Broadcast::Route(message)) = &node_message else {
            self.messages.push((to, node_message));
            self.send(bus);
            return;
        };
        self.bytes += message.stored_size();
        self.messages.push((to, node_message));
        if self.messages.len() >= MAX_MESSAGES || self.bytes >= MAX_BYTES {
            self.send(bus);
        }
    }

    pub fn send(&mut self, bus: &Bus) {
        self.bytes = 0;
        if !self.messages.is_empty() {
            bus.send_together(self.messages.drain(..));
        }
    }
}
