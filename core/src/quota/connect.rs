//! Checks a CONNECT against its tenant's limits, before the session is changed.
//!
//! A connection holds a *slot*, which is one unit of the tenant's connection limit. If it will create a
//! persistent session, it also reserves a *session slot*. A client that takes over its own connection
//! inherits that connection's slot, so it can reconnect while the tenant is at its limit.
//!
//! If the tenant is spread over several shards, its home shard counts the slots. The CONNECT then waits for that shard's
//! response, and is checked again. A repeated check asks only for what the connection still lacks.

use crate::clients::Clients;
use crate::codec::{Connect, Reason};
use crate::conn::Conn;
use crate::conn::handshake::Admission;
use crate::conn::quota::Released;
use crate::context::Context;
use crate::identity::{CONNECTOR_PREFIX, is_exempt_session};
use crate::ids::{ConnId, TenantId};
use crate::peer::quota::{QuotaMsg, QuotaRequest, Wants};
use crate::quota::caps::{asked_expiry, keep_alive_over};
use crate::quota::{PendingRequest, Quotas};
use crate::settings::Settings;
use crate::tenant::limits::Row;
use crate::tenant_state::Tenants;
use crate::time::Mono;
use crate::topic;
use alloc::boxed::Box;

/// The result of a CONNECT's quota check.
pub(crate) enum QuotaCheck {
    /// The CONNECT can proceed.
    Granted,
    /// It waits for the home shard or for the loading of offline sessions, and is retried afterwards.
    Pending,
    /// Refuse it with this reason code.
    Refused(Reason),
}

/// The session that a CONNECT's client ID already has on this shard.
#[derive(Clone, Copy)]
pub(crate) struct ExistingSession {
    /// The connection that the CONNECT takes over; `None` if the session is offline.
    pub conn: Option<ConnId>,
    pub is_persistent: bool,
}

/// The quota that a connection still lacks.
struct Needs {
    /// The limits from which it needs one unit each.
    wants: Wants,
    /// The displaced connection whose slot it inherits.
    inherits_from: Option<ConnId>,
    /// The client comes from another node, which still counts its slot.
    is_moved: bool,
}

impl Needs {
    /// `slot_holder` is the connection that `conn` takes over, if that has a slot.
    fn of(
        conn: &Conn,
        slot_holder: Option<ConnId>,
        is_first_check: bool,
        adds_persistent_session: bool,
    ) -> Needs {
        let held = conn.quota();
        // A connection that waited may already hold a slot. The displaced connection then releases its own.
        let inherits_from = if held.has_slot() { None } else { slot_holder };
        let lacks_slot = !held.has_slot() && inherits_from.is_none();
        // Clients must not be able to keep their tenant's connectors from starting or resuming.
        let is_client = !conn.is_connector();
        let mut wants = Wants::default();
        wants.push(Row::ConnectsPerSecond, is_client && is_first_check);
        wants.push(Row::Connections, is_client && lacks_slot);
        wants.push(Row::PersistentSessions, adds_persistent_session && !held.has_session_slot());
        Needs { wants, inherits_from, is_moved: held.is_moved() }
    }
}

impl Quotas {
    /// Acquires quota for a connection, and for its persistent session if it creates one.
    pub(crate) fn acquire_connect(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        connect: &Connect<'_>,
        admission: &Admission,
        existing: Option<ExistingSession>,
    ) -> QuotaCheck {
        let tenant = admission.identity.tenant;
        let has_persistent_session = existing.is_some_and(|session| session.is_persistent);
        let adds_persistent_session =
            !has_persistent_session && self.counts_as_persistent(&cx.clients.settings, connect, admission);
        let may_wait_for_loading =
            adds_persistent_session && !admission.client_id.starts_with(CONNECTOR_PREFIX);
        if may_wait_for_loading && self.awaits_loading(tenant, Row::PersistentSessions) {
            self.hold_connect(cx, id, admission);
            return QuotaCheck::Pending;
        }

        let v3_expiry = cx.clients.settings.v3_session_expiry;
        let displaced = existing.and_then(|session| session.conn);
        let slot_holder =
            displaced.filter(|other| cx.clients.conn(*other).is_some_and(|conn| conn.quota().has_slot()));
        let Some(conn) = cx.clients.live_conn(id) else { return QuotaCheck::Pending };
        let is_first_check = conn.quota_mut().begin_check();
        if is_first_check {
            if let Err(reason) = self.check_will(tenant, connect) {
                return QuotaCheck::Refused(reason);
            }
            self.count_connect(tenant, connect, v3_expiry);
        }
        let needs = Needs::of(conn, slot_holder, is_first_check, adds_persistent_session);
        if has_persistent_session && conn.quota_mut().take_session_slot() {
            // The session was created while this connection waited, so its reservation is not needed.
            self.release_session(cx, tenant);
        }

        let is_home_shard_deciding =
            cx.is_spread(tenant) && needs.wants.rows().any(|row| self.limit(tenant, row).is_some());
        if is_home_shard_deciding {
            self.request_connect(cx, id, admission, needs);
            return QuotaCheck::Pending;
        }
        self.acquire_connect_locally(cx, id, tenant, &needs)
    }

