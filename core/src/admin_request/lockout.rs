//! Requests that change the session of a client that can no longer log in.

use crate::ids::{ConnId, SessionUid, TenantId};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

/// A change to one session. Repeat it while the response is [`AdminResponse::Busy`](super::Answer::Busy).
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
pub enum LockoutAction {
    /// Drops the will if it has a delay, and counts it.
    DiscardWill,
    /// Marks the session, so that a later user with the same name does not inherit the decisions of an authorization service,
    /// and a device that enrolls with that name does not inherit the session.
    NoteDeletedUser,
    /// Refuses the CONNECT of this [`Applicant`](crate::conn::applicant::Applicant) as banned.
    RefuseConnect(ConnId),
    /// Disconnects a revoked client, and drops and counts its will. The response is `Missing` if it is not connected.
    Revoke,
    /// Drops their messages from a [queue of delayed publishes](crate::identity::is_delay_queue), and counts them.
    DiscardDelayed(Box<Publishers>),
    /// Removes subscriptions that the authorization service now denies, and disconnects the client. The response is
    /// `Missing` if the session has none of them.
    EndSubscriptions(Box<DeniedFilters>),
}

/// The clients with one of these IDs or users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publishers {
    /// Client IDs.
    pub clients: BTreeSet<String>,
    /// User names.
    pub users: BTreeSet<String>,
}

/// Subscriptions of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeniedFilters {
    /// The session that the service was asked about. Another may have its client ID by now.
    pub uid: SessionUid,
    /// With their `$share` prefixes.
    pub filters: Vec<Box<str>>,
}

crate::field::fields! { Lockout { tenant, client, action } Publishers { clients, users } DeniedFilters { uid, filters } }
crate::field::variants! { LockoutAction { 0 DiscardWill, 1 NoteDeletedUser, 2 RefuseConnect(conn), 3 Revoke, 4 DiscardDelayed(publishers), 5 EndSubscriptions(denied) } }
