//! The connectors of many tenants share one target.

use crate::connectors::databases::settings;
use crate::connectors::faults::{started, until_counts};
use crate::connectors::integrations::{PATH, stream_messages, with_stream};
use mast_tests::client::Out;
use mast_tests::http::{Response, Server};
use mast_tests::postgres::Postgres;
use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::{Value, json};

/// Creates a tenant with the connector `c`, and returns a client of that tenant.
fn add_tenant(broker: &Broker, api: &Api, tenant: &str, settings: &Value) -> Client {
    let base = format!("/api/v1/tenants/{tenant}");
    api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
    api.post(&format!("{base}/users"), &json!({ "name": "ann", "password": "pw" })).ok();
    api.put(&format!("{base}/connectors/c"), &json!({ "settings": settings })).ok();
    Connect::v5("device").login(&format!("{tenant}:ann"), "pw").open(broker)
}

fn connector(api: &Api, tenant: &str) -> Value {
    api.get(&format!("/api/v1/tenants/{tenant}/connectors/c")).ok()
}

#[test]
fn tenants_that_keep_sending_take_turns_at_a_full_database() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, topic text)");
    database.administer("ALTER USER mast CONNECTION LIMIT 2");
    let keys = settings(&database, json!({ "table": "r", "columns": ["topic"] }));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let tenants = ["a", "b", "c", "d"];
    let mut clients = tenants.map(|tenant| add_tenant(&broker, &api, tenant, &keys));
    broker.until("a row of each tenant", || {
        for client in &mut clients {
            client.publish("t/1", "1", 1);
        }
        tenants.iter().all(|tenant| connector(&api, tenant)["delivered"].as_u64() > Some(0))
    });
}

#[test]
fn an_idle_connection_closes_and_its_connector_stays_healthy() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, topic text, backend int DEFAULT pg_backend_pid())");
    let (broker, api) = started(settings(&database, json!({ "table": "r", "columns": ["topic"] })));
    let mut client = broker.client("");
    for count in 1..=3 {
        client.publish("t/1", "1", 1);
        until_counts(&broker, &api, count, 0);
    }
    assert_eq!(database.sql("SELECT count(DISTINCT backend) FROM r"), "1");

    let open = "SELECT count(*) FROM pg_sleep(0.5), pg_stat_activity WHERE application_name = 'mast'";
    broker.until("the connection to close", || database.sql(open) == "0");
    assert_eq!(api.get(PATH).ok()["state"], "connected");
    assert!(!api.get("/api/v1/alarms").items("kind").contains(&"connector".to_owned()));
    broker.client("").publish("t/1", "1", 1);
    until_counts(&broker, &api, 4, 0);
    assert_eq!(api.get(PATH).ok()["last_error"], json!(null));
}

/// Sends one message that claims another tenant through a new connector of `tenant`.
fn deliver_forgery(broker: &Broker, api: &Api, tenant: &str, settings: &Value) {
    let props = [Property::UserProperty("Mast-Tenant", "other")];
    let mut client = add_tenant(broker, api, tenant, settings);
    client.publish_out(&Out {
        topic: "t/1",
        payload: b"1",
        qos: 1,
        retain: false,
        dup: false,
        id: 0,
        props: &props,
    });
    broker.until("the delivery", || connector(api, tenant)["delivered"] == 1);
}

/// The values of the headers that a server could take for `Mast-Tenant`.
fn named_tenants(head: &str) -> Vec<String> {
    let head = head.to_lowercase().replace('_', "-");
    head.lines().filter_map(|line| line.strip_prefix("mast-tenant: ")).map(str::to_owned).collect()
}

#[test]
fn a_target_learns_the_tenant_and_nobody_can_forge_it() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    for format in ["raw", "json", "slack"] {
        let server = Server::start(|_| Response::ok(""));
        let headers = ["Mast-Tenant: other", "mast_tenant: other"];
        let keys =
            json!({ "url": [server.url("/")], "topics": ["t/#"], "format": format, "headers": headers });
        deliver_forgery(&broker, &api, format, &keys);
        assert_eq!(named_tenants(&server.seen()[0].head), [format]);
    }

    let nats = with_stream("t.>");
    for (index, format) in ["raw", "json"].into_iter().enumerate() {
        let tenant = format!("nats-{format}");
        let keys = json!({ "url": nats.urls(), "topics": ["t/#"], "format": format, "jetstream": true });
        deliver_forgery(&broker, &api, &tenant, &keys);
        assert_eq!(named_tenants(&stream_messages(&nats)[index].1), [tenant]);
    }

    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, topic text, tenant text DEFAULT current_setting('mast.tenant', true))");
    deliver_forgery(
        &broker,
        &api,
        "sql",
        &settings(&database, json!({ "table": "r", "columns": ["topic"] })),
    );
    assert_eq!(database.sql("SELECT tenant FROM r"), "sql");
}
