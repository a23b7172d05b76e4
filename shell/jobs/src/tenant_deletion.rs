//! One node's part in the deletion of a tenant.
//!
//! The only stored progress is the tenant's record, which is marked as being deleted and is removed last. A node that sees the
//! mark refuses the tenant's clients and starts a [`Deletion`]. **After a crash it starts again from the first [`Step`]**, and
//! every step can be repeated.
//!
//! In a cluster, every edge ends its own sessions. The [responsible](crate::responsible) edge waits until all edges with a lease
//! have, and then removes the stored data and the record.
//!
//! - **If the responsible edge dies halfway**, the deletion pauses until its lease ends. The next edge then asks all edges again
//!   and repeats the purge. Meanwhile the tenant stays closed, and its name stays taken.
//! - If another edge dies or is cut off, the responsible one waits until that lease ends, and fences the writes that the edge
//!   still has in transit. An edge that returns after the name is free only empties its own shards.
//! - If two edges are responsible, both purge. The slower one cannot harm a new tenant of the same name: it purges only up to a
//!   position at which the old tenant still existed, and removes records only while the old tenant's record is unchanged.

use crate::bug::Bug;
use crate::responsible::is_responsible;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::{NodeId, ShardIx, TenantId};
use mast_core::store::position::Seq;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause after a step that made no progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a step that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A client on a later shard may leave a retained message on an earlier one, so each shard is asked twice.
const PASSES: u32 = 2;

/// Where the tenant's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Node,
    /// In a single node's store, but not on its shards, because the tenant was missing from the configuration at startup.
    Unloaded,
    Cluster,
}

/// What an edge has done with its own shards. The edges with a lease reach one milestone before any goes on to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Milestone {
    SessionsEnded,
    /// The shards hold nothing of the tenant.
    Forgotten,
}

/// The driver performs one action at a time. Its outcome is [`Outcome::Done`] unless stated, or [`Outcome::Failed`].
#[derive(Clone, Debug)]
pub enum Action {
    /// Results in [`Outcome::Shard`].
    QueryShard(ShardIx, AdminRequest),
    DeleteUnloadedRetained(TenantId),
    /// Stores the usage that the shards have counted, before they forget it.
    SaveUsage,
    /// Announces the end of the tenant's alarms, while its record still lets a restart repeat that.
    ClearAlarms,
    /// Lets the store trim the tenant's log. Results in [`Outcome::Remaining`] messages.
    TrimLog(TenantId),
    /// Removes the keys that outlast the sessions. Results in [`Outcome::Remaining`], the number that it found.
    RemoveKeys,
    /// Results in [`Outcome::Remaining`] unfinished erasures of the tenant.
    CountErasures,
    /// Asks the other edges whether they have reached a milestone. Results in [`Outcome::Confirmed`].
    QueryEdges(Milestone),
    /// Waits until this edge has received everything that was stored earlier, and has finished its current admin change.
    /// Results in [`Outcome::CaughtUp`], and fails if the tenant's record is gone.
    CatchUp,
    /// Makes the writes fail that any other edge has in transit, except for these edges. A fenced edge reads the latest records
    /// and resends the writes of all tenants that still exist, so a needless fence does no harm.
    Fence {
        except: BTreeSet<String>,
    },
    /// Removes the messages and keys under the tenant's name that were stored before a position.
    Purge {
        before: Seq,
    },
    /// Results in [`Outcome::Remaining`] keys.
    CountKeys,
    /// Removes some of the tenant's admin objects, and its own record last. It fails unless that record has `revision`. Unfinished
    /// [erasures](crate::erasures) get their successor in the same commit.
    RemoveRecords {
        revision: Option<Seq>,
    },
}

#[derive(Clone, Debug)]
pub enum Outcome {
    Done,
    /// The action may or may not have taken effect.
    Failed,
    Shard(AdminResponse),
    Remaining(u64),
    /// The ID and name of each edge that has reached the milestone.
    Confirmed(BTreeMap<NodeId, String>),
    /// `revision` is that of the tenant's record.
    CaughtUp {
        position: Seq,
        revision: Seq,
    },
}

/// The steps in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    // Every node.
    DeletingUnloaded(TenantId),
    EndingSessions {
        tenant: TenantId,
        turn: u32,
        left: u64,
    },
    SavingUsage,
    ClearingAlarms,
    /// In a cluster: receives the other edges' last messages of the tenant.
    Draining,
    Forgetting {
        tenant: TenantId,
        shard: u16,
    },
    // A single node.
    TrimmingLog(TenantId),
    RemovingKeys,
    /// The journal needs an erasure's record to find its data.
    AwaitingErasures,
    /// Every edge returns here, and stays unless it is responsible.
    Following,
    // The responsible edge.
    Querying(Milestone),
    /// The leases are read after the responses, so that an edge that joined meanwhile must confirm too.
    Counting(Milestone, BTreeMap<NodeId, String>),
    Fencing(BTreeSet<String>),
    CatchingUp,
    Purging {
        before: Seq,
        revision: Seq,
    },
    Verifying {
        revision: Seq,
    },
    /// A single node, or the responsible edge. It ends with [`Deletion::release`].
    RemovingRecords {
        revision: Option<Seq>,
    },
}

