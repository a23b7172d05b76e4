//! Console logins through an OpenID Connect provider that behaves like Entra ID. The browser tests use Keycloak.

use crate::support::{Browser, assert_contains, sh, sh_fails};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use mast_tests::Broker;
use mast_tests::http::{Response, Server};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

struct Provider {
    server: Server,
    key: EncodingKey,
    token_response: Arc<Mutex<Value>>,
}

fn merged(mut object: Value, more: &Value) -> Value {
    more.as_object().into_iter().flatten().for_each(|(name, value)| object[name] = value.clone());
    object
}

impl Provider {
    fn start() -> Provider {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a P-256 key");
        let point = pair.public_key_raw();
        let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
        let token_response = Arc::<Mutex<Value>>::default();
        let response = Arc::clone(&token_response);
        let server = Server::start(move |request| {
            let host = request.head.lines().find_map(|line| line.strip_prefix("host: ")).expect("a host");
            let url = |path| format!("http://{host}{path}");
            let path = request.line.split(' ').nth(1);
            let tokens = response.lock().expect("the response").clone();
            if let (Some("/userinfo"), Some(status)) = (path, tokens["user_info"][0].as_u64()) {
                return Response::with(status as u16, tokens["user_info"][1].as_str().expect("a body"));
            }
            Response::ok(match path {
                Some("/keys") => json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] }),
                Some("/token") => tokens,
                Some("/userinfo") => json!({ "sub": "1", "name": "Ann" }),
                _ => json!({
                    "issuer": url(""), "authorization_endpoint": url("/authorize"), "token_endpoint": url("/token"),
                    "jwks_uri": url("/keys"), "userinfo_endpoint": url("/userinfo"),
                }),
            })
        });
        let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).expect("a key");
        Provider { server, key, token_response }
    }

    fn config(&self, roles: &str) -> String {
        format!(
            "[admin]\npublic_url = 'https://mast.example/'\n\
             [oidc]\nissuer = '{}'\nclient_id = 'mast'\nroles = [{roles}]\n",
            self.server.url("")
        )
    }

    fn broker(&self) -> Broker {
        Broker::with(&self.config("'staff=admin'"))
    }

    /// Logs in, with extra `claims` in the ID token and extra `fields` in the token response. Returns the head of the
    /// callback's response.
    fn log_in(&self, broker: &Broker, claims: &Value, fields: &Value) -> String {
        let mut cookies = Cookies::default();
        let redirect = cookies.get(broker, "oidc-login");
        cookies.get(broker, &self.authorize(&redirect, claims, fields))
    }

    /// A new browser in which `name` has tried to sign on.
    fn sign_on(&self, broker: &Broker, name: &str, group: &str) -> Cookies {
        let mut cookies = Cookies::default();
        let redirect = cookies.get(broker, "oidc-login");
        let claims = json!({ "preferred_username": name, "groups": [group] });
        cookies.get(broker, &self.authorize(&redirect, &claims, &json!({})));
        cookies
    }

    /// Prepares the tokens for the login that `redirect` starts, and returns the path of its callback.
    fn authorize(&self, redirect: &str, claims: &Value, fields: &Value) -> String {
        let value = |name| value_after(redirect, name);
        let standard = json!({
            "iss": self.server.url(""), "aud": "mast", "sub": "1", "exp": 9_000_000_000_u64, "nonce": value("nonce="),
            "preferred_username": "ann@example.com",
        });
        let token =
            jsonwebtoken::encode(&Header::new(Algorithm::ES256), &merged(standard, claims), &self.key);
        *self.token_response.lock().expect("the response") = merged(
            json!({ "id_token": token.expect("a token"), "access_token": "a", "token_type": "Bearer" }),
            fields,
        );
        format!("oidc-callback?code=c&state={}", value("state="))
    }
}

fn value_after<'a>(response: &'a str, name: &str) -> &'a str {
    response.split_once(name).and_then(|(_, rest)| rest.split(['&', '"', '\r']).next()).expect(name)
}

/// The cookies of one browser.
#[derive(Default)]
struct Cookies(BTreeMap<String, String>);

