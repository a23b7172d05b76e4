//! DEVICE and APPLICATION clients.

use crate::support::*;
use mast_tests::Api;
use mast_tests::Connect;
use serde_json::json;

#[test]
fn an_application_client_gets_its_whole_backlog_and_a_device_the_last_10000_messages() {
    let total = rounds("MAST_BACKLOG", 11_000);
    for broker in
        node_and_cluster("[offline]\napplication_clients = ['backend-*']\n[mqtt]\nreceive_maximum = 1000")
    {
        let readers =
            [("backend-1", "t", 0), ("backend-2", "$share/g/t", 0), ("sensor", "t", total - 10_000)];
        for (client, filter, _) in readers {
            let mut client = Connect::v5(client).persistent().open(&broker);
            client.subscribe(filter, 1);
            client.disconnect();
        }
        publish_many(&mut broker.client("writer"), total, |n, id| publish("t", id, &n.to_string()));
        for (client, _, first) in readers {
            let mut reader = Connect::v5(client).persistent().open(&broker);
            (first..total).for_each(|n| assert_eq!(reader.message().text(), n.to_string(), "{client}"));
        }
        broker.until("the device's drops", || broker.dropped("offline_limit") == (total - 10_000) as f64);
    }
}

#[test]
fn a_credentials_client_type_overrides_the_client_id_pattern_and_survives_a_restart() {
    let mut broker = start_after(
        &format!("printf {JWT_SECRET} > secret"),
        "[offline]\napplication_clients = ['*-app']\n[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{dir}/secret'",
    );
    sh(
        &broker,
        "for type in device application; do echo password | mast user create $type --client-type $type; done",
    );
    let token = |client_type| jwt(JWT_SECRET.as_bytes(), &json!({ "client_type": client_type }));
    let clients = [
        ("a", "application", "password".to_owned(), "application"),
        ("b-app", "device", "password".to_owned(), "device"),
        ("c", "ann", token("APPLICATION"), "application"),
        ("d", "ann", token("confidential"), "device"),
    ];
    for (client, user, password, _) in &clients {
        Connect::v5(client).persistent().login(user, password).open(&broker).disconnect();
    }
    broker.crash();
    for (client, .., expected) in clients {
        let list = Api::bootstrap(&broker)
            .get(&format!("/api/v1/tenants/default/sessions?client_prefix={client}"))
            .ok();
        assert_eq!(list["items"][0]["client_type"], expected, "{client}");
    }
}
