//! Optional features of generated scenarios: permissions, enhanced authentication, wall clock changes, interrupted
//! retained replays and crashes under load. They use separate random streams, so they do not change the rest of a
//! seed's scenario.

use super::{
    AboutSpec, ClientSpec, Fault, FilterSpec, GrantSpec, Moment, Op, OrderedSpec, Role, RuleSpec, Scenario,
    TimedFault, TimedOp, TimedRules,
};
use crate::draw::{Draw, Stream};
use crate::permissions::PROTECTED;

/// Filters that match protected topics, and `b`, which a rule may deny entirely.
const FILTERS: [&str; 7] = ["p/#", "p/0", "p/+", "p/c0/#", "p/c1/x", "b", "#"];
/// The users that rules refer to. Every tenant uses these client names.
const USERS: [&str; 4] = ["c0", "c1", "c2", "observer"];

/// Adds a random subset of the optional features.
pub fn add(scenario: &mut Scenario, d: &mut Draw) {
    // Make all three choices first, so that the draws of one feature do not affect whether another is enabled.
    let (permissions, auth, clock) = (d.chance(20), d.chance(20), d.chance(20));
    if permissions {
        add_permissions(scenario, d);
    }
    if auth {
        add_enhanced_auth(scenario, d);
    }
    if clock {
        add_clock_changes(scenario, d);
    }
    let mut stream = Draw::of(scenario.seed, Stream::Replays);
    if stream.chance(30) {
        add_retained_replays(scenario, &mut stream);
    }
    add_crash_under_load(scenario, &mut Draw::of(scenario.seed, Stream::CrashUnderLoad));
    let mut stream = Draw::of(scenario.seed, Stream::OrderedRules);
    if stream.chance(60) {
        for permissions in &mut scenario.permissions {
            permissions.ordered = (0..stream.below(7)).map(|_| ordered_rule(&mut stream)).collect();
        }
    }
    scenario.ops.sort_by_key(|op| op.at_ms);
    scenario.faults.sort_by_key(|fault| fault.at_ms);
}

/// In some scenarios, the node crashes while a subscriber has stopped reading and messages keep arriving for it. Only
/// its stored cursor then shows which messages it has not received.
fn add_crash_under_load(scenario: &mut Scenario, d: &mut Draw) {
    let crash = |f: &&mut TimedFault| matches!(f.fault, Fault::Crash { .. });
    let Some(crash) = scenario.faults.iter_mut().find(crash).filter(|_| d.chance(30)) else { return };
    if let Fault::Crash { moment, .. } = &mut crash.fault {
        *moment = Moment::Watermark;
    }
    let at_ms = crash.at_ms;
    let clients = &scenario.topology.clients;
    let is_persistent = |spec: &ClientSpec| spec.role == Role::Any && spec.expiry_secs > 1_000;
    let Some(client) = clients.iter().position(is_persistent) else { return };
    let of_tenant = |spec: &ClientSpec| spec.role == Role::Any && spec.tenant == clients[client].tenant;
    let Some(publisher) = clients.iter().rposition(of_tenant).filter(|other| *other != client) else {
        return;
    };
    let filter =
        FilterSpec { filter: "b/#".to_owned(), qos: 1, no_local: false, rap: false, retain_handling: 2 };
    let mut add = |at_ms, client, op| scenario.ops.push(TimedOp { at_ms, client, op });
    add(at_ms - 500, client, Op::Connect { clean: false, will: None });
    add(at_ms - 300, client, Op::Subscribe { filters: vec![filter], id: 0 });
    add(at_ms - 100, client, Op::StopReading { ms: 2_000 });
    for _ in 0..40 {
        let op = Op::Publish {
            topic: "b/x".to_owned(),
            qos: 1,
            retain: false,
            expiry_secs: 0,
            pad: 0,
            alias: false,
            count: 1,
            clear: false,
        };
        add(at_ms - 100 + d.below(1_000), publisher, op);
    }
}

/// Adds rule sets that change over time, and subscriptions and publishes that they affect.
fn add_permissions(scenario: &mut Scenario, d: &mut Draw) {
    let calm_at_ms = scenario.calm_at_ms;
    let mut times: Vec<u64> = (0..d.range(0, 4)).map(|_| d.range(1_500, calm_at_ms)).collect();
    times.push(0);
    times.sort_unstable();
    scenario.permissions = times
        .into_iter()
        .map(|at_ms| TimedRules { at_ms, rules: acl_rules(d), ordered: Vec::new() })
        .collect();
    for client in 0..scenario.topology.clients.len() {
        if scenario.topology.clients[client].role != Role::Any {
            continue;
        }
        for _ in 0..d.range(1, 4) {
            let op = Op::Subscribe { filters: vec![filter(d)], id: d.below(3) as u32 };
            scenario.ops.push(TimedOp { at_ms: d.range(700, calm_at_ms), client, op });
        }
        for _ in 0..d.range(4, 15) {
            let topic = if d.chance(80) { *d.pick(&PROTECTED) } else { "b" };
            let retain = d.chance(20);
            let op = Op::Publish {
                topic: topic.to_owned(),
                qos: d.below(3) as u8,
                retain,
                expiry_secs: 0,
                pad: 0,
                alias: d.chance(20),
                count: d.range(1, 3) as u32,
                clear: false,
            };
            scenario.ops.push(TimedOp { at_ms: d.range(1_000, calm_at_ms), client, op });
        }
    }
}

