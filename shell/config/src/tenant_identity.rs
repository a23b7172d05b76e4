//! The identity settings that a tenant sends through the admin API, and their limits. They follow `[[certificate]]`,
//! `[jwt]` and `[http_auth]`, but hold key material as text, and cannot name a file or a tenant.

use crate::secret::is_secret;
use mast_base::model::problem::Problem;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::certificate_rule::{self, CertificateRule};
use super::given::{self, Settings};
use super::{CertificateKeys, ConfigError, ConfigErrors, HttpAuth, Jwt, UsernameFrom, identity};

const KIB: usize = 1024;
/// The size limit of a setting that holds neither certificates nor keys.
const TEXT: usize = 2 * KIB;
const MAX_RULES: usize = 64;
/// Each placeholder copies a client's text into the request.
const MAX_PLACEHOLDERS: usize = 16;
pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_JWKS_PAUSE: Duration = Duration::from_secs(1);
/// Only an authorization service has the last one.
const HTTP_KEYS: &[(&str, usize)] = &[
    ("url", TEXT),
    ("ca", 64 * KIB),
    ("wire", TEXT),
    ("method", TEXT),
    ("body", TEXT),
    ("body_format", TEXT),
    ("headers", 8 * KIB),
    ("timeout", TEXT),
    ("cache_ttl", TEXT),
    ("no_match", TEXT),
];

/// A part of a tenant's identity settings. A tenant has at most one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Authorization,
    Ca,
    Host,
    Http,
    Jwt,
    Postgres,
}

impl Part {
    pub const ALL: [Part; 6] =
        [Part::Authorization, Part::Ca, Part::Host, Part::Http, Part::Jwt, Part::Postgres];

    pub fn parse(name: &str) -> Option<Part> {
        Part::ALL.into_iter().find(|part| part.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Part::Authorization => "authorization",
            Part::Ca => "ca",
            Part::Host => "host",
            Part::Http => "http",
            Part::Jwt => "jwt",
            Part::Postgres => "postgres",
        }
    }

