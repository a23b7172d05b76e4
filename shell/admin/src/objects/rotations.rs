//! The stored form of a password rotation.

use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Times are in milliseconds since the epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RotationObject {
    pub tenant: String,
    pub user: String,
    pub previous_hash: String,
    /// The rotation ends if the user gets any other hash.
    pub hash: String,
    /// Tells the user from a later one of the same name.
    pub user_created: u64,
    pub started: u64,
    pub until: u64,
}

impl Object for RotationObject {
    const KIND: &'static str = "rotation";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.user.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }

    fn shown(&self) -> Value {
        json!({ "tenant": self.tenant, "user": self.user, "until": self.until })
    }
}
