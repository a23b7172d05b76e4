//! Tokens and key sets as Keycloak, Entra ID, Cognito and others write them.

use crate::support::*;
use mast_tests::certs::Pair;
use mast_tests::http::{Response, Server};
use mast_tests::{Broker, Connect};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const KEYS: &str = "[jwt]\nalgorithms = ['HS256']\nsecret_file = '{dir}/secret'";

fn with_secret(settings: &str) -> Broker {
    start_after(&format!("echo {JWT_SECRET} > secret"), &format!("{KEYS}\naudience = ['*']\n{settings}"))
}

fn reason(broker: &Broker, claims: &Value) -> u8 {
    login(broker, "ann", &jwt(JWT_SECRET.as_bytes(), claims))
}

#[test]
fn a_claim_can_be_a_path() {
    let broker = with_secret(
        "groups_claim = 'resource_access.my.app.roles'\n[[rule]]\neffect = 'deny'\ngroups = ['guest']\n[[rule]]\neffect = 'allow'\n",
    );
    for (role, code) in [("guest", 0x87), ("staff", 0)] {
        let token =
            jwt(JWT_SECRET.as_bytes(), &json!({ "resource_access": { "my.app": { "roles": [role] } } }));
        assert_eq!(Connect::v5("").login("ann", &token).open(&broker).subscribe("t", 0), code);
    }
}

#[test]
fn a_token_whose_groups_were_left_out_is_refused() {
    let broker = with_secret("groups_claim = 'groups'");
    assert_eq!(reason(&broker, &json!({})), 0);
    assert_eq!(reason(&broker, &json!({ "_claim_names": { "groups": "src1" } })), 0x86);
    assert_eq!(reason(&broker, &json!({ "hasgroups": true })), 0x86);
    broker.until("the cause", || broker.log().contains("overage"));
}

#[test]
fn an_issuer_needs_an_audience_and_any_audience_is_a_choice() {
    let broker = start_after(&format!("echo {JWT_SECRET} > secret"), "");
    let for_wiki = json!({ "iss": "own", "aud": "wiki" });
    for (set, keys, unset) in [
        ("mast identity set -t default jwt", "issuer=own secret=$(cat secret)", "audience="),
        ("mast authenticator set jwt", "issuer=node secret_file=$PWD/secret", "--unset audience"),
    ] {
        let create = format!("{set} algorithms=HS256 {keys}");
        assert_contains(&sh_fails(&broker, &create), &["name the audience"]);
        sh(&broker, &format!("{create} audience=mast"));
        assert_contains(&sh_fails(&broker, &format!("{set} {unset}")), &["name the audience"]);
    }
    assert_eq!(reason(&broker, &for_wiki), 0x86);
    sh(&broker, "mast identity set -t default jwt 'audience=*'");
    assert_eq!(reason(&broker, &for_wiki), 0);

    broker.configure(KEYS);
    assert!(!broker.reload());
    for command in ["mast config check", "mast doctor"] {
        assert_contains(&sh_fails(&broker, &format!("{command} -c mast.toml")), &["jwt.audience"]);
    }
}

#[test]
fn client_id_is_the_audience_of_a_token_without_aud() {
    let broker = start_after(&format!("echo {JWT_SECRET} > secret"), &format!("{KEYS}\naudience = ['app']"));
    assert_eq!(reason(&broker, &json!({ "client_id": "app" })), 0);
    assert_eq!(reason(&broker, &json!({ "client_id": "other" })), 0x86);
    assert_eq!(reason(&broker, &json!({ "client_id": "app", "aud": "other" })), 0x86);
}

#[test]
fn a_modulus_may_have_padding_and_a_sign_and_an_unusable_key_is_named() {
    let script = r#"openssl genrsa -out key 2048
        n=$(openssl rsa -in key -noout -modulus | sed 's/.*=/00/' | basenc -d --base16 | base64 -w0)
        echo '{"keys": [{"kty": "RSA", "e": "AQAB", "n": "'$n'"}, {"kty": "RSA", "kid": "broken"}]}' > keys
        encode() { basenc --base64url -w0 | tr -d =; }
        signed=$(printf '{"alg":"RS256"}' | encode).$(printf '{"sub":"ann","tenant":"default","exp":9000000000}' | encode)
        printf $signed.$(printf $signed | openssl dgst -sha256 -sign key | encode) > token"#;
    let broker =
        start_after(script, "[jwt]\nalgorithms = ['RS256']\naudience = ['*']\njwks_file = '{dir}/keys'\n");
    assert_eq!(login(&broker, "ann", &sh(&broker, "cat token")), 0);
    for output in
        [broker.log(), sh(&broker, "mast identity set jwt issuer=i algorithms=RS256 'audience=*' jwks=@keys")]
    {
        assert_contains(&output, &["key 2 of the JWKS", "broken", "lacks a parameter"]);
    }
}

