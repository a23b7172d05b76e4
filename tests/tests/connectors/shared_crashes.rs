//! Tenants are created, moved between plans and deleted while mast and a shared connector's target are killed.

use crate::connectors::databases::settings;
use crate::connectors::shared_formats::{TENANTS, each_kafka_record_has_its_tenant};
use crate::connectors::shared_setup::{Deployment, deployments, first_client};
use mast_core::codec::PacketType;
use mast_tests::broker::DEADLINE;
use mast_tests::client::{Event, Out};
use mast_tests::kafka::{Kafka, Listener};
use mast_tests::postgres::Postgres;
use mast_tests::{Api, Client};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The messages of one tenant in one step.
const BURST: usize = 12;
/// The most messages that are published while mast is being killed.
const STREAM: usize = 2000;

/// The tenant of each message, by the number that is its payload.
type Messages = BTreeMap<usize, String>;

trait Target {
    fn set_running(&mut self, is_running: bool);
    /// The number and tenant of each message in a table or topic.
    fn stored(&self, name: &str) -> BTreeSet<(usize, String)>;
}

impl Target for Postgres {
    fn set_running(&mut self, is_running: bool) {
        if is_running { self.launch() } else { self.kill() }
    }

    fn stored(&self, name: &str) -> BTreeSet<(usize, String)> {
        let text = self.sql(&format!("SELECT payload, tenant FROM {name}"));
        let rows = text.lines().filter_map(|row| row.split_once('|'));
        rows.map(|(number, tenant)| (number.parse().expect("a number"), tenant.to_owned())).collect()
    }
}

impl Target for Kafka {
    fn set_running(&mut self, is_running: bool) {
        if is_running { self.launch() } else { self.kill() }
    }

    fn stored(&self, name: &str) -> BTreeSet<(usize, String)> {
        let mut stored = BTreeSet::new();
        for record in self.records(name) {
            let tenant = &record.headers["Mast-Tenant"];
            assert_eq!(record.key, format!("{tenant}/{}", record.headers["Mast-Topic"]));
            stored.insert((record.value.parse().expect("a number"), tenant.clone()));
        }
        stored
    }
}

/// Publishes one message at a time until the connection ends. Returns the first number that was not acknowledged.
fn publish_until_closed(mut client: Client, numbers: Range<usize>) -> usize {
    for number in numbers.clone() {
        client.send_publish(&Out {
            topic: "t/0",
            payload: number.to_string().as_bytes(),
            qos: 1,
            ..Out::default()
        });
        match client.read(DEADLINE) {
            Event::Packet(ack) if ack.ty() == PacketType::PubAck && ack.reason() == 0 => {}
            Event::Packet(_) | Event::Closed | Event::Nothing => return number,
        }
    }
    numbers.end
}

/// A deployment whose connector selects the plan `pro`, and what its target must and may receive.
struct Run {
    deployment: Deployment,
    /// Whether each living tenant is selected.
    tenants: BTreeMap<&'static str, bool>,
    required: Messages,
    /// Those that had no acknowledgement when mast was killed.
    optional: Messages,
    next_number: usize,
}

impl Run {
    fn take_numbers(&mut self, count: usize) -> Range<usize> {
        self.next_number += count;
        self.next_number - count..self.next_number
    }

    fn create(&mut self, tenant: &'static str, plan: &str) {
        self.deployment.run(&format!("tenant create {tenant} --plan {plan}"));
        self.tenants.insert(tenant, plan == "pro");
    }

    fn publish_in_all(&mut self) {
        for (tenant, is_selected) in self.tenants.clone() {
            let numbers = self.take_numbers(BURST);
            let mut client = self.deployment.client(tenant);
            for number in numbers.clone() {
                assert!(client.publish(&format!("t/{}", number % 3), number.to_string(), 1) < 0x80);
            }
            if is_selected {
                self.required.extend(numbers.map(|number| (number, tenant.to_owned())));
            }
        }
    }

    /// Kills the first node as soon as the commands' changes are stored, and starts it again. Nothing repeats them.
    fn crash_during(&mut self, commands: &[&str], is_stored: impl Fn(&Api) -> bool) {
        let api = self.deployment.api();
        let numbers = self.take_numbers(STREAM);
        let client = first_client(&self.deployment.nodes[0], "steady");
        let unacknowledged = std::thread::scope(|scope| {
            let publisher = scope.spawn(|| publish_until_closed(client, numbers.clone()));
            for command in commands {
                let api = &api;
                scope.spawn(move || api.command(&Vec::from_iter(command.split(' ')), ""));
            }
            self.deployment.until("the stored changes", || is_stored(&api));
            self.deployment.nodes[0].kill();
            publisher.join().expect("the publisher")
        });
        self.required.extend((numbers.start..unacknowledged).map(|number| (number, "steady".to_owned())));
        self.optional.insert(unacknowledged, "steady".to_owned());
        self.deployment.nodes[0].launch();
    }

