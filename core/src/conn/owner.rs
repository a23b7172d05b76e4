//! What a shard asks its driver about the owner of a session, and the response.

use crate::ids::{ConnId, TenantId};
use alloc::boxed::Box;

/// A CONNECT whose client ID has another user's session.
#[derive(Clone, Debug)]
pub struct OwnerCheck {
    /// The connection that waits.
    pub conn: ConnId,
    /// The session's tenant.
    pub tenant: TenantId,
    /// The session's client ID.
    pub client_id: Box<str>,
    /// The session's user; `None` if it is anonymous.
    pub owner: Option<Box<str>>,
    /// The owner was a password user at its last login, so the driver can tell whether it still exists.
    pub is_listed: bool,
    /// The connection's user; `None` if it is anonymous.
    pub newcomer: Option<Box<str>>,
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

crate::field::fields! { OwnerCheck { conn, tenant, client_id, owner, is_listed, newcomer } }
