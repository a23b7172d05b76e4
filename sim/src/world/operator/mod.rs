//! Plays the shell's part in a scenario's [`Action`]s.

mod backlogs;
mod erasure;
mod memory;
mod service;

pub(super) use backlogs::FIRST_TOKEN;

use super::World;
use super::event::InputQueue;
use crate::draw::{Draw, Stream};
use crate::interventions::TENANT;
use crate::scenario::operated::{Action, ServiceSpec};
use mast_core::erasure::Erasure;
use mast_core::ids::TenantId;
use mast_core::policy::{ServicePolicy, TenantPolicies};
use mast_core::shard::input::Input;
use std::collections::BTreeMap;

const TENANT_ID: TenantId = TenantId(TENANT as u32);

/// The settings that actions have changed. They survive crashes.
pub(super) struct Operator {
    /// The active erasures, by index.
    erasures: BTreeMap<usize, Erasure>,
    erasure_number: u64,
    service: Option<ServiceSpec>,
    service_revision: u64,
    service_draw: Draw,
}

impl Operator {
    pub fn new(seed: u64) -> Operator {
        Operator {
            erasures: BTreeMap::new(),
            erasure_number: 0,
            service: None,
            service_revision: 0,
            service_draw: Draw::of(seed, Stream::Service),
        }
    }

    pub fn declare(&self, policies: &mut TenantPolicies) {
        let policy = policies.entry(TENANT_ID);
        policy.erasure_number = self.erasure_number;
        for erasure in self.erasures.values() {
            policy.add_erasure(erasure.clone());
        }
        let revision = self.service_revision;
        policy.service =
            self.service.map(|service| ServicePolicy { revision, cache_ttl_ms: service.cache_ttl_ms });
    }
}

impl World {
    pub(super) fn act(&mut self, action: &Action) {
        match action {
            Action::Erase { client, filter, ms } => {
                self.begin_erasure(client.as_deref(), filter.as_deref(), *ms)
            }
            Action::PurgeSession { client } => self.purge_session(client),
            Action::PurgeGroup { group } => self.purge_group(group),
            Action::Rewind { group, ms } => self.rewind(group, *ms),
            Action::UseService(spec) => self.use_service(*spec),
            Action::Restrict(restriction) => self.restrict(*restriction),
            Action::Shed => (0..self.shards()).for_each(|shard| self.shed(shard)),
        }
    }

    /// Sends the current configuration to every shard, and returns a time at which all have them.
    fn send_policies(&mut self) -> u64 {
        let mut latest = self.now;
        for shard in 0..self.shards() {
            let input = Input::Reconfigure(Box::new(self.shard_config(self.node_of(shard))));
            latest = latest.max(self.enqueue(InputQueue::General, shard, input).unwrap_or(0));
        }
        latest + 1
    }
}