#[test]
fn a_rotated_key_without_kid_is_fetched() {
    let key = Arc::new(Mutex::new("YWFh"));
    let served = Arc::clone(&key);
    let server = Server::start(move |_| {
        Response::ok(json!({ "keys": [{ "kty": "oct", "k": served.lock().expect("the key").repeat(12) }] }))
    });
    let broker = Broker::with(&format!(
        "[limits]\nlogin_rate_per_source = 0\n[jwt]\nalgorithms = ['HS256']\naudience = ['*']\njwks_url = '{}'\njwks_pause = '100ms'\njwks_refresh = '1h'\n",
        server.url("/")
    ));
    assert_eq!(login(&broker, "ann", &jwt(&[b'a'; 36], &json!({}))), 0);
    *key.lock().expect("the key") = "YmJi";
    broker.until("the new key", || login(&broker, "ann", &jwt(&[b'b'; 36], &json!({}))) == 0);
}

fn with_tenant_issuer(config: &str, issuer: &str) -> Broker {
    let broker = Broker::with(&format!("[limits]\nlogin_rate_per_source = 0\n{config}"));
    sh(
        &broker,
        &format!(
            "mast identity set -t default jwt issuer={issuer} algorithms=HS256 'audience=*' secret={JWT_SECRET}"
        ),
    );
    broker
}

#[test]
fn tokens_for_another_purpose_are_not_passwords() {
    let issuer = "http://127.0.0.1:9";
    let console = format!(
        "[admin]\npublic_url = 'https://mast.example/'\n[oidc]\nissuer = '{issuer}'\nroles = ['staff=admin']"
    );
    for broker in [with_secret(&console), with_tenant_issuer(&console, issuer)] {
        for (mut claims, code) in [
            // Keycloak
            (json!({ "typ": "Bearer", "aud": "mast", "azp": "mast" }), 0),
            (json!({ "typ": "ID", "aud": "mast", "azp": "mast" }), 0x86),
            (json!({ "typ": "ID", "aud": "shop", "azp": "shop" }), 0x86),
            (json!({ "typ": "Refresh", "scope": "openid" }), 0x86),
            (json!({ "typ": "Logout" }), 0x86),
            // Cognito
            (json!({ "token_use": "id", "aud": "devices" }), 0),
            (json!({ "token_use": "id", "aud": "mast" }), 0x86),
            // Entra ID
            (json!({ "aud": "mast", "azp": "device" }), 0),
            (json!({ "aud": "mast", "scp": "mqtt" }), 0),
            (json!({ "aud": ["mast"] }), 0x86),
        ] {
            claims["iss"] = json!(issuer);
            assert_eq!(reason(&broker, &claims), code, "{claims}");
        }
        broker.until("the cause", || broker.log().contains("ID token of the console"));
    }
}

#[test]
fn credentials_that_a_tenants_authenticator_does_not_accept_are_not_anonymous() {
    let own_listener = "[listener.main]\nbind = ['{ip}']\ntenant = 'default'";
    for listener in [own_listener, ""] {
        let broker = with_tenant_issuer(listener, "realm");
        assert_eq!(reason(&broker, &json!({ "iss": "realm" })), 0);
        assert_eq!(reason(&broker, &json!({ "iss": "another realm" })), 0x87);
        assert_eq!(reason(&broker, &json!({})), 0x87);
        assert_eq!(login(&broker, "ann", "a truncated token"), 0x87);
        broker.client("without credentials").ping();
    }
    let server = Server::start(|_| Response::with(403, ""));
    let broker = Broker::with(&format!("[tenant.default]\n[tenant.other]\n{own_listener}"));
    sh(&broker, &format!("mast identity set -t default http wire=status url={}", server.url("/")));
    assert_eq!(login(&broker, "other:ann", "guess"), 0x87);
}

#[test]
fn a_server_that_uses_a_ca_certificate_is_refused_with_the_remedy() {
    let mut broker = Broker::prepared();
    sh(
        &broker,
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=issuer \
         -addext subjectAltName=IP:127.0.0.1",
    );
    let pair = Pair { cert: sh(&broker, "cat cert"), key: sh(&broker, "cat key") };
    let server = Server::start_tls(&pair, |_| Response::ok("{}"));
    let url = server.url("/");
    broker.configure(&format!(
        "[jwt]\nalgorithms = ['RS256']\naudience = ['*']\njwks_url = '{url}'\njwks_ca_file = '{{dir}}/cert'"
    ));
    broker.launch();
    let (_, output) = try_sh(
        &broker,
        &format!("mast identity set jwt issuer=i algorithms=RS256 'audience=*' jwks_url={url} ca=@cert"),
    );
    assert_contains(&output, &["CA:FALSE"]);
    broker.until("the remedy", || broker.log().contains("CA:FALSE"));
}

#[test]
fn a_token_with_too_many_groups_is_refused_with_the_limit() {
    let broker = with_secret("groups_claim = 'groups'");
    let groups =
        |count| json!({ "groups": Vec::from_iter((0..count).map(|number| format!("role{number}"))) });
    assert_eq!(reason(&broker, &groups(256)), 0);
    assert_eq!(reason(&broker, &groups(300)), 0x86);
    broker.until("the limit", || broker.log().contains("more than 256 groups"));
}
