//! Messages that the target will never accept.
//!
//! They are published to the connector's dead-letter topic, and to a reserved topic on which an offline session collects
//! them. To send one again, that session publishes it to a second reserved topic, to which the connector subscribes.
//!
//! While that session is full or refused, a rejected message stays at the front of the backlog.

use super::rejected::RETRY_INTERVAL_MS;
use super::{Awaited, DeadLetter, Session, subscription_options};
use crate::codec::Reason;
use crate::identity::SIDE_QUEUE_SUFFIX;
use crate::time::{Mono, Now, Wall};
use alloc::string::String;

/// The collecting session is checked again after this long, because it can expire or be deleted.
const CHECK_INTERVAL_MS: u64 = 3_600_000;

/// About what the properties of a dead letter add to its message, besides the reason.
const FIELD_BYTES: usize = 256;

/// How much more the collecting session takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The number of dead letters.
    pub messages: u64,
    /// Their size. The last one may exceed it.
    pub bytes: u64,
}

impl Room {
    /// Whether no dead letter fits.
    #[must_use]
    pub const fn is_used_up(self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

/// Whether the collecting session exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Collector {
    /// Dead letters are not collected.
    #[default]
    Off,
    Unchecked,
    /// A message waits until the connector has subscribed to the retry topic.
    Subscribing,
    /// A message waits until the caller has created the session, and found room in it.
    Wanted,
    /// A message waits, because the subscription to the retry topic was refused.
    Refused {
        until: Mono,
    },
    Checked {
        room: Room,
        until: Mono,
    },
}

#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    collector: Collector,
    connector: String,
    retry_topic: String,
    /// The wall clock at one moment, and the latest time seen.
    clock: (Now, Mono),
}

impl DeadLetters {
    pub fn tick(&mut self, now: Mono) {
        self.clock.1 = now;
        if matches!(self.collector, Collector::Checked { until, .. } | Collector::Refused { until } if now >= until)
        {
            self.collector = Collector::Unchecked;
        }
    }

    /// Handles the SUBACK of `filter`. Returns false if the connector cannot do without it.
    pub fn subscribed(&mut self, filter: &str, code: Reason) -> bool {
        let is_retry_topic = filter == self.retry_topic;
        if is_retry_topic && self.collector == Collector::Subscribing {
            let refused = Collector::Refused { until: self.clock.1.after_millis(RETRY_INTERVAL_MS) };
            self.collector = if code.is_error() { refused } else { Collector::Wanted };
        }
        is_retry_topic && !filter.ends_with(SIDE_QUEUE_SUFFIX)
    }

    /// Replaces the retry topic.
    pub fn receive_on(&mut self, topic: String) {
        self.retry_topic = topic;
    }

    pub const fn now(&self) -> Mono {
        self.clock.1
    }

    pub const fn wall(&self) -> Wall {
        let (start, now) = self.clock;
        Wall(start.wall.0 + now.micros_since(start.mono) / 1000)
    }

    pub fn are_collected(&self) -> bool {
        self.collector != Collector::Off
    }

    /// Counts a dead letter whose message and reason have this size. Returns the collecting session's topic.
    pub fn take_room(&mut self, bytes: usize) -> String {
        if let Collector::Checked { room, .. } = &mut self.collector {
            room.messages = room.messages.saturating_sub(1);
            room.bytes = room.bytes.saturating_sub((bytes + FIELD_BYTES) as u64);
        }
        DeadLetter::queue_topic(&self.connector)
    }

    /// The collecting session has expired or was deleted, and must be created again.
    pub const fn collector_lost(&mut self) {
        if matches!(self.collector, Collector::Checked { .. }) {
            self.collector = Collector::Unchecked;
        }
    }

    pub fn is_retry_topic(&self, topic: &str) -> bool {
        topic == self.retry_topic
    }
}

impl Session {
    /// Names the connector, so that its dead letters can be returned to it. With `collects`, it also keeps them, and
    /// the caller must serve [`Session::wants_collector`].
    pub fn set_dead_letters(&mut self, connector: &str, collects: bool, now: Now) {
        self.dead_letters = DeadLetters {
            collector: if collects { Collector::Unchecked } else { Collector::Off },
            connector: connector.into(),
            retry_topic: DeadLetter::retry_topic(connector),
            clock: (now, now.mono),
        };
    }

    /// Whether a dead letter waits for room in a session that subscribes to [`DeadLetter::queue_topic`]. The earlier ones are
    /// stored by then.
    #[must_use]
    pub fn wants_collector(&self) -> bool {
        self.dead_letters.collector == Collector::Wanted
            && !self.awaited.iter().any(|awaited| matches!(awaited, Awaited::DeadLetter(_)))
    }

    /// Reports the room in that session.
    pub fn collector_checked(&mut self, room: Room) {
        let until = self.dead_letters.now().after_millis(CHECK_INTERVAL_MS);
        self.dead_letters.collector = Collector::Checked { room, until };
        self.settle();
    }

    /// Subscribes to [`DeadLetter::retry_topic`], on which dead letters and rewound messages arrive.
    pub fn subscribe_to_returns(&mut self) {
        self.change(self.dead_letters.retry_topic.clone(), Some(subscription_options(2)));
    }

    /// Whether [`Session::reject`] can store a dead letter now. If not, it starts to prepare for one.
    pub(super) fn can_reject(&mut self) -> bool {
        if self.dead_letters.collector == Collector::Unchecked {
            self.dead_letters.collector = Collector::Subscribing;
            self.subscribe_to_returns();
        }
        if matches!(self.dead_letters.collector, Collector::Checked { room, .. } if room.is_used_up()) {
            self.dead_letters.collector = Collector::Wanted;
            self.has_news = true;
        }
        if matches!(self.dead_letters.collector, Collector::Refused { .. }) {
            self.warn("this broker refused a dead letter's subscription, so the backlog waits".into());
        }
        matches!(self.dead_letters.collector, Collector::Off | Collector::Checked { .. })
    }
}
