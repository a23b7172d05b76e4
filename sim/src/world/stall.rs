//! Stalls a node, like a suspended process: it receives nothing and its timers do not fire, and then it continues. Meanwhile
//! its clients may have moved to another node. It learns that only after handling the bytes that wait in its sockets.

use super::World;
use super::event::Event;
use super::node::LEASE_MS;

/// After a stall, inputs from the store and other nodes arrive this long after socket data, in µs.
const INPUT_LAG_US: u64 = 2_000;

impl World {
    /// Stalls the node that holds this client's connection. Does nothing if a node is already stalled.
    pub(super) fn stall_node(&mut self, client: usize, ms: u64) {
        if self.stalled.is_some_and(|(_, until)| until > self.now) {
            return;
        }
        let Some(link) = self.clients[client].wire.as_ref().map(|wire| wire.link) else { return };
        self.marks.hit("a node stalled");
        // A stalled node learns neither of new rules nor of the clients that other nodes accept.
        self.tracker.permissions.allow_stall_delay(ms * 1000 + INPUT_LAG_US);
        self.suspend_limit_check();
        let until = self.now + ms * 1000;
        if ms > LEASE_MS / 2 {
            // The other nodes may declare it dead, which it learns only later.
            self.marks.hit("a node stalled for longer than its lease");
            self.tracker.died(&[self.now, until]);
        }
        self.stalled = Some((self.links[link].node, until));
    }

    /// The end of the node's stall, if it is stalled.
    pub(super) fn stalled_until(&self, node: usize) -> Option<u64> {
        self.stalled.filter(|(stalled, until)| *stalled == node && *until > self.now).map(|(_, until)| until)
    }

    /// If the event's node is stalled, returns the time to which the event must be postponed.
    pub(super) fn postponed_until(&self, event: &Event) -> Option<u64> {
        let per_node = self.scenario.topology.shards;
        self.stalled?;
        match event {
            Event::DeliverInput { shard, .. } => {
                self.stalled_until(usize::from(shard / per_node)).map(|until| until + INPUT_LAG_US)
            }
            Event::Wake { shard, .. } | Event::Decide { shard, .. } => {
                self.stalled_until(usize::from(shard / per_node))
            }
            // The FIN must arrive after the bytes that precede it.
            Event::FinToServer { link } => self.stalled_until(self.links[*link].node).map(|until| until + 1),
            Event::ToServer { link, .. }
            | Event::Flush { link }
            | Event::ServerClosed { link }
            | Event::Linger { link }
            | Event::Authenticated { link }
            | Event::HandshakeDeadline { link } => self.stalled_until(self.links[*link].node),
            _ => None,
        }
    }
}
