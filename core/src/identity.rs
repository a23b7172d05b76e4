//! A client's authenticated identity and the claims that authorization uses.

use crate::ids::TenantId;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::net::IpAddr;

/// The client IDs of connectors and of the broker's other clients start with this. Listeners refuse such IDs. It hides a client
/// from presence and events, but grants nothing: reserved topics and trusted origins also need the user `$connector`.
pub const CONNECTOR_PREFIX: &str = "$connector/";
/// Begins the name that a shared connector has in each of its tenants.
pub const SHARED_MARK: char = '@';
/// Begins the client IDs of a service's links. It starts like those of shared connectors, and no connector's name has a `$`.
pub const SERVICE_CLIENT_PREFIX: &str = "$connector/@$service/";
/// Followed by a service's name, this takes the place of a connector's name for the service's dead letters.
pub const SERVICE_CONNECTOR_PREFIX: &str = "@$service:";
/// Followed by a service's name, this is its user in rules and origins.
pub const SERVICE_USER_PREFIX: &str = "service:";
/// Begins the client IDs of the anchors of a service's groups.
const SERVICE_ANCHOR_PREFIX: &str = "$connector/$group/$service:";
/// Only connectors can publish or subscribe under this prefix.
pub(crate) const RESERVED_PREFIX: &str = "$SYS-connector/";
/// All of a tenant's events have this topic, which keeps them in order. Clients cannot publish to it. Their fields
/// are User Properties.
pub const EVENT_TOPIC: &str = "$SYS-events";
/// The topic on which the broker publishes raised and cleared alarms.
pub const ALARM_TOPIC: &str = "$SYS-alarms";
/// Begins the ID of the client that publishes them. No connector has an empty name, so a bridge cannot forge an alarm.
pub const ALARM_CLIENT: &str = "$connector//alarms/";
/// Begins the ID of a client that publishes or receives replies for a caller of the HTTP API. Rules see the rest of the ID.
pub const HTTP_CLIENT_PREFIX: &str = "$connector//http/";
/// Begins the client IDs of the sessions that hold delayed publishes. In those of 0.1.5, which hold one each, some numbers, `/` and
/// the publisher's client ID follow.
pub(crate) const DELAYED_CLIENT_PREFIX: &str = "$connector//delayed/";
/// Begins the client ID of a session whose backlog is a queue of delayed publishes.
pub const DELAY_QUEUE_PREFIX: &str = "$connector//delayed/queue-";
/// Ends the reserved topic of a connector's side queue.
pub(crate) const SIDE_QUEUE_SUFFIX: &str = "/waiting";

/// Whether `NAME/ROLE` names a connector's side queue or its dead letters. The name of a group's anchor starts with `$`.
fn is_retry_queue(path: &str) -> bool {
    path.split_once('/').is_some_and(|(name, role)| {
        !name.is_empty() && !name.starts_with('$') && matches!(role, "waiting" | "dead")
    })
}

/// Whether a session belongs to a definition that the operator shares among tenants. A tenant's limits on subscriptions do
/// not apply to it, or a full tenant could keep it out.
pub(crate) fn is_shared_session(client_id: &str) -> bool {
    client_id.strip_prefix(CONNECTOR_PREFIX).is_some_and(|name| name.starts_with(SHARED_MARK))
        || client_id.starts_with(SERVICE_ANCHOR_PREFIX)
}

/// Whether a session is a service's link, or the anchor of one of its groups. No other may join those groups.
#[must_use]
pub fn is_service_session(client_id: &str) -> bool {
    client_id.starts_with(SERVICE_CLIENT_PREFIX) || client_id.starts_with(SERVICE_ANCHOR_PREFIX)
}

/// Whether a session's backlog is a queue of delayed publishes.
#[must_use]
pub fn is_delay_queue(client_id: &str) -> bool {
    client_id.starts_with(DELAY_QUEUE_PREFIX)
}

/// Whether a topic or filter is the reserved one of such a queue.
#[must_use]
pub fn is_delay_topic(topic: &str) -> bool {
    let path = &DELAY_QUEUE_PREFIX[CONNECTOR_PREFIX.len()..];
    topic.strip_prefix(RESERVED_PREFIX).is_some_and(|rest| rest.starts_with(path))
}

/// Whether a session uses none of its tenant's sessions or delivery rates: a shared one, or one that holds delayed publishes or a
/// connector's failed messages, which would lock out devices. Its memory and storage are still charged.
pub(crate) fn is_exempt_session(client_id: &str) -> bool {
    is_shared_session(client_id)
        || client_id.starts_with(DELAYED_CLIENT_PREFIX)
        || client_id.strip_prefix(CONNECTOR_PREFIX).is_some_and(is_retry_queue)
}

