//! Filters the messages that a simulated shard receives by its *interest*: the topics that it has requested. This is
//! stricter than a real edge, where a shard receives what any shard of that edge has requested.
//!
//! *Shapes* are a few topic filters, widened if necessary, that cover many subscriptions.

use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::peer::broadcast::Broadcast;
use mast_core::shard::input::Input;
use mast_core::topic::Shapes;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The topic shapes that one shard has requested.
#[derive(Clone, Debug, Default)]
pub(super) struct Interest {
    shapes: BTreeMap<TenantId, Shapes>,
    /// The tenants for which the shard receives every retained update.
    retained: BTreeSet<TenantId>,
}

impl Interest {
    pub fn update(&mut self, changes: Vec<(TenantId, Shapes)>) {
        self.shapes.extend(changes);
    }

    pub fn follow_retained(&mut self, tenant: TenantId) {
        self.retained.insert(tenant);
    }

    fn wants(&self, message: &Message) -> bool {
        self.shapes.get(&message.tenant).is_some_and(|shapes| shapes.covers(message.topic()))
    }

    /// Removes the messages that the shard has not requested.
    pub fn filter(&self, input: &mut Input<'_>) {
        match input {
            Input::Committed(batch) if !batch.entries.is_empty() => {
                Arc::make_mut(batch).entries.retain(|entry| {
                    self.wants(&entry.append.message)
                        || entry.append.retain && self.retained.contains(&entry.append.message.tenant)
                })
            }
            Input::Broadcast { broadcast_message: Broadcast::Route(message), .. } if !self.wants(message) => {
                *input = Input::Tick
            }
            _ => {}
        }
    }
}
