//! Turns commits into one atomic JetStream batch, and decides which message carries each condition.
//!
//! ```text
//! parts of the first commit | parts of the second … | carriers | the lane's marker
//! ```
//! The stream numbers the messages of a batch consecutively, so a commit's parts are too. A condition on a key that the batch
//! writes belongs to that write. A key that is only checked uses any message without a condition of its own, or else an empty
//! *carrier* message.

use super::lane::MESSAGE_OVERHEAD;
use super::moved_keys::MovedKeys;
use super::shared::CommitOrigin;
use super::subjects::Subjects;
use super::wire::{HEAD, HEADER_PROPS_MAX, REMOVED};
use async_nats::HeaderMap;
use bytes::Bytes;
use mast_core::ids::TenantId;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Expect, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::registry::Registry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// The most messages that the server accepts in one batch.
pub const MAX_MESSAGES: usize = 1000;
/// A commit with more writes than this is split into portions, and is then not atomic.
pub const MAX_ATOMIC_WRITES: usize = MAX_MESSAGES / 2;
/// A sequence that no message has, for a condition that must fail.
const IMPOSSIBLE_SEQ: u64 = i64::MAX as u64;
/// An upper bound on the header and subject bytes that are not counted individually.
const HEADER_MARGIN: usize = 1024;

/// The largest MQTT packet that always fits into a NATS message of `max_payload` bytes.
pub fn max_packet(max_payload: usize, max_subject: usize) -> usize {
    let room = max_payload.saturating_sub(max_subject + 2 * HEADER_MARGIN);
    // Properties in the header grow by a third.
    room - (room / 4).min(HEADER_PROPS_MAX / 3)
}

/// The tombstone lifetime of shared keys. Nodes that follow the stream must see these deletions even after an outage.
pub const LONG_TOMBSTONE: Duration = Duration::from_secs(24 * 3600);
/// The tombstone lifetime of keys that no node follows.
pub const SHORT_TOMBSTONE: Duration = Duration::from_secs(120);

/// One stream message of a commit.
#[derive(Clone, Debug)]
pub struct Part {
    /// The NATS subject.
    pub subject: String,
    /// The value of the [`HEAD`] header.
    pub(super) head: Option<String>,
    pub(super) body: Bytes,
    /// Whether it replaces the subject's previous message.
    pub(super) rollup: bool,
    pub(super) ttl: Option<Duration>,
}

impl Part {
    /// Whether this is a tombstone, which deletes its subject's key.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.head.as_deref() == Some(REMOVED)
    }

    fn bytes(&self) -> usize {
        self.subject.len() + self.head.as_ref().map_or(0, String::len) + self.body.len()
    }

    fn size(&self) -> usize {
        self.bytes() + HEADER_MARGIN
    }

    pub(super) fn publish(&self) -> Publish {
        let mut headers = if self.rollup { super::wire::replacing() } else { HeaderMap::new() };
        if let Some(head) = &self.head {
            headers.insert(HEAD, head.as_str());
        }
        if self.is_removal() && self.subject.starts_with("$KV.") {
            headers.insert("KV-Operation", "DEL");
        }
        if let Some(ttl) = self.ttl {
            headers.insert("Nats-TTL", ttl.as_secs().max(1).to_string());
        }
        Publish { subject: self.subject.clone(), headers, body: self.body.clone(), conditional: false }
    }
}

