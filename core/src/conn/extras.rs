//! The properties of a connection that most clients do not have.

use crate::sparse::Empty;
use crate::time::Wall;
use alloc::boxed::Box;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Extras {
    /// When the client's credential expires.
    expires: Option<Wall>,
    /// A bridge: its subscriptions imply No Local and Retain As Published.
    bridge: bool,
    auth_method: Option<Box<str>>,
}

crate::field::fields! { Extras { expires, bridge, auth_method } }

impl Empty for Extras {
    const EMPTY: &'static Extras = &Extras { expires: None, bridge: false, auth_method: None };
}

impl Extras {
    pub fn new(expires: Option<Wall>, bridge: bool, auth_method: Option<Box<str>>) -> Extras {
        Extras { expires, bridge, auth_method }
    }

    pub const fn expires(&self) -> Option<Wall> {
        self.expires
    }

    pub const fn set_expires(&mut self, expires: Option<Wall>) {
        self.expires = expires;
    }

    pub const fn is_bridge(&self) -> bool {
        self.bridge
    }

    pub fn auth_method(&self) -> Option<&str> {
        self.auth_method.as_deref()
    }
}
