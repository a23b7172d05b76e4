//! Checks a CONNECT against its tenant's limits, before the session is changed.
//!
//! A connection holds a *slot*, which is one unit of the tenant's connection limit. If it will create a
//! persistent session, it also reserves a *session slot*. A client that takes over its own connection
//! inherits that connection's slot, so it can reconnect while the tenant is at its limit.

use crate::clients::Clients;
use crate::codec::{Connect, Reason};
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

impl Quotas {
    /// Acquires quota for a connection, and for its persistent session if it creates one. `predecessor` is the
    /// connection that it takes over. `persistent` is true if a persistent session already exists.
    pub(crate) fn acquire_connect(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        connect: &Connect<'_>,
        admission: &Admission,
        predecessor: Option<ConnId>,
        persistent: bool,
    ) -> QuotaCheck {
        let tenant = admission.identity.tenant;
        let creates_session =
            self.caps(&cx.clients.settings, tenant).expiry(connect, admission, &cx.clients.settings) > 0
                && !is_exempt_session(&admission.client_id);
        if self.awaits_loading(tenant, Row::PersistentSessions)
            && creates_session
            && !persistent
            && !admission.client_id.starts_with(CONNECTOR_PREFIX)
        {
            self.hold_connect(cx, id, admission);
            return QuotaCheck::Pending;
        }
        let Some(conn) = cx.clients.live_conn(id) else { return QuotaCheck::Pending };
        let first = conn.quota_mut().begin_check();
        if first && let Err(reason) = self.check_will(tenant, connect) {
            return QuotaCheck::Refused(reason);
        }
        if first {
            self.count_connect(&cx.clients.settings, tenant, connect);
        }
        if persistent
            && let Some(conn) = cx.clients.conn(id)
            && conn.quota_mut().take_session_slot()
        {
            // The session was created while this connection waited, so its reservation is not needed.
            self.release_session(cx, tenant);
        }
        let has_slot = cx.clients.conn(id).is_some_and(|c| c.quota().has_slot());
        // A connection that waited may already hold a slot. The displaced connection then releases its own.
        let inherits = !has_slot
            && predecessor
                .and_then(|displaced| cx.clients.conn(displaced))
                .is_some_and(|c| c.quota().has_slot());
        let Some(conn) = cx.clients.live_conn(id) else { return QuotaCheck::Pending };
        let moved = conn.quota().is_moved();
        let mut wants = Wants::default();
        // Clients must not be able to keep their tenant's connectors from starting or resuming.
        let is_client = !conn.is_connector();
        wants.push(Row::ConnectsPerSecond, is_client && first);
        wants.push(Row::Connections, is_client && !has_slot && !inherits);
        wants.push(
            Row::PersistentSessions,
            creates_session && !persistent && !conn.quota().has_session_slot(),
        );
        if cx.is_spread(tenant) && wants.rows().any(|row| self.limit(tenant, row).is_some()) {
            wants.retain(|row| self.limit(tenant, row).is_some());
            let token = cx.new_token();
            if let Some(conn) = cx.clients.conn(id) {
                conn.quota_mut().wait_for_home();
            }
            self.pending
                .insert(token, PendingRequest::Connect { conn: id, admission: Box::new(admission.clone()) });
            let era = cx.rules_version;
            super::send_home(
                cx,
                tenant,
                QuotaMsg::Request(QuotaRequest { tenant, token, era, wants, partial: 0, moved }),
            );
            return QuotaCheck::Pending;
        }
        for row in wants.rows() {
            let allowed = match row {
                Row::ConnectsPerSecond => self.take_connect(cx.clients.now.mono, tenant),
                Row::Connections if moved => {
                    !self.over(tenant, row, cx.tenants.usage(tenant).connections + 1)
                }
                row => self.acquire_local(&cx.tenants, tenant, row),
            };
            if !allowed {
                cx.activity.note_limit(row);
                return QuotaCheck::Refused(refusal_of(row));
            }
        }
        occupy(&mut cx.clients, &mut cx.tenants, id, tenant, &wants);
        if let Some(displaced) = predecessor.filter(|_| inherits) {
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
        if let Some(answered) = retain {
            self.release_retained(cx, tenant, &answered);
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
        let had = cx.clients.conn(id).is_some_and(|c| c.quota_mut().take_session_slot());
        if had {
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
    fn count_connect(&mut self, settings: &Settings, tenant: TenantId, connect: &Connect<'_>) {
        let v3_expiry = settings.v3_session_expiry;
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