/// Splits a commit that may be too long for one batch. Its unconditional writes go first, in portions that each check all
/// of the commit's conditions. If a portion is refused, the earlier ones stay applied: the caller either writes those keys
/// again, or later finds them without the record that they belong to.
#[must_use]
pub fn portions(writes: Vec<Write>) -> Vec<Vec<Write>> {
    if writes.len() <= MAX_ATOMIC_WRITES {
        return vec![writes];
    }
    let is_unconditional = |write: &Write| {
        matches!(write, Write::Put { expect: Expect::Any, .. } | Write::Delete { expect: Expect::Any, .. })
    };
    let (unconditional, rest): (Vec<Write>, Vec<Write>) = writes.into_iter().partition(is_unconditional);
    let condition = |write: &Write| match write {
        Write::Put { key, expect, .. } | Write::Delete { key, expect } | Write::Check { key, expect } => {
            Some(Write::Check { key: key.clone(), expect: *expect })
        }
        Write::Append(_) => None,
    };
    let conditions: Vec<Write> = rest.iter().filter_map(condition).collect();
    let with_conditions = |chunk: &[Write]| conditions.iter().chain(chunk).cloned().collect();
    let mut portions: Vec<Vec<Write>> =
        unconditional.chunks(MAX_ATOMIC_WRITES).map(with_conditions).collect();
    if !rest.is_empty() {
        portions.push(rest);
    }
    portions
}

/// A condition on a key.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The index of the write that has this condition, within its commit.
    pub part: u32,
    /// The key's subject.
    pub subject: String,
    /// The expected state of the key.
    pub expect: Expect,
}

/// A commit, ready to be sent.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Where the result goes.
    pub asker: CommitOrigin,
    /// One stream message for each write except checks.
    pub parts: Vec<Part>,
    /// The conditions that must hold for it to apply.
    pub conditions: Vec<Condition>,
    /// The index in `parts` of the last write that the feed announces to all nodes, if any. The commit's result is held
    /// back until that write has been announced on this node.
    pub told: Option<usize>,
    /// The tenant to which it adds a new key. Other writes depend on a record that a deletion removes.
    pub(super) adds_to: Option<TenantId>,
}

/// The settings and state needed to build a commit.
pub struct Context<'a> {
    /// Maps keys to subjects.
    pub subjects: &'a Subjects,
    /// Maps tenant IDs to names.
    pub registry: &'a Registry,
    /// The maximum size of a NATS message, in bytes.
    pub max_payload: usize,
}

impl Commit {
    /// Converts `writes` to stream messages.
    pub(super) fn build(
        asker: CommitOrigin,
        writes: &[Write],
        context: &Context<'_>,
    ) -> Result<Commit, Refusal> {
        let parts = Vec::with_capacity(writes.len());
        let conditions = Vec::new();
        let adds_to = writes.iter().find_map(|write| match write {
            Write::Put { key, expect: Expect::Absent, .. } => context.registry.id(key.split()?.1),
            Write::Append(_) | Write::Put { .. } | Write::Delete { .. } | Write::Check { .. } => None,
        });
        let mut commit = Commit { asker, parts, conditions, told: None, adds_to };
        for (i, write) in writes.iter().enumerate() {
            match write {
                Write::Append(_) => {
                    debug_assert!(false, "the log replaces a message with an outbox entry");
                    return Err(Refusal::Unavailable);
                }
                Write::Put { key, value, expect } => {
                    let subject = commit.condition(i, key, *expect, context)?;
                    commit.write(key, subject, Some(value));
                }
                Write::Delete { key, expect } => {
                    let subject = commit.condition(i, key, *expect, context)?;
                    commit.write(key, subject, None);
                }
                Write::Check { expect: Expect::Any, .. } => {}
                Write::Check { key, expect } => {
                    commit.condition(i, key, *expect, context)?;
                }
            }
        }
        let large = |part: &Part| part.size() > context.max_payload;
        if commit.count() > MAX_MESSAGES || commit.parts.iter().any(large) {
            return Err(Refusal::TooLarge);
        }
        Ok(commit)
    }

