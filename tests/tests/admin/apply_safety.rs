//! `mast apply` gives a tenant's file nothing of the operator's, and deletes or changes only what it shows.

use super::apply::put;
use crate::support::*;
use mast_tests::{Api, Broker};

const TENANT: &str = "git/tenants/a.toml";
const HOOK: &str = "[connector.c]\nurl = 'http://127.0.0.1:1/'\ntopics = 't'\nenabled = false\n";

#[test]
fn a_reference_never_gives_away_a_credential_of_mast() {
    let broker = Broker::with("");
    let token = Api::bootstrap(&broker).token().to_owned();
    put(&broker, "git/copy", &format!("Bearer {token}"));
    for reference in
        ["env = 'MAST_TOKEN'", "env = 'COPY'", "file = 'copy'", "file = '../data/bootstrap-token'"]
    {
        for key in ["description".to_owned(), format!("{HOOK}token")] {
            put(&broker, TENANT, &format!("{key} = {{ {reference} }}"));
            let output = sh_fails(
                &broker,
                "export COPY=$MAST_TOKEN; mast apply -f git || mast apply -f git --trust-references",
            );
            assert_contains(&output, &["a.toml:", "credential of mast itself"]);
            assert!(!output.contains(&token), "{output}");
        }
    }
}

#[test]
fn a_risky_reference_needs_a_flag_and_its_value_is_not_shown() {
    let broker = Broker::with("");
    for file in ["outside", "git/inside", "git/secrets/tenants/b/password", "git/.env"] {
        put(&broker, file, "MARKER");
    }
    sh(&broker, "ln -s ../outside git/link");
    let readable =
        ["description = { env = 'X' }", "description = { file = 'inside' }", "[[ban]]\nuser = { env = 'X' }"];
    let foreign = ["../outside", "link", "secrets/tenants/b/password", ".env"]
        .map(|file| format!("{HOOK}token = {{ file = '{file}' }}"));
    for text in readable.into_iter().chain(foreign.iter().map(String::as_str)) {
        put(&broker, TENANT, text);
        assert_contains(
            &sh_fails(&broker, "X=MARKER mast apply -f git"),
            &["--trust-references", "nothing was changed"],
        );
        let shown = sh_fails(&broker, "X=MARKER mast apply -f git --trust-references --dry-run");
        assert_contains(&shown, &["to create", ": {\""]);
        assert!(!shown.contains("MARKER"), "{shown}");
    }
}

#[test]
fn a_misplaced_file_stops_a_prune() {
    let broker = Broker::with("");
    put(&broker, "git/broker.toml", "");
    sh(&broker, "mast tenant create c");
    for file in [
        "tenants/eu/c.toml",
        "Tenants/c.toml",
        "c.toml",
        "tenant/other.TOML",
        "tenants/.c.toml",
        "c.yaml",
        "secrets/c.toml",
    ] {
        put(&broker, &format!("git/{file}"), "");
        assert_contains(
            &sh_fails(&broker, "mast apply -f git --prune --yes"),
            &[file, "nothing was changed"],
        );
        assert_contains(&sh(&broker, &format!("mast apply -f git; rm git/{file}")), &[file, "not read"]);
    }
    put(&broker, "git/Makefile", "");
    assert_contains(
        &sh(&broker, "mast apply -f git --prune"),
        &["Makefile: not read", "- tenant c\n    deletes 0 users"],
    );
}

#[test]
fn pruning_a_renamed_stream_shows_its_messages_and_asks() {
    let broker = Broker::with("");
    put(&broker, TENANT, "[stream.old]\nfilter = 'm/#'");
    sh(&broker, "mast apply -f git; mast publish -t a m/1 x");
    put(&broker, TENANT, "[stream.new]\nfilter = 'm/#'");
    broker.until("the count", || {
        sh_fails(&broker, "mast apply -f git --prune --dry-run").contains("deletes 1 messages of history")
    });
    assert_contains(
        &sh_fails(&broker, "echo n | script -qec 'mast apply -f git --prune' /dev/null"),
        &["[y/N]"],
    );
    assert_contains(&sh(&broker, "mast history -t a m/1"), &["m/1  x"]);
}

#[test]
fn a_permanent_global_token_revokes_the_bootstrap_token_after_all_other_changes() {
    let broker = Broker::with("");
    let bootstrap = Api::bootstrap(&broker);
    let secret = format!("mast_{JWT_SECRET}");
    put(&broker, "git/broker.toml", "[token.ci]\nrole = 'admin'\nsecret = { env = 'CI' }");
    put(&broker, TENANT, HOOK);
    sh(&broker, &format!("CI={secret} mast apply -f git; test ! -e data/bootstrap-token"));
    assert_eq!(bootstrap.get("/api/v1/tenants").status, 401);
    bootstrap.with(&secret).get("/api/v1/tenants/a/connectors/c").ok();
}

