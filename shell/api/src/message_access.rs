//! Decides which stored messages a caller may read or delete. Every route that returns or removes messages asks here.
//!
//! A caller has the permissions of its MQTT connection in the console, so the node rules apply.

use crate::sender::{self, CLIENT_ID};
use crate::wire::Caller;
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use mast_core::authz::{Principal, Request};
use mast_core::declared::anchor_id;
use mast_core::identity::CONNECTOR_PREFIX;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::message::QoS;
use std::sync::Arc;

pub(super) struct MessageAccess(Principal);

fn denied(action: &str) -> Problem {
    Problem::new(
        403,
        "denied",
        format!("a node rule does not let this caller {action} this topic"),
        "check the node's rules",
    )
}

impl MessageAccess {
    fn new(
        caller: &Caller,
        tenant: TenantId,
        principal: Option<Principal>,
    ) -> Result<MessageAccess, Problem> {
        let registry = caller.admin.control.registry();
        let (mut principal, name) =
            principal.zip(registry.name(tenant)).ok_or_else(|| Problem::missing("tenant"))?;
        principal.withhold(mast_admin::jobs::erasures::active_in(&caller.admin.state(), name).into());
        Ok(MessageAccess(principal))
    }

    pub fn of(caller: &Caller, tenant: TenantId) -> Result<MessageAccess, Problem> {
        let principal = caller.admin.control.permissions_of(&sender::identity(caller, tenant), CLIENT_ID);
        MessageAccess::new(caller, tenant, principal)
    }

    /// The messages that a connector may be sent.
    pub fn of_connector(caller: &Caller, tenant: TenantId, name: &str) -> Result<MessageAccess, Problem> {
        let principal = mast_admin::resources::connectors::permissions(&caller.admin, tenant, name);
        MessageAccess::new(caller, tenant, principal)
    }

    pub fn may_read(&self, message: &Message) -> bool {
        self.0.may_read(message.topic(), message.stored_props())
    }

    pub fn may_read_topic(&self, topic: &str) -> bool {
        self.0.check_topic(topic).allowed
    }

    pub fn may_read_everything(&self) -> bool {
        self.0.reads_everything()
    }

    /// Removes the messages that may not be read, and returns the number of those that rules deny.
    pub fn withhold(&self, messages: &mut Vec<Arc<Message>>) -> u64 {
        messages.retain(|message| !self.0.is_erased(message.topic(), message.stored_props()));
        messages.extract_if(.., |message| !self.may_read(message)).count() as u64
    }

    pub fn check_read(&self, topic: &str) -> Result<(), Problem> {
        if self.may_read_topic(topic) { Ok(()) } else { Err(denied("read")) }
    }

    /// Deleting a retained message is a publish.
    pub fn check_retained_delete(&self, topic: &str) -> Result<(), Problem> {
        let verdict = self.0.check(&Request::publish(topic, QoS::AtLeastOnce, true));
        if verdict.allowed { Ok(()) } else { Err(denied("publish to")) }
    }
}

/// A connector's sessions hold its backlog and its dead letters, which only an admin may delete.
pub(super) fn check_queue_delete(caller: &Caller, client: &str) -> Result<(), Problem> {
    crate::ownership::check_session(caller, client)?;
    if mast_core::identity::is_service_session(client) {
        return Err(Problem::new(
            409,
            "service",
            "this session belongs to a service",
            "the operator can purge its group, or change the service",
        ));
    }
    if let Some(tenant) = &caller.tenant {
        let state = caller.admin.state();
        if state
            .plan_of(tenant)
            .is_some_and(|plan| plan.groups.keys().any(|group| anchor_id(group) == client))
        {
            return Err(crate::plans::owned_by_plan("the group that this session keeps"));
        }
    }
    if client.starts_with(CONNECTOR_PREFIX) && caller.role < Role::Admin {
        let hint = "use a token or account with the role \"admin\"";
        return Err(Problem::new(403, "role", "an operator cannot delete a connector's messages", hint));
    }
    Ok(())
}
