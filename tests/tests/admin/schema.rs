//! Sends valid and invalid requests that Schemathesis generates from the OpenAPI document. None may cause a 5xx, and a
//! tenant token may not read or change another tenant's data. `tests/setup.sh --all` installs Schemathesis.

use mast_tests::broker::{target_dir, workspace};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::process::Command;

/// Appears in all data of the other tenant, so that a leak can be recognised.
const MARKER: &str = "zebra";

fn broker() -> Broker {
    Broker::with(
        "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         allow_anonymous = false\n",
    )
}

fn create_tenant(api: &Api, tenant: &str, user: &str) {
    api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
    let users = format!("/api/v1/tenants/{tenant}/users");
    api.post(&users, &json!({ "name": user, "password": "pw" })).ok();
}

/// Runs Schemathesis against every path that does not match the regex `excluded_paths`.
fn run_schemathesis(broker: &Broker, api: &Api, examples: u32, excluded_paths: &str) {
    let tool = target_dir().join("real-clients/schemathesis/bin/schemathesis");
    assert!(tool.exists(), "{} is missing: run tests/setup.sh --all first", tool.display());
    let url = format!("http://{}/api/v1/openapi.json", broker.admin());
    let output = Command::new(tool)
        .current_dir(broker.dir())
        .env("SCHEMATHESIS_HOOKS", "hooks")
        .env("PYTHONPATH", workspace().join("tests/schema"))
        .env("FOREIGN_MARK", MARKER)
        .args(["run", &url, "--header", &format!("Authorization: Bearer {}", api.token())])
        .args(["--checks", "not_a_server_error,nothing_of_another_tenant", "--mode", "all"])
        .args(["--phases", "examples,coverage,fuzzing", "--max-examples", &examples.to_string()])
        .args(["--seed", "1", "--request-timeout", "30", "--exclude-path-regex", excluded_paths])
        .output()
        .expect("schemathesis runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn generated_requests_with_a_tenant_token_cause_no_5xx_and_never_reach_another_tenant() {
    let broker = broker();
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "acme", "ann");
    let other = format!("{MARKER}-corp");
    let user = format!("{MARKER}-user");
    create_tenant(&api, &other, &user);
    let mut client = Connect::v5(&format!("{MARKER}-client"))
        .login(&user, "pw")
        .persistent()
        .keep_alive(3600)
        .open(&broker);
    assert!(client.subscribe(&format!("{MARKER}/#"), 1) < 0x80);
    assert!(client.retain(&format!("{MARKER}/kept"), MARKER, 1) < 0x80);
    let before = tenant_data(&api, &other);
    // Exclude token routes: the token could delete itself, and later requests would test nothing.
    run_schemathesis(&broker, &api.for_tenant("acme"), 10, "/tokens/");
    client.ping();
    assert_eq!(tenant_data(&api, &other), before, "the other tenant must be unchanged");
    assert_eq!(broker.metric("mast_tenant_canary_total"), 0.0);
}

#[test]
fn generated_requests_with_a_global_token_cause_no_5xx() {
    let broker = broker();
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "acme", "ann");
    // The bootstrap token would be revoked as soon as a generated request creates a token.
    let created = api.post("/api/v1/tokens", &json!({})).ok();
    let api = api.with(created["token"].as_str().expect("a token"));
    // Exclude listener routes: a generated listener could be reachable from other machines.
    run_schemathesis(&broker, &api, 5, "/listeners|/tokens/");
    api.get("/api/v1/tenants").ok();
}

/// Returns all data of a tenant, as a global token sees it.
fn tenant_data(api: &Api, tenant: &str) -> Vec<String> {
    let paths = ["", "/users", "/sessions", "/subscriptions", "/retained?filter=%23&limit=1", "/rules"];
    paths.iter().map(|path| api.get(&format!("/api/v1/tenants/{tenant}{path}")).text).collect()
}
