//! The local connector, and the recipes of its manual page.

use crate::connectors::faults::{dead_letters, started, until_counts};
use crate::connectors::integrations::PATH;
use crate::delivery::origin::now;
use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::time::{Duration, Instant};

/// Runs the recipe that creates the connector `name`.
fn run_recipe(broker: &Broker, name: &str) {
    let page = std::fs::read_to_string(mast_tests::broker::workspace().join("docs/local-connector.md"))
        .expect("the page");
    let mut scripts = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    sh(broker, scripts.find(|script| script.contains(&format!("create {name} "))).expect("the recipe"));
}

fn subscriber(broker: &Broker, filter: &str) -> Client {
    let mut client = broker.client("");
    client.subscribe(filter, 1);
    client
}

fn next_line(reader: &mut Client) -> String {
    let message = reader.message();
    format!("{} {}", message.topic, message.text())
}

#[test]
fn the_rename_recipe_works_on_a_node_and_in_a_cluster() {
    for broker in node_and_cluster("") {
        run_recipe(&broker, "rename");
        let mut reader = subscriber(&broker, "devices/#");
        let mut device = broker.client("device");
        device.publish("old/7/temp", "21", 0);
        assert_eq!(next_line(&mut reader), "devices/7/temp 21");
    }
}

#[test]
fn the_split_recipe_publishes_what_its_preview_shows() {
    let broker = Broker::start();
    run_recipe(&broker, "split");
    let reading = r#"{"humidity": 40, "temp": 21.5}"#;
    let expected = ["values/7/humidity 40", "values/7/temp 21.5"];
    let preview =
        sh(&broker, &format!("mast connector preview split --topic readings/7 --payload '{reading}'"));
    assert_contains(&preview, &expected);
    let mut reader = subscriber(&broker, "values/#");
    broker.client("").publish("readings/7", reading, 1);
    assert_eq!([next_line(&mut reader), next_line(&mut reader)], expected);
}

