//! The tenants of a shared connector take turns at its connections, and share its outages but not their failures.

use crate::connectors::databases::settings;
use crate::connectors::shared_setup::{Deployment, Hook, PATH, deployments, named_tenants};
use mast_tests::broker::DEADLINE;
use mast_tests::http;
use mast_tests::postgres::Postgres;
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

fn add_crowd(deployment: &Deployment) -> Vec<String> {
    let tenants = Vec::from_iter((0..10).map(|number| format!("t{number}")));
    deployment.add_tenants(&tenants);
    tenants
}

fn alarm_subjects(deployment: &Deployment) -> Vec<String> {
    let alarms = deployment.api().get("/api/v1/alarms");
    let all = alarms.items("kind").into_iter().zip(alarms.items("subject"));
    all.filter(|(kind, _)| kind == "connector").map(|(_, subject)| subject).collect()
}

#[test]
fn tenants_open_no_more_connections_than_the_concurrency_and_a_deletion_closes_them() {
    const CONCURRENCY: usize = 3;
    let database = Postgres::start();
    let open = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'mast'";
    // The pause makes the tenants' inserts overlap.
    database.sql(&format!(
        "CREATE FUNCTION connections() RETURNS bigint LANGUAGE sql AS $$SELECT pg_sleep(0.01); {open}$$; \
         CREATE TABLE r (id uuid PRIMARY KEY, tenant text, topic text, connections bigint DEFAULT connections())"
    ));
    for deployment in deployments() {
        let tenants = add_crowd(&deployment);
        let keys = json!({ "table": "r", "columns": ["topic"], "concurrency": CONCURRENCY, "batch": 5, "enabled": false });
        deployment.share(settings(&database, keys));
        for tenant in &tenants {
            deployment.send_numbers(tenant, "", 30);
        }
        deployment.change(&json!({ "enabled": true }));
        for tenant in &tenants {
            deployment.until_counts(tenant, 30, 0);
        }
        assert_eq!(database.sql("SELECT count(*), count(DISTINCT (tenant, topic)) FROM r"), "300|300");
        let most: usize = database.sql("SELECT max(connections) FROM r").parse().expect("a count");
        assert!((2..=CONCURRENCY * deployment.nodes.len()).contains(&most), "{most}");
        deployment.unshare();
        deployment.until("the connections to close", || database.sql(open) == "0");
        database.sql("TRUNCATE r");
    }
}

#[test]
fn one_tenants_hanging_or_bad_messages_hold_up_no_other() {
    for deployment in deployments() {
        let hook = Hook::start();
        deployment.add_tenants(&["noisy", "quiet"]);
        // The timeout exceeds the test's deadline.
        deployment.share(json!({ "url": [hook.url()], "batch": 1, "timeout": "10m", "enabled": false }));
        deployment.send_numbers("noisy", "hang", 40);
        deployment.change(&json!({ "enabled": true }));
        deployment.until("a hanging request", || hook.state().open_requests > 0);
        deployment.send_numbers("quiet", "first", 20);
        deployment.until_counts("quiet", 20, 0);
        assert!(hook.payloads("noisy").is_empty());
        hook.release();
        deployment.until_counts("noisy", 40, 0);

        deployment.send("noisy", "poison");
        deployment.client("noisy").publish("t/2", "crash", 1);
        deployment.until("the failure", || deployment.view("noisy")["last_error"].is_string());
        deployment.send_numbers("quiet", "second", 20);
        deployment.until_counts("quiet", 40, 0);
        assert_eq!(deployment.view("quiet")["last_error"], json!(null));
        assert_eq!(deployment.api().get(PATH).ok()["state"], "connected");

        deployment.send_numbers("noisy", "good", 20);
        deployment.until_counts("noisy", 60, 2);
        let letters = |tenant: &str| format!("/api/v1/tenants/{tenant}/connectors/@db/dead-letters");
        assert_eq!(deployment.api().get(&letters("quiet")).ok()["items"], json!([]));
        hook.state().is_lenient = true;
        assert_eq!(
            deployment.api().post(&format!("{}/resend", letters("noisy")), &json!({})).ok()["count"],
            2
        );
        deployment.until_counts("noisy", 62, 0);
        assert_eq!([hook.payloads("noisy").len(), hook.payloads("quiet").len()], [62, 40]);
        hook.assert_separate_requests();
    }
}

#[test]
fn an_outage_costs_few_requests_and_is_one_alarm_and_hanging_requests_give_way() {
    for deployment in deployments() {
        let hook = Hook::start();
        let tenants = add_crowd(&deployment);
        hook.set_down(true);
        deployment.share(json!({ "url": [hook.url()], "timeout": "10m" }));
        for tenant in &tenants {
            deployment.send(tenant, "hello");
        }
        deployment.until("a failure of each tenant", || {
            let seen = hook.server.seen();
            BTreeSet::from_iter(seen.iter().flat_map(|request| named_tenants(&request.head))).len()
                == tenants.len()
        });
        // One retry loop for each tenant would send these within half a second.
        let began = Instant::now();
        let before = hook.server.seen().len();
        deployment.until("further probes", || hook.server.seen().len() >= before + 20);
        assert!(began.elapsed() > Duration::from_secs(1), "{:?}", began.elapsed());
        deployment.until("the alarm", || !alarm_subjects(&deployment).is_empty());
        assert_eq!(alarm_subjects(&deployment), ["@db"]);

        hook.set_down(false);
        for tenant in &tenants {
            deployment.until_counts(tenant, 1, 0);
        }
        deployment.until("the alarm to end", || alarm_subjects(&deployment).is_empty());

        let (quiet, hanging) = tenants.split_last().expect("ten tenants");
        let began = Instant::now();
        for tenant in hanging {
            deployment.send(tenant, "hang");
        }
        deployment.until("all hanging requests", || hook.state().open_requests == hanging.len());
        // Each edge starts only the default of four before they are overdue.
        assert!(began.elapsed() >= Duration::from_millis(500), "{:?}", began.elapsed());
        deployment.send(quiet, "quick");
        hook.expect(&deployment, quiet, &["hello", "quick"]);
        hook.release();
        for tenant in hanging {
            hook.expect(&deployment, tenant, &["hello", "hang"]);
        }
        hook.assert_separate_requests();
    }
}

#[test]
fn an_overdue_request_closes_its_connection_when_it_ends() {
    let deployment = deployments().next().expect("a node");
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://localhost:{}/", server.local_addr().expect("an address").port());
    deployment.add_tenants(&["slow", "next"]);
    deployment.share(json!({ "url": [url], "concurrency": 1, "timeout": "10m" }));
    let connection_of = |tenant: &str| {
        deployment.send(tenant, "hello");
        loop {
            let (mut stream, _) = server.accept().expect("a connection");
            stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
            if http::read(&mut stream).is_some() {
                return stream;
            }
        }
    };
    let mut overdue = connection_of("slow");
    // This request starts only once the first is overdue.
    let _next = connection_of("next");
    overdue.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").expect("sent");
    // An idle connection would stay open for ten seconds.
    overdue.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    assert_eq!(overdue.read(&mut [0]).ok(), Some(0));
}