/// Whether a topic leads to the session of failed messages. The messages on it have already passed the tenant's publish rates.
pub(crate) fn is_retry_topic(topic: &str) -> bool {
    topic.strip_prefix(RESERVED_PREFIX).is_some_and(is_retry_queue)
}

/// The connector's own client ID, if a session collects its dead letters.
pub(crate) fn connector_of_collector(client_id: &str) -> Option<&str> {
    let connector = client_id.strip_suffix("/dead")?;
    (!connector.strip_prefix(CONNECTOR_PREFIX)?.contains('/')).then_some(connector)
}

/// Whether a topic collects or returns the dead letters of the connector to which a session belongs.
pub(crate) fn is_own_dead_letter_topic(client_id: &str, topic: &str) -> bool {
    let Some((name, "dead" | "retry")) =
        topic.strip_prefix(RESERVED_PREFIX).and_then(|path| path.split_once('/'))
    else {
        return false;
    };
    client_id.strip_prefix(CONNECTOR_PREFIX).and_then(|path| path.split('/').next()) == Some(name)
}

/// Whether a session acts for a caller of the HTTP API. The API bounds its subscriptions.
pub(crate) fn is_http_session(client_id: &str) -> bool {
    client_id.starts_with(HTTP_CLIENT_PREFIX)
}

/// The client ID of the publisher, if the session is a delayed publish of 0.1.5. Otherwise the session's own.
#[must_use]
pub fn publisher_of(client_id: &str) -> &str {
    client_id
        .strip_prefix(DELAYED_CLIENT_PREFIX)
        .and_then(|rest| rest.split_once('/'))
        .map_or(client_id, |(_, publisher)| publisher)
}

/// Whether a session belongs to a connector, and not to a declared group, a service or another of the broker's own clients.
#[must_use]
pub fn is_connector_session(client_id: &str) -> bool {
    let name = client_id.strip_prefix(CONNECTOR_PREFIX);
    name.is_some_and(|name| !name.trim_start_matches('@').starts_with(['$', '/']))
}

/// Whether any filters of a session count as its tenant's subscriptions.
pub(crate) fn has_counted_filters(client_id: &str) -> bool {
    !is_shared_session(client_id) && !is_http_session(client_id)
}

/// Whether a filter counts as one of its tenant's subscriptions. Those with which a connector runs its queues do not.
pub(crate) fn is_counted_filter(client_id: &str, filter: &str) -> bool {
    !filter.starts_with(RESERVED_PREFIX) && has_counted_filters(client_id)
}

/// The user of connectors and of the broker's other sessions.
pub const CONNECTOR_USER: &str = "$connector";
/// The name under which allow rules see a tenant's own connector. Deny rules also see it as [`CONNECTOR_USER`].
pub(crate) const TENANT_CONNECTOR_USER: &str = "$tenant-connector";
/// Begins the user name of a client that a console user or an API token has opened.
pub const CONSOLE_USER_PREFIX: &str = "console:";
/// Why [`is_reserved_user`] refuses a name.
pub const RESERVED_USER_REASON: &str = "the user name is reserved for the broker's own clients";

/// Whether rules take this user name for one of the broker's own clients. No login may have it.
#[must_use]
pub fn is_reserved_user(name: &str) -> bool {
    name == CONNECTOR_USER || name == TENANT_CONNECTOR_USER || name.starts_with(CONSOLE_USER_PREFIX)
}

/// Attributes that the broker sets. Their names contain NUL, so no rule can refer to them.
const LISTENER: &str = "\0listener";
const MOUNT_POINT: &str = "\0mount_point";
const DELETED_USER: &str = "\0deleted_user";
const UNOWNED: &str = "\0unowned";
const ENROLLMENT: &str = "\0enrollment";
const ENROLLED: &str = "\0enrolled";
const RELEASED_RANK: &str = "\0released_rank";
const FILE_CONNECTOR: &str = "\0file-connector";
const TENANT_CONNECTOR: &str = "\0tenant-connector";

/// Who decides a connector's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorOwner {
    /// The operator, in the configuration file.
    File,
    /// The operator, through the admin API.
    Operator,
    /// The tenant's admins.
    Tenant,
}

/// How a device that has created its own user got its name. Either kind may do only what a rule allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enrolled {
    /// The operator has assigned its serial number to the tenant.
    Assigned,
    /// The device has chosen its name, so no rule allows it anything by that name.
    SelfNamed,
}

impl Enrolled {
    /// The name and value of the attribute that carries it in [`Claims`].
    #[must_use]
    pub const fn attribute(self) -> (&'static str, &'static str) {
        match self {
            Enrolled::Assigned => (ENROLLED, "assigned"),
            Enrolled::SelfNamed => (ENROLLED, ""),
        }
    }
}

