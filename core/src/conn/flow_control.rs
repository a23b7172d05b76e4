//! The packets with which a connector opens and closes its delivery window.
//!
//! A connector asks for flow control by naming [`METHOD`] as its Authentication Method, and then starts with a closed
//! window. Each AUTH packet carries a [`WindowUpdate`]. The broker echoes one that closes the window, which marks the
//! end of the deliveries that it has taken back. No other client can use this.
//!
//! With a [`PreviewRequest`], a connector reads further into its backlog than its window reaches. The broker responds with
//! PUBLISH packets between two [`PreviewMark`]s. They are not deliveries: the session does not track them.

use crate::codec::{Auth, Packet, Property, PropsBuf, Reason, Version};
use crate::store::position::{Position, Seq};
use alloc::format;
use alloc::string::{String, ToString};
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
        put_auth(&text, out);
    }
}

/// Asks for the messages after a position that the connector has not received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreviewRequest {
    pub max_bytes: usize,
    pub after: Position,
}

impl PreviewRequest {
    pub fn decode(auth: &Auth<'_>) -> Option<PreviewRequest> {
        let (max_bytes, after) = auth.props.auth_method()?.strip_prefix("preview ")?.split_once(' ')?;
        Some(PreviewRequest { max_bytes: max_bytes.parse().ok()?, after: parse_position(after)? })
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_auth(&format!("preview {} {}", self.max_bytes, position_text(&self.after)), out);
    }
}

/// What follows a page of previews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageEnd {
    /// The next request continues after this position.
    pub upto: Position,
    pub next: NextPage,
}

/// Whether another page of previews can be requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextPage {
    /// The backlog ends here, or cannot be read now.
    Unavailable,
    Available,
    /// Its first message did not fit into this page. The request must allow this many bytes.
    Needs {
        bytes: usize,
    },
}

impl NextPage {
    fn decode(text: &str) -> NextPage {
        match text.parse::<usize>() {
            Ok(0) => NextPage::Available,
            Ok(bytes) => NextPage::Needs { bytes },
            Err(_) => NextPage::Unavailable,
        }
    }

    fn encode(self) -> String {
        match self {
            NextPage::Unavailable => "none".into(),
            NextPage::Available => "0".into(),
            NextPage::Needs { bytes } => bytes.to_string(),
        }
    }
}

/// The packets around a page of previews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PreviewMark {
    Start,
    End(PageEnd),
}

impl PreviewMark {
    pub fn decode(auth: &Auth<'_>) -> Option<PreviewMark> {
        let text = auth.props.auth_method()?;
        if text == "page" {
            return Some(PreviewMark::Start);
        }
        let (next, upto) = text.strip_prefix("end ")?.split_once(' ')?;
        Some(PreviewMark::End(PageEnd { upto: parse_position(upto)?, next: NextPage::decode(next) }))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            PreviewMark::Start => put_auth("page", out),
            PreviewMark::End(PageEnd { upto, next }) => {
                put_auth(&format!("end {} {}", next.encode(), position_text(upto)), out);
            }
        }
    }
}

fn position_text(position: &Position) -> String {
    Vec::from_iter(position.iter().map(|(_, seq)| seq.0.to_string())).join(",")
}

fn parse_position(text: &str) -> Option<Position> {
    text.split_terminator(',').map(|seq| seq.parse().ok().map(Seq)).collect()
}

/// Recordings omit Authentication Data, so a replay could not read the text from there.
fn put_auth(text: &str, out: &mut Vec<u8>) {
    let mut props = PropsBuf::new();
    props.push(&Property::AuthMethod(text)).unwrap_or_default();
    let auth = Auth { reason: Reason::CONTINUE_AUTHENTICATION, props: props.as_props() };
    Packet::Auth(auth).encode(Version::V5, out).unwrap_or_default();
}
