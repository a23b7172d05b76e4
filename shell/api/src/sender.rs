//! A caller that sends messages into one tenant: its identity there, the checks of its messages, and their results.

use super::service_access::grants_in;
use super::wire::{self, Caller};
use mast_admin::access::identity::Principal;
use mast_admin::node::http_clients::{Failure, HttpClient, HttpClients, Outcome, Publication};
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use mast_core::authz::Request;
use mast_core::codec::{Packet, Publish, Reason};
use mast_core::connector::relay::Grants;
use mast_core::identity::{CONSOLE_USER_PREFIX, Claims, ClientType, Identity};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::settings::Settings;
use mast_core::shard::preflight;
use mast_core::tenant::limits::TenantLimits;
use mast_runtime::accept::local::decode;
use std::sync::Arc;
use std::time::Duration;

/// The routes that send messages.
pub(super) const ROUTES: [&str; 3] =
    ["/api/v1/publish", "/api/v1/tenants/{tenant}/publish", "/api/v1/tenants/{tenant}/request"];
/// Stands for the random client ID under which rules see a caller.
pub(super) const CLIENT_ID: &str = "console-";
/// The code of the error after which a message may still be published. After any other, it is not.
pub(super) const UNCONFIRMED: &str = "unconfirmed";
/// How long messages wait for their tenant's rates and the store. The HTTP server ends a request after 30 seconds.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a waiting request checks that its caller still has access.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An application and a superuser of the tenant, so only the node's rules apply.
pub(super) fn identity(caller: &Caller, tenant: TenantId) -> Identity {
    let claims = Claims { superuser: true, ..Claims::default() };
    let prefix = if caller.service.is_some() { "" } else { CONSOLE_USER_PREFIX };
    Identity {
        claims: claims.with_client_type(Some(ClientType::Application)),
        ..Identity::new(tenant, Some(format!("{prefix}{}", caller.who).into()))
    }
}

/// What a caller may do in a tenant.
#[derive(PartialEq)]
struct Access {
    identity: Identity,
    /// Only a service has them.
    grants: Option<Grants>,
}

fn check_role(caller: &Caller) -> Result<(), Problem> {
    let principal = Principal::find(&caller.admin, &caller.credential).ok_or_else(wire::unknown)?;
    if principal.role < Role::Operator {
        let hint = "use a token or account with the role \"operator\"";
        return Err(Problem::new(403, "read_only", "this token or account is read-only", hint));
    }
    crate::lockout::check_not_suspended(caller)
}

/// Decides whether a caller may send into a tenant at this moment, and as whom. Nothing else grants a hidden client.
fn authorize(caller: &Caller, tenant: &str) -> Result<Access, Problem> {
    let grants = caller.service.as_ref().map(|login| grants_in(&caller.admin, login, tenant)).transpose()?;
    let id = caller.tenant(tenant)?;
    if grants.is_none() {
        check_role(caller)?;
    }
    if caller.admin.is_starting(tenant) {
        let message = "the tenant is starting: its plan or a shared connector is not in place yet";
        return Err(Problem::new(503, "not_published", message, "try again"));
    }
    Ok(Access { identity: identity(caller, id), grants })
}

pub(super) struct Sender<'a> {
    caller: &'a Caller,
    tenant: &'a str,
    access: Access,
    client: Arc<HttpClient>,
    settings: Settings,
    limits: TenantLimits,
}

