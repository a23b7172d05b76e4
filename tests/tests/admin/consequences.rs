//! A change that would delete messages, lock out clients or open topics as a side effect waits for a confirmation.

use crate::admin::apply::put;
use crate::support::{assert_contains, edge, node_and_cluster, sh, sh_fails, subscribe_and_leave};
use mast_tests::api::Response;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

const ACME: &str = "/api/v1/tenants/acme";
const NODE_RULES: &str = "/api/v1/rules";
const ANN: &str = "echo pw | mast user create ann -t acme";

fn ann(broker: &Broker) -> Client {
    Connect::v5("").login("acme:ann", "pw").open(broker)
}

fn publish(client: &mut Client, topic: &str, count: usize) {
    for _ in 0..count {
        assert_eq!(client.publish(topic, "reading", 1), 0);
    }
}

/// The effect, tenant, object and count of each consequence of a refused change.
#[track_caller]
fn listed(refusal: &Response) -> Value {
    refusal.is(409, "needs_confirmation");
    let body = refusal.json();
    let items = body["consequences"]["items"].as_array().expect("a list").iter();
    items.map(|item| json!([item["effect"], item["tenant"], item["object"], item["count"]])).collect()
}

fn repeat_confirmed(api: &Api, method: &str, path: &str, body: &Value, refusal: &Response) -> Response {
    let problem = refusal.json();
    let confirmation = problem["consequences"]["confirmation"].as_str().expect("a confirmation");
    api.send(method, path, &format!("Mast-Confirm: {confirmation}\r\n"), body.to_string().as_bytes())
}

fn deny_firmware() -> Value {
    json!({ "rules": [{ "effect": "deny", "topics": ["firmware/#"] }] })
}

#[test]
fn a_move_to_a_plan_with_a_shorter_history_waits_for_a_confirmation() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        for (plan, keep) in [("long", "30d"), ("short", "1h"), ("shortest", "1m")] {
            let streams = json!({ "streams": { "s": { "filter": "s/#", "keep": keep } } });
            api.put(&format!("/api/v1/plans/{plan}"), &streams).ok();
        }
        // An empty history has nothing to lose.
        sh(&broker, "mast tenant create acme --plan long; mast tenant set acme --plan short");
        sh(&broker, &format!("mast tenant set acme --plan long; {ANN}"));
        let mut device = ann(&broker);
        publish(&mut device, "s/1", 3);
        let keep = || api.get(&format!("{ACME}/streams/s")).ok()["settings"]["keep"].clone();

        let short = json!({ "plan": "short" });
        let refusal = api.patch(ACME, &short);
        assert_eq!(listed(&refusal), json!([["deletes", "acme", "stream/s", 3]]));
        let output = sh_fails(&broker, "mast tenant set acme --plan short </dev/null");
        assert_contains(&output, &["from 30d to 1h", "3 messages", "--yes"]);
        let other = repeat_confirmed(&api, "PATCH", ACME, &json!({ "plan": "shortest" }), &refusal);
        other.is(409, "needs_confirmation");
        assert_eq!((&api.get(ACME).ok()["plan"], keep()), (&json!("long"), json!("30d")));

        publish(&mut device, "s/1", 1);
        repeat_confirmed(&api, "PATCH", ACME, &short, &refusal).ok();
        assert_eq!(keep(), "1h");
        assert_contains(&sh(&broker, "mast tenant set acme --plan shortest --yes"), &["4 messages"]);
        assert_eq!(keep(), "1m");
    }
}

