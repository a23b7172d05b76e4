//! The packets with which a connector opens and closes its delivery window.
//!
//! A connector asks for flow control by naming [`METHOD`] as its Authentication Method, and then starts with a closed
//! window. Each AUTH packet carries a [`WindowUpdate`]. The broker echoes one that closes the window, which marks the
//! end of the deliveries that it has taken back. No other client can use this.

use crate::codec::{Auth, Packet, Property, PropsBuf, Reason, Version};
use alloc::format;
use alloc::vec::Vec;

pub(crate) const METHOD: &str = "mast-flow-control";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowUpdate {
    /// Allows this many unacknowledged messages. It is never 0.
    Open(u16),
    /// Stops deliveries, and returns those after the packet ID `last_kept` to the broker. 0 returns all.
    Close { last_kept: u16 },
}

impl WindowUpdate {
    pub fn decode(auth: &Auth<'_>) -> Option<WindowUpdate> {
        let (verb, number) = auth.props.auth_method()?.split_once(' ')?;
        match (verb, number.parse().ok()?) {
            ("open", size @ 1..) => Some(WindowUpdate::Open(size)),
            ("close", last_kept) => Some(WindowUpdate::Close { last_kept }),
            _ => None,
        }
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        let text = match self {
            WindowUpdate::Open(size) => format!("open {size}"),
            WindowUpdate::Close { last_kept } => format!("close {last_kept}"),
        };
        // Recordings omit Authentication Data, so a replay could not read an update from there.
        let mut props = PropsBuf::new();
        props.push(&Property::AuthMethod(&text)).unwrap_or_default();
        let auth = Auth { reason: Reason::CONTINUE_AUTHENTICATION, props: props.as_props() };
        Packet::Auth(auth).encode(Version::V5, out).unwrap_or_default();
    }
}
