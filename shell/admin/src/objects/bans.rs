//! The stored form of bans, revocations and suspensions.

use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_config::bans::{Ban, BanMistake, BanSpec};
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};

/// Followed by a tenant's name, this is the ID of the ban that suspends it.
pub const SUSPENSION_PREFIX: &str = "suspended-";

/// Begins the IDs of a revoked device's bans.
pub const REVOCATION_PREFIX: &str = "revoked-";

/// The API's error for a mistake in a ban.
pub fn invalid_ban((field, what): BanMistake, hint: &str) -> Problem {
    Problem::invalid(format!("{field}: {what}"), hint).at(field)
}

/// A stored ban. Exactly one of `client_id`, `user` and `address` is set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BanObject {
    pub id: String,
    /// `None`: all tenants.
    pub tenant: Option<String>,
    /// A client ID pattern, in which `*` matches any text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// An address or a network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The expiry time, in milliseconds since the epoch. `None` for a permanent ban.
    pub until: Option<u64>,
    #[serde(default)]
    pub reason: String,
}

impl Object for BanObject {
    const KIND: &'static str = "ban";

    fn name(&self) -> Vec<String> {
        vec![self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }
}

impl BanObject {
    /// Whether it revokes a device or suspends a tenant. Only a person lifts such a ban.
    pub fn is_lockout(&self) -> bool {
        self.id.starts_with(REVOCATION_PREFIX) || self.id.starts_with(SUSPENSION_PREFIX)
    }

    /// An error is not expected: the ban was validated before it was stored.
    pub(crate) fn applicable(&self) -> Option<Ban> {
        self.ban()
            .inspect_err(|problem| {
                mast_base::error!(ban = self.id, "failed to apply ban: {}", problem.message)
            })
            .ok()
    }

    pub fn as_spec(&self) -> BanSpec<'_> {
        BanSpec {
            client_id: self.client_id.as_deref(),
            user: self.user.as_deref(),
            address: self.address.as_deref(),
            reason: &self.reason,
        }
    }

    /// Converts the record to the form that authentication checks.
    ///
    /// # Errors
    /// Not exactly one of `client_id`, `user` and `address` is set, or the address is invalid.
    pub fn ban(&self) -> Result<Ban, Problem> {
        Ok(Ban {
            id: self.id.clone(),
            tenant: self.tenant.clone(),
            who: self.as_spec().target().map_err(|mistake| invalid_ban(mistake, "correct it"))?,
            until: self.until.map(Wall),
            reason: self.reason.clone(),
        })
    }
}
