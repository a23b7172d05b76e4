//! Restricts a tenant's memory and sheds load. Clients cannot see why they were disconnected, so the choice is checked here.

use super::TENANT_ID;
use crate::interventions::TENANT;
use crate::scenario::operated::RestrictionSpec;
use crate::tracker::Known;
use crate::world::World;
use mast_core::shard::input::Input;
use mast_core::tenant::memory::{Restriction, Restrictions};

/// A consumer that holds less is never shed.
const LARGE_BYTES: usize = 16 * 1024;

impl World {
    pub(in crate::world) fn restrictions(&self) -> Restrictions {
        let mut restrictions = Restrictions::default();
        // The smallest socket buffer stands for a node that is short of memory.
        if self.scenario.knobs.out_high_water > 128 {
            restrictions.qos0.bytes = 8 * self.scenario.knobs.out_high_water;
        }
        if let Some(spec) = self.tracker.interventions.memory.current() {
            let restriction = Restriction {
                subscriptions: spec.subscriptions,
                retained: spec.retained,
                output: spec.output,
                shed_qos0: spec.shed_qos0,
                shed_consumers: spec.shed_consumers,
                ..Restriction::default()
            };
            restrictions.insert(TENANT_ID, restriction);
        }
        restrictions
    }

    pub(in crate::world) fn restrict(&mut self, restriction: Option<RestrictionSpec>) {
        self.tracker.interventions.memory.set(restriction, self.now);
        for shard in 0..self.shards() {
            self.feed(shard, Input::Restrict(self.restrictions()));
        }
    }

    fn is_sheddable(&mut self, link: usize) -> Known {
        let client = self.links[link].client;
        let has_much_output = self.output_len(link) >= LARGE_BYTES;
        let restriction = match self.tracker.interventions.memory.current() {
            None => RestrictionSpec { shed_qos0: true, ..RestrictionSpec::default() },
            Some(restriction) if self.clients[client].spec.tenant == TENANT => restriction,
            Some(_) => RestrictionSpec::default(),
        };
        let has_only_qos0 = self.tracker.sessions[client].ever_qos.values().all(|qos| *qos == 0);
        if has_much_output && (restriction.shed_consumers || restriction.shed_qos0 && has_only_qos0) {
            Known::Yes
        } else if restriction.shed_consumers {
            // Its queue counts too, which only the shard knows.
            Known::Maybe
        } else {
            self.marks.many("a large consumer was exempt from shedding", u64::from(has_much_output));
            Known::No
        }
    }

    /// A shard must disconnect an eighth of the connections that may be shed, rounded up, and no other.
    pub(super) fn shed(&mut self, shard: u16) {
        // A timer that is due could close a connection too.
        self.feed(shard, Input::Tick);
        let Some((node, local)) = self.locate(shard) else { return };
        let mut links = Vec::from_iter(node.slots[local].iter().filter_map(|slot| slot.link));
        links.retain(|link| !self.links[*link].closing);
        let verdicts = Vec::from_iter(links.iter().map(|link| self.is_sheddable(*link)));
        self.feed(shard, Input::ShedLoad);
        let mut closed = 0;
        for (link, verdict) in links.into_iter().zip(&verdicts) {
            if self.links[link].closing {
                closed += 1;
                self.marks.hit("a consumer was shed");
                if *verdict == Known::No {
                    self.fail("memory", &format!("client {} must not be shed", self.links[link].client));
                }
            }
        }
        let least = verdicts.iter().filter(|verdict| **verdict == Known::Yes).count().div_ceil(8);
        let most = verdicts.iter().filter(|verdict| **verdict != Known::No).count().div_ceil(8);
        if !(least..=most).contains(&closed) {
            self.fail("memory", &format!("shard {shard} shed {closed} clients instead of {least} to {most}"));
        }
    }
}
