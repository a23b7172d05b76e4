//! Selects the messages of a device that is being erased, and blanks them.
//!
//! A tenant's erasures have rising numbers, and each message's origin has the latest one. An erasure covers lower numbers.
//!
//! While an erasure is active, nobody may read the messages that it covers. Meanwhile, the store replaces each with a *blank*
//! of the same size, which has only its topic and receive time. Positions and counts therefore stay valid. A blank is never
//! delivered.

use crate::codec::{Place, Props};
use crate::dead_letter::{erasure_number_of, fields_of};
use crate::identity::{CONNECTOR_PREFIX, CONNECTOR_USER};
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

/// How an erasure tells the messages that precede it from later ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Boundary {
    /// Those with a lower erasure number precede it.
    Number(u64),
    /// Those received up to this time do. For the erasures of 0.1.3, and of clusters whose format has no numbers.
    Time(Wall),
    /// So do those without a number in these spans, which the clock had shown before it was set back. Only 0.1.3 wrote this.
    TimeAndSpans(Wall, Vec<[Wall; 2]>),
}

impl Boundary {
    /// Decodes a record without a number. Each span is given by its first and last millisecond.
    #[must_use]
    pub fn of_times(until: Wall, spans: Vec<[Wall; 2]>) -> Boundary {
        if spans.is_empty() { Boundary::Time(until) } else { Boundary::TimeAndSpans(until, spans) }
    }
}

/// The earlier messages that a client has published or that match a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    client: Option<Box<str>>,
    filter: Option<Box<str>>,
    boundary: Boundary,
}

crate::field::fields! { Erasure { client, filter, boundary } }
crate::field::variants! { Boundary { 0 Number(number), 1 Time(until), 2 TimeAndSpans(until, spans) } }

impl Erasure {
    /// `filter` must be valid.
    #[must_use]
    pub fn new(client: Option<&str>, filter: Option<&str>, boundary: Boundary) -> Erasure {
        let client = client.map(|client| <[&str; 2]>::from(origin::shortened(client)).concat().into());
        Erasure { client, filter: filter.map(Box::from), boundary }
    }

    pub(crate) fn names_client(&self, client_id: &str) -> bool {
        self.client.as_deref() == Some(client_id)
    }

    const fn number(&self) -> u64 {
        if let Boundary::Number(number) = self.boundary { number } else { 0 }
    }

    /// A message without an origin precedes every erasure.
    fn selects(&self, topic: &str, origin: Option<Origin<'_>>) -> bool {
        let is_earlier = origin.is_none_or(|origin| match &self.boundary {
            Boundary::Number(number) => origin.erasure_number < *number,
            Boundary::Time(until) => origin.time <= *until,
            Boundary::TimeAndSpans(until, spans) => {
                let is_in_span = spans.iter().any(|[first, last]| (*first..=*last).contains(&origin.time));
                origin.time <= *until || origin.erasure_number == 0 && is_in_span
            }
        });
        let client = origin.map(|origin| origin.client_id);
        is_earlier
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
    let selects = |topic, origin| {
        let mut topics = [Some(topic), sparkplug::birth_topic(topic)].into_iter().flatten();
        topics.any(|topic| erasures.iter().any(|erasure| erasure.selects(topic, origin)))
    };
    let origin = Origin::decode(stored_props);
    let is_connector = |origin: Origin<'_>| {
        origin.client_id.starts_with(CONNECTOR_PREFIX)
            && origin.username.is_none_or(|user| user == CONNECTOR_USER)
    };
    if origin.is_some_and(is_connector)
        && let Ok(props) = Props::parse(origin::split(stored_props).1, Place::Publish)
        && let Some([own_topic, .., received, own_client, _]) = fields_of(props)
    {
        let mut original = Origin::new(Wall(received.parse().unwrap_or(0)), own_client, None);
        original.erasure_number = erasure_number_of(props).unwrap_or(0);
        if selects(own_topic, Some(original)) {
            return true;
        }
    }
    selects(origin::delayed_topic(stored_props).unwrap_or(topic), origin)
}

/// The empty message that deletes a retained one. It follows the `active` erasures, which would otherwise withhold it.
#[must_use]
pub fn retained_deletion(tenant: TenantId, topic: &str, now: Wall, active: &[Erasure]) -> Arc<Message> {
    let mut props = Vec::new();
    let erasure_number = active.iter().map(Erasure::number).max().unwrap_or(0);
    Origin { erasure_number, ..Origin::new(Wall(now.0 + 1), "", None) }.encode(&mut props);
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

/// Whether a message is a blank, or one of the active erasures is about to replace it with one.
#[inline]
pub(crate) fn is_erased(active: &[Erasure], topic: &str, stored_props: &[u8]) -> bool {
    is_blank(stored_props) || is_covered(active, topic, stored_props)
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
    fn a_numbered_erasure_covers_lower_numbers_and_their_later_copies_at_any_time() {
        let erasures = [Erasure::new(Some("d"), None, Boundary::Number(5))];
        for (erasure_number, time, is_erased) in
            [(0, 900, true), (4, 900, true), (5, 1, false), (6, 1, false)]
        {
            let mut props = Vec::new();
            Origin { erasure_number, ..Origin::new(Wall(time), "d", None) }.encode(&mut props);
            // A publisher cannot choose the number of a copy.
            props.extend_from_slice(b"\x26\0\x0cmast-erasure\0\x019");
            assert_eq!(is_covered(&erasures, "t", &props), is_erased);
            let original = Message::new(&MessageParts { props: &props, ..message("t", None).parts() });
            let fields =
                crate::connector::DeadLetter::props_of_rewound(&original, Wall(0)).expect("an origin");
            let mut copy = Vec::new();
            Origin { erasure_number: 6, ..Origin::new(Wall(1), "$connector/c", None) }.encode(&mut copy);
            copy.extend_from_slice(fields.as_props().raw());
            assert_eq!(is_covered(&erasures, "dead", &copy), is_erased);
        }
    }

    #[test]
    fn the_spans_of_an_old_erasure_cover_only_messages_without_a_number() {
        let boundary = Boundary::of_times(Wall(100), alloc::vec![[Wall(200), Wall(300)]]);
        let erasures = [Erasure::new(Some("d"), None, boundary)];
        for (erasure_number, time, is_erased) in [
            (0, 100, true),
            (0, 199, false),
            (0, 200, true),
            (0, 300, true),
            (0, 301, false),
            (1, 250, false),
        ] {
            let mut props = Vec::new();
            Origin { erasure_number, ..Origin::new(Wall(time), "d", None) }.encode(&mut props);
            assert_eq!(is_covered(&erasures, "t", &props), is_erased, "{time}");
        }
    }

    #[test]
    fn only_the_selected_messages_up_to_the_erasure_become_blanks_of_the_same_size() {
        let client = &*"d".repeat(300);
        let erasures = [Erasure::new(Some(client), Some("+/7/#"), Boundary::Time(Wall(100)))];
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
