//! Keeps pipelined packets in order. Some packets take effect only after the store or another shard responds; a
//! later packet that could observe this stays in the connection's buffer until then.

/// A connection's unfinished requests other than publishes.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    /// SUBSCRIBE and UNSUBSCRIBE packets without a response.
    subscriptions: u32,
    /// PUBREL packets without a response.
    releases: u32,
    /// Commits of UNSUBSCRIBE packets without a result.
    unsubscribes: u16,
    /// The next packet waits for a later step of the shard.
    yielded: bool,
    /// The next packet waits for an earlier one.
    blocked: bool,
}

crate::field::fields! { Pipeline { subscriptions, releases, unsubscribes, yielded, blocked } }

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

    pub fn begin_unsubscribe(&mut self) {
        self.unsubscribes = self.unsubscribes.saturating_add(1);
    }

    pub fn end_unsubscribe(&mut self) {
        self.unsubscribes = self.unsubscribes.saturating_sub(1);
    }

    /// Whether new QoS 1 and 2 deliveries have to wait. The commit of an UNSUBSCRIBE lists the started ones, and a restart
    /// would not find a later one without its subscription [MQTT-3.10.4-3].
    #[inline]
    pub fn is_unsubscribing(&self) -> bool {
        self.unsubscribes > 0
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

    pub fn has_yielded(&self) -> bool {
        self.yielded
    }

    /// Makes the next packet wait for the connection's turn, or ends that wait.
    pub fn set_yielded(&mut self, yielded: bool) {
        debug_assert_ne!(self.yielded, yielded);
        self.yielded = yielded;
    }

    pub const fn has_subscriptions(&self) -> bool {
        self.subscriptions > 0
    }

    /// Makes the next packet wait for an earlier one.
    pub const fn block(&mut self) {
        self.blocked = true;
    }

    /// Allows another attempt at the next packet.
    pub(super) const fn unblock(&mut self) {
        self.blocked = false;
    }
}

/// The progress of a SUBSCRIBE or UNSUBSCRIBE that has to follow the messages accepted before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fence {
    /// No such packet is waiting.
    #[default]
    Open,
    /// The packet waits, and so do all packets after it.
    Waiting,
    /// The commits announced before the packet have been delivered.
    Passed,
    /// Like `Waiting`, but without a store barrier, because this node seems to be cut off from the store.
    WaitingLocally,
    /// The fan-outs that were queued before the packet are complete.
    FannedOut,
    /// This node has caught up with the log for a SUBSCRIBE with new topics. The barrier for those topics is still to come.
    CaughtUp,
}

/// The state of re-authentication (MQTT 5, 4.12.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reauth {
    /// No step is in progress.
    #[default]
    Idle,
    /// An AUTH packet is being checked.
    Checking,
    /// Another AUTH arrived during the check. It and all later packets wait.
    Followed,
}

crate::field::variants! {
    Fence { 0 Open, 1 Waiting, 2 Passed, 3 WaitingLocally, 4 FannedOut, 5 CaughtUp }
    Reauth { 0 Idle, 1 Checking, 2 Followed }
}
