//! Writes consecutive QoS 0 messages of one topic to a subscriber that keeps up, and checks its state only once.

use crate::clients::Clients;
use crate::clients::send::{Head, put_publish};
use crate::conn::outbuf::SHARE_FROM;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::message::{MessageParts, QoS};
use crate::session::outgoing::Grant;
use crate::tenant::memory::{Restrictions, SHED_MIN_BYTES};

/// A subscriber for which [`Clients::offer`] would neither queue nor drop an unlogged QoS 0 message without RETAIN.
/// It is valid only until something else changes the session or its connection.
#[derive(Debug)]
pub(crate) struct DirectReceiver {
    session: SessionId,
    conn: ConnId,
    grant: Grant,
    /// The pending output from which the subscriber counts as slow.
    high_water: usize,
}

impl DirectReceiver {
    /// `None` if the session's messages need [`Clients::offer`].
    pub fn new(
        clients: &Clients,
        restrictions: &Restrictions,
        tenant: TenantId,
        id: SessionId,
        grant: Grant,
    ) -> Option<DirectReceiver> {
        let session = clients.sessions.connected(id)?;
        let conn = clients.conns.get(session.conn()?.idx as usize)?.as_ref()?;
        if session.tenant() != tenant
            || session.feed().is_behind()
            || session.feed().has_qos0()
            || session.may_have_downgraded_backlog()
            || !conn.is_online()
            || conn.quota().limits_deliveries()
        {
            return None;
        }
        let mut high_water = clients.settings.out_high_water;
        if restrictions.of(tenant).is_some_and(|restriction| restriction.output) {
            high_water = high_water.min(SHED_MIN_BYTES);
        }
        Some(DirectReceiver { session: id, conn: conn.id(), grant, high_water })
    }

    /// Returns false, and changes nothing, if this message needs [`Clients::offer`].
    #[inline(always)]
    pub fn write(&self, clients: &mut Clients, parts: &MessageParts<'_>) -> bool {
        debug_assert!(parts.qos == QoS::AtMostOnce && !parts.retain);
        let Some(session) = clients.sessions.connected(self.session) else {
            return false;
        };
        let Some(Some(conn)) = clients.conns.get_mut(self.conn.idx as usize) else { return false };
        let head = Head {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            packet_id: 0,
            sub_ids: &self.grant.sub_ids,
            pos: None,
        };
        let is_written = parts.payload.len() < SHARE_FROM
            && !conn.is_slow(self.high_water)
            && session.may_receive(parts.topic, parts.props)
            && put_publish(conn, parts, None, &head, clients.now);
        if is_written {
            clients.rule_work += session.rule_work();
            Clients::mark_sent(&mut clients.dirty, &mut clients.sent, conn);
        }
        is_written
    }
}
