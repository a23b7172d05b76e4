//! Which messages of a service become dead letters.

use super::world::{World, decode};
use super::{V5, puback};
use mast_core::codec::Packet;
use mast_core::connector::relay::Failures;
use mast_core::time::Wall;
use std::collections::VecDeque;

const STEP_MS: u64 = 250;

#[derive(Clone, Copy)]
enum Reaction {
    Acknowledge,
    Skip,
    /// It acknowledges after this many steps, and handles other messages meanwhile.
    Delay(u64),
    Crash,
    /// It hangs for this many steps, and then crashes.
    CrashAfter(u64),
    Hang,
}

/// A backend that restarts whenever its connection ends.
struct Run {
    world: World,
    relay: Option<u64>,
    is_hanging: bool,
    /// The step at which it crashes.
    crash_at: Option<u64>,
    step: u64,
    /// The step and packet ID of each PUBACK to come.
    delayed: Vec<(u64, u16)>,
    acknowledged: Vec<String>,
    dead_letters: Vec<String>,
}

fn messages(output: &[u8]) -> VecDeque<(u16, String)> {
    let message = |packet: Packet<'_>| match packet {
        Packet::Publish(publish) => {
            Some((publish.packet_id, String::from_utf8_lossy(publish.payload).into_owned()))
        }
        _ => None,
    };
    decode(output, V5).into_iter().filter_map(message).collect()
}

impl Run {
    /// The first of two tenants has this backlog.
    fn new(backlog: &[&str]) -> Run {
        let mut world = World::new(2);
        world.failures = Some(Failures::default());
        for payload in backlog {
            world.publish(0, payload.as_bytes());
        }
        let (delayed, acknowledged, dead_letters) = Default::default();
        Run {
            world,
            relay: None,
            is_hanging: false,
            crash_at: None,
            step: 0,
            delayed,
            acknowledged,
            dead_letters,
        }
    }

    /// With `has_traffic`, the second tenant publishes `other` once a second.
    fn run(&mut self, seconds: u64, has_traffic: bool, react: impl Fn(&str) -> Reaction) {
        for _ in 0..seconds * 1000 / STEP_MS {
            self.step += 1;
            if has_traffic && self.step.is_multiple_of(1000 / STEP_MS) {
                self.world.publish(1, b"other");
            }
            self.serve(&react);
            self.world.node.advance_ms(STEP_MS);
        }
    }

    fn serve(&mut self, react: &impl Fn(&str) -> Reaction) {
        let step = self.step;
        let due = self.delayed.extract_if(.., |(due, _)| *due <= step);
        let acks = Vec::from_iter(due.flat_map(|(_, packet_id)| puback(packet_id)));
        let (relay, output) = match self.relay {
            Some(relay) => (relay, self.world.settle(relay, &acks)),
            None => self.world.join(&[]),
        };
        self.relay = Some(relay);
        let mut received = messages(&output);
        while !self.is_hanging
            && let Some((packet_id, payload)) = received.pop_front()
        {
            match react(&payload) {
                Reaction::Acknowledge => {
                    self.acknowledged.push(payload);
                    received.extend(messages(&self.world.settle(relay, &puback(packet_id))));
                }
                Reaction::Skip => {}
                Reaction::Delay(steps) => self.delayed.push((step + steps, packet_id)),
                Reaction::Hang => self.is_hanging = true,
                Reaction::Crash => {
                    self.crash_at = Some(step);
                    self.is_hanging = true;
                }
                Reaction::CrashAfter(steps) => {
                    self.crash_at = Some(step + steps);
                    self.is_hanging = true;
                }
            }
        }
        if self.crash_at == Some(step) {
            self.world.relay(relay).input_ended();
            self.world.settle(relay, &[]);
        }
        for rejection in self.world.relay(relay).take_rejections() {
            let failures = self.world.failures.as_mut().expect("shared failures");
            if failures.start_storing(rejection.key) {
                self.dead_letters
                    .push(String::from_utf8_lossy(rejection.dead_letter(Wall(1)).1).into_owned());
                failures.finish_storing(rejection.key, true);
            }
        }
        if self.world.relay(relay).end().is_some() {
            self.world.crash(relay);
            self.relay = None;
            self.is_hanging = false;
            self.crash_at = None;
            self.delayed.clear();
        }
    }

    /// The first tenant's acknowledged messages, in the order of their last delivery.
    fn last_acknowledged(&self) -> Vec<&str> {
        let mut order: Vec<&str> = Vec::new();
        for payload in self.acknowledged.iter().filter(|payload| *payload != "other") {
            order.retain(|earlier| *earlier != payload.as_str());
            order.push(payload.as_str());
        }
        order
    }
}

fn failing_with(reaction: Reaction) -> impl Fn(&str) -> Reaction {
    move |payload| if payload.starts_with("bad") { reaction } else { Reaction::Acknowledge }
}

#[test]
fn only_the_messages_that_stop_the_backend_become_dead_letters() {
    for reaction in [Reaction::Crash, Reaction::CrashAfter(1_500 / STEP_MS), Reaction::Hang] {
        let mut run = Run::new(&["a", "bad 1", "bad 2", "b", "c"]);
        run.run(200, false, failing_with(reaction));
        assert_eq!(run.dead_letters, ["bad 1", "bad 2"]);
        assert_eq!(run.last_acknowledged(), ["a", "b", "c"]);
    }
}

#[test]
fn the_trial_of_a_skipped_message_holds_back_other_tenants_only_briefly() {
    let mut run = Run::new(&["bad"]);
    for _ in 0..2 {
        run.serve(&failing_with(Reaction::Crash));
    }
    run.run(1, true, failing_with(Reaction::Skip));
    assert!(run.acknowledged.is_empty(), "the message is not on trial");
    run.run(1, true, failing_with(Reaction::Skip));
    assert_eq!(run.acknowledged, ["other", "other"]);
}

#[test]
fn a_whole_window_of_skipped_messages_becomes_dead_letters() {
    let bad = Vec::from_iter((0..64).map(|number| format!("bad {number}")));
    let mut run = Run::new(&Vec::from_iter(bad.iter().map(String::as_str).chain(["a"])));
    run.run(600, true, failing_with(Reaction::Skip));
    assert_eq!(run.dead_letters, bad);
    assert_eq!(run.last_acknowledged(), ["a"]);
}

#[test]
fn a_backend_that_fails_for_everything_or_for_a_whole_tenant_causes_no_dead_letter() {
    for (reaction, is_total) in [(Reaction::Crash, true), (Reaction::Hang, true), (Reaction::Skip, false)] {
        let mut run = Run::new(&["a", "b", "c"]);
        run.run(100, !is_total, |payload| if payload == "other" { Reaction::Acknowledge } else { reaction });
        run.run(30, false, |_| Reaction::Acknowledge);
        assert!(run.dead_letters.is_empty(), "{:?}", run.dead_letters);
        assert_eq!(run.last_acknowledged(), ["a", "b", "c"]);
    }
}

#[test]
fn a_message_that_is_acknowledged_after_its_timeout_is_no_dead_letter() {
    let mut run = Run::new(&["bad", "a"]);
    run.run(100, true, failing_with(Reaction::Delay(8_000 / STEP_MS)));
    assert!(run.dead_letters.is_empty(), "{:?}", run.dead_letters);
}
