//! Turns commits into one atomic JetStream batch, and decides which message carries each condition.
//!
//! ```text
//! parts of the first commit | parts of the second … | carriers | the lane's marker
//! ```
//! The stream numbers the messages of a batch consecutively, so a commit's parts are too. A condition on a key that the batch
//! writes belongs to that write. A key that is only checked uses any message without a condition of its own, or else an empty
//! *carrier* message.

use super::lane::MESSAGE_OVERHEAD;
use super::shared::{Asker, Shared};
use super::subjects::Subjects;
use super::wire::{HEAD, HEADER_PROPS_MAX, REMOVED};
use async_nats::HeaderMap;
use bytes::Bytes;
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::store::key::Space;
use mast_core::store::port::{Append, Expect, Refusal, Write};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// Messages in a batch, at most: the server takes no more.
pub const MAX_MESSAGES: usize = 1000;
/// Writes of a commit, above which it goes in portions.
const PORTION: usize = MAX_MESSAGES / 2;
/// A sequence that no message has.
const NEVER: u64 = i64::MAX as u64;
/// Bytes of headers and subject beside those counted, at most.
const MARGIN: usize = 1024;

/// The largest MQTT packet that always fits into a NATS message of `max_payload` bytes.
pub(crate) fn max_packet(max_payload: usize, max_subject: usize) -> usize {
    let room = max_payload.saturating_sub(max_subject + 2 * MARGIN);
    // Properties in the header grow by a third.
    room - (room / 4).min(HEADER_PROPS_MAX / 3)
}

/// How long removed things leave a tombstone. Nodes that follow the stream have to see those of shared keys and of
/// retained messages, also after an outage.
pub const LONG_TOMBSTONE: Duration = Duration::from_secs(24 * 3600);
/// ... and of keys that nobody follows.
pub const SHORT_TOMBSTONE: Duration = Duration::from_secs(120);

/// A message of a batch.
#[derive(Clone, Debug)]
pub struct Part {
    /// Its subject.
    pub subject: String,
    /// Its header [`HEAD`].
    pub(super) head: Option<String>,
    pub(super) body: Bytes,
    /// It replaces the subject's former one.
    pub(super) rollup: bool,
    pub(super) ttl: Option<Duration>,
}

impl Part {
    /// True if the key of its subject is removed by it.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.head.as_deref() == Some(REMOVED)
    }

    fn bytes(&self) -> usize {
        self.subject.len() + self.head.as_ref().map_or(0, String::len) + self.body.len()
    }

    fn size(&self) -> usize {
        self.bytes() + MARGIN
    }

    pub(super) fn publish(&self) -> Publish {
        let mut headers = if self.rollup { super::wire::replacing(&self.subject) } else { HeaderMap::new() };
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

/// Cuts a commit that may be too long for one batch. Keys that are written whatever is there go ahead, each portion on the
/// conditions of all. Where one is refused, what went before it stays; whoever asked writes such keys again, or finds them without
/// the record that they belong to.
#[must_use]
pub fn portions(writes: Vec<Write>) -> Vec<Vec<Write>> {
    if writes.len() <= PORTION {
        return vec![writes];
    }
    let goes_ahead = |write: &Write| {
        matches!(write, Write::Put { expect: Expect::Any, .. } | Write::Delete { expect: Expect::Any, .. })
    };
    let (ahead, rest): (Vec<Write>, Vec<Write>) = writes.into_iter().partition(goes_ahead);
    let condition = |write: &Write| match write {
        Write::Put { key, expect, .. } | Write::Delete { key, expect } | Write::Check { key, expect } => {
            Some(Write::Check { key: key.clone(), expect: *expect })
        }
        Write::Append(_) => None,
    };
    let conditions: Vec<Write> = rest.iter().filter_map(condition).collect();
    let with_conditions = |some: &[Write]| conditions.iter().chain(some).cloned().collect();
    let mut portions: Vec<Vec<Write>> = ahead.chunks(PORTION).map(with_conditions).collect();
    if !rest.is_empty() {
        portions.push(rest);
    }
    portions
}

/// A condition on a key.
#[derive(Clone, Debug)]
pub struct Condition {
    /// Index of the part of the commit that has it.
    pub part: u32,
    /// The key's subject.
    pub subject: String,
    /// What has to hold.
    pub expect: Expect,
}

/// A commit, ready to be sent.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Who asked.
    pub asker: Asker,
    /// Its numbered messages.
    pub parts: Vec<Part>,
    /// Messages that take no number of their own, each with the index of the part that it repeats.
    pub(super) copies: Vec<(usize, Part)>,
    /// What has to hold.
    pub conditions: Vec<Condition>,
    /// Index of the last part that all nodes are told of.
    pub told: Option<usize>,
    /// The tenant to which it adds a message or a new key. Other writes depend on a record that a deletion removes.
    pub(super) adds_to: Option<TenantId>,
}

