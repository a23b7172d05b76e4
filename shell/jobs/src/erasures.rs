//! Removes the data of [erasures](mast_core::erasure) from the store. A stored erasure already makes its messages unreadable.
//!
//! The [responsible](crate::responsible) node works on two things at once:
//!
//! 1. Tenants take *turns* at deleting their erased retained messages. An erasure that has none left is *ready*.
//! 2. A *round* has the store blank the other messages of the ready erasures, and then marks them as finished.
//!
//! That mark is the only stored progress. After a crash, or on the next responsible edge, an unfinished erasure starts again with
//! a scan for retained messages. Each step can be repeated, and two edges can take it at once.
//!
//! An erasure outlasts the deletion of its tenant. A single node needs its record to find the data in the journal, so the deletion
//! waits for it. A cluster takes minutes and needs no record, so the deletion leaves a *successor* instead: an erasure that selects
//! nothing, and whose round empties the files that still hold the purged data.

use crate::bug::Bug;
use mast_core::time::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::time::Duration;

/// The pause after each round, and after a tenant's deletion of retained messages. Erasures that arrive meanwhile share the next
/// one, which bounds the work that they cause.
const PAUSE: Duration = Duration::from_secs(20);
/// The pause grows to this after failures, because each attempt can read the whole store.
const MAX_PAUSE: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PER_ROUND: usize = 200;
/// A deletion fails once this many scans have found the same topics as the scan before.
const MAX_FAILED_SCANS: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub tenant: String,
    pub id: String,
}

/// The state of an erasure's tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantState {
    /// It may have retained messages.
    Present,
    /// Its deletion is going to remove the retained messages.
    Deleting,
    /// A single node has none of its retained messages, and its deletion may be waiting for the erasure.
    Emptied,
    /// The erasure is the successor of a deleted tenant's erasures.
    Purged,
    /// This edge's configuration lacks the tenant, so it cannot tell whether there are retained messages.
    Unknown,
}

/// What [`Action::Finish`] does with an erasure's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    MarkFinished,
    Remove,
    /// Another round has to follow. In a cluster, a purge may have hidden the tenant's data from this one.
    Keep,
}

