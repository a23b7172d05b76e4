//! Executes admin requests: dispatches the queries, and runs the commands that change sessions or retained messages.

use crate::admin::{inspect, lockout, read};
use crate::admin_request::lockout::{Lockout, LockoutAction};
use crate::admin_request::{AdminRequest, AdminResponse, LoadingProgress};
use crate::codec::Reason;
use crate::effect::Effect;
use crate::ids::{OpId, TenantId};
use crate::pending::ops::{AdminCommit, Op};
use crate::retained::cache::Waiter;
use crate::shard::{Shard, delayed, delete_tenant, service_checks};
use crate::store::partitioned::ALL_TOPICS;
use crate::store::port::{CommitResult, Durability, Write};
use crate::sys::discards::Cause;
use crate::tenant::mount::Mount;
use alloc::boxed::Box;
use alloc::vec::Vec;

impl Shard {
    /// A request for retained messages waits for the announced commits, which another shard may have acknowledged.
    pub(super) fn admit_admin(&mut self, token: u64, request: AdminRequest) {
        match request {
            AdminRequest::Retained { tenant, .. } | AdminRequest::RemoveRetained { tenant, .. }
                if self.commits.delivered < self.commits.announced =>
            {
                self.work.push(
                    tenant,
                    super::fanout::Work::Admin { token, request: Box::new(request) },
                    false,
                );
            }
            request => self.handle_admin(token, request),
        }
    }

    fn lock_out(&mut self, token: u64, request: &Lockout) {
        if let LockoutAction::RefuseConnect(conn) = request.action
            && self.is_still_connecting(conn)
            && self.client_on(conn).is_none()
        {
            self.refuse_admission(conn, Reason::BANNED);
        }
        if let LockoutAction::DiscardDelayed(publishers) = &request.action {
            let queue = self.cx.tenants.client(request.tenant, &request.client);
            return delayed::discard_of(self, token, (request.tenant, queue), publishers);
        }
        lockout::run(&mut self.cx, token, request);
    }

    pub(crate) fn handle_admin(&mut self, token: u64, request: AdminRequest) {
        let loading = match &request {
            // A wide filter in the shard's interest would also attract all its other traffic.
            AdminRequest::Retained { tenant, cursor, .. } if cursor.filter() == "#" => {
                self.scans.cache().waiters(&mut self.cx, *tenant, ALL_TOPICS)
            }
            AdminRequest::Retained { tenant, cursor, .. } => {
                self.scans.cache().waiters(&mut self.cx, *tenant, cursor.filter())
            }
            AdminRequest::RemoveRetained { tenant, topic } => {
                self.scans.cache().waiters(&mut self.cx, *tenant, topic)
            }
            _ => None,
        };
        if let Some(waiters) = loading {
            return waiters.push(Waiter::Admin(token, request));
        }

        let response = match request {
            AdminRequest::Fence => Some(AdminResponse::Done),
            AdminRequest::Lockout(Lockout { tenant, client, action: LockoutAction::Revoke }) => {
                Some(self.revoke_client(tenant, &client))
            }
            AdminRequest::Lockout(Lockout {
                tenant,
                client,
                action: LockoutAction::EndSubscriptions(denied),
            }) => Some(match self.cx.tenants.client(tenant, &client) {
                Some(id) => service_checks::end_subscriptions(self, id, denied.uid, &denied.filters),
                None => AdminResponse::Missing,
            }),
            AdminRequest::Lockout(request) => return self.lock_out(token, &request),
            AdminRequest::Inspect(inspection) => {
                inspect::run(&mut self.cx, &mut self.groups, &mut self.persistence, token, inspection)
            }
            AdminRequest::Connections => {
                let open =
                    self.cx.clients.conns.iter().flatten().filter(|c| !c.is_closing() && c.is_counted());
                Some(AdminResponse::Connections(open.count() as u64))
            }
            AdminRequest::Nodes => {
                Some(self.cx.membership.as_ref().map_or(AdminResponse::Missing, |membership| {
                    AdminResponse::Nodes {
                        own: membership.config().node,
                        there: membership.nodes().collect(),
                    }
                }))
            }
            AdminRequest::Sessions { tenant, from, max, filter } => {
                Some(read::list_sessions(&mut self.cx.clients, tenant, from, max, &filter))
            }
            AdminRequest::SessionWithBacklog { tenant, client } => {
                read::count_backlog(&mut self.cx, &self.quotas, token, tenant, &client)
            }
            AdminRequest::Orphans => Some(AdminResponse::Loading(LoadingProgress {
                pending: self.orphans() as u64,
                loaded: self.cluster.as_ref().map_or(0, |cluster| cluster.loaded()),
                retained_tenants: self.scans.cache().loading_tenants() as u64,
            })),
            AdminRequest::BeginLoading => {
                self.quotas.begin_loading();
                Some(AdminResponse::Done)
            }
            AdminRequest::EndLoading => {
                self.quotas.end_loading(&mut self.cx);
                Some(AdminResponse::Done)
            }
            AdminRequest::Session { tenant, client } => {
                Some(read::one_session(&mut self.cx.clients, &self.cx.tenants, tenant, &client))
            }
            AdminRequest::Subscriptions { tenant, client, after, max } => Some(read::list_subscriptions(
                &mut self.cx.clients,
                &self.cx.tenants,
                tenant,
                &client,
                after.as_deref(),
                max,
            )),
            AdminRequest::Disconnect { tenant, client, reason } => {
                Some(self.disconnect_client(tenant, &client, reason))
            }
            AdminRequest::EndSession { tenant, client } => self.end_offline_session(token, tenant, &client),
            AdminRequest::Retained { tenant, cursor, max } => {
                read::list_retained(&mut self.cx, token, tenant, cursor, max)
            }
            AdminRequest::RemoveRetained { tenant, topic } => self.remove_retained(token, tenant, &topic),
            AdminRequest::Limits { tenant } => Some(
                self.quotas
                    .usage_of(&self.cx.clients, &self.cx.tenants, tenant)
                    .map_or(AdminResponse::Missing, |usage| AdminResponse::Limits(Box::new(usage))),
            ),
            AdminRequest::Usage { tenant } => Some(match self.cx.tenants.state_mut(tenant) {
                Some(tenant) => AdminResponse::Usage(Box::new(tenant.counters.clone())),
                None => AdminResponse::Missing,
            }),
            AdminRequest::Denials { tenant } => Some(match self.cx.tenants.state_mut(tenant) {
                Some(tenant) => {
                    let denials = tenant.denials.iter().flat_map(|denials| denials.iter());
                    AdminResponse::Denials(denials.cloned().collect())
                }
                None => AdminResponse::Missing,
            }),
            AdminRequest::Drops { tenant } => {
                Some(AdminResponse::Drops(self.cx.clients.drops.of(tenant).cloned().map(Box::new)))
            }
            AdminRequest::DropSums => Some(AdminResponse::DropSums(self.cx.clients.drops.sums().collect())),
            AdminRequest::EndTenant { tenant } => {
                self.end_tenant(token, tenant);
                None
            }
            AdminRequest::ForgetTenant { tenant } => {
                self.forget_tenant(tenant);
                Some(AdminResponse::Done)
            }
        };
        if let Some(response) = response {
            self.cx.effects.push(Effect::AdminResponse { token, response });
        }
    }

