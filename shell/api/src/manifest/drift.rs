//! The dry run of a caller who may only read. It must not reveal a secret, confirm a guess of one, or make the broker contact
//! a server or open a file of the caller's choice.

use super::format::{Kind, Resource, Spec};
use super::schema::is_tls_key;
use super::services::{APPROVED, LOCKED, normal};
use mast_config::secret::holds_secret;

/// The keys that hold a user's, account's or token's credential.
const CREDENTIALS: [&str; 4] = ["password", "hash", "secret", "digest"];

/// The resource with the stored secrets in place of its own.
pub(super) fn with_stored_secrets(kind: Kind, resource: &Resource, stored: &Spec) -> Resource {
    let mut result = resource.clone();
    let Some(spec) = &mut result.spec else { return result };
    if let Some(key) = kind.hash_key() {
        spec.retain(|key, _| !CREDENTIALS.contains(&key.as_str()));
        result.keep = Vec::from_iter(stored.contains_key(key).then(|| key.to_owned()));
    } else if kind.has_settings() {
        let secrets =
            spec.extract_if(.., |key, _| stored.get(key).is_some_and(|value| holds_secret(key, value)));
        result.keep.extend(secrets.map(|(key, _)| key));
    }
    result
}

/// The keys to compare, if the resource must not be built to find its normal form.
pub(super) fn unvalidated(kind: Kind, spec: &Spec, stored: Option<&Spec>) -> Option<Spec> {
    let mut keys = normal(spec);
    match (kind, stored) {
        (Kind::Connector | Kind::Identity, _) => {
            keys.retain(|key, value| key != APPROVED || *value != true);
            if let Some(lock) = stored.and_then(|stored| stored.get(LOCKED)) {
                keys.entry(LOCKED.to_owned()).or_insert_with(|| lock.clone());
            }
        }
        (Kind::SharedConnector, _) => {}
        (Kind::Authenticator, _) => keys.retain(|key, value| key != "enabled" || *value != true),
        (Kind::Listener, Some(stored)) => {
            keys.iter().find(|(key, value)| {
                is_tls_key(key) && value.is_string() && stored.get(*key) != Some(value)
            })?;
        }
        (Kind::Listener | Kind::Token | Kind::User | Kind::Operator | Kind::Enrollment, None) => {
            keys.retain(|key, _| !CREDENTIALS.contains(&key.as_str()))
        }
        (Kind::Service, None) => keys.retain(|key, _| !CREDENTIALS.contains(&key.as_str())),
        _ => return None,
    }
    Some(keys)
}
