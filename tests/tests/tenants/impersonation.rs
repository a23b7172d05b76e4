//! A tenant gets neither the names, nor the permissions, nor the sessions of the broker's own clients.

use crate::support::*;
use mast_tests::{Api, Broker};
use serde_json::json;

const BASE: &str = "/api/v1/tenants/default";

#[test]
fn no_login_has_the_user_name_of_an_internal_client() {
    for broker in node_and_cluster("") {
        let tenant = Api::bootstrap(&broker).for_tenant("default");
        let issuer = json!({ "issuer": "own", "algorithms": ["HS256"], "secret": JWT_SECRET });
        tenant.put(&format!("{BASE}/identity/jwt"), &json!({ "settings": issuer })).ok();
        let login_as = |user: &str| {
            let token = jwt(JWT_SECRET.as_bytes(), &json!({ "sub": user, "iss": "own" }));
            login(&broker, "default:x", &token)
        };
        broker.until("the issuer", || login_as("connector") == 0);
        for name in ["$connector", "console:x"] {
            broker.until("the refusal", || login_as(name) == 0x87);
            let created =
                tenant.post(&format!("{BASE}/users"), &json!({ "name": name, "password": "secret" }));
            created.is(422, "invalid");
            assert_contains(&created.text, &["reserved"]);
        }
    }
}

#[test]
fn a_password_file_gets_no_user_with_a_reserved_name() {
    let output = sh(&Broker::prepared(), "! mast passwd -c -b users '$connector' secret");
    assert_contains(&output, &["reserved"]);
}
