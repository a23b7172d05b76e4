//! Long rule lists decide like short ones, at a cost that does not grow with their length.

use super::shadowing;
use super::*;
use crate::field::{Field, Source, encoded};
use crate::identity::Claims;
use crate::message::QoS;
use crate::rng::Rng;
use crate::topic::covers;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

const ACTIONS: [Action; 6] = [
    Action::Publish,
    Action::Subscribe,
    Action::Receive,
    Action::All,
    Action::SubscribePattern,
    Action::SubscribeLiteral,
];

fn rule(topics: impl IntoIterator<Item = String>) -> OrderedRule {
    OrderedRule {
        name: "r".into(),
        origin: "test".into(),
        effect: Effect::Allow,
        action: Action::All,
        topics: topics.into_iter().map(|topic| Template::parse(&topic).unwrap()).collect(),
        conditions: Conditions::default(),
        qos: QosSet::ANY,
        retain: None,
    }
}

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

fn path(rng: &mut Rng, levels: &[&str], endings: &[&str]) -> String {
    let levels: Vec<&str> = (0..=rng.below(3)).map(|_| pick(rng, levels)).collect();
    levels.join("/") + pick(rng, endings)
}

fn random_rules(rng: &mut Rng) -> Vec<OrderedRule> {
    let levels = ["a", "b", "c", "", "$s", "+", "%c", "%u", "x%c", "${none}"];
    let one = |_| {
        let count = if rng.below(40) == 0 { 0 } else { 1 + rng.below(3) };
        let topic = |_| if rng.below(60) == 0 { "#".into() } else { path(rng, &levels, &["", "", "/#"]) };
        let mut rule = rule((0..count).map(topic));
        rule.effect = pick(rng, &[Effect::Allow, Effect::Deny]);
        rule.action = pick(rng, &ACTIONS);
        match rng.below(8) {
            0 => rule.qos = QosSet::of(&[QoS::AtLeastOnce]),
            1 => rule.retain = Some(true),
            2 | 3 => rule.conditions.users.push(Template::parse(pick(rng, &["b", "z*"])).unwrap()),
            _ => {}
        }
        rule
    };
    (0..60).map(one).collect()
}

#[test]
fn shared_rules_decide_like_the_copy_that_a_recording_restores() {
    let mut rng = Rng::new(1);
    for _ in 0..100 {
        let (node, tenant) = (RuleList::new(random_rules(&mut rng)), RuleList::new(random_rules(&mut rng)));
        let (effect, action, qos) = (Effect::Deny, Action::All, QosSet::ANY);
        let own = CredentialRule { effect, action, topic: "c/+".into(), exact: false, qos, retain: None };
        let claims = Claims::default().with_acl(Some(&[own]));
        let who =
            Who { tenant: "t", user: pick(&mut rng, &[None, Some("b")]), client_id: "a", claims: &claims };
        let shared = Policy { node: Some(&node), tenant: Some(&tenant), ..Policy::default() }.resolve(&who);
        let copy = Principal::take(&mut Source::new(&encoded(&shared))).unwrap();
        assert!(shared.copied_rules() == 1 && copy.copied_rules() > 50);
        assert_eq!(shared.rule_count(), copy.rule_count());
        for _ in 0..100 {
            let name = path(&mut rng, &["a", "b", "c", "", "$s", "xa"], &[""]);
            let filter = path(&mut rng, &["a", "b", "c", "", "$s", "xa", "+"], &["", "/#"]);
            let qos = pick(&mut rng, &[QoS::AtMostOnce, QoS::AtLeastOnce]);
            for request in [
                Request::publish(&name, qos, rng.below(2) == 0),
                Request::receive(&name),
                Request::subscribe(&filter, qos),
                Request::subscribe("#", qos),
            ] {
                assert_eq!(shared.check(&request), copy.check(&request), "{request:?}");
            }
            let group = alloc::format!("$share/g/{filter}");
            assert_eq!(
                shared.check_subscription(&group, qos),
                copy.check_subscription(&group, qos),
                "{group}"
            );
        }
    }
}