    /// Whether the CONNECT asks for a session that counts towards the limit of persistent sessions.
    fn counts_as_persistent(
        &self,
        settings: &Settings,
        connect: &Connect<'_>,
        admission: &Admission,
    ) -> bool {
        let expiry = self.caps(settings, admission.identity.tenant).expiry(connect, admission, settings);
        expiry > 0 && !is_exempt_session(&admission.client_id)
    }

    /// Asks the home shard for the needs that have a limit, and pauses the connection until it responds.
    fn request_connect(&mut self, cx: &mut Context, id: ConnId, admission: &Admission, needs: Needs) {
        let tenant = admission.identity.tenant;
        let Needs { mut wants, is_moved, .. } = needs;
        wants.retain(|row| self.limit(tenant, row).is_some());
        let token = cx.new_token();
        if let Some(conn) = cx.clients.conn(id) {
            conn.quota_mut().wait_for_home();
        }
        self.pending
            .insert(token, PendingRequest::Connect { conn: id, admission: Box::new(admission.clone()) });
        let request =
            QuotaRequest { tenant, token, era: cx.rules_version, wants, partial: 0, moved: is_moved };
        super::send_home(cx, tenant, QuotaMsg::Request(request));
    }

    /// Checks the needs against this shard's counts. The connection gets its slots only if every limit allows it.
    fn acquire_connect_locally(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        tenant: TenantId,
        needs: &Needs,
    ) -> QuotaCheck {
        for row in needs.wants.rows() {
            let is_allowed = match row {
                Row::ConnectsPerSecond => self.take_connect(cx.clients.now.mono, tenant),
                // The other nodes' usage still includes this client, so it is left out.
                Row::Connections if needs.is_moved => {
                    !self.over(tenant, row, cx.tenants.usage(tenant).connections + 1)
                }
                row => self.acquire_local(&cx.tenants, tenant, row),
            };
            if !is_allowed {
                cx.activity.note_limit(row);
                return QuotaCheck::Refused(refusal_of(row));
            }
        }
        occupy(&mut cx.clients, &mut cx.tenants, id, tenant, &needs.wants);
        if let Some(displaced) = needs.inherits_from {
            inherit(&mut cx.clients, displaced, id);
        }
        QuotaCheck::Granted
    }

    /// Takes a token from the CONNECT rate. Returns false if the limit refuses it.
    pub(super) fn take_connect(&mut self, now: Mono, tenant: TenantId) -> bool {
        let Some(quota) = self.quota(tenant) else { return true };
        let Some(rate) = &mut quota.connects else { return true };
        if rate.take_if_available(1, now) {
            return true;
        }
        let observe = rate.observe;
        !quota.hit(Row::ConnectsPerSecond, observe)
    }

    /// Releases all quota that a connection holds.
    pub(crate) fn release_conn(&mut self, cx: &mut Context, id: ConnId, tenant: TenantId) {
        if let Some(held) = &mut self.loading {
            held.forget(id);
        }
        let Some(conn) = cx.clients.live_conn(id) else { return };
        let Released { slot, session_slot: session, filters, retain } = conn.quota_mut().release();
        if let Some(state) = cx.tenants.state_mut(tenant) {
            let usage = &mut state.usage;
            usage.connections = usage.connections.saturating_sub(u64::from(slot));
            usage.persistent_sessions = usage.persistent_sessions.saturating_sub(u64::from(session));
        }
        self.release(cx, tenant, Row::Connections, u64::from(slot));
        self.release(cx, tenant, Row::PersistentSessions, u64::from(session));
        self.release(cx, tenant, Row::Subscriptions, u64::from(filters));
        if let Some(decision) = retain {
            self.release_retained(cx, tenant, &decision);
        }
    }

