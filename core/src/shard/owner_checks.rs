//! Holds a CONNECT whose client ID has another user's session, until the driver has looked that user up. Only the owner may take
//! a session over (MQTT 5, 5.4.2), but an owner that no longer exists must not lock the client ID for good.

use crate::codec::Reason;
use crate::conn::handshake::Admission;
use crate::ids::{ConnId, TenantId};
use crate::shard::Shard;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

/// A request to the driver, which responds with [`Event::OwnerChecked`](super::event::Event::OwnerChecked).
#[derive(Clone, Copy, Debug)]
pub struct OwnerCheck<'a> {
    /// The connection that waits.
    pub conn: ConnId,
    /// The session's tenant.
    pub tenant: TenantId,
    /// The session's client ID.
    pub client_id: &'a str,
    /// The session's user; `None` if it is anonymous.
    pub owner: Option<&'a str>,
    /// The owner was a password user at its last login, so the driver can tell whether it still exists.
    pub is_listed: bool,
    /// The connection's user; `None` if it is anonymous.
    pub newcomer: Option<&'a str>,
}

/// What the driver knows about a session's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerStatus {
    /// It exists or may exist, so the newcomer is refused.
    Protected,
    /// It is anonymous or was deleted.
    Gone,
    /// It is the newcomer, whose user name changes with each login.
    Renamed,
    /// It exists, but the client ID is bound to the newcomer, which gets a new session.
    Displaced,
}

crate::field::variants! { OwnerStatus { 0 Protected, 1 Gone, 2 Renamed, 3 Displaced } }

#[derive(Debug)]
struct Waiting {
    conn: ConnId,
    owner: Option<Box<str>>,
    is_listed: bool,
    admission: Box<Admission>,
}

crate::field::fields! { Waiting { conn, owner, is_listed, admission } }

impl PartialEq for Waiting {
    fn eq(&self, other: &Waiting) -> bool {
        self.conn == other.conn
    }
}

#[derive(Debug, PartialEq)]
struct Checked {
    owner: Option<Box<str>>,
    status: OwnerStatus,
}

crate::field::fields! { Checked { owner, status } }

/// At most one entry of each kind per connection, by its index.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct OwnerChecks {
    waiting: BTreeMap<u32, Waiting>,
    checked: BTreeMap<u32, Checked>,
    /// The connections of password users that are not online yet.
    listed: BTreeSet<u32>,
}

crate::field::fields! { OwnerChecks { waiting, checked, listed } }

impl OwnerChecks {
    /// An owner is protected unless the driver has reported otherwise for this connection.
    pub fn status(&self, conn: ConnId, owner: Option<&str>) -> OwnerStatus {
        match self.checked.get(&conn.idx) {
            Some(checked) if checked.owner.as_deref() == owner => checked.status,
            Some(_) | None => OwnerStatus::Protected,
        }
    }

    pub fn note_listed(&mut self, conn: ConnId) {
        self.listed.insert(conn.idx);
    }

    pub fn is_listed(&self, conn: ConnId) -> bool {
        self.listed.contains(&conn.idx)
    }

    pub fn forget(&mut self, conn: ConnId) {
        self.listed.remove(&conn.idx);
        self.waiting.remove(&conn.idx);
        self.checked.remove(&conn.idx);
    }

    pub fn first_waiting(&self) -> Option<OwnerCheck<'_>> {
        let (_, waiting) = self.waiting.first_key_value()?;
        Some(OwnerCheck {
            conn: waiting.conn,
            tenant: waiting.admission.identity.tenant,
            client_id: &waiting.admission.client_id,
            owner: waiting.owner.as_deref(),
            is_listed: waiting.is_listed,
            newcomer: waiting.admission.identity.principal.as_deref(),
        })
    }
}

pub(super) fn begin(
    shard: &mut Shard,
    conn: ConnId,
    owner: Option<Box<str>>,
    is_listed: bool,
    admission: Box<Admission>,
) {
    if shard.cx.options.checks_owners() && shard.is_still_connecting(conn) {
        shard.owner_checks.waiting.insert(conn.idx, Waiting { conn, owner, is_listed, admission });
    } else {
        shard.refuse_admission(conn, Reason::NOT_AUTHORIZED);
    }
}

pub(super) fn finish(shard: &mut Shard, conn: ConnId, status: OwnerStatus) {
    let Some(Waiting { owner, admission, .. }) = shard.owner_checks.waiting.remove(&conn.idx) else {
        return;
    };
    if status == OwnerStatus::Protected {
        shard.refuse_admission(conn, Reason::NOT_AUTHORIZED);
    } else {
        shard.owner_checks.checked.insert(conn.idx, Checked { owner, status });
        shard.retry_connect(conn, admission);
    }
}
