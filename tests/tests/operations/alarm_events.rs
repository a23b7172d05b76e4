//! Alarms that connectors send to people.

use crate::support::{assert_contains, sh, sh_fails};
use mast_tests::http::{Request, Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::Value;

fn each_tenant_gets_only_its_own_alarms(start: fn(&str) -> Broker) {
    let chat = Server::start(|_| Response::ok(""));
    let broker = start("[alarms]\ntenant = \"default\"\n");
    sh(&broker, &format!(
        "for name in acme other; do mast tenant create $name; done
         for name in default acme other; do mast connector create -t $name chat url={}$name format=raw 'topics=$SYS-alarms'; done
         echo password | mast user create -t acme ann; mast limit set -t acme retained_messages 1", chat.url("/")));
    let events = |tenant: &str| {
        let own = chat.seen().into_iter().filter(|request| request.line.contains(tenant));
        let own = own.map(|request| serde_json::from_str::<Value>(&request.body).expect("JSON"));
        let own = own.filter(|event| tenant != "default" || event["kind"] == "limit");
        Vec::from_iter(own.map(|event| event["text"].as_str().expect("text").to_owned()))
    };
    let mut device = Connect::v5("device").login("ann", "password").open(&broker);
    assert_eq!(device.publish("$SYS-alarms", "forged", 1), 0x87);
    let mut expected = Vec::new();
    for (payload, label) in [("full", "Critical"), ("", "Cleared")] {
        device.retain("state", payload, 1);
        expected.push(format!(
            "{label}: acme/retained_messages: tenant acme uses 1 of its retained_messages limit of 1"
        ));
        for tenant in ["acme", "default"] {
            broker.until("the event", || events(tenant).len() >= expected.len());
            assert_eq!(events(tenant), expected);
        }
    }
    assert!(events("other").is_empty());
    assert!(chat.seen().iter().all(|request| request.head.contains("\ncontent-type: application/json")));
}

#[test]
fn a_node_sends_each_tenant_only_its_own_alarms() {
    each_tenant_gets_only_its_own_alarms(Broker::with);
}

#[test]
fn a_cluster_sends_each_tenant_only_its_own_alarms() {
    each_tenant_gets_only_its_own_alarms(Broker::of_cluster);
}

fn the_operator_learns_that_a_deleted_tenants_alarm_has_ended(start: fn(&str) -> Broker) {
    let chat = Server::start(|_| Response::ok(""));
    let broker = start("[alarms]\ntenant = \"default\"\n");
    let connector = |tenant: &str| {
        let url = chat.url(&format!("/{tenant}"));
        format!("mast connector create -t {tenant} chat url={url} format=raw 'topics=$SYS-alarms'")
    };
    let has_event = |tenant: &str, event: &str| {
        let own = chat.seen().into_iter().filter(|request| request.line.contains(tenant));
        own.map(|request| serde_json::from_str::<Value>(&request.body).expect("JSON"))
            .any(|body| body["subject"] == "acme/retained_messages" && body["event"] == event)
    };
    let create = format!("mast tenant create acme; mast limit set -t acme max_qos 0; {}", connector("acme"));
    sh(&broker, &connector("default"));
    sh(&broker, &create);
    sh(&broker, "mast publish -t acme -q 0 --retain state full; mast limit set -t acme retained_messages 1");
    for tenant in ["default", "acme"] {
        broker.until("the raised alarm", || has_event(tenant, "raised"));
    }
    sh(&broker, &format!("mast tenant delete acme --wait; {create}"));
    broker.until("the cleared alarm", || has_event("default", "cleared"));
}

#[test]
fn a_node_sends_alarms_at_qos_0_and_clears_those_of_a_deleted_tenant() {
    the_operator_learns_that_a_deleted_tenants_alarm_has_ended(Broker::with);
}

#[test]
fn a_cluster_sends_alarms_at_qos_0_and_clears_those_of_a_deleted_tenant() {
    the_operator_learns_that_a_deleted_tenants_alarm_has_ended(Broker::of_cluster);
}

#[test]
fn alarm_events_that_wait_during_a_restart_arrive_after_it() {
    let chat = Server::start(|_| Response::ok(""));
    // The first rule makes the events wait.
    let mut broker = Broker::with(
        "[[rule]]\neffect = 'deny'\naction = 'publish'\ntopics = ['$SYS-alarms']\n[[rule]]\neffect = 'allow'\n",
    );
    let api = Api::bootstrap(&broker);
    let url = format!("url={}", chat.url("/"));
    api.run(&["connector", "create", "chat", &url, "format=raw", "topics=$SYS-alarms"]);
    sh(&broker, "mast limit set retained_messages 1; mast limit set subscriptions 1");
    let mut device = broker.client("device");
    for (payload, has_ended) in [("full", false), ("", true)] {
        device.retain("state", payload, 1);
        broker.until("the history", || {
            let history = api.get("/api/v1/alarm-history").ok();
            history["items"].as_array().expect("a list").iter().any(|past| {
                past["subject"] == "default/retained_messages" && past["until"].is_u64() == has_ended
            })
        });
    }
    device.disconnect();
    assert!(broker.terminate().success());
    assert!(chat.seen().is_empty());
    broker.configure("");
    broker.launch();
    let events = |subject: &str| {
        let all = chat
            .seen()
            .into_iter()
            .map(|request| serde_json::from_str::<Value>(&request.body).expect("JSON"));
        Vec::from_iter(all.filter(|event| event["subject"] == subject).map(|event| event["event"].clone()))
    };
    broker.until("the lasting alarm", || events("default/subscriptions") == ["raised"]);
    broker.until("the ended alarm", || events("default/retained_messages") == ["raised", "cleared"]);
}

/// Shows a message as each chat's documentation says. The error is its status; Teams answers 202 whatever it gets.
fn shown_by_chat(request: &Request) -> Result<String, u16> {
    let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let attachment = &body["attachments"][0];
    match request.line.split([' ', '/', '?']).nth(2).expect("a path") {
        "slack" => text(&body["text"]).ok_or(400),
        "discord" => text(&body["content"]).ok_or(400),
        "google_chat" if body.as_object().is_some_and(|fields| fields.len() == 1) => {
            text(&body["text"]).ok_or(400)
        }
        "teams" if attachment["content"]["type"] == "AdaptiveCard" => {
            text(&attachment["content"]["body"][0]["text"]).ok_or(202)
        }
        "teams" => Err(202),
        "ntfy" => Ok(request.body.clone()),
        _ => Err(400),
    }
}

fn chats() -> Server {
    Server::start(|request| Response::with(shown_by_chat(request).err().unwrap_or(200), ""))
}

#[test]
fn a_failed_backup_reaches_each_chat_of_the_only_tenant_and_the_metrics() {
    const CHATS: [&str; 5] = ["slack", "discord", "teams", "google_chat", "ntfy"];
    let server = chats();
    let broker = Broker::start();
    let shows = |chat: &str, start: &str, text: &str| {
        let own = server.seen().into_iter().filter(|request| request.line.contains(chat));
        own.filter_map(|request| shown_by_chat(&request).ok())
            .any(|shown| shown.starts_with(start) && shown.contains(text))
    };
    for chat in CHATS {
        let url = server.url(&format!("/{chat}"));
        let output = sh(
            &broker,
            &format!(
                "mast connector create {chat} url={url} format={chat} 'topics=$SYS-alarms'; mast connector test {chat}"
            ),
        );
        assert!(shows(chat, "Test: ", "test message") && !output.contains("warnings"), "{output}");
    }
    broker.configure("[backup]\ndir = '{dir}/absent'");
    assert!(broker.reload());
    broker.until("the alarm", || CHATS.iter().all(|chat| shows(chat, "Warning: ", "backup failed")));
    assert_eq!(broker.metric("mast_alarms{kind=\"backup\",severity=\"warning\"}"), 1.0);
    assert_contains(&sh(&broker, "mast tenant create second; mast status"), &["set alarms.tenant"]);
    assert_contains(
        &sh(&broker, "mast connector set slack timeout=9s"),
        &["receives only the alarms of the tenant default"],
    );
}

#[test]
fn a_webhook_that_rejects_everything_fails_its_test_and_is_not_shown_as_working() {
    let server = chats();
    let broker = Broker::start();
    sh(
        &broker,
        &format!(
            "mast connector create chat url={} format=raw 'topics=$SYS-alarms' topics=t",
            server.url("/discord")
        ),
    );
    assert_contains(&sh_fails(&broker, "mast connector test chat"), &["400", "discord"]);
    broker.client("sender").publish("t", "x", 1);
    broker.until("the state", || sh(&broker, "mast connector list").contains("rejecting"));
    assert_contains(&sh(&broker, "mast status"), &["delivers nothing, because its target rejects"]);
    sh(&broker, "mast connector set chat format=discord; mast connector resend chat");
    broker.until("the recovery", || sh(&broker, "mast connector list").contains("connected"));
}
