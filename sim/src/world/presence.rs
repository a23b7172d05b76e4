//! The presence oracle. At rest, the retained messages show which clients are connected. Before that, none shows a client as
//! offline while it is merely changing its connection.

use super::World;
use crate::scenario::Role;
use mast_core::store::port::Write;
use std::collections::BTreeMap;

const PREFIX: &str = "$presence/";
/// A connection that takes a session over, or follows a redirect, is accepted well within this time.
const HANDOVER_MS: u64 = 1000;

fn is_online(payload: &[u8]) -> bool {
    payload.windows(13).any(|part| part == b"\"online\":true")
}

impl World {
    /// Checks a commit that a shard requests.
    pub(super) fn check_presence_writes(&mut self, writes: &[Write]) {
        for write in writes {
            let Write::Append(append) = write else { continue };
            let Some(name) =
                append.message.topic().strip_prefix(PREFIX).filter(|_| append.message.tenant.0 == 0)
            else {
                continue;
            };
            let payload = String::from_utf8_lossy(append.message.payload());
            self.marks.hit(if is_online(payload.as_bytes()) {
                "presence: online"
            } else {
                "presence: offline"
            });
            let Some(client) =
                self.clients.iter().position(|client| client.spec.tenant == 0 && client.spec.name == name)
            else {
                continue;
            };
            let since = payload
                .split("\"since\":")
                .nth(1)
                .and_then(|rest| rest.split(',').next()?.parse::<u64>().ok());
            let is_early = since.is_some_and(|since| since + HANDOVER_MS > self.clock().wall.0)
                && self.tracker.clock_back == 0;
            let is_handover = payload.contains("session_taken_over") || payload.contains("moved");
            if is_handover && is_early && !self.tracker.store_failed && self.tracker.clock_forward == 0 {
                self.fail("presence", &format!("a handover shows client {client} as offline: {payload}"));
            }
        }
    }

    /// Checks that every model client of tenant 0 is shown as online, or that none is.
    pub(super) fn check_presence(&mut self, are_connected: bool) {
        // Such a crash can undo a part of what was stored.
        if !self.scenario.shows_presence() || self.tracker.crash_may_lose_data && self.tracker.crashes > 0 {
            return;
        }
        let retained = self.store.state.retained.iter().filter(|((tenant, _), _)| tenant.0 == 0);
        let modelled = retained.filter_map(|((_, topic), (_, message))| {
            Some((topic.strip_prefix(PREFIX)?.to_owned(), message.payload().to_vec()))
        });
        let stored: BTreeMap<String, Vec<u8>> =
            self.joint.as_ref().map_or_else(|| modelled.collect(), |joint| joint.presence());
        let own = self
            .clients
            .iter()
            .filter(|client| client.spec.tenant == 0 && client.spec.role != Role::Stranger);
        let wrong = own
            .map(|client| (&client.spec.name, stored.get(&client.spec.name)))
            .find(|(_, payload)| payload.is_some_and(|payload| is_online(payload)) != are_connected);
        if let Some((name, payload)) = wrong {
            let how = format!(
                "{name}, connected: {are_connected}, is shown as {:?}",
                payload.map(|bytes| String::from_utf8_lossy(bytes))
            );
            self.fail("presence", &how);
        }
    }
}
