//! Read-only admin queries.

use crate::admin::{MAX_SESSIONS_VISITED, MAX_TOPICS_VISITED};
use crate::admin_request::{AdminResponse, ConnectionInfo, SessionFilter, SessionInfo, SubscriptionInfo};
use crate::clients::Clients;
use crate::context::Context;
use crate::delivery::pages;
use crate::effect::Effect;
use crate::ids::{SessionId, TenantId};
use crate::pending::ops::{BacklogInMemory, Op};
use crate::pending::retained_page::{Entries, Receiver};
use crate::quota::Quotas;
use crate::retained::payloads;
use crate::session::Session;
use crate::settings::WhenFull;
use crate::store::read::{Measured, Measurement, ReadResult};
use crate::tenant_state::Tenants;
use crate::topic::{RetainedCursor, ScanStep};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

/// Approximate limit on the payload bytes in one page of retained messages.
const PAGE_BYTES: usize = 1 << 20;

impl SessionFilter {
    fn admits(&self, session: &Session) -> bool {
        session.client_id().starts_with(&*self.client_prefix)
            && !crate::identity::is_http_session(session.client_id())
            && self.user.as_ref().is_none_or(|user| session.principal() == Some(user))
            && self.connected.is_none_or(|connected| session.conn().is_some() == connected)
    }
}

pub(crate) fn list_sessions(
    clients: &mut Clients,
    tenant: TenantId,
    from: u32,
    max: u32,
    filter: &SessionFilter,
) -> AdminResponse {
    let mut found = Vec::new();
    let mut next = None;
    for (visited, (id, held)) in clients.sessions.iter_from(from).enumerate() {
        if found.len() >= max as usize || visited >= MAX_SESSIONS_VISITED {
            next = Some(id.idx);
            break;
        }
        if held.tenant() == tenant && filter.admits(&held.session()) {
            found.push(id);
        }
    }
    let sessions = found.into_iter().filter_map(|id| session_info(clients, id)).collect();
    AdminResponse::Sessions { sessions, next }
}

pub(crate) fn one_session(
    clients: &mut Clients,
    tenants: &Tenants,
    tenant: TenantId,
    client: &str,
) -> AdminResponse {
    let info = tenants.client(tenant, client).and_then(|id| session_info(clients, id));
    info.map_or(AdminResponse::Missing, |info| AdminResponse::Session(Box::new(info)))
}

/// Returns `None` if the response has to wait for the store.
pub(crate) fn count_backlog(
    cx: &mut Context,
    quotas: &Quotas,
    token: u64,
    tenant: TenantId,
    client: &str,
) -> Option<AdminResponse> {
    let behind = cx
        .tenants
        .client(tenant, client)
        .filter(|id| cx.clients.session(*id).is_some_and(|s| s.feed().is_behind()));
    let Some((id, read)) = behind.and_then(|id| Some((id, pages::log_read(&mut cx.clients, id)?))) else {
        return Some(one_session(&mut cx.clients, &cx.tenants, tenant, client));
    };
    let limits = quotas.offline_limits(&cx.clients, id);
    let limited = limits.when_full == WhenFull::DropOldest && !cx.clients.is_attached(id);
    let limit = Measurement::Limit { max_count: limits.max_messages, max_bytes: limits.max_bytes };
    let measurement = if limited { limit } else { Measurement::Count };
    // Messages can move between memory and the log during the read, so both parts are counted from the same position.
    let session = cx.clients.session(id)?;
    let in_memory = BacklogInMemory {
        inflight: session.window().inflight().len() as u32,
        queued: session.feed().pending().len() as u32,
        queued_bytes: session.feed().pending_bytes() as u64,
    };
    cx.read(Op::Count { session: id, token, in_memory }, read.bound(measurement));
    None
}