#[test]
fn a_lower_limit_needs_a_confirmation_only_if_messages_exceed_it() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        sh(
            &broker,
            &format!(
                "mast tenant create acme; {ANN}; export MAST_TENANT=acme
                mast stream create s 'm/#'; mast group create jobs 'm/#'
                mast service create backend --tenants acme --topics 'm/#'
                mast sub --host $HOST -u acme:ann -P pw -c -i panel -q 1 -t 'm/#' -E"
            ),
        );
        publish(&mut ann(&broker), "m/1", 5);
        let lower = |max: u64| {
            [
                api.patch(&format!("{ACME}/groups/jobs"), &json!({ "settings": { "max_messages": max } })),
                api.patch("/api/v1/services/backend", &json!({ "max_messages": max })),
                api.put(&format!("{ACME}/limits/offline_messages"), &json!({ "value": max })),
            ]
        };
        for response in lower(5) {
            response.ok();
        }
        for (refusal, object) in
            lower(2).iter().zip(["group/jobs", "service/backend", "limit/offline_messages"])
        {
            assert_eq!(listed(refusal), json!([["deletes", "acme", object, 3]]));
        }
        sh(&broker, "mast stream set s -t acme --keep 1h --max-size 100MiB");
    }
}

#[test]
fn a_first_node_rule_that_locks_out_tenants_waits_for_a_confirmation() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    // Nobody is locked out yet.
    api.put(NODE_RULES, &deny_firmware()).ok();
    api.delete(NODE_RULES).ok();
    sh(
        &broker,
        &format!(
            r#"mast tenant create acme; {ANN}; mast tenant create ruled; echo pw | mast user create bob -t ruled
            echo '{{"rules": [{{"effect": "allow", "topics": ["t"]}}]}}' | mast rule set -t ruled -"#
        ),
    );
    let refusal = api.put(NODE_RULES, &deny_firmware());
    assert_eq!(listed(&refusal), json!([["locks_out", "acme", "rules", 1]]));
    assert_eq!(listed(&api.put(&format!("{ACME}/rules"), &deny_firmware())), listed(&refusal));
    put(&broker, "git/broker.toml", "[[rule]]\neffect = 'deny'\ntopics = ['firmware/#']\n");
    put(&broker, "git/tenants/new.toml", "");
    broker.write("rules.json", &deny_firmware().to_string());
    for command in ["mast rule set rules.json", "mast apply -f git", "mast apply -f git --dry-run"] {
        let output = sh_fails(&broker, &format!("{command} </dev/null"));
        assert_contains(&output, &["! tenant acme", "lose every topic", "1 user"]);
    }
    assert_eq!(api.get("/api/v1/tenants/new").status, 404);
    assert_eq!(ann(&broker).subscribe("t", 0), 0);

    // The confirmation does not cover a tenant that was not listed.
    sh(&broker, "mast tenant create later; echo pw | mast user create cy -t later");
    repeat_confirmed(&api, "PUT", NODE_RULES, &deny_firmware(), &refusal).is(409, "needs_confirmation");
    sh(&broker, "mast apply -f git --yes");
    assert_eq!(ann(&broker).subscribe("t", 0), 0x87);

    // A list that decides every topic says what it means.
    api.delete(NODE_RULES).ok();
    let complete =
        json!({ "rules": [{ "effect": "deny", "topics": ["firmware/#"] }, { "effect": "allow" }] });
    api.put(NODE_RULES, &complete).ok();
}

#[test]
fn the_clients_of_other_edges_count_too() {
    let servers = Servers::start(1);
    let [first, second] = ["a", "b"].map(|name| edge(&servers, name, 8, ""));
    let api = Api::bootstrap(&first);
    first.until("the other edge", || api.post("/api/v1/reload", &Value::Null).items("node").len() == 2);
    let _device = Connect::v5("device").open(&second);
    assert_eq!(listed(&api.put(NODE_RULES, &deny_firmware())), json!([["locks_out", "default", "rules", 1]]));
}

