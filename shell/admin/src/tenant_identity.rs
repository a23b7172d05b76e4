//! The stored form of tenants' identity settings, and of their exclusive claims on host names, issuers and CAs.

use super::Admin;
use super::ownership::{self, Lockable};
use super::reconcile::{Cause, Resource};
use aws_lc_rs::digest::{SHA256, digest};
use mast_base::model::problem::Problem;
use mast_base::model::records::{LOCKED_FORMAT, Object};
use mast_base::task;
use mast_config::destinations::Destination;
use mast_config::secret::SecretSettings;
use mast_config::tenant_identity::{InvalidSetting, Part};
use mast_core::time::Wall;
use mast_net::auth::tenant_identity::{Prepared, Resolver};
use mast_net::egress::reach::Reach;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// The audit log shows a longer setting as its digest.
const MAX_AUDITED_BYTES: usize = 256;

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

/// One part of a tenant's identity settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdentityObject {
    #[doc(hidden)]
    pub tenant: String,
    #[doc(hidden)]
    pub part: Part,
    #[doc(hidden)]
    #[serde(serialize_with = "SecretSettings::store")]
    pub settings: SecretSettings,
    /// The global operator approved its host name, or chose its URL, so that `connectors.allow` does not apply.
    #[doc(hidden)]
    pub approved: bool,
    /// The values of its [`ClaimObject`]s.
    #[doc(hidden)]
    pub claims: Vec<String>,
    /// It belongs to the operator. Read it with [`Lockable::is_locked`], which derives an absent value.
    #[doc(hidden)]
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

impl IdentityObject {
    /// Whether it is a host name that awaits approval.
    #[doc(hidden)]
    pub fn is_pending(&self) -> bool {
        self.part == Part::Host && !self.approved
    }

    /// Validates the settings. Call it where it may block.
    #[doc(hidden)]
    pub fn prepare(&self, admin: &Arc<Admin>) -> Result<Prepared, InvalidSetting> {
        let egress = admin.control.auth.identities().egress(&self.tenant, resolver(admin, self.approved));
        Prepared::new(self.part, self.settings.expose(), egress, Wall(admin.now()))
    }
}

/// Applies the connectors' destination rules, as they are at the time of each request.
fn resolver(admin: &Arc<Admin>, unrestricted: bool) -> Resolver {
    let admin = Arc::downgrade(admin);
    Arc::new(move |host, port| {
        let config = admin.upgrade().map(|admin| admin.control.config());
        let entries = config.iter().flat_map(|config| &config.settings().connectors.allow);
        let allowed = entries.filter_map(|text| Destination::parse(text));
        let reach = if unrestricted { Reach::Anywhere } else { Reach::Only(allowed.collect()) };
        Box::pin(async move { reach.resolve(&host, port).await.map_err(|failure| failure.to_string()) })
    })
}

/// Reserves a host name, an issuer or a CA's key for one tenant. It is a record of its own, so that a conflict is one lookup
/// in the state that a commit is conditional on, and so that a restore detects it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClaimObject {
    #[doc(hidden)]
    pub part: Part,
    /// The host name, or the SHA-256 digest of the issuer or key.
    #[doc(hidden)]
    pub value: String,
    #[doc(hidden)]
    pub tenant: String,
    #[serde(skip)]
    pub(super) attachment: super::released::later_tables::Attachment,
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

/// The values that a part must have to itself.
pub fn claims_of(prepared: &Prepared) -> Vec<String> {
    let mut claims = match prepared {
        Prepared::Ca(ca) => ca.tls.key_digests().map(|digest| hex(&digest)).collect(),
        Prepared::Host(host) => vec![host.name.clone()],
        Prepared::Authorization(_) | Prepared::Http(_) => Vec::new(),
        Prepared::Jwt(issuer) => vec![sha256(issuer.name().as_bytes())],
    };
    claims.sort_unstable();
    claims.dedup();
    claims
}

