//! Extends API requests to all edges of a cluster: forwards a request to the other edges and combines their responses.
//! A forwarded request carries the caller's credential, whose permissions the receiving edge looks up itself.

use super::connectors::report;
use super::tenants::Usage;
use super::wire::{AdminHandle, Caller, Page, caller, escape, json_response, page_size};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, Request, State};
use axum::http::header::ETAG;
use axum::http::{Method, Uri};
use axum::middleware::Next;
use axum::response::Response;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use mast_admin::Admin;
use mast_admin::changes::consequences::review::Review;
use mast_admin::changes::consequences::{backlogs, counting};
use mast_admin::changes::propagation;
use mast_admin::jobs::tenant_deletion;
use mast_admin::node::edge::Edge;
use mast_admin::objects::connector_name::ConnectorName;
use mast_base::model::consequences::CONFIRM_HEADER;
use mast_base::model::problem::Problem;
use mast_cluster::members::{ApiRequest, Member, Part, Question, Recipients, Reply, token_of};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long another edge may take to respond to a read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long another edge may take to respond to a change, which waits for the store.
const WRITE_TIMEOUT: Duration = Duration::from_secs(25);
/// The most list entries requested from another edge at once. The response must fit into one NATS message.
const MAX_PAGE_SIZE: usize = 250;
/// The most pages that one request combines. With a very selective filter, the client needs several requests.
const MAX_PAGES: usize = 64;

/// A response that combines those of all edges.
#[derive(Serialize, Deserialize)]
pub struct Gathered<T> {
    #[serde(flatten)]
    pub body: T,
    /// The edges that failed, did not respond or are still loading their sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<String>>,
}

/// Marks a request that another edge forwarded, and that therefore covers only this edge. External requests cannot
/// carry it.
#[derive(Clone, Debug)]
pub struct Forwarded {
    /// The credential of the original caller.
    pub token: String,
}

/// Runs a forwarded request through this edge's router.
pub async fn serve(router: Router, forwarded: ApiRequest) -> Reply {
    let body = if forwarded.body.is_null() { Body::empty() } else { Body::from(forwarded.body.to_string()) };
    let request = Request::builder().method(forwarded.method.as_str()).uri(&forwarded.uri);
    let request = request.header(CONFIRM_HEADER, &forwarded.confirmations);
    let request = request.extension(Forwarded { token: forwarded.token }).body(body);
    let response = match request {
        Ok(request) => TowerToHyperService::new(router).call(request).await,
        Err(error) => {
            let message = format!("invalid forwarded request: {error}");
            return reply_of(&Problem::new(400, "path", message, "use the same version on all members"));
        }
    };
    match response {
        Ok(response) => read(response).await,
        Err(never) => match never {},
    }
}

fn reply_of(problem: &Problem) -> Reply {
    Reply { status: problem.status, body: json!(problem) }
}

async fn read(response: Response) -> Reply {
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    Reply { status, body: serde_json::from_slice(&body).unwrap_or_default() }
}

pub fn respond(reply: &Reply) -> Response {
    if reply.body.is_null() {
        let mut response = Response::default();
        *response.status_mut() = axum::http::StatusCode::from_u16(reply.status).unwrap_or_default();
        return response;
    }
    json_response(reply.status, &reply.body)
}

