//! Who a client is, as authentication found it, and what else its proof says: that decides over its rights.

use crate::ids::TenantId;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::net::IpAddr;

/// The client IDs of connectors start with this. Listeners refuse such IDs.
pub const CONNECTOR_PREFIX: &str = "$connector/";

/// Attributes that the broker sets. Their names contain NUL, so no rule can refer to them.
const LISTENER: &str = "\0listener";
const UNOWNED: &str = "\0unowned";

/// Attributes of a client by name, for rules.
pub type Attributes = BTreeMap<Box<str>, Box<str>>;

/// Who a connection is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The tenant: never from anything that the client asserts in a topic or property.
    pub tenant: TenantId,
    /// The user; `None` = anonymous. Owns the sessions that it makes.
    pub principal: Option<Box<str>>,
    /// When the proof ends (a token's expiry): so does the connection. `None` = never.
    pub expires: Option<Wall>,
    /// What rules may ask about besides.
    pub claims: Claims,
}

impl Identity {
    /// A client of which nothing else is known, for as long as it likes.
    #[must_use]
    pub fn new(tenant: TenantId, principal: Option<Box<str>>) -> Identity {
        Identity { tenant, principal, expires: None, claims: Claims::default() }
    }
}

/// Selects the limits on an offline session's backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientType {
    /// Limited by message count and size.
    #[default]
    Device,
    /// A backend: limited by size only.
    Application,
}

impl ClientType {
    /// The attribute that carries the type in [`Claims`].
    pub const ATTRIBUTE: &str = "client_type";

    /// Parses `device` or `application`, in any case.
    #[must_use]
    pub fn parse(name: &str) -> Option<ClientType> {
        [ClientType::Device, ClientType::Application]
            .into_iter()
            .find(|known| known.name().eq_ignore_ascii_case(name))
    }

    /// The lowercase name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            ClientType::Device => "device",
            ClientType::Application => "application",
        }
    }
}

/// What a proof says besides the name. Most say nothing, so nothing is allocated for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// The rules of its tenant don't apply to it; denials of the node's operator do.
    pub superuser: bool,
    /// Attributes; `None` = none.
    pub attributes: Option<Arc<Attributes>>,
    /// Groups that the user is in; `None` = none.
    pub groups: Option<Arc<[Box<str>]>>,
    /// The client's address, behind trusted proxies; `None` for unix sockets.
    pub source: Option<IpAddr>,
}

impl Claims {
    /// Sets the client type, if one is given.
    #[must_use]
    pub fn with_client_type(mut self, client_type: Option<ClientType>) -> Claims {
        if let Some(client_type) = client_type {
            Arc::make_mut(self.attributes.get_or_insert_default())
                .insert(ClientType::ATTRIBUTE.into(), client_type.name().into());
        }
        self
    }

    /// Names the listener whose own access control list applies, in place of any that the credential named.
    #[doc(hidden)]
    #[must_use]
    pub fn with_listener(mut self, listener: Option<&str>) -> Claims {
        if let Some(listener) = listener {
            Arc::make_mut(self.attributes.get_or_insert_default()).insert(LISTENER.into(), listener.into());
        } else if let Some(attributes) = self.attributes.as_mut().filter(|all| all.contains_key(LISTENER)) {
            Arc::make_mut(attributes).remove(LISTENER);
        }
        self
    }

    pub(crate) fn listener(&self) -> Option<&str> {
        self.attribute(LISTENER)
    }

    /// Marks an imported session whose user is unknown. Its next connection replaces these claims.
    pub(crate) fn unowned(mut self) -> Claims {
        Arc::make_mut(self.attributes.get_or_insert_default()).insert(UNOWNED.into(), "".into());
        self
    }

    pub(crate) fn is_unowned(&self) -> bool {
        self.attribute(UNOWNED).is_some()
    }

    /// The value of an attribute.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.as_ref().and_then(|a| a.get(name)).map(|v| &**v)
    }

    /// Whether the user is in a group.
    #[must_use]
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.as_ref().is_some_and(|g| g.iter().any(|name| &**name == group))
    }

    /// Whether the proof says anything of its user, so that a session's record must keep it.
    #[must_use]
    pub fn says_something(&self) -> bool {
        self.superuser || self.attributes.is_some() || self.groups.is_some()
    }
}
