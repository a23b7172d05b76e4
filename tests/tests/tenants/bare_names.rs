//! A login without a `tenant:` prefix does not pass to another tenant's user with the same password.

use crate::support::{login, node_and_cluster, sh};
use mast_tests::{Api, Broker};

const WRONG: u8 = 0x86;

#[test]
fn the_login_of_a_deleted_user_or_tenant_reaches_no_other_tenant() {
    for mut broker in node_and_cluster("") {
        sh(
            &broker,
            "for tenant in acme bolt; do
                mast tenant create $tenant
                for user in s1 s2; do echo factory | mast user create $user -t $tenant; done
            done
            echo factory | mast user create acme:s1 -t bolt",
        );
        assert_eq!(login(&broker, "s1", "factory"), 0);
        sh(&broker, "mast user delete s1 -t acme");
        assert_eq!(["s1", "acme:s1"].map(|name| login(&broker, name, "factory")), [WRONG; 2]);

        // An update of the user keeps its prefix.
        broker.write("bolt.toml", "[user.s2]\npassword = { env = 'PW' }\ngroups = ['g']\n");
        sh(
            &broker,
            "mast tenant delete acme --wait; mkdir -p git/tenants; mv bolt.toml git/tenants; PW=factory mast apply -f git",
        );
        broker.restart();
        assert_eq!(["s1", "s2"].map(|name| login(&broker, name, "factory")), [WRONG; 2]);
        assert_eq!(["bolt:s1", "bolt:s2"].map(|name| login(&broker, name, "factory")), [0; 2]);
    }
}

#[test]
fn the_login_of_a_user_that_leaves_a_password_file_reaches_no_stored_user() {
    let mut broker = Broker::prepared();
    broker.add_user("earlier", "factory");
    broker.configure("[tenant.default]\n[tenant.acme]\npassword_file = '{dir}/users'\n[tenant.bolt]\n");
    broker.launch();
    sh(&broker, "for user in earlier later; do echo factory | mast user create $user -t bolt; done");
    broker.add_user("later", "factory");
    assert!(broker.reload());
    let api = Api::bootstrap(&broker);
    broker.until("the mark", || api.get("/api/v1/audit").text.contains("log in as tenant:user"));

    broker.write("users", "");
    assert!(broker.reload());
    assert_eq!(["earlier", "later"].map(|name| login(&broker, name, "factory")), [WRONG; 2]);
    assert_eq!(["bolt:earlier", "bolt:later"].map(|name| login(&broker, name, "factory")), [0; 2]);
}