    /// Its keys, each with the size limit of its value in bytes.
    const fn keys(self) -> &'static [(&'static str, usize)] {
        match self {
            Part::Ca => &[("ca", 64 * KIB), ("crl", 256 * KIB), ("username_from", TEXT), ("rules", 16 * KIB)],
            Part::Host => &[("name", 253), ("cert", 16 * KIB), ("key", 16 * KIB)],
            Part::Authorization => HTTP_KEYS,
            Part::Http => HTTP_KEYS.split_at(HTTP_KEYS.len() - 1).0,
            Part::Jwt => &[
                ("issuer", TEXT),
                ("algorithms", TEXT),
                ("audience", TEXT),
                ("secret", TEXT),
                ("public_key", 16 * KIB),
                ("jwks", 64 * KIB),
                ("jwks_url", TEXT),
                ("ca", 64 * KIB),
                ("jwks_refresh", TEXT),
                ("jwks_pause", TEXT),
                ("user_claim", TEXT),
                ("client_id_claim", TEXT),
                ("superuser_claim", TEXT),
                ("attributes_claim", TEXT),
                ("groups_claim", TEXT),
                ("acl_claim", TEXT),
                ("leeway", TEXT),
            ],
            Part::Postgres => &[
                ("url", TEXT),
                ("username", TEXT),
                ("password", TEXT),
                ("query", 8 * KIB),
                ("ca", 64 * KIB),
                ("timeout", TEXT),
            ],
        }
    }

    /// The key with this name, if the part has one.
    pub fn key(self, name: &str) -> Option<&'static str> {
        self.keys().iter().map(|(key, _)| *key).find(|key| *key == name)
    }

    pub fn key_names(self) -> impl Iterator<Item = &'static str> {
        self.keys().iter().map(|(key, _)| *key)
    }

    /// Checks that every key is known and within its size limit, and that no readable one holds a private key.
    pub(super) fn check(self, settings: &Settings) -> Result<(), InvalidSetting> {
        for (name, value) in settings {
            let Some((key, max)) = self.keys().iter().find(|(key, _)| key == name) else {
                let known = Vec::from_iter(self.keys().iter().map(|(key, _)| *key)).join(", ");
                let problem = format!("unknown key `{name:.64}`; there are {known}");
                return Err(InvalidSetting::new("settings", problem));
            };
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if text.len() > *max {
                return Err(InvalidSetting::new(
                    key,
                    format!("{} bytes exceed the limit of {max}", text.len()),
                ));
            }
            if !is_secret(key) && text.contains("PRIVATE KEY") {
                return Err(InvalidSetting::new(
                    key,
                    "it contains a private key, which does not belong here",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn explain(self, errors: &ConfigErrors) -> InvalidSetting {
        let (path, problem) = match errors.0.first() {
            Some(ConfigError::Invalid { key, problem, .. }) => (key.as_str(), problem.clone()),
            Some(ConfigError::WrongValue { key, accepts, .. }) => {
                (key.as_str(), format!("it takes {accepts}"))
            }
            Some(_) | None => ("", errors.to_string()),
        };
        let key = path.rsplit('.').next().and_then(|name| self.key(name));
        InvalidSetting::new(key.unwrap_or("settings"), problem)
    }
}

/// Why settings are refused. It never quotes a secret.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct InvalidSetting {
    pub key: &'static str,
    problem: String,
}

impl From<InvalidSetting> for Problem {
    fn from(error: InvalidSetting) -> Problem {
        Problem::invalid(error.to_string(), "correct the settings; docs/identity.md describes them")
            .at(error.key)
    }
}

impl InvalidSetting {
    pub fn new(key: &'static str, problem: impl ToString) -> InvalidSetting {
        InvalidSetting { key, problem: problem.to_string() }
    }
}

pub(super) fn text<'a>(settings: &'a Settings, key: &'static str) -> Result<Option<&'a str>, InvalidSetting> {
    match settings.get(key) {
        None => Ok(None),
        Some(Value::String(text)) if !text.is_empty() => Ok(Some(text)),
        Some(_) => Err(InvalidSetting::new(key, "it takes text that is not empty; null removes the key")),
    }
}

fn required<'a>(settings: &'a Settings, key: &'static str) -> Result<&'a str, InvalidSetting> {
    text(settings, key)?.ok_or_else(|| InvalidSetting::new(key, "it is required"))
}

pub(super) fn without(settings: &Settings, keys: &[&str]) -> Settings {
    let others = settings.iter().filter(|(key, _)| !keys.contains(&key.as_str()));
    others.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// A client CA, and how its certificates map to users.
pub struct CaSettings<'a> {
    pub ca: &'a str,
    pub crl: Option<&'a str>,
    pub rules: Vec<CertificateRule>,
    /// For certificates that match no rule.
    pub username_from: UsernameFrom,
}

impl<'a> CaSettings<'a> {
    pub fn parse(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        Part::Ca.check(settings)?;
        let rules = settings.get("rules").map_or(Ok(Vec::new()), rules)?;
        let username_from = match text(settings, "username_from")? {
            None if rules.is_empty() => UsernameFrom::Cn,
            Some("cn") => UsernameFrom::Cn,
            Some("san") => UsernameFrom::San,
            None | Some("none") => UsernameFrom::None,
            Some(_) => return Err(InvalidSetting::new("username_from", "it takes cn, san or none")),
        };
        Ok(CaSettings { ca: required(settings, "ca")?, crl: text(settings, "crl")?, rules, username_from })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleSettings {
    cn: Option<String>,
    san: Option<String>,
    #[serde(default)]
    subject: Vec<String>,
    user: Option<String>,
    client_id: Option<String>,
    client_type: Option<String>,
}

fn rules(value: &Value) -> Result<Vec<CertificateRule>, InvalidSetting> {
    let all = Vec::<RuleSettings>::deserialize(value).map_err(|error| InvalidSetting::new("rules", error))?;
    if all.len() > MAX_RULES {
        return Err(InvalidSetting::new(
            "rules",
            format!("{} rules exceed the limit of {MAX_RULES}", all.len()),
        ));
    }
    let build = |(index, rule): (usize, RuleSettings)| {
        let RuleSettings { cn, san, subject, user, client_id, client_type } = rule;
        let user = user.unwrap_or_else(|| "%cn".to_owned());
        certificate_rule::rule(&CertificateKeys {
            cn,
            san,
            subject,
            tenant: None,
            user,
            client_id,
            client_type,
            issuer: None,
        })
        .map_err(|(key, problem)| {
            InvalidSetting::new("rules", format!("rule {}, {key}: {problem}", index + 1))
        })
    };
    all.into_iter().enumerate().map(build).collect()
}

/// A host name, with a certificate and key unless the listener's certificate covers it.
pub struct HostSettings<'a> {
    pub name: String,
    pub pair: Option<(&'a str, &'a str)>,
}

impl<'a> HostSettings<'a> {
    pub fn parse(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        Part::Host.check(settings)?;
        let name = host_name(required(settings, "name")?);
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        if !name.split('.').all(is_label) || rustls::pki_types::DnsName::try_from(name.as_str()).is_err() {
            return Err(InvalidSetting::new(
                "name",
                "expected a DNS name such as mqtt.example.com, without `*`",
            ));
        }
        let pair = match (text(settings, "cert")?, text(settings, "key")?) {
            (Some(_), None) => return Err(InvalidSetting::new("key", "it is required with cert")),
            (None, Some(_)) => return Err(InvalidSetting::new("cert", "it is required with key")),
            (cert, key) => cert.zip(key),
        };
        Ok(HostSettings { name, pair })
    }
}

/// The form in which host names are compared.
pub fn host_name(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

/// A token issuer.
pub struct JwtSettings<'a> {
    pub issuer: &'a str,
    pub jwt: Jwt,
    pub secret: Option<&'a str>,
    pub public_key: Option<&'a str>,
    pub jwks: Option<&'a str>,
    /// Verifies the server at `jwks_url`.
    pub ca: Option<&'a str>,
}

impl<'a> JwtSettings<'a> {
    pub fn parse(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        Part::Jwt.check(settings)?;
        let mut layers = given::layers("jwt", &without(settings, &["secret", "public_key", "jwks", "ca"]));
        let jwt = Jwt::build(&layers.section(&["jwt"], Jwt::KEYS));
        jwt.iter().for_each(|jwt| identity::check_jwt(&mut layers, jwt));
        let jwt = given::finish(layers, "jwt", jwt).map_err(|errors| Part::Jwt.explain(&errors))?;
        let issuer = required(settings, "issuer")?;
        let (secret, public_key) = (text(settings, "secret")?, text(settings, "public_key")?);
        let (jwks, ca) = (text(settings, "jwks")?, text(settings, "ca")?);
        let hmac = jwt.algorithms.iter().filter(|name| name.starts_with("HS")).count();
        let problems = [
            (issuer != issuer.trim(), "issuer", "it starts or ends with white space"),
            (jwt.algorithms.is_empty(), "algorithms", "name the accepted algorithms, such as ES256"),
            (
                secret.or(public_key).or(jwks).is_none() && jwt.jwks_url.is_none(),
                "jwks_url",
                "there are no keys: set jwks_url, jwks, public_key or secret",
            ),
            (secret.is_some() && hmac == 0, "secret", "it has no effect because no HS algorithm is accepted"),
            (
                public_key.or(jwks).is_some() && hmac == jwt.algorithms.len(),
                "algorithms",
                "the public keys have no effect because only HS algorithms are accepted",
            ),
            (jwt.jwks_pause.min(jwt.jwks_refresh) < MIN_JWKS_PAUSE, "jwks_pause", "the minimum is 1s"),
        ];
        if let Some((_, key, problem)) = problems.into_iter().find(|(applies, ..)| *applies) {
            return Err(InvalidSetting::new(key, problem));
        }
        let jwt = Jwt { issuer: Some(issuer.to_owned()), tenant_claim: String::new(), ..jwt };
        Ok(JwtSettings { issuer, jwt, secret, public_key, jwks, ca })
    }
}

/// An HTTP authenticator.
pub struct HttpSettings<'a> {
    pub url: &'a str,
    pub http: HttpAuth,
    pub ca: Option<&'a str>,
}

impl<'a> HttpSettings<'a> {
    pub fn parse(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        Part::Http.check(settings)?;
        let url = required(settings, "url")?.trim();
        let http =
            given::http(&without(settings, &["ca"])).map_err(|errors| match Part::Http.explain(&errors) {
                // The usual message quotes the text before the colon, which is the secret if there is none.
                InvalidSetting { key: "headers", .. } => {
                    InvalidSetting::new("headers", "each is \"name: value\"")
                }
                other => other,
            })?;
        if http.timeout > MAX_TIMEOUT {
            return Err(InvalidSetting::new("timeout", format!("the maximum is {MAX_TIMEOUT:?}")));
        }
        let templates = http.url.iter().chain(&http.body).chain(&http.headers);
        let placeholders: usize = templates.map(|template| template.matches("${").count()).sum();
        if placeholders > MAX_PLACEHOLDERS {
            let problem = format!("{placeholders} placeholders exceed the limit of {MAX_PLACEHOLDERS}");
            return Err(InvalidSetting::new("body", problem));
        }
        Ok(HttpSettings { url, http, ca: text(settings, "ca")? })
    }
}
