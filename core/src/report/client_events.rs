//! Client events for connectors. They are appended to the tenant's log like messages, so they have the same
//! guarantees, and no client waits for them.

use crate::codec::{Property, PropsBuf};
use crate::context::Context;
use crate::identity::{CONNECTOR_PREFIX, EVENT_TOPIC};
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::session::record::SessionRecord;
use crate::store::port::{Append, Write};
use crate::store::position::EMBEDDED;
use crate::tenant::mount::{Content, Mount, MountedMessage};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use core::net::IpAddr;

/// A kind of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A client was accepted.
    Connect,
    /// An accepted client's connection ended.
    Disconnect,
    /// A client subscribed to a filter.
    Subscribe,
}

impl ClientEvent {
    /// All kinds.
    pub const ALL: [ClientEvent; 3] = [ClientEvent::Connect, ClientEvent::Disconnect, ClientEvent::Subscribe];

    /// The value of the `event` field.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            ClientEvent::Connect => "connect",
            ClientEvent::Disconnect => "disconnect",
            ClientEvent::Subscribe => "subscribe",
        }
    }

    /// Its bit in [`crate::policy::TenantPolicy::client_events`].
    #[must_use]
    pub const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// Whether a connector of the tenant wants this kind of event about a client.
pub(crate) fn is_wanted(cx: &Context, (tenant, client_id): (TenantId, &str), event: ClientEvent) -> bool {
    cx.policies.of(tenant).client_events & event.bit() != 0 && !client_id.starts_with(CONNECTOR_PREFIX)
}

/// The connection that an event is about.
struct Subject {
    tenant: TenantId,
    client_id: Box<str>,
    principal: Option<Box<str>>,
    address: Option<IpAddr>,
    uid: SessionUid,
    epoch: u64,
}

/// Appends an event about a session's client, if a connector of its tenant wants it.
pub(crate) fn emit(cx: &mut Context, id: SessionId, event: ClientEvent, details: &[(&str, &str)]) {
    let Some(session) =
        cx.clients.sessions.get(id.idx, id.generation).debug_expect("the caller has found the session")
    else {
        return;
    };
    if is_wanted(cx, (session.tenant(), session.client_id()), event) {
        let subject = Subject {
            tenant: session.tenant(),
            client_id: session.client_id().into(),
            principal: session.principal().map(Box::from),
            address: session.claims().source,
            uid: session.uid(),
            epoch: session.epoch(),
        };
        append(cx, &subject, event, details);
    }
}

/// Appends the event that a failed node still owed for a session's connection. Returns whether there was one.
pub(crate) fn emit_owed(
    cx: &mut Context,
    (tenant, client_id): (TenantId, &str),
    record: &SessionRecord,
) -> bool {
    let is_owed = record.flags.owes_disconnect && record.away_since.is_none();
    if is_owed {
        let (client_id, principal, address) =
            (client_id.into(), record.principal.clone(), record.claims.source);
        let subject = Subject { tenant, client_id, principal, address, uid: record.uid, epoch: record.epoch };
        append(cx, &subject, ClientEvent::Disconnect, &[("by", "broker"), ("reason", "broker failure")]);
    }
    is_owed
}

fn append(cx: &mut Context, subject: &Subject, event: ClientEvent, details: &[(&str, &str)]) {
    let (connection, time) = (subject.epoch.to_string(), cx.clients.system_now.wall.0.to_string());
    let address = subject.address.map(|address| address.to_string());
    let common = [
        ("event", Some(event.name())),
        ("client_id", Some(&*subject.client_id)),
        ("username", subject.principal.as_deref()),
        ("address", address.as_deref()),
        ("connection", Some(&*connection)),
        ("time", Some(&*time)),
    ];
    let mut props = PropsBuf::new();
    for (name, value) in
        common.into_iter().filter_map(|(name, value)| Some((name, value?))).chain(details.iter().copied())
    {
        // A user name from a token may not be valid MQTT text. The event is still useful without it.
        if !value.contains('\0') {
            props.push(&Property::UserProperty(name, value)).unwrap_or_default();
        }
    }
    let mut stored = cx.origin_on_behalf_of(subject.tenant, &subject.client_id, subject.principal.as_deref());
    stored.extend_from_slice(props.as_props().raw());
    let content = Content {
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: None,
        publisher: subject.uid,
        props: &stored,
        payload: &[],
    };
    let message = MountedMessage::new(Mount::new(subject.tenant).mount(EVENT_TOPIC), content).to_shared();
    let append =
        Append { message: Arc::clone(&message), partition: EMBEDDED, log: true, retain: false, spill: None };
    let durability = cx.durability();
    cx.commit(Op::Event { message }, alloc::vec![Write::Append(append)], durability);
}
