//! The stored form of tenants' identity settings, and of their exclusive claims on host names, issuers and CAs.

use super::ownership::{self, Lockable};
use aws_lc_rs::digest::{SHA256, digest};
use mast_base::model::records::{LOCKED_FORMAT, Object};
use mast_config::secret::SecretSettings;
use mast_config::tenant_identity::Part;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The audit log shows a longer setting as its digest.
const MAX_AUDITED_BYTES: usize = 256;

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

/// One part of a tenant's identity settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdentityObject {
    pub tenant: String,
    pub part: Part,
    #[serde(serialize_with = "SecretSettings::store")]
    pub settings: SecretSettings,
    /// The global operator approved its host name, or chose its URL, so that `connectors.allow` does not apply.
    pub approved: bool,
    /// The values of its [`ClaimObject`]s.
    pub claims: Vec<String>,
    /// It belongs to the operator. Read it with [`Lockable::is_locked`], which derives an absent value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locked: Option<bool>,
}

impl Object for IdentityObject {
    const KIND: &'static str = "identity";
    const NEWEST_FORMAT: u8 = LOCKED_FORMAT;

    fn record_format(&self) -> u8 {
        ownership::record_format(self.locked)
    }

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.part.name().to_owned()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }

    fn shown(&self) -> Value {
        let mut settings = self.settings.masked();
        for value in settings.values_mut() {
            if let Some(text) = value.as_str().filter(|text| text.len() > MAX_AUDITED_BYTES) {
                *value = json!(format!("sha256:{}", sha256(text.as_bytes())));
            }
        }
        json!({
            "locked": self.is_locked(),
            "tenant": self.tenant,
            "name": self.part,
            "settings": settings,
            "approved": self.approved,
        })
    }
}

/// Reserves a host name, an issuer or a CA's key for one tenant. It is a record of its own, so that a conflict is one lookup
/// in the state that a commit is conditional on, and so that a restore detects it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClaimObject {
    pub part: Part,
    /// The host name, or the SHA-256 digest of the issuer or key.
    pub value: String,
    pub tenant: String,
}

impl Object for ClaimObject {
    const KIND: &'static str = "claim";

    fn name(&self) -> Vec<String> {
        vec![self.part.name().to_owned(), self.value.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}
