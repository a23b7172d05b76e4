//! Encodes authentication requests and parses responses, in mast's format, EMQX 5's, or by status code alone.

use super::emqx;
use crate::auth::credential_acl;
use mast_core::identity::ClientType;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::StatusCode;
use mast_core::{codec::Version, conn::handshake::Claims, tenant::registry::check_name, time::Wall};
use serde_json::{Map, Value, json};

use crate::auth::chain::User;
use mast_config::HttpWire;

/// Maximum length of a user name, group name or client id pattern.
pub(in crate::auth) const MAX_NAME_BYTES: usize = 256;
/// Maximum number of attributes per client.
const MAX_ATTRIBUTES: usize = 64;
/// Maximum number of groups per client.
const MAX_GROUPS: usize = 256;
/// Maximum length of an attribute's name or value.
const MAX_ATTRIBUTE_BYTES: usize = 1024;

/// The client details that are sent to the authentication server.
#[derive(Debug, Clone, Copy)]
pub struct AuthRequest<'a> {
    pub client_id: &'a str,
    pub user: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub address: Option<std::net::IpAddr>,
    /// The source port, or 0 if it is unknown.
    pub port: u16,
    pub version: Version,
    pub clean_start: bool,
    /// Name of the listener.
    pub listener: &'a str,
    /// Common name of the verified client certificate.
    pub certificate_cn: Option<&'a str>,
}

/// The server's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Allow(Box<User>),
    Deny,
    /// The server does not know the client, so the next authenticator is tried.
    Ignore,
}

/// Encodes the request body. Returns `None` if the password is not UTF-8 and the format cannot represent it.
pub fn request(wire: HttpWire, client: &AuthRequest<'_>) -> Option<Vec<u8>> {
    let text = client.password.map(std::str::from_utf8);
    let address = client.address.map(|a| a.to_string());
    let mut body = match wire {
        HttpWire::Mast | HttpWire::Status => json!({
            "client_id": client.client_id,
            "username": client.user,
            "password": text.and_then(Result::ok),
            "remote_addr": client.address.map(|ip| SocketAddr::new(ip, client.port).to_string()),
            "protocol_version": client.version.name(),
            "clean_start": client.clean_start,
            "listener": client.listener,
            "certificate_cn": client.certificate_cn,
        }),
        HttpWire::Emqx => json!({
            "clientid": client.client_id,
            "username": client.user,
            "password": text.and_then(Result::ok),
            "peerhost": address,
            "proto_ver": client.version as u8,
            "clean_start": client.clean_start,
            "listener": client.listener,
            "cert_common_name": client.certificate_cn,
        }),
    };
    if let (Some(Err(_)), Some(password)) = (text, client.password) {
        match wire {
            HttpWire::Mast | HttpWire::Status => {
                body["password_base64"] = Value::String(STANDARD.encode(password))
            }
            HttpWire::Emqx => return None,
        }
    }
    serde_json::to_vec(&body).ok()
}

/// Parses a response; the error describes why it is invalid. `name` is the user name from CONNECT, which is used if the
/// response has none.
pub fn parse_response(
    wire: HttpWire,
    status: StatusCode,
    body: &[u8],
    name: Option<&str>,
    now: Wall,
) -> Result<Verdict, String> {
    match (wire, status.as_u16()) {
        (HttpWire::Status, 400) | (_, 401 | 403) => return Ok(Verdict::Deny),
        (HttpWire::Status | HttpWire::Emqx, 404) => return Ok(Verdict::Ignore),
        (HttpWire::Emqx, _) if emqx::is_refusal(status) => return Ok(Verdict::Deny),
        _ => {}
    }
    if !status.is_success() {
        return Err(format!("status {}", status.as_u16()));
    }
    // EMQX treats an empty 204 response as "allow".
    let body = match wire {
        HttpWire::Status if name.is_none() || emqx::is_ignore(body) => return Ok(Verdict::Ignore),
        HttpWire::Status => json!({ "result": "allow" }),
        HttpWire::Emqx if status == StatusCode::NO_CONTENT => json!({ "result": "allow" }),
        HttpWire::Emqx => {
            emqx::fields(body).ok_or("the response is neither JSON nor a form; EMQX 4 needs wire=status")?
        }
        HttpWire::Mast => serde_json::from_slice(body)
            .map_err(|e| format!("the response is not valid JSON (line {})", e.line()))?,
    };
    let Value::Object(body) = body else { return Err("the response is not a JSON object".to_owned()) };
    let result = match (body.get("result"), body.get("allow")) {
        // The form of the Go implementation.
        (None, Some(Value::Bool(allow))) if wire == HttpWire::Mast => {
            Some(if *allow { "allow" } else { "deny" })
        }
        (None, _) if wire == HttpWire::Emqx => Some("ignore"),
        (result, _) => result.and_then(Value::as_str),
    };
    match result {
        Some("allow") => match wire {
            HttpWire::Mast | HttpWire::Status => mast_user(&body, name, now),
            HttpWire::Emqx => emqx_user(&body, name, now),
        },
        Some("deny") => Ok(Verdict::Deny),
        Some("ignore") => Ok(Verdict::Ignore),
        Some(_) | None => Err("its result is not allow, deny or ignore".to_owned()),
    }
}

