//! Applies tenants' identity settings, and keeps their claims on host names, issuers and CAs.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::tenant_identity::{ClaimObject, IdentityObject, hex, sha256};
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::destinations::Destination;
use mast_config::tenant_identity::{InvalidSetting, Part};
use mast_core::time::Wall;
use mast_net::auth::tenant_identity::{Prepared, Resolver};
use mast_net::egress::reach::Reach;
use std::sync::Arc;

impl IdentityObject {
    /// Whether it is a host name that awaits approval.
    pub fn is_pending(&self) -> bool {
        self.part == Part::Host && !self.approved
    }

    /// Validates the settings. Call it where it may block.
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
        let entries = config.iter().flat_map(|config| &config.connector_limits.allow);
        let allowed = entries.filter_map(|text| Destination::parse(text));
        let reach = if unrestricted { Reach::Anywhere } else { Reach::Only(allowed.collect()) };
        Box::pin(async move { reach.resolve(&host, port).await.map_err(|failure| failure.to_string()) })
    })
}

/// The values that a part must have to itself.
pub fn claims_of(prepared: &Prepared) -> Vec<String> {
    let mut claims = match prepared {
        Prepared::Ca(ca) => ca.tls.key_digests().map(|digest| hex(&digest)).collect(),
        Prepared::Host(host) => vec![host.name.clone()],
        Prepared::Authorization(_) | Prepared::Http(_) | Prepared::Postgres(_) => Vec::new(),
        Prepared::Jwt(issuer) => vec![sha256(issuer.name().as_bytes())],
    };
    claims.sort_unstable();
    claims.dedup();
    claims
}

impl Admin {
    /// The claims of the node itself: its issuer, or its listeners' CAs.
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
            Part::Authorization | Part::Host | Part::Http | Part::Postgres => Vec::new(),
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
        self.control.auth.open_logins().check_tenant(tenant);
        if part == Part::Authorization {
            // With invalid settings, every request fails.
            let cache_ttl =
                self.control.auth.identities().authorization(tenant).map(|service| service.cache_ttl());
            self.shard_config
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
        if has_service { admin.apply_tenant_policies().await } else { Ok(()) }
    }
}

impl Resource for ClaimObject {
    async fn reconcile(_: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        Ok(())
    }
}

impl crate::Batch {
    /// Stores a part with its claims, and releases those of its `former` version that it no longer has.
    pub fn put_identity(
        &mut self,
        state: &crate::State,
        object: IdentityObject,
        former: Option<&IdentityObject>,
    ) -> Result<(), Problem> {
        let (tenant, part, claims) = (object.tenant.clone(), object.part, object.claims.clone());
        self.put(state, object)?;
        let held = former.map_or(&[][..], |former| &former.claims);
        self.release(part, held.iter().filter(|value| !claims.contains(value)));
        let mut new = claims.into_iter().filter(|value| !held.contains(value));
        new.try_for_each(|value| self.put_unaudited(ClaimObject { part, value, tenant: tenant.clone() }))
    }

    /// Deletes a part with its claims.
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