    /// An estimate of the space that it takes in the stream.
    pub(super) fn stored_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.bytes() + MESSAGE_OVERHEAD).sum()
    }

    /// Records the condition of write number `part`, and returns the key's subject.
    fn condition(
        &mut self,
        part: usize,
        key: &Key,
        expect: Expect,
        context: &Context<'_>,
    ) -> Result<String, Refusal> {
        let subject = context.subjects.key(key).ok_or(Refusal::TooLarge)?;
        if self.parts.iter().any(|p| p.rollup && p.subject == subject) {
            mast_base::error!(%subject, "commit refused: it uses a key after writing it, which a JetStream batch cannot do");
            return Err(Refusal::Unavailable);
        }
        if expect != Expect::Any {
            match self.conditions.iter().find(|c| c.subject == subject) {
                Some(known) if known.expect != expect => {
                    mast_base::error!(%subject, "a commit has two conditions on one key");
                    return Err(Refusal::Unavailable);
                }
                Some(_) => {}
                None => {
                    self.conditions.push(Condition { part: part as u32, subject: subject.clone(), expect });
                }
            }
        }
        Ok(subject)
    }

    /// Sets a key, or removes it.
    fn write(&mut self, key: &Key, subject: String, value: Option<&Bytes>) {
        let shared = key.split().is_some_and(|(space, ..)| space.is_shared());
        if shared {
            self.told = Some(self.parts.len());
        }
        let tombstone = if shared { LONG_TOMBSTONE } else { SHORT_TOMBSTONE };
        // A starting edge finds departed nodes by the tombstones of their leases.
        let expires = value.is_none() && key.space() != Some(Space::Node);
        self.parts.push(Part {
            subject,
            head: value.is_none().then(|| REMOVED.to_owned()),
            body: value.cloned().unwrap_or_default(),
            rollup: true,

            ttl: expires.then_some(tombstone),
        });
    }

    /// The most messages that the commit needs in a batch, including the marker.
    #[must_use]
    pub fn count(&self) -> usize {
        self.parts.len() + self.conditions.len() + 1
    }

    /// True if there is nothing to write or to check.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.conditions.is_empty()
    }
}

/// A message to publish.
#[derive(Debug)]
pub struct Publish {
    /// The NATS subject.
    pub subject: String,
    /// The NATS headers.
    pub headers: HeaderMap,
    /// The payload.
    pub body: Bytes,
    /// Whether it already carries a condition. A message can carry only one.
    conditional: bool,
}

impl Publish {
    /// Makes the message conditional on `seq` being the last sequence of `subject`.
    fn require(&mut self, subject: &str, seq: u64) {
        self.conditional = true;
        self.headers.insert("Nats-Expected-Last-Subject-Sequence", seq.to_string());
        if subject != self.subject {
            self.headers.insert("Nats-Expected-Last-Subject-Sequence-Subject", subject);
        }
    }
}

/// The marker that ends a batch.
#[derive(Clone, Debug)]
pub struct Marker {
    /// The NATS subject.
    pub subject: String,
    /// The sequence of the previous marker.
    pub last: u64,
    /// The batch's ID, which is the marker's payload.
    pub id: String,
}

impl Marker {
    /// The marker's message, conditional on the previous marker.
    #[must_use]
    pub fn publish(&self) -> Publish {
        let body = Bytes::from(self.id.clone());
        let part = Part { subject: self.subject.clone(), head: None, body, rollup: true, ttl: None };
        let mut publish = part.publish();
        publish.require(&self.subject, self.last);
        publish
    }
}

/// Commits that are sent in one batch.
#[derive(Debug, Default)]
pub struct Group {
    /// The commits, in the order in which they apply.
    pub commits: Vec<Commit>,
    written: HashSet<String>,
    required: HashMap<String, Expect>,
    count: usize,
    bytes: usize,
}

impl Group {
    /// Builds a group from commits that are known to be compatible.
    #[must_use]
    pub fn of(commits: Vec<Commit>) -> Group {
        let mut group = Group::default();
        commits.into_iter().for_each(|commit| group.push(commit));
        group
    }

    /// Whether `commit` can join the group: it must fit, and no key that one commit writes may be used by another.
    #[must_use]
    pub fn takes(&self, commit: &Commit, max_bytes: usize) -> bool {
        if self.commits.is_empty() {
            return true;
        }
        let writes = |p: &&Part| p.rollup;
        self.count + commit.count() <= MAX_MESSAGES
            && self.bytes + commit.asker.bytes <= max_bytes
            && commit
                .parts
                .iter()
                .filter(writes)
                .all(|p| !self.written.contains(&p.subject) && !self.required.contains_key(&p.subject))
            && commit.conditions.iter().all(|c| {
                !self.written.contains(&c.subject)
                    && self.required.get(&c.subject).is_none_or(|expect| *expect == c.expect)
            })
    }