    /// The messages of a deleted tenant from this number on must never arrive.
    fn forget(&mut self, tenant: &str, first: usize) {
        self.required.retain(|number, owner| *number < first || owner.as_str() != tenant);
    }

    fn check(&self, target: &impl Target) {
        let mut stored = BTreeSet::new();
        let mut missing = usize::MAX;
        // Each step of progress gets its own deadline.
        while missing > 0 {
            let before = missing;
            self.deployment.until(&format!("{before} missing messages"), || {
                stored = target.stored(self.deployment.name());
                let numbers = BTreeSet::from_iter(stored.iter().map(|(number, _)| *number));
                missing = self.required.keys().filter(|number| !numbers.contains(*number)).count();
                missing < before
            });
        }
        for (number, tenant) in &stored {
            let sender = self.required.get(number).or_else(|| self.optional.get(number));
            assert_eq!(Some(tenant), sender, "message {number} ({})", self.deployment.name());
        }
    }
}

fn has_plan(api: &Api, tenant: &str, plan: &str) -> bool {
    api.get(&format!("/api/v1/tenants/{tenant}")).json()["plan"] == plan
}

/// `settings` write to the table or topic with the deployment's name.
fn churn(deployment: Deployment, target: &mut impl Target, mut settings: serde_json::Value) {
    deployment.run("plan create pro");
    deployment.run("plan create basic");
    settings["plans"] = json!(["pro"]);
    deployment.share(settings);
    let mut run = Run {
        deployment,
        tenants: BTreeMap::new(),
        required: Messages::new(),
        optional: Messages::new(),
        next_number: 0,
    };
    for (tenant, plan) in [("steady", "pro"), ("mover", "pro"), ("reused", "pro"), ("upgraded", "basic")] {
        run.create(tenant, plan);
    }
    run.publish_in_all();
    run.check(&*target);

    target.set_running(false);
    let first_of_outage = run.next_number;
    run.publish_in_all();
    run.crash_during(&["tenant create new --plan pro", "tenant set mover --plan basic"], |api| {
        has_plan(api, "new", "pro") && has_plan(api, "mover", "basic")
    });
    run.tenants.extend([("new", true), ("mover", false)]);
    run.publish_in_all();

    run.crash_during(&["tenant delete reused", "tenant set upgraded --plan pro"], |api| {
        let deleted = api.get("/api/v1/tenants/reused");
        (deleted.status == 404 || deleted.json()["state"] == "ending") && has_plan(api, "upgraded", "pro")
    });
    run.tenants.insert("upgraded", true);
    run.deployment.until("the deletion", || run.deployment.api().get("/api/v1/tenants/reused").status == 404);
    run.create("reused", "pro");
    run.publish_in_all();
    // This time, the pool that has tried to send its messages lives on.
    run.deployment.run("tenant delete reused --wait");
    run.forget("reused", first_of_outage);
    run.create("reused", "pro");
    run.publish_in_all();

    target.set_running(true);
    run.crash_during(&["tenant create last --plan pro"], |api| has_plan(api, "last", "pro"));
    run.tenants.insert("last", true);
    run.publish_in_all();
    run.deployment.until_left("mover");
    run.deployment.run("tenant set mover --plan pro");
    run.tenants.insert("mover", true);
    run.publish_in_all();
    run.check(&*target);
}

#[test]
fn cluster_and_node_store_each_message_once_in_postgresql_under_its_tenant() {
    let mut database = Postgres::start();
    for deployment in deployments() {
        let table = deployment.name();
        database
            .sql(&format!("CREATE TABLE {table} (id uuid PRIMARY KEY, tenant text NOT NULL, payload int)"));
        let keys = settings(&database, json!({ "table": table, "columns": ["payload"] }));
        churn(deployment, &mut database, keys);
        assert_eq!(database.sql(&format!("SELECT count(*) - count(DISTINCT payload) FROM {table}")), "0");
    }
}

#[test]
fn cluster_and_node_store_each_message_in_kafka_under_its_tenant() {
    let mut kafka = Kafka::killable();
    for deployment in deployments() {
        deployment.add_tenants(&TENANTS);
        each_kafka_record_has_its_tenant(&deployment, &kafka);
        let topic = deployment.name();
        kafka.create_topic(topic, 3);
        let keys = json!({ "url": [kafka.url(Listener::Plaintext)], "kafka_topic": topic });
        churn(deployment, &mut kafka, keys);
    }
}
