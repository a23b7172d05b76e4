//! Decides whether a connector can store a *dead letter*: a copy of a message that its target will never accept.
//!
//! Dead letters wait in the backlog of the *collector*, an offline session that subscribes to [`DeadLetter::queue_topic`]. To send
//! one again, the collector publishes it to [`DeadLetter::retry_topic`], to which the connector subscribes.
//!
//! Before its first dead letter, the connector subscribes to the retry topic. Its driver then creates the collector and reports
//! the room in it. While that subscription is refused or the collector is full, the rejected message stays at the front of the
//! connector's backlog.
//!
//! `envelope.rs` has the format of a dead letter, and `rejected.rs` publishes it.

use super::rejected::RETRY_INTERVAL_MS;
use super::{Awaited, DeadLetter, Session, subscription_options};
use crate::codec::Reason;
use crate::identity::SIDE_QUEUE_SUFFIX;
use crate::time::{Mono, Now, Wall};
use alloc::string::String;

/// The collector is checked again after this long, because it can expire or be deleted.
const CHECK_INTERVAL_MS: u64 = 3_600_000;

/// About what the properties of a dead letter add to its message, besides the reason.
const FIELD_BYTES: usize = 256;

/// How much more the collector takes.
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

/// What the connector knows about its collector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Collector {
    /// Dead letters are not collected.
    #[default]
    Off,
    /// The collector may not exist. The next rejected message starts a check.
    Unchecked,
    /// A message waits until the connector has subscribed to the retry topic.
    Subscribing,
    /// A message waits until the caller has created the session, and found room in it.
    Wanted,
    /// A message waits, because the subscription to the retry topic was refused.
    Refused { until: Mono },
    /// The collector exists. It is checked again after `until`, or when its room is used up.
    Checked { room: Room, until: Mono },
}

/// Derives the wall time from the monotonic time, which is the only one that a session is given regularly.
#[derive(Debug, Default)]
struct Clock {
    /// Both clocks at one moment.
    start: Now,
    /// The time of the latest tick.
    now: Mono,
}

impl Clock {
    const fn wall(&self) -> Wall {
        let elapsed_ms = self.now.micros_since(self.start.mono) / 1000;
        Wall(self.start.wall.0 + elapsed_ms)
    }
}

/// A session's state for storing dead letters and receiving them back.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    collector: Collector,
    connector: String,
    /// The messages on this topic arrive wrapped. A side queue uses its own topic here.
    retry_topic: String,
    clock: Clock,
}

impl DeadLetters {
    pub fn tick(&mut self, now: Mono) {
        self.clock.now = now;
        if let Collector::Checked { until, .. } | Collector::Refused { until } = self.collector
            && now >= until
        {
            self.collector = Collector::Unchecked;
        }
    }

    /// Handles the SUBACK of `filter`. Returns true if it is the retry topic and the session can continue without it.
    pub fn subscribed(&mut self, filter: &str, code: Reason) -> bool {
        if !self.is_retry_topic(filter) {
            return false;
        }
        if self.collector == Collector::Subscribing {
            self.collector = if code.is_error() {
                Collector::Refused { until: self.clock.now.after_millis(RETRY_INTERVAL_MS) }
            } else {
                Collector::Wanted
            };
        }
        // A side queue receives all its messages through this subscription.
        let is_side_queue = filter.ends_with(SIDE_QUEUE_SUFFIX);
        !is_side_queue
    }

    /// Replaces the retry topic.
    pub fn receive_on(&mut self, topic: String) {
        self.retry_topic = topic;
    }

    pub const fn now(&self) -> Mono {
        self.clock.now
    }

    pub const fn wall(&self) -> Wall {
        self.clock.wall()
    }

    pub fn are_collected(&self) -> bool {
        self.collector != Collector::Off
    }

    /// Counts a dead letter whose message and reason have this size. Returns the collector's topic.
    pub fn take_room(&mut self, bytes: usize) -> String {
        if let Collector::Checked { room, .. } = &mut self.collector {
            room.messages = room.messages.saturating_sub(1);
            room.bytes = room.bytes.saturating_sub((bytes + FIELD_BYTES) as u64);
        }
        DeadLetter::queue_topic(&self.connector)
    }

    /// The collector has expired or was deleted, and must be created again.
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
            clock: Clock { start: now, now: now.mono },
        };
    }

    /// Whether the caller is to create the collector if necessary, and then call [`Session::collector_checked`].
    #[must_use]
    pub fn wants_collector(&self) -> bool {
        if self.dead_letters.collector != Collector::Wanted {
            return false;
        }
        // The room can be measured only after the earlier dead letters are stored.
        !self.awaited.iter().any(|awaited| matches!(awaited, Awaited::DeadLetter(_)))
    }

    /// Reports the room in the collector.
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
        match self.dead_letters.collector {
            Collector::Off => return true,
            Collector::Checked { room, .. } if !room.is_used_up() => return true,
            Collector::Checked { .. } => {
                self.dead_letters.collector = Collector::Wanted;
                self.has_news = true;
            }
            Collector::Unchecked => {
                self.dead_letters.collector = Collector::Subscribing;
                self.subscribe_to_returns();
            }
            Collector::Refused { .. } => {
                self.warn("this broker refused a dead letter's subscription, so the backlog waits".into());
            }
            Collector::Subscribing | Collector::Wanted => {}
        }
        false
    }
}
