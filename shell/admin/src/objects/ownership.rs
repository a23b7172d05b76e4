//! Decides whether a connector or an identity part belongs to its tenant, or is *locked* because it is the operator's.
//!
//! The lock is a field of the object, so it is stored, backed up and deleted with it. An object of an earlier release has no
//! such field. It counts as locked if the operator chose its destination and it holds a secret.

use super::connectors::ConnectorObject;
use super::tenant_identity::IdentityObject;
use mast_base::model::records::{FORMAT, LOCKED_FORMAT, Object};
use mast_base::model::scope::Scope;
use mast_config::secret::{SecretSettings, holds_secret};
use mast_config::tenant_identity::Part;
use serde_json::Value;

/// Who manages an object. Its [`Scope`] says where it applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The tenant that the object is in.
    Tenant,
    Operator,
}

impl Owner {
    /// Whether a caller that can see the object may also manage it.
    pub fn admits(self, caller: Scope<'_>) -> bool {
        match self {
            Owner::Tenant => true,
            Owner::Operator => caller == Scope::Global,
        }
    }
}

/// An object in a tenant that can belong to the operator.
pub trait Lockable: Object + Send + 'static {
    /// `None` if the lock is derived from the other fields.
    fn stored_lock(&self) -> Option<bool>;

    fn set_lock(&mut self, lock: Option<bool>);

    fn secret_settings(&self) -> &SecretSettings;

    /// Whether the operator chose or approved its destination.
    fn is_trusted(&self) -> bool;

    /// Whether a tenant that edits it could act with the credentials or the network access of its creator.
    fn lends_access(&self) -> bool;

    fn is_locked(&self) -> bool {
        self.stored_lock()
            .unwrap_or_else(|| self.is_trusted() && self.lends_access() && has_secret(self.secret_settings()))
    }

    fn owner(&self) -> Owner {
        if self.is_locked() { Owner::Operator } else { Owner::Tenant }
    }
}

fn has_secret(settings: &SecretSettings) -> bool {
    settings.expose().iter().any(|(key, value)| holds_secret(key, value))
}

/// Whether an object is locked after a change by the operator that does not name the lock.
///
/// A new secret locks it. Otherwise a tenant could obtain the use of that secret by creating the name first.
pub fn is_locked_after_change<T: Lockable>(former: Option<&T>, object: &T) -> bool {
    let Some(former) = former else { return object.lends_access() };
    let before = former.secret_settings().expose();
    let is_new_secret =
        |(key, value): (&String, &Value)| holds_secret(key, value) && before.get(key) != Some(value);
    former.is_locked()
        || (object.lends_access() && object.secret_settings().expose().iter().any(is_new_secret))
}

/// The format of a record with this lock. A release that would ignore the lock refuses the record.
pub(crate) fn record_format(lock: Option<bool>) -> u8 {
    if lock == Some(true) { LOCKED_FORMAT } else { FORMAT }
}

impl Lockable for ConnectorObject {
    fn stored_lock(&self) -> Option<bool> {
        self.locked
    }

    fn set_lock(&mut self, lock: Option<bool>) {
        self.locked = lock;
    }

    fn secret_settings(&self) -> &SecretSettings {
        &self.settings
    }

    fn is_trusted(&self) -> bool {
        self.trusted
    }

    fn lends_access(&self) -> bool {
        true
    }
}

impl Lockable for IdentityObject {
    fn stored_lock(&self) -> Option<bool> {
        self.locked
    }

    fn set_lock(&mut self, lock: Option<bool>) {
        self.locked = lock;
    }

    fn secret_settings(&self) -> &SecretSettings {
        &self.settings
    }

    fn is_trusted(&self) -> bool {
        self.approved
    }

    fn lends_access(&self) -> bool {
        match self.part {
            // The settings determine the method and the body of each request.
            Part::Authorization | Part::Http => true,
            // They also determine the query.
            Part::Postgres => true,
            Part::Jwt => has_secret(&self.settings),
            // A host's key serves only a name that the operator has approved.
            Part::Ca | Part::Host => false,
        }
    }
}
