//! Topics and rules as EMQX's users write them.

use crate::access::files::HASH;
use crate::support::assert_contains;
use mast_tests::{Api, Broker, Connect};
use serde_json::json;

const RULES: &str = "/api/v1/tenants/default/rules";

#[test]
fn the_placeholders_of_emqx_work_in_rules_or_are_refused() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let user = json!({ "name": "ann", "hash": HASH, "attributes": { "site": "north" } });
    api.post("/api/v1/tenants/default/users", &user).ok();
    let allowing = |topics: &[&str]| json!({ "rules": [{ "name": "own", "effect": "allow", "action": "all", "topics": topics }] });
    api.put_confirmed(RULES, &allowing(&["${username}/#", "c/${clientid}", "s/${client_attrs.site}"])).ok();
    let mut ann = Connect::v5("pump").login("ann", "secret").open(&broker);
    assert_eq!(["ann/x", "c/pump", "s/north"].map(|filter| ann.subscribe(filter, 1)), [1; 3]);
    assert_eq!(["bob/x", "c/fan", "s/south"].map(|filter| ann.subscribe(filter, 1)), [0x87; 3]);
    for placeholder in ["${cert_common_name}", "${peerhost}", "${ username }"] {
        let refused = api.put(RULES, &allowing(&[placeholder]));
        refused.is(422, "invalid");
        assert_contains(&refused.text, &[placeholder, "is not supported"]);
    }
}

#[test]
fn a_file_with_unfilled_placeholders_loads_with_warnings() {
    let broker = Broker::with(
        "[http_auth]\nwire = 'emqx'\nbody = ['${username}=x']\nheaders = ['x: ${zone}']\n\
         [[rule]]\neffect = 'allow'\ntopics = ['${peerhost}/#']",
    );
    for warning in ["${peerhost} is not supported", "http_auth.body", "http_auth.headers"] {
        broker.until(warning, || broker.log().contains(warning));
    }
}

#[test]
fn with_emqx_prefixes_a_queue_is_shared_and_an_invalid_delay_is_refused() {
    let broker = Broker::with("[mqtt]\nemqx_prefixes = true");
    let rules = json!([
        { "name": "hidden", "effect": "deny", "action": "all", "topics": ["hidden"] },
        { "name": "rest", "effect": "allow", "action": "all" },
    ]);
    Api::bootstrap(&broker).put(RULES, &json!({ "rules": rules })).ok();
    let mut first = Connect::v5("first").open(&broker);
    let mut second = Connect::v5("second").open(&broker);
    let mut sender = Connect::v5("sender").open(&broker);
    let filters = ["$queue/jobs", "$queue/hidden", "$queue/", "$exclusive/jobs"];
    assert_eq!(filters.map(|filter| first.subscribe(filter, 1)), [1, 0x87, 0x8F, 0x87]);
    assert_eq!(sender.publish("jobs", "", 1), 0);
    assert_eq!(first.message().topic, "jobs");

    // The second member gets every message only if the first has left their group.
    assert_eq!(second.subscribe("$share/$queue/jobs", 1), 1);
    first.unsubscribe(&["$queue/jobs"]);
    for _ in 0..2 {
        assert_eq!(sender.publish("jobs", "", 1), 0);
        assert_eq!(second.message().topic, "jobs");
    }

    assert_eq!(sender.publish("$delayed/soon/jobs", "", 1), 0x87);
    broker.until("the drop is counted", || broker.dropped("not_authorized") >= 1.0);
}

#[test]
fn without_emqx_prefixes_those_topics_are_ordinary() {
    let broker = Broker::start();
    let mut receiver = Connect::v5("receiver").open(&broker);
    let mut sender = Connect::v5("sender").open(&broker);
    for topic in ["$queue/jobs", "$delayed/5/jobs", "$exclusive/jobs"] {
        assert_eq!([receiver.subscribe(topic, 1), sender.publish(topic, "", 1)], [1, 0]);
        assert_eq!(receiver.message().topic, topic);
    }
}
