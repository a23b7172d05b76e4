//! A group's kind, and the state that only some kinds have. The transitions are listed in docs/adr/0013.

use super::backlog::Estimate;
use super::order::Keys;
use crate::declared::GroupPolicy;
use crate::field::{Field, Sink, Source};
use crate::time::{Mono, Wall};
use alloc::boxed::Box;

/// In a snapshot, the marker of an added field and the tag of `Some`. A `bool` follows otherwise.
const MANAGED_PREFIX: [u8; 2] = [2, 1];

/// The state of a declared group or a replay.
#[derive(Debug)]
pub(super) struct Managed {
    pub policy: GroupPolicy,
    /// Set if the policy has an order.
    pub keys: Option<Keys>,
    pub backlog: Estimate,
    /// When the periodic check last had the cursor stored.
    pub refreshed: Mono,
}

impl Managed {
    pub fn new(policy: GroupPolicy, keys: Option<Keys>) -> Managed {
        Managed { policy, keys, backlog: Estimate::default(), refreshed: Mono::default() }
    }
}

#[derive(Debug, Default)]
enum State {
    /// An ordinary shared subscription.
    #[default]
    Shared,
    /// One of its members is the anchor.
    Declared(Box<Managed>),
    /// It skips the messages before `since`.
    Replay { since: Wall, managed: Box<Managed> },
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
    pub fn is_managed(&self) -> bool {
        self.managed().is_some()
    }

    pub fn managed(&self) -> Option<&Managed> {
        match &self.0 {
            State::Declared(managed) | State::Replay { managed, .. } => Some(managed.as_ref()),
            State::Shared | State::DeclarationDeleted => None,
        }
    }

    pub fn managed_mut(&mut self) -> Option<&mut Managed> {
        match &mut self.0 {
            State::Declared(managed) | State::Replay { managed, .. } => Some(managed.as_mut()),
            State::Shared | State::DeclarationDeleted => None,
        }
    }

    pub fn keys_mut(&mut self) -> Option<&mut Keys> {
        self.managed_mut()?.keys.as_mut()
    }

    /// Applies a new or changed declaration.
    pub fn declare(&mut self, managed: Managed) {
        debug_assert!(!self.is_replay(), "a replay cannot be declared");
        self.0 = State::Declared(Box::new(managed));
    }

    pub fn delete_declaration(&mut self) {
        debug_assert!(self.is_declared(), "only a declared group has a declaration");
        self.0 = State::DeclarationDeleted;
    }

    pub fn begin_replay(&mut self, since: Wall, managed: Managed) {
        debug_assert!(matches!(self.0, State::Shared), "only a new group becomes a replay");
        self.0 = State::Replay { since, managed: Box::new(managed) };
    }

    /// Writes the kind to a snapshot, which has [`Kind::was_declared`] in another place.
    pub fn encode(&self, out: &mut Sink) {
        let Some(Managed { policy, keys, backlog, refreshed }) = self.managed() else { return };
        out.bytes.extend_from_slice(&MANAGED_PREFIX);
        policy.put(out);
        self.replay_since().put(out);
        keys.put(out);
        backlog.put(out);
        refreshed.put(out);
    }

    /// The inverse of [`Kind::encode`]. [`Kind::decode_was_declared`] completes the result.
    pub fn decode(from: &mut Source<'_>) -> Option<Kind> {
        if !from.skip(&MANAGED_PREFIX) {
            return Some(Kind(State::Shared));
        }
        let policy = Field::take(from)?;
        let replay_since: Option<Wall> = Field::take(from)?;
        let keys = Field::take(from)?;
        let backlog = Field::take(from)?;
        let refreshed = Field::take(from)?;
        let managed = Box::new(Managed { policy, keys, backlog, refreshed });
        Some(Kind(match replay_since {
            Some(since) => State::Replay { since, managed },
            None => State::Declared(managed),
        }))
    }

    pub fn decode_was_declared(&mut self, from: &mut Source<'_>) -> Option<()> {
        let was_declared: bool = Field::take(from)?;
        if was_declared && !self.is_managed() {
            self.0 = State::DeclarationDeleted;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{Added, encoded};
    use alloc::vec::Vec;

    fn managed() -> Managed {
        Managed::new(GroupPolicy::new("#"), None)
    }

    /// Checks that a kind decodes to the same state, and returns its encoding.
    fn round_trip(kind: &Kind) -> Vec<u8> {
        let mut out = Sink::default();
        kind.encode(&mut out);
        kind.was_declared().put(&mut out);
        let mut from = Source::new(&out.bytes);
        let mut decoded = Kind::decode(&mut from).expect("a valid kind");
        decoded.decode_was_declared(&mut from).expect("a valid flag");
        assert_eq!(core::mem::discriminant(&decoded.0), core::mem::discriminant(&kind.0));
        assert_eq!(decoded.replay_since(), kind.replay_since());
        assert!(from.rest.is_empty());
        out.bytes
    }

    #[test]
    fn each_kind_keeps_its_released_encoding() {
        let mut kind = Kind::default();
        assert_eq!(round_trip(&kind), encoded(&false));

        kind.declare(managed());
        let policy: Added<Option<GroupPolicy>> = Added::new(Some(GroupPolicy::new("#")));
        assert!(round_trip(&kind).starts_with(&encoded(&policy)));

        kind.delete_declaration();
        assert_eq!(round_trip(&kind), encoded(&true));

        let mut replay = Kind::default();
        replay.begin_replay(Wall(7), managed());
        assert!(round_trip(&replay).starts_with(&encoded(&(policy, Some(Wall(7))))));
    }
}
