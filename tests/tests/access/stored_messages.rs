//! Rules and roles hold on each way to read or delete a message.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

const BASE: &str = "/api/v1/tenants/default";
const COLLECTOR: &str = "/sessions/%24connector%2Fhook%2Fdead";

/// Puts a secret and an open message into every place that holds messages. Returns the connector's target.
fn fill(broker: &Broker) -> Server {
    let server =
        Server::start(|request| Response::with(if request.line.contains("/bad") { 400 } else { 200 }, ""));
    let api = Api::bootstrap(broker);
    sh(
        broker,
        &format!(
            "mast stream create s 's/#'; mast group create g 's/#'; mast connector create hook url={} 'topics=s/#'",
            server.url("/bad")
        ),
    );
    sh(broker, "mast connector unlock hook");
    subscribe_and_leave(broker, "offline", "s/#");
    api.send("POST", &format!("{BASE}/traces/writer?seconds=3000"), "", b"").ok();
    let mut writer = broker.client("writer");
    writer.retain("s/secret/1", "MARKER", 1);
    writer.retain("s/open", "public", 1);
    broker.until("the dead letters", || {
        api.get(&format!("{BASE}/connectors/hook/dead-letters")).items("topic").len() == 2
    });
    server
}

fn deny_secrets(api: &Api) {
    let rules = json!([{ "name": "secret", "effect": "deny", "action": "all", "topics": ["s/secret/#"] },
        { "name": "rest", "effect": "allow", "action": "all" }]);
    api.put_confirmed("/api/v1/rules", &json!({ "rules": rules })).ok();
}

fn with_role(api: &Api, tenant: Option<&str>, role: &str) -> Api {
    let token =
        api.post("/api/v1/tokens", &json!({ "tenant": tenant, "role": role, "expires_in": 9000 })).ok();
    api.with(token["token"].as_str().expect("a token"))
}

#[test]
fn a_node_rule_holds_on_every_way_to_read_for_every_role() {
    for broker in node_and_cluster("") {
        let _server = fill(&broker);
        let api = Api::bootstrap(&broker);
        let lists = [
            "history?filter=s/%23",
            "retained",
            "topics?prefix=s/",
            "sessions/offline/queue",
            "groups/g/queue",
            "connectors/hook/dead-letters",
        ];
        for list in lists {
            broker.until(list, || api.get(&format!("{BASE}/{list}")).items("topic").len() == 2);
        }
        deny_secrets(&api);
        for (tenant, role) in [
            (None, "viewer"),
            (None, "admin"),
            (Some("default"), "viewer"),
            (Some("default"), "operator"),
            (Some("default"), "admin"),
        ] {
            let caller = with_role(&api, tenant, role);
            for list in lists {
                assert_eq!(
                    caller.get(&format!("{BASE}/{list}")).items("topic"),
                    ["s/open"],
                    "{list} as {role}"
                );
            }
            assert_eq!(caller.get(&format!("{BASE}{COLLECTOR}/queue")).items("payload"), ["cHVibGlj"]);
            let retained = format!("{BASE}/retained/message?topic=s/secret/1");
            caller.get(&retained).is(403, "denied");
            assert_eq!(caller.delete(&retained).status, 403);
            let trace = caller.get(&format!("{BASE}/traces/writer")).text;
            assert!(trace.contains("public") && !trace.contains("MARKER"), "{trace}");
        }
        assert_contains(
            &sh(&broker, "mast history 's/#'; mast group rewind g --to earliest"),
            &["1 messages were left out"],
        );
        for filter in ["s/#", "$since/earliest/s/#", "$share/g/s/#"] {
            let mut reader = broker.client("");
            reader.subscribe(filter, 1);
            assert_eq!(reader.message().text(), "public", "{filter}");
        }
    }
}

#[test]
fn a_node_rule_holds_for_rewound_messages_and_resent_dead_letters() {
    let broker = Broker::with("");
    let server = fill(&broker);
    deny_secrets(&Api::bootstrap(&broker));
    let output = sh(
        &broker,
        &format!(
            "mast connector set hook url={} concurrency=1; mast connector rewind hook --to earliest
        mast connector resend hook; mast publish s/open last",
            server.url("/good")
        ),
    );
    let sent = || {
        format!(
            "{:?}",
            Vec::from_iter(
                server
                    .seen()
                    .into_iter()
                    .filter(|request| request.line.contains("/good"))
                    .map(|request| request.body)
            )
        )
    };
    broker.until("the last message", || sent().contains("last"));
    assert!(sent().matches("public").count() == 2 && !sent().contains("MARKER"), "{}", sent());
    assert_contains(&output, &["1 messages were left out", "rewound: 1"]);
}

#[test]
fn each_way_to_delete_messages_needs_its_role() {
    let broker = Broker::with("");
    let _server = fill(&broker);
    let callers = ["viewer", "operator", "admin"]
        .map(|role| with_role(&Api::bootstrap(&broker), Some("default"), role));
    let of_operators =
        ["/retained/message?topic=s/open", "/sessions/offline/queue", "/sessions/offline", "/groups/g/queue"];
    let of_admins = [
        &format!("{COLLECTOR}/queue"),
        COLLECTOR,
        "/connectors/hook/dead-letters",
        "/sessions/%24connector%2Fhook/queue",
        "/connectors/hook",
        "/groups/g",
        "/streams/s",
    ];
    for (paths, first_allowed) in [(&of_operators[..], 1), (&of_admins[..], 2)] {
        for path in paths.iter().map(|path| format!("{BASE}{path}")) {
            callers[..first_allowed]
                .iter()
                .for_each(|caller| assert_eq!(caller.delete(&path).status, 403, "{path}"));
            callers[first_allowed].delete(&path).ok();
        }
    }
}
