//! Deliberate bugs that test the simulator: with one of them enabled, it must report a failure (docs/simulation.md). In the names
//! here, to *plant* or *inject* a bug is to enable it, and a `fault` argument is such a bug.
//!
//! [`Planted`] lists twelve mistakes that brokers have made, and `ClusterBug` mistakes in how a cluster uses its store. Only
//! debug builds and builds with the feature `planted` contain them.

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Planted {
    /// PUBACK and PUBREC are sent before the commit completes.
    AckBeforeStore = 1,
    /// The packet ID of a QoS 2 publish is not stored with its message.
    Qos2IdForgotten,
    /// The watermark (the stored log position from which caught-up sessions resume after a restart) is taken when the
    /// periodic save of session positions ends instead of when it begins. A restart then skips messages from in between.
    CursorPastWatermark,
    /// After a reconnect, unacknowledged messages are resent out of order.
    ResentOutOfOrder,
    /// Messages in flight at a reconnect are also read from the log again.
    DuplicateOnResume,
    /// `#` and `+` match topics that begin with `$`.
    WildcardMatchesSys,
    /// A message's tenant (its "mount") is ignored, so every message is matched against the first tenant's subscriptions.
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

#[cfg(any(debug_assertions, feature = "planted"))]
impl core::str::FromStr for Planted {
    type Err = alloc::string::String;

    fn from_str(name: &str) -> Result<Planted, Self::Err> {
        let found = Planted::ALL.into_iter().find(|fault| alloc::format!("{fault:?}") == name);
        found.ok_or_else(|| alloc::format!("there are {:?}", Planted::ALL))
    }
}

#[cfg(any(debug_assertions, feature = "planted"))]
static ON: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

/// Enables one bug for the whole process. Call it before any shard runs.
#[cfg(any(debug_assertions, feature = "planted"))]
pub fn plant(fault: Option<Planted>) {
    ON.store(fault.map_or(0, |f| f as u8), core::sync::atomic::Ordering::Relaxed);
}

/// Whether this bug is enabled.
#[cfg(any(debug_assertions, feature = "planted"))]
pub(crate) fn is_planted(fault: Planted) -> bool {
    ON.load(core::sync::atomic::Ordering::Relaxed) == fault as u8
}

/// Always false in a build without the bugs.
#[cfg(not(any(debug_assertions, feature = "planted")))]
#[inline(always)]
pub(crate) const fn is_planted(_: Planted) -> bool {
    false
}

/// A bug that the simulator must find with `--joint`, which runs a simulated cluster on the real store code. Debug builds and
/// the feature `planted` can inject one; other builds contain none of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ClusterBug {
    /// The background cleanup purges the log before it has copied the messages to the offline queues.
    PurgeBeforeCopy = 1,
    /// A trim does not keep messages that were sent to a client and are not acknowledged yet.
    InFlightNotOwed,
    /// A new tenant gets the subjects of a deleted tenant with the same name.
    TenantTokenReused,
    /// The SUBACK of a shared subscription does not wait until the group's start is stored.
    GroupStartNotStored,
    /// A commit queue's error state is cleared only by its next successful commit.
    FaultOutlivesCommit,
    /// An ordered group gives a key's next message to any member with room.
    KeyHolderIgnored,
    /// A replay goes live after a page, although the log has more.
    ReplayGoesLiveEarly,
    /// A client is shown as offline as soon as another connection takes its session over.
    TakeoverShownOffline,
}

const CAN_INJECT: bool = cfg!(any(debug_assertions, feature = "planted"));
static INJECTED: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

impl ClusterBug {
    /// All of them.
    pub const ALL: &[ClusterBug] = &[
        ClusterBug::PurgeBeforeCopy,
        ClusterBug::InFlightNotOwed,
        ClusterBug::TenantTokenReused,
        ClusterBug::GroupStartNotStored,
        ClusterBug::FaultOutlivesCommit,
        ClusterBug::KeyHolderIgnored,
        ClusterBug::ReplayGoesLiveEarly,
        ClusterBug::TakeoverShownOffline,
    ];

    /// Enables this bug for the whole process. Returns false if the build does not contain it.
    #[must_use]
    pub fn inject(self) -> bool {
        INJECTED.store(self as u8, core::sync::atomic::Ordering::Relaxed);
        CAN_INJECT
    }

    /// Whether this bug is enabled.
    #[inline]
    #[must_use]
    pub fn is_injected(self) -> bool {
        CAN_INJECT && INJECTED.load(core::sync::atomic::Ordering::Relaxed) == self as u8
    }
}
