//! Executes the scenario's client operations and faults.

use super::World;
use super::event::Event;
use super::store::ShardInput;
use crate::client::Queued;
use crate::client::raw::garbage;
use crate::facts::{End, Fact};
use crate::scenario::{Fault, Moment, Op, WillSpec};
use mast_core::cluster::moving::MoveOrder;
use mast_core::shard::input::Input;
use std::sync::Arc;

impl World {
    /// Executes the scenario's operation with this index, unless the fault phase is over.
    pub(super) fn execute_op(&mut self, index: usize) {
        let scenario = Arc::clone(&self.scenario);
        let timed = &scenario.ops[index];
        let client = timed.client;
        if self.faults_over || self.clients[client].gone {
            return;
        }
        if self.clients[client].is_raw() {
            self.execute_raw_op(client, &timed.op);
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
                        let uid = client.publication(ctx.tracker, topic, *qos, *retain, false);
                        let publication = &mut ctx.tracker.publications[uid as usize];
                        publication.expiry_secs = if client.spec.v5 { *expiry_secs } else { 0 };
                        publication.clear = *clear;
                        client.publish(ctx, Queued { uid, pad: *pad, alias: *alias });
                    });
                }
            }
            Op::PublishDelayed { topic, qos, delay_secs } => self.with_client(client, |client, ctx| {
                let uid = client.publication(ctx.tracker, topic, *qos, false, false);
                ctx.tracker.publications[uid as usize].publish_delay_secs = *delay_secs;
                client.publish(ctx, Queued { uid, pad: 0, alias: false });
            }),
            Op::Disconnect { with_will } if self.clients[client].online() => {
                self.disconnect(client, *with_will, false);
            }
            Op::Cut => self.drop_connection(client, End::Cut),
            Op::Vanish => {
                self.marks.hit("client vanished");
                self.drop_connection(client, End::Vanished);
            }
            Op::StopReading { ms } => {
                self.clients[client].reading_paused_until = self.now + ms * 1000;
                self.schedule(self.now + ms * 1000, Event::ResumeReading { client });
            }
            Op::StopAcking { ms } => {
                self.clients[client].acks_paused_until = self.now + ms * 1000;
                self.schedule(self.now + ms * 1000, Event::ResumeAcking { client });
            }
            Op::Garbage { seed } if self.clients[client].online() => self.send_garbage(client, *seed),
            Op::Ping if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.ping(ctx));
            }
            Op::Reauthenticate if self.clients[client].online() => {
                self.with_client(client, |client, ctx| client.reauthenticate(ctx));
            }
            // These operations need a connection, and the client has none.
            Op::Subscribe { .. }
            | Op::Unsubscribe { .. }
            | Op::Disconnect { .. }
            | Op::Garbage { .. }
            | Op::Ping
            | Op::Reauthenticate => {}
            // Only raw clients execute this.
            Op::Raw { .. } => {}
        }
    }

    /// Opens a connection and sends CONNECT. The client abandons any previous connection without closing it.
    pub(super) fn connect(&mut self, client: usize, clean: bool, will: Option<&WillSpec>) {
        if let Some(old) = self.clients[client].wire.as_ref().map(|w| w.link) {
            self.close_client_end(client, old, End::Abandoned);
        }
        let link = self.open(client);
        let auth = self.auth_start(client);
        self.with_client(client, |client, ctx| client.connect(ctx, link, clean, will, auth));
    }

    pub(super) fn reconnect(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.wire.is_none() && !state.gone {
            self.connect(client, state.reconnects_clean(), None);
        }
    }

    /// Sends DISCONNECT and closes the connection. With `for_good`, the client also ends its session.
    pub(super) fn disconnect(&mut self, client: usize, with_will: bool, end_session: bool) {
        let v5 = self.clients[client].spec.v5;
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        self.with_client(client, |client, ctx| client.disconnect(ctx, with_will, end_session));
        let end = if with_will && v5 { End::WithWill } else { End::Clean };
        self.close_client_end(client, link, end);
    }

    /// Ends the client's connection without a DISCONNECT.
    fn drop_connection(&mut self, client: usize, end: End) {
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        if end == End::Cut && !self.links[link].to_server.is_empty() {
            self.marks.hit("client cut mid-stream");
        }
        self.close_client_end(client, link, end);
    }

    fn send_garbage(&mut self, client: usize, seed: u64) {
        let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) else { return };
        self.send(link, &garbage(seed));
        // The client closes without DISCONNECT, but all its bytes still arrive.
        self.close_client_end(client, link, End::ByServer);
    }

    /// Injects the scenario's fault with this index, unless the fault phase is over.
    pub(super) fn inject_fault(&mut self, index: usize) {
        let scenario = Arc::clone(&self.scenario);
        if self.faults_over {
            return;
        }
        match &scenario.faults[index].fault {
            Fault::Crash { power, down_ms, moment: Moment::Any } => self.crash(*power, *down_ms),
            Fault::Crash { .. } => self.pending_crash = Some(index),
            Fault::StoreFull { ms } => self.store.faults.full_until = self.now + ms * 1000,
            Fault::StoreDown { ms } => self.store.faults.down_until = self.now + ms * 1000,
            Fault::StoreSilent { ms } => self.store.faults.silent_until = self.now + ms * 1000,
            Fault::SlowSync { ms } => self.store.faults.slow_sync = ms * 1000,
            Fault::EndTenant { tenant } if self.joint.is_none() => self.delete_tenant(*tenant),
            Fault::SendAway { node, on } => self.move_clients(*node, *on),
            Fault::StandStill { client, ms } => self.stall_node(*client, *ms),
            Fault::Operator(action) => self.act(action),
            Fault::SetClock { by_ms } => self.set_clock(*by_ms),
            Fault::Outage { ms } => self.outage(*ms),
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

    /// Starts or stops moving a node's clients to other nodes.
    fn move_clients(&mut self, node: u16, on: bool) {
        let shards = self.scenario.topology.shards;
        for shard in node * shards..(node + 1) * shards {
            let references = Arc::from([Box::from("a.example"), Box::from("b.example:1883")]);
            let order = on.then(|| MoveOrder { within_ms: self.draw.below(2_000), references });
            self.send_input(ShardInput { shard, input: Input::Move(order) });
        }
    }

    /// Makes all nodes accept clients again.
    pub(super) fn stop_moving_clients(&mut self) {
        if self.scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::SendAway { .. })) {
            (0..self.scenario.topology.nodes).for_each(|node| self.move_clients(node, false));
        }
    }

    fn set_clock(&mut self, by_ms: i64) {
        let any_offline = self.clients.iter().any(|c| !c.online());
        self.marks.hit(match (by_ms > 0, any_offline) {
            (true, true) => "the clock was set forward while a session was offline",
            (false, true) => "the clock was set back while a session was offline",
            (_, false) => "the clock was set",
        });
        self.wall_shift += by_ms;
        self.record(Fact::ClockSet { by_ms });
    }

    /// Applies new authorization rules. Each shard receives them after its own delay.
    pub(super) fn rules_changed(&mut self) {
        self.marks.hit("permissions changed");
        self.marks.many("ordered rules changed", u64::from(self.tracker.permissions.any_ordered()));
        self.reconfigure();
    }

    pub(super) fn limits_changed(&mut self) {
        self.marks.hit("limits changed");
        self.suspend_limit_check();
        self.reconfigure();
    }

    /// Sends the current settings, tenants, rules and limits to all shards.
    pub(super) fn reconfigure(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.reconfigure_node(node));
    }

    pub(super) fn reconfigure_node(&mut self, node: usize) {
        for shard in self.shards_of(node) {
            let input = Input::Reconfigure(Box::new(self.shard_config(node)));
            self.send_input(ShardInput { shard, input });
        }
    }

    /// Called when the store has applied a write that it will confirm in `took` µs. Schedules a waiting crash within that
    /// time.
    pub(super) fn trigger_pending_crash(&mut self, confirm_delay: u64) {
        let Some(index) = self.pending_crash else { return };
        let Fault::Crash { moment, .. } = self.scenario.faults[index].fault else { return };
        if moment == Moment::Commit || self.joint.is_some() || self.store.passed_watermark {
            self.pending_crash = None;
            let at = self.now + self.draw.below(confirm_delay + 1);
            self.schedule(at, Event::Crash(index));
        }
    }

    /// Executes a crash that waited for a store write.
    pub(super) fn crash_now(&mut self, index: usize) {
        if let (Fault::Crash { power, down_ms, .. }, false) =
            (&Arc::clone(&self.scenario).faults[index].fault, self.faults_over)
        {
            self.marks.hit("a crash between a write and its response");
            self.crash(*power, *down_ms);
        }
    }

    fn crash(&mut self, power: bool, down_ms: u64) {
        let node = if self.is_clustered() { self.draw.below(self.nodes.len() as u64) as usize } else { 0 };
        self.crash_node(node, power, down_ms);
    }

    /// Kills a node and its connections, and schedules its restart. `power` simulates a power cut.
    pub(super) fn crash_node(&mut self, node: usize, power: bool, down_ms: u64) {
        if self.nodes[node].is_none() {
            return;
        }
        self.save_counters(node);
        if self.clients.iter().any(|c| !c.inbound.is_empty()) {
            self.marks.hit("a crash with QoS 2 in flight");
        }
        self.keep_recordings(node);
        for shard in self.shards_of(node) {
            self.tracker.interventions.backlogs.shard_crashed(shard, self.now);
        }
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
            // Acknowledged data may be lost if the durability class does not cover this kind of crash.
            self.tracker.crash_may_lose_data |= match self.scenario.knobs.durability {
                0 => true,
                1 => power,
                _ => false,
            };
        }
        self.record(Fact::Crashed { power });
        for link in 0..self.links.len() {
            if self.links[link].node != node {
                continue;
            }
            let alive = !self.links[link].dead;
            self.links[link].dead = true;
            self.links[link].server = super::link::Server::Gone;
            if alive {
                let client = self.links[link].client;
                self.close_client_end(client, link, End::Crash);
            }
        }
        self.schedule(self.now + down_ms * 1000, Event::Restart { node });
    }

    pub(super) fn restart(&mut self, node: usize) {
        if self.nodes[node].is_some() {
            return;
        }
        if self.is_clustered() && self.store.busy {
            // Wait for the current batch, so that the restored state and the later announcements join without a gap or
            // overlap.
            self.schedule(self.now + 1_000, Event::Restart { node });
            return;
        }
        self.boot(node);
        if self.joint.is_none() {
            self.restart_deletions();
            self.record(Fact::Restarted);
        }
    }
}
