//! A session's will message.

use crate::codec::Will as WillPacket;
use crate::ids::SessionUid;
use crate::message::{Message, QoS};
use crate::settings::Settings;
use crate::tenant::mount::{Content, Mount, MountedMessage};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A will message, stored with the session [MQTT-3.1.2-7].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Will {
    pub qos: QoS,
    /// Connected subscribers have got it although the store was full. This is not stored.
    pub was_routed: bool,
    pub retain: bool,
    pub delay_secs: u32,
    pub expiry_secs: Option<u32>,
    pub topic: Box<str>,
    /// The encoded properties to forward, in their original order [MQTT-3.1.3-10].
    pub props: Box<[u8]>,
    pub payload: Box<[u8]>,
}

impl Will {
    /// Copies the will from a CONNECT, capping its delay and expiry.
    pub fn from_packet(will: &WillPacket<'_>, settings: &Settings) -> Will {
        let mut props = Vec::new();
        will.props.forwardable(&mut props);
        Will {
            qos: will.qos,
            was_routed: Default::default(),
            retain: will.retain,
            delay_secs: will.props.will_delay().unwrap_or(0).min(settings.will_delay_max),
            expiry_secs: cap_expiry(will.props.message_expiry(), settings),
            topic: Box::from(will.topic),
            props: props.into_boxed_slice(),
            payload: Box::from(will.payload),
        }
    }

    /// Whether subscribers may still get it. QoS 0 allows no second copy, so such a will must not return to the record.
    pub fn may_be_published(&self) -> bool {
        !self.was_routed || self.qos != QoS::AtMostOnce
    }

    /// Builds the message to publish. Its expiry interval starts at `now` (MQTT 5, 3.1.3.2.4).
    pub fn message(&self, mount: Mount, publisher: SessionUid, origin: &[u8], now: Wall) -> Arc<Message> {
        let content = Content {
            qos: self.qos,
            retain: self.retain,
            expires: self.expiry_secs.map(|s| now.after_secs(u64::from(s))),
            publisher,
            props: &[origin, &self.props].concat(),
            payload: &self.payload,
        };
        MountedMessage::new(mount.mount(&self.topic), content).to_shared()
    }
}

/// Caps a Message Expiry Interval at the configured maximum.
pub(crate) fn cap_expiry(requested: Option<u32>, settings: &Settings) -> Option<u32> {
    match (requested, settings.message_expiry_max) {
        (requested, 0) => requested,
        (Some(secs), max) => Some(secs.min(max)),
        (None, max) => Some(max),
    }
}
