//! Logins, TLS and reloads at the admin endpoint.

use crate::support::*;
use mast_tests::certs::{self, Authority};
use mast_tests::{Api, Broker};
use serde_json::json;
use std::assert_matches;

#[test]
fn a_console_login_survives_a_restart_and_reflects_changes_to_its_account() {
    let mut broker = Broker::start();
    let mut browser = Browser::with_role(&broker, None, "admin");
    assert_contains(&browser.cookie, &["HttpOnly", "SameSite=Strict"]);
    broker.crash();
    let csrf = std::mem::take(&mut browser.csrf);
    browser.send("PUT", "/branding", "{}").is(403, "csrf");
    browser.csrf = csrf;
    browser.send("PUT", "/branding", r#"{"name": "Acme"}"#).ok();
    let refused = browser.send("PUT", "/branding", r#"{"logo": "/elsewhere.png"}"#).json();
    assert!(refused["field"] == "logo" && refused["message"].is_string() && refused["hint"].is_string());
    assert_contains(
        &sh(&broker, "mast branding --color '#102030'; mast audit; mast operator set admin --role viewer"),
        &["Acme", "operator:admin"],
    );
    assert!(!sh(&broker, "mast audit --json; mast operator list --json").contains("argon2"));
    browser.send("PUT", "/branding", "{}").is(403, "read_only");
    browser.send("PUT", "/password", r#"{"current": "wrong", "password": "a new one"}"#).is(422, "invalid");
    browser.send("PUT", "/password", r#"{"current": "password", "password": "a new one"}"#).ok();
    assert_eq!(browser.send("GET", "/scope", "").status, 401);
    Browser::log_in(&broker, &json!({ "name": "admin", "password": "a new one" }));
}

#[test]
fn a_console_login_ends_with_its_tenant_its_token_or_its_lifetime() {
    let broker = Broker::start();
    sh(&broker, "mast tenant create acme");
    let (account, credentials) = (
        Browser::with_role(&broker, Some("acme"), "admin"),
        json!({ "token": Api::bootstrap(&broker).token() }),
    );
    let bootstrap = Browser::log_in(&broker, &credentials);
    broker.configure("[admin]\nlogin_lifetime = '3s'");
    sh(&broker, "mast reload; mast tenant delete acme --wait; mast tenant create acme");
    let short = Browser::log_in(&broker, &credentials);
    broker.until("the expiry", || short.send("GET", "/scope", "").status == 401);
    bootstrap.send("POST", "/tokens", "{}").ok();
    assert_eq!([account, bootstrap].map(|browser| browser.send("GET", "/scope", "").status), [401; 2]);
}

#[test]
fn password_guesses_are_throttled_without_locking_out_other_accounts() {
    let broker = Broker::start();
    let statuses: Vec<_> = (0..40)
        .map(|_| Browser::attempt(&broker, &json!({ "name": "admin", "password": "guess" })).status)
        .collect();
    assert!(
        statuses[..5] == [401; 5] && statuses.iter().filter(|status| **status == 429).count() > 30,
        "{statuses:?}"
    );
    Browser::with_role(&broker, None, "viewer");
    assert_eq!(
        Api::at(&broker, "").send("POST", "/api/v1/login", "Content-Type: text/plain\r\n", b"{}").status,
        415
    );
}

#[test]
fn the_admin_endpoint_serves_tls_and_warns_before_its_certificate_expires() {
    let (mut broker, authority) = (Broker::prepared(), Authority::new("ca"));
    broker.write("ca.pem", &authority.pem);
    certs::write(broker.dir(), "admin", &authority.server_for_days(broker.admin().ip(), 3));
    broker.configure("[admin]\ntls_cert = '{dir}/admin.crt'\ntls_key = '{dir}/admin.key'");
    broker.spawn();
    let secure = |script| {
        try_sh(
            &broker,
            &format!(
                "export MAST_ADMIN=https://$MAST_ADMIN MAST_ADMIN_CA=ca.pem CURL_CA_BUNDLE=ca.pem no_proxy='*'; {script}"
            ),
        )
    };
    broker.until("HTTPS", || secure("curl -fs $MAST_ADMIN/readyz").0);
    assert!(broker.http("/readyz").is_none());
    let login = r#"mast status; curl -s --oauth2-bearer $MAST_TOKEN $MAST_ADMIN/metrics; curl -si $MAST_ADMIN/api/v1/login -H 'Content-Type: application/json' -d "{\"token\": \"$(cat data/bootstrap-token)\"}""#;
    assert_contains(
        &secure(login).1,
        &[
            "(admin) expires",
            "\nmast_certificate_expiry_timestamp_seconds{",
            "\nprocess_start_time_seconds ",
            "; Secure",
        ],
    );
    certs::write(broker.dir(), "admin", &authority.server_for_days(broker.admin().ip(), 90));
    assert_matches!(secure("mast reload; mast status"), (true, text) if !text.contains("certificate"));
}

#[test]
fn reload_reports_the_outcome_on_each_edge() {
    let broker = Broker::of_cluster("");
    broker.configure("[store]\nmin_age = '7s'");
    assert_contains(
        &sh(&broker, "mast reload > first; mast reload"),
        &["one: reloaded", "two: warning: changes to store require a restart"],
    );
    broker.configure("[oidc]\nroles = ['staff=root']");
    assert_contains(&sh(&broker, "! mast reload"), &["two keeps its previous configuration", "GROUP=ROLE"]);
}