impl<'a> Sender<'a> {
    pub fn new(caller: &'a Caller, tenant: &'a str) -> Result<Sender<'a>, Problem> {
        let access = authorize(caller, tenant)?;
        let control = &caller.admin.control;
        Ok(Sender {
            caller,
            tenant,
            client: HttpClients::get(&caller.admin, tenant, &access.identity)?,
            access,
            settings: mast_config::core_settings::settings_of(&control.config()),
            limits: control.limits_of(tenant),
        })
    }

    pub fn client(&self) -> &HttpClient {
        &self.client
    }

    /// Fails if the caller no longer has the access with which its request began.
    pub fn recheck(&self) -> Result<(), Problem> {
        if authorize(self.caller, self.tenant)? == self.access {
            return Ok(());
        }
        Err(Problem::new(403, "denied", "the caller's permissions changed during the request", "try again"))
    }

    /// Returns once [`Sender::recheck`] fails.
    pub async fn access_lost(&self) -> Problem {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(problem) = self.recheck() {
                return problem;
            }
        }
    }

    /// Checks an encoded PUBLISH for anything that would close the connection, which other requests share.
    pub fn check(&self, packet: Vec<u8>) -> Result<Publication, Problem> {
        let Some(Packet::Publish(publish)) = decode(&packet) else { return Err(super::publish::not_mqtt()) };
        // Permissions apply to the topic on which a delayed publish arrives.
        let target = Publish { topic: self.settings.split_delay(publish.topic).1, ..publish };
        if self.access.grants.as_ref().is_some_and(|grants| !grants.may_publish(target.topic)) {
            return Err(Problem {
                hint: "check the service's publish grants".into(),
                ..refused(Reason::NOT_AUTHORIZED)
            });
        }
        preflight::check(&self.settings, &self.limits, &publish).map_err(|violation| {
            let problem = refused(violation.reason);
            Problem { message: format!("{}: {}", problem.message, violation.why), ..problem }
        })?;
        let tenant = self.access.identity.tenant;
        if preflight::is_reserved(&self.caller.admin.control.shard_config(), tenant, &target) {
            let what = "the message was refused: its topic is reserved for the broker";
            return Err(Problem::new(403, "not_published", what, "choose another topic").at("topic"));
        }
        // A shard would drop it without a response.
        if publish.qos == QoS::AtMostOnce && !self.is_allowed(&target) {
            return Err(refused(Reason::NOT_AUTHORIZED));
        }
        Ok(Publication::new(packet))
    }

    fn is_allowed(&self, publish: &Publish<'_>) -> bool {
        let request = Request::publish(publish.topic, publish.qos, publish.retain);
        let permissions = self.caller.admin.control.permissions_of(&self.access.identity, CLIENT_ID);
        permissions.is_some_and(|permissions| permissions.check(&request).allowed)
    }

    /// Publishes in order, and returns a result for each message.
    pub async fn publish(&self, publications: &[Publication]) -> Vec<Result<(), Problem>> {
        let not_sent = tokio::select! {
            _ = tokio::time::timeout(PUBLISH_TIMEOUT, self.client.publish(publications)) => not_sent_in_time(),
            problem = self.access_lost() => problem,
        };
        let results = publications.iter().map(Publication::finish);
        results.map(|result| result.map_err(|failure| explain(failure, &not_sent))).collect()
    }
}

/// Counts the result of a message that a caller has submitted.
pub(super) fn count(caller: &Caller, problem: Option<&Problem>) {
    caller.admin.http_clients.count(match problem {
        None => Outcome::Published,
        Some(problem) if problem.code == UNCONFIRMED => Outcome::Unconfirmed,
        Some(_) => Outcome::Refused,
    });
}

pub(super) fn not_sent_in_time() -> Problem {
    let message = "the message was not published, because its turn did not come in time";
    Problem::new(503, "not_published", message, "check the tenant's publish rates and /readyz, and try again")
}

/// `not_sent` is the reason for which the request has stopped sending.
pub(super) fn explain(failure: Failure, not_sent: &Problem) -> Problem {
    match failure {
        Failure::Refused(reason) => refused(reason),
        Failure::NotSent => not_sent.clone(),
        Failure::Unconfirmed => Problem::new(
            503,
            UNCONFIRMED,
            "the message was not acknowledged; it may still be published",
            "check the tenant's publish rates and /readyz; repeating the message can deliver it twice",
        ),
    }
}

pub(super) fn refused(reason: Reason) -> Problem {
    let (status, hint) = match reason {
        Reason::NOT_AUTHORIZED => (403, "check the topic and the node's rules"),
        Reason::PACKET_TOO_LARGE => (413, "send a smaller message"),
        Reason::QUOTA_EXCEEDED => (429, "check the tenant's limits and the store's free space"),
        Reason::SERVER_UNAVAILABLE
        | Reason::SERVER_BUSY
        | Reason::USE_ANOTHER_SERVER
        | Reason::UNSPECIFIED_ERROR
        | Reason::IMPLEMENTATION_SPECIFIC_ERROR => (503, "try again, or use another edge"),
        _ => (422, "check the message against the tenant's limits"),
    };
    Problem::new(
        status,
        "not_published",
        format!("the message was refused: {} ({:#04x})", reason.name(), reason.0),
        hint,
    )
}