/// Attributes of a client by name, for rules.
pub type Attributes = BTreeMap<Box<str>, Box<str>>;

/// The result of authenticating a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The tenant. It is never taken from a topic or property that the client sends.
    pub tenant: TenantId,
    /// The user, which owns the sessions that it creates; `None` if anonymous.
    pub principal: Option<Box<str>>,
    /// When the credential, such as a token, expires. The connection is closed then. `None` means never.
    pub expires: Option<Wall>,
    /// Further facts that authorization rules can test.
    pub claims: Claims,
}

impl Identity {
    /// An identity without claims or expiry.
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

/// Facts about a client other than its user name. Most credentials have none, in which case nothing is
/// allocated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// The tenant's rules do not apply to this client. The operator's deny rules still do.
    pub superuser: bool,
    /// Named attributes, if there are any.
    pub attributes: Option<Arc<Attributes>>,
    /// The user's groups, if there are any.
    pub groups: Option<Arc<[Box<str>]>>,
    /// The client's address, as reported by any trusted proxy; `None` for Unix sockets.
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
    #[must_use]
    pub fn with_listener(self, listener: Option<&str>) -> Claims {
        self.with_attribute(LISTENER, listener)
    }

    /// Sets the mount point of the client's listener, in place of any that the credential named.
    #[must_use]
    pub fn with_mount_point(self, prefix: Option<&str>) -> Claims {
        self.with_attribute(MOUNT_POINT, prefix)
    }

    pub(crate) fn mount_point(&self) -> Option<&str> {
        self.attribute(MOUNT_POINT)
    }

    fn with_attribute(mut self, name: &str, value: Option<&str>) -> Claims {
        if let Some(value) = value {
            Arc::make_mut(self.attributes.get_or_insert_default()).insert(name.into(), value.into());
        } else if let Some(attributes) = self.attributes.as_mut().filter(|all| all.contains_key(name)) {
            Arc::make_mut(attributes).remove(name);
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

    /// Marks a session whose user was deleted. Its next connection replaces these claims.
    pub(crate) fn with_deleted_user(self, is_deleted: bool) -> Claims {
        self.with_attribute(DELETED_USER, is_deleted.then_some(""))
    }

    pub(crate) fn has_deleted_user(&self) -> bool {
        self.attribute(DELETED_USER).is_some()
    }

    pub(crate) fn is_unowned(&self) -> bool {
        self.attribute(UNOWNED).is_some()
    }

    /// Notes how far the session of a queue of delayed publishes has come.
    pub(crate) fn with_released_rank(self, rank: &str) -> Claims {
        self.with_attribute(RELEASED_RANK, Some(rank))
    }

    pub(crate) fn released_rank(&self) -> Option<&str> {
        self.attribute(RELEASED_RANK)
    }

    /// Marks a login with an enrollment code, whose CONNACK names the device's future login.
    #[must_use]
    pub fn with_enrollment(self) -> Claims {
        self.with_attribute(ENROLLMENT, Some(""))
    }

    pub(crate) fn is_enrollment(&self) -> bool {
        self.attribute(ENROLLMENT).is_some()
    }

    /// Sets whether the user is an enrolled device.
    #[must_use]
    pub fn with_enrolled(self, enrolled: Option<Enrolled>) -> Claims {
        self.with_attribute(ENROLLED, enrolled.map(|kind| kind.attribute().1))
    }

    /// `None` unless the user is an enrolled device.
    #[must_use]
    pub fn enrolled(&self) -> Option<Enrolled> {
        let is_assigned = self.attribute(ENROLLED)? == Enrolled::Assigned.attribute().1;
        Some(if is_assigned { Enrolled::Assigned } else { Enrolled::SelfNamed })
    }

    pub(crate) fn is_self_named(&self) -> bool {
        self.enrolled() == Some(Enrolled::SelfNamed)
    }

    /// Marks the session of a connector with its owner.
    #[must_use]
    pub fn with_connector_owner(mut self, owner: ConnectorOwner) -> Claims {
        let mark = match owner {
            ConnectorOwner::File => FILE_CONNECTOR,
            ConnectorOwner::Operator => return self,
            ConnectorOwner::Tenant => TENANT_CONNECTOR,
        };
        Arc::make_mut(self.attributes.get_or_insert_default()).insert(mark.into(), "".into());
        self
    }

    pub(crate) fn is_file_connector(&self) -> bool {
        self.attribute(FILE_CONNECTOR).is_some()
    }

    pub(crate) fn is_tenant_connector(&self) -> bool {
        self.attribute(TENANT_CONNECTOR).is_some()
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

    /// Whether there are any claims about the user, which the session record must then store.
    #[must_use]
    pub fn says_something(&self) -> bool {
        self.superuser || self.attributes.is_some() || self.groups.is_some()
    }
}