#[derive(Debug)]
pub struct Deletion {
    /// `None` if this node has never served the tenant.
    tenant: Option<TenantId>,
    shards: u16,
    store: Store,
    step: Step,
    /// How far this node has come.
    reached: Option<Milestone>,
    /// All edges with a lease have ended their sessions, so this one may forget the tenant.
    have_all_ended: bool,
    /// The record is gone, and the name may belong to a new tenant.
    is_released: bool,
}

impl Deletion {
    /// The node must already refuse the tenant's clients.
    pub fn new(tenant: Option<TenantId>, shards: u16, store: Store) -> Deletion {
        let step = match tenant {
            Some(tenant) if store == Store::Unloaded => Step::DeletingUnloaded(tenant),
            Some(tenant) => Step::EndingSessions { tenant, turn: 0, left: u64::MAX },
            None => Step::ClearingAlarms,
        };
        Deletion { tenant, shards, store, step, reached: None, have_all_ended: false, is_released: false }
    }

    /// Reports that the tenant's record is gone. Call it before anything else can use the name. Returns the ID that this
    /// deletion removes from the shards.
    pub const fn release(&mut self) -> Option<TenantId> {
        self.is_released = true;
        self.tenant
    }

    /// Responds to another edge's [`Action::QueryEdges`]. A request for the second milestone is also the signal to work on it.
    pub fn confirm(&mut self, milestone: Milestone) -> bool {
        self.have_all_ended |= milestone == Milestone::Forgotten;
        self.reached >= Some(milestone)
    }

    /// Whether the deletion waits until the tenant's erasures have finished. Its retained messages are gone by then.
    pub fn awaits_erasures(&self) -> bool {
        self.step == Step::AwaitingErasures
    }

    /// The action to perform now. `None` once this node has nothing left to do.
    pub fn next_action(&mut self) -> Option<Action> {
        if self.is_released && !(Bug::StaleEdgePurges.is_injected() && self.is_removing_data()) {
            self.leave_the_name_alone()?;
        } else if self.step == Step::Following && self.have_all_ended && !self.has_forgotten() {
            self.step = Step::Draining;
        }
        Some(match &self.step {
            Step::DeletingUnloaded(tenant) => Action::DeleteUnloadedRetained(*tenant),
            Step::EndingSessions { tenant, turn, .. } => {
                let shard = ShardIx((turn % u32::from(self.shards)) as u16);
                Action::QueryShard(shard, AdminRequest::EndTenant { tenant: *tenant })
            }
            Step::SavingUsage => Action::SaveUsage,
            Step::ClearingAlarms => Action::ClearAlarms,
            Step::Forgetting { tenant, shard } => {
                Action::QueryShard(ShardIx(*shard), AdminRequest::ForgetTenant { tenant: *tenant })
            }
            Step::TrimmingLog(tenant) => Action::TrimLog(*tenant),
            Step::RemovingKeys => Action::RemoveKeys,
            Step::AwaitingErasures => Action::CountErasures,
            Step::Following | Step::Counting(..) => Action::QueryShard(ShardIx(0), AdminRequest::Nodes),
            Step::Querying(milestone) => Action::QueryEdges(*milestone),
            Step::Fencing(confirmed) => Action::Fence { except: confirmed.clone() },
            Step::Draining | Step::CatchingUp => Action::CatchUp,
            Step::Purging { before, .. } => Action::Purge { before: *before },
            Step::Verifying { .. } => Action::CountKeys,
            Step::RemovingRecords { revision } => Action::RemoveRecords { revision: *revision },
        })
    }

    /// Keeps only the steps that name the tenant by its ID. `None` if none of them is left.
    fn leave_the_name_alone(&mut self) -> Option<()> {
        if self.has_forgotten() || Bug::LateEdgeKeepsSessions.is_injected() {
            return None;
        }
        if !matches!(self.step, Step::EndingSessions { .. } | Step::SavingUsage | Step::Forgetting { .. }) {
            self.step = Step::Forgetting { tenant: self.tenant?, shard: 0 };
        }
        Some(())
    }

