//! Stored records of the console: roles, operator accounts, logins and branding.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::model::records::{Object, TokenObject, fingerprint};

/// What a caller may do within its scope. Each role includes those before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads everything and subscribes.
    Viewer,
    /// Also acts on clients and messages, and drains edges.
    Operator,
    /// Also changes settings and credentials.
    Admin,
}

impl TokenObject {
    pub const fn role(&self) -> Role {
        match (self.read_only, self.operator) {
            (false, _) => Role::Admin,
            (true, true) => Role::Operator,
            (true, false) => Role::Viewer,
        }
    }
}

/// An account with a password.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OperatorObject {
    /// `name`, or `tenant:name`.
    pub id: String,
    pub hash: String,
    pub role: Role,
    pub created: u64,
}

impl Object for OperatorObject {
    const KIND: &'static str = "operator";

    fn name(&self) -> Vec<String> {
        vec![self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.id.split_once(':').map(|(tenant, _)| tenant)
    }

    fn shown(&self) -> Value {
        // These hashes may lack a salt, so their fingerprint would confirm a guessed password.
        let fingerprint = (!self.hash.starts_with("$sha")).then(|| fingerprint(&self.hash));
        json!({ "id": self.id, "role": self.role, "fingerprint": fingerprint })
    }
}

/// The credential behind a login. Revoking the credential ends the login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LoginSource {
    Token {
        id: String,
    },
    Password {
        id: String,
        hash_digest: String,
    },
    /// `mapping` is the entry of `oidc.roles` that applied.
    Oidc {
        name: String,
        mapping: String,
        /// The value of `oidc.issuer` at the login. Releases up to 0.1.3 did not store it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        issuer: Option<String>,
    },
}

/// A browser's login, named by the digest of its cookie.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoginObject {
    pub digest: String,
    pub source: LoginSource,
    pub tenant: Option<String>,
    pub expires: u64,
}

impl Object for LoginObject {
    const KIND: &'static str = "login";

    fn name(&self) -> Vec<String> {
        vec![self.digest.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }
}

/// The console's appearance. An absent field selects the default.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BrandingObject {
    pub name: Option<String>,
    /// A base64 `data:` URL of a PNG, JPEG, WebP or SVG image of up to 128 KiB.
    pub logo: Option<String>,
    /// `#rrggbb`.
    pub color: Option<String>,
}

impl Object for BrandingObject {
    const KIND: &'static str = "branding";

    fn name(&self) -> Vec<String> {
        Vec::new()
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}
