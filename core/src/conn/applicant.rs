//! Describes a client before its CONNACK.

use crate::ids::{ConnId, TenantId};
use core::net::IpAddr;

/// A client that has logged in, and whose CONNECT is waiting, as for the store or for its previous connection.
#[derive(Clone, Copy, Debug)]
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