    /// Takes the outcome of the last action, and returns the pause before the next.
    pub fn handle(&mut self, outcome: Outcome) -> Duration {
        let mut pause = Duration::ZERO;
        self.step = match (self.step.clone(), outcome) {
            (Step::EndingSessions { tenant, turn, .. }, Outcome::Shard(AdminResponse::Left { count: 0 })) => {
                if turn + 1 < PASSES * u32::from(self.shards) {
                    Step::EndingSessions { tenant, turn: turn + 1, left: u64::MAX }
                } else {
                    Step::SavingUsage
                }
            }
            (Step::EndingSessions { tenant, turn, left }, Outcome::Shard(AdminResponse::Left { count })) => {
                if count >= left {
                    pause = POLL_INTERVAL;
                }
                Step::EndingSessions { tenant, turn, left: count }
            }
            (Step::DeletingUnloaded(_) | Step::SavingUsage, Outcome::Done) => Step::ClearingAlarms,
            (Step::ClearingAlarms, Outcome::Done) => self.reach(Milestone::SessionsEnded),
            (Step::Draining, Outcome::CaughtUp { .. }) => self.start_forgetting(),
            (Step::Forgetting { tenant, shard }, Outcome::Shard(AdminResponse::Done)) => {
                if shard + 1 < self.shards {
                    Step::Forgetting { tenant, shard: shard + 1 }
                } else {
                    self.reach(Milestone::Forgotten)
                }
            }

            (Step::TrimmingLog(_), Outcome::Remaining(0)) => Step::RemovingKeys,
            (Step::RemovingKeys, Outcome::Remaining(0)) if !Bug::DeletionSkipsErasures.is_injected() => {
                Step::AwaitingErasures
            }
            (Step::RemovingKeys | Step::AwaitingErasures, Outcome::Remaining(0)) => {
                Step::RemovingRecords { revision: None }
            }
            (Step::RemovingKeys, Outcome::Remaining(_)) => Step::RemovingKeys,
            (step @ (Step::TrimmingLog(_) | Step::AwaitingErasures), Outcome::Remaining(_)) => {
                pause = POLL_INTERVAL;
                step
            }

            (Step::Following, Outcome::Shard(AdminResponse::Nodes { own, there: leased })) => {
                if !is_responsible(own, &leased) {
                    pause = POLL_INTERVAL;
                    Step::Following
                } else if self.has_forgotten() {
                    Step::Querying(Milestone::Forgotten)
                } else {
                    Step::Querying(Milestone::SessionsEnded)
                }
            }
            (Step::Querying(milestone), Outcome::Confirmed(edges)) => Step::Counting(milestone, edges),
            (
                Step::Counting(milestone, edges),
                Outcome::Shard(AdminResponse::Nodes { own, there: leased }),
            ) => {
                if leased.iter().any(|node| *node != own && !edges.contains_key(node)) {
                    pause = POLL_INTERVAL;
                    Step::Following
                } else if milestone == Milestone::SessionsEnded {
                    self.have_all_ended = true;
                    Step::Draining
                } else if Bug::SilentEdgesNotFenced.is_injected() {
                    Step::CatchingUp
                } else {
                    Step::Fencing(edges.into_values().collect())
                }
            }
            (Step::Fencing(_), Outcome::Done) => Step::CatchingUp,
            (Step::CatchingUp, Outcome::CaughtUp { position, revision }) => {
                Step::Purging { before: position, revision }
            }
            (Step::Purging { revision, .. }, Outcome::Done) => Step::Verifying { revision },
            (Step::Verifying { revision }, Outcome::Remaining(0)) => {
                Step::RemovingRecords { revision: Some(revision) }
            }
            (Step::Verifying { .. }, Outcome::Remaining(_)) => {
                pause = POLL_INTERVAL;
                Step::Following
            }
            (step @ Step::RemovingRecords { .. }, Outcome::Done) => step,

            (step, outcome) => {
                debug_assert!(
                    matches!(outcome, Outcome::Failed | Outcome::Shard(_)),
                    "{step:?}: {outcome:?}"
                );
                pause = RETRY_PAUSE;
                // The edge may no longer be responsible, and other edges may have joined.
                if self.store == Store::Cluster && self.reached.is_some() { Step::Following } else { step }
            }
        };
        pause
    }

    /// Notes a milestone, and returns the step after it.
    fn reach(&mut self, milestone: Milestone) -> Step {
        self.reached = Some(milestone);
        match (self.store, milestone) {
            (Store::Cluster, _) => Step::Following,
            (Store::Node | Store::Unloaded, Milestone::SessionsEnded) => self.start_forgetting(),
            (Store::Node | Store::Unloaded, Milestone::Forgotten) => {
                self.tenant.map_or(Step::RemovingKeys, Step::TrimmingLog)
            }
        }
    }

    fn start_forgetting(&mut self) -> Step {
        match self.tenant {
            Some(tenant) if self.store != Store::Unloaded => Step::Forgetting { tenant, shard: 0 },
            Some(_) | None => self.reach(Milestone::Forgotten),
        }
    }

    fn has_forgotten(&self) -> bool {
        self.reached == Some(Milestone::Forgotten)
    }

    const fn is_removing_data(&self) -> bool {
        matches!(self.step, Step::Fencing(_) | Step::CatchingUp | Step::Purging { .. })
    }
}
