//! The kinds of timer. Timers are never cancelled, so each handler checks whether its work is still due.

use crate::ids::{ConnId, SessionId, TenantId};

/// The action to run when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Checks a connection's timeouts.
    Idle(ConnId),
    /// Fails the operations that have timed out.
    OpTimeouts,
    /// Writes the cursors that have moved.
    Flush,
    /// Reports the log's low-water marks and runs periodic maintenance.
    Floor,
    /// Continues the pass that finds the low-water marks.
    Survey,
    /// Continues the work on a tenant's delayed publishes.
    Delayed(TenantId),
    /// Continues the search for backlogs with expired messages.
    Expiry,
    /// Continues applying changed limits to offline backlogs.
    BacklogReview,
    /// Publishes the `$SYS` topics.
    Sys,
    /// Retries a session's failed cursor write or log read.
    Retry(SessionId),
    /// Ends an empty group's wait for the members that it had under another leader.
    EmptyGroup((u32, u32)),
    /// Ends the pause between two of a group's reservations of QoS 0 messages.
    GroupReservation((u32, u32)),
    /// Reports tenant usage to the other nodes.
    UsageReport,
    /// Checks a session that was loaded for a connection, which may since have been refused.
    LoadedSession(SessionId),
    /// Checks for group joins that got no response.
    Joins,
    /// Rewrites a session's filters whose stored state is unknown.
    RewriteFilters(SessionId),
    /// Measures an offline session's backlog again.
    Backlog(SessionId),
    /// Reassigns the messages of a group member that has been offline for too long.
    OfflineMember { group: (u32, u32), member: u64 },
    /// Resumes work that is waiting for a tenant's rate tokens.
    Rates(TenantId),
    /// Retries failed session loads, group elections and retained scans.
    RetryFailed,
    /// Renews this node's lease.
    Lease,
    /// Takes over the sessions of departed nodes.
    Inherit,
    /// Retries deleting the records of groups that ended on this shard.
    Resign,
    /// Retransmits unacknowledged messages to other nodes.
    Retransmit,
    /// Redirects the next batch of clients to other nodes.
    Move,
    /// Repeats the next batch of client claims.
    Claims,
    /// Repeats the claim of one client.
    Claim { session: SessionId, repeats: u8 },
    /// Applies the limits and timeouts of declared groups.
    GroupCheck,
    /// Ends more replays of sessions that have ended.
    EndedReplays,
    /// Repeats the failed commits of receipts.
    Receipts,
    /// Continues counting discarded backlogs.
    Discards,
    /// Disconnects an MQTT 3.x client whose publish was refused.
    Refused(ConnId),
    /// Ends a CONNECT's wait for this previous connection of its session.
    Predecessor(ConnId),
    /// Repeats the commit of a will that an earlier attempt may have published.
    RepeatWill(SessionId),
}
