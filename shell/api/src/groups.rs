//! Routes that declare a group, and that show, purge and rewind any group.

use super::declared::{self, DeclarationView, DeclaredSettings};
use super::owner::Owner;
use super::queue::{self, Purged, QueuedMessage};
use super::subscribers::inspect;
use super::wire::{
    AdminHandle, Body, Caller, Names, Page, Params, Part, escape, json_response, json_with_etag,
};
use super::{Routes, history, nodes};
use crate::routing::routes;
use axum::Extension;
use axum::http::Method;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::Admin;
use mast_base::model::declared::GroupObject;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{GroupAction, GroupState, Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::declared::is_anchor;
use mast_core::ids::{ShardIx, TenantId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};

/// How long counting the backlog in the log may take.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The most members that an edge names. Its response must fit into one NATS message.
const MAX_MEMBERS: usize = 1000;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// The group's filter, without `$share/NAME/`. Default: that of the declared group.
    filter: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Rewind {
    /// An age such as `2h`, an ISO 8601 time, epoch milliseconds or `earliest`.
    to: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupDetails {
    name: String,
    filter: String,
    /// For a declared group: `file` if the configuration sets it, `plan` if the tenant's plan does, and `store` if this API does.
    owner: Option<Owner>,
    /// For a declared group: all its keys.
    settings: Option<BTreeMap<String, serde_json::Value>>,
    /// 0 if the group is not declared.
    revision: u64,
    #[serde(flatten)]
    pub load: GroupLoad,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct GroupLoad {
    /// In a cluster: the edge that leads it.
    node: Option<String>,
    /// Messages that no member has received. Null if they could not be counted in time, or the group is changing its leader.
    pub backlog: Option<u64>,
    /// Messages that members have not acknowledged.
    inflight: u64,
    /// When the oldest unacknowledged message was published, in milliseconds since the epoch.
    oldest: Option<u64>,
    pub members: Vec<MemberView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The session's unique ID. It stands in for `client` if the member's edge does not respond.
    id: String,
    client: Option<String>,
    /// Whether it accepts messages.
    connected: bool,
    inflight: u64,
    /// Messages that wait for this member because it holds their key. Only those that have been read from the log count.
    waiting: u64,
    /// The age of its oldest unacknowledged message.
    lag_ms: Option<u64>,
    /// Since it joined the group's current leader.
    acknowledged: u64,
}

/// What one edge knows about a group.
#[derive(Default, Serialize, Deserialize)]
struct EdgePart {
    /// Set on the edge that leads it.
    load: Option<GroupLoad>,
    /// The client IDs of its members on this edge, by their sessions' unique IDs.
    clients: BTreeMap<String, String>,
}

/// A group that the caller may see. It need not exist.
struct Group {
    tenant: TenantId,
    name: String,
    filter: String,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    let on_leader = from_fn_with_state(handle.clone(), nodes::on_owning_edge);
    Routes::new()
        .routes(routes!(list_declared_groups))
        .routes(routes!(read_group, put_group, patch_group, delete_group))
        .routes(routes!(peek_group, purge_group).layer(on_leader.clone()))
        .routes(routes!(rewind_group).layer(on_leader))
}

impl Group {
    fn select(
        caller: &Caller,
        (tenant, name): (&str, &str),
        filter: Option<String>,
    ) -> Result<Group, Problem> {
        let filter = match filter {
            Some(filter) => filter,
            None => declared::find::<GroupObject>(caller, tenant, name)?.value.filter,
        };
        Ok(Group { tenant: caller.tenant(tenant)?, name: name.to_owned(), filter })
    }

    fn inspection(&self, action: GroupAction) -> Inspection {
        let (name, filter) = (self.name.as_str().into(), self.filter.as_str().into());
        Inspection::Group { tenant: self.tenant, name, filter, action }
    }

    /// The response of the shard that leads the group, with its number. `None` if it is not on this node.
    async fn request(
        &self,
        admin: &Admin,
        action: GroupAction,
    ) -> Result<Option<(u16, AdminResponse)>, Problem> {
        let request = AdminRequest::Inspect(self.inspection(action));
        for shard in 0..admin.shard_rpc().shards() {
            match admin
                .shard_rpc()
                .request(ShardIx(shard), request.clone())
                .await
                .map_err(|_| Problem::slow())?
                .0
            {
                AdminResponse::Missing => {}
                found => return Ok(Some((shard, found))),
            }
        }
        Ok(None)
    }

    async fn respond(&self, caller: &Caller, action: GroupAction) -> Result<Response, Problem> {
        queue::response(
            caller,
            self.tenant,
            self.request(&caller.admin, action).await?.map_or(AdminResponse::Missing, |(_, found)| found),
            "group",
        )
    }

    /// Audits an action and runs it, if this node leads the group.
    async fn change(
        &self,
        caller: &Caller,
        tenant: &str,
        verb: &'static str,
        action: GroupAction,
    ) -> Result<Response, Problem> {
        if caller.tenant.is_some() && mast_core::declared::is_service_group(&self.name) {
            return Err(Problem::new(
                403,
                "owned_by_operator",
                "this group belongs to a service",
                "ask the operator",
            ));
        }
        self.request(&caller.admin, GroupAction::Show).await?.ok_or_else(|| Problem::missing("group"))?;
        caller.note_in(verb, "group", (tenant, &self.name)).await?;
        self.respond(caller, action).await
    }

    async fn load(&self, admin: &Admin, shard: u16, state: GroupState) -> GroupLoad {
        let (tenant, name, filter) = (self.tenant, self.name.as_str().into(), self.filter.as_str().into());
        let mut logged = Some(0);
        let mut oldest = state.oldest;
        if state.is_behind {
            let in_time = |request| tokio::time::timeout(COUNT_TIMEOUT, inspect(admin, shard, request));
            let (count, first) = tokio::join!(
                in_time(Inspection::GroupLag { tenant, name, filter }),
                in_time(self.inspection(GroupAction::Oldest)),
            );
            logged = if let Ok(Some(Inspected::Count(count))) = count { Some(count) } else { None };
            if let Ok(Some(Inspected::Oldest(time))) = first {
                oldest = oldest.into_iter().chain(time).min();
            }
        }
        let members = state.members.iter().take(MAX_MEMBERS).map(|member| MemberView {
            id: format!("{:016x}", member.uid.0),
            client: None,
            connected: member.is_receiving,
            inflight: member.inflight,
            waiting: member.waiting,
            lag_ms: member.oldest.map(|oldest| admin.now().saturating_sub(oldest.0)),
            acknowledged: member.acknowledged,
        });
        GroupLoad {
            node: admin.control.node(),
            backlog: logged.map(|logged| logged + state.waiting),
            inflight: state.inflight,
            oldest: oldest.map(|oldest| oldest.0),
            members: members.collect(),
        }
    }

    async fn local_part(&self, admin: &Admin) -> Result<EdgePart, Problem> {
        let mut part = EdgePart::default();
        if let Some((shard, AdminResponse::Inspected(Inspected::Group(state)))) =
            self.request(admin, GroupAction::Show).await?
        {
            part.load = Some(self.load(admin, shard, state).await);
        }
        let filter = format!("$share/{}/{}", self.name, self.filter);
        for shard in 0..admin.shard_rpc().shards() {
            let mut slot = Some(0);
            while let Some(from) = slot.filter(|_| part.clients.len() < MAX_MEMBERS) {
                let request =
                    Inspection::Members { tenant: self.tenant, filter: filter.as_str().into(), from };
                let Some(Inspected::Members(found, next)) = inspect(admin, shard, request).await else {
                    return Err(Problem::slow());
                };
                part.clients.extend(
                    found.into_iter().map(|(uid, client)| (format!("{:016x}", uid.0), client.into())),
                );
                slot = next;
            }
        }
        Ok(part)
    }

    async fn details(self, caller: &Caller, tenant: &str) -> Result<Response, Problem> {
        let EdgePart { mut load, mut clients } = self.local_part(&caller.admin).await?;
        let uri = format!(
            "/api/v1/tenants/{}/groups/{}?filter={}",
            escape(tenant),
            escape(&self.name),
            escape(&self.filter)
        );
        for other in nodes::request_others::<EdgePart>(caller, Method::GET, uri).await.body {
            load = load.or(other.load);
            clients.extend(other.clients);
        }
        let declared = declared::find::<GroupObject>(caller, tenant, &self.name).ok();
        let declared = declared
            .filter(|stored| stored.value.filter == self.filter)
            .map(|stored| DeclarationView::of(caller, &stored));
        let mut load = load
            .or_else(|| declared.as_ref().map(|_| GroupLoad::default()))
            .ok_or_else(|| Problem::missing("group"))?;
        load.members.iter_mut().for_each(|member| member.client = clients.remove(&member.id));
        load.members.retain(|member| !member.client.as_deref().is_some_and(is_anchor));
        load.members.sort_by(|a, b| a.client.cmp(&b.client));
        let revision = declared.as_ref().map_or(0, |declared| declared.revision);
        let (owner, settings) = declared.map(|declared| (declared.owner, declared.settings)).unzip();
        Ok(json_with_etag(
            200,
            revision,
            &GroupDetails { name: self.name, filter: self.filter, owner, settings, revision, load },
        ))
    }
}

async fn write(
    caller: Caller,
    names: (String, String),
    change: DeclaredSettings,
    merge: bool,
) -> Result<Response, Problem> {
    let (caller, stored) = declared::write::<GroupObject>(caller, names, change, merge).await?;
    let GroupObject { tenant, name, filter, .. } = stored.value;
    Group::select(&caller, (&tenant, &name), Some(filter))?.details(&caller, &tenant).await
}

/// Lists the settings of a tenant's declared groups.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/declared-groups", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<DeclarationView>), (status = "4XX", body = Problem)))]
async fn list_declared_groups(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    declared::list::<GroupObject, _>(&caller, &tenant, &part, |stored| DeclarationView::of(&caller, stored))
}

/// Shows a group with its backlog and the lag of up to 1,000 members.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/groups/{name}", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group"), Selection),
    responses((status = 200, body = GroupDetails), (status = "4XX", body = Problem)))]
async fn read_group(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(selection): Params<Selection>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let group = Group::select(&caller, (&tenant, &name), selection.filter)?;
    match forwarded {
        Some(_) => Ok(json_response(200, &group.local_part(&caller.admin).await?)),
        None => group.details(&caller, &tenant).await,
    }
}

/// Shows up to 100 of a group's oldest unacknowledged messages, without removing them.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/groups/{name}/queue", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group"), Selection),
    responses((status = 200, body = Page<QueuedMessage>), (status = "4XX", body = Problem)))]
