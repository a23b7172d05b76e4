//! `mast apply` is judged by its end state: no step in between loses a message or opens a topic.

use crate::admin::apply::put;
use crate::support::{assert_contains, node_and_cluster, sh, try_sh};
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

const LISTENER: &str = "[listener.main]\nbind = ['{ip}']\nport = 1883\nservices = true\n";
const SECRET: &str = "mast_0123456789abcdefghijklmnopqrstuvwxyz";
const APPLY: &str = "mast apply -f git --prune </dev/null";
const USER: &str = "[user.ann]\npassword = { file = 'secrets/ann' }\n";
const METERS_ONLY: &str = "[[rule]]\neffect = 'allow'\ntopics = ['m/#']\n";

fn ann(broker: &Broker) -> Client {
    Connect::v5("").login("acme:ann", "pw").open(broker)
}

/// Applies the files, and repeats `step` meanwhile. Returns how often it ran.
fn during_apply(broker: &Broker, mut step: impl FnMut(usize) + Send) -> usize {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let steps = scope.spawn(|| {
            let mut count = 0;
            while !is_done.load(Ordering::Relaxed) {
                step(count);
                count += 1;
            }
            count
        });
        let (success, output) = try_sh(broker, APPLY);
        is_done.store(true, Ordering::Relaxed);
        assert!(success, "{output}");
        steps.join().expect("every step succeeds")
    })
}

#[test]
fn a_tenant_stays_selected_while_it_moves_to_a_new_plan_together_with_its_readers() {
    for broker in node_and_cluster(LISTENER) {
        let target = Server::start(|_| Response::ok(""));
        put(&broker, "git/secrets/ann", "pw");
        put(&broker, "git/secrets/backend", SECRET);
        let write_files = |plan: &str| {
            let url = target.url("/");
            let readers = format!(
                "[service.backend]\nplans = ['{plan}']\ntopics = ['m/#']\nsecret = {{ file = 'secrets/backend' }}\n\
                 [connector.db]\nplans = ['{plan}']\ntopics = ['m/#']\nurl = '{url}'\nformat = 'raw'\n"
            );
            put(&broker, "git/broker.toml", &readers);
            put(&broker, &format!("git/plans/{plan}.toml"), "");
            put(&broker, "git/tenants/acme.toml", &format!("plan = '{plan}'\n{USER}"));
        };
        write_files("old");
        sh(&broker, APPLY);
        let mut device = ann(&broker);
        device.publish("m/1", "backlog", 1);

        write_files("new");
        let count =
            during_apply(&broker, |number| assert_eq!(device.publish("m/1", number.to_string(), 1), 0));
        device.publish("m/1", "last", 1);
        let mut sent = BTreeSet::from_iter((0..count).map(|number| number.to_string()));
        sent.extend(["backlog".to_owned(), "last".to_owned()]);

        let mut backend = Connect::v5("").login("_global:backend", SECRET).open(&broker);
        assert_eq!(backend.subscribe("+/m/#", 1), 1);
        let mut delivered = BTreeSet::new();
        while !delivered.contains("last") {
            delivered.insert(backend.message().text().to_owned());
        }
        assert_eq!(delivered, sent);
        broker.until("every message at the target", || {
            BTreeSet::from_iter(target.seen().into_iter().map(|request| request.body)) == sent
        });
    }
}

