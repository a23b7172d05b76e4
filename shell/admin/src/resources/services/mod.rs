//! Applies services. [`membership`](super::membership) keeps their groups in the selected tenants, and `connection` runs the relay
//! of each login.

mod connection;
pub mod dead_letters;
mod links;
mod logins;
mod recent_tenants;
mod socket;
mod statistics;

pub use statistics::Services;

use crate::Admin;
use crate::access::tokens;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::services::{ServiceGroupObject, ServiceObject};
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::service::ServiceKeys;
use std::sync::Arc;

pub const MAX_SERVICES: usize = 100;

/// The digest that settings give, directly or as a secret.
pub fn digest_in(keys: &ServiceKeys) -> Option<String> {
    keys.secret
        .as_deref()
        .map(tokens::digest_of)
        .or_else(|| keys.digest.as_deref().map(str::to_ascii_lowercase))
}

fn apply_logins(admin: &Admin) {
    // A reload does not take the change lock, and must not restore a secret that a change has just replaced.
    let _order = lock(&admin.services.login_lock);
    let config = admin.control.config();
    let state = admin.state();
    let digests = state.services().filter_map(|service| {
        let digest = match config.services.get(&service.name) {
            Some(of_file) => digest_in(&of_file.keys),
            None => service.digest.clone(),
        };
        Some((service.name.clone(), digest?))
    });
    admin.control.auth.set_services(digests.collect());
}

impl Resource for ServiceObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause == Cause::Startup {
            let weak = Arc::downgrade(admin);
            admin.control.auth.services().set_handler(move |connection| {
                if let Some(admin) = weak.upgrade() {
                    mast_base::task::spawn(logins::accept(admin, connection));
                }
            });
            for tenant in admin.control.tenant_names() {
                let must_wait = admin.state().lacks_service_group(&tenant);
                if must_wait {
                    admin.control.acceptor().authenticator.hold_tenant(&tenant);
                }
            }
        }
        apply_logins(admin);
        for service in cause.deleted::<Self>(admin).into_iter().flatten() {
            mast_base::task::spawn(dead_letters::discard_all(Arc::clone(admin), service));
        }
        admin.control.note_change();
        if cause.changed::<Self>().is_empty() { Ok(()) } else { admin.apply_tenant_policies().await }
    }
}

impl Resource for ServiceGroupObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause.changed::<Self>().is_empty() {
            return Ok(());
        }
        admin.control.note_change();
        admin.apply_tenant_policies().await
    }
}

/// The alarms' texts for the services that have recently left messages unacknowledged, or got dead letters, on this node.
pub fn warnings(admin: &Admin) -> Vec<String> {
    let names = Vec::from_iter(admin.state().services().map(|service| service.name.clone()));
    let now = admin.clock.mono();
    let timeouts = names.iter().filter_map(|name| admin.services.timeout_warning(name, now));
    let letters = names.iter().filter_map(|name| admin.services.dead_letters(name)?.warning(name, now));
    timeouts.chain(letters).collect()
}

/// Checks that a service of this name can be created. Call it only within [`Admin::change`].
pub fn check_new(admin: &Admin, name: &str) -> Result<(), Problem> {
    if admin.state().services().count() >= MAX_SERVICES {
        return Err(Problem::invalid(
            format!("a broker can have {MAX_SERVICES} services"),
            "delete one first",
        ));
    }
    let tenants = Vec::from_iter(
        admin
            .state()
            .service_groups()
            .filter(|group| group.service == name)
            .map(|group| group.tenant.clone()),
    );
    if tenants.iter().any(|tenant| admin.control.tenant(tenant).is_some()) {
        let message = "the backlog of an earlier service of this name is still being dropped";
        return Err(Problem::new(409, "ending", message, "repeat the request in a few seconds"));
    }
    Ok(())
}
