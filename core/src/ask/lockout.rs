//! Requests that change the session of a client that can no longer log in. This is an interface between mast's own crates.

use crate::ids::{ConnId, TenantId};
use alloc::boxed::Box;
use core::net::IpAddr;

/// A change to one session. Repeat it while the response is [`Answer::Busy`](super::Answer::Busy).
#[derive(Clone, Debug)]
pub struct Lockout {
    /// The session's tenant.
    pub tenant: TenantId,
    /// The client ID.
    pub client: Box<str>,
    /// The change.
    pub action: LockoutAction,
}

/// What a [`Lockout`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockoutAction {
    /// Drops the will if it has a delay, and counts it.
    DiscardWill,
    /// Marks the session, so that a later user with the same name does not inherit the decisions of an authorization service.
    NoteDeletedUser,
    /// Refuses the CONNECT of this [`Applicant`] as banned.
    RefuseConnect(ConnId),
}

/// A client that has logged in, and whose CONNECT is waiting, as for the store or for its previous connection.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Applicant<'a> {
    /// Its connection.
    pub conn: ConnId,
    /// Its tenant.
    pub tenant: TenantId,
    /// Its client ID.
    pub client_id: &'a str,
    /// `None` if it is anonymous.
    pub user: Option<&'a str>,
    /// Its address.
    pub source: Option<IpAddr>,
}

crate::field::fields! { Lockout { tenant, client, action } }
crate::field::variants! { LockoutAction { 0 DiscardWill, 1 NoteDeletedUser, 2 RefuseConnect(conn) } }
