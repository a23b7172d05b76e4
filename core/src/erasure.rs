//! Selects the messages of a device that is being erased, and blanks them.
//!
//! While an erasure is active, nobody may read the messages that it covers. Meanwhile, the store replaces each with a *blank*
//! of the same size, which has only its topic and receive time. Positions and counts therefore stay valid. A blank is never
//! delivered.

use crate::codec::{Place, Props};
use crate::dead_letter::fields_of;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::{SessionUid, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::origin::{self, Origin};
use crate::time::Wall;
use crate::{sparkplug, topic};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A blank has this byte in place of its properties. No MQTT property has that identifier.
const BLANK: u8 = 0xFF;

/// The messages that a client has published or that match a filter, up to a receive time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    client: Option<Box<str>>,
    filter: Option<Box<str>>,
    until: Wall,
    /// Spans of later receive times, which the clock had shown before it was set back.
    ahead: Vec<[Wall; 2]>,
}

crate::field::fields! { Erasure { client, filter, until, ahead } }

impl Erasure {
    /// `filter` must be valid.
    #[must_use]
    pub fn new(client: Option<&str>, filter: Option<&str>, until: Wall) -> Erasure {
        let client = client.map(|client| <[&str; 2]>::from(origin::shortened(client)).concat().into());
        Erasure { client, filter: filter.map(Box::from), until, ahead: Vec::new() }
    }

    /// Also covers these spans of receive times, each given by its first and last millisecond.
    #[must_use]
    pub fn including(self, ahead: Vec<[Wall; 2]>) -> Erasure {
        Erasure { ahead, ..self }
    }

    fn selects(&self, topic: &str, client: Option<&str>, time: Wall) -> bool {
        (time <= self.until || self.ahead.iter().any(|[first, last]| (*first..=*last).contains(&time)))
            && (client.is_some() && client == self.client.as_deref()
                || self.filter.as_ref().is_some_and(|filter| topic::matches(filter, topic)))
    }
}

/// Whether an erasure covers a message, or the message of which it is a copy.
#[must_use]
pub fn is_covered(erasures: &[Erasure], topic: &str, stored_props: &[u8]) -> bool {
    if erasures.is_empty() {
        return false;
    }
    let selects = |topic, client, time| {
        let mut topics = [Some(topic), sparkplug::birth_topic(topic)].into_iter().flatten();
        topics.any(|topic| erasures.iter().any(|erasure| erasure.selects(topic, client, time)))
    };
    let Some(Origin { client_id, time, .. }) = Origin::decode(stored_props) else {
        return selects(topic, None, Wall(0));
    };
    if client_id.starts_with(CONNECTOR_PREFIX)
        && let Ok(props) = Props::parse(origin::split(stored_props).1, Place::Publish)
        && let Some([own_topic, .., received, own_client, _]) = fields_of(props)
        && selects(own_topic, Some(own_client), Wall(received.parse().unwrap_or(0)))
    {
        return true;
    }
    selects(topic, Some(client_id), time)
}

/// The empty message that deletes a retained one. Without its receive time, an erasure would withhold it from subscribers.
#[must_use]
pub fn retained_deletion(tenant: TenantId, topic: &str, now: Wall) -> Arc<Message> {
    let mut props = Vec::new();
    Origin::new(Wall(now.0 + 1), "", None).encode(&mut props);
    Message::new(&MessageParts {
        tenant,
        topic,
        qos: QoS::AtMostOnce,
        retain: true,
        expires: None,
        publisher: SessionUid(0),
        props: &props,
        payload: &[],
    })
}

/// Whether a message with these stored properties is a blank.
#[inline]
#[must_use]
pub fn is_blank(stored_props: &[u8]) -> bool {
    stored_props.last() == Some(&BLANK) && origin::split(stored_props).1.len() == 1
}

/// The blank of a message. `None` if it has no content to remove.
#[must_use]
pub fn blank(message: &MessageParts<'_>) -> Option<Arc<Message>> {
    blank_of_client(message, "")
}

fn blank_of_client(message: &MessageParts<'_>, client_id: &str) -> Option<Arc<Message>> {
    if is_blank(message.props) {
        return None;
    }
    let mut props = Vec::new();
    if let Some(origin) = Origin::decode(message.props) {
        Origin { client_id, username: None, ..origin }.encode(&mut props);
    }
    props.push(BLANK);
    let payload = alloc::vec![0; (message.props.len() + message.payload.len()).checked_sub(props.len())?];
    Some(Message::new(&MessageParts { props: &props, payload: &payload, ..*message }))
}

/// Replaces a message with its blank if an erasure covers it. Returns true if it did.
pub fn erase(erasures: &[Erasure], message: &mut Arc<Message>) -> bool {
    is_covered(erasures, message.topic(), message.stored_props())
        && blank(&message.parts()).map(|blank| *message = blank).is_some()
}

/// Like [`erase`], but keeps the client ID, by which a group can be ordered. Such a blank is only kept in memory.
pub(crate) fn erase_in_group(erasures: &[Erasure], message: &mut Arc<Message>) {
    if is_covered(erasures, message.topic(), message.stored_props())
        && let Some(blank) =
            blank_of_client(&message.parts(), message.origin().map_or("", |origin| origin.client_id))
    {
        *message = blank;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::tenant::mount::{Content, Mount, MountedMessage};

    fn message(topic: &str, origin: Option<(&str, u64)>) -> Arc<Message> {
        let mut props = Vec::new();
        origin
            .into_iter()
            .for_each(|(client, time)| Origin::new(Wall(time), client, Some("ann")).encode(&mut props));
        let content = Content { props: &props, ..Content::retained(b"secret") };
        MountedMessage::new(Mount::new(TenantId(0)).mount(topic), content).to_shared()
    }

    #[test]
    fn only_the_selected_messages_up_to_the_erasure_become_blanks_of_the_same_size() {
        let client = &*"d".repeat(300);
        let erasures = [Erasure::new(Some(client), Some("+/7/#"), Wall(100))];
        for (topic, origin, is_erased) in [
            ("other", Some((client, 100)), true),
            ("other", Some((client, 101)), false),
            ("other", Some(("d", 1)), false),
            ("other", None, false),
            ("dev/7/cmd", Some(("service", 1)), true),
            ("dev/7/cmd", None, true),
            ("$sparkplug/certificates/spBv1.0/7/NBIRTH/a", Some(("d", 1)), true),
        ] {
            let original = message(topic, origin);
            let mut result = Arc::clone(&original);
            assert_eq!(erase(&erasures, &mut result), is_erased, "{topic} {origin:?}");
            assert_eq!(is_blank(result.stored_props()), is_erased);
            assert_eq!(result.payload().iter().all(|byte| *byte == 0), is_erased);
            assert_eq!(result.stored_size(), original.stored_size());
            assert!(!erase(&erasures, &mut result));
        }
    }
}
