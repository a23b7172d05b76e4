//! Does the work between the steps of a service's membership, on the group that holds its backlog.

use crate::Admin;
use crate::changes::propagation;
use crate::node::internal_client::ClientError;
use crate::objects::services::ServiceGroupObject;
use crate::resources::declared::create_anchor;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{GroupAction, GroupState, Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::declared::{anchor_id, service_group};
use mast_core::ids::{ShardIx, TenantId};
use mast_core::topic;
use mast_jobs::membership::{Choice, Membership, Phase, Work};

/// A tenant's group for one filter of a service.
pub(super) struct Group<'a> {
    pub admin: &'a Admin,
    pub tenant: TenantId,
    pub tenant_name: &'a str,
    pub service: &'a str,
    pub filter: &'a str,
}

impl Group<'_> {
    /// Does what the next step waits for, and returns how far it has come. Each part can be repeated.
    pub async fn work(&self, membership: Membership) -> Result<Work, Problem> {
        match (membership.choice, membership.phase) {
            (Choice::Selected, Some(Phase::Joining)) => self.join().await,
            (Choice::Excluded, Some(Phase::Leaving)) => self.leave().await,
            (Choice::Excluded, Some(Phase::Draining)) => self.drain().await,
            _ => Ok(Work::Pending),
        }
    }

    async fn join(&self) -> Result<Work, Problem> {
        let name = [self.tenant_name, self.service, self.filter];
        let stored = self.admin.state().get::<ServiceGroupObject>(&name).cloned();
        if let Some(stored) = stored
            && !stored.value.gaps.is_empty()
        {
            // Its leader can be on any edge, and skips new messages until it knows that the gap has ended.
            self.admin.apply_tenant_policies().await?;
            let others = propagation::confirm(self.admin, stored.revision..=stored.revision, None).await;
            if !others.lagging.is_empty() {
                return Err(Problem::slow());
            }
        }
        self.subscribe().await.map_err(|error| self.problem(&error))?;
        Ok(Work::Subscribed)
    }

    /// The step itself stops the group, by starting a gap.
    async fn leave(&self) -> Result<Work, Problem> {
        if self.awaits_successor() {
            return Ok(Work::Pending);
        }
        if self.state().await.is_some() {
            return Ok(Work::Subscribed);
        }
        // Only its leader can find it empty, so it has to exist. It may not, if it never finished joining.
        match self.subscribe().await {
            Ok(()) => Ok(Work::Subscribed),
            Err(error @ ClientError::Refused(_)) => match self.has_anchor().await {
                Some(true) => Ok(Work::Subscribed),
                Some(false) => Ok(Work::Drained),
                None => Err(self.problem(&error)),
            },
            Err(error) => Err(self.problem(&error)),
        }
    }

    async fn drain(&self) -> Result<Work, Problem> {
        if !self.is_empty().await {
            return Ok(Work::Pending);
        }
        // Another edge may have stored a message that this one has not heard of.
        if !self.admin.control.store().catch_up(self.tenant, self.filter).await {
            return Err(Problem::slow());
        }
        self.admin.settle().await?;
        Ok(if self.is_empty().await { Work::Drained } else { Work::Pending })
    }

    /// Whether a filter that takes over some of its topics could still miss a message.
    fn awaits_successor(&self) -> bool {
        let state = self.admin.state();
        let Some(service) = state.service(self.service) else { return false };
        let mut successors = service.topics.iter().filter(|other| topic::overlap(other, self.filter));
        successors.any(|other| state.service_membership(self.tenant_name, self.service, other).is_missing())
    }

    async fn subscribe(&self) -> Result<(), ClientError> {
        let group =
            self.admin.state().service(self.service).map(|own| own.group(self.tenant_name, self.filter));
        match group {
            Some(group) => create_anchor(self.admin, self.tenant, &group).await,
            None => Ok(()),
        }
    }

    /// Whether the anchor, which must be on this node, has subscribed.
    async fn has_anchor(&self) -> Option<bool> {
        let client = anchor_id(&service_group(self.service, self.filter));
        let request = AdminRequest::Subscriptions {
            tenant: self.tenant,
            client: client.as_str().into(),
            after: None,
            max: 1,
        };
        match self.admin.request_for_client(self.tenant, &client, request).await.ok()?.0 {
            AdminResponse::Subscriptions { subscriptions, .. } => Some(!subscriptions.is_empty()),
            _ => None,
        }
    }

    /// `None` unless this node leads the group.
    async fn state(&self) -> Option<GroupState> {
        let request = AdminRequest::Inspect(Inspection::Group {
            tenant: self.tenant,
            name: service_group(self.service, self.filter).into(),
            filter: self.filter.into(),
            action: GroupAction::Show,
        });
        for shard in (0..self.admin.shard_rpc().shards()).map(ShardIx) {
            let (response, _) = self.admin.shard_rpc().request(shard, request.clone()).await.ok()?;
            if let AdminResponse::Inspected(Inspected::Group(state)) = response {
                return Some(state);
            }
        }
        None
    }

    /// A group that is behind reads on only for a connected backend.
    async fn is_empty(&self) -> bool {
        self.state().await.is_some_and(|state| !state.is_behind && state.waiting == 0 && state.inflight == 0)
    }

    fn problem(&self, error: &ClientError) -> Problem {
        let Group { tenant_name, service, filter, .. } = self;
        let message = format!(
            "the service {service} cannot update its subscription to {filter} in the tenant {tenant_name}: {error}"
        );
        match error {
            ClientError::Refused(_) => {
                Problem::new(409, "not_started", message, "check the node rules for the user $connector")
            }
            ClientError::NoRecipient | ClientError::Io(_) => {
                Problem::new(503, "slow", message, "check the log")
            }
        }
    }
}
