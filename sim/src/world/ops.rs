//! Executing the scenario: operations of clients, and faults.

use super::World;
use super::event::Event;
use super::store::Told;
use crate::client::Queued;
use crate::client::strange::garbage;
use crate::facts::{End, Fact};
use crate::scenario::{Fault, Moment, Op, WillSpec};
use mast_core::cluster::moving::MoveOrder;
use mast_core::settings::Settings;
use mast_core::shard::input::Input;
use std::sync::Arc;

impl World {
    pub(super) fn op(&mut self, index: usize) {
        let scenario = Arc::clone(&self.scenario);
        let timed = &scenario.ops[index];
        let client = timed.client;
        if self.calm || self.clients[client].gone {
            return;
        }
        if self.clients[client].is_stranger() {
            self.strange_op(client, &timed.op);
            return;
        }
        self.perform(client, &timed.op);
    }

    fn perform(&mut self, client: usize, op: &Op) {
        match op {
            Op::Pipeline { ops } => ops.iter().for_each(|op| self.perform(client, op)),
            Op::PublishAndClose { topic, will } => {
                self.connect(client, true, will.as_ref());
                if let Some(link) = self.links.last_mut() {
                    link.pipelined = true;
                }
                self.with_client(client, |client, ctx| client.publish_now(ctx, topic));
                self.disconnect(client, false, false);
            }
            Op::Connect { clean, will } => self.connect(client, *clean, will.as_ref()),
            Op::Subscribe { filters, id } if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.subscribe(ctx, filters, *id));
            }
            Op::Unsubscribe { filters } if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.unsubscribe(ctx, filters));
            }
            Op::Publish { topic, qos, retain, expiry_secs, pad, alias, count, clear } => {
                for _ in 0..*count {
                    self.with_client(client, |client, ctx| {
                        let uid = client.publication(ctx.ledger, topic, *qos, *retain, false);
                        let publication = &mut ctx.ledger.publications[uid as usize];
                        publication.expiry_secs = if client.spec.v5 { *expiry_secs } else { 0 };
                        publication.clear = *clear;
                        client.publish(ctx, Queued { uid, pad: *pad, alias: *alias });
                    });
                }
            }
            Op::Disconnect { with_will } if self.clients[client].online() => {
                self.disconnect(client, *with_will, false);
            }
            Op::Cut => self.part(client, End::Cut),
            Op::Vanish => {
                self.marks.hit("client vanished");
                self.part(client, End::Vanished);
            }
            Op::StopReading { ms } => {
                self.clients[client].deaf_until = self.now + ms * 1000;
                self.add(self.now + ms * 1000, Event::Listen { client });
            }
            Op::StopAcking { ms } => {
                self.clients[client].mute_until = self.now + ms * 1000;
                self.add(self.now + ms * 1000, Event::Unmute { client });
            }
            Op::Garbage { seed } if self.clients[client].online() => self.garbage(client, *seed),
            Op::Ping if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.ping(ctx));
            }
            Op::Reauthenticate if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.reauthenticate(ctx));
            }
            // Not connected: nothing to do it on.
            Op::Subscribe { .. }
            | Op::Unsubscribe { .. }
            | Op::Disconnect { .. }
            | Op::Garbage { .. }
            | Op::Ping
            | Op::Reauthenticate => {}
            // For strangers.
            Op::Raw { .. } => {}
        }
    }

    pub(super) fn connect(&mut self, client: usize, clean: bool, will: Option<&WillSpec>) {
        if let Some(old) = self.clients[client].wire.as_ref().map(|w| w.link) {
            self.leave(client, old, End::Abandoned);
        }
        let link = self.open(client);
        let auth = self.auth_start(client);
        self.with_client(client, |client, ctx| client.connect(ctx, link, clean, will, auth));
    }

    pub(super) fn reconnect(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.wire.is_none() && !state.gone {
            let clean = !state.spec.v5 && state.spec.expiry_secs == 0;
            self.connect(client, clean, None);
        }
    }

    pub(super) fn disconnect(&mut self, client: usize, with_will: bool, for_good: bool) {
        let v5 = self.clients[client].spec.v5;
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        self.with_client(client, |client, ctx| client.disconnect(ctx, with_will, for_good));
        let end = if with_will && v5 { End::WithWill } else { End::Clean };
        self.leave(client, link, end);
    }

    fn part(&mut self, client: usize, end: End) {
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        if end == End::Cut && !self.links[link].c2s.is_empty() {
            self.marks.hit("client cut mid-stream");
        }
        self.leave(client, link, end);
    }

    fn garbage(&mut self, client: usize, seed: u64) {
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        self.send(link, &garbage(seed));
        // It says goodbye uncleanly, with all its bytes.
        self.leave(client, link, End::ByServer);
    }

    pub(super) fn fault(&mut self, index: usize) {
        let scenario = Arc::clone(&self.scenario);
        if self.calm {
            return;
        }
        match &scenario.faults[index].fault {
            Fault::Crash { power, down_ms, moment: Moment::Any } => self.crash(*power, *down_ms),
            Fault::Crash { .. } => self.crash_due = Some(index),
            Fault::StoreFull { ms } => self.store.mood.full_until = self.now + ms * 1000,
            Fault::StoreDown { ms } => self.store.mood.down_until = self.now + ms * 1000,
            Fault::StoreSilent { ms } => self.store.mood.silent_until = self.now + ms * 1000,
            Fault::SlowSync { ms } => self.store.mood.slow_sync = ms * 1000,
            Fault::EndTenant { tenant } if self.joint.is_none() => self.end_tenant(*tenant),
            Fault::SendAway { node, on } => self.send_away(*node, *on),
            Fault::StandStill { client, ms } => self.stand_still(*client, *ms),
            Fault::SetClock { by_ms } => self.set_clock(*by_ms),
            Fault::EndTenant { .. }
            | Fault::ChangeLeaders { .. }
            | Fault::LoseMessages { .. }
            | Fault::Link { .. }
            | Fault::CrashJanitor { .. }
            | Fault::AddPartitions { .. } => {}
        }
        if self.joint.is_some() {
            self.joint_fault(&scenario.faults[index].fault);
        }
        self.remark(format!("fault: {:?}", scenario.faults[index].fault));
    }

    /// The node's shards hear that its clients are to go elsewhere, or no longer.
    fn send_away(&mut self, node: u16, on: bool) {
        let shards = self.scenario.topology.shards;
        for shard in node * shards..(node + 1) * shards {
            let references = Arc::from([Box::from("a.example"), Box::from("b.example:1883")]);
            let order = on.then(|| MoveOrder { within_ms: self.draw.below(2_000), references });
            self.tell(Told { shard, input: Input::Move(order) });
        }
    }

    /// All nodes let clients in again.
    pub(super) fn send_nobody_away(&mut self) {
        if self.scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::SendAway { .. })) {
            (0..self.scenario.topology.nodes).for_each(|node| self.send_away(node, false));
        }
    }

    fn set_clock(&mut self, by_ms: i64) {
        let away = self.clients.iter().any(|c| !c.online());
        self.marks.hit(match (by_ms > 0, away) {
            (true, true) => "the clock was set forward over an absent session",
            (false, true) => "the clock was set back under an absent session",
            (_, false) => "the clock was set",
        });
        self.wall_shift += by_ms;
        self.note(Fact::ClockSet { by_ms });
    }

    /// Other rules are in use: each shard hears of it in its own time.
    pub(super) fn rights_changed(&mut self) {
        self.marks.hit("rights changed");
        self.marks.many("ordered rules changed", u64::from(self.ledger.rights.any_ordered()));
        self.reconfigure();
    }

    pub(super) fn limits_changed(&mut self) {
        self.marks.hit("limits changed");
        self.limits_unsettled();
        self.reconfigure();
    }

    /// Tells the shards what holds now.
    pub(super) fn reconfigure(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.reconfigure_node(node));
    }

    pub(super) fn reconfigure_node(&mut self, node: usize) {
        for shard in self.shards_of(node) {
            let settings = Box::new(Settings::clone(&self.settings));
            let tenancy = self.tenancy(node);
            self.tell(Told { shard, input: Input::Reconfigure { settings, tenancy } });
        }
    }

    /// The store has written something, and tells in `took` µs: a crash may have waited for that.
    pub(super) fn crash_between(&mut self, took: u64) {
        let Some(index) = self.crash_due else { return };
        let Fault::Crash { moment, .. } = self.scenario.faults[index].fault else { return };
        if moment == Moment::Commit || self.joint.is_some() || self.store.passed_watermark {
            self.crash_due = None;
            let at = self.now + self.draw.below(took + 1);
            self.add(at, Event::Crash(index));
        }
    }

    /// The crash that has waited.
    pub(super) fn crash_now(&mut self, index: usize) {
        if let (Fault::Crash { power, down_ms, .. }, false) =
            (&Arc::clone(&self.scenario).faults[index].fault, self.calm)
        {
            self.marks.hit("a crash between a write and its answer");
            self.crash(*power, *down_ms);
        }
    }

    fn crash(&mut self, power: bool, down_ms: u64) {
        let node = if self.is_clustered() { self.draw.below(self.nodes.len() as u64) as usize } else { 0 };
        self.crash_node(node, power, down_ms);
    }

    pub(super) fn crash_node(&mut self, node: usize, power: bool, down_ms: u64) {
        if self.nodes[node].is_none() {
            return;
        }
        self.bank_drops(node);
        if self.clients.iter().any(|c| !c.inbound.is_empty()) {
            self.marks.hit("a crash with QoS 2 in flight");
        }
        self.keep_recordings(node);
        self.nodes[node] = None;
        self.lives[node] += 1;
        if self.is_clustered() {
            self.marks.hit("a node of a cluster died");
            if self.joint.is_some() {
                self.stop_edge(node);
            } else {
                self.store.forget(self.shards_of(node), &mut self.draw);
            }
        } else {
            if power {
                self.marks.hit("a crash with power cut");
            }
            self.store.crash(power, &mut self.draw);
            // What the class did not cover may be gone.
            self.ledger.crash_excuses |= match self.scenario.knobs.durability {
                0 => true,
                1 => power,
                _ => false,
            };
        }
        self.note(Fact::Crashed { power });
        for link in 0..self.links.len() {
            if self.links[link].node != node {
                continue;
            }
            let alive = !self.links[link].dead;
            self.links[link].dead = true;
            self.links[link].server = super::link::Server::Gone;
            if alive {
                let client = self.links[link].client;
                self.leave(client, link, End::Crash);
            }
        }
        self.add(self.now + down_ms * 1000, Event::Restart { node });
    }

    pub(super) fn restart(&mut self, node: usize) {
        if self.nodes[node].is_some() {
            return;
        }
        if self.is_clustered() && self.store.busy {
            // What it reads of the store and what it is told from then on have to meet.
            self.add(self.now + 1_000, Event::Restart { node });
            return;
        }
        self.boot(node);
        if self.joint.is_none() {
            self.end_tenants_again();
            self.note(Fact::Restarted);
        }
    }
}