#[test]
fn a_new_reader_exists_before_a_tenant_leaves_the_former_one() {
    let broker = Broker::with(LISTENER);
    let service = |name: &str, tenant: &str| {
        format!(
            "[service.{name}]\ntenants = ['{tenant}']\ntopics = ['m/#']\nsecret = {{ file = 'secrets/{name}' }}\n"
        )
    };
    put(&broker, "git/secrets/former", SECRET);
    put(&broker, "git/secrets/new", &format!("{SECRET}2"));
    put(&broker, "git/tenants/acme.toml", "");
    put(&broker, "git/broker.toml", &service("former", "acme"));
    sh(&broker, APPLY);
    put(&broker, "git/broker.toml", &(service("former", "nobody") + &service("new", "acme")));
    sh(&broker, APPLY);
    let audit = Api::bootstrap(&broker).get("/api/v1/audit").ok();
    let latest = |object: &str| {
        let records = audit["items"].as_array().expect("records").iter();
        let times =
            records.filter(|record| record["object"] == object).map(|record| record["at"].to_string());
        times.max().expect("a record")
    };
    // This record says that the new service's group has joined.
    assert!(latest("service/new/acme") <= latest("service/former"));
}

#[test]
fn no_topic_is_opened_or_closed_while_rules_move_between_a_plan_and_its_tenant() {
    for broker in node_and_cluster("") {
        put(&broker, "git/secrets/ann", "pw");
        put(&broker, "git/plans/ruled.toml", METERS_ONLY);
        put(&broker, "git/plans/free.toml", "");
        put(&broker, "git/tenants/acme.toml", &format!("plan = 'ruled'\n{USER}"));
        sh(&broker, APPLY);
        let mut device = ann(&broker);
        let mut check = |_| {
            assert_eq!(device.publish("secret", "x", 1), 0x87);
            assert!(device.publish("m/1", "x", 1) < 0x80);
        };
        put(&broker, "git/tenants/acme.toml", &format!("plan = 'free'\n{USER}{METERS_ONLY}"));
        during_apply(&broker, &mut check);
        put(&broker, "git/plans/free.toml", METERS_ONLY);
        put(&broker, "git/tenants/acme.toml", &format!("plan = 'free'\n{USER}"));
        during_apply(&broker, &mut check);
        check(0);
    }
}

#[test]
fn a_killed_apply_leaves_the_rules_in_place_and_is_finished_by_the_next() {
    let broker = Broker::with("");
    put(&broker, "git/secrets/ann", "pw");
    put(&broker, "git/plans/ruled.toml", METERS_ONLY);
    put(&broker, "git/tenants/acme.toml", &format!("plan = 'ruled'\n{USER}"));
    sh(&broker, APPLY);
    let api = Api::bootstrap(&broker);
    let mut device = ann(&broker);
    put(&broker, "git/plans/free.toml", "");
    put(&broker, "git/tenants/acme.toml", &format!("plan = 'free'\n{USER}{METERS_ONLY}"));
    // These keep it running after its first change.
    let users = (0..10).map(|number| USER.replace("user.ann", &format!("user.u{number}")));
    put(&broker, "git/tenants/later.toml", &String::from_iter(users));
    sh(&broker, &format!("{APPLY} >/dev/null 2>&1 & echo $! > apply.pid"));
    broker.until("the first change", || api.get("/api/v1/plans/free").status == 200);
    try_sh(&broker, "kill -9 $(cat apply.pid)");
    for _ in 0..2 {
        assert_eq!(device.publish("secret", "x", 1), 0x87);
        assert!(device.publish("m/1", "x", 1) < 0x80);
        sh(&broker, APPLY);
    }
    assert_eq!(api.get("/api/v1/tenants/acme").ok()["plan"], "free");
}

#[test]
fn a_new_tenant_never_runs_without_its_rules() {
    let broker = Broker::with(
        "[listener.main]\nbind = ['{ip}']\nport = 1883\nallow_anonymous = true\ntenant = 'acme'\n",
    );
    put(&broker, "git/tenants/acme.toml", METERS_ONLY);
    let try_secret = || {
        let (mut client, connack) = Connect::v5("").attempt(&broker);
        (connack.reason() == 0).then(|| client.subscribe("secret", 0))
    };
    during_apply(&broker, |_| assert_ne!(try_secret(), Some(0)));
    assert_eq!(try_secret(), Some(0x87));
    let audit = Api::bootstrap(&broker).get("/api/v1/audit").ok();
    let time_of = |object: &str| {
        let mut records = audit["items"].as_array().expect("records").iter();
        records
            .find(|record| record["object"] == object)
            .map(|record| record["at"].clone())
            .expect("a record")
    };
    assert_eq!(time_of("tenant/acme"), time_of("rules/acme"));
}

