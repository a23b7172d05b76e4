//! Client events for connectors. They are appended to the tenant's log like messages, so they have the same
//! guarantees, and no client waits for them.

use crate::codec::{Property, PropsBuf};
use crate::context::Context;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::SessionId;
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::store::port::{Append, Write};
use crate::store::position::EMBEDDED;
use crate::tenant::mount::{Content, MountedMessage};
use alloc::string::ToString;
use alloc::sync::Arc;

/// All of a tenant's events have this topic, which keeps them in order. Clients cannot publish to it. Their fields
/// are User Properties.
pub const EVENT_TOPIC: &str = "$SYS-events";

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

    /// Its bit in [`crate::settings::Settings::client_events`].
    #[must_use]
    pub const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// Appends an event about a session's client, if a connector of its tenant wants it.
pub(crate) fn emit(cx: &mut Context, id: SessionId, event: ClientEvent, details: &[(&str, &str)]) {
    let Some(session) =
        cx.clients.sessions.get(id.idx, id.generation).debug_expect("the caller has found the session")
    else {
        return;
    };
    let tenant = session.tenant();
    let wanted = cx.clients.settings.client_events.get(&tenant).is_some_and(|kinds| kinds & event.bit() != 0);
    if !wanted || session.client_id().starts_with(CONNECTOR_PREFIX) {
        return;
    }
    let (connection, time) = (session.epoch().to_string(), cx.clients.now.wall.0.to_string());
    let address = session.claims().source.map(|address| address.to_string());
    let common = [
        ("event", Some(event.name())),
        ("client_id", Some(session.client_id())),
        ("username", session.principal()),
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
    let content = Content {
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: None,
        publisher: session.uid(),
        props: props.as_props().raw(),
        payload: &[],
    };
    let message = MountedMessage::new(session.mount().mount(EVENT_TOPIC), content).to_shared();
    let append =
        Append { message: Arc::clone(&message), partition: EMBEDDED, log: true, retain: false, spill: None };
    let durability = cx.durability();
    cx.commit(Op::Event { message }, alloc::vec![Write::Append(append)], durability);
}
