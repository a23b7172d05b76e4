//! Keeps pipelined packets in order. Some packets take effect only after the store or another shard responds; a
//! later packet that could observe this stays in the connection's buffer until then.

use crate::codec::PacketType;
use crate::conn::Conn;

/// QoS bits in the first byte of a PUBLISH.
const QOS_BITS: u8 = 0b0110;

/// A connection's unfinished requests other than publishes.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    /// SUBSCRIBE and UNSUBSCRIBE packets without a response.
    subscriptions: u32,
    /// PUBREL packets without a response.
    releases: u32,
    /// The next packet waits for an earlier one.
    blocked: bool,
}

crate::field::fields! { Pipeline { subscriptions, releases, blocked } }

impl Pipeline {
    pub fn begin_subscription(&mut self) {
        self.subscriptions += 1;
    }

    pub fn end_subscription(&mut self) {
        self.subscriptions = self.subscriptions.saturating_sub(1);
    }

    /// Stops waiting for subscriptions, and returns whether there were any. A shared subscription has no deadline
    /// while its group has no leader.
    pub fn abandon_subscriptions(&mut self) -> bool {
        core::mem::take(&mut self.subscriptions) > 0
    }

    pub fn begin_release(&mut self) {
        self.releases += 1;
    }

    pub fn end_release(&mut self) {
        self.releases -= 1;
    }

    pub const fn releases(&self) -> usize {
        self.releases as usize
    }

    pub const fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Allows another attempt at the next packet.
    pub const fn unblock(&mut self) {
        self.blocked = false;
    }
}

impl Conn {
    /// Whether every packet processed so far has taken effect and has its response.
    pub fn is_settled(&self) -> bool {
        self.appends_total == 0 && self.pipeline.subscriptions == 0 && self.pipeline.releases == 0
    }

    /// Whether the Receive Maximum is used up, but a pending acknowledgement may free some of it.
    pub fn awaits_window(&self) -> bool {
        self.open_publishes >= u32::from(self.acks_max)
            && self.version.is_v5()
            && (!self.acks.is_empty() || self.pipeline.releases > 0)
    }

    /// Blocks the connection and returns true if the packet that starts with `first_byte` must wait.
    #[inline]
    pub fn defer(&mut self, first_byte: u8) -> bool {
        let is = |ty: PacketType| first_byte >> 4 == ty as u8;
        self.pipeline.blocked = if is(PacketType::Publish) {
            self.pipeline.subscriptions > 0 || (first_byte & QOS_BITS != 0 && self.awaits_window())
        } else if is(PacketType::Subscribe) || is(PacketType::Unsubscribe) {
            self.appends_total > 0
        } else {
            is(PacketType::Disconnect) && !self.is_settled()
        };
        self.pipeline.blocked
    }
}

/// How far a connection's SUBSCRIBE has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fence {
    /// There is none, or it was handled.
    #[default]
    Open,
    /// It waits; nothing behind it is handled meanwhile.
    Waiting,
    /// It is next.
    Passed,
    /// It waits for the mail of this node alone, which seems to be cut off.
    Alone,
    /// The fan-outs that were queued before it are complete.
    FannedOut,
}

impl Fence {
    pub fn is_waiting(self) -> bool {
        matches!(self, Fence::Waiting | Fence::Alone)
    }
}
