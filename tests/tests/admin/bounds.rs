//! Bounds on what one tenant can store through the admin API, and changes that leave other objects alone.

use crate::access::files::HASH;
use crate::support::{assert_contains, login, node_and_cluster};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};

const RULES: &str = "/api/v1/tenants/default/rules";

fn rules(count: usize, field: &str, entries: impl Fn(usize) -> Value) -> Value {
    let rule = |n| json!({ "name": format!("r{n}"), "effect": "allow", "action": "all", field: entries(n) });
    json!({ "rules": Vec::from_iter((0..count).map(rule)) })
}

#[test]
fn a_rule_list_beyond_a_limit_is_refused_with_that_limit() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let attributes = Value::from_iter((0..101).map(|n| (format!("a{n}"), "v")));
    let distinct = |n| json!(Vec::from_iter((0..30).map(|topic| format!("{n}/{topic}"))));
    for (list, cause) in [
        (
            rules(1, "sources", |_| json!(vec!["10.0.0.0/8"; 101])),
            "sources can have at most 100 entries, not 101",
        ),
        (rules(1, "attributes", |_| attributes.clone()), "attributes can have at most 100"),
        (rules(1, "qos", |_| json!(vec![1; 101])), "qos can have at most 100"),
        (rules(101, "users", |_| json!(vec!["u"; 100])), "at most 10000 entries in all"),
        (rules(1, "topics", |_| json!(["%c".repeat(17)])), "at most 16 placeholders"),
        (
            rules(500, "topics", |n| json!([format!("d/%c-{n}")])),
            "one message can have a size of at most 32768",
        ),
        (rules(1000, "topics", distinct), "a list can have a size of at most 524288"),
    ] {
        let response = api.put(RULES, &list);
        response.is(422, "invalid");
        assert_contains(&response.text, &[cause]);
    }
    assert_eq!(api.get(RULES).ok()["revision"], 0);
}

#[test]
fn a_thousand_rules_with_most_topics_in_common_are_stored_and_enforced() {
    let broker = Broker::start();
    let topics =
        |n| json!(Vec::from_iter((0..30).map(|common| format!("c/{common}")).chain([format!("own/{n}")])));
    Api::bootstrap(&broker).put(RULES, &rules(1000, "topics", topics)).ok();
    let mut client = Connect::v5("c").open(&broker);
    assert_eq!(["own/999", "own/+", "own/1000"].map(|filter| client.subscribe(filter, 1)), [1, 1, 0x87]);
}

#[test]
fn a_tenant_that_fills_its_share_of_stored_objects_is_refused_alone() {
    let mut broker =
        Broker::with("[limits]\nmemory_budget = '64MiB'\n[tenants]\nnames = ['default', 'a', 'b']");
    let admin = Api::bootstrap(&broker);
    let (a, b) = (admin.for_tenant("a"), admin.for_tenant("b"));
    let attributes = Value::from_iter((0..32).map(|n| (format!("a{n}"), "v".repeat(256))));
    let user = |n: usize| json!({ "name": format!("u{n:04}"), "hash": HASH, "attributes": attributes });
    let create = |n| a.post("/api/v1/tenants/a/users", &user(n));
    let stored = (0..1000).find(|n| create(*n).status != 201).expect("the share is bounded");
    for _ in 0..2 {
        let refusal = create(stored);
        refusal.is(413, "too_large");
        assert_contains(&refusal.text, &["admin_memory", "limits.memory_budget"]);
        broker.restart();
    }
    b.post("/api/v1/tenants/b/users", &user(0)).ok();
    a.patch("/api/v1/tenants/a/users/u0000", &json!({ "enabled": false })).ok();
    (0..10).for_each(|n| drop(a.delete(&format!("/api/v1/tenants/a/users/u{n:04}")).ok()));
    create(stored).ok();
}

#[test]
fn users_are_paged_by_tenant_and_a_deleted_tenant_passes_no_name_on() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let csv: String = (0..500).map(|n| format!("u{n:03},{HASH},\n")).collect();
        for tenant in ["a", "ab"] {
            api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
            let csv = format!("name,hash,password\n{csv}zoe,,pw-{tenant}");
            api.post(&format!("/api/v1/tenants/{tenant}/user-import"), &json!({ "csv": csv })).ok();
        }
        let page = |after| api.get(&format!("/api/v1/tenants/a/users?limit=2&after={after}")).ok();
        assert_eq!([&page("u497")["next"], &page("u497")["total"]], [&json!("u499"), &json!(501)]);
        assert_eq!([&page("u498")["next"], &page("u498")["items"][1]["name"]], [&Value::Null, &json!("zoe")]);
        assert_eq!(login(&broker, "zoe", "pw-a"), 0);
        api.delete("/api/v1/tenants/a").ok();
        broker.until("the deletion", || api.get("/api/v1/tenants/a").status == 404);
        assert_eq!(["zoe", "ab:zoe"].map(|name| login(&broker, name, "pw-ab") == 0), [false, true]);
    }
}