#[test]
fn leaving_a_plan_with_rules_waits_for_a_confirmation() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    api.put("/api/v1/plans/pro", &json!({ "rules": [{ "effect": "allow", "topics": ["meters/#"] }] })).ok();
    sh(&broker, &format!("mast plan create free; mast tenant create acme --plan pro; {ANN}"));
    for refusal in [
        api.patch(ACME, &json!({ "plan": null })),
        api.patch(ACME, &json!({ "plan": "free" })),
        api.put("/api/v1/plans/pro", &json!({ "description": "without the rules" })),
    ] {
        assert_eq!(listed(&refusal), json!([["opens", "acme", "rules", 1]]));
    }
    put(&broker, "git/tenants/acme.toml", "plan = 'free'\n");
    assert_contains(&sh_fails(&broker, "mast apply -f git </dev/null"), &["loses the rules of the plan pro"]);
    assert_eq!(ann(&broker).subscribe("secret", 0), 0x87);

    let in_terminal =
        |answer: &str| format!("echo {answer} | script -qec 'mast tenant set acme --no-plan' /dev/null");
    assert_contains(&sh_fails(&broker, &in_terminal("n")), &["Accept these consequences?"]);
    assert_eq!(ann(&broker).subscribe("secret", 0), 0x87);
    sh(&broker, &in_terminal("y"));
    assert_eq!(ann(&broker).subscribe("secret", 0), 0);
}

#[test]
fn files_that_have_lost_their_rules_open_topics_only_after_a_confirmation() {
    let broker = Broker::with("");
    let apply = "mast apply -f git --prune </dev/null";
    let tenant = "plan = 'pro'\n[user.ann]\npassword = { file = 'secrets/ann' }\n";
    put(&broker, "git/secrets/ann", "pw");
    put(&broker, "git/plans/pro.toml", "");
    put(&broker, "git/tenants/acme.toml", tenant);
    for (file, rest, lost) in [
        ("git/tenants/acme.toml", tenant, "its own rules"),
        ("git/plans/pro.toml", "", "the rules of the plan pro"),
        ("git/broker.toml", "", "the node rules"),
    ] {
        put(&broker, file, &format!("{rest}[[rule]]\neffect = 'allow'\ntopics = ['meters/#']\n"));
        sh(&broker, &format!("{apply} --yes"));
        put(&broker, file, rest);
        let consequence = format!("tenant acme: it loses {lost}");
        assert_contains(&sh_fails(&broker, apply), &[consequence.as_str()]);
        assert_eq!(ann(&broker).subscribe("secret", 0), 0x87);
        sh(&broker, &format!("{apply} --yes"));
        assert_eq!(ann(&broker).subscribe("secret", 0), 0);
    }
}

#[test]
fn a_start_or_reload_keeps_the_messages_that_its_file_would_delete() {
    let file = |max: u64| format!("[tenant.default.group.jobs]\nfilter = 'jobs'\nmax_messages = {max}\n");
    let mut broker = Broker::with(&file(100));
    let api = Api::bootstrap(&broker);
    publish(&mut Connect::v5("device").open(&broker), "jobs", 5);
    let max_messages =
        || api.get("/api/v1/tenants/default/groups/jobs").ok()["settings"]["max_messages"].clone();
    broker.configure(&file(2));
    assert_contains(&sh(&broker, "mast reload </dev/null"), &["3 messages", "mast reload --yes"]);
    assert_eq!(max_messages(), 100);
    broker.restart();
    assert_eq!(max_messages(), 100);
    assert_eq!(api.get("/api/v1/tenants/default/groups/jobs").ok()["backlog"], 5);
    assert_contains(&broker.log(), &["mast reload --yes"]);
    sh(&broker, "mast reload --yes");
    assert_eq!(max_messages(), 2);
}