/// The members' names, for messages.
fn names(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

/// Forwards a request for `/api/v1/cluster/nodes/{node}/{what}` to the edge `node`.
///
/// # Errors
/// There is no such edge, or it does not respond.
pub async fn forward_to_edge(
    caller: &Caller,
    node: &str,
    method: &str,
    what: &str,
    body: Value,
) -> Result<Response, Problem> {
    let edge = super::cluster::edge_of(caller)?;
    let uri = format!("/api/v1/cluster/nodes/{}/{what}", escape(node));
    let token = caller.credential.clone();
    let request = Question::Api(ApiRequest {
        method: method.to_owned(),
        uri,
        token,
        body,
        confirmations: Review::current_confirmations(),
    });
    let responses = edge.members.ask(Recipients::Edge(node), &request, WRITE_TIMEOUT).await;
    if let Some(reply) = responses.replies.into_values().next() {
        return Ok(respond(&reply));
    }
    if responses.silent.is_empty() {
        if edge.members.remembered().iter().any(|(m, ..)| m.part == Part::Core && m.name == node) {
            let what = format!("{node} is a core, and has no clients");
            return Err(Problem::new(
                409,
                "core",
                what,
                "stop it without draining: it hands over its leadership",
            ));
        }
        let known = edge.members.edges().into_iter().collect::<Vec<_>>().join(", ");
        return Err(Problem::new(
            404,
            "missing",
            "no such edge is running",
            format!("the edges are {known}"),
        ));
    }
    Err(Problem::slow())
}

/// The edge and the caller, if a request must be extended to all edges. `None` if this node handles it alone.
fn cluster_scope(handle: &AdminHandle, request: &Request) -> Option<(Arc<Edge>, Caller)> {
    if request.extensions().get::<Forwarded>().is_some() {
        return None;
    }
    let edge = handle.load_full()?.edge.get().cloned()?;
    // An unauthenticated request is not forwarded: the local handler refuses it.
    Some((edge, caller(handle, request.headers()).ok()?))
}

fn path_and_query(request: &Request) -> String {
    request.uri().path_and_query().map(ToString::to_string).unwrap_or_default()
}

fn forwarded_request(caller: &Caller, method: &Method, uri: String) -> Question {
    let token = caller.credential.clone();
    Question::Api(ApiRequest {
        method: method.to_string(),
        uri,
        token,
        body: Value::Null,
        confirmations: Review::current_confirmations(),
    })
}

/// The body of a successful response.
pub(super) fn body_of<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    if (200..300).contains(&reply.status) { T::deserialize(&reply.body).ok() } else { None }
}

/// Whether the edge `node` says that its own response lacks sessions, because it is still loading them.
fn is_incomplete(reply: &Reply, node: &str) -> bool {
    reply.body["missing"].as_array().is_some_and(|missing| missing.iter().any(|name| name == node))
}

/// Sends a GET request to one other edge.
pub(super) async fn request_edge(caller: &Caller, node: &str, uri: String) -> Option<Reply> {
    let edge = caller.admin.edge.get()?;
    let request = forwarded_request(caller, &Method::GET, uri);
    edge.members.ask(Recipients::Edge(node), &request, READ_TIMEOUT).await.replies.into_values().next()
}

/// The response of the other edge that holds a session. `None` if no other edge holds it.
pub(super) async fn request_owner(caller: &Caller, method: Method, uri: String) -> Option<Reply> {
    let edge = caller.admin.edge.get()?;
    let timeout = if method.is_safe() { READ_TIMEOUT } else { WRITE_TIMEOUT };
    let responses =
        edge.members.ask(Recipients::Edges, &forwarded_request(caller, &method, uri), timeout).await;
    // An edge that is still loading responds with 503 even if another one holds the session.
    let replies = responses.replies.into_values().filter(|reply| reply.status != 404);
    let reply = replies.min_by_key(|reply| reply.status == 503);
    if reply.is_some() || responses.silent.is_empty() {
        return reply;
    }
    let unresponsive = names(&responses.silent).join(", ");
    let message = format!("not found on the edges that responded; no response from {unresponsive}");
    Some(reply_of(&Problem::new(503, "node_silent", message, "check `mast cluster status`, and try again")))
}

/// Sends a change to one edge after the other, until a response is not 404.
pub(super) async fn request_in_turn(caller: &Caller, method: Method, uri: String) -> Option<Reply> {
    let edge = caller.admin.edge.get()?;
    let request = forwarded_request(caller, &method, uri);
    for node in edge.members.edges() {
        let responses = edge.members.ask(Recipients::Edge(&node), &request, WRITE_TIMEOUT).await;
        if !responses.silent.is_empty() {
            return Some(reply_of(&Problem::slow()));
        }
        if let Some(reply) = responses.replies.into_values().find(|reply| reply.status != 404) {
            return Some(reply);
        }
    }
    None
}

/// The successful responses of the other edges, if there are any.
pub(super) async fn request_others<T: DeserializeOwned>(
    caller: &Caller,
    method: Method,
    uri: String,
) -> Gathered<Vec<T>> {
    let Some(edge) = caller.admin.edge.get() else { return Gathered { body: Vec::new(), missing: None } };
    let request = forwarded_request(caller, &method, uri);
    let responses = edge.members.ask(Recipients::Edges, &request, READ_TIMEOUT).await;
    let mut missing = names(&responses.silent);
    let mut body = Vec::new();
    for (member, reply) in responses.replies {
        let part = body_of::<T>(&reply);
        if part.is_none() || is_incomplete(&reply, &member.name) {
            missing.push(member.name);
        }
        body.extend(part);
    }
    Gathered { body, missing: (!missing.is_empty()).then_some(missing) }
}

