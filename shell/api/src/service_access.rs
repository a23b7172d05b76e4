//! A service's secret as a token. It is accepted only on the routes that publish, and only within the service's selector and grants.

use super::sender::{ROUTES, refused};
use super::wire::{self, Caller};
use axum::extract::MatchedPath;
use axum::http::Extensions;
use mast_admin::Admin;
use mast_base::model::problem::Problem;
use mast_core::codec::Reason;
use mast_core::connector::relay::Grants;
use mast_core::time::Wall;
use mast_net::auth::BanCandidate;
use mast_net::auth::services::{LOGIN_PREFIX, ServiceLogin};

/// Whether a request's route accepts a service.
pub(super) fn is_open(extensions: &Extensions) -> bool {
    extensions.get::<MatchedPath>().is_some_and(|route| ROUTES.contains(&route.as_str()))
}

pub(super) fn only_publishing() -> Problem {
    Problem::new(403, "scope", "a service's secret can only publish and send requests", "use an API token")
}

/// The service's grants in a tenant at this moment. An unknown tenant is refused like one that is not selected.
pub(super) fn grants_in(admin: &Admin, login: &ServiceLogin, tenant: &str) -> Result<Grants, Problem> {
    if !admin.control.auth.services().is_valid(login) {
        return Err(wire::unknown());
    }
    let user = format!("{LOGIN_PREFIX}{}", login.name);
    let candidate = BanCandidate { user: Some(&user), ..BanCandidate::default() };
    if admin.control.auth.bans.find(&candidate, Wall(admin.now())).is_some() {
        return Err(Problem::new(403, "denied", "this service is banned", "see `mast ban list`"));
    }
    let exists = admin.control.tenant(tenant).is_some();
    let state = admin.state();
    match state.service(&login.name) {
        Some(service) if exists && state.is_selected(service, tenant) => Ok(service.grants()),
        Some(_) | None => Err(Problem {
            hint: "check the tenant and the service's selector".into(),
            ..refused(Reason::NOT_AUTHORIZED)
        }),
    }
}

/// Refuses a reply without Correlation Data from a topic that a service may not receive. That can be any message of the topic.
pub(super) fn check_uncorrelated(caller: &Caller, tenant: &str, topic: &str) -> Result<(), Problem> {
    match &caller.service {
        Some(login) if !grants_in(&caller.admin, login, tenant)?.may_receive(topic) => {
            let message = "an uncorrelated reply needs a Response Topic within the service's topics or subscribe grants";
            Err(Problem::new(403, "denied", message, "grant that topic, or omit uncorrelated"))
        }
        Some(_) | None => Ok(()),
    }
}