    /// Commits the writes of an admin request. The response is sent when the commit completes.
    pub(crate) fn commit_admin(&mut self, token: u64, purpose: AdminCommit, writes: Vec<Write>) -> OpId {
        self.cx.commit(Op::Admin { token, purpose }, writes, Durability::Synced)
    }

    /// Responds to an admin request whose commit has completed.
    pub(crate) fn admin_commit_done(&mut self, token: u64, purpose: AdminCommit, result: &CommitResult) {
        let response = match (result, purpose) {
            (CommitResult::Done { .. }, AdminCommit::Once) => AdminResponse::Done,
            (CommitResult::Done { .. }, AdminCommit::Tenant(tenant)) => {
                AdminResponse::Left { count: self.remaining_of_tenant(tenant) }
            }
            (_, AdminCommit::Purge(purge)) => {
                let Some(response) =
                    crate::admin::stored_purge::committed(&mut self.cx, token, purge, result)
                else {
                    return;
                };
                response
            }
            (CommitResult::Refused(_) | CommitResult::Unknown, _) => AdminResponse::Failed(result.clone()),
        };
        self.cx.effects.push(Effect::AdminResponse { token, response });
    }

    fn disconnect_client(&mut self, tenant: TenantId, client: &str, reason: Reason) -> AdminResponse {
        let Some(id) = self.cx.tenants.client(tenant, client) else { return AdminResponse::Missing };
        match self.cx.clients.session(id).and_then(|s| s.conn()) {
            Some(conn) => {
                self.disconnect(conn, reason);
                AdminResponse::Done
            }
            None => AdminResponse::Missing,
        }
    }

    fn revoke_client(&mut self, tenant: TenantId, client: &str) -> AdminResponse {
        if let Some(id) = self.cx.tenants.client(tenant, client)
            && self.cx.clients.session(id).is_some_and(|session| session.conn().is_some())
        {
            lockout::drop_will(&mut self.cx, id);
        }
        self.disconnect_client(tenant, client, Reason::ADMINISTRATIVE_ACTION)
    }

    fn end_offline_session(&mut self, token: u64, tenant: TenantId, client: &str) -> Option<AdminResponse> {
        let Some(id) = self.cx.tenants.client(tenant, client) else { return Some(AdminResponse::Missing) };
        let Some(session) = self.cx.clients.live_session(id) else { return Some(AdminResponse::Missing) };
        if session.conn().is_some() || session.is_busy() {
            return Some(AdminResponse::Busy);
        }
        let backlog = self.discards.of_offline(&self.cx, id, Cause::SessionDeleted);
        let writes = self.end_session_writes(id);
        if writes.is_empty() {
            self.discards.count_after(&mut self.cx, None, backlog);
            return Some(AdminResponse::Done);
        }
        let commit = self.commit_admin(token, AdminCommit::Once, writes);
        self.discards.count_after(&mut self.cx, Some(commit), backlog);
        None
    }

    fn remove_retained(&mut self, token: u64, tenant: TenantId, topic: &str) -> Option<AdminResponse> {
        let exists = self.cx.tenants.state_mut(tenant).is_some_and(|t| t.retained.get(topic).is_some());
        if !exists {
            return Some(AdminResponse::Missing);
        }
        let mut write = delete_tenant::retained_delete(Mount::new(tenant).mount(topic));
        if let Some(active) = self.cx.policies.of(tenant).erasures() {
            write.message =
                crate::erasure::retained_deletion(tenant, topic, self.cx.clients.system_now.wall, active);
        }
        self.commit_admin(token, AdminCommit::Once, alloc::vec![Write::Append(write)]);
        None
    }
}
