//! The connectors of many tenants share one target.

use crate::connectors::databases::settings;
use crate::connectors::faults::{started, until_counts};
use crate::connectors::integrations::PATH;
use crate::support::*;
use mast_tests::postgres::Postgres;
use mast_tests::{Api, Broker, Client, Connect};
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