pub(in crate::auth) fn mast_user(
    body: &Map<String, Value>,
    name: Option<&str>,
    now: Wall,
) -> Result<Verdict, String> {
    let text = |key: &str| match body.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.as_str())),
        Some(_) => Err(format!("its {key} is not a string")),
    };
    let user = text("user")?.or(name);
    let claims = Claims {
        superuser: bool_field(body, "superuser")?,
        attributes: attributes(body.get("attributes"))?,
        groups: groups(body.get("groups"))?,
        source: None,
    };
    let claims = claims
        .with_client_type(client_type(body.get(ClientType::ATTRIBUTE)))
        .with_acl(credential_acl::parse(body.get("acl")).map_err(|e| e.to_string())?.as_deref());
    validate_and_allow(
        user,
        text("tenant")?,
        text("client_id")?,
        expiry(body.get("expires_at"), now)?,
        claims,
    )
}

fn emqx_user(body: &Map<String, Value>, name: Option<&str>, now: Wall) -> Result<Verdict, String> {
    if body.get("zone_override").and_then(Value::as_str).is_some_and(|zone| !matches!(zone, "" | "default")) {
        return Err("its zone_override is not supported; name a tenant in client_attrs.tenant".to_owned());
    }
    match body.get("expire_at").and_then(Value::as_u64) {
        Some(seconds) if seconds <= now.0 / 1000 => return Ok(Verdict::Deny),
        Some(seconds) if seconds > now.0 / 2 => return Err("its expire_at is not in seconds".to_owned()),
        Some(_) | None => {}
    }
    let client_id = emqx::required_client_id(body)?;
    let mut attributes = attributes(body.get("client_attrs"))?;
    // The `tenant` attribute selects the tenant. It is removed from the attributes, because rules refer to it as `%t`.
    let tenant = attributes.as_mut().and_then(|all| std::sync::Arc::make_mut(all).remove("tenant"));
    let claims = Claims {
        superuser: body.get("is_superuser").is_some_and(emqx::is_true),
        attributes: attributes.filter(|all| !all.is_empty()),
        groups: None,
        source: None,
    };
    let claims = claims
        .with_client_type(client_type(body.get(ClientType::ATTRIBUTE)))
        .with_acl(credential_acl::parse(body.get("acl")).map_err(|e| e.to_string())?.as_deref());
    validate_and_allow(name, tenant.as_deref(), client_id, expiry(body.get("expire_at"), now)?, claims)
}

/// The type in a `client_type` field. Other values are ignored: identity providers use that name for their own purposes.
pub(crate) fn client_type(value: Option<&Value>) -> Option<ClientType> {
    ClientType::parse(value?.as_str()?)
}

fn validate_and_allow(
    user: Option<&str>,
    tenant: Option<&str>,
    client_id: Option<&str>,
    expires: Option<Wall>,
    claims: Claims,
) -> Result<Verdict, String> {
    let plain =
        |text: &str| !text.is_empty() && text.len() <= MAX_NAME_BYTES && !text.chars().any(char::is_control);
    let name = user.ok_or("neither the response nor the client specifies a user")?;
    if !plain(name) {
        return Err("its user is malformed".to_owned());
    }
    if tenant.is_some_and(|t| check_name(t).is_err()) {
        return Err("its tenant is malformed".to_owned());
    }
    if client_id.is_some_and(|c| !plain(c)) {
        return Err("its client_id is malformed".to_owned());
    }
    Ok(Verdict::Allow(Box::new(User {
        name: name.to_owned(),
        tenant: tenant.map(str::to_owned),
        client_id: client_id.map(str::to_owned),
        expires,
        claims,
    })))
}

