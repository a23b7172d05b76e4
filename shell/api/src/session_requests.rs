//! Lets a route find, disconnect and delete sessions on whichever edge they are.

use super::devices::{self, DeviceView, FoundDevices};
use super::nodes;
use super::sessions::{self, SessionQuery, SessionView};
use super::wire::{Caller, Names, Page, escape};
use axum::http::Method;
use mast_base::model::problem::Problem;
use mast_core::identity::publisher_of;
use mast_core::ids::TenantId;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;

const MAX_RECENT_CLIENTS: usize = 50;
/// One client can have many sessions, because each of its delayed publishes of 0.1.5 is one.
const SESSIONS_PER_PAGE: usize = 250;
const END_ATTEMPTS: usize = 20;
const END_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct SessionRequests<'a> {
    pub caller: &'a Caller,
    pub tenant: &'a str,
    pub tenant_id: TenantId,
}

/// How a client has logged in.
pub(super) struct Login {
    /// `None` if it was anonymous.
    pub user: Option<String>,
}

fn unavailable() -> Problem {
    Problem::new(
        503,
        "slow",
        "a shard or an edge did not respond, so the device may not have been found",
        "try again",
    )
}

impl SessionRequests<'_> {
    /// This node's result, or that of the edge that holds the session. `None` if there is no such session, or its state
    /// does not allow the request.
    async fn or_on_owner<T: DeserializeOwned>(
        &self,
        local: Result<T, Problem>,
        method: Method,
        path: &str,
    ) -> Result<Option<T>, Problem> {
        let uri = format!("/api/v1/tenants/{}/sessions/{path}", self.tenant);
        match local {
            Ok(found) => Ok(Some(found)),
            Err(Problem { status: 404, .. }) => match nodes::request_owner(self.caller, method, uri).await {
                Some(reply) if reply.status != 409 => {
                    nodes::body_of::<T>(&reply).map(Some).ok_or_else(unavailable)
                }
                Some(_) | None => Ok(None),
            },
            Err(Problem { status: 409, .. }) => Ok(None),
            Err(_) => Err(unavailable()),
        }
    }

    /// The responses of the other edges, all of which must respond.
    async fn get_from_all<T: DeserializeOwned>(&self, uri: String) -> Result<Vec<T>, Problem> {
        let others = nodes::request_others::<T>(self.caller, Method::GET, uri).await;
        if others.missing.is_none() { Ok(others.body) } else { Err(unavailable()) }
    }

    pub async fn find(&self, client: &str) -> Result<Option<SessionView>, Problem> {
        let local = sessions::one(&self.caller.admin, self.tenant_id, client).await;
        self.or_on_owner(local, Method::GET, &escape(client)).await
    }

    /// Like `find`, but it waits for a stored session that no edge has at present.
    pub async fn find_after_move(&self, client: &str) -> Result<Option<SessionView>, Problem> {
        let store = self.caller.admin.control.shared_store();
        let Some(log) = store.as_ref().map(|store| store.log()) else { return self.find(client).await };
        for _ in 0..END_ATTEMPTS {
            let session = self.find(client).await?;
            if session.is_some() || !log.has_session(self.tenant, client).await.ok_or_else(unavailable)? {
                return Ok(session);
            }
            tokio::time::sleep(END_PAUSE).await;
        }
        Err(Problem::new(
            503,
            "slow",
            "the session is moving to another edge",
            "try again; after an edge has failed, that takes up to cluster.lease and cluster.grace",
        ))
    }

    /// The login of a client's session, or else of its latest known connection.
    pub async fn last_login(&self, client: &str) -> Result<Option<Login>, Problem> {
        if let Some(session) = self.find(client).await? {
            return Ok(Some(Login { user: session.user }));
        }
        let local = devices::local_view(self.caller, self.tenant.to_owned(), client.to_owned()).await;
        let mut events = local.map_err(|_| unavailable())?.events;
        let uri = format!("/api/v1/tenants/{}/devices/{}", self.tenant, escape(client));
        for device in self.get_from_all::<DeviceView>(uri).await? {
            events.extend(device.events);
        }
        events.retain(|event| event.event == "connected");
        match events.into_iter().max_by_key(|event| event.at) {
            Some(event) => Ok(Some(Login { user: event.user })),
            // After a restore or an edge's failure, only the store knows the session for a while.
            None => Ok(self.find_after_move(client).await?.map(|session| Login { user: session.user })),
        }
    }

    /// Another client that has recently connected as this user.
    async fn recent_client_of(&self, user: &str, client: &str) -> Result<Option<String>, Problem> {
        let uri = format!(
            "/api/v1/devices?limit={MAX_RECENT_CLIENTS}&tenant={}&search={}",
            self.tenant,
            escape(user)
        );
        let local =
            devices::find_local(self.caller, Some(self.tenant_id), user.to_owned(), MAX_RECENT_CLIENTS);
        let mut found = local.await.map_err(|_| unavailable())?;
        for part in self.get_from_all::<FoundDevices>(uri).await? {
            devices::add_found(&mut found, part);
        }
        for other in found.items {
            if publisher_of(&other.client) != client
                && self
                    .last_login(&other.client)
                    .await?
                    .is_some_and(|login| login.user.as_deref() == Some(user))
            {
                return Ok(Some(other.client));
            }
        }
        Ok(None)
    }

    /// A page of a user's sessions on one node.
    async fn sessions_on(&self, node: &str, user: &str, after: Option<String>) -> Option<Page<SessionView>> {
        if self.caller.admin.edge.get().is_none_or(|edge| edge.members.me.name == node) {
            let user = Some(user.to_owned());
            let query = SessionQuery {
                limit: Some(SESSIONS_PER_PAGE),
                after,
                client_prefix: None,
                user,
                connected: None,
            };
            return sessions::local_page(self.caller, self.tenant_id, query).await.ok();
        }
        let after = after.map(|after| format!("&after={}", escape(&after))).unwrap_or_default();
        let uri = format!(
            "/api/v1/tenants/{}/sessions?limit={SESSIONS_PER_PAGE}&user={}{after}",
            self.tenant,
            escape(user)
        );
        nodes::body_of(&nodes::request_edge(self.caller, node, uri).await?)
    }

    /// Another client that has a session of this user, or has recently had one.
    pub async fn other_client_of(&self, user: &str, client: &str) -> Result<Option<String>, Problem> {
        let nodes = match self.caller.admin.edge.get() {
            Some(edge) => Vec::from_iter(edge.members.edges()),
            None => vec![self.caller.admin.control.config().node_name.clone()],
        };
        // Of any two clients, at least one is another.
        let mut clients = BTreeSet::<String>::new();
        for node in nodes {
            let mut after = None;
            while clients.len() < 2 {
                let page = self.sessions_on(&node, user, after).await.ok_or_else(unavailable)?;
                clients.extend(page.items.iter().map(|session| publisher_of(&session.client).to_owned()));
                let Some(next) = page.next else { break };
                after = Some(next);
            }
        }
        clients.remove(client);
        if clients.is_empty() { self.recent_client_of(user, client).await } else { Ok(clients.pop_first()) }
    }

    /// Disconnects a client and deletes its session. Returns false if it had none.
    pub async fn end(&self, client: &str) -> Result<bool, Problem> {
        let path = escape(client);
        for attempt in 0..END_ATTEMPTS {
            let Some(session) = self.find_after_move(client).await? else { return Ok(attempt > 0) };
            let names = Names((self.tenant.to_owned(), client.to_owned()));
            if session.connected {
                let local = sessions::disconnect(self.caller.duplicate(), names).await.map(drop);
                self.or_on_owner(local, Method::POST, &format!("{path}/disconnect")).await?;
            } else {
                let local = sessions::delete(self.caller.duplicate(), names).await.map(drop);
                if self.or_on_owner(local, Method::DELETE, &path).await?.is_some() {
                    return Ok(true);
                }
            }
            tokio::time::sleep(END_PAUSE).await;
        }
        Err(Problem::new(409, "connected", "this client keeps reconnecting", "revoke the device first"))
    }
}