#[test]
fn shadowing_agrees_with_comparing_all_pairs() {
    let shadows = |earlier: &OrderedRule, later: &OrderedRule| {
        let outer = || earlier.topics.iter().filter_map(Template::plain);
        let covered = |inner: Option<&Template>| match inner {
            None => outer().any(|outer| outer == "#"),
            Some(inner) => outer().any(|outer| covers(outer, &inner.widest())),
        };
        earlier.is_unconditional()
            && earlier.action.contains(later.action)
            && (earlier.topics.is_empty() || later.filters().all(covered))
    };
    let mut rng = Rng::new(2);
    for _ in 0..200 {
        let rules = random_rules(&mut rng);
        let by = |(n, later): (u32, _)| Some((n, (0..n).find(|by| shadows(&rules[*by as usize], later))?));
        assert_eq!(shadowing::hidden(&rules).0, (0..).zip(&rules).filter_map(by).collect::<Vec<_>>());
    }
}

/// Rules that have all but their last topic in common.
fn similar_rules(count: usize) -> Vec<OrderedRule> {
    let topics = |n| (0..30).map(|common| format!("c/{common}")).chain([format!("own/{n}")]);
    (0..count).map(|n| rule(topics(n))).collect()
}

#[test]
fn ten_times_the_similar_rules_take_ten_times_the_work_to_analyse() {
    let work = |count| {
        let mut rules = similar_rules(count);
        rules.push(rules[count / 2].clone());
        let (hidden, work) = shadowing::hidden(&rules);
        assert_eq!(hidden, [(count as u32, count as u32 / 2)]);
        work
    };
    assert!(work(1000) <= 12 * work(100));
}

#[test]
fn the_analysis_stops_when_its_work_is_used_up() {
    // Only the levels that are not indexed tell these filters apart.
    let work = |count| {
        let rules: Vec<_> = (0..count).map(|n| rule([format!("{}{n}", "a/".repeat(16))])).collect();
        shadowing::hidden(&rules).1
    };
    assert!(work(5000) <= 12 * work(500));
}

#[test]
fn a_client_keeps_no_copy_of_a_long_list_and_a_check_skips_most_of_it() {
    let list = RuleList::new((0..1000).map(|n| rule([format!("d/%c/{n}")])).collect());
    let who = Who { tenant: "t", user: None, client_id: "a", claims: &Claims::default() };
    let principal = Policy { tenant: Some(&list), ..Policy::default() }.resolve(&who);
    assert_eq!(principal.copied_rules(), 0);
    assert_eq!(principal.check(&Request::receive("d/a/999")).rule, Some(999));
    assert!(!principal.check(&Request::receive("d/b/999")).allowed);
    assert!(list.lookup_cost() * 500 < list.scan_cost());
}

#[test]
fn a_login_visits_only_the_rules_that_can_name_its_client() {
    let names = ["", "a", "b", "a*", "%u", "$connector", "$tenant-connector"];
    let mut rng = Rng::new(7);
    let patterns = |rng: &mut Rng| {
        Vec::from_iter((0..rng.below(3)).map(|_| Template::parse(pick(rng, &names)).unwrap()))
    };
    let mut rules = Vec::new();
    for _ in 0..500 {
        let mut mixed = rule([]);
        mixed.effect = pick(&mut rng, &[Effect::Allow, Effect::Deny]);
        mixed.conditions.users = patterns(&mut rng);
        mixed.conditions.client_ids = patterns(&mut rng);
        rules.push(mixed);
    }
    for device in 0..10_000 {
        let mut own = rule([]);
        let list = if device % 2 == 0 { &mut own.conditions.users } else { &mut own.conditions.client_ids };
        list.push(Template::parse(&format!("dev{device}")).unwrap());
        rules.push(own);
    }
    let index = clients::ClientIndex::new(&rules);
    let claims = Claims::default();
    for user in [None, Some("a"), Some("dev2"), Some("$connector"), Some("$tenant-connector")] {
        for client_id in ["a", "b", "dev1"] {
            let who = Who { tenant: "t", user, client_id, claims: &claims };
            let candidates = index.candidates(&who);
            assert!(candidates.len() <= 502 && candidates.is_sorted());
            for (number, rule) in (0..).zip(&rules) {
                let applies = rule.conditions.hold(&who, rule.effect == Effect::Deny);
                assert!(!applies || candidates.contains(&number), "{who:?} {rule:?}");
            }
        }
    }
}