fn bool_field(body: &Map<String, Value>, key: &str) -> Result<bool, String> {
    match body.get(key) {
        None | Some(Value::Null) => Ok(false),
        Some(Value::Bool(yes)) => Ok(*yes),
        Some(_) => Err(format!("its {key} is neither true nor false")),
    }
}

/// Parses an expiry time in Unix seconds. A time in the past is an error.
fn expiry(value: Option<&Value>, now: Wall) -> Result<Option<Wall>, String> {
    let at = match value {
        None | Some(Value::Null) => return Ok(None),
        Some(value) => {
            value.as_u64().and_then(|s| s.checked_mul(1000)).ok_or("its expiry is not a timestamp")?
        }
    };
    if at <= now.0 {
        return Err("the response has expired".to_owned());
    }
    Ok(Some(Wall(at)))
}

/// Parses attributes from a JSON object of strings, numbers and booleans.
pub fn attributes(
    value: Option<&Value>,
) -> Result<Option<std::sync::Arc<mast_core::conn::handshake::Attributes>>, String> {
    let all = match value {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Object(all)) => all,
        Some(_) => return Err("its attributes are not an object".to_owned()),
    };
    if all.len() > MAX_ATTRIBUTES {
        return Err(format!("it has more than {MAX_ATTRIBUTES} attributes"));
    }
    let mut attributes: BTreeMap<Box<str>, Box<str>> = BTreeMap::new();
    for (name, value) in all {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Bool(yes) => yes.to_string(),
            Value::Null | Value::Array(_) | Value::Object(_) => {
                return Err("an attribute is not a string, number or boolean".to_owned());
            }
        };
        if name.len().max(text.len()) > MAX_ATTRIBUTE_BYTES
            || name.contains('\0')
            || text.chars().any(char::is_control)
        {
            return Err("an attribute is too long, or is not plain text".to_owned());
        }
        attributes.insert(name.as_str().into(), text.into());
    }
    Ok((!attributes.is_empty()).then(|| attributes.into()))
}

/// Parses groups from a JSON array of strings.
pub fn groups(value: Option<&Value>) -> Result<Option<std::sync::Arc<[Box<str>]>>, String> {
    group_list(value).map_err(str::to_owned)
}

