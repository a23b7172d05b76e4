//! Begins and ends erasures. The shell also deletes the session and its retained messages, which is not simulated.

use super::TENANT_ID;
use crate::facts::{Uid, parse_payload};
use crate::interventions::TENANT;
use crate::world::World;
use crate::world::event::Event;
use crate::world::link::Server;
use mast_core::codec::{self, Packet};
use mast_core::erasure::{Boundary, Erasure};
use std::collections::BTreeSet;

impl World {
    pub(super) fn begin_erasure(&mut self, client: Option<&str>, filter: Option<&str>, ms: u64) {
        let publisher =
            self.tracker.clients.iter().position(|spec| spec.tenant == TENANT && Some(&*spec.name) == client);
        let index = self.tracker.interventions.erasures.begin(publisher, filter.map(str::to_owned), self.now);
        self.operator.erasure_number += 1;
        let boundary = Boundary::Number(self.operator.erasure_number);
        self.operator.erasures.insert(index, Erasure::new(client, filter, boundary));
        let applied = self.send_policies();
        self.schedule(applied, Event::ErasureApplied(index));
        self.schedule(applied + ms * 1000, Event::EndErasure(index));
    }

    pub(in crate::world) fn erasure_applied(&mut self, index: usize) {
        let in_transit = self.deliveries_in_transit();
        self.tracker.interventions.erasures.applied(index, in_transit, self.now);
    }

    pub(in crate::world) fn end_erasure(&mut self, index: usize) {
        let Some(erasure) = self.operator.erasures.remove(&index) else { return };
        self.marks.many("an erased message was blanked", self.store.erase(TENANT_ID, &[erasure]));
        self.send_policies();
    }

    /// The messages in the shards' output buffers and in the network, by link.
    fn deliveries_in_transit(&mut self) -> BTreeSet<(usize, Uid)> {
        let mut found = BTreeSet::new();
        for client in 0..self.clients.len() {
            let Some(wire) = &self.clients[client].wire else { continue };
            let link = wire.link;
            let mut bytes = wire.buf.clone();
            bytes.extend(&self.links[link].to_client);
            if let Server::Shard { shard, conn } = self.links[link].server
                && let Some((node, local)) = self.locate(shard)
                && let Some(out) = node.shards[local].output(conn)
            {
                out.for_chunks(usize::MAX, |chunk| bytes.extend_from_slice(chunk));
            }
            let mut rest = bytes.as_slice();
            while let Ok(Some(frame)) = codec::cut(rest, u32::MAX) {
                if let Ok(Packet::Publish(publish)) = codec::decode(&frame, self.clients[client].version()) {
                    found.extend(parse_payload(publish.payload).map(|(.., uid)| (link, uid)));
                }
                rest = &rest[frame.total..];
            }
        }
        found
    }
}