    /// Adds a commit.
    pub fn push(&mut self, commit: Commit) {
        self.count += commit.count();
        self.bytes += commit.asker.bytes;
        self.written.extend(commit.parts.iter().filter(|p| p.rollup).map(|p| p.subject.clone()));
        self.required.extend(commit.conditions.iter().map(|c| (c.subject.clone(), c.expect)));
        self.commits.push(commit);
    }

    /// Makes the conditions on moved keys name their stream sequences. No commit may join the group afterwards.
    pub(super) fn follow_moves(&mut self, moved: &MovedKeys) {
        for condition in self.commits.iter().flat_map(|commit| &commit.conditions) {
            if let Expect::Revision(revision) = condition.expect
                && let Some(seq) = moved.sequence_of(revision.0)
            {
                self.required.insert(condition.subject.clone(), Expect::Revision(Seq(seq)));
            }
        }
    }

    /// Subjects of all keys that have a condition.
    pub fn required(&self) -> impl Iterator<Item = &String> {
        self.required.keys()
    }

    /// The group's messages, then the marker. `absent` returns the last sequence of an absent key's subject: that
    /// of its tombstone, or 0.
    pub(super) fn compose(&self, marker: &Marker, absent: &dyn Fn(&str) -> u64) -> Vec<Publish> {
        let mut batch = Vec::with_capacity(self.count);
        let mut required: BTreeMap<&str, u64> = BTreeMap::new();
        for (subject, expect) in &self.required {
            let seq = match expect {
                // A tombstone's sequence does not count as a revision of the key.
                Expect::Revision(seq) if seq.0 == absent(subject) => IMPOSSIBLE_SEQ,
                Expect::Revision(seq) => seq.0,
                Expect::Absent | Expect::Any => absent(subject),
            };
            required.insert(subject, seq);
        }
        for part in self.commits.iter().flat_map(|c| &c.parts) {
            let mut publish = part.publish();
            if let Some(seq) = required.remove(part.subject.as_str()) {
                publish.require(&part.subject, seq);
            }
            batch.push(publish);
        }
        // The remaining keys are only checked. Attach each condition to a message that has none, or add a carrier.
        let mut free = 0;
        for (carrier, (subject, seq)) in required.into_iter().enumerate() {
            while batch.get(free).is_some_and(|p| p.conditional) {
                free += 1;
            }
            if free == batch.len() {
                let subject = format!("{}.{carrier}", marker.subject);
                let part = Part { subject, head: None, body: Bytes::new(), rollup: true, ttl: None };
                batch.push(part.publish());
            }
            batch[free].require(subject, seq);
        }
        batch.push(marker.publish());
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::{OpId, ShardIx};

    const PREFIX: &str = "$KV.mast_state.clients.acme.";

    fn commit(writes: &[Write]) -> Result<Commit, Refusal> {
        let subjects = Subjects::in_bucket("mast", 4000);
        let registry = Registry::new(&["acme"]).expect("the tenant name is valid");
        let context = Context { subjects: &subjects, registry: &registry, max_payload: 1 << 20 };
        let op = OpId { idx: 0, generation: 0 };
        Commit::build(
            CommitOrigin { shard: ShardIx(0), op, bytes: 100, place: 0, more: false },
            writes,
            &context,
        )
    }

    fn key(name: &str) -> Key {
        Key::new(Space::Cursor, "acme", &[name.as_bytes()])
    }

    fn put(name: &str, expect: Expect) -> Write {
        Write::Put { key: key(name), value: Bytes::new(), expect }
    }

    fn check(name: &str, seq: u64) -> Write {
        Write::Check { key: key(name), expect: Expect::Revision(Seq(seq)) }
    }

    fn compose(commits: &[&[Write]]) -> Vec<String> {
        let group =
            Group::of(commits.iter().map(|w| commit(w).expect("the commit fits into a batch")).collect());
        let marker = Marker { subject: "m".to_owned(), last: 9, id: "b".to_owned() };
        let batch = group.compose(&marker, &|_| 3);
        let of = |p: &Publish, name: &str| p.headers.get(name).map(|v| v.as_str().to_owned());
        let line = |p: &Publish| {
            let mut out = p.subject.replace(PREFIX, "");
            for (sign, name) in [
                ('=', "Nats-Expected-Last-Subject-Sequence"),
                ('@', "Nats-Expected-Last-Subject-Sequence-Subject"),
                ('t', "Nats-TTL"),
            ] {
                if let Some(value) = of(p, name) {
                    out += &format!(" {sign}{}", value.replace(PREFIX, ""));
                }
            }
            out
        };
        batch.iter().map(line).collect()
    }

    #[test]
    fn a_revision_check_is_sent_on_an_empty_message_if_every_other_message_has_a_condition() {
        let writes = [check("s", 7), put("a", Expect::Revision(Seq(4)))];
        assert_eq!(compose(&[&writes]), ["a.cursor =4", "m.0 =7 @s.cursor", "m =9"]);
        assert_eq!(compose(&[&[check("s", 7)]]), ["m.0 =7 @s.cursor", "m =9"]);
        let tombstone_check = format!("m.0 ={IMPOSSIBLE_SEQ} @s.cursor");
        assert_eq!(compose(&[&[check("s", 3)]]), [&tombstone_check, "m =9"]);
    }

    #[test]
    fn a_revision_check_and_a_write_of_the_same_key_merge_into_one_conditional_write() {
        assert_eq!(compose(&[&[check("a", 7), put("a", Expect::Any)]]), ["a.cursor =7", "m =9"]);
        assert!(commit(&[put("a", Expect::Any), put("a", Expect::Any)]).is_err());
    }

    #[test]
    fn a_condition_on_a_moved_key_names_its_latest_sequence() {
        let mut group = Group::of(vec![commit(&[check("s", 7)]).expect("the commit fits into a batch")]);
        let mut moved = MovedKeys::default();
        for seq in [20, 30] {
            moved.insert(7, seq);
            group.follow_moves(&moved);
            assert_eq!(Vec::from_iter(group.required.values().copied()), [Expect::Revision(Seq(seq))]);
        }
    }

    #[test]
    fn a_large_commit_is_split_into_batches_that_each_carry_its_revision_check() {
        let names: Vec<String> = (0..1200).map(|n| format!("f{n}")).collect();
        let mut writes = vec![put("s", Expect::Revision(Seq(7)))];
        writes.extend(names.iter().map(|name| put(name, Expect::Any)));
        let portions = portions(writes);
        assert_eq!(portions.iter().map(Vec::len).collect::<Vec<_>>(), [501, 501, 201, 1]);
        for portion in &portions {
            let commit = commit(portion).expect("the commit fits into a batch");
            assert_eq!(commit.conditions.len(), 1);
            assert_eq!(commit.conditions[0].expect, Expect::Revision(Seq(7)));
        }
        assert_eq!(super::portions(vec![put("s", Expect::Any)]).len(), 1);
    }

    #[test]
    fn commits_that_conflict_on_a_key_cannot_share_a_batch() {
        let group = Group::of(vec![
            commit(&[check("s", 7), put("a", Expect::Any)]).expect("the commit fits into a batch"),
        ]);
        let takes =
            |writes: &[Write]| group.takes(&commit(writes).expect("the commit fits into a batch"), 1000);
        assert!(takes(&[check("s", 7), put("b", Expect::Any)]));
        assert!(!takes(&[check("s", 8)]) && !takes(&[put("s", Expect::Any)]));
        assert!(!takes(&[put("a", Expect::Any)]) && !takes(&[check("a", 1)]));
    }
}
