//! Counts the unlogged QoS 0 messages in a receiver's queue. They have their own bound, because the log cannot take them, and
//! they must not push other messages out of the queue.

use super::feed::{Queued, Source};
use crate::message::QoS;
use crate::settings::Settings;

/// The memory of a queued message beyond its content.
const ENTRY_BYTES: usize = 192;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Qos0Backlog {
    messages: u32,
    bytes: u32,
}

crate::field::fields! { Qos0Backlog { messages, bytes } }

impl Qos0Backlog {
    pub const NONE: Qos0Backlog = Qos0Backlog { messages: 0, bytes: 0 };

    pub fn includes(queued: &Queued) -> bool {
        queued.qos == QoS::AtMostOnce && queued.source == Source::Live
    }

    pub const fn messages(self) -> usize {
        self.messages as usize
    }

    pub const fn bytes(self) -> usize {
        self.bytes as usize
    }

    pub const fn plus(self, other: Qos0Backlog) -> Qos0Backlog {
        Qos0Backlog {
            messages: self.messages + other.messages,
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    pub fn add(&mut self, queued: &Queued) {
        if Qos0Backlog::includes(queued) {
            self.messages += 1;
            self.bytes = self.bytes.saturating_add(queued.message.size() as u32);
        }
    }

    pub fn remove(&mut self, queued: &Queued) {
        if Qos0Backlog::includes(queued) {
            self.messages = self.messages.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(queued.message.size() as u32);
        }
    }

    /// Whether it may grow, if it can use `memory` bytes. It is full only at both of the queue's limits, since a burst may have
    /// many small messages or a few large ones.
    pub const fn has_room(self, settings: &Settings, memory: usize) -> bool {
        let used = self.bytes() + self.messages() * ENTRY_BYTES;
        used < memory && (self.messages() < settings.queue_messages || used < settings.queue_bytes)
    }
}
