//! The properties of a connection that most clients do not have.

use crate::sparse::Empty;
use crate::time::Wall;
use alloc::boxed::Box;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Client,
    /// Its subscriptions imply No Local and Retain As Published.
    Bridge,
    /// A bridge of a shared connector or a service, which has one in each of its tenants.
    Shared,
}

crate::field::variants! { Kind { 0 Client, 1 Bridge, 2 Shared } }

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Extras {
    /// When the client's credential expires.
    expires: Option<Wall>,
    kind: Kind,
    auth_method: Option<Box<str>>,
}

crate::field::fields! { Extras { expires, kind, auth_method } }

impl Empty for Extras {
    const EMPTY: &'static Extras = &Extras { expires: None, kind: Kind::Client, auth_method: None };
}

impl Extras {
    pub fn new(expires: Option<Wall>, kind: Kind, auth_method: Option<Box<str>>) -> Extras {
        Extras { expires, kind, auth_method }
    }

    pub const fn expires(&self) -> Option<Wall> {
        self.expires
    }

    pub const fn set_expires(&mut self, expires: Option<Wall>) {
        self.expires = expires;
    }

    pub const fn is_bridge(&self) -> bool {
        !matches!(self.kind, Kind::Client)
    }

    pub const fn is_shared(&self) -> bool {
        matches!(self.kind, Kind::Shared)
    }

    pub fn auth_method(&self) -> Option<&str> {
        self.auth_method.as_deref()
    }
}
