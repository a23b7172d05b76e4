//! Injected bugs: twelve mistakes that brokers have made. With the feature `planted`, one can be enabled, and
//! the simulator must detect it (docs/simulation.md). Without the feature they are compiled out.

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Planted {
    /// PUBACK and PUBREC are sent before the commit completes.
    AckBeforeStore = 1,
    /// The packet ID of a QoS 2 publish is not stored with its message.
    Qos2IdForgotten,
    /// The watermark uses the log head at the time of its own write instead of the start of the flush, so it
    /// passes sessions that have received messages since.
    CursorPastWatermark,
    /// After a reconnect, unacknowledged messages are resent out of order.
    ResentOutOfOrder,
    /// Messages in flight at a reconnect are also read from the log again.
    DuplicateOnResume,
    /// `#` and `+` match topics that begin with `$`.
    WildcardMatchesSys,
    /// Messages of the second tenant are looked up among the first one's subscriptions.
    MountForgotten,
    /// A node writes for a session that another has taken over.
    EpochUnchecked,
    /// A will stays with its session after it was sent.
    WillTwice,
    /// One message more than the client's Receive Maximum is in flight.
    WindowOffByOne,
    /// The Message Expiry Interval is not reduced correctly on delivery.
    ExpiryNotCounted,
    /// A subscription receives logged messages that predate it.
    FilterStartIgnored,
}

impl Planted {
    /// All injectable bugs.
    pub const ALL: [Planted; 12] = [
        Planted::AckBeforeStore,
        Planted::Qos2IdForgotten,
        Planted::CursorPastWatermark,
        Planted::ResentOutOfOrder,
        Planted::DuplicateOnResume,
        Planted::WildcardMatchesSys,
        Planted::MountForgotten,
        Planted::EpochUnchecked,
        Planted::WillTwice,
        Planted::WindowOffByOne,
        Planted::ExpiryNotCounted,
        Planted::FilterStartIgnored,
    ];
}

#[cfg(feature = "planted")]
impl core::str::FromStr for Planted {
    type Err = alloc::string::String;

    fn from_str(name: &str) -> Result<Planted, Self::Err> {
        let found = Planted::ALL.into_iter().find(|fault| alloc::format!("{fault:?}") == name);
        found.ok_or_else(|| alloc::format!("there are {:?}", Planted::ALL))
    }
}

#[cfg(feature = "planted")]
static ON: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

/// Enables one bug for the whole process. Call it before any shard runs.
#[cfg(feature = "planted")]
pub fn plant(fault: Option<Planted>) {
    ON.store(fault.map_or(0, |f| f as u8), core::sync::atomic::Ordering::Relaxed);
}

/// Whether this bug is enabled.
#[cfg(feature = "planted")]
pub(crate) fn is_planted(fault: Planted) -> bool {
    ON.load(core::sync::atomic::Ordering::Relaxed) == fault as u8
}

/// Always false without the feature `planted`.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub(crate) const fn is_planted(_: Planted) -> bool {
    false
}
