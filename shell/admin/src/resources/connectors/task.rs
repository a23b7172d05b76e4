//! Runs one connector on this node: resumes its session, updates its subscriptions and delivers its messages.

use super::own_tenant::TenantAccess;
use super::shared::leaving;
use super::{dead_letters, rewind, side_queue};
use crate::Admin;
use crate::changes::propagation::Start;
use crate::node::internal_client::{ClientError, InternalClient, SOURCE, connector_identity};
use futures_util::FutureExt;
use mast_base::sync::lock;
use mast_config::connector::Connector;
use mast_connector::{Link, LinkError, Member, Status, Target};
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Reason;
use mast_core::connector::{
    CONNECTOR_PREFIX, DeadLetter, EVENT_TOPIC, Route, Routes, Session, SessionError, SessionOptions,
};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_jobs::membership::Work;
use mast_runtime::accept::local;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The pause before a session that failed is resumed.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const RETIRE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The client ID of a connector's session.
pub fn client_id(name: &str) -> String {
    format!("{CONNECTOR_PREFIX}{name}")
}

/// What a task tells its node.
pub(super) struct Reports {
    /// It becomes `Standby` if another edge took the session over.
    pub start: watch::Sender<Start>,
    /// For a tenant of a shared connector.
    pub work: Arc<Mutex<Work>>,
}

impl Reports {
    fn note(&self, admin: &Admin, target: &Target, work: Work) {
        let mut known = lock(&self.work);
        if target.member.is_some() && *known < work {
            *known = work;
            admin.memberships.note_done(&target.tenant);
        }
    }
}

/// Whether the broker has decided against the session or one of its filters, so that waiting would not help.
const fn is_refusal(error: &LinkError) -> bool {
    matches!(
        error,
        LinkError::Session(
            SessionError::Closed(Reason::NOT_AUTHORIZED | Reason::BANNED)
                | SessionError::Filter(
                    _,
                    Reason::NOT_AUTHORIZED
                        | Reason::TOPIC_FILTER_INVALID
                        | Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED
                )
        )
    )
}

/// What a task has learned about its session.
#[derive(Default)]
struct Attempts {
    /// It had no subscriptions.
    is_new_session: bool,
    /// Former filters that cannot be lowered, because the broker no longer permits them. They end with their backlog.
    refused: Vec<String>,
}

impl Attempts {
    /// Returns whether the error is a new one of those, which must not keep the connector from starting.
    fn note_refused_former(&mut self, target: &Target, error: &LinkError) -> bool {
        let LinkError::Session(SessionError::Filter(filter, _)) = error else { return false };
        let is_former =
            is_leaving(target) || target.connector.routes.local_filters().all(|own| own != filter);
        let is_new = is_refusal(error) && is_former && !self.refused.contains(filter);
        if is_new {
            self.refused.push(filter.clone());
        }
        is_new
    }

    fn to_lower<'a>(&self, filters: &[&'a str]) -> Vec<&'a str> {
        filters
            .iter()
            .copied()
            .filter(|filter| self.refused.iter().all(|refused| refused != filter))
            .collect()
    }
}