    /// Releases the quota of a persistent session that has ended.
    pub(crate) fn release_session(&self, cx: &mut Context, tenant: TenantId) {
        if let Some(state) = cx.tenants.state_mut(tenant) {
            state.usage.persistent_sessions = state.usage.persistent_sessions.saturating_sub(1);
        }
        self.release(cx, tenant, Row::PersistentSessions, 1);
    }

    /// Charges a session that has become persistent, using its connection's reservation if there is one.
    pub(crate) fn session_persists(&self, cx: &mut Context, id: ConnId, tenant: TenantId) {
        let was_reserved = cx.clients.conn(id).is_some_and(|c| c.quota_mut().take_session_slot());
        if was_reserved {
            return;
        }
        if let Some(state) = cx.tenants.state_mut(tenant) {
            state.usage.persistent_sessions += 1;
        }
        self.charge(cx, tenant, Row::PersistentSessions, 1);
    }

    /// Checks the will against the tenant's limits. The handshake could check only the node's.
    fn check_will(&mut self, tenant: TenantId, connect: &Connect<'_>) -> Result<(), Reason> {
        let Some(will) = &connect.will else { return Ok(()) };
        let Some(quota) = self.quota(tenant) else { return Ok(()) };
        let (bytes, levels) = topic::measure(will.topic);
        if quota.over(Row::TopicBytes, bytes) || quota.over(Row::TopicLevels, levels) {
            return Err(Reason::TOPIC_NAME_INVALID);
        }
        if quota.over(Row::MaxQos, will.qos as u64) {
            return Err(Reason::QOS_NOT_SUPPORTED);
        }
        if will.retain && quota.is_off(Row::Retain) {
            return Err(Reason::RETAIN_NOT_SUPPORTED);
        }
        Ok(())
    }

    /// Counts limit hits for a session expiry or keep alive that is adjusted rather than refused.
    fn count_connect(&mut self, tenant: TenantId, connect: &Connect<'_>, v3_expiry: u32) {
        let Some(quota) = self.quota(tenant) else { return };
        quota.over(Row::SessionExpiry, u64::from(asked_expiry(connect, v3_expiry)));
        for row in [Row::KeepAliveMin, Row::KeepAliveMax] {
            if let Some(limit) = quota.limits.get(row)
                && keep_alive_over(row, limit, connect.keep_alive)
            {
                quota.hit(row, limit.observe);
            }
        }
    }
}

/// Assigns the granted slots to the connection.
pub(super) fn occupy(
    clients: &mut Clients,
    tenants: &mut Tenants,
    id: ConnId,
    tenant: TenantId,
    wants: &Wants,
) {
    let (mut connections, mut sessions) = (0, 0);
    if let Some(conn) = clients.conn(id) {
        connections = u64::from(wants.has(Row::Connections) && conn.quota_mut().occupy_slot());
        sessions = u64::from(wants.has(Row::PersistentSessions) && conn.quota_mut().reserve_session());
    }
    if let Some(tenant) = tenants.state_mut(tenant) {
        tenant.usage.connections += connections;
        tenant.usage.persistent_sessions += sessions;
    }
}

/// Transfers the slot of a displaced connection to its successor.
fn inherit(clients: &mut Clients, displaced: ConnId, id: ConnId) {
    if let Some(conn) = clients.conn(displaced) {
        conn.quota_mut().hand_over_slot();
    }
    if let Some(conn) = clients.conn(id) {
        conn.quota_mut().occupy_slot();
    }
}

/// The CONNACK reason code for an exhausted limit.
pub(crate) const fn refusal_of(row: Row) -> Reason {
    match row {
        Row::ConnectsPerSecond => Reason::CONNECTION_RATE_EXCEEDED,
        _ => Reason::QUOTA_EXCEEDED,
    }
}
