//! The groups and streams that a tenant has declared.
//!
//! A *declared group* is a shared subscription with a delivery order and backlog limits. It exists without clients because
//! the admin layer gives it an *anchor*: a persistent session that subscribes and never receives. A *stream* makes the store
//! keep a filter's messages after delivery; they are its *history*.

use crate::identity::CONNECTOR_PREFIX;
use crate::message::Message;
use crate::time::Wall;
use crate::timeline::Timeline;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::hash::BuildHasher;
use core::str::FromStr;

const ANCHOR_PREFIX: &str = "$group/";
const SERVICE_GROUP_PREFIX: &str = "$service:";

/// The client ID of a declared group's anchor.
#[must_use]
pub fn anchor_id(group: &str) -> String {
    alloc::format!("{CONNECTOR_PREFIX}{ANCHOR_PREFIX}{group}")
}

/// Whether a client ID is an [`anchor_id`].
#[must_use]
pub fn is_anchor(client_id: &str) -> bool {
    client_id.strip_prefix(CONNECTOR_PREFIX).is_some_and(|rest| rest.starts_with(ANCHOR_PREFIX))
}

/// The name of the group that holds the messages of one of a service's filters.
#[must_use]
pub fn service_group(service: &str, filter: &str) -> String {
    let escaped = filter.replace('%', "%25").replace('/', "%2F").replace('+', "%2B").replace('#', "%23");
    alloc::format!("{SERVICE_GROUP_PREFIX}{service}:{escaped}")
}

/// Whether a name is reserved for [`service_group`]. Such a group counts against none of its tenant's limits on groups.
#[must_use]
pub fn is_service_group(group: &str) -> bool {
    group.starts_with(SERVICE_GROUP_PREFIX)
}

/// Selects the messages that stay in order. All unacknowledged messages with one key are with one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OrderKey {
    /// Messages go to any member.
    #[default]
    None,
    /// The whole topic.
    Topic,
    /// The publisher's client ID.
    Publisher,
    /// One topic level, counted from 1. Topics without it share a key.
    Level(u16),
}

/// The text is not an [`OrderKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidOrderKey;

impl fmt::Display for InvalidOrderKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected topic, publisher, level:N with N from 1, or none")
    }
}

impl core::error::Error for InvalidOrderKey {}

impl FromStr for OrderKey {
    type Err = InvalidOrderKey;

    fn from_str(text: &str) -> Result<OrderKey, InvalidOrderKey> {
        match text {
            "none" => Ok(OrderKey::None),
            "topic" => Ok(OrderKey::Topic),
            "publisher" => Ok(OrderKey::Publisher),
            _ => {
                let level = text.strip_prefix("level:").and_then(|level| level.parse().ok());
                level.filter(|level| *level > 0).map(OrderKey::Level).ok_or(InvalidOrderKey)
            }
        }
    }
}

impl OrderKey {
    /// Whether the topics of `filter` that have the same key also have the same first `levels` levels.
    #[must_use]
    pub fn determines_levels(self, filter: &str, levels: u8) -> bool {
        let key_level = match self {
            OrderKey::None => return false,
            OrderKey::Topic => return true,
            OrderKey::Publisher => None,
            OrderKey::Level(level) => Some(level),
        };
        let last = u16::from(levels);
        filter.split('/').zip(1..=last).all(|(text, level)| match text {
            "+" => key_level == Some(level),
            "#" => key_level == Some(level) && level == last,
            _ => true,
        })
    }

    /// A hash of the message's key.
    pub(crate) fn of(self, message: &Message, seed: u64) -> u64 {
        let hasher = foldhash::fast::FixedState::with_seed(seed);
        match self {
            OrderKey::None => 0,
            OrderKey::Topic => hasher.hash_one(message.topic()),
            OrderKey::Publisher => {
                message.origin().map_or(message.publisher.0, |origin| hasher.hash_one(origin.client_id))
            }
            OrderKey::Level(level) => {
                hasher.hash_one(message.topic().split('/').nth(usize::from(level.saturating_sub(1))))
            }
        }
    }
}

/// How a declared group delivers, and how much it keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupPolicy {
    /// A shared subscription with the group's name and another filter is a separate, undeclared group.
    pub filter: Box<str>,
    /// The key of the messages that stay in order.
    pub order: OrderKey,
    /// One member receives all messages, in order, and the others stand by.
    pub single_active: bool,
    /// The most messages that wait for a member. Beyond it, the oldest are dropped.
    pub max_messages: u64,
    /// The same in bytes.
    pub max_bytes: u64,
    /// In an ordered group, a member that acknowledges nothing for this long is disconnected if another can take over.
    pub ack_timeout_ms: u64,
}

impl GroupPolicy {
    /// A policy without order or limits.
    #[must_use]
    pub fn new(filter: &str) -> GroupPolicy {
        let (max_messages, max_bytes, ack_timeout_ms) = (u64::MAX, u64::MAX, u64::MAX);
        GroupPolicy {
            filter: filter.into(),
            max_messages,
            max_bytes,
            ack_timeout_ms,
            ..GroupPolicy::default()
        }
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.single_active || self.order != OrderKey::None
    }
}

/// What a shard needs to know about a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamPolicy {
    /// No other stream of the tenant overlaps it.
    pub filter: Box<str>,
    /// How long messages are kept.
    pub keep_ms: u64,
    /// The history is complete from this time on: the stream's creation, or its latest eviction.
    pub complete_since: Wall,
}

impl StreamPolicy {
    /// The policy of a stream that has always existed.
    #[must_use]
    pub fn new(filter: &str, keep_ms: u64) -> StreamPolicy {
        StreamPolicy { filter: filter.into(), keep_ms, complete_since: Wall(0) }
    }

    /// The earliest time from which the history can be read.
    #[must_use]
    pub fn start(&self, now: Wall) -> Wall {
        self.complete_since.max(Wall(now.0.saturating_sub(self.keep_ms)))
    }

    /// Like [`StreamPolicy::start`], on a clock that may have been set.
    pub fn start_on(&self, timeline: &Timeline, steady: Wall) -> Wall {
        let expiry = Wall(steady.0.saturating_sub(self.keep_ms));
        if timeline.moment_of(self.complete_since) < expiry {
            timeline.system_time(expiry)
        } else {
            self.complete_since
        }
    }
}

/// One tenant's declarations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Declared {
    pub groups: BTreeMap<Box<str>, GroupPolicy>,
    pub streams: Vec<StreamPolicy>,
}

impl Declared {
    /// The stream that holds all messages of a filter or topic.
    pub fn stream_of(&self, filter: &str) -> Option<&StreamPolicy> {
        self.streams.iter().find(|stream| topic::covers(&stream.filter, filter))
    }
}

crate::field::variants! { OrderKey { 0 None, 1 Topic, 2 Publisher, 3 Level(level) } }
crate::field::fields! {
    GroupPolicy { filter, order, single_active, max_messages, max_bytes, ack_timeout_ms }
    StreamPolicy { filter, keep_ms, complete_since }
    Declared { groups, streams }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_documented_order_keys_are_accepted() {
        assert_eq!("level:2".parse(), Ok(OrderKey::Level(2)));
        for text in ["", "Topic", "level", "level:", "level:0", "level:-1", "level:70000", "level:x"] {
            assert_eq!(text.parse::<OrderKey>(), Err(InvalidOrderKey), "{text}");
        }
    }
}
