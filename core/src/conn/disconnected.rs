//! How a connection ended.

use crate::codec::Reason;

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnected {
    /// The network connection closed without a DISCONNECT.
    Lost,
    /// The client sent DISCONNECT.
    ByClient(Reason),
    /// The broker closed it.
    ByBroker(Reason),
}

crate::field::variants! { Disconnected { 0 Lost, 1 ByClient(reason), 2 ByBroker(reason) } }