/// What preparing needs to know.
pub struct Context<'a> {
    /// The subjects.
    pub subjects: &'a Subjects,
    /// The tenants.
    pub registry: &'a Registry,
    /// Messages leave the log at this age.
    pub max_age: Duration,
    /// The time.
    pub now: Wall,
    /// Bytes of a message, at most.
    pub max_payload: usize,
}

impl Commit {
    /// Converts `writes` to stream messages. `append` adds those of a [`Write::Append`].
    pub(super) fn build(
        asker: Asker,
        writes: &[Write],
        context: &Context<'_>,
        append: fn(&mut Commit, &Append, &Context<'_>) -> Result<(), Refusal>,
    ) -> Result<Commit, Refusal> {
        let (parts, copies, conditions) = (Vec::with_capacity(writes.len()), Vec::new(), Vec::new());
        let adds_to = writes.iter().find_map(|write| match write {
            Write::Append(append) => Some(append.message.tenant),
            Write::Put { key, expect: Expect::Absent, .. } => context.registry.id(key.split()?.1),
            Write::Put { .. } | Write::Delete { .. } | Write::Check { .. } => None,
        });
        let mut commit = Commit { asker, parts, copies, conditions, told: None, adds_to };
        for (i, write) in writes.iter().enumerate() {
            match write {
                Write::Append(message) => append(&mut commit, message, context)?,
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
        let copies = self.copies.iter().map(|(_, copy)| copy);
        self.parts.iter().chain(copies).map(|part| part.bytes() + MESSAGE_OVERHEAD).sum()
    }

    /// Notes what part `part` expects of a key, and returns the key's subject.
    fn condition(
        &mut self,
        part: usize,
        key: &Key,
        expect: Expect,
        context: &Context<'_>,
    ) -> Result<String, Refusal> {
        let subject = context.subjects.key(key).ok_or(Refusal::TooLarge)?;
        if self.parts.iter().any(|p| p.rollup && p.subject == subject) {
            tracing::error!(%subject, "a commit names a key behind its write: JetStream cannot do that");
            return Err(Refusal::Unavailable);
        }
        if expect != Expect::Any {
            match self.conditions.iter().find(|c| c.subject == subject) {
                Some(known) if known.expect != expect => {
                    tracing::error!(%subject, "a commit has two conditions on one key");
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
        let expires = value.is_none() && !(key.space() == Some(Space::Node) && subject.starts_with("$KV."));
        self.parts.push(Part {
            subject,
            head: value.is_none().then(|| REMOVED.to_owned()),
            body: value.cloned().unwrap_or_default(),
            rollup: true,

            ttl: expires.then_some(tombstone),
        });
    }

    /// Messages that it takes in a batch, with its marker, at most.
    #[must_use]
    pub fn count(&self) -> usize {
        self.parts.len() + self.copies.len() + self.conditions.len() + 1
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
    /// Its subject.
    pub subject: String,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its payload.
    pub body: Bytes,
    /// It carries a condition.
    conditional: bool,
}

impl Publish {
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
    /// Its subject.
    pub subject: String,
    /// Sequence of the former marker.
    pub last: u64,
    /// Names the batch.
    pub id: String,
}

impl Marker {
    /// As it is published: only behind the former one.
    #[must_use]
    pub fn publish(&self) -> Publish {
        let body = Bytes::from(self.id.clone());
        let part = Part { subject: self.subject.clone(), head: None, body, rollup: true, ttl: None };
        let mut publish = part.publish();
        publish.require(&self.subject, self.last);
        publish
    }
}

/// Commits that go together.
#[derive(Debug, Default)]
pub struct Group {
    /// In order.
    pub commits: Vec<Commit>,
    written: HashSet<String>,
    required: HashMap<String, Expect>,
    count: usize,
    bytes: usize,
}

impl Group {
    /// Of these commits, which were in one group before.
    #[must_use]
    pub fn of(commits: Vec<Commit>) -> Group {
        let mut group = Group::default();
        commits.into_iter().for_each(|commit| group.push(commit));
        group
    }

    /// True if `commit` can join: no key that one of them writes is named by another, and the size allows it.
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

    /// Subjects of all keys that have a condition.
    pub fn required(&self) -> impl Iterator<Item = &String> {
        self.required.keys()
    }

    /// Adds the group's messages and the marker to `batch`. `absent` returns the last sequence of an absent key's subject: that
    /// of its tombstone, or 0.
    pub(super) fn extend(
        &self,
        mut batch: Vec<Publish>,
        marker: &Marker,
        absent: &dyn Fn(&str) -> u64,
    ) -> Vec<Publish> {
        let mut required: BTreeMap<&str, u64> = BTreeMap::new();
        for (subject, expect) in &self.required {
            let seq = match expect {
                // A tombstone is no revision of a key.
                Expect::Revision(seq) if seq.0 == absent(subject) => NEVER,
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

/// How a lane builds its batches. Chosen when the store is opened.
pub(super) trait BatchFormat: Sync {
    fn commit(&self, asker: Asker, writes: &[Write], context: &Context<'_>) -> Result<Commit, Refusal>;

    /// A group's batch, and the number of messages in it that precede the first commit's parts.
    fn compose(&self, group: &Group, marker: &Marker, absent: &dyn Fn(&str) -> u64) -> (Vec<Publish>, usize);

    /// Called once a group is stored. Its first part has the sequence `first`.
    fn stored(&self, _shared: &Shared, _group: &Group, _first: u64) {}
}

/// Batches for the state bucket, which holds only keys.
pub(super) struct KeysOnly;

impl BatchFormat for KeysOnly {
    fn commit(&self, asker: Asker, writes: &[Write], context: &Context<'_>) -> Result<Commit, Refusal> {
        Commit::build(asker, writes, context, |_, _, _| {
            debug_assert!(false, "the log replaces a message with an outbox entry");
            Err(Refusal::Unavailable)
        })
    }

    fn compose(&self, group: &Group, marker: &Marker, absent: &dyn Fn(&str) -> u64) -> (Vec<Publish>, usize) {
        (group.extend(Vec::with_capacity(group.count), marker, absent), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::{OpId, ShardIx};
    use mast_core::store::position::Seq;

    const PREFIX: &str = "$KV.mast_state.clients.acme.";

    fn commit(writes: &[Write]) -> Result<Commit, Refusal> {
        let subjects = Subjects::in_bucket("mast", 4000);
        let registry = Registry::new(&["acme"]).expect("a good name");
        let (max_age, now) = (Duration::from_secs(60), Wall(1000));
        let context =
            Context { subjects: &subjects, registry: &registry, max_age, now, max_payload: 1 << 20 };
        let op = OpId { idx: 0, generation: 0 };
        KeysOnly.commit(Asker { shard: ShardIx(0), op, bytes: 100, place: 0, more: false }, writes, &context)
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
        let group = Group::of(commits.iter().map(|w| commit(w).expect("it fits")).collect());
        let marker = Marker { subject: "m".to_owned(), last: 9, id: "b".to_owned() };
        let (batch, _) = KeysOnly.compose(&group, &marker, &|_| 3);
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
    fn a_check_without_a_free_message_gets_a_carrier() {
        let writes = [check("s", 7), put("a", Expect::Revision(Seq(4)))];
        assert_eq!(compose(&[&writes]), ["a.cursor =4", "m.0 =7 @s.cursor", "m =9"]);
        assert_eq!(compose(&[&[check("s", 7)]]), ["m.0 =7 @s.cursor", "m =9"]);
        let of_a_tombstone = format!("m.0 ={NEVER} @s.cursor");
        assert_eq!(compose(&[&[check("s", 3)]]), [&of_a_tombstone, "m =9"]);
    }

    #[test]
    fn a_check_and_a_write_of_a_key_are_one_condition() {
        assert_eq!(compose(&[&[check("a", 7), put("a", Expect::Any)]]), ["a.cursor =7", "m =9"]);
        assert!(commit(&[put("a", Expect::Any), put("a", Expect::Any)]).is_err());
    }

    #[test]
    fn a_long_commit_goes_in_portions_on_the_same_conditions() {
        let names: Vec<String> = (0..1200).map(|n| format!("f{n}")).collect();
        let mut writes = vec![put("s", Expect::Revision(Seq(7)))];
        writes.extend(names.iter().map(|name| put(name, Expect::Any)));
        let portions = portions(writes);
        assert_eq!(portions.iter().map(Vec::len).collect::<Vec<_>>(), [501, 501, 201, 1]);
        for portion in &portions {
            let commit = commit(portion).expect("it fits");
            assert_eq!(commit.conditions.len(), 1);
            assert_eq!(commit.conditions[0].expect, Expect::Revision(Seq(7)));
        }
        assert_eq!(super::portions(vec![put("s", Expect::Any)]).len(), 1);
    }

    #[test]
    fn a_key_that_is_written_is_named_once_in_a_group() {
        let group = Group::of(vec![commit(&[check("s", 7), put("a", Expect::Any)]).expect("it fits")]);
        let takes = |writes: &[Write]| group.takes(&commit(writes).expect("it fits"), 1000);
        assert!(takes(&[check("s", 7), put("b", Expect::Any)]));
        assert!(!takes(&[check("s", 8)]) && !takes(&[put("s", Expect::Any)]));
        assert!(!takes(&[put("a", Expect::Any)]) && !takes(&[check("a", 1)]));
    }
}
