//! Holds a CONNECT whose client ID has another user's session, until the driver has looked that user up. Only the owner may take
//! a session over (MQTT 5, 5.4.2), but an owner that no longer exists must not lock the client ID for good.

use crate::codec::Reason;
use crate::conn::handshake::Admission;
use crate::conn::owner::{OwnerCheck, OwnerStatus};
use crate::effect::Effect;
use crate::ids::ConnId;
use crate::shard::Shard;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
struct Waiting {
    owner: Option<Box<str>>,
    admission: Box<Admission>,
}

crate::field::fields! { Waiting { owner, admission } }

#[derive(Debug)]
struct Checked {
    owner: Option<Box<str>>,
    status: OwnerStatus,
}

crate::field::fields! { Checked { owner, status } }

/// At most one entry of each kind per connection, by its index.
#[derive(Debug, Default)]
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
}

pub(super) fn begin(
    shard: &mut Shard,
    conn: ConnId,
    owner: Option<Box<str>>,
    is_listed: bool,
    admission: Box<Admission>,
) {
    if !shard.is_still_connecting(conn) {
        return shard.refuse_admission(conn, Reason::NOT_AUTHORIZED);
    }
    shard.cx.effects.push(Effect::CheckOwner(Box::new(OwnerCheck {
        conn,
        tenant: admission.identity.tenant,
        client_id: admission.client_id.clone(),
        owner: owner.clone(),
        is_listed,
        newcomer: admission.identity.principal.clone(),
    })));
    shard.owner_checks.waiting.insert(conn.idx, Waiting { owner, admission });
}

pub(super) fn finish(shard: &mut Shard, conn: ConnId, status: OwnerStatus) {
    // A later connection in the same slot may be waiting for its own check.
    if shard.cx.clients.conn(conn).is_none() {
        return;
    }
    let Some(Waiting { owner, admission }) = shard.owner_checks.waiting.remove(&conn.idx) else { return };
    if status == OwnerStatus::Protected {
        shard.refuse_admission(conn, Reason::NOT_AUTHORIZED);
    } else {
        shard.owner_checks.checked.insert(conn.idx, Checked { owner, status });
        shard.retry_connect(conn, admission);
    }
}
