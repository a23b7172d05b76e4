//! Settings that can hold secrets, and what may be shown of them.

use crate::given::Settings;
use mast_base::masking::{HIDDEN, mask_field};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use std::fmt;

/// Whether a key's whole value is a secret, in any resource.
pub fn is_secret(key: &str) -> bool {
    matches!(key, "headers" | "secret" | "key_pem")
        || crate::connector::ConnectorKeys::KEYS.iter().any(|known| known.name == key && known.secret())
}

/// What may be shown of a setting.
pub fn masked(key: &str, value: &Value) -> Value {
    if is_secret(key) { HIDDEN.into() } else { mask_field(key, value) }
}

/// Whether a setting is a secret, or contains one.
pub fn holds_secret(key: &str, value: &Value) -> bool {
    is_secret(key) || mask_field(key, value) != *value
}

fn items(value: &Value) -> Vec<Option<&str>> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().map(|item| item.as_str().map(str::trim)).collect()
}

/// Whether a value that was sent has a mask in place of a secret.
pub fn has_mask(key: &str, value: &Value) -> bool {
    let is_masked = |text: &str| match key {
        _ if text == HIDDEN => true,
        "body" => text.contains(HIDDEN),
        _ => !is_secret(key) && text.contains(HIDDEN) && (text.contains("://") || text.contains("-----")),
    };
    items(value).into_iter().flatten().any(is_masked)
}

/// The value to store for one that was sent. A setting that returns as it was shown keeps its stored value.
///
/// # Errors
/// It has a mask that stands for nothing.
pub fn restored(key: &str, sent: &Value, stored: &Settings) -> Result<Value, String> {
    if !has_mask(key, sent) {
        return Ok(sent.clone());
    }
    match stored.get(key) {
        None => Err(format!("{HIDDEN} stands for a stored secret, but {key} has no stored value")),
        Some(value) if items(sent) == [Some(HIDDEN)] || items(sent) == items(&masked(key, value)) => {
            Ok(value.clone())
        }
        Some(_) => Err(format!(
            "{HIDDEN} can only stand for the whole stored value; to change {key}, send it with its secret"
        )),
    }
}

/// Settings that are masked whenever they are printed or serialized. Only [`SecretSettings::expose`] and
/// [`SecretSettings::store`] give the secrets.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct SecretSettings(Settings);

impl SecretSettings {
    pub const fn expose(&self) -> &Settings {
        &self.0
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub fn masked(&self) -> Settings {
        self.0.iter().map(|(key, value)| (key.clone(), masked(key, value))).collect()
    }

    /// For `serialize_with` in a stored record.
    pub fn store<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl From<Settings> for SecretSettings {
    fn from(settings: Settings) -> SecretSettings {
        SecretSettings(settings)
    }
}

impl Serialize for SecretSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.masked().serialize(serializer)
    }
}

impl fmt::Debug for SecretSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.masked().fmt(formatter)
    }
}