#[test]
fn the_state_recipe_retains_a_copy_until_its_device_is_erased() {
    let broker = Broker::start();
    run_recipe(&broker, "state");
    let is_retained = |plug: &str| try_sh(&broker, &format!("mast retained get state/{plug}")).0;
    for plug in ["a", "b"] {
        broker.client(plug).publish(&format!("tele/{plug}/SENSOR"), r#"{"ENERGY": {"Power": 12}}"#, 1);
        broker.until("the copy", || is_retained(plug));
    }
    sh(&broker, "mast erase --client a");
    broker.until("the erasure", || !is_retained("a"));
    assert_eq!(next_line(&mut subscriber(&broker, "state/#")), r#"state/b {"watts":12}"#);
}

#[test]
fn retained_copies_follow_their_originals() {
    for broker in node_and_cluster("") {
        let mut device = broker.client("device");
        let cases = [
            ("state", "tele/a/SENSOR", r#"{"ENERGY": {"Power": 12}}"#, "state/a"),
            ("check", "raw/a", r#"{"value": 1}"#, "valid/a"),
            ("rename", "old/a", "1", "devices/a"),
        ];
        for (recipe, topic, payload, copy) in cases {
            let is_retained = || try_sh(&broker, &format!("mast retained get {copy}")).0;
            device.retain(topic, payload, 1);
            run_recipe(&broker, recipe);
            broker.until("the copy of an earlier message", is_retained);
            device.retain(topic, "", 1);
            broker.until("the deletion of the copy", || !is_retained());
        }
    }
}

#[test]
fn the_check_recipe_diverts_invalid_payloads() {
    let broker = Broker::start();
    run_recipe(&broker, "check");
    let mut valid = subscriber(&broker, "valid/#");
    let mut invalid = subscriber(&broker, "invalid");
    for payload in ["on", "{}", r#"{"value": "high"}"#] {
        broker.client("").publish("raw/7", payload, 1);
        assert_eq!(invalid.message().text(), payload);
    }
    broker.client("").publish("raw/7", r#"{"value": 1.5, "unit": "C"}"#, 1);
    assert_eq!(next_line(&mut valid), r#"valid/7 {"value": 1.5, "unit": "C"}"#);
}

#[test]
fn the_later_recipe_delays_a_command() {
    let broker = Broker::start();
    run_recipe(&broker, "later");
    sh(&broker, "mast connector set later delay=2s");
    let mut lamp = subscriber(&broker, "commands/lamp");
    let sent = Instant::now();
    broker.client("").publish("later/lamp", "off", 1);
    assert_eq!(lamp.message().text(), "off");
    assert!(sent.elapsed() >= Duration::from_secs(2));
}

#[test]
fn the_offline_recipe_skips_a_device_that_has_returned() {
    let broker = Broker::start();
    run_recipe(&broker, "offline");
    let mut alerts = subscriber(&broker, "offline/+");
    let mut presence = subscriber(&broker, "$presence/+");
    let mut wait_for = |state: &str| while !next_line(&mut presence).contains(state) {};
    broker.client("back").disconnect();
    wait_for(r#"back {"online":false"#);
    let _back = broker.client("back");
    wait_for(r#"back {"online":true"#);
    broker.client("gone").disconnect();
    sh(&broker, "mast connector set offline delay=100ms");
    assert_eq!(alerts.message().topic, "offline/gone");
    // The preview fails for a message that would become a dead letter.
    sh(&broker, "mast connector preview offline --topic '$presence/gone' --payload ''");
}

#[test]
fn a_computed_topic_that_is_invalid_or_outside_to_becomes_a_dead_letter() {
    let (broker, api) =
        started(json!({ "url": ["local:"], "topics": ["in"], "to": ["out/#"], "topic": "payload" }));
    let mut reader = subscriber(&broker, "out/#");
    let mut device = broker.client("device");
    for topic in [json!("out/#"), json!("out/\0"), json!(""), json!("$SYS/a"), json!(7), json!("out/a")] {
        device.publish("in", topic.to_string(), 1);
    }
    assert_eq!(reader.message().topic, "out/a");
    until_counts(&broker, &api, 1, 5);
    assert_contains(&json!(dead_letters(&api)).to_string(), &["is invalid", "outside `to`", "not text"]);
}

#[test]
fn visible_cycles_and_invalid_settings_are_refused() {
    let broker = Broker::start();
    run_recipe(&broker, "rename");
    for (settings, error) in [
        ("topics=a/b to=a/+", "c -> c"),
        ("topics=devices/+ to=old/+ topic=payload", "c -> rename -> c"),
        ("'topics=# out 1 a/ b/' 'to=ok/#'", "matches no copy"),
        ("topics=a", "filters that cover"),
        ("topics=a 'to=$SYS/#'", "does not start with $"),
        ("topics=a to=b topic=payload latest=true", "needs a delay"),
        ("topics=a to=b topic=payload username=ann", "does not apply"),
    ] {
        assert_contains(
            &sh_fails(&broker, &format!("mast connector create c url=local: {settings}")),
            &[error],
        );
    }
}

#[test]
fn a_condition_does_not_permit_a_cycle_that_multiplies() {
    let split =
        "mast connector create split url=local: 'topics=# out 1 a/ b/' 'to=b/#' each=payload payload=text";
    let back = "mast connector create back url=local: 'topics=# out 1 b/ a/' 'to=a/#' 'where=qos > 0'";
    for (first, second) in [(split, back), (back, split)] {
        let broker = Broker::start();
        sh(&broker, first);
        assert_contains(&sh_fails(&broker, second), &["in a cycle"]);
    }
}

#[test]
fn a_loop_that_its_condition_does_not_end_stops_after_five_hops() {
    let (broker, api) =
        started(json!({ "url": ["local:"], "topics": ["t"], "to": ["t"], "where": "text == 'again'" }));
    broker.client("").publish("t", "again", 1);
    until_counts(&broker, &api, 5, 1);
    assert_contains(&json!(dead_letters(&api)).to_string(), &["may form a loop"]);
}

#[test]
fn apply_restores_an_exported_local_connector() {
    let broker = Broker::start();
    run_recipe(&broker, "state");
    sh(&broker, "mast export fleet; mast connector delete state; mast apply -f fleet");
    broker.client("").publish("tele/a/SENSOR", r#"{"ENERGY": {"Power": 12}}"#, 1);
    broker.until("the retained copy", || try_sh(&broker, "mast retained get state/a").0);
}

/// Checks the peak since the broker started, and the current memory without the executable, which is large in a test build.
fn assert_within_budget(broker: &Broker, budget_mib: usize) {
    let status = broker.proc("status");
    for (field, max_mib) in [("VmHWM:", budget_mib), ("RssAnon:", 64)] {
        let mut words = status.split_whitespace().skip_while(|word| *word != field);
        let kibibytes: usize = words.nth(1).expect(field).parse().expect("a number");
        assert!(kibibytes <= max_mib << 10, "{field} {kibibytes} KiB");
    }
}

/// `MAST_DELAYED_MESSAGES=1000000` runs it at full size. With a release build as `MAST_BIN`, add `MAST_DELAYED_BUDGET_MIB=64`.
#[test]
fn delayed_messages_survive_crashes_within_the_memory_budget() {
    let count = rounds("MAST_DELAYED_MESSAGES", 10_000);
    // The code of an unoptimised build would fill the budget by itself. Its other memory must still fit into 64 MiB.
    let budget_mib = rounds("MAST_DELAYED_BUDGET_MIB", if cfg!(debug_assertions) { 192 } else { 64 });
    let mut broker = Broker::with(&format!(
        "[limits]\nmemory_budget = '{budget_mib}MiB'\n[offline]\napplication_clients = ['reader']"
    ));
    let api = Api::bootstrap(&broker);
    sh(&broker, "mast connector create c url=local: 'topics=# out 1 in/ out/' 'to=out/#' delay=1d");
    subscribe_and_leave(&broker, "reader", "out/#");
    // The store's index keeps each distinct topic in memory, so this budget does not allow a million of them.
    let packet = |n: usize, id: u16| publish(&format!("in/{}", n % 10_000), id, &format!("{n} {}", now()));
    publish_many(&mut broker.client("writer"), count, packet);
    assert_within_budget(&broker, budget_mib);
    broker.crash();
    broker.until("the whole backlog", || api.get(PATH).ok()["backlog"] == count);

    sh(&broker, "mast connector set c delay=3s");
    let mut next = 0;
    for goal in [count / 10, count] {
        assert_within_budget(&broker, budget_mib);
        broker.crash();
        let mut reader = Connect::v5("reader").persistent().open(&broker);
        while next < goal {
            let copy = reader.message();
            let text = copy.text();
            let (number, sent) = text.split_once(' ').expect("two fields");
            let number: usize = number.parse().expect("a number");
            let sent: u64 = sent.parse().expect("a time");
            assert!(now() >= sent + 3000, "{number} is early");
            assert!(number <= next, "{next} is lost");
            next = next.max(number + 1);
            if number.is_multiple_of(1000) {
                assert_within_budget(&broker, budget_mib);
            }
        }
    }
    broker.until("an empty backlog", || api.get(PATH).ok()["backlog"] == 0);
    assert_within_budget(&broker, budget_mib);
}

#[test]
fn a_forward_clock_step_does_not_shorten_a_delay() {
    let mut broker = Broker::prepared();
    use_fake_clock(&mut broker);
    broker.configure("");
    broker.launch();
    run_recipe(&broker, "later");
    sh(&broker, "mast connector set later delay=4s");
    let mut lamp = subscriber(&broker, "commands/lamp");
    let sent = Instant::now();
    broker.client("").publish("later/lamp", "off", 1);
    set_clock(&broker, 3600);
    assert_eq!(lamp.message().text(), "off");
    assert!(sent.elapsed() >= Duration::from_secs(4));
}

#[test]
fn no_copy_overtakes_one_that_a_limit_refuses() {
    let (broker, api) = started(json!({
        "url": ["local:"], "topics": ["# out 1 in/ out/"], "to": ["out/#"], "retain": true, "delay": "1d", "retry_max": "1s"
    }));
    sh(&broker, "mast limit set retained_messages 1 -t default");
    let mut reader = subscriber(&broker, "out/#");
    let level = |n: usize| if n == 20 { "refused" } else { "stored" };
    publish_many(&mut broker.client(""), 40, |n, id| {
        publish(&format!("in/{}", level(n)), id, &n.to_string())
    });
    sh(&broker, "mast connector set c delay=0s");
    broker.until("the refusal", || {
        api.get(PATH).ok()["last_error"].to_string().contains("cannot store a copy")
    });
    sh(&broker, "mast limit set retained_messages 2 -t default");
    for n in 0..40 {
        assert_eq!(next_line(&mut reader), format!("out/{} {n}", level(n)));
    }
}

#[test]
fn apply_refuses_a_planned_cycle_before_it_changes_anything() {
    let broker = Broker::start();
    sh(&broker, "mkdir -p fleet/tenants");
    let declare = |numbers: std::ops::Range<usize>| {
        let table = |n: usize| {
            format!(
                "[connector.c{n}]\nurl = ['local:']\ntopic = 'payload'\ntopics = ['t{n}']\nto = ['t{}']\n",
                (n + 1) % 6
            )
        };
        broker.write("fleet/tenants/default.toml", &String::from_iter(numbers.map(table)));
    };
    let refusal = ["in a cycle", "nothing was changed"];
    declare(0..6);
    assert_contains(&sh_fails(&broker, "mast apply -f fleet"), &refusal);
    declare(0..5);
    sh(&broker, "mast apply -f fleet");
    declare(1..6);
    assert_contains(&sh_fails(&broker, "mast apply -f fleet"), &refusal);
    sh(&broker, "mast apply -f fleet --prune --yes");
}

#[test]
fn a_dry_run_reports_a_cycle_with_a_stored_connector() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    sh(&broker, "mast connector create there url=local: topics=a to=b topic=payload");
    let spec = json!({"url": ["local:"], "topics": ["b"], "to": ["a"], "topic": "payload"});
    let resources = json!([{"tenant": "default", "name": "back", "spec": spec}]);
    for (dry_run, checked, is_refused) in [(true, false, true), (true, true, false), (false, true, true)] {
        let request = json!({"kind": "connector", "resources": resources, "dry_run": dry_run, "cycles_checked": checked});
        let outcomes = api.post("/api/v1/apply", &request).ok().to_string();
        assert_eq!(outcomes.contains("in a cycle"), is_refused, "{request}: {outcomes}");
    }
}

#[test]
fn latest_copies_the_last_message_of_each_topic_without_retain() {
    const COUNT: usize = 1500;
    for broker in node_and_cluster("") {
        run_recipe(&broker, "later");
        sh(&broker, "mast connector set later latest=true");
        let mut reader = subscriber(&broker, "commands/#");
        // The successor of the first message is beyond the connector's window.
        let topic = |n: usize| if n.is_multiple_of(COUNT - 1) { "later/rare" } else { "later/busy" };
        publish_many(&mut broker.client(""), COUNT, |n, id| publish(topic(n), id, &n.to_string()));
        sh(&broker, "mast connector set later delay=100ms");
        let mut copies = [next_line(&mut reader), next_line(&mut reader)];
        copies.sort();
        assert_eq!(copies, ["commands/busy 1498", "commands/rare 1499"]);
        broker.client("").publish("later/rare", "again", 0);
        assert_eq!(next_line(&mut reader), "commands/rare again");
    }
}
