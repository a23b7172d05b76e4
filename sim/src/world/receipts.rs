//! The receipts oracle. A command is reported as delivered only to a client that has received it. At rest, each command
//! that a client has acknowledged on its current connection has been reported.

use super::World;
use crate::facts::{Delivery, Fact, Uid};
use crate::scenario::receipts::has_receipts;
use mast_core::message::Message;
use mast_core::store::port::Write;
use serde::Deserialize;
use std::collections::BTreeSet;

pub(super) const PREFIX: &str = "$receipts/";

#[derive(Debug, Deserialize)]
struct Receipt {
    status: String,
    id: String,
}

/// The clients and commands for which a shard has tried to store `delivered`.
pub(super) type Confirmed = BTreeSet<(usize, Uid)>;

impl World {
    /// Checks a commit that a shard requests.
    pub(super) fn check_receipt_writes(&mut self, writes: &[Write]) {
        for write in writes {
            if let Write::Append(append) = write
                && let Some(name) = append.message.topic().strip_prefix(PREFIX)
                && has_receipts(&self.tracker.clients)
                && let Err(problem) = self.check_receipt(name, &append.message)
            {
                let payload = String::from_utf8_lossy(append.message.payload());
                self.fail("receipts", &format!("{problem}: {name} {payload}"));
            }
        }
    }

    fn check_receipt(&mut self, name: &str, message: &Message) -> Result<(), &'static str> {
        let receipt: Receipt = serde_json::from_slice(message.payload()).or(Err("malformed"))?;
        let uid: Uid = receipt.id.parse().or(Err("an altered ID"))?;
        let client = self.tracker.clients.iter().position(|spec| spec.tenant == 0 && spec.name == name);
        let client = client.ok_or("an unknown client")?;
        if message.tenant.0 != 0 || !self.is_command(uid) {
            return Err("not a command");
        }
        match receipt.status.as_str() {
            "delivered" => {
                // An empty payload has no UID, so only its topic identifies it.
                let sent = &self.tracker.publications[uid as usize];
                let is_same =
                    |got: &Delivery| got.uid.map_or(sent.clear && got.topic == sent.topic, |own| own == uid);
                if !self.deliveries_above_qos_0().any(|got| got.client == client && is_same(got)) {
                    return Err("never received");
                }
                self.confirmed.insert((client, uid));
                self.marks.hit("receipt: delivered");
            }
            "expired" if self.tracker.publications[uid as usize].expiry_secs > 0 => {
                self.marks.hit("receipt: expired")
            }
            "dropped" => self.marks.hit("receipt: dropped"),
            _ => return Err("a status without a cause"),
        }
        Ok(())
    }

    fn is_command(&self, uid: Uid) -> bool {
        self.tracker.publications.get(uid as usize).is_some_and(|sent| {
            sent.tenant == 0 && sent.qos > 0 && !sent.will && self.tracker.clients[sent.client].v5
        })
    }

    /// The newest comes first.
    fn deliveries_above_qos_0(&self) -> impl Iterator<Item = &Delivery> {
        self.facts.iter().rev().filter_map(|(_, fact)| match fact {
            Fact::Delivered(delivery) if delivery.qos > 0 => Some(delivery),
            _ => None,
        })
    }

    /// The acknowledgements of an earlier connection may have been lost, and the deliveries of groups have no receipts.
    pub(super) fn check_commands_are_confirmed(&mut self) {
        if !has_receipts(&self.tracker.clients) {
            return;
        }
        let unconfirmed = self.deliveries_above_qos_0().find(|got| {
            got.uid.is_some_and(|uid| self.is_command(uid) && !self.confirmed.contains(&(got.client, uid)))
                && self.clients[got.client].wire.as_ref().is_some_and(|wire| wire.link == got.link)
                && self.tracker.worker_filters(got.client).is_empty()
        });
        if let Some(how) = unconfirmed.map(|got| format!("no receipt for {got:?}")) {
            self.fail("receipts", &how);
        }
    }
}
