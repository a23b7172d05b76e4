//! The drift check with a read-only token.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

#[test]
fn a_viewer_finds_drift_but_changes_nothing_and_learns_no_secret() {
    let broker = Broker::with("");
    let target = Server::start(|_| Response::ok(""));
    let api = Api::bootstrap(&broker);
    let token = api.post("/api/v1/tokens", &json!({ "role": "viewer", "expires_in": 9000 })).ok();
    let viewer = api.with(token["token"].as_str().expect("a token"));
    let url = target.url("/");
    let text = format!(
        "[user.ann]\npassword = {{ file = 'secret' }}\n[sparkplug]\nenabled = true\n[stream.s]\nfilter = 'a/#'\n\
         [connector.hook]\nurl = '{url}'\ntopics = ['a/#']\nheaders = {{ file = 'secret' }}\n"
    );
    std::fs::create_dir_all(broker.dir().join("fleet/tenants")).unwrap();
    broker.write("fleet/tenants/acme.toml", &text);
    broker.write("fleet/secret", "X-Key: hidden");
    let directory = broker.dir().join("fleet").display().to_string();
    api.run(&["apply", "-t", "acme", "-f", &directory]);
    let check = |text: &str| {
        broker.write("fleet/tenants/acme.toml", text);
        viewer.command(&["apply", "-t", "acme", "-f", &directory, "--dry-run"], "")
    };
    let unchanged = check(&text);
    assert!(unchanged.0, "{unchanged:?}");
    broker.write("fleet/secret", "X-Key: guess");
    assert_eq!(check(&text), unchanged);
    let (is_equal, output, _) = check(
        &text
            .replace("['a/#']", "['b/#']")
            .replace("filter =", "keep = '1d'\nfilter =")
            .replace("true", "false"),
    );
    assert!(!is_equal && !output.contains("hidden"), "{output}");
    assert_contains(&output, &["stream", "hook", "sparkplug"]);
    assert!(!viewer.command(&["apply", "-t", "acme", "-f", &directory], "").0);
    assert_eq!(check(&text), unchanged);
    let listed = viewer.get("/api/v1/drift?kind=user&tenant=acme").ok().to_string();
    assert!(!listed.contains("hidden") && !listed.contains('$'), "{listed}");
}
