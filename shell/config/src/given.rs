//! Parses configuration sections received as JSON through the admin API. They have the same keys and validation as in
//! the file.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    connector::{Connector, Scope, SharedConnector},
    error::{ConfigError, ConfigErrors, Origin},
    http_auth::{self, HttpAuth},
    identity::{self, Jwt},
    invalid,
    kind::Raw,
    layers::Layers,
};

/// Values by key name. A string is parsed like the value of an environment variable.
pub type Settings = BTreeMap<String, Value>;

/// Parses and validates a `[jwt]` section.
pub fn jwt(settings: &Settings) -> Result<Jwt, ConfigErrors> {
    let mut layers = layers("jwt", settings);
    let jwt = Jwt::build(&layers.section(&["jwt"], Jwt::KEYS));
    if let Ok(jwt) = &jwt {
        identity::check_jwt(&mut layers, jwt);
        if !jwt.is_configured() {
            let what = "no keys are configured: set secret_file, key_file, jwks_file or jwks_url";
            invalid(&mut layers, &["jwt", "jwks_url"], what.into());
        }
    }
    finish(layers, "jwt", jwt)
}

/// Parses and validates an `[http_auth]` section.
pub fn http(settings: &Settings) -> Result<HttpAuth, ConfigErrors> {
    let mut layers = layers("http_auth", settings);
    let http = HttpAuth::build(&layers.section(&["http_auth"], HttpAuth::KEYS));
    if let Ok(http) = &http {
        http_auth::check(&mut layers, http);
        if http.url.is_none() {
            invalid(
                &mut layers,
                &["http_auth", "url"],
                "there is no authentication server: set its address".into(),
            );
        }
    }
    finish(layers, "http_auth", http)
}

/// Parses and validates a `[tenant.<name>.connector.<name>]` section. Keys that refer to the broker's files are
/// refused.
pub fn connector(tenant: &str, name: &str, settings: &Settings) -> Result<Connector, ConfigErrors> {
    let scope = Scope::Tenant(tenant);
    let mut layers = layers_without_files(&scope.path(name), settings);
    let built = super::connector::build(&mut layers, scope, name);
    built.filter(|_| layers.errors.is_empty()).ok_or(ConfigErrors(layers.errors))
}

/// Like [`connector`], for a `[connector.<name>]` section.
pub fn shared_connector(name: &str, settings: &Settings) -> Result<SharedConnector, ConfigErrors> {
    let mut layers = layers_without_files(&Scope::Shared.path(name), settings);
    let built = super::connector::shared::build(&mut layers, name);
    built.filter(|_| layers.errors.is_empty()).ok_or(ConfigErrors(layers.errors))
}

fn layers_without_files(section: &[&str], settings: &Settings) -> Layers {
    let mut layers = Layers::default();
    for (key, value) in settings {
        let path = Vec::from_iter(section.iter().copied().chain([key.as_str()]).map(str::to_owned));
        match key.strip_suffix("_file") {
            Some(inline) => {
                let problem = format!("the API cannot name files; send the PEM text as {inline}");
                layers.errors.push(ConfigError::Invalid {
                    origin: Origin::Api,
                    key: path.join("."),
                    problem,
                });
            }
            None => layers.add(path, &raw(value), Origin::Api),
        }
    }
    layers
}

pub(super) fn layers(section: &str, settings: &Settings) -> Layers {
    layers_at(&[section], settings)
}

pub(super) fn layers_at(section: &[&str], settings: &Settings) -> Layers {
    let mut layers = Layers::default();
    for (key, value) in settings {
        let path = section.iter().copied().chain([key.as_str()]).map(str::to_owned);
        layers.add(path.collect(), &raw(value), Origin::Api);
    }
    layers
}

pub(super) fn raw(value: &Value) -> Raw {
    match value {
        Value::String(text) => Raw::Untyped(text.clone()),
        Value::Bool(on) => Raw::Bool(*on),
        Value::Number(number) => number.as_i64().map_or(Raw::Other("a fraction"), |n| Raw::Int(n.into())),
        Value::Array(items) => Raw::List(
            items
                .iter()
                .map(|item| item.as_str().map_or_else(|| raw(item), |text| Raw::Str(text.into())))
                .collect(),
        ),
        Value::Null => Raw::Other("null"),
        Value::Object(_) => Raw::Other("an object"),
    }
}

pub(super) fn finish<T>(
    mut layers: Layers,
    section: &str,
    built: Result<T, &'static str>,
) -> Result<T, ConfigErrors> {
    match built {
        Ok(built) if layers.errors.is_empty() => Ok(built),
        Ok(_) => Err(ConfigErrors(layers.errors)),
        Err(key) => {
            invalid(&mut layers, &[section, key], "invalid value for this key".into());
            Err(ConfigErrors(layers.errors))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn settings(value: Value) -> Settings {
        serde_json::from_value(value).unwrap_or_default()
    }

    #[test]
    fn auth_settings_from_the_api_are_validated_like_those_from_the_configuration_file() {
        let good =
            json!({ "url": "http://auth.example/", "timeout": "2s", "max_requests": 8, "headers": ["a: b"] });
        let http = http(&settings(good)).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!((http.max_requests, http.timeout.as_secs(), http.headers.len()), (8, 2, 1));
        for (bad, words) in [
            (json!({}), "no authentication server"),
            (json!({ "url": "x" }), "http_auth.url"),
            (json!({ "url": "http://a/", "timeot": "1s" }), "did you mean"),
            (json!({ "url": "http://a/", "max_requests": 0 }), "max_requests"),
        ] {
            let error = super::http(&settings(bad)).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(error.contains(words), "{error}");
        }
        let error = jwt(&settings(json!({ "jwks_url": "http://a/" }))).err().map(|e| e.to_string());
        assert!(error.is_some_and(|e| e.contains("jwt.algorithms")));
        assert!(jwt(&settings(json!({ "jwks_url": "http://a/", "algorithms": "ES256" }))).is_ok());
    }
}