/// Adds retained topics that are written once, subscriptions to all of them, and takeovers that interrupt their
/// delivery.
fn add_retained_replays(scenario: &mut Scenario, d: &mut Draw) {
    let calm_at_ms = scenario.calm_at_ms;
    let is_ordinary = |spec: &ClientSpec| spec.role == Role::Any;
    let clients: Vec<usize> = (0..scenario.topology.clients.len())
        .filter(|client| is_ordinary(&scenario.topology.clients[*client]))
        .collect();
    for topic in 0..d.range(4, 12) {
        for tenant in 0..scenario.topology.tenants {
            let of_tenant: Vec<usize> =
                clients.iter().copied().filter(|c| scenario.topology.clients[*c].tenant == tenant).collect();
            if of_tenant.is_empty() {
                continue;
            }
            let op = Op::Publish {
                topic: format!("r/{topic}"),
                qos: d.range(1, 2) as u8,
                retain: true,
                expiry_secs: 0,
                pad: 0,
                alias: false,
                count: 1,
                clear: false,
            };
            scenario.ops.push(TimedOp { at_ms: d.range(700, 2_500), client: *d.pick(&of_tenant), op });
        }
    }
    for client in clients {
        for _ in 0..d.range(1, 3) {
            let filter = FilterSpec {
                filter: "r/#".to_owned(),
                qos: d.range(1, 2) as u8,
                no_local: false,
                rap: false,
                retain_handling: if d.chance(80) { 0 } else { 1 },
            };
            let at_ms = d.range(1_500, calm_at_ms);
            let op = Op::Subscribe { filters: vec![filter], id: d.below(3) as u32 };
            scenario.ops.push(TimedOp { at_ms, client, op });
            for _ in 0..d.below(4) {
                let op = Op::Connect { clean: false, will: None };
                scenario.ops.push(TimedOp { at_ms: at_ms + d.range(1, 400), client, op });
            }
        }
    }
}

fn filter(d: &mut Draw) -> FilterSpec {
    FilterSpec {
        filter: (*d.pick(&FILTERS)).to_owned(),
        qos: d.below(3) as u8,
        no_local: d.chance(10),
        rap: d.chance(10),
        retain_handling: d.below(3) as u8,
    }
}

/// Generates an ACL. Topics that other oracles depend on are open to all users; access to protected topics is random.
fn acl_rules(d: &mut Draw) -> Vec<RuleSpec> {
    let rule = |user: Option<&str>, grant, filter: &str| RuleSpec {
        user: user.map(str::to_owned),
        grant,
        filter: filter.to_owned(),
    };
    let mut rules: Vec<RuleSpec> =
        ["a/#", "b/#", "s/#", "r/#"].iter().map(|f| rule(None, GrantSpec::ReadWrite, f)).collect();
    rules.push(rule(None, GrantSpec::Read, "will/#"));
    rules.push(rule(None, GrantSpec::Read, "$SYS/#"));
    rules.push(rule(None, GrantSpec::Write, "will/%c"));
    if d.chance(60) {
        rules.push(rule(None, GrantSpec::ReadWrite, "p/%c/#"));
    }
    for user in USERS {
        for topic in PROTECTED.iter().chain(&["p/#"]) {
            if d.chance(35) {
                let grant =
                    *d.pick(&[GrantSpec::Read, GrantSpec::Write, GrantSpec::ReadWrite, GrantSpec::Deny]);
                rules.push(rule(Some(user), grant, topic));
            }
        }
        if d.chance(15) {
            rules.push(rule(Some(user), GrantSpec::Deny, "b"));
        }
        if d.chance(15) && user != "observer" {
            rules.push(rule(Some(user), GrantSpec::Deny, &format!("will/{user}")));
        }
    }
    rules
}

/// Generates an ordered rule for protected topics, or occasionally one that denies topic `b`. A rule for receiving
/// alone always denies, because a user who is only allowed to receive could not subscribe.
fn ordered_rule(d: &mut Draw) -> OrderedSpec {
    let allow = d.chance(50);
    let about = match d.below(if allow { 3 } else { 4 }) {
        0 => AboutSpec::Publish,
        1 => AboutSpec::Subscribe,
        2 => AboutSpec::All,
        _ => AboutSpec::Receive,
    };
    let filters =
        ["p/0", "p/1", "p/+", "p/#", "p/%c/#", "p/%u/x", "p/${home}/x", "p/${home}/+", "+/${home}/x"];
    let other = !allow && d.chance(8);
    OrderedSpec {
        node: d.chance(35),
        allow,
        about,
        user: d.chance(40).then(|| (*d.pick(&USERS)).to_owned()),
        group: d.chance(25).then(|| (*d.pick(&["even", "nobody"])).to_owned()),
        filter: if other { "b".to_owned() } else { (*d.pick(&filters)).to_owned() },
    }
}

fn add_enhanced_auth(scenario: &mut Scenario, d: &mut Draw) {
    let calm_at_ms = scenario.calm_at_ms;
    for (client, spec) in scenario.topology.clients.iter_mut().enumerate() {
        // Observers must see every will, so they never use an authentication that may refuse them.
        if !spec.v5 || spec.role == Role::Observer || d.chance(40) {
            continue;
        }
        spec.auth_steps = d.range(1, 3) as u8;
        for _ in 0..d.below(6) {
            let at_ms = d.range(1_000, calm_at_ms);
            scenario.ops.push(TimedOp { at_ms, client, op: Op::Reauthenticate });
        }
    }
}

fn add_clock_changes(scenario: &mut Scenario, d: &mut Draw) {
    for _ in 0..d.range(1, 4) {
        let by_ms = *d.pick(&[300, 2_000, 10_000, 3_600_000]);
        let by_ms = if d.chance(50) { by_ms } else { -by_ms };
        let at_ms = d.range(1_500, scenario.calm_at_ms);
        scenario.faults.push(TimedFault { at_ms, fault: Fault::SetClock { by_ms } });
    }
}
