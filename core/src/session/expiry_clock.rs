//! Which time counts toward a session's expiry.

/// The clock on which a session's expiry interval runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ExpiryClock {
    /// All time counts, because the client chose the interval.
    #[default]
    Elapsed,
    /// [Downtime](crate::timeline::Downtime) does not count, because the interval is mast's own retention.
    Uptime,
}

crate::field::variants! { ExpiryClock { 0 Elapsed, 1 Uptime } }

impl ExpiryClock {
    /// `requested` is the client's Session Expiry Interval, which MQTT 3 does not have. Both intervals are in seconds.
    pub const fn of(requested: Option<u32>, granted: u32) -> ExpiryClock {
        match requested {
            None | Some(u32::MAX) if granted > 0 => ExpiryClock::Uptime,
            None | Some(_) => ExpiryClock::Elapsed,
        }
    }
}