/// If the store failed, `lag` remains the distance in the log, which is an upper bound.
pub(crate) fn backlog_counted(
    clients: &mut Clients,
    effects: &mut Vec<Effect>,
    token: u64,
    id: SessionId,
    in_memory: BacklogInMemory,
    result: ReadResult,
) {
    let mut info = session_info(clients, id);
    if let (Some(info), Some(Measured { kept, kept_bytes, .. })) = (&mut info, &result.into_measured()) {
        info.lag = Some(*kept);
        info.inflight = in_memory.inflight;
        info.queued = in_memory.queued.saturating_add(u32::try_from(*kept).unwrap_or(u32::MAX));
        info.queued_bytes = in_memory.queued_bytes.saturating_add(*kept_bytes);
    }
    let response = info.map_or(AdminResponse::Missing, |info| AdminResponse::Session(Box::new(info)));
    effects.push(Effect::AdminResponse { token, response });
}

fn session_info(clients: &mut Clients, id: SessionId) -> Option<SessionInfo> {
    let session = clients.sessions.get(id.idx, id.generation)?;
    let conn = session.conn();
    let mut info = SessionInfo {
        client: Box::<str>::from(session.client_id()),
        user: session.principal().map(Box::from),
        source: session.claims().source,
        connection: None,
        away_since: session.away().map(|away| clients.system_time(away.since)),
        persistent: session.is_persistent(),
        client_type: session.client_type(&clients.settings),
        expiry_secs: session.expiry_secs(),
        subscriptions: session.subscriptions().len() as u32,
        inflight: session.window().inflight().len() as u32,
        inflight_max: session.window().size(),
        inbound: session.inbound().accepted_count() as u32,
        queued: session.feed().pending().len() as u32,
        queued_bytes: session.feed().pending_bytes() as u64,
        lag: session.feed().is_behind().then(|| session.feed().read_pos().distance_to(&clients.head)),
        will: session.will().is_some(),
        epoch: session.epoch(),
        last_disconnect: session.last_disconnect(),
    };
    drop(session);
    info.connection = conn.and_then(|id| clients.conn(id)).map(|conn| ConnectionInfo {
        id: conn.id(),
        version: conn.version(),
        keep_alive: conn.activity().keep_alive_secs(),
        since: conn.activity().admitted_at(),
        expires: conn.credential_expiry(),
        out_bytes: conn.out().len() as u64,
    });
    Some(info)
}

pub(crate) fn list_subscriptions(
    clients: &mut Clients,
    tenants: &Tenants,
    tenant: TenantId,
    client: &str,
    after: Option<&str>,
    max: u32,
) -> AdminResponse {
    let Some(id) = tenants.client(tenant, client) else { return AdminResponse::Missing };
    let Some(session) = clients.live_session(id) else { return AdminResponse::Missing };
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut rest = session.subscriptions().range::<str, _>((from, Bound::Unbounded));
    let page = rest.by_ref().take(max as usize);
    let subscriptions = page
        .map(|(filter, s)| SubscriptionInfo { filter: filter.clone(), options: s.options(), id: s.id() })
        .collect();
    AdminResponse::Subscriptions { subscriptions, more: rest.next().is_some() }
}

/// Returns `None` if the answer is sent separately.
pub(crate) fn list_retained(
    cx: &mut Context,
    token: u64,
    tenant: TenantId,
    mut cursor: Box<RetainedCursor>,
    max: u32,
) -> Option<AdminResponse> {
    let now = cx.clients.now.wall;
    let Some(state) = cx.tenants.state_mut(tenant) else { return Some(AdminResponse::Missing) };
    let (mut budget, mut entries) = (MAX_TOPICS_VISITED, Entries::default());
    let step = state.retained.scan_with(&mut cursor, &mut budget, |topic, retained| {
        if retained.expires > now {
            entries.push(topic, retained);
        }
        if entries.is_full(max, PAGE_BYTES) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    payloads::send(
        cx,
        tenant,
        entries,
        Receiver::Admin { token, next: (step == ScanStep::More).then_some(cursor) },
    );
    None
}