#[test]
fn new_tenants_share_a_commit_and_collect_for_their_plan_and_service_afterwards() {
    let broker = Broker::with(LISTENER);
    put(&broker, "git/secrets/ann", "pw");
    put(&broker, "git/secrets/backend", SECRET);
    put(&broker, "git/plans/pro.toml", "[group.jobs]\nfilter = 'm/#'\n");
    let service =
        "[service.backend]\nplans = ['pro']\ntopics = ['m/#']\nsecret = { file = 'secrets/backend' }\n";
    put(&broker, "git/broker.toml", service);
    sh(&broker, APPLY);
    put(&broker, "git/tenants/a.toml", "plan = 'pro'\n");
    put(&broker, "git/tenants/acme.toml", &format!("plan = 'pro'\n{USER}"));
    sh(&broker, APPLY);

    let api = Api::bootstrap(&broker);
    let objects = api.get("/api/v1/audit").items("object");
    for shared in ["tenant/a,acme", "service/backend/a,backend/acme"] {
        assert!(objects.iter().any(|object| *object == shared), "{shared} in {objects:?}");
    }
    assert_eq!(api.get("/api/v1/tenants/a").ok()["state"], "serving");
    ann(&broker).publish("m/1", "first", 1);
    assert_eq!(api.get("/api/v1/tenants/acme/groups/jobs").ok()["backlog"], 1);
    let mut backend = Connect::v5("").login("_global:backend", SECRET).open(&broker);
    assert_eq!(backend.subscribe("+/m/#", 1), 1);
    assert_eq!(backend.message().text(), "first");
}

#[test]
fn a_prune_keeps_the_stream_and_group_that_a_plan_takes_over() {
    let declarations = "[stream.s]\nfilter = 'm/#'\n[group.jobs]\nfilter = 'm/#'\n";
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    put(&broker, "git/secrets/ann", "pw");
    put(&broker, "git/tenants/acme.toml", &format!("{USER}{declarations}"));
    sh(&broker, APPLY);
    ann(&broker).publish("m/1", "kept", 1);
    put(&broker, "git/plans/pro.toml", declarations);
    put(&broker, "git/tenants/acme.toml", &format!("plan = 'pro'\n{USER}"));
    assert_contains(&sh(&broker, APPLY), &["0 deleted"]);
    assert_eq!(api.get("/api/v1/tenants/acme/history?filter=m/1").items("topic"), ["m/1"]);
    let group = api.get("/api/v1/tenants/acme/groups/jobs").ok();
    assert_eq!((&group["owner"], &group["backlog"]), (&json!("plan"), &json!(1)));
}

#[test]
fn a_transaction_with_a_mistake_changes_nothing() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let rules = json!([{ "tenant": "default", "spec": { "rules": [{ "effect": "allow" }] } }]);
    let with = |kind: &str, resource| {
        let list = json!({ "kind": kind, "resources": [resource] });
        api.post("/api/v1/apply", &json!({ "kind": "rule", "resources": rules, "with": [list] }))
    };
    let unknown_plan = with("assignment", json!({ "tenant": "default", "spec": { "plan": "gold" } }));
    assert_contains(&unknown_plan.text, &["there is no plan"]);
    let user = with("user", json!({ "tenant": "default", "name": "ann", "spec": { "password": "pw" } }));
    assert_contains(&user.text, &["without `with`"]);
    with("limit", json!({ "tenant": "nobody", "name": "connections", "spec": { "value": 1 } }))
        .is(404, "missing");
    with("rule", rules[0].clone()).is(422, "invalid");
    assert_eq!(api.get("/api/v1/tenants/default/rules").ok()["revision"], 0);
}
