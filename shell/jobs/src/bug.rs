//! Deliberate bugs that the simulator must find (docs/simulation.md). Only debug builds and the feature `planted` contain them.

use std::cell::Cell;

/// Whether this build contains the bugs.
const CAN_INJECT: bool = cfg!(any(debug_assertions, feature = "planted"));

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A tenant's deletion does not fence the edges that it could not reach.
    SilentEdgesNotFenced,
    /// A tenant's deletion ends as soon as the name is free, even on an edge that has not ended its sessions.
    LateEdgeKeepsSessions,
    /// An edge that has lost its responsibility goes on purging after the name was freed.
    StaleEdgePurges,
    /// A single node deletes a tenant without waiting for its erasures.
    DeletionSkipsErasures,
    /// After a restart, unfinished erasures resume after the deletion of their retained messages.
    RestartSkipsRetained,
    /// An erasure is marked as finished although its round has failed.
    FailedRoundFinishes,
    /// An edge does not announce a connector while it restarts it.
    RestartNotAnnounced,
    /// An edge announces a connector that it has claimed only with its next regular announcement.
    ClaimAnnouncedLate,
    /// An edge claims a connector back as soon as another has taken it over.
    TakenConnectorReclaimed,
    /// An edge that is cut off keeps its connectors running.
    CutOffEdgeDelivers,
    /// An alarm is stored as ended before its `cleared` event is published.
    ClearedBeforePublished,
    /// After a restart, open alarms are not announced again.
    RestartSkipsOpenAlarms,
    /// A restore creates its tenant again without waiting for the deletion of the old data.
    RestoreSkipsDeletion,
    /// A restore opens its tenant although the load has failed.
    FailedLoadOpens,
    /// A restore loads again on top of a load that has failed.
    FailedLoadRepeated,
    /// The keys of a restore are not conditional on its marker.
    LoadNotGuarded,
    /// A restore replaces one that is running on another edge.
    RunningRestoreReplaced,
    /// A tenant leaves its reader without waiting for the backlog.
    LeavingDropsBacklog,
    /// A tenant that returns while it drains continues at its old position.
    ReturnForgetsGap,
}

impl Bug {
    pub const ALL: [Bug; 19] = [
        Bug::SilentEdgesNotFenced,
        Bug::LateEdgeKeepsSessions,
        Bug::StaleEdgePurges,
        Bug::DeletionSkipsErasures,
        Bug::RestartSkipsRetained,
        Bug::FailedRoundFinishes,
        Bug::RestartNotAnnounced,
        Bug::ClaimAnnouncedLate,
        Bug::TakenConnectorReclaimed,
        Bug::CutOffEdgeDelivers,
        Bug::ClearedBeforePublished,
        Bug::RestartSkipsOpenAlarms,
        Bug::RestoreSkipsDeletion,
        Bug::FailedLoadOpens,
        Bug::FailedLoadRepeated,
        Bug::LoadNotGuarded,
        Bug::RunningRestoreReplaced,
        Bug::LeavingDropsBacklog,
        Bug::ReturnForgetsGap,
    ];

    pub(crate) fn is_injected(self) -> bool {
        CAN_INJECT && INJECTED.get() == Some(self)
    }
}

/// Enables one bug, or none, on the current thread.
pub fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
}
