//! Recognizes the passwords, tokens and other secrets that were replaced or revoked, so that older files do not bring them back.

use super::format::Kind;
use mast_admin::Admin;
use mast_admin::state::Kind as StoredKind;
use mast_base::model::excerpt::Excerpt;
use mast_base::model::records::{UserObject, fingerprint};
use serde_json::json;
use std::any::Any;

pub(super) const MISTAKE: &str = "this secret was replaced or revoked after the file was written; run `mast export --force` for the \
                                  current state, or use a new secret";

/// Whether the audit log has a change that took the secret with this fingerprint from the object.
fn is_in_audit_log<T: StoredKind>(admin: &Admin, object: &T, fingerprint: &str) -> bool {
    let name = format!("{}/{}", T::KIND, object.name().join("/"));
    // A shortened excerpt has only text.
    let has_it = |excerpt: Option<&Excerpt>| json!(excerpt).to_string().contains(fingerprint);
    let state = admin.state();
    let mut records = state.audit.values().map(|stored| &stored.value);
    records.any(|record| {
        record.object == name && has_it(record.before.as_ref()) && !has_it(record.after.as_ref())
    })
}

/// Whether `wanted` has a secret that it had earlier, and has lost. As in a restore, a deleted user or service can return.
pub(super) fn has_withdrawn_secret<T: StoredKind + 'static>(
    admin: &Admin,
    kind: Kind,
    wanted: &T,
    stored: Option<&T>,
) -> bool {
    if kind.hash_key().is_none() || (stored.is_none() && matches!(kind, Kind::User | Kind::Service)) {
        return false;
    }
    // Users keep their own list, because a fleet's new passwords can exceed the audit log.
    if let Some((wanted, stored)) = as_user(wanted).zip(stored.and_then(as_user)) {
        return wanted.hash != stored.hash && stored.replaced_hashes.contains(&fingerprint(&wanted.hash));
    }
    let fingerprint_of = |object: &T| object.shown()["fingerprint"].as_str().map(str::to_owned);
    fingerprint_of(wanted).is_some_and(|own| {
        stored.and_then(fingerprint_of).as_ref() != Some(&own) && is_in_audit_log(admin, wanted, &own)
    })
}

fn as_user<T: 'static>(object: &T) -> Option<&UserObject> {
    (object as &dyn Any).downcast_ref()
}
