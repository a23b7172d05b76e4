//! Keeps each client's retained presence message correct.
//!
//! Every write of one is conditional on the session's record, so a former owner cannot overwrite a newer message. The record
//! is marked before the client is shown as online, and stays until it is shown as offline. Whoever restores or takes over a
//! marked record therefore completes what a failed node has left.

use crate::authz::Verdict;
use crate::codec::Reason;
use crate::conn::disconnected::Disconnected;
use crate::context::Context;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::{SessionId, TenantId};
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::persistence;
use crate::planted::ClusterBug;
use crate::policy::{TenantPolicies, TenantPolicy};
use crate::session::Session;
use crate::session::deadlines::Due;
use crate::session::presence::{self, Presence};
use crate::session::record::SessionRecord;
use crate::session::table::Held;
use crate::shard::Shard;
use crate::store::port::{CommitResult, Write};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::tenant::mount::{Content, MountedMessage};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

const RETRY_MS: u64 = 1000;
/// How long the message of an offline client is retained.
const OFFLINE_EXPIRY_SECS: u64 = 30 * 24 * 3600;
/// The same while the tenant is above its share of the memory. This bounds the messages of clients that never return.
const CROWDED_EXPIRY_SECS: u64 = 60;

/// Whether a client gets presence messages.
pub(super) fn is_shown(cx: &Context, tenant: TenantId, client_id: &str) -> bool {
    cx.policies.of(tenant).presence
        && !client_id.starts_with(CONNECTOR_PREFIX)
        && !presence::is_generated(client_id)
}

/// Marks the record of a client that was connected. It may have been stored before its tenant turned presence on.
pub(super) fn mark_if_connected(cx: &Context, tenant: TenantId, client_id: &str, record: &mut SessionRecord) {
    if record.away_since.is_none() && is_shown(cx, tenant, client_id) {
        record.flags.owes_presence = true;
    }
}

/// Denies a client's publish to a presence topic, a receipt topic, a reserved Sparkplug topic or a delayed topic of EMQX.
pub(super) fn protect(emqx_prefixes: bool, policy: &TenantPolicy, topic: &str) -> Option<Verdict> {
    let is_presence = policy.presence && topic.starts_with(presence::PREFIX);
    let is_birth = policy.sparkplug && topic.starts_with(crate::sparkplug::PREFIX);
    let is_delayed = emqx_prefixes && topic.starts_with(crate::topic::emqx::DELAYED);
    let is_receipt = policy.receipts && crate::receipt::is_reserved(topic);
    (is_presence || is_receipt || is_birth || is_delayed).then_some(Verdict::RESERVED)
}