/// Middleware for bodiless requests about one session: the edge that holds the session responds.
pub async fn on_owning_edge(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let Some((_, caller)) = cluster_scope(&handle, &request) else { return next.run(request).await };
    let method = request.method().clone();
    let uri = path_and_query(&request);
    let own = read(next.run(request).await).await;
    if own.status != 404 {
        return respond(&own);
    }
    respond(&request_owner(&caller, method, uri).await.unwrap_or(own))
}

/// Middleware that sums the usage counters of all edges.
pub async fn summed(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    // The other counters describe the shared store.
    let add = |sum: &mut Usage, part: Usage| {
        sum.connections += part.connections;
        sum.sessions += part.sessions;
        sum.subscriptions += part.subscriptions;
        sum.published += part.published;
        sum.published_bytes += part.published_bytes;
        sum.delivered += part.delivered;
    };
    gather_as(&handle, request, next, add).await
}

/// Middleware that merges the `items` of all edges, newest first.
pub async fn merged(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    #[derive(Deserialize)]
    struct Dated {
        last: u64,
    }
    let add = |all: &mut Page<Value>, part: Page<Value>| {
        all.items.extend(part.items);
        all.items.sort_by_cached_key(|item| Reverse(Dated::deserialize(item).ok().map(|item| item.last)));
        all.total = Some(all.items.len());
    };
    gather_as(&handle, request, next, add).await
}

/// Runs a request here and on the other edges, and folds their responses into this edge's with `add`.
pub(super) async fn gather_as<T: Serialize + DeserializeOwned>(
    handle: &AdminHandle,
    request: Request,
    next: Next,
    add: fn(&mut T, T),
) -> Response {
    let Some((_, caller)) = cluster_scope(handle, &request) else { return next.run(request).await };
    let method = request.method().clone();
    let uri = path_and_query(&request);
    let response = next.run(request).await;
    let revision = response.headers().get(ETAG).cloned();
    let own = read(response).await;
    let Some(mut body) = body_of::<T>(&own) else { return respond(&own) };
    let others = request_others::<T>(&caller, method, uri).await;
    for part in others.body {
        add(&mut body, part);
    }
    // `T` may have a `missing` field too. The conversion keeps only the later one.
    let mut response = json_response(200, &json!(Gathered { body, missing: others.missing }));
    response.headers_mut().extend(revision.map(|revision| (ETAG, revision)));
    response
}

/// Splits a cursor of the form `EDGE@CURSOR` into the edge's name token and the cursor within that edge's list.
fn split_cursor(after: &str) -> (String, Option<String>) {
    let (node, cursor) = after.split_once('@').unwrap_or((after, ""));
    (node.to_owned(), Some(cursor.to_owned()).filter(|cursor| !cursor.is_empty()))
}

