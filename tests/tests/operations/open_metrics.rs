//! The alarm for a `/metrics` endpoint that shows tenants to each other.

use crate::access::pki::alarms;
use crate::support::{assert_contains, sh};
use mast_tests::{Api, Broker};

#[test]
fn unauthenticated_metrics_raise_an_alarm_while_a_tenant_has_a_token_or_an_account() {
    let mut broker = Broker::with("[tenant.acme]");
    let raised = |broker: &Broker| !alarms(broker, "metrics").is_empty();
    sh(&broker, "echo password | mast operator create root --role admin");
    assert!(!raised(&broker));
    sh(&broker, "echo password | mast operator create ann --role viewer -t acme");
    assert_contains(&sh(&broker, "mast status"), &["/metrics needs no token", "set admin.token"]);
    let api = Api::bootstrap(&broker);
    api.delete("/api/v1/operators/acme:ann").ok();
    assert!(!raised(&broker));
    let tenant = api.for_tenant("acme");
    assert!(raised(&broker));
    assert_eq!(tenant.get("/api/v1/alarms").items("kind"), [""; 0]);

    broker.configure("[tenant.acme]\n[admin]\ntoken = 'secret'");
    assert!(broker.reload());
    let status = |broker: &Broker| broker.http("/metrics").expect("a response").0;
    assert_eq!((status(&broker), raised(&broker)), (200, true), "the token needs a restart");
    broker.restart();
    assert_eq!((status(&broker), raised(&broker)), (401, false));
}

#[test]
fn unauthenticated_metrics_raise_an_alarm_if_single_sign_on_maps_a_group_to_a_tenant() {
    let broker = Broker::with(
        "[tenant.acme]\n[admin]\npublic_url = 'http://localhost'\n\
         [oidc]\nissuer = 'http://{ip}:1'\nroles = ['staff=acme:viewer']",
    );
    assert_eq!(alarms(&broker, "metrics").len(), 1);
}