impl TenantState {
    /// Use the state on which the commit is conditional, not that of the round's start.
    pub const fn completion(self) -> Completion {
        match self {
            TenantState::Present | TenantState::Emptied => Completion::MarkFinished,
            TenantState::Purged => Completion::Remove,
            TenantState::Deleting | TenantState::Unknown => Completion::Keep,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Unfinished {
    /// Orders a tenant's erasures. It is never compared with a clock.
    pub requested: u64,
    pub tenant: TenantState,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Waits until an erasure's record changes, or at most for this time. Results in [`Event::Observed`].
    Observe(Option<Duration>),
    /// Finds some of the topics whose retained messages these erasures of one tenant cover. Results in [`Event::Scanned`].
    Scan(Vec<Name>),
    /// Deletes such messages for a few seconds. The next scan shows how far that got. Results in [`Event::Deleted`].
    DeleteRetained(Vec<Name>, BTreeSet<String>),
    /// Removes the other erased data from the disk. Results in [`Event::Blanked`].
    Blank(Vec<Name>),
    /// Commits each erasure's [`Completion`]. Results in [`Event::Finished`].
    Finish(Vec<Name>),
}

#[derive(Clone, Debug)]
pub enum Event {
    Observed {
        unfinished: BTreeMap<Name, Unfinished>,
        is_responsible: bool,
    },
    Scanned(Result<BTreeSet<String>, String>),
    Deleted(Result<(), String>),
    /// A success has the time for which the round's tenants cannot start another.
    Blanked(Result<Duration, String>),
    Finished(Result<(), String>),
}

/// The pause after an attempt.
#[derive(Debug, Default)]
struct Pause {
    ends: Mono,
    length: Duration,
    /// Why the attempt failed, if it did.
    failure: Option<String>,
}

impl Pause {
    fn start(&mut self, now: Mono, failure: Option<String>) {
        self.length = if failure.is_some() { (self.length * 3 / 2).clamp(PAUSE, MAX_PAUSE) } else { PAUSE };
        self.ends = now.after(self.length);
        self.failure = failure;
    }
}

/// The deletion of the retained messages of some erasures of one tenant. Later erasures do not join it, so it ends.
#[derive(Debug)]
struct Deletion {
    names: Vec<Name>,
    /// A hash of the topics that the last scan found.
    last_scan: Option<u64>,
    failed_scans: u32,
}

/// A tenant's state between its turns. Its pauses and failures delay no other tenant.
#[derive(Debug, Default)]
struct Turns {
    deletion: Option<Deletion>,
    pause: Pause,
}

#[derive(Debug, Default)]
struct Rounds {
    running: Option<Vec<Name>>,
    pause: Pause,
    /// A tenant's deletion waits for the next round.
    skips_pause: bool,
    /// Charges a round to its tenants. They cannot start another until then, but can join one that another tenant starts.
    cooldowns: BTreeMap<String, Mono>,
}

#[derive(Debug, Default)]
pub struct Erasures {
    /// The work of this node. It is empty while another edge is responsible.
    unfinished: BTreeMap<Name, Unfinished>,
    ready: BTreeSet<Name>,
    tenants: BTreeMap<String, Turns>,
    /// The tenant that has or last had the turn.
    turn: String,
    is_turn_running: bool,
    rounds: Rounds,
    has_observed: bool,
}

impl Erasures {
    /// The driver begins with this, and then runs all actions concurrently.
    pub const FIRST_ACTION: Action = Action::Observe(Some(Duration::ZERO));

    /// Why this node's latest round or a tenant's latest turn failed, if one did.
    pub fn failure(&self) -> Option<&str> {
        let pauses =
            std::iter::once(&self.rounds.pause).chain(self.tenants.values().map(|turns| &turns.pause));
        pauses.filter_map(|pause| pause.failure.as_deref()).next()
    }

    pub fn handle(&mut self, now: Mono, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Observed { unfinished, is_responsible } => {
                actions.push(Action::Observe((!unfinished.is_empty()).then_some(POLL_INTERVAL)));
                self.observe(now, if is_responsible { unfinished } else { BTreeMap::new() });
            }
            Event::Scanned(Ok(topics)) if topics.is_empty() => self.end_deletion(now, None),
            Event::Scanned(Ok(topics)) => actions.extend(self.delete(now, topics)),
            Event::Deleted(Ok(())) => self.is_turn_running = false,
            Event::Scanned(Err(error)) | Event::Deleted(Err(error)) => self.end_deletion(now, Some(error)),
            Event::Blanked(Ok(cooldown)) => {
                let names = self.rounds.running.clone().unwrap_or_default();
                self.rounds
                    .cooldowns
                    .extend(names.iter().map(|name| (name.tenant.clone(), now.after(cooldown))));
                actions.push(Action::Finish(names));
            }
            Event::Blanked(Err(_)) if Bug::FailedRoundFinishes.is_injected() => {
                actions.extend(self.rounds.running.clone().map(Action::Finish));
            }
            Event::Blanked(Err(error)) | Event::Finished(Err(error)) => {
                self.rounds.running = None;
                self.rounds.pause.start(now, Some(error));
            }
            Event::Finished(Ok(())) => {
                // The next observation brings back those that were kept.
                for name in self.rounds.running.take().unwrap_or_default() {
                    self.unfinished.remove(&name);
                }
                self.rounds.pause.start(now, None);
            }
        }
        actions.extend(self.start_turn(now));
        actions.extend(self.start_round(now));
        actions
    }

    fn observe(&mut self, now: Mono, unfinished: BTreeMap<Name, Unfinished>) {
        let is_first = !std::mem::replace(&mut self.has_observed, true);
        self.ready.retain(|name| unfinished.contains_key(name));
        for (name, Unfinished { tenant, .. }) in &unfinished {
            let has_no_retained = !matches!(tenant, TenantState::Present | TenantState::Deleting);
            if has_no_retained || is_first && Bug::RestartSkipsRetained.is_injected() {
                self.ready.insert(name.clone());
            }
            let was_emptied = self.unfinished.get(name).is_some_and(|known| known.tenant == *tenant);
            self.rounds.skips_pause |= *tenant == TenantState::Emptied && !was_emptied;
        }
        self.unfinished = unfinished;

        let deleting = BTreeSet::from_iter(self.unready().map(|name| name.tenant.clone()));
        self.tenants.retain(|tenant, turns| {
            deleting.contains(tenant)
                || self.is_turn_running && *tenant == self.turn
                || now < turns.pause.ends && turns.pause.failure.is_none()
        });
        for tenant in deleting {
            self.tenants.entry(tenant).or_default();
        }
        if self.ready.is_empty() {
            self.rounds.pause.failure = None;
        }
    }

    /// The erasures whose retained messages this job has yet to delete.
    fn unready(&self) -> impl Iterator<Item = &Name> {
        let present = self.unfinished.iter().filter(|(_, erasure)| erasure.tenant == TenantState::Present);
        present.map(|(name, _)| name).filter(|name| !self.ready.contains(*name))
    }

    /// Gives the turn to the next tenant that has work and no pause.
    fn start_turn(&mut self, now: Mono) -> Option<Action> {
        if self.is_turn_running {
            return None;
        }
        let is_due =
            |name: &&Name| self.tenants.get(&name.tenant).is_some_and(|turns| turns.pause.ends <= now);
        let due = BTreeSet::from_iter(self.unready().filter(is_due).map(|name| name.tenant.as_str()));
        let later = due.range::<str, _>((Bound::Excluded(self.turn.as_str()), Bound::Unbounded)).next();
        let tenant = (*later.or(due.first())?).to_owned();
        let unready = Vec::from_iter(self.unready().filter(|name| name.tenant == tenant).cloned());
        let turns = self.tenants.get_mut(&tenant)?;
        // The name may belong to a new tenant by now.
        turns.deletion.take_if(|deletion| deletion.names.iter().any(|name| !unready.contains(name)));
        let deletion =
            turns.deletion.get_or_insert(Deletion { names: unready, last_scan: None, failed_scans: 0 });
        self.turn = tenant;
        self.is_turn_running = true;
        Some(Action::Scan(deletion.names.clone()))
    }

    fn delete(&mut self, now: Mono, topics: BTreeSet<String>) -> Option<Action> {
        let turns = self.tenants.get_mut(&self.turn);
        let deletion = turns.and_then(|turns| turns.deletion.as_mut()).expect("a turn has a deletion");
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&topics);
        deletion.failed_scans += u32::from(deletion.last_scan.replace(hash) == Some(hash));
        if deletion.failed_scans < MAX_FAILED_SCANS {
            return Some(Action::DeleteRetained(deletion.names.clone(), topics));
        }
        self.end_deletion(now, Some("the retained messages are still stored".to_owned()));
        None
    }

    fn end_deletion(&mut self, now: Mono, error: Option<String>) {
        self.is_turn_running = false;
        let turns = self.tenants.get_mut(&self.turn).expect("a tenant is kept during its turn");
        if let Some(deletion) = turns.deletion.take()
            && error.is_none()
        {
            self.ready.extend(deletion.names);
        }
        turns.pause.start(now, error.map(|error| format!("tenant {}: {error}", self.turn)));
    }

    /// Takes each tenant's oldest ready erasure, then each one's second, and so on.
    fn start_round(&mut self, now: Mono) -> Option<Action> {
        let rounds = &mut self.rounds;
        if rounds.running.is_some() || now < rounds.pause.ends && !rounds.skips_pause {
            return None;
        }
        let ready = self.unfinished.iter().filter(|(name, _)| self.ready.contains(*name));
        let mut ready = Vec::from_iter(ready.map(|(name, erasure)| (&name.tenant, erasure.requested, name)));
        ready.sort();
        let by_tenant = ready.chunk_by(|a, b| a.0 == b.0).flat_map(|erasures| erasures.iter().enumerate());
        let mut ranked =
            Vec::from_iter(by_tenant.map(|(rank, (_, requested, name))| (rank, *requested, *name)));
        ranked.sort();
        let names = Vec::from_iter(ranked.into_iter().take(MAX_PER_ROUND).map(|(.., name)| name.clone()));
        rounds.cooldowns.retain(|_, until| *until > now);
        if names.iter().all(|name| rounds.cooldowns.contains_key(&name.tenant)) {
            return None;
        }
        rounds.skips_pause = false;
        rounds.running = Some(names.clone());
        Some(Action::Blank(names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn observed(erasures: &[(&str, &str)], tenant: TenantState) -> Event {
        let names =
            erasures.iter().map(|(tenant, id)| Name { tenant: (*tenant).to_owned(), id: (*id).to_owned() });
        let unfinished = names.map(|name| (name, Unfinished { requested: 0, tenant })).collect();
        Event::Observed { unfinished, is_responsible: true }
    }

    fn starts_round(actions: &[Action]) -> bool {
        actions.iter().any(|action| matches!(action, Action::Blank(_)))
    }

    #[test]
    fn a_round_delays_the_next_one_only_for_its_own_tenants() {
        let mut erasures = Erasures::default();
        assert!(starts_round(&erasures.handle(Mono(0), observed(&[("busy", "1")], TenantState::Purged))));
        erasures.handle(Mono(0), Event::Blanked(Ok(10 * PAUSE)));
        erasures.handle(Mono(0), Event::Finished(Ok(())));
        let later = Mono(0).after(PAUSE);
        assert!(!starts_round(&erasures.handle(later, observed(&[("busy", "2")], TenantState::Purged))));
        let both = observed(&[("busy", "2"), ("other", "1")], TenantState::Purged);
        assert_matches!(&erasures.handle(later, both)[..], [_, Action::Blank(names)] if names.len() == 2);
    }

    #[test]
    fn tenants_take_turns_and_one_that_fails_delays_no_other() {
        let mut erasures = Erasures::default();
        let mut actions = erasures.handle(Mono(0), observed(&[("a", "1"), ("b", "1")], TenantState::Present));
        let mut turns = Vec::new();
        while let Some(Action::Scan(names)) = actions.pop() {
            turns.push(names[0].tenant.clone());
            let is_left = names[0].tenant == "a" || turns.len() < 4;
            let topics = BTreeSet::from_iter(is_left.then(|| "same".to_owned()));
            actions = erasures.handle(Mono(0), Event::Scanned(Ok(topics)));
            if matches!(actions[..], [Action::DeleteRetained(..)]) {
                actions = erasures.handle(Mono(0), Event::Deleted(Ok(())));
            }
            assert_eq!(starts_round(&actions), turns.len() == 4);
            actions.retain(|action| matches!(action, Action::Scan(_)));
        }
        assert_eq!(turns, ["a", "b", "a", "b", "a", "a"]);
        assert_eq!(erasures.failure(), Some("tenant a: the retained messages are still stored"));
    }
}