/// Middleware for paged lists: concatenates the lists of all edges, in the order of their names.
pub async fn listed(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let Some((edge, caller)) = cluster_scope(&handle, &request) else { return next.run(request).await };
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).map(|query| query.0);
    let mut pairs = pairs.unwrap_or_default();
    let limit = pairs.iter().find(|(name, _)| name == "limit").map(|(_, n)| n.parse().unwrap_or(0));
    let Ok(size) = page_size(limit) else { return next.run(request).await };
    let after = pairs.iter().find(|(name, _)| name == "after").map(|(_, after)| split_cursor(after));
    pairs.retain(|(name, _)| name != "limit" && name != "after");
    let (first, mut inner) = after.unwrap_or_default();
    // If the cursor's edge has left the cluster, the list continues with the next one.
    let edges = edge.members.edges().into_iter().map(|name| (token_of(&name), name));
    let nodes: BTreeMap<String, String> = edges.filter(|(token, _)| *token >= first).collect();
    if !nodes.contains_key(&first) {
        inner = None;
    }
    let (parts, _) = request.into_parts();
    let mut items = Vec::<Value>::new();
    let mut missing = Vec::new();
    let mut pages = 0;
    let mut nodes = nodes.into_iter().peekable();
    let mut cursor = None;
    while let Some((token, node)) = nodes.peek().cloned() {
        if items.len() >= size || pages >= MAX_PAGES {
            cursor = Some(format!("{token}@{}", inner.unwrap_or_default()));
            break;
        }
        pages += 1;
        let uri = uri_of(parts.uri.path(), &pairs, (size - items.len()).min(MAX_PAGE_SIZE), inner.as_deref());
        let reply = if node == edge.members.me.name {
            let mut request = Request::from_parts(parts.clone(), Body::empty());
            *request.uri_mut() = uri;
            Some(read(next.clone().run(request).await).await)
        } else {
            request_edge(&caller, &node, uri.to_string()).await
        };
        if reply.as_ref().is_some_and(|reply| is_incomplete(reply, &node)) {
            missing.push(node.clone());
        }
        match (reply.as_ref().and_then(body_of::<Page<Value>>), reply) {
            (Some(page), _) => {
                items.extend(page.items);
                inner = page.next;
            }
            // A client error would be the same on every edge.
            (None, Some(reply)) if (400..500).contains(&reply.status) => return respond(&reply),
            (None, _) => {
                missing.push(node);
                inner = None;
            }
        }
        if inner.is_none() {
            nodes.next();
        }
    }
    missing.dedup();
    let body = Page { items, total: None, next: cursor };
    json_response(200, &Gathered { body, missing: (!missing.is_empty()).then_some(missing) })
}

fn uri_of(path: &str, pairs: &[(String, String)], limit: usize, after: Option<&str>) -> Uri {
    let mut text = format!("{path}?limit={limit}");
    let after = after.map(|after| ("after", after));
    for (name, value) in pairs.iter().map(|(n, v)| (n.as_str(), v.as_str())).chain(after) {
        text += &format!("&{}={}", escape(name), escape(value));
    }
    // Parsing cannot fail: the path came from a valid URI, and the rest is escaped.
    text.parse().unwrap_or_default()
}

/// Responds to a request from another member of the cluster.
pub async fn reply(edge: &Edge, router: Router, admin: &Weak<Admin>, question: Question) -> Reply {
    match question {
        Question::Status => Reply {
            status: 200,
            body: json!(super::cluster::own_status(admin.upgrade().as_deref(), edge).await),
        },
        Question::Api(forwarded) if forwarded.uri == propagation::URI => match admin.upgrade() {
            Some(admin) => propagation::reply(&admin, forwarded.body).await,
            None => reply_of(&Problem::slow()),
        },
        Question::Api(forwarded) if forwarded.uri == counting::URI => match admin.upgrade() {
            Some(admin) => counting::reply(&admin, forwarded.body).await,
            None => reply_of(&Problem::slow()),
        },
        Question::Api(forwarded) if forwarded.uri == backlogs::URI => match admin.upgrade() {
            Some(admin) => backlogs::reply(&admin, forwarded.body).await,
            None => reply_of(&Problem::slow()),
        },
        Question::Api(forwarded) if forwarded.uri == report::URI => match admin.upgrade() {
            Some(admin) => report::reply(&admin, forwarded.body).await,
            None => reply_of(&Problem::slow()),
        },
        Question::Api(forwarded) => serve(router, forwarded).await,
        Question::EndTenant { name, step } => match admin.upgrade() {
            Some(admin) => tenant_deletion::reply(&admin, &name, step).await,
            // This edge is shutting down.
            None => reply_of(&Problem::slow()),
        },
        Question::Connectors(pairs) => {
            let names = Vec::from_iter(pairs.into_iter().map(ConnectorName::from));
            let owned = admin.upgrade().map(|admin| admin.connectors.note_announcement(&admin, names));
            Reply { status: 200, body: json!(owned) }
        }
        // Only cores handle this request.
        Question::RemoveCore { .. } => Reply { status: 404, body: Value::Null },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_paging_cursor_splits_into_an_edge_name_and_that_edges_cursor() {
        assert_eq!(split_cursor("edge1@0.7:a@b"), ("edge1".to_owned(), Some("0.7:a@b".to_owned())));
        assert_eq!(split_cursor("edge2@"), ("edge2".to_owned(), None));
        let pairs = [("user".to_owned(), "a&b".to_owned())];
        assert_eq!(uri_of("/x", &pairs, 3, Some("0.1")).to_string(), "/x?limit=3&user=a%26b&after=0.1");
    }
}
