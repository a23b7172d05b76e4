//! Console logins through an OpenID Connect provider that behaves like Entra ID.

use crate::support::{assert_contains, sh};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use mast_tests::Broker;
use mast_tests::http::{Response, Server};
use serde_json::{Value, json};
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
        let pair = rcgen::KeyPair::generate().expect("a P-256 key");
        let point = pair.public_key_raw();
        let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
        let token_response = Arc::<Mutex<Value>>::default();
        let response = Arc::clone(&token_response);
        let server = Server::start(move |request| {
            let host = request.head.lines().find_map(|line| line.strip_prefix("host: ")).expect("a host");
            let url = |path| format!("http://{host}{path}");
            Response::ok(match request.line.split(' ').nth(1) {
                Some("/keys") => json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] }),
                Some("/token") => response.lock().expect("the response").clone(),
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

    fn broker(&self) -> Broker {
        Broker::with(&format!(
            "[admin]\npublic_url = 'https://mast.example/'\n\
             [oidc]\nissuer = '{}'\nclient_id = 'mast'\nroles = ['staff=admin']",
            self.server.url("")
        ))
    }

    /// Logs in, with extra `claims` in the ID token and extra `fields` in the token response. Returns the head of the
    /// callback's response.
    fn log_in(&self, broker: &Broker, claims: &Value, fields: &Value) -> String {
        let get = |path: &str, cookie: &str| {
            sh(broker, &format!("curl -si --noproxy '*' -H 'Cookie: {cookie}' \"$MAST_ADMIN/api/v1/{path}\""))
        };
        let redirect = get("oidc-login", "a=b");
        let value = |name: &str| {
            redirect.split_once(name).and_then(|(_, rest)| rest.split(['&', ';', '\r']).next()).expect(name)
        };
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
        get(
            &format!("oidc-callback?code=c&state={}", value("state=")),
            &format!("mast_oidc={}", value("mast_oidc=")),
        )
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