pub(in crate::auth) fn group_list(
    value: Option<&Value>,
) -> Result<Option<std::sync::Arc<[Box<str>]>>, &'static str> {
    let list = match value {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Array(list)) if list.len() <= MAX_GROUPS => list,
        Some(Value::Array(_)) => return Err("it has more than 256 groups; send only those that rules name"),
        Some(_) => return Err("its groups are not a list"),
    };
    let group = |value: &Value| match value {
        Value::String(text) if !text.is_empty() && text.len() <= MAX_NAME_BYTES => Some(text.as_str().into()),
        _ => None,
    };
    let groups: Option<Vec<Box<str>>> = list.iter().map(group).collect();
    let groups = groups.ok_or("a group is not a string of 1 to 256 bytes")?;
    Ok((!groups.is_empty()).then(|| groups.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const NOW: Wall = Wall(1_000_000);

    fn client() -> AuthRequest<'static> {
        AuthRequest {
            client_id: "c1",
            user: Some("u"),
            password: Some(b"p"),
            address: Some([192, 0, 2, 1].into()),
            port: 50_000,
            version: Version::V5,
            clean_start: true,
            listener: "main",
            certificate_cn: None,
        }
    }

    fn sent(wire: HttpWire) -> Value {
        let body = request(wire, &client()).unwrap_or_default();
        serde_json::from_slice(&body).unwrap_or_default()
    }

    fn read(wire: HttpWire, body: &Value) -> Result<Verdict, String> {
        parse_response(wire, StatusCode::OK, body.to_string().as_bytes(), Some("u"), NOW)
    }

    fn user(wire: HttpWire, body: &Value) -> User {
        match read(wire, body) {
            Ok(Verdict::Allow(user)) => *user,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_request_body_contains_the_client_details() {
        let mast = sent(HttpWire::Mast);
        assert_eq!(
            mast,
            json!({
                "client_id": "c1", "username": "u", "password": "p", "remote_addr": "192.0.2.1:50000",
                "protocol_version": "5", "clean_start": true, "listener": "main", "certificate_cn": null,
            })
        );
        let emqx = sent(HttpWire::Emqx);
        assert_eq!(
            (&emqx["clientid"], &emqx["peerhost"], &emqx["proto_ver"]),
            (&json!("c1"), &json!("192.0.2.1"), &json!(5))
        );
        let binary = AuthRequest { password: Some(&[0xFF, 1]), ..client() };
        let body: Value =
            serde_json::from_slice(&request(HttpWire::Mast, &binary).unwrap_or_default()).unwrap_or_default();
        assert_eq!((&body["password"], &body["password_base64"]), (&Value::Null, &json!("/wE=")));
        assert_eq!(request(HttpWire::Emqx, &binary), None, "two passwords must not look the same");
    }

    #[test]
    fn an_auth_response_in_mast_format_sets_tenant_user_client_id_pattern_claims_and_expiry() {
        let body = json!({
            "result": "allow", "tenant": "acme", "user": "dev1", "client_id": "dev1-*", "superuser": true,
            "attributes": { "site": "berlin", "floor": 3, "lab": false }, "groups": ["ops"], "expires_at": 2000,
        });
        let found = user(HttpWire::Mast, &body);
        assert_eq!((found.name.as_str(), found.tenant.as_deref()), ("dev1", Some("acme")));
        assert_eq!((found.client_id.as_deref(), found.expires), (Some("dev1-*"), Some(Wall(2_000_000))));
        let claims = &found.claims;
        assert!(claims.superuser && claims.is_in("ops"));
        let attribute = |name| claims.attribute(name);
        assert_eq!(
            [attribute("site"), attribute("floor"), attribute("lab")],
            [Some("berlin"), Some("3"), Some("false")]
        );
        assert_eq!(
            user(HttpWire::Mast, &json!({ "result": "allow" })).name,
            "u",
            "defaults to the CONNECT user name"
        );
    }

    #[test]
    fn an_emqx_response_takes_the_tenant_from_client_attrs() {
        let body = json!({
            "result": "allow", "is_superuser": true, "client_attrs": { "tenant": "acme", "site": "x" },
            "expire_at": 2000, "acl": [],
        });
        let found = user(HttpWire::Emqx, &body);
        assert_eq!((found.name.as_str(), found.tenant.as_deref()), ("u", Some("acme")));
        assert!(found.claims.superuser && found.expires == Some(Wall(2_000_000)));
        assert_eq!((found.claims.attribute("site"), found.claims.attribute("tenant")), (Some("x"), None));
        let empty = parse_response(HttpWire::Emqx, StatusCode::NO_CONTENT, b"", Some("u"), NOW);
        assert_matches!(empty, Ok(Verdict::Allow(_)));
        assert!(parse_response(HttpWire::Mast, StatusCode::NO_CONTENT, b"", Some("u"), NOW).is_err());
    }

    #[test]
    fn a_malformed_response_never_accepts_the_client() {
        for wire in [HttpWire::Mast, HttpWire::Emqx] {
            for result in ["deny", "ignore"] {
                assert_matches!(
                    read(wire, &json!({ "result": result })),
                    Ok(Verdict::Deny | Verdict::Ignore)
                );
            }
            for bad in [json!({ "result": "yes" }), json!({ "result": true }), json!([]), json!("allow")] {
                assert!(read(wire, &bad).is_err(), "{bad}");
            }
            for status in
                [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::TOO_MANY_REQUESTS, StatusCode::FOUND]
            {
                let body = json!({ "result": "allow", "tenant": "acme" }).to_string();
                assert!(parse_response(wire, status, body.as_bytes(), Some("u"), NOW).is_err(), "{status}");
            }
            assert!(parse_response(wire, StatusCode::OK, b"{", Some("u"), NOW).is_err());
        }
        for (key, value) in [
            ("tenant", json!("a/b")),
            ("tenant", json!("")),
            ("tenant", json!(["acme"])),
            ("user", json!("")),
            ("user", json!("a\nb")),
            ("user", json!(7)),
            ("client_id", json!("")),
            ("superuser", json!("true")),
            ("attributes", json!([])),
            ("attributes", json!({ "a": ["b"] })),
            ("groups", json!("ops")),
            ("groups", json!([1])),
            ("expires_at", json!("soon")),
            ("expires_at", json!(999)),
        ] {
            let mut body = json!({ "result": "allow" });
            body[key] = value;
            assert!(read(HttpWire::Mast, &body).is_err(), "{body}");
        }
        assert!(read(HttpWire::Mast, &json!({})).is_err());
        let nameless = parse_response(HttpWire::Mast, StatusCode::OK, b"{\"result\":\"allow\"}", None, NOW);
        assert!(nameless.is_err(), "neither the response nor the CONNECT has a user name");
    }
}
