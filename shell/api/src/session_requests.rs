//! Lets a route find, disconnect and delete sessions on whichever edge they are, through the routes that do that.

use super::wire::{AdminHandle, Caller, escape};
use super::{devices, nodes, sessions};
use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use mast_admin::Admin;
use mast_base::model::problem::Problem;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const MAX_PAGES: usize = 1000;
const MAX_RECENT_CLIENTS: usize = 50;
const END_ATTEMPTS: usize = 20;
const END_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct SessionRequests {
    admin: Arc<Admin>,
    router: Router,
    headers: HeaderMap,
    tenant: String,
}

fn unavailable() -> Problem {
    Problem::new(
        503,
        "slow",
        "a shard or an edge did not respond, so the device may not have been found",
        "try again",
    )
}

impl SessionRequests {
    pub fn new(handle: &AdminHandle, caller: &Caller, tenant: &str) -> SessionRequests {
        let router =
            Router::from(sessions::routes(handle).merge(devices::routes(handle))).with_state(handle.clone());
        let mut headers = caller.headers.clone();
        headers.remove(header::IF_MATCH);
        SessionRequests { admin: caller.admin.clone(), router, headers, tenant: tenant.to_owned() }
    }

    async fn send(&self, method: Method, path: &str) -> Result<(u16, Value), Problem> {
        self.send_to(method, format!("/api/v1/tenants/{}/{path}", self.tenant)).await
    }

    async fn send_to(&self, method: Method, uri: String) -> Result<(u16, Value), Problem> {
        let request = Request::builder().method(method).uri(uri);
        let mut request = request.body(axum::body::Body::empty()).map_err(|_| Problem::missing("session"))?;
        *request.headers_mut() = self.headers.clone();
        let Ok(response) = TowerToHyperService::new(self.router.clone()).call(request).await;
        let reply = nodes::read(response).await;
        if matches!(reply.status, 200..300 | 404 | 409) && reply.body["missing"].is_null() {
            Ok((reply.status, reply.body))
        } else {
            Err(unavailable())
        }
    }

    pub async fn find(&self, client: &str) -> Result<Option<Value>, Problem> {
        let (status, session) = self.send(Method::GET, &format!("sessions/{}", escape(client))).await?;
        Ok((status == 200).then_some(session))
    }

    /// Like `find`, but it waits for a stored session that no edge has at present.
    async fn find_after_move(&self, client: &str) -> Result<Option<Value>, Problem> {
        let store = self.admin.control.shared_store();
        let Some(log) = store.as_ref().and_then(|store| store.log()) else { return self.find(client).await };
        for _ in 0..END_ATTEMPTS {
            let session = self.find(client).await?;
            if session.is_some() || !log.has_session(&self.tenant, client).await.ok_or_else(unavailable)? {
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

    /// The user of a client's session, or else of its latest known connection.
    pub async fn user_of(&self, client: &str) -> Result<Option<String>, Problem> {
        if let Some(session) = self.find(client).await? {
            return Ok(session["user"].as_str().map(str::to_owned));
        }
        let (_, device) = self.send(Method::GET, &format!("devices/{}", escape(client))).await?;
        let connects =
            device["events"].as_array().into_iter().flatten().filter(|event| event["event"] == "connected");
        Ok(connects
            .max_by_key(|event| event["at"].as_u64())
            .and_then(|event| event["user"].as_str())
            .map(str::to_owned))
    }

    /// Another client that has recently connected as this user.
    async fn recent_client_of(&self, user: &str, client: &str) -> Result<Option<String>, Problem> {
        let uri = format!(
            "/api/v1/devices?limit={MAX_RECENT_CLIENTS}&tenant={}&search={}",
            self.tenant,
            escape(user)
        );
        let (_, found) = self.send_to(Method::GET, uri).await?;
        for device in found["items"].as_array().into_iter().flatten() {
            if let Some(other) = device["client"].as_str()
                && other != client
                && self.user_of(other).await?.as_deref() == Some(user)
            {
                return Ok(Some(other.to_owned()));
            }
        }
        Ok(None)
    }

    /// Another client that has a session of this user, or has recently had one.
    pub async fn other_client_of(&self, user: &str, client: &str) -> Result<Option<String>, Problem> {
        let mut after = String::new();
        for _ in 0..MAX_PAGES {
            let (_, page) =
                self.send(Method::GET, &format!("sessions?limit=2&user={}{after}", escape(user))).await?;
            let mut clients = page["items"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|session| session["client"].as_str());
            match (clients.find(|other| *other != client), page["next"].as_str()) {
                (None, Some(next)) => after = format!("&after={}", escape(next)),
                (None, None) => return self.recent_client_of(user, client).await,
                (Some(other), _) => return Ok(Some(other.to_owned())),
            }
        }
        Err(unavailable())
    }

    /// Disconnects a client and deletes its session. Returns false if it had none.
    pub async fn end(&self, client: &str) -> Result<bool, Problem> {
        let path = format!("sessions/{}", escape(client));
        for attempt in 0..END_ATTEMPTS {
            let Some(session) = self.find_after_move(client).await? else { return Ok(attempt > 0) };
            if session["connected"] == true {
                self.send(Method::POST, &format!("{path}/disconnect")).await?;
            } else if self.send(Method::DELETE, &path).await?.0 == 204 {
                return Ok(true);
            }
            tokio::time::sleep(END_PAUSE).await;
        }
        Err(Problem::new(409, "connected", "this client keeps reconnecting", "revoke the device first"))
    }
}
