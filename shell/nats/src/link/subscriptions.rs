//! The [digests](super::digest) of the filters that this edge's shards use, which it keeps current on its relay.

use super::digest::{self, DIGEST_BYTES, Digest, DigestSet};
use super::operation::Source;
use super::session::{Session, Tapped};
use super::tunnel::Closed;
use mast_core::ids::ShardIx;
use mast_core::store::position::{Position, Seq};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

#[derive(Debug)]
struct Entry {
    /// The number of shards that need it, plus one if it is permanent.
    users: u32,
    /// The feeds' position when it was added.
    since: Arc<Position>,
}

#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    entries: HashMap<Digest, Entry>,
    set: DigestSet,
    /// Each shard's digests, with whether it has reported them in its current period.
    shards: BTreeMap<ShardIx, HashMap<Digest, bool>>,
    permanent: HashSet<Digest>,
    taps: Vec<(Weak<Session>, u64)>,
}

impl Subscriptions {
    /// Adds a shard's filters, or without a shard ones that are never removed.
    pub fn add(&mut self, shard: Option<ShardIx>, digests: &[Digest], position: &Position) {
        let since = Arc::new(position.clone());
        let mut added = Vec::new();
        for digest in digests {
            let is_new_user = match shard {
                Some(shard) => self.shards.entry(shard).or_default().insert(*digest, true).is_none(),
                None => self.permanent.insert(*digest),
            };
            let entry = self.entries.entry(*digest).or_insert_with(|| {
                self.set.insert(*digest);
                added.push(*digest);
                Entry { users: 0, since: Arc::clone(&since) }
            });
            entry.users += u32::from(is_new_user);
        }
        if !added.is_empty() {
            let encoded = digest::encode(added.iter());
            self.taps.retain(|(session, tap)| {
                session.upgrade().is_some_and(|session| session.widen(*tap, &encoded))
            });
        }
    }

    /// Removes the filters that a shard has not reported since the last call.
    pub fn end_period(&mut self, shard: ShardIx) {
        let before = self.entries.len();
        for (digest, _) in
            self.shards.entry(shard).or_default().extract_if(|_, is_reported| !std::mem::take(is_reported))
        {
            match self.entries.get_mut(&digest) {
                Some(entry) if entry.users > 1 => entry.users -= 1,
                _ => drop(self.entries.remove(&digest)),
            }
        }
        if self.entries.len() < before {
            self.set = DigestSet::default();
            self.entries.keys().for_each(|digest| self.set.insert(*digest));
        }
    }

    /// True for every subject while no shard reports its filters.
    pub fn may_match(&self, subject: &str) -> bool {
        self.shards.is_empty() || self.set.may_match(subject)
    }

    /// Whether none of a filter's messages after `after` can have been omitted.
    pub fn has_followed(&self, digest: Digest, after: Seq) -> bool {
        self.entries.get(&digest).is_some_and(|entry| entry.since.get(after.partition()) <= after)
    }

    /// What [`Subscriptions::tap`] sends.
    pub fn encoded_bytes(&self) -> usize {
        self.entries.len() * DIGEST_BYTES
    }

    /// Like [`Session::tap`], for the deliveries of a partition's consumer.
    pub fn tap(
        &mut self,
        session: &Arc<Session>,
        group: u64,
        idle_timeout: Duration,
        subject: String,
    ) -> Result<Tapped, Closed> {
        let source = Source::Matching(digest::encode(self.entries.keys()));
        let tapped = Arc::clone(session).tap(group, idle_timeout, subject, source)?;
        self.taps.retain(|(session, tap)| session.upgrade().is_some_and(|session| session.has_tap(*tap)));
        self.taps.push((Arc::downgrade(session), tapped.number()));
        Ok(tapped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_stays_until_no_shard_has_reported_it_for_a_whole_period() {
        let subject = "mast.part.1.msg.m.acme.a._";
        let mut subscriptions = Subscriptions::default();
        for shard in [0, 1] {
            subscriptions.add(Some(ShardIx(shard)), &[Digest::of(subject)], &Position::start());
        }
        for shard in [0, 0, 1, 1] {
            assert!(subscriptions.may_match(subject));
            subscriptions.end_period(ShardIx(shard));
        }
        assert!(!subscriptions.may_match(subject));
    }
}