/// The JSON of a presence message, or an empty payload to delete the retained one.
fn payload_of(cx: &Context, session: &Session, is_online: bool) -> String {
    if !cx.policies.of(session.tenant()).presence || session.presence().is_refused() {
        return String::new();
    }
    if is_online {
        return format!(r#"{{"online":true,"since":{},"reason":"connect"}}"#, cx.clients.system_now.wall.0);
    }
    let since = cx.clients.system_time(session.away().map_or(cx.clients.now.wall, |away| away.since));
    let reason = presence::reason_of(session.last_disconnect(), session.is_redirected());
    format!(r#"{{"online":false,"since":{},"reason":"{reason}"}}"#, since.0)
}

impl Shard {
    /// Updates the messages of the connected clients whose tenants have turned presence on or off.
    pub(super) fn follow_presence(&mut self, former: &TenantPolicies, tenants: &BTreeSet<TenantId>) {
        let is_changed = |tenant| self.cx.policies.of(tenant).presence != former.of(tenant).presence;
        let mut changed = Vec::new();
        for tenant in tenants.iter().copied().filter(|tenant| is_changed(*tenant)) {
            for (id, held) in self.cx.clients.sessions.of_tenant(tenant) {
                if let Held::Unpacked(session) = held
                    && session.conn().is_some()
                {
                    let is_owed =
                        session.presence().is_owed() || is_shown(&self.cx, tenant, session.client_id());
                    changed.push((id, is_owed));
                }
            }
        }
        for (id, is_owed) in changed {
            let Some(session) = self.cx.clients.session(id) else { continue };
            *session.presence_mut() = Presence::new(is_owed);
            self.deadlines.set(id, Due::Presence, self.cx.clients.now.mono);
        }
    }

    /// Milliseconds for which an offline session's client is still expected on another connection.
    pub(super) fn presence_hold_ms(&mut self, id: SessionId) -> u64 {
        let now = self.cx.clients.now;
        let redirect_secs = self.cx.will_hold_secs();
        let connect_secs = (self.cx.clients.settings.store_deadline_ms / 1000 + 1) as u32;
        let Some(session) = self.cx.clients.session(id) else { return 0 };
        let secs = match session.last_disconnect() {
            _ if ClusterBug::TakeoverShownOffline.is_injected() => 0,
            _ if session.is_redirected() => redirect_secs,
            Some(Disconnected::ByBroker(Reason::SESSION_TAKEN_OVER)) => connect_secs,
            _ => 0,
        };
        session.away().map_or(0, |away| away.millis_left(secs, now))
    }

    /// Writes a session's presence message if it is out of date, unless a retry is scheduled.
    pub(super) fn update_presence(&mut self, id: SessionId) {
        let Some(session) = self.cx.clients.session(id) else { return };
        if session.presence().is_owed() && !session.presence().is_retrying() {
            self.presence_due(id);
        }
    }

    /// Handles [`Due::Presence`].
    pub(super) fn presence_due(&mut self, id: SessionId) {
        let now = self.cx.clients.now.mono;
        let hold_ms = self.presence_hold_ms(id);
        let Some(session) = self.cx.clients.session(id) else { return };
        if !session.presence().is_owed() {
            return;
        }
        let wait_ms = if session.is_busy() { RETRY_MS } else { hold_ms };
        if wait_ms > 0 {
            return self.deadlines.set(id, Due::Presence, now.after_millis(wait_ms));
        }
        let conn = session.conn();
        let is_online = conn.is_some();
        // A CONNECT that is in progress calls this again when it ends.
        if conn.is_some_and(|conn| !self.cx.clients.is_online(conn)) {
            return;
        }
        let Some(session) = self.cx.clients.live_session(id) else { return };
        if !session.presence_mut().begin(is_online) {
            return;
        }
        // The writes of a connected client expect the record's revision to stay as it is.
        let has_record = !is_online || !session.is_stored();
        if has_record {
            session.begin_record_write();
        }
        let mut writes = Vec::from_iter(self.presence_append(id, is_online));
        if has_record {
            writes.extend(persistence::unsaved_cursor_write(&mut self.cx, id));
            writes.push(persistence::session_write(&mut self.cx, id));
        }
        let op = Op::Presence { session: id, is_online, has_record };
        persistence::commit_for(&mut self.cx, id, op, writes);
    }

    /// The append of a session's presence message. It deletes the message if its tenant has turned presence off, or the
    /// store has no room for it.
    pub(super) fn presence_append(&mut self, id: SessionId, is_online: bool) -> Option<Write> {
        let now = self.cx.clients.now.wall;
        let session = self.cx.clients.sessions.get(id.idx, id.generation)?;
        let is_crowded =
            self.cx.restrictions.of(session.tenant()).is_some_and(|restriction| restriction.retained);
        let expiry_secs = if is_crowded { CROWDED_EXPIRY_SECS } else { OFFLINE_EXPIRY_SECS };
        let payload = payload_of(&self.cx, &session, is_online);
        let client_id = session.client_key().1;
        let principal = session.principal().map(String::from);
        let mount = session.mount();
        let publisher = session.uid();
        let topic = presence::topic_of(&client_id);
        let content = Content {
            qos: QoS::AtLeastOnce,
            retain: true,
            expires: (!is_online).then(|| now.after_secs(expiry_secs)),
            publisher,
            props: &self.cx.origin_on_behalf_of(mount.tenant(), &client_id, principal.as_deref()),
            payload: payload.as_bytes(),
        };
        // An escaped client ID can be too long for a topic.
        if topic.len() > usize::from(u16::MAX) {
            return None;
        }
        let message = MountedMessage::new(mount.mount(&topic), content).to_shared();
        // The limits on retained messages do not apply.
        self.append_retaining(&message, true, true).map(Write::Append)
    }

    /// Handles the result of [`Op::Presence`]. `has_record` is whether the commit included the session's record.
    pub(super) fn presence_stored(
        &mut self,
        id: SessionId,
        is_online: bool,
        has_record: bool,
        result: &CommitResult,
    ) {
        let Some(session) = self.cx.clients.session(id) else { return };
        // A message that is out of date by now needs no retry.
        let is_current = is_online == session.conn().is_some();
        let was_refused = session.presence().is_refused();
        if is_current && session.presence_mut().end(is_online, result) {
            self.deadlines.set(id, Due::Presence, self.cx.clients.now.mono.after_millis(RETRY_MS));
        } else if is_current && was_refused {
            let topic = presence::topic_of(session.client_id());
            let lost = Lost::packet(&topic, QoS::AtLeastOnce, &[]);
            self.cx.clients.dropped_of(id, Role::Publisher, Drop::StoreRefused, &lost);
        }
        if has_record {
            self.offline_record_stored(id, result);
        }
        if self.cx.clients.session(id).is_some() {
            // The session's end has waited for this.
            self.schedule_remaining_expiry(id);
        }
    }
}
