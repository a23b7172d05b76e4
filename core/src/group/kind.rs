//! A group's kind, and the state that only some kinds have. The transitions are listed in docs/adr/0013.

use super::backlog::Estimate;
use super::order::Keys;
use crate::declared::GroupPolicy;
use crate::time::{Mono, Wall};
use alloc::boxed::Box;

/// The state of a declared group or a replay.
#[derive(Debug)]
pub(super) struct PolicyState {
    pub policy: GroupPolicy,
    /// Set if the policy has an order.
    pub keys: Option<Keys>,
    pub backlog: Estimate,
    /// When the periodic check last had the cursor stored.
    pub refreshed: Mono,
}

impl PolicyState {
    pub fn new(policy: GroupPolicy, keys: Option<Keys>) -> PolicyState {
        PolicyState { policy, keys, backlog: Estimate::default(), refreshed: Mono::default() }
    }
}

#[derive(Debug, Default)]
enum State {
    /// An ordinary shared subscription.
    #[default]
    Shared,
    /// A [declared group](crate::declared).
    Declared(Box<PolicyState>),
    /// It skips the messages before `since`.
    Replay { since: Wall, state: Box<PolicyState> },
    /// It continues like an ordinary shared subscription, but its backlog is counted as purged when it ends.
    DeclarationDeleted,
}

/// Whether a group is an ordinary shared subscription, a declared group or a replay.
#[derive(Debug, Default)]
pub(super) struct Kind(State);

impl Kind {
    pub fn is_declared(&self) -> bool {
        matches!(self.0, State::Declared(_))
    }

    /// Whether it is declared, or was before its declaration was deleted.
    pub fn was_declared(&self) -> bool {
        matches!(self.0, State::Declared(_) | State::DeclarationDeleted)
    }

    pub fn is_replay(&self) -> bool {
        matches!(self.0, State::Replay { .. })
    }

    pub fn replay_since(&self) -> Option<Wall> {
        match self.0 {
            State::Replay { since, .. } => Some(since),
            State::Shared | State::Declared(_) | State::DeclarationDeleted => None,
        }
    }

    /// Whether it is a declared group or a replay.
    pub fn has_policy(&self) -> bool {
        self.policy_state().is_some()
    }

    pub fn policy_state(&self) -> Option<&PolicyState> {
        match &self.0 {
            State::Declared(state) | State::Replay { state, .. } => Some(state.as_ref()),
            State::Shared | State::DeclarationDeleted => None,
        }
    }

    pub fn policy_state_mut(&mut self) -> Option<&mut PolicyState> {
        match &mut self.0 {
            State::Declared(state) | State::Replay { state, .. } => Some(state.as_mut()),
            State::Shared | State::DeclarationDeleted => None,
        }
    }

    pub fn keys_mut(&mut self) -> Option<&mut Keys> {
        self.policy_state_mut()?.keys.as_mut()
    }

    /// Applies a new or changed declaration.
    pub fn declare(&mut self, state: PolicyState) {
        debug_assert!(!self.is_replay(), "a replay cannot be declared");
        self.0 = State::Declared(Box::new(state));
    }

    pub fn delete_declaration(&mut self) {
        debug_assert!(self.is_declared(), "only a declared group has a declaration");
        self.0 = State::DeclarationDeleted;
    }

    pub fn begin_replay(&mut self, since: Wall, state: PolicyState) {
        debug_assert!(matches!(self.0, State::Shared), "only a new group becomes a replay");
        self.0 = State::Replay { since, state: Box::new(state) };
    }
}

crate::field::newtypes!(Kind);
crate::field::fields! { PolicyState { policy, keys, backlog, refreshed } }
crate::field::variants! { State { 0 Shared, 1 Declared(state), 2 Replay { since, state }, 3 DeclarationDeleted } }
