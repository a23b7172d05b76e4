//! Drives raw clients ("strangers"), which send arbitrary bytes, and removes the sessions that they leave behind.

use super::World;
use super::event::Event;
use crate::facts::End;
use crate::scenario::Op;
use mast_core::codec::{Connect, Disconnect, Packet, Props, Reason, Version};
use mast_core::store::key::Space;

impl World {
    /// Whether a tenant has a raw client. The oracles cannot predict what such a tenant stores.
    pub(super) fn has_raw_client(&self, tenant: u8) -> bool {
        self.clients.iter().any(|c| c.is_raw() && c.spec.tenant == tenant)
    }

    /// Executes an operation for a raw client. Operations that need a model client are ignored.
    pub(super) fn execute_raw_op(&mut self, client: usize, op: &Op) {
        match op {
            Op::Raw { bytes, anew } => {
                let link = match self.clients[client].wire.as_ref().map(|w| w.link) {
                    Some(link) if !anew => link,
                    Some(_) | None => {
                        let link = self.open(client);
                        self.clients[client].start_raw_connection(link);
                        link
                    }
                };
                self.marks.hit("a raw client sent bytes");
                self.clients[client].observe_raw_bytes(bytes);
                self.send(link, bytes);
            }
            Op::Cut | Op::Disconnect { .. } => {
                if let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) {
                    self.close_client_end(client, link, End::Cut);
                }
            }
            Op::StopReading { ms } => {
                self.clients[client].reading_paused_until = self.now + ms * 1000;
                self.schedule(self.now + ms * 1000, Event::ResumeReading { client });
            }
            Op::Connect { .. }
            | Op::Reauthenticate
            | Op::Subscribe { .. }
            | Op::Unsubscribe { .. }
            | Op::Publish { .. }
            | Op::PublishDelayed { .. }
            | Op::Pipeline { .. }
            | Op::PublishAndClose { .. }
            | Op::Vanish
            | Op::StopAcking { .. }
            | Op::Garbage { .. }
            | Op::Ping => {}
        }
    }

    /// Closes all connections of a raw client.
    pub(super) fn disconnect_raw_client(&mut self, client: usize) {
        for link in 0..self.links.len() {
            if self.links[link].client == client {
                self.close_client_end(client, link, End::Cut);
            }
        }
    }

    /// Ends every stored session in a raw client's tenant, by taking it over with Clean Start and disconnecting.
    pub(super) fn end_raw_sessions(&mut self, client: usize) {
        let username = format!("t{}/{}", self.clients[client].spec.tenant, self.clients[client].spec.name);
        let tenant = format!("tenant{}", self.clients[client].spec.tenant);
        let ids: Vec<String> = self
            .store
            .state
            .keys
            .keys()
            .filter_map(|key| key.split())
            .filter(|(space, of, _)| *space == Space::Session && *of == tenant)
            .map(|(_, _, id)| String::from_utf8_lossy(id).into_owned())
            .collect();
        for id in ids {
            let connect = Packet::Connect(Connect {
                version: Version::V5,
                bridge: false,
                clean_start: true,
                keep_alive: 0,
                props: Props::EMPTY,
                client_id: &id,
                will: None,
                username: Some(&username),
                password: Some(b"right"),
            });
            let disconnect = Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY });
            let mut bytes = Vec::new();
            let encoded =
                connect.encode(Version::V5, &mut bytes).and(disconnect.encode(Version::V5, &mut bytes));
            if let Err(error) = encoded {
                self.fail("raw client", &format!("could not encode the takeover: {error:?}"));
            }
            let link = self.open(client);
            self.clients[client].start_raw_connection(link);
            self.send(link, &bytes);
        }
    }
}