#[test]
fn rules_that_deny_the_queue_of_an_offline_session_wait_for_a_confirmation() {
    let allowing = |topics: &[&str]| json!({ "rules": [{ "effect": "allow", "topics": topics }] });
    let rules = format!("{ACME}/rules");
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        sh(&broker, &format!("mast tenant create acme; {ANN}"));
        api.put(&rules, &allowing(&["cmd/%u/#", "news"])).ok();
        let device = |client: &str| Connect::v5(client).persistent().login("acme:ann", "pw").open(&broker);
        // A cluster's connections alternate between its edges.
        for (client, filter) in [("one", "#"), ("two", "cmd/ann/#"), ("idle", "cmd/ann/idle")] {
            let mut client = device(client);
            assert_eq!(client.subscribe(filter, 1), 1);
            client.disconnect();
        }
        publish(&mut ann(&broker), "cmd/ann/door", 3);

        let typo = allowing(&["cdm/%u/#", "news"]);
        let refusal = api.put(&rules, &typo);
        assert_eq!(listed(&refusal), json!([["deletes", "acme", "rules", 2]]));
        let of_node = json!({ "rules": [{ "effect": "deny", "topics": ["cmd/#"] }, { "effect": "allow" }] });
        assert_eq!(listed(&api.put(NODE_RULES, &of_node)), listed(&refusal));
        // No queue has a message on the topic that this takes away.
        api.put(&rules, &allowing(&["cmd/%u/#"])).ok();
        assert_eq!(device("one").message().text(), "reading");
        repeat_confirmed(&api, "PUT", &rules, &typo, &refusal).ok();
    }
}

#[test]
fn a_reload_whose_rules_deny_a_queue_waits_for_a_confirmation() {
    let file = |topic: &str| format!("[[rule]]\neffect = 'allow'\ntopics = ['{topic}']\n");
    let broker = Broker::with(&file("cmd/#"));
    subscribe_and_leave(&broker, "sleeper", "cmd/door");
    publish(&mut Connect::v5("device").open(&broker), "cmd/door", 1);
    broker.configure(&file("cdm/#"));
    assert_contains(
        &sh_fails(&broker, "mast reload </dev/null"),
        &["1 offline session", "mast reload --yes"],
    );
    broker.configure(&file("cmd/+"));
    assert!(broker.reload());
}

#[test]
fn a_reload_whose_rules_would_deny_every_topic_waits_for_a_confirmation() {
    for broker in node_and_cluster("") {
        sh(&broker, &format!("mast tenant create acme; {ANN}"));
        let mut client = ann(&broker);
        broker.configure("[[rule]]\neffect = 'deny'\ntopics = ['firmware/#']\n");
        assert!(!broker.reload());
        assert_contains(&sh_fails(&broker, "mast reload </dev/null"), &["tenant acme", "mast reload --yes"]);
        assert!(client.publish("readings", "1", 1) < 0x80);
        sh(&broker, "mast reload --yes");
        assert_eq!(client.publish("readings", "2", 1), 0x87);
    }
}

#[test]
fn a_reload_whose_limit_would_cut_a_queue_waits_for_a_confirmation() {
    let file = |max: u64| format!("[tenant_limits]\noffline_messages = {max}\n");
    for broker in node_and_cluster(&file(100)) {
        subscribe_and_leave(&broker, "sleeper", "t");
        publish(&mut Connect::v5("device").open(&broker), "t", 5);
        broker.configure(&file(2));
        let refusal = sh_fails(&broker, "mast reload </dev/null");
        assert_contains(&refusal, &["offline_messages falls to 2", "3 messages"]);
        broker.configure(&file(5));
        assert!(broker.reload());
        broker.configure(&file(2));
        sh(&broker, "mast reload --yes");
    }
}

#[test]
fn a_start_keeps_the_former_limit_of_a_queue_that_the_file_would_cut() {
    for section in ["[offline]\nmax_messages", "[tenant.default.limits]\noffline_messages"] {
        for mut broker in node_and_cluster("") {
            subscribe_and_leave(&broker, "sleeper", "t");
            publish(&mut Connect::v5("device").open(&broker), "t", 5);
            broker.configure(&format!("{section} = 2\n"));
            broker.restart();
            assert_contains(&broker.log(), &["3 messages", "mast reload --yes"]);
            let mut sleeper = Connect::v5("sleeper").persistent().open(&broker);
            for _ in 0..5 {
                sleeper.message();
            }
            sleeper.assert_quiet();
            sleeper.disconnect();
            broker.restart();
            let limit = Api::bootstrap(&broker).get("/api/v1/tenants/default/limits/offline_messages").ok();
            assert!(limit["value"] == 2 || limit["node_default"] == 2, "{limit}");
        }
    }
}

