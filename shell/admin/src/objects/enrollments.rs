//! The stored form of enrollments, and of what they leave behind. See docs/enrollment.md.

use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Stands for the tenant in the key of a factory enrollment. No tenant can have this name.
const FACTORY: &str = "_global";

/// A code with which devices create their own users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentObject {
    /// `None` for a factory code, which enrolls each serial number into the tenant that it is assigned to.
    pub tenant: Option<String>,
    pub name: String,
    pub description: String,
    /// SHA-256 of the code, in hexadecimal digits.
    pub digest: String,
    /// The most devices that it enrolls.
    pub uses: Option<u64>,
    pub used: u64,
    /// Milliseconds since the epoch.
    pub expires: Option<u64>,
    /// Each new user gets these groups and attributes.
    pub groups: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    pub created: u64,
}

impl EnrollmentObject {
    /// The name under which an enrollment is stored.
    pub fn key<'a>(tenant: Option<&'a str>, name: &'a str) -> [&'a str; 2] {
        [tenant.unwrap_or(FACTORY), name]
    }

    /// The uses of a new code that names none. A factory code is limited by its assignments instead.
    pub fn default_uses(tenant: Option<&str>) -> Option<u64> {
        tenant.map(|_| 1)
    }

    pub fn is_used_up(&self) -> bool {
        self.uses.is_some_and(|uses| self.used >= uses)
    }

    pub fn has_expired(&self, now: u64) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }
}

fn without_digest(object: &impl Serialize) -> Value {
    let mut value = serde_json::to_value(object).unwrap_or_default();
    if let Some(fields) = value.as_object_mut() {
        fields.remove("digest");
    }
    value
}

impl Object for EnrollmentObject {
    const KIND: &'static str = "enrollment";

    fn name(&self) -> Vec<String> {
        EnrollmentObject::key(self.tenant.as_deref(), &self.name).map(str::to_owned).into()
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    fn shown(&self) -> Value {
        let mut shown = without_digest(self);
        shown["fingerprint"] = mast_base::model::records::fingerprint(&self.digest).into();
        shown
    }
}

/// Assigns a serial number of a factory enrollment to a tenant. It outlasts the enrollment, because an enrolled device may
/// keep logging in with the code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SerialObject {
    pub enrollment: String,
    pub serial: String,
    pub tenant: String,
    /// It enrolls no further device, even if the user is deleted.
    pub is_used: bool,
}

impl Object for SerialObject {
    const KIND: &'static str = "serial";

    fn name(&self) -> Vec<String> {
        vec![self.enrollment.clone(), self.serial.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

/// Records which code has created a user. It is stored and deleted in the same commit as that user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledObject {
    pub tenant: String,
    pub user: String,
    pub enrollment: String,
    pub digest: String,
}

impl Object for EnrolledObject {
    const KIND: &'static str = "enrolled";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.user.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }

    fn shown(&self) -> Value {
        without_digest(self)
    }
}
