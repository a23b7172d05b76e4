//! A secret that was replaced or revoked does not come back.

use crate::support::{Browser, assert_contains, login, node_and_cluster, sh, sh_fails};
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

#[test]
fn a_former_password_in_a_file_does_not_undo_a_rotation() {
    let broker = mast_tests::Broker::with("");
    broker.write("acme.toml", "[user.ann]\npassword = { env = 'PW' }\n");
    sh(&broker, "mkdir -p git/tenants; mv acme.toml git/tenants; PW=leaked mast apply -f git");
    sh(&broker, "echo second | mast user rotate -t acme ann; mast user rotate -t acme ann --finish");
    assert_contains(&sh_fails(&broker, "PW=leaked mast apply -f git"), &["replaced or revoked"]);
    assert_eq!(["leaked", "second"].map(|password| login(&broker, "ann", password)), [0x86, 0]);
    assert_contains(&sh(&broker, "PW=second mast apply -f git"), &["No changes."]);
    sh(&broker, "PW=third mast apply -f git");
    assert_eq!(login(&broker, "ann", "third"), 0);
}

#[test]
fn the_tokens_that_a_person_has_created_end_with_the_account() {
    const REQUEST: &str = r#"{"expires_in": 3600}"#;
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let browser = Browser::with_role(&broker, None, "admin");
        let created = browser.send("POST", "/tokens", REQUEST).ok();
        assert_eq!(created["created_by"], "operator:admin");
        let own = api.with(created["token"].as_str().expect("a token"));
        let created = own.post("/api/v1/tokens", &json!({ "role": "viewer" })).ok();
        let derived = api.with(created["token"].as_str().expect("a token"));
        let tenants = own.for_tenant("default");

        sh(&broker, "mast operator delete admin");
        assert_eq!(
            [own, derived, tenants, api].map(|api| api.get("/api/v1/scope").status),
            [401, 401, 200, 200]
        );
    }
}

#[test]
fn an_account_stays_while_it_has_the_last_permanent_token() {
    let broker = mast_tests::Broker::with("");
    let browser = Browser::with_role(&broker, None, "admin");
    let created = browser.send("POST", "/tokens", "{}").ok();
    let last = Api::at(&broker, created["token"].as_str().expect("a token"));
    last.delete("/api/v1/operators/admin").is(409, "last_token");
    assert_eq!(last.get("/api/v1/operators").items("id"), ["admin"]);
}

#[test]
fn a_demoted_account_loses_the_tokens_that_exceed_its_role() {
    for demotion in [
        "mast operator set acme:admin --role viewer",
        "mast export git; sed -i 's/^role = .admin./role = \"viewer\"/; /^.token/,$d' git/tenants/acme.toml; mast apply -f git",
    ] {
        let broker = mast_tests::Broker::with("");
        sh(&broker, "mast tenant create acme");
        let browser = Browser::with_role(&broker, Some("acme"), "admin");
        let tokens = ["admin", "operator", "viewer"].map(|role| {
            let created = browser.send("POST", "/tokens", &json!({ "role": role }).to_string()).ok();
            Api::at(&broker, created["token"].as_str().expect("a token"))
        });
        sh(&broker, demotion);
        assert_eq!(tokens.map(|api| api.get("/api/v1/scope").status), [401, 401, 200], "{demotion}");
    }
}

#[test]
fn a_token_that_expires_grants_no_longer_access() {
    let broker = mast_tests::Broker::with("");
    let api = Api::bootstrap(&broker);
    sh(&broker, "echo password | mast operator create bob --role operator");
    let parent = api.post("/api/v1/tokens", &json!({ "expires_in": 3600 })).ok();
    let own = api.with(parent["token"].as_str().expect("a token"));
    for request in [json!({}), json!({ "expires_in": 7200 }), json!({ "tenant": "default" })] {
        assert_eq!(own.post("/api/v1/tokens", &request).ok()["expires"], parent["expires"], "{request}");
    }
    let short = own.post("/api/v1/tokens", &json!({ "expires_in": 600 })).ok();
    assert!(short["expires"].as_u64() < parent["expires"].as_u64());

    let account = json!({ "name": "eve", "role": "admin", "password": "password" });
    own.post("/api/v1/operators", &account).is(403, "scope");
    for change in [json!({ "role": "admin" }), json!({ "password": "another one" })] {
        own.patch("/api/v1/operators/bob", &change).is(403, "scope");
    }
    own.patch("/api/v1/operators/bob", &json!({ "role": "viewer" })).ok();

    let apply = format!("MAST_TOKEN={} mast apply -f git", own.token());
    assert_contains(&sh(&broker, &format!("mast export git; {apply}")), &["No changes."]);
    let digest = "7".repeat(64);
    let additions = format!(
        "[token.late]\nrole = 'admin'\ndigest = '{digest}'\n[operator.eve]\nrole = 'admin'\nhash = {{ file = 'secrets/broker/operator.bob.hash' }}\n"
    );
    broker.write("additions", &additions);
    let refusal = sh_fails(&broker, &format!("cat additions >> git/broker.toml; {apply}"));
    assert_contains(&refusal, &["it must expire by", "cannot create an account"]);

    let [parent_id, short_id] = [&parent, &short].map(|token| token["id"].as_str().expect("an ID"));
    assert_contains(&sh(&broker, &format!("mast token revoke {parent_id}")), &["4 tokens", short_id]);
    api.with(short["token"].as_str().expect("a token")).get("/api/v1/scope").ok();
}
