//! The mount qualifies a client's topic or filter with its tenant.
//!
//! Only [`Mount::mount`] creates a [`TenantTopic`]. The compiler enforces that a shard needs one to:
//!
//! - accept a client's PUBLISH, whether it is then routed, stored or retained;
//! - route any message that is not already a [`Message`], which carries its tenant;
//! - change a tenant's subscription indexes or its announced interest.
//!
//! ```
//! # use mast_core::{ids::TenantId, tenant::mount::{Mount, TenantTopic}};
//! let topic: TenantTopic<'_> = Mount::new(TenantId(1)).mount("a/b");
//! ```
//!
//! ```compile_fail,E0451
//! # use mast_core::{ids::TenantId, tenant::mount::TenantTopic};
//! let topic = TenantTopic { tenant: TenantId(1), topic: "a/b" };
//! ```
//!
//! The compiler cannot tell whether a mount is the right one, and [`Message::new`] accepts any tenant because stores decode
//! messages. A source test (`tests/tests/structure/layers.rs`) rejects that call in a shard's code. At run time, delivery
//! compares each message's tenant with the receiver's mount, and sends nothing if they differ.

use crate::ids::{SessionUid, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::time::Wall;
use alloc::sync::Arc;
use core::ops::Deref;

/// A connection's topic namespace: the tenant that authentication assigned to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mount {
    tenant: TenantId,
}

crate::field::fields! { Mount { tenant } }

/// A topic name or filter, qualified by its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantTopic<'a> {
    tenant: TenantId,
    topic: &'a str,
}

impl Mount {
    /// The mount of `tenant`. A client's mount must come from its authenticated or stored tenant.
    #[must_use]
    pub const fn new(tenant: TenantId) -> Mount {
        Mount { tenant }
    }

    /// The tenant.
    #[must_use]
    pub const fn tenant(self) -> TenantId {
        self.tenant
    }

    /// Qualifies a client's topic or filter with the tenant.
    #[must_use]
    pub const fn mount(self, topic: &str) -> TenantTopic<'_> {
        TenantTopic { tenant: self.tenant, topic }
    }
}

impl<'a> TenantTopic<'a> {
    /// The tenant.
    #[must_use]
    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// The tenant-local text: for indexes and the log, never for a client.
    #[must_use]
    pub const fn local(&self) -> &'a str {
        self.topic
    }
}

/// A message apart from its tenant and topic; see [`MessageParts`] for the fields.
pub(crate) struct Content<'a> {
    pub qos: QoS,
    pub retain: bool,
    pub expires: Option<Wall>,
    pub publisher: SessionUid,
    pub props: &'a [u8],
    pub payload: &'a [u8],
}

impl<'a> Content<'a> {
    /// A retained QoS 0 message from the broker itself.
    pub const fn retained(payload: &'a [u8]) -> Content<'a> {
        Content {
            qos: QoS::AtMostOnce,
            retain: true,
            expires: None,
            publisher: SessionUid(0),
            props: &[],
            payload,
        }
    }
}

/// A borrowed message whose tenant and topic come from a mount. They can be read but not changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MountedMessage<'a>(MessageParts<'a>);

impl<'a> MountedMessage<'a> {
    pub const fn new(
        TenantTopic { tenant, topic }: TenantTopic<'a>,
        content: Content<'a>,
    ) -> MountedMessage<'a> {
        let Content { qos, retain, expires, publisher, props, payload } = content;
        MountedMessage(MessageParts { tenant, qos, retain, expires, publisher, topic, props, payload })
    }

    /// Borrows a message that was mounted when it was accepted.
    pub fn of(message: &'a Message) -> MountedMessage<'a> {
        MountedMessage(message.parts())
    }

    pub const fn tenant_topic(&self) -> TenantTopic<'a> {
        Mount::new(self.0.tenant).mount(self.0.topic)
    }

    /// Copies the message into one shared allocation.
    pub fn to_shared(self) -> Arc<Message> {
        Message::new(&self.0)
    }
}

impl<'a> Deref for MountedMessage<'a> {
    type Target = MessageParts<'a>;

    fn deref(&self) -> &MessageParts<'a> {
        &self.0
    }
}