impl Cookies {
    fn request(&mut self, broker: &Broker, path: &str, options: &str) -> String {
        let header = String::from_iter(self.0.iter().map(|(name, value)| format!("{name}={value}; ")));
        let script =
            format!("curl -si --noproxy '*' {options} -H 'Cookie: {header}' \"$MAST_ADMIN/api/v1/{path}\"");
        let response = sh(broker, &script);
        for line in response.lines() {
            let pair =
                line.strip_prefix("set-cookie: ").and_then(|rest| rest.split(';').next()?.split_once('='));
            self.0.extend(pair.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        self.0.retain(|_, value| !value.is_empty());
        response
    }

    fn get(&mut self, broker: &Broker, path: &str) -> String {
        self.request(broker, path, "")
    }

    fn is_logged_in(&mut self, broker: &Broker) -> bool {
        self.get(broker, "scope").starts_with("HTTP/1.1 200")
    }

    fn is_asked_again(&mut self, broker: &Broker) -> bool {
        self.get(broker, "oidc-login").contains("prompt=login")
    }
}

#[test]
fn unused_fields_of_a_token_response_may_have_any_type() {
    let provider = Provider::start();
    let (broker, claims) = (provider.broker(), json!({ "groups": ["staff"] }));
    for fields in [
        json!({ "expires_in": 3599 }),
        json!({ "expires_in": "3599", "ext_expires_in": "3599" }),
        json!({ "expires_in": 3599.5, "scope": ["openid"], "token_type": null, "refresh_token": false }),
    ] {
        assert_contains(&provider.log_in(&broker, &claims, &fields), &["mast_login="]);
    }
    assert_contains(
        &provider.log_in(&broker, &claims, &json!({ "id_token": null })),
        &["login_error=provider"],
    );
    assert_contains(&broker.log(), &["has no ID token"]);
    assert!(provider.server.seen().iter().all(|request| request.head.contains("user-agent: mast/")));
}

#[test]
fn an_entra_id_group_overage_gets_its_own_login_error() {
    let provider = Provider::start();
    let broker = provider.broker();
    let sources = json!({ "src1": { "endpoint": provider.server.url("/graph") } });
    for (claims, error) in [
        (json!({ "_claim_names": { "groups": "src1" }, "_claim_sources": sources }), "group_overage"),
        (json!({ "hasgroups": true }), "group_overage"),
        (json!({ "groups": ["guests"] }), "no_role"),
        (json!({}), "no_role"),
    ] {
        assert_contains(&provider.log_in(&broker, &claims, &json!({})), &[&format!("login_error={error}")]);
    }
    assert_contains(&broker.log(), &["group overage", "ann@example.com", "oidc.groups_claim"]);
}

#[test]
fn user_info_can_be_signed_or_withheld() {
    let provider = Provider::start();
    let broker = provider.broker();
    let signed = |key, more: Value| {
        let claims = merged(json!({ "iss": provider.server.url(""), "aud": "mast", "sub": "1" }), &more);
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, key).expect("a token")
    };
    let staff = json!({ "groups": ["staff"] });
    let other_key = Provider::start().key;
    for (status, body, outcome) in [
        (200, signed(&provider.key, staff.clone()), "mast_login="),
        (200, signed(&provider.key, json!({})), "login_error=no_role"),
        (200, signed(&other_key, staff.clone()), "login_error=provider"),
        (200, signed(&provider.key, merged(staff, &json!({ "aud": "other" }))), "login_error=provider"),
        (401, String::new(), "login_error=no_role"),
        (503, String::new(), "login_error=provider"),
    ] {
        // The mock takes its response from this field.
        let fields = json!({ "user_info": [status, body] });
        assert_contains(&provider.log_in(&broker, &json!({}), &fields), &[outcome]);
    }
}

#[test]
fn a_login_stays_ended_when_its_role_or_its_issuer_returns() {
    let provider = Provider::start();
    let original = provider.config("'staff=admin', 'guests=viewer'");
    let without_staff = provider.config("'guests=viewer'");
    let other_issuer = Provider::start().config("'staff=admin', 'guests=viewer'");
    let mut broker = Broker::with(&original);
    let ways: [fn(&mut Broker); 2] = [|broker| assert!(broker.reload()), Broker::crash];
    for apply in ways {
        for changed in [&without_staff, &other_issuer, ""] {
            let mut leaver = provider.sign_on(&broker, "ann", "staff");
            let mut guest = provider.sign_on(&broker, "bob", "guests");
            assert!(leaver.is_logged_in(&broker));
            for config in [changed, &original] {
                broker.configure(config);
                apply(&mut broker);
                assert!(!leaver.is_logged_in(&broker), "after: {changed}");
            }
            sh(&broker, "mast reload");
            broker.crash();
            assert!(!leaver.is_logged_in(&broker), "after a crash and: {changed}");
            assert_eq!(guest.is_logged_in(&broker), changed == without_staff);
        }
    }
}

#[test]
fn an_earlier_export_brings_back_neither_an_account_nor_its_login() {
    let broker = Broker::start();
    for change in ["mast operator delete admin", "echo other-password | mast operator set admin --password"] {
        let browser = Browser::with_role(&broker, None, "admin");
        sh(&broker, &format!("mast export git --force; {change}"));
        assert_contains(&sh_fails(&broker, "mast apply -f git"), &["replaced or revoked"]);
        assert_eq!(browser.send("GET", "/scope", "").status, 401, "{change}");
    }
}

#[test]
fn one_persons_logins_can_be_ended() {
    let provider = Provider::start();
    let broker = provider.broker();
    let mut browsers = ["ann", "ann", "bob"].map(|name| provider.sign_on(&broker, name, "staff"));
    let tenant_admin = Browser::with_role(&broker, Some("default"), "admin");
    assert_eq!(tenant_admin.send("GET", "/console-logins", "").items("who"), ["operator:default:admin"]);
    tenant_admin.send("DELETE", "/console-logins/oidc:ann", "").is(404, "missing");

    assert_contains(&sh(&broker, "mast operator logins"), &["oidc:ann", "oidc:bob"]);
    assert_contains(&sh(&broker, "mast operator logout oidc:ann"), &["ended 2 console logins"]);
    assert_eq!(browsers.each_mut().map(|browser| browser.is_logged_in(&broker)), [false, false, true]);
    assert!(browsers[0].is_asked_again(&broker));
    assert_contains(&sh_fails(&broker, "mast operator logout oidc:ann"), &["no such console login"]);
    assert_contains(&sh(&broker, "mast audit"), &["login/oidc:ann"]);
}

#[test]
fn logging_a_person_out_revokes_their_tokens() {
    let provider = Provider::start();
    let broker = provider.broker();
    let mut browser = provider.sign_on(&broker, "ann", "staff");
    let scope = browser.get(&broker, "scope");
    let csrf = value_after(&scope, "\"csrf_token\":\"");
    let options = format!(
        "-H 'X-CSRF-Token: {csrf}' -H 'Content-Type: application/json' -d '{{\"expires_in\": 3600}}'"
    );
    let created = browser.request(&broker, "tokens", &options);
    let token = mast_tests::Api::at(&broker, value_after(&created, "\"token\":\""));
    token.get("/api/v1/scope").ok();
    assert_contains(&sh(&broker, "mast operator logout oidc:ann"), &["revoked 1 API token"]);
    token.get("/api/v1/scope").is(401, "token_unknown");
}

#[test]
fn the_provider_asks_again_after_a_logout_or_a_refusal_until_a_login_succeeds() {
    let provider = Provider::start();
    let broker = provider.broker();
    let mut logged_out = provider.sign_on(&broker, "ann", "staff");
    assert!(!logged_out.is_asked_again(&broker));
    let scope = logged_out.get(&broker, "scope");
    let csrf_token = value_after(&scope, r#""csrf_token":""#);
    logged_out.request(&broker, "login", &format!("-X DELETE -H 'X-CSRF-Token: {csrf_token}'"));
    for mut browser in [logged_out, provider.sign_on(&broker, "eve", "guests")] {
        assert!(!browser.is_logged_in(&broker) && browser.is_asked_again(&broker));
        let redirect = browser.get(&broker, "oidc-login");
        assert_contains(&redirect, &["prompt=login"]);
        browser.get(&broker, &provider.authorize(&redirect, &json!({ "groups": ["staff"] }), &json!({})));
        assert!(browser.is_logged_in(&broker) && !browser.is_asked_again(&broker));
    }
}

#[test]
fn logins_in_several_tabs_all_complete_but_not_in_another_browser() {
    let provider = Provider::start();
    let broker = provider.broker();
    let mut browser = Cookies::default();
    let mut other_browser = Cookies::default();
    other_browser.get(&broker, "oidc-login");
    let tabs = [(); 3].map(|()| browser.get(&broker, "oidc-login"));
    assert_ne!(value_after(&tabs[0], "nonce="), value_after(&tabs[1], "nonce="));
    for tab in [1, 0, 2] {
        let callback = provider.authorize(&tabs[tab], &json!({ "groups": ["staff"] }), &json!({}));
        assert_contains(&other_browser.get(&broker, &callback), &["login_error=expired"]);
        assert_contains(&browser.get(&broker, &callback), &["mast_login="]);
    }
}

#[test]
fn an_unverified_email_address_gets_no_role() {
    let provider = Provider::start();
    let broker = Broker::with(&(provider.config("'ann@example.com=admin'") + "groups_claim = 'email'"));
    for (verified, outcome) in
        [(json!(true), "mast_login="), (json!(false), "no_role"), (json!("false"), "no_role")]
    {
        let claims = json!({ "email": "ann@example.com", "email_verified": verified });
        assert_contains(&provider.log_in(&broker, &claims, &json!({})), &[outcome]);
    }
}

#[test]
fn the_log_names_the_setting_for_a_missing_claim_and_an_unknown_scope() {
    let provider = Provider::start();
    let broker = provider.broker();
    provider.log_in(&broker, &json!({}), &json!({}));
    let mut browser = Cookies::default();
    let redirect = browser.get(&broker, "oidc-login");
    browser.get(
        &broker,
        &format!("oidc-callback?error=invalid_scope&state={}", value_after(&redirect, "state=")),
    );
    assert_contains(&broker.log(), &["has no claim", "oidc.groups_claim", "oidc.scopes"]);
}

#[test]
fn config_check_reads_the_providers_ca_file() {
    let broker = Broker::prepared();
    broker.configure(
        "[admin]\npublic_url = 'https://mast.example/'\n\
         [oidc]\nissuer = 'https://{ip}'\nroles = ['staff=admin']\nca_file = '{dir}/ca.pem'",
    );
    for preparation in ["true", "echo text > ca.pem"] {
        let output = sh_fails(&broker, &format!("{preparation}; mast config check -c mast.toml"));
        assert_contains(&output, &["oidc.ca_file", "ca.pem"]);
    }
}
