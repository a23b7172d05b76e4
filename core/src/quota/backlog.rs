//! The limits on an offline session's backlog, which depend on its tenant and client type.

use crate::clients::Clients;
use crate::identity::ClientType;
use crate::ids::{SessionId, TenantId};
use crate::quota::Quotas;
use crate::settings::OfflineLimits;
use crate::tenant::limits::Row;

/// The tenant of a session, and the rows that limit its message count and its bytes.
fn rows(clients: &Clients, id: SessionId) -> Option<(TenantId, Option<Row>, Row)> {
    let session = clients.sessions.get(id.idx, id.generation)?;
    let tenant = session.tenant();
    Some(match session.client_type(&clients.settings) {
        ClientType::Device => (tenant, Some(Row::OfflineMessages), Row::OfflineBytes),
        ClientType::Application => (tenant, None, Row::ApplicationBytes),
    })
}

impl Quotas {
    /// The backlog limits of a session: its tenant's enforced limits, or else the node's. An application has
    /// no limit on the number of messages.
    pub(crate) fn offline_limits(&self, clients: &Clients, id: SessionId) -> OfflineLimits {
        let node = clients.settings.offline;
        let Some((tenant, messages, bytes)) = rows(clients, id) else { return node };
        let enforced =
            |row, default| self.limit(tenant, row).filter(|l| !l.observe).map_or(default, |l| l.value);
        let max_bytes = if bytes == Row::ApplicationBytes {
            clients.settings.application_max_bytes
        } else {
            node.max_bytes
        };
        OfflineLimits {
            max_messages: messages.map_or(u64::MAX, |row| enforced(row, node.max_messages)),
            max_bytes: enforced(bytes, max_bytes),
            ..node
        }
    }

    /// Whether any of these tenants has backlog limits of its own.
    pub(crate) fn has_offline_limits(&self, tenants: &[TenantId]) -> bool {
        let rows = [Row::OfflineMessages, Row::OfflineBytes, Row::ApplicationBytes];
        tenants.iter().any(|tenant| rows.iter().any(|row| self.limit(*tenant, *row).is_some()))
    }

    /// The number of messages up to which a backlog need not be measured, even for a limit that only observes.
    pub(crate) fn unchecked_messages(&self, clients: &Clients, id: SessionId) -> u64 {
        let Some((tenant, messages, bytes)) = rows(clients, id) else { return 0 };
        if self.limit(tenant, bytes).is_some() {
            return 0;
        }
        let (limits, own) =
            (self.offline_limits(clients, id), messages.and_then(|row| self.limit(tenant, row)));
        if limits.max_bytes < u64::from(clients.settings.max_packet) {
            // Even a single message can exceed the limit.
            return 0;
        }
        limits.max_messages.min(own.map_or(u64::MAX, |limit| limit.value)).min(64)
    }

    /// Counts that a backlog has reached a limit, with `count` messages in it.
    pub(crate) fn offline_hit(&mut self, clients: &Clients, id: SessionId, count: u64) {
        let Some((tenant, messages, bytes)) = rows(clients, id) else { return };
        let row = messages.filter(|_| count >= self.offline_limits(clients, id).max_messages);
        self.count_limit_hit(tenant, row.unwrap_or(bytes));
    }

    /// Checks a backlog against the limits that only observe.
    pub(crate) fn observe_backlog(&mut self, clients: &Clients, id: SessionId, count: u64, size: u64) {
        let Some((tenant, messages, bytes)) = rows(clients, id) else { return };
        for (row, value) in messages.zip(Some(count)).into_iter().chain([(bytes, size)]) {
            if self.limit(tenant, row).is_some_and(|limit| limit.observe) {
                self.over(tenant, row, value);
            }
        }
    }
}