#[test]
fn a_start_keeps_the_former_maximum_age_until_a_reload_confirms_the_lower_one() {
    for mut broker in node_and_cluster("") {
        subscribe_and_leave(&broker, "sleeper", "t");
        publish(&mut Connect::v5("device").open(&broker), "t", 5);
        broker.configure("[offline]\nmax_age = '1s'\n");
        broker.restart();
        assert_contains(&broker.log(), &["offline.max_age falls from 7d to 1s", "mast reload --yes"]);
        assert_contains(&sh_fails(&broker, "mast reload </dev/null"), &["5 messages"]);
        let output = sh(&broker, "mast reload --yes");
        assert!(!output.contains("require a restart"), "{output}");
        sh(&broker, "mast reload </dev/null");
    }
}

#[test]
fn a_reload_applies_a_lower_maximum_age_that_meets_no_queued_message() {
    let broker = Broker::with("");
    broker.configure("[offline]\nmax_age = '1s'\n");
    assert!(broker.reload());
    subscribe_and_leave(&broker, "sleeper", "t");
    publish(&mut Connect::v5("device").open(&broker), "t", 1);
    let api = Api::bootstrap(&broker);
    broker.until("the message to expire", || {
        api.get("/api/v1/tenants/default/sessions/sleeper/queue").items("topic").is_empty()
    });
}

#[test]
fn an_application_with_a_long_queue_becomes_a_device_only_after_a_confirmation() {
    let file = |patterns: &str| format!("[offline]\nmax_messages = 2\napplication_clients = [{patterns}]\n");
    for mut broker in node_and_cluster(&file("'backend*', 'unused'")) {
        sh(
            &broker,
            &format!(
                "mast tenant create acme; {ANN} --client-type application; echo pw | mast user create bob -t acme
                mast sub --host $HOST -u acme:ann -P pw -c -i billing -q 1 -t t -E
                mast sub --host $HOST -u acme:bob -P pw -c -i backend1 -q 1 -t t -E"
            ),
        );
        publish(&mut ann(&broker), "t", 5);
        for user in ["ann", "bob"] {
            let refusal =
                sh_fails(&broker, &format!("mast user set {user} -t acme --client-type device </dev/null"));
            assert_contains(&refusal, &["applications become devices", "3 messages"]);
        }
        broker.configure(&file("'backend*'"));
        assert!(broker.reload());
        broker.configure(&file(""));
        assert_contains(&sh_fails(&broker, "mast reload </dev/null"), &["3 messages"]);
        broker.restart();
        for (client, user) in [("billing", "acme:ann"), ("backend1", "acme:bob")] {
            let mut client = Connect::v5(client).persistent().login(user, "pw").open(&broker);
            for _ in 0..5 {
                client.message();
            }
            client.assert_quiet();
        }
        sh(&broker, "mast user set ann -t acme --client-type device </dev/null");
    }
}

#[test]
fn the_response_to_a_move_names_the_readers_that_the_tenant_leaves() {
    let broker = Broker::with("");
    let output = sh(
        &broker,
        "mast plan create pro; mast plan create free; mast tenant create acme --plan pro
        mast service create backend --plans pro --topics 'm/#'; mast service create all --tenants '*' --topics 'm/#'
        mast connector create db --shared --plans pro url=http://$HOST:1/ 'topics=m/#'
        mast tenant set acme --plan free",
    );
    assert_contains(&output, &["acme leaves the service backend", "acme leaves the shared connector db"]);
    assert!(!output.contains("leaves the service all"), "{output}");
}
