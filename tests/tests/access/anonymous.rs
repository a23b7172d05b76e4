//! Anonymous access that no setting asked for ends with the first user, and only a setting opens it again.

use crate::support::{login, node_and_cluster, sh, start_after};
use mast_tests::{Api, Broker, Connect};

const BY_DEFAULT: &str = "[auth]\nallow_anonymous = 'auto'";

fn anonymous(broker: &Broker) -> u8 {
    Connect::v5("").attempt(broker).1.reason()
}

#[test]
fn a_tenants_first_user_ends_its_anonymous_access_on_every_edge() {
    for broker in node_and_cluster(BY_DEFAULT) {
        let mut early = [broker.client("one"), broker.client("two")];
        sh(&broker, "mast tenant create acme; echo pw | mast user create -t acme bob");
        assert_eq!(anonymous(&broker), 0, "the user is another tenant's");
        for client in &mut early {
            client.ping();
        }
        sh(&broker, "echo pw | mast user create ann");
        for client in &mut early {
            client.expect_end(0x87);
        }
        for script in ["true", "mast user disable ann", "mast user delete ann --yes", "mast reload"] {
            sh(&broker, script);
            assert_eq!([anonymous(&broker), anonymous(&broker)], [0x87; 2], "{script}");
        }
    }
}

#[test]
fn anonymous_access_stays_closed_without_users_after_a_crash_until_a_setting_opens_it() {
    let mut broker = Broker::with(BY_DEFAULT);
    sh(&broker, "echo pw | mast user create ann; mast user delete ann --yes");
    broker.crash();
    assert_eq!([anonymous(&broker), login(&broker, "ann", "pw")], [0x87; 2]);
    broker.until("the key to add", || broker.log().contains("allow_anonymous = true keeps it"));
    broker.configure("[auth]\nallow_anonymous = true");
    assert!(broker.reload());
    assert_eq!([anonymous(&broker), login(&broker, "ann", "pw")], [0, 0x87]);
}

#[test]
fn a_deleted_tenants_device_does_not_become_anonymous() {
    let mut broker = Broker::with(BY_DEFAULT);
    assert_eq!(login(&broker, "nobody", "unchecked"), 0);
    sh(
        &broker,
        "mast tenant create acme; echo pw | mast user create -t acme meter; mast tenant delete acme --yes",
    );
    broker.until("the deletion", || Api::bootstrap(&broker).get("/api/v1/tenants/acme").status == 404);
    assert_eq!(login(&broker, "meter", "pw"), 0x87);
    broker.restart();
    assert_eq!([login(&broker, "meter", "pw"), anonymous(&broker)], [0x87, 0]);
}

#[test]
fn a_reload_that_removes_the_password_file_opens_no_anonymous_access() {
    let broker = start_after("mast passwd -c -b users ann pw", "[auth]\npassword_file = '{dir}/users'");
    broker.configure(BY_DEFAULT);
    assert!(broker.reload());
    assert_eq!([anonymous(&broker), login(&broker, "ann", "wrong")], [0x87; 2]);
}