/// Runs a connector until its session ends. `None` if its tenant is not served.
pub(super) fn spawn(
    admin: &Arc<Admin>,
    target: &Arc<Target>,
    status: &Arc<Status>,
    reports: Reports,
) -> Option<JoinHandle<()>> {
    let tenant = admin.control.tenant(&target.tenant)?;
    let runtime = admin
        .connectors
        .threads
        .handle()
        .map_err(|error| status.stop(Some((format!("cannot start a thread: {error}"), admin.now()))))
        .ok()?;
    let (admin, target, status) = (Arc::clone(admin), Arc::clone(target), Arc::clone(status));
    Some(mast_base::task::spawn_on(&runtime, async move {
        let mut attempts = Attempts::default();
        let error = loop {
            let error = run(&admin, tenant, &target, &status, &reports, &mut attempts).await;
            if !attempts.note_refused_former(&target, &error) {
                break error;
            }
        };
        // A tenant is not kept closed by a connector that the rules exclude from it. The connector's alarm reports that.
        if is_refusal(&error) {
            reports.note(&admin, &target, Work::Subscribed);
        }
        let start = &reports.start;
        let moved = [
            Reason::SESSION_TAKEN_OVER,
            Reason::USE_ANOTHER_SERVER,
            Reason::SERVER_MOVED,
            Reason::SERVER_SHUTTING_DOWN,
        ];
        let taken_over =
            matches!(&error, LinkError::Session(SessionError::Closed(reason)) if moved.contains(reason));
        let text = error.to_string();
        if !taken_over && status.snapshot().last_error.is_none_or(|(last, _)| last != text) {
            mast_base::warn!(tenant = target.tenant, connector = target.connector.name, %error, "connector interrupted; restarting it");
        }
        status.stop((!taken_over).then(|| (text.clone(), admin.now())));
        if taken_over {
            start.send_replace(Start::Standby);
        } else if *start.borrow() == Start::Pending {
            start.send_replace(Start::Failed { error: text, new_session: attempts.is_new_session });
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }))
}

/// Connects a session. Returns its link and its socket. The link reports a backlog that cannot be counted as
/// `unknown_backlog`.
pub(super) fn connect(
    admin: &Arc<Admin>,
    (tenant, client): (TenantId, &str),
    target: &Target,
    status: Arc<Status>,
    unknown_backlog: u64,
) -> io::Result<(Link, local::MemorySocket)> {
    let Connector { name, keys, .. } = &*target.connector;
    let acceptor = admin.control.acceptor();
    let broker = Arc::clone(&acceptor.active.load().handshake.settings);
    let options =
        SessionOptions { window: keys.window, dead_letter_topic: keys.dead_letter_topic.clone(), broker };
    let (mut session, connect) = Session::paused(client, options, admin.clock.mono());
    session.dispatcher().set_policy(target.policy());
    session.set_dead_letters(name, keys.keep_dead_letters, admin.clock.now());
    let identity = connector_identity(tenant, ClientType::Application, target.owner);
    // It receives the erasures that may cover a message in the socket, so it must exist first.
    let account = admin.connectors.account(admin, &target.tenant, status);
    let stream = local::attach(acceptor, identity, &connect, SOURCE)?;
    let own = (Arc::clone(admin), client.to_owned());
    let count_backlog = Box::new(move || {
        let (admin, client) = own.clone();
        async move { session_backlog(&admin, tenant, &client).await.unwrap_or(unknown_backlog) }.boxed()
    });
    let own_tenant = Arc::new(TenantAccess::new(admin, tenant, target));
    Ok((Link::new(session, target, account, admin.clock, count_backlog, own_tenant), stream))
}

/// An idle tenant of a shared connector pays for the size of this future, so each step that ends is boxed.
async fn run(
    admin: &Arc<Admin>,
    tenant: TenantId,
    target: &Arc<Target>,
    status: &Arc<Status>,
    reports: &Reports,
    attempts: &mut Attempts,
) -> LinkError {
    let name = &target.connector.name;
    let (link, stream) = match connect(admin, (tenant, &client_id(name)), target, Arc::clone(status), 0) {
        Ok(connection) => connection,
        Err(error) => return error.into(),
    };
    // Former filters deliver from the first packet on, before it is known whether there are any.
    let selected = if is_leaving(target) { Routes::default() } else { target.connector.routes.clone() };
    link.update(|session| session.limit_qos0_to(Some(selected)));
    let work = async {
        let former = match subscribe(admin, tenant, target, status, &link, attempts).boxed().await {
            Ok(former) => former,
            Err(error) => return error,
        };
        let target = &with_former_routes(target, former.routes);
        let maintain = async {
            let former =
                report_subscribed(admin, tenant, target, reports, &link, former.filters).boxed().await;
            let settle = async { settle(admin, tenant, target, reports, &link, former).boxed().await };
            tokio::join!(rewind::prepare(admin, &target.tenant, &link), settle);
        };
        tokio::select! {
            (_, never) = async { tokio::join!(maintain, mast_connector::deliver(&link, target)) } => match never {},
            error = side_queue::provide(admin, tenant, target, &link) => error,
        }
    };
    let error = tokio::select! {
        error = link.pump(stream) => error,
        error = work => error,
        never = dead_letters::provide_collector(admin, tenant, target, &link) => match never {},
    };
    if link.update(|session| session.was_side_queue_refused()) {
        status.note_side_refused(admin.clock.mono());
    }
    error
}

/// What a connector has selected earlier, and may still have messages of.
struct Former {
    filters: Vec<String>,
    routes: Vec<Route>,
}

fn with_former_routes(target: &Arc<Target>, former: Vec<Route>) -> Arc<Target> {
    let mut target = Arc::clone(target);
    if !former.is_empty() {
        let connector = Arc::make_mut(&mut Arc::make_mut(&mut target).connector);
        connector.routes = connector.routes.with_former(former);
    }
    target
}

/// Requests the subscriptions that the connector's routes need, and stops the others from collecting.
async fn subscribe(
    admin: &Arc<Admin>,
    tenant: TenantId,
    target: &Target,
    status: &Status,
    link: &Link,
    attempts: &mut Attempts,
) -> Result<Former, LinkError> {
    let Connector { name, routes, events, kind, .. } = &*target.connector;
    let client = client_id(name);
    link.wait(|session| session.is_ready().then_some(())).await;
    let ask =
        AdminRequest::Subscriptions { tenant, client: client.as_str().into(), after: None, max: u32::MAX };
    // `ask_of` sends the request to the shard that serves this client.
    let Ok((AdminResponse::Subscriptions { subscriptions, .. }, _)) =
        admin.request_for_client(tenant, &client, ask).await
    else {
        return Err(LinkError::Io(io::Error::other("its subscriptions cannot be read")));
    };
    attempts.is_new_session = subscriptions.is_empty();
    let retry_topic = DeadLetter::retry_topic(name);
    let filters = subscriptions.iter().map(|subscription| &*subscription.filter);
    let mut existing = Vec::from_iter(filters.filter(|filter| *filter != retry_topic));
    if kind.definition().has_side_queue {
        link.update(|session| session.use_side_queue(name, &mut existing, admin.clock.now()));
        if let Some(time) = status.snapshot().side_refused_at {
            link.update(|session| session.suspend_side_queue(time));
        }
    }
    let former_routes = link.update(|session| session.record_routes(name, routes, &mut existing));
    if is_leaving(target) {
        stop_collecting(admin, tenant, link, &attempts.to_lower(&existing)).await?;
        link.watch(Session::is_ready).await;
        return Ok(Former { filters: Vec::new(), routes: former_routes });
    }
    let wanted = Vec::from_iter(routes.local_filters().chain((*events != 0).then_some(EVENT_TOPIC)));
    let known = if existing.is_empty() { &[] } else { &wanted[..] };
    // A delayed copy is often a command, which an old message must not repeat.
    let copies_retained = target.connector.retains_copies() && target.connector.keys.delay.is_zero();
    link.update(|session| session.subscribe(&wanted, known, kind.definition().is_bridge || copies_retained));
    existing.retain(|filter| !wanted.contains(filter));
    if existing.is_empty() {
        link.update(|session| session.limit_qos0_to(None));
    } else {
        // The new filters must have started before the former ones end.
        link.watch(Session::is_ready).await;
        stop_collecting(admin, tenant, link, &attempts.to_lower(&existing)).await?;
    }
    Ok(Former { filters: existing.into_iter().map(str::to_owned).collect(), routes: former_routes })
}

/// Ends the backlog of `filters` after all messages that have been acknowledged.
async fn stop_collecting(admin: &Admin, tenant: TenantId, link: &Link, filters: &[&str]) -> io::Result<()> {
    let unreadable = || io::Error::other("the end of its backlog cannot be read");
    for filter in filters {
        // Another edge may have stored a message that this one has not heard of.
        if !admin.control.store().catch_up(tenant, filter).await {
            return Err(unreadable());
        }
    }
    admin.settle().await.map_err(|_| unreadable())?;
    link.update(|session| session.stop_collecting(filters));
    Ok(())
}

pub(super) fn is_leaving(target: &Target) -> bool {
    target.member.as_ref().is_some_and(Member::is_leaving)
}

/// Waits for the subscriptions, and reports them. Returns the `former` filters that may still have a backlog.
async fn report_subscribed(
    admin: &Admin,
    tenant: TenantId,
    target: &Target,
    reports: &Reports,
    link: &Link,
    mut former: Vec<String>,
) -> Vec<String> {
    link.wait(|session| session.is_ready().then_some(())).await;
    if !former.is_empty() && backlog(admin, tenant, &target.connector.name).await == Some(0) {
        link.update(|session| session.unsubscribe(&Vec::from_iter(former.iter().map(String::as_str))));
        former.clear();
        link.wait(|session| session.is_ready().then_some(())).await;
    }
    reports.start.send_replace(Start::Subscribed);
    reports.note(admin, target, Work::Subscribed);
    former
}

/// Clears what the connector's earlier settings have left behind.
async fn settle(
    admin: &Arc<Admin>,
    tenant: TenantId,
    target: &Target,
    reports: &Reports,
    link: &Link,
    former: Vec<String>,
) {
    let name = &target.connector.name;
    let former = Vec::from_iter(former.iter().map(String::as_str));
    let drain = async {
        if is_leaving(target) {
            leaving::wait_for_backlog(admin, tenant, name, link).await;
            reports.note(admin, target, Work::Drained);
        }
    };
    tokio::join!(
        drain,
        retire(admin, tenant, name, link, &former),
        side_queue::reclaim(admin, tenant, name, link)
    );
}

/// Unsubscribes from the filters of former routes once the backlog that they have collected is sent.
async fn retire(admin: &Admin, tenant: TenantId, name: &str, link: &Link, filters: &[&str]) {
    if filters.is_empty() {
        return;
    }
    let client = client_id(name);
    let mut poll = tokio::time::interval(RETIRE_POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        poll.tick().await;
        // A message in flight can still return to the log, where only its subscription finds it.
        if let Ok((AdminResponse::Session(info), _)) = admin
            .request_for_client(
                tenant,
                &client,
                AdminRequest::Session { tenant, client: client.as_str().into() },
            )
            .await
            && info.lag.is_none()
            && info.queued == 0
            && info.inflight == 0
        {
            return link.update(|session| session.unsubscribe(filters));
        }
    }
}

/// The messages that a connector on this node has yet to deliver. `None` if the log cannot be read.
pub async fn backlog(admin: &Admin, tenant: TenantId, name: &str) -> Option<u64> {
    session_backlog(admin, tenant, &client_id(name)).await
}

/// The same for any of a connector's sessions.
pub async fn session_backlog(admin: &Admin, tenant: TenantId, client: &str) -> Option<u64> {
    // `ask_of` sends the request to the shard that serves this client.
    match admin
        .request_for_client(
            tenant,
            client,
            AdminRequest::SessionWithBacklog { tenant, client: client.into() },
        )
        .await
    {
        // `queued` includes `lag`, unless the count has failed.
        Ok((AdminResponse::Session(info), _)) if info.lag.is_none_or(|lag| lag <= info.queued.into()) => {
            Some(u64::from(info.queued) + u64::from(info.inflight))
        }
        _ => None,
    }
}

/// When the oldest of the first messages in a connector's backlog was published, in milliseconds since the epoch. It reads the
/// log, so it also works for a connector that has fetched none.
pub async fn oldest_in_backlog(admin: &Admin, tenant: TenantId, name: &str) -> Option<u64> {
    let client = client_id(name);
    let peek = AdminRequest::Inspect(Inspection::Queue { tenant, client: client.as_str().into() });
    let (response, _) = admin.request_for_client(tenant, &client, peek).await.ok()?;
    let AdminResponse::Inspected(Inspected::Queue(messages)) = response else { return None };
    messages.iter().filter_map(|(message, _)| DeadLetter::original_time(message)).min().map(|time| time.0)
}

/// Ends a connector's sessions, on whichever edge they are, and with them its backlog and dead letters.
pub async fn discard_session(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), ClientError> {
    InternalClient::discard(admin, tenant, &client_id(name)).await?;
    InternalClient::discard(admin, tenant, &mast_connector::side_queue::client_id(name)).await?;
    InternalClient::discard(admin, tenant, &dead_letters::collector_id(name)).await
}
