//! The settings of a tenant's HTTP authorization service.

use super::given::{self, Settings};
use super::http_auth::HttpAuth;
use super::http_request::expand;
use super::tenant_identity::{HttpSettings, InvalidSetting, Part, text, without};
use serde_json::Value;

const PLACEHOLDERS: &str = "clientid, username, peerhost, tenant, topic, action, access, qos, retain, proto_name, mountpoint \
                            and client_attrs.NAME";

/// What a request template can refer to. The names are those of EMQX 5, plus `tenant`.
#[derive(Clone, Copy, Debug)]
pub enum Placeholder<'a> {
    ClientId,
    Username,
    PeerHost,
    Tenant,
    Topic,
    Action,
    /// 1 for a subscription and 2 for a publish.
    Access,
    Qos,
    Retain,
    Attribute(&'a str),
    Constant(&'static str),
}

impl Placeholder<'_> {
    pub fn parse(name: &str) -> Option<Placeholder<'_>> {
        Some(match name {
            "clientid" | "client_id" => Placeholder::ClientId,
            "username" => Placeholder::Username,
            "peerhost" => Placeholder::PeerHost,
            "tenant" => Placeholder::Tenant,
            "topic" => Placeholder::Topic,
            "action" => Placeholder::Action,
            "access" => Placeholder::Access,
            "qos" => Placeholder::Qos,
            "retain" => Placeholder::Retain,
            "proto_name" => Placeholder::Constant("mqtt"),
            "mountpoint" => Placeholder::Constant(""),
            _ => Placeholder::Attribute(
                name.strip_prefix("client_attrs.").filter(|name| !name.contains('\0'))?,
            ),
        })
    }
}

pub struct AuthorizationSettings<'a> {
    pub request: HttpSettings<'a>,
    /// The decision if the service responds with `ignore`.
    pub allows_ignored: bool,
}

/// Replaces each placeholder with one that an authenticator has too. `None` if one is unknown.
fn with_common_placeholders(value: &Value) -> Option<Value> {
    match value {
        Value::String(text) => {
            expand(text, |name| Placeholder::parse(name).map(|_| "${username}".to_owned())).map(Value::from)
        }
        Value::Array(items) => items.iter().map(with_common_placeholders).collect(),
        other => Some(other.clone()),
    }
}

impl<'a> AuthorizationSettings<'a> {
    pub fn parse(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        Part::Authorization.check(settings)?;
        let allows_ignored = match text(settings, "no_match")? {
            None | Some("deny") => false,
            Some("allow") => true,
            Some(_) => return Err(InvalidSetting::new("no_match", "it takes allow or deny")),
        };
        // Apart from the placeholders, the other keys follow the rules of an HTTP authenticator.
        let mut common = without(settings, &["no_match"]);
        for key in ["url", "body", "headers"] {
            if let Some(value) = common.get_mut(key) {
                let unknown =
                    || InvalidSetting::new(key, format!("unknown placeholder; there are {PLACEHOLDERS}"));
                *value = with_common_placeholders(value).ok_or_else(unknown)?;
            }
        }
        HttpSettings::parse(&common)?;
        let layers = given::layers("http_auth", &without(settings, &["no_match", "ca"]));
        let http = HttpAuth::build(&layers.section(&["http_auth"], HttpAuth::KEYS));
        let http = given::finish(layers, "http_auth", http)
            .map_err(|errors| Part::Authorization.explain(&errors))?;
        let url = text(settings, "url")?.unwrap_or_default().trim();
        Ok(AuthorizationSettings {
            request: HttpSettings { url, http, ca: text(settings, "ca")? },
            allows_ignored,
        })
    }
}
