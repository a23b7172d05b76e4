//! A secret that was replaced or revoked does not come back.

use crate::support::{assert_contains, login, node_and_cluster, sh, sh_fails};
use mast_tests::Api;
use serde_json::json;

#[test]
fn an_earlier_export_brings_back_no_password_token_or_code() {
    const ANN: &str = "/api/v1/tenants/acme/users/ann";
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        sh(
            &broker,
            "mast tenant create acme; echo leaked | mast user create ann -t acme; mast enrollment create kit -t acme",
        );
        let created = api.post("/api/v1/tokens", &json!({ "tenant": "acme" })).ok();
        let token = api.with(created["token"].as_str().expect("a token"));
        sh(&broker, "mast export git");

        api.post(&format!("{ANN}/rotation"), &json!({ "password": "second", "expires_in": 3600 })).ok();
        api.patch(ANN, &json!({ "password": "third" })).ok();
        api.delete(&format!("/api/v1/tokens/{}", created["id"].as_str().expect("an ID"))).ok();
        let refusal = sh_fails(&broker, "mast enrollment delete kit -t acme; mast apply -f git");
        assert_contains(&refusal, &["replaced or revoked", "3 mistakes; nothing was changed"]);
        assert_eq!(["leaked", "third"].map(|password| login(&broker, "ann", password)), [0x86, 0]);
        token.get(ANN).is(401, "token_unknown");
        assert_contains(&sh(&broker, "mast export git --force; mast apply -f git"), &["No changes."]);
    }
}