#[test]
fn limits_are_checked_before_the_first_change() {
    let broker = Broker::with("[tenant.a]\n[connectors]\nmax_per_tenant = 5\n");
    let api = Api::bootstrap(&broker).for_tenant("a");
    let apply = format!("MAST_TOKEN={} mast apply -f git --prune", api.token());
    let connectors = |numbers: std::ops::Range<u32>| {
        String::from_iter(numbers.map(|n| HOOK.replace(".c]", &format!(".c{n}]"))))
    };
    let groups = String::from_iter((0..101).map(|n| format!("[group.g{n}]\nfilter = 't'\n")));
    let audit = api.get("/api/v1/audit").text;
    for (text, limit) in [(connectors(0..6), "connectors.max_per_tenant"), (groups, "100 groups")] {
        put(&broker, TENANT, &text);
        assert_contains(&sh_fails(&broker, &apply), &[limit, "1 mistake; nothing was changed"]);
        assert_eq!(api.get("/api/v1/audit").text, audit);
    }
    // A renamed connector takes the place of the pruned one.
    for numbers in [0..5, 1..6] {
        put(&broker, TENANT, &connectors(numbers));
        sh(&broker, &apply);
    }
}

#[test]
fn a_dry_run_shows_the_whole_change() {
    let broker = Broker::with("");
    let topics = Vec::from_iter((0..6).map(|n| format!("{n:060}")));
    put(
        &broker,
        TENANT,
        &format!("[[rule]]\nname = 'r'\neffect = 'allow'\naction = 'all'\ntopics = {topics:?}"),
    );
    assert_contains(&sh_fails(&broker, "mast apply -f git --dry-run"), &[&topics[5]]);
}

#[test]
fn the_configuration_file_and_apply_accept_the_same_forms() {
    let text = "[@limits]\nobserve = ['connections']\nconnections = 5\nmax_qos = { value = 1, observe = true }\n\
        [[@rule]]\neffect = 'Deny'\ntopics = 'a,b'\nqos = 1\nretain = 'auto'\n\
        [[@rule]]\neffect = 'allow'\nattributes = ['site=1']\n\
        [[@rule]]\neffect = 'allow'\nattributes = { site = '2' }\n";
    let applied = Broker::with("");
    put(&applied, TENANT, &text.replace('@', ""));
    assert_contains(&sh(&applied, "mast apply -f git; mast apply -f git"), &["No changes."]);
    for broker in [&applied, &Broker::with(&text.replace('@', "tenant.a."))] {
        let api = Api::bootstrap(broker);
        for limit in ["connections", "max_qos"] {
            assert_eq!(api.get(&format!("/api/v1/tenants/a/limits/{limit}")).ok()["observe"], true);
        }
        for (topic, site, is_allowed) in
            [("a,b", "1", false), ("a", "1", true), ("a", "2", true), ("a", "3", false)]
        {
            let question = serde_json::json!({ "action": "publish", "qos": 1, "topic": topic, "attributes": { "site": site } });
            assert_eq!(
                api.post("/api/v1/tenants/a/explain", &question).ok()["allowed"],
                is_allowed,
                "{question}"
            );
        }
    }
    assert_contains(
        &sh(&applied, r#"echo '{"rules": [{"effect": "allow"}]}' | mast rule set - -t a --json"#),
        &[r#""name":"1""#],
    );
}

#[test]
fn a_blank_around_a_password_is_reported() {
    let broker = Broker::with("");
    put(&broker, TENANT, "[user.ann]\npassword = { file = 'ann' }");
    for text in ["pw \n", " pw", "pw\u{a0}", "pw\n \n"] {
        put(&broker, "git/ann", text);
        assert_contains(&sh_fails(&broker, "mast apply -f git"), &["a.toml:2", "git/ann", "blank"]);
    }
    assert_contains(&sh(&broker, "echo 'pw ' | mast user create bob"), &["blank"]);
}

#[test]
fn encodings_and_invisible_characters_are_read_or_named() {
    let broker = Broker::with("");
    for encoding in ["UTF-16", "UTF-16LE"] {
        sh(&broker, &format!("echo pw | iconv -t {encoding} | mast user create {encoding}"));
        assert_eq!(login(&broker, encoding, "pw"), 0);
    }
    put(&broker, TENANT, "[limits]\nconnections =\u{a0}1000\n");
    assert_contains(&sh_fails(&broker, "mast apply -f git"), &["a.toml:2", "U+00A0"]);
}
