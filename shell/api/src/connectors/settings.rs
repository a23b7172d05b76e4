//! Merges a request's settings into a connector's stored ones, and keeps their secrets from another target.

use crate::change::{describe_errors, removed_by_put};
use mast_base::model::problem::Problem;
use mast_config::ConfigErrors;
use mast_config::connector::{Connector, ConnectorKeys, is_secret, is_valid_name};
use mast_config::given::Settings;
use mast_config::secret::{self, SecretSettings};
use mast_config::selector::Selector;
use mast_connector::Target;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The most bytes of one connector's settings.
const MAX_SETTINGS_BYTES: usize = 128 << 10;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConnectorSettings {
    /// The keys of `[tenant.<name>.connector.<name>]`, except for files. A shared connector also has `tenants` and `plans`.
    /// A secret that is omitted or sent as `********` keeps its value, unless the target changes. `null` removes a key.
    pub settings: BTreeMap<String, Value>,
}

pub(super) fn check_valid_name(name: &str) -> Result<(), Problem> {
    if is_valid_name(name) {
        return Ok(());
    }
    let message = "a connector's name is 1 to 64 of A-Z, a-z, 0-9, _ and -";
    Err(Problem::invalid(message, "choose another name").at("name"))
}

fn invalid_key(key: &str, what: String, hint: &str) -> Problem {
    let mut keys = ConnectorKeys::KEYS.iter().chain(Selector::KEYS).map(|known| known.name);
    Problem { field: keys.find(|known| *known == key), ..Problem::invalid(what, hint) }
}

/// `tenant` is `None` for a shared connector.
pub(crate) fn invalid_settings(errors: &ConfigErrors, tenant: Option<&str>, name: &str) -> Problem {
    let section = tenant.map(|tenant| format!("tenant.{tenant}.")).unwrap_or_default();
    let (key, what) = describe_errors(errors, &format!("{section}connector.{name}."));
    let page = match key {
        "where" | "each" | "fields" | "tags" | "columns" | "payload" => "expressions",
        _ if tenant.is_none() => "shared-connectors",
        _ => "connectors",
    };
    invalid_key(key, what, &format!("correct the settings; docs/{page}.md describes them"))
}

/// The settings after a change. With `merge`, keys that it omits stay.
pub(crate) fn changed(former: &Settings, change: Settings, merge: bool) -> Result<Settings, Problem> {
    let mut settings = former.clone();
    settings.retain(|key, _| merge || is_secret(key));
    for (key, value) in change {
        match value {
            Value::Null => drop(settings.remove(&key)),
            value => {
                let value = secret::restored(&key, &value, former).map_err(|what| {
                    invalid_key(&key, what, "send the secret itself, or leave the key out")
                })?;
                settings.insert(key, value);
            }
        }
    }
    Ok(settings)
}

/// Checks the certificates and credentials.
pub(super) fn check_target(target: &Target) -> Result<(), Problem> {
    target.check().map_err(|failure| {
        let message = failure.to_string();
        invalid_key(message.split(':').next().unwrap_or_default(), message.clone(), "correct the settings")
    })
}

/// Whether both would give their secrets to the same servers.
pub(super) fn has_same_destination(a: &Connector, b: &Connector) -> bool {
    a.addresses == b.addresses
        && a.keys.ca == b.keys.ca
        && a.keys.verify_host == b.keys.verify_host
        && a.keys.tls_allow == b.keys.tls_allow
        && a.token_endpoint == b.token_endpoint
}

/// The settings after a request.
pub(super) struct Revised {
    settings: Settings,
    /// The keys whose values the request has given itself.
    sent: BTreeSet<String>,
}

impl Revised {
    /// `former` is `None` for a new connector.
    pub fn new(former: Option<&SecretSettings>, change: Settings, merge: bool) -> Result<Revised, Problem> {
        if former.is_none() && merge {
            return Err(Problem::missing("connector"));
        }
        let given = change.iter().filter(|(key, value)| !secret::has_mask(key, value));
        let sent = given.map(|(key, _)| key.clone()).collect();
        let empty = Settings::new();
        let settings = changed(former.map_or(&empty, SecretSettings::expose), change, merge)?;
        if json!(settings).to_string().len() > MAX_SETTINGS_BYTES {
            return Err(Problem::invalid("the settings exceed 128 KiB", "use fewer routes or certificates"));
        }
        Ok(Revised { settings, sent })
    }

    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// For a change of the target. Otherwise a secret could be read by pointing the connector at one's own server.
    pub fn refuse_stored_secrets(&self) -> Result<(), Problem> {
        let mut kept = self.settings.iter().filter(|(key, _)| !self.sent.contains(*key));
        match kept.find(|(key, value)| secret::holds_secret(key, value)) {
            Some((key, _)) => Err(invalid_key(
                key,
                format!("the target changes, so the stored value of {key} is not reused"),
                "send it again, or remove it: with null in the API, or with KEY= on the command line",
            )),
            None => Ok(()),
        }
    }
}

/// A warning for each stored key that a request has removed without naming it.
pub(super) fn removal_warnings(
    former: Option<&SecretSettings>,
    current: &SecretSettings,
    sent: &BTreeSet<String>,
) -> Vec<String> {
    let keys = former.into_iter().flat_map(|former| former.keys());
    let removed = keys.filter(|key| !current.expose().contains_key(*key) && !sent.contains(*key));
    removed.map(|key| removed_by_put(key)).collect()
}
