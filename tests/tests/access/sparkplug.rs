//! Who may read Sparkplug certificates.

use super::client_binding::example;
use crate::support::*;
use mast_tests::{Broker, Connect};

#[test]
fn the_example_rules_confine_a_user_to_the_certificates_of_its_group() {
    let broker = Broker::with("[auth]\nallow_anonymous = false");
    broker.write("rules.json", &example("sparkplug.md", "## Permissions"));
    sh(&broker, "mast tenant create acme; mast tenant set acme --sparkplug on");
    sh(&broker, "mast rule set -t acme rules.json");
    for group in ["g1", "g2"] {
        sh(&broker, &format!("echo pw | mast user create -t acme {group}"));
        let birth = format!("spBv1.0/{group}/NBIRTH/press");
        let mut node = Connect::v5(group).login(group, "pw").open(&broker);
        assert!(node.publish(&birth, "birth", 1) < 0x80);
        broker.until("the certificate", || {
            sh(&broker, "mast retained list -t acme '$sparkplug/#'").contains(&birth)
        });
    }
    let mut reader = Connect::v5("reader").login("g2", "pw").open(&broker);
    assert_eq!(reader.subscribe("$sparkplug/certificates/spBv1.0/g1/#", 1), 0x87);
    assert_eq!(reader.subscribe("$sparkplug/certificates/#", 1), 1);
    assert_eq!(reader.message().topic, "$sparkplug/certificates/spBv1.0/g2/NBIRTH/press");
    reader.assert_quiet();
}