async fn peek_group(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(selection): Params<Selection>,
) -> Result<Response, Problem> {
    Group::select(&caller, (&tenant, &name), selection.filter)?.respond(&caller, GroupAction::Peek).await
}

/// Drops the messages that no member has, including the rest of a rewind, and counts them as `purged`.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/groups/{name}/queue", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group"), Selection),
    responses((status = 200, body = Purged), (status = "4XX", body = Problem)))]
async fn purge_group(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(selection): Params<Selection>,
) -> Result<Response, Problem> {
    Group::select(&caller, (&tenant, &name), selection.filter)?
        .change(&caller, &tenant, "purge", GroupAction::Purge)
        .await
}

/// Delivers a declared group's messages since a time again. A stream must hold them.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/groups/{name}/rewind", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group"), Rewind),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn rewind_group(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(rewind): Params<Rewind>,
) -> Result<Response, Problem> {
    let group = Group::select(&caller, (&tenant, &name), None)?;
    caller.admin.note_evictions().await;
    let oldest = history::oldest(&caller.admin, &history::stream_of(&caller.admin, &tenant, &group.filter)?);
    let since = history::rewind_time(&caller.admin, &rewind.to, oldest)?;
    group.change(&caller, &tenant, "rewind", GroupAction::Rewind(since)).await
}

/// Declares a group or replaces its settings. It collects every matching message that is published after the response.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/groups/{name}", tag = "groups", request_body = DeclaredSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group")),
    responses((status = 200, body = GroupDetails), (status = "4XX", body = Problem)))]
async fn put_group(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<DeclaredSettings>,
) -> Result<Response, Problem> {
    write(caller, names, change, false).await
}

/// Changes some of a group's settings.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/groups/{name}", tag = "groups", request_body = DeclaredSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group")),
    responses((status = 200, body = GroupDetails), (status = "4XX", body = Problem)))]
async fn patch_group(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<DeclaredSettings>,
) -> Result<Response, Problem> {
    write(caller, names, change, true).await
}

/// Deletes a declaration. Remaining members continue as an undeclared group; without any, the backlog is dropped.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/groups/{name}", tag = "groups",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The group")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_group(caller: Caller, Names(names): Names<(String, String)>) -> Result<Response, Problem> {
    declared::delete::<GroupObject>(caller, names).await
}
