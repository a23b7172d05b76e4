//! The format of receipts. A *command* is a QoS 1 or 2 message with the User Property `mast-receipt`. Its outcome at each
//! receiver is published as a *receipt* on `$receipts/CLIENT_ID`.

use crate::codec::{Place, Props};
use crate::ids::SessionId;
use crate::message::Message;
use crate::origin;
use crate::time::Wall;
use crate::topic::escape::escape;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

/// Starts the topic of every receipt.
pub(crate) const PREFIX: &str = "$receipts/";
const PROPERTY: &str = "mast-receipt";

/// The outcome of a command at one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Delivered,
    Rejected,
    Expired,
    Dropped,
}

impl Status {
    pub const ALL: [Status; 4] = [Status::Delivered, Status::Rejected, Status::Expired, Status::Dropped];

    /// Whether the receiver has acknowledged the command.
    pub const fn is_acknowledged(self) -> bool {
        matches!(self, Status::Delivered | Status::Rejected)
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Status::Delivered => "delivered",
            Status::Rejected => "rejected",
            Status::Expired => "expired",
            Status::Dropped => "dropped",
        }
    }
}

/// A receipt that has yet to be stored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub message: Arc<Message>,
    pub status: Status,
    /// The command's receiver.
    pub session: SessionId,
    /// The packet ID of the command, if that stays in flight until the receipt is stored.
    pub packet_id: Option<u16>,
}

crate::field::variants! { Status { 0 Delivered, 1 Rejected, 2 Expired, 3 Dropped } }
crate::field::fields! { Receipt { message, status, session, packet_id } }

/// Whether `$receipts/#` matches a topic. That includes `$receipts` itself.
pub(crate) fn is_reserved(topic: &str) -> bool {
    topic.strip_prefix("$receipts").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The receipt ID among the properties of a PUBLISH.
pub(crate) fn requested_id<'a>(props: &Props<'a>) -> Option<&'a str> {
    props.user_properties().find_map(|(name, value)| (name == PROPERTY).then_some(value))
}

/// The receipt ID of a command. A Sparkplug certificate has the properties of its birth message, but is not a command.
pub(crate) fn id_of(message: &Message) -> Option<&str> {
    if !origin::is_command(message.stored_props()) || crate::sparkplug::birth_topic(message.topic()).is_some()
    {
        return None;
    }
    requested_id(&Props::parse(message.props(), Place::Publish).ok()?)
}

/// The topic of a client's receipts, in which the client ID is one level.
pub(crate) fn topic_of(client_id: &str) -> String {
    format!("{PREFIX}{}", escape(client_id, &['%', '/', '+', '#']))
}

/// The JSON of a receipt. A long ID is cut, like the names of an origin. `reason` must need no escaping.
pub(crate) fn payload(status: Status, id: &str, time: Wall, reason: Option<&str>) -> String {
    let (kept, suffix) = origin::shortened(id);
    let mut json = format!(r#"{{"status":"{}","id":""#, status.as_str());
    for character in kept.chars().chain(suffix.chars()) {
        match character {
            '"' | '\\' => json.extend(['\\', character]),
            '\0'..='\u{1F}' => json.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => json.push(character),
        }
    }
    let reason = reason.map(|reason| format!(r#","reason":"{reason}""#)).unwrap_or_default();
    format!(r#"{json}","time":{}{reason}}}"#, time.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_cannot_add_fields_to_its_receipt() {
        assert_eq!(
            payload(Status::Dropped, "\\\",\"status\":\n", Wall(5), Some("purged")),
            r#"{"status":"dropped","id":"\\\",\"status\":\u000a","time":5,"reason":"purged"}"#
        );
    }

    #[test]
    fn a_long_id_is_marked_as_cut() {
        let expected = format!(r#"{{"status":"expired","id":"{}…","time":0}}"#, "x".repeat(252));
        assert_eq!(payload(Status::Expired, &"x".repeat(256), Wall(0), None), expected);
    }

    #[test]
    fn a_client_id_cannot_reach_the_topic_of_another() {
        assert_eq!(topic_of("a/b%2F#"), "$receipts/a%2Fb%252F%23");
    }
}