impl Admin {
    /// The claims of the node itself: its issuer, or its listeners' CAs.
    #[doc(hidden)]
    pub fn own_claims(&self, part: Part) -> Vec<String> {
        match part {
            Part::Ca => {
                let keys = self.tls_listeners().flat_map(|(_, tls)| tls.client_ca_keys());
                keys.map(|key| sha256(&key)).collect()
            }
            Part::Jwt => {
                let tokens = self.control.auth.tokens();
                tokens
                    .iter()
                    .filter_map(|tokens| tokens.issuer())
                    .map(|name| sha256(name.as_bytes()))
                    .collect()
            }
            Part::Authorization | Part::Host | Part::Http => Vec::new(),
        }
    }

    /// Activates a stored part, or deactivates it if it is gone, invalid or not approved. Call it where it may block.
    fn apply_identity(self: &Arc<Admin>, tenant: &str, part: Part) {
        let (stored, revision) = self
            .state()
            .get::<IdentityObject>(&[tenant, part.name()])
            .map(|stored| (stored.value.clone(), stored.revision))
            .unzip();
        let prepared = stored.filter(|object| !object.is_pending()).and_then(|object| {
            let log = |error: &InvalidSetting| {
                mast_base::error!(tenant, part = part.name(), %error, "invalid stored identity settings; not using them");
            };
            object.prepare(self).inspect_err(log).ok()
        });
        self.control.auth.identities().set(tenant, part, prepared);
        if part == Part::Authorization {
            // With invalid settings, every request fails.
            let cache_ttl =
                self.control.auth.identities().authorization(tenant).map(|service| service.cache_ttl());
            self.shard_options
                .set_service(tenant, revision.map(|revision| (revision, cache_ttl.unwrap_or_default())));
        }
    }
}

impl Resource for IdentityObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let names = match cause {
            Cause::Startup => admin.state().identities.keys().cloned().collect(),
            Cause::TenantDeleted(tenant) => {
                Part::ALL.map(|part| vec![tenant.to_owned(), part.name().to_owned()]).into()
            }
            _ => cause.changed::<Self>(),
        };
        if names.is_empty() {
            return Ok(());
        }
        let has_service =
            names.iter().any(|name| name.last().is_some_and(|part| part == Part::Authorization.name()));
        let shared = Arc::clone(admin);
        let apply = move || {
            for name in names {
                if let [tenant, part] = &name[..]
                    && let Some(part) = Part::parse(part)
                {
                    shared.apply_identity(tenant, part);
                }
            }
        };
        task::spawn_blocking(apply).await.map_err(|_| Problem::slow())?;
        if has_service { admin.apply_shard_options().await } else { Ok(()) }
    }
}

impl Resource for ClaimObject {
    async fn reconcile(_: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        Ok(())
    }
}

impl super::Batch {
    /// Stores a part with its claims, and releases those of its `former` version that it no longer has.
    #[doc(hidden)]
    pub fn put_identity(
        &mut self,
        state: &super::State,
        object: IdentityObject,
        former: Option<&IdentityObject>,
    ) -> Result<(), Problem> {
        let (tenant, part, claims) = (object.tenant.clone(), object.part, object.claims.clone());
        self.put(state, object)?;
        let held = former.map_or(&[][..], |former| &former.claims);
        self.release(part, held.iter().filter(|value| !claims.contains(value)));
        let mut new = claims.into_iter().filter(|value| !held.contains(value));
        new.try_for_each(|value| {
            self.put_unaudited(ClaimObject {
                part,
                value,
                tenant: tenant.clone(),
                attachment: Default::default(),
            })
        })
    }

    /// Deletes a part with its claims.
    #[doc(hidden)]
    pub fn delete_identity(&mut self, object: &IdentityObject) {
        self.delete(object);
        self.release(object.part, object.claims.iter());
    }

    fn release<'a>(&mut self, part: Part, claims: impl Iterator<Item = &'a String>) {
        claims.for_each(|value| {
            self.delete_unaudited::<ClaimObject>(vec![part.name().to_owned(), value.clone()])
        });
    }
}
