//! Checks the files of this node's replicas, and sets replicas aside. A replica is a Raft group's directory and its stream's.

use super::blocks::{Block, Checksum, entries, name_of, numbers};
use super::comparison::{Contents, Span};
use super::deletions::{self, Subjects};
use super::purges::{Position, Purges};
use super::verdict::{Fault, META};
use crate::recovery::SET_ASIDE;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) const STREAMS: &str = "jetstream/MAST/streams";
const GROUPS: &str = "jetstream/SYS/_js_";
/// The first byte of a stream's state in a snapshot.
const STREAM_STATE: u8 = 42;
/// The first byte of a stream's `index.db`.
const STREAM_INDEX: u8 = 11;

#[derive(Clone, Debug)]
pub(super) struct Damage {
    pub cause: String,
    pub fault: Fault,
}

impl Damage {
    pub const fn certain(cause: String) -> Damage {
        Damage { cause, fault: Fault::Certain }
    }

    pub const fn possible(cause: String) -> Damage {
        Damage { cause, fault: Fault::Possible }
    }

    const fn new(cause: String, may_be_harmless: bool) -> Damage {
        if may_be_harmless { Damage::possible(cause) } else { Damage::certain(cause) }
    }
}

/// What a running server has applied of a stream.
#[derive(Clone, Copy)]
pub(super) struct Applied {
    /// The lowest first sequence of all replicas: a server that has lost its oldest block reports a later one.
    pub first: u64,
    pub last: u64,
    /// Another replica has more messages at the same sequence. That proves nothing, because each expires messages by its
    /// own timer, but it is worth comparing every gap.
    pub has_fewer: bool,
}

/// The last sequence in a stream's index. The server takes earlier messages that it lacks for deleted.
fn last_indexed(stream: &Path) -> Option<u64> {
    let bytes = fs::read(stream.join("msgs/index.db")).ok()?;
    let [STREAM_INDEX, _version, state @ ..] = &bytes[..] else { return None };
    // It follows the numbers of messages and bytes, and the first sequence and its time.
    numbers(state).nth(4)
}

/// A store's configuration, if it matches its checksum.
fn configuration(directory: &Path) -> Option<Value> {
    let text = fs::read(directory.join("meta.inf")).ok()?;
    let checksum = u64::from_be_bytes(Checksum::new(&name_of(directory)).of(&[&text]));
    if fs::read_to_string(directory.join("meta.sum")).ok()? != format!("{checksum:016x}") {
        return None;
    }
    serde_json::from_slice(&text).ok()
}

/// The number of a Raft group's known members. The file has its size, that number, their IDs and two more bytes.
fn members(group: &Path) -> Option<usize> {
    let bytes = fs::read(group.join("peers.idx")).ok()?;
    let [size, count, ..] = bytes.as_chunks().0 else { return None };
    let count = u32::from_le_bytes(*count) as usize;
    let is_plausible =
        (count..256).contains(&(u32::from_le_bytes(*size) as usize)) && bytes.len() >= 10 + 8 * count;
    is_plausible.then_some(count)
}

/// Whether the node in `home` has been part of a cluster of several core nodes.
pub(crate) fn has_had_peers(home: &Path) -> bool {
    entries(&home.join(GROUPS)).any(|group| name_of(&group) != META || members(&group) > Some(1))
}

/// The ID of the cluster whose state bucket has a replica in `home`.
pub(crate) fn cluster_id(home: &Path) -> Option<String> {
    let mut buckets = entries(&home.join(STREAMS)).filter(|stream| name_of(stream).ends_with("_state"));
    buckets.find_map(|bucket| mast_nats::cluster_id::of(&configuration(&bucket)?).map(str::to_owned))
}

/// The subject and sequence of a stream's last record, if that is a message which expires.
pub(crate) fn last_expiring(stream: &Path) -> Option<(String, u64)> {
    let mut last = None;
    for block in Block::all(stream).iter().rev() {
        // A torn record at the end was not stored.
        block
            .read(&mut |record| {
                let expires = !record.is_deletion && record.expires();
                last =
                    Some(expires.then(|| (String::from_utf8_lossy(record.subject).into_owned(), record.seq)));
            })
            .unwrap_or_default();
        if last.is_some() {
            break;
        }
    }
    last?
}

/// Forgets that the node in `home` has waited for peers, so that it can grow into a cluster later.
pub(crate) fn forget_election(home: &Path) -> io::Result<()> {
    if home.join(GROUPS).exists() { fs::remove_dir_all(home.join(GROUPS)) } else { Ok(()) }
}

#[derive(Default)]
struct Snapshot {
    /// The last Raft entry that it covers.
    index: u64,
    /// The stream's sequences at that entry. They are synced, and later ones are restored from the log.
    sequences: Option<RangeInclusive<u64>>,
    /// It matches its checksum, but does not hold a stream's state in a known version.
    is_opaque: bool,
    /// The stream's encoded state, unless it is opaque.
    state: Vec<u8>,
}

impl Snapshot {
    fn parse(bytes: &[u8], checksum: &Checksum) -> Option<Snapshot> {
        let (content, _) =
            bytes.split_last_chunk().filter(|(content, stored)| checksum.of(&[content]) == **stored)?;
        let (index, rest) = content.get(8..)?.split_first_chunk()?;
        let (members_len, rest) = rest.split_first_chunk()?;
        let mut snapshot =
            Snapshot { index: u64::from_le_bytes(*index), is_opaque: true, ..Snapshot::default() };
        let data = rest.get(u32::from_le_bytes(*members_len) as usize..)?;
        if let [STREAM_STATE, 1 | 2, state @ ..] = data {
            snapshot.state = data.to_vec();
            snapshot.is_opaque = false;
            // The first and last sequence follow the numbers of messages and bytes.
            let mut numbers = numbers(state).skip(2);
            snapshot.sequences = numbers.next().zip(numbers.next()).map(|(first, last)| first..=last);
        }
        Some(snapshot)
    }

    fn latest_file(group: &Path) -> Option<(Position, PathBuf)> {
        let numbered = |path: PathBuf| {
            let name = name_of(&path);
            let (term, index) = name.strip_prefix("snap.")?.split_once('.')?;
            Some((Position { term: term.parse().ok()?, index: index.parse().ok()? }, path))
        };
        entries(&group.join("snapshots")).filter_map(numbered).max()
    }

    fn latest(group: &Path) -> Result<Snapshot, String> {
        let Some((Position { index, .. }, path)) = Snapshot::latest_file(group) else {
            return Ok(Snapshot::default());
        };
        let snapshot = Snapshot::parse(&fs::read(&path).unwrap_or_default(), &Checksum::new(&name_of(group)));
        snapshot
            .filter(|snapshot| snapshot.index == index)
            .ok_or_else(|| format!("{} is damaged", path.display()))
    }
}

#[derive(Default)]
pub(super) struct Replica {
    /// The stream's name, or [`META`].
    name: String,
    group: PathBuf,
    damage: Option<Damage>,
    /// The result of the last comparison, unless that was certain.
    dispute: Option<Damage>,
    contents: Option<Contents>,
    /// The stream's number of replicas, if this one has reached its snapshot.
    complete_of: Option<u64>,
    has_unknown_layout: bool,
}

impl Replica {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The strongest evidence against it.
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.iter().chain(&self.dispute).max_by_key(|damage| damage.fault)
    }

    pub const fn complete_of(&self) -> Option<u64> {
        self.complete_of
    }

    pub const fn is_disputed(&self) -> bool {
        self.dispute.is_some()
    }

    pub const fn has_unknown_layout(&self) -> bool {
        self.has_unknown_layout
    }

    /// Discards all findings, because mast may have misread the files.
    pub fn mark_unknown_layout(&mut self) {
        self.has_unknown_layout = true;
        self.damage = None;
        self.dispute = None;
        self.contents = None;
        self.complete_of = None;
    }

    pub fn compared(&mut self, result: Option<Damage>) {
        self.dispute = result;
        if let Some(damage) = self.dispute.take_if(|damage| damage.fault == Fault::Certain) {
            self.report(damage);
        }
    }

    /// What remains to be compared with the other replicas.
    pub fn contents(&self) -> Option<&Contents> {
        if self.is_damaged() { None } else { self.contents.as_ref() }
    }

    pub fn is_damaged(&self) -> bool {
        self.damage.as_ref().is_some_and(|damage| damage.fault == Fault::Certain)
    }

    pub fn report(&mut self, damage: Damage) {
        if !self.is_damaged() {
            self.damage = Some(damage);
        }
    }

    /// Checks that the snapshot and the log after it are whole.
    fn check_group(&mut self) -> Result<Snapshot, String> {
        let blocks = Block::all(&self.group);
        let mut last = 0;
        // The log has every entry after this one.
        let mut complete_after = 0;
        for (at, block) in blocks.iter().enumerate() {
            let result = block.read(&mut |record| {
                if record.is_deletion && record.seq > last {
                    complete_after = record.seq;
                } else if record.seq > last + 1 {
                    complete_after = record.seq - 1;
                }
                last = last.max(record.seq);
            });
            if let Err(cause) = result {
                self.report(Damage::new(cause, at + 1 == blocks.len()));
            }
        }
        // It is read last, because a running server shortens the log after it has written a snapshot.
        // The server can also replace the snapshot just before it is opened.
        let snapshot = Snapshot::latest(&self.group).or_else(|_| Snapshot::latest(&self.group))?;
        if snapshot.is_opaque && self.name != META {
            return Ok(snapshot);
        }
        if complete_after > snapshot.index {
            return Err(format!("the Raft log in {} lacks entry {complete_after}", self.group.display()));
        }
        if blocks.is_empty() || members(&self.group).is_none() {
            self.report(Damage::possible(format!(
                "the Raft state in {} is incomplete",
                self.group.display()
            )));
        }
        Ok(snapshot)
    }

    /// Checks the records of a stream.
    fn check_stream(&mut self, directory: &Path, snapshot: Snapshot, applied: Option<Applied>) {
        let mut sequences =
            applied.map(|applied| applied.first..=applied.last).or(snapshot.sequences).unwrap_or(0..=0);
        let config = configuration(directory);
        if config.is_none() {
            let cause = format!("{} is damaged or missing", directory.join("meta.inf").display());
            self.report(Damage::new(cause, *sequences.end() == 0));
        }
        let is_bucket = config.as_ref().is_none_or(|config| config["allow_msg_ttl"] == true);
        let skips_gaps = is_bucket && applied.is_none_or(|applied| !applied.has_fewer);
        let mut spans: Vec<Span> = Vec::new();
        let mut last = 0;
        let indexed = last_indexed(directory).unwrap_or(0);
        let blocks = Block::all(directory);
        for (at, block) in blocks.iter().enumerate() {
            let mut is_first = true;
            let result = block.read(&mut |record| {
                last = last.max(record.seq);
                if record.is_deletion || !sequences.contains(&record.seq) {
                    return;
                }
                // A bucket's block has gaps where values were replaced. Damage cannot make one, because it breaks a checksum.
                let continues = !std::mem::take(&mut is_first);
                match spans.last_mut() {
                    Some(span) if record.seq <= span.last() => {}
                    Some(span) if continues && (skips_gaps || record.seq == span.last() + 1) => {
                        span.add(&record)
                    }
                    _ => spans.push(Span::of(&record)),
                }
            });
            // The server drops such a record at its start, and gets it again from the Raft log or the leader.
            let is_interrupted =
                applied.is_none() && at + 1 == blocks.len() && indexed <= last && block.ends_with_page();
            if let Err(cause) = result
                && !is_interrupted
            {
                self.report(Damage::new(cause, last >= *sequences.end()));
            }
        }
        if last >= *sequences.end() {
            self.complete_of = config.and_then(|config| config["num_replicas"].as_u64());
        } else if applied.is_none() {
            // A follower stores the leader's snapshot before it fetches the messages, and resumes that after a restart.
            let reached = last.max(indexed);
            sequences = *sequences.start()..=reached.min(*sequences.end());
        }
        // They are read last, so that they include every purge that the files reflect.
        let purges = purges_in(&self.group).shortened();
        self.contents = Some(Contents::new(self.name.clone(), sequences, last, spans, purges));
    }
}

fn stream_of(group: &Path) -> Option<String> {
    Some(configuration(group)?["metadata"]["stream"].as_str()?.to_owned())
}

pub(super) fn purges_in(group: &Path) -> Purges {
    let purges = Purges::read(group);
    let (snapshot, _) = Snapshot::latest_file(group).unwrap_or_default();
    purges.with_snapshot(snapshot)
}

/// Removes the messages that the Raft group knows to be deleted.
pub(super) fn remove_deleted(messages: &mut Subjects, group: &Path) {
    deletions::remove_replaced(messages, group);
    // It is read last and retried, as in `check_group`.
    if let Ok(snapshot) = Snapshot::latest(group).or_else(|_| Snapshot::latest(group)) {
        deletions::remove_listed(messages, &snapshot.state);
    }
}

/// The Raft group of this node's replica of `stream`.
pub(super) fn group_of(home: &Path, stream: &str) -> Option<PathBuf> {
    entries(&home.join(GROUPS))
        .find(|group| name_of(group).starts_with("S-") && stream_of(group).as_deref() == Some(stream))
}

/// The stream of the only group that has lost its configuration, if only one stream has no group.
fn orphaned_stream(home: &Path, groups: &[PathBuf]) -> Option<String> {
    let named =
        Vec::from_iter(groups.iter().filter(|group| name_of(group) != META).map(|group| stream_of(group)));
    let mut streams = replicated_streams(home);
    streams.retain(|stream| !named.iter().flatten().any(|name| name == stream));
    if streams.len() == 1 && named.iter().filter(|name| name.is_none()).count() == 1 {
        streams.pop()
    } else {
        None
    }
}

/// Reads all replicas in `home`. `applied` is empty unless the server is running.
pub(super) fn inspect(home: &Path, applied: &BTreeMap<String, Applied>) -> Vec<Replica> {
    let mut replicas = Vec::new();
    let mut groups = Vec::from_iter(entries(&home.join(GROUPS)));
    groups.retain(|group| name_of(group) == META || name_of(group).starts_with("S-"));
    for group in &groups {
        let stream = if name_of(group) == META {
            None
        } else {
            stream_of(group).or_else(|| orphaned_stream(home, &groups))
        };
        let mut replica = Replica {
            // A group whose stream is unknown counts as part of the assignments, so that everything is rebuilt with it.
            name: stream.as_deref().unwrap_or(META).to_owned(),
            group: group.clone(),
            ..Replica::default()
        };
        if configuration(group).is_none() {
            replica.report(Damage::possible(format!(
                "{} is damaged or missing",
                replica.group.join("meta.inf").display()
            )));
        }
        match (replica.check_group(), stream) {
            (Err(cause), _) => replica.report(Damage::certain(cause)),
            (Ok(snapshot), Some(_)) if snapshot.is_opaque => replica.mark_unknown_layout(),
            (Ok(snapshot), Some(stream)) => {
                replica.check_stream(
                    &home.join(STREAMS).join(&stream),
                    snapshot,
                    applied.get(&stream).copied(),
                );
            }
            (Ok(_), None) => {}
        }
        replicas.push(replica);
    }
    replicas
}

/// The streams in `home` that other nodes hold too.
pub(super) fn replicated_streams(home: &Path) -> Vec<String> {
    let is_replicated =
        |stream: &PathBuf| configuration(stream).is_some_and(|config| config["num_replicas"] != 1);
    entries(&home.join(STREAMS)).filter(is_replicated).map(|stream| name_of(&stream)).collect()
}

/// Deletes the server's caches of expiry times. They have no checksum, and a wrong one would delete the wrong messages.
pub(super) fn clear_caches(home: &Path) -> io::Result<()> {
    entries(&home.join(STREAMS))
        .map(|stream| stream.join("msgs/thw.db"))
        .filter(|file| file.exists())
        .try_for_each(fs::remove_file)
}

/// Moves the replicas with these names into a new directory, and returns it.
pub(super) fn set_aside(home: &Path, replicas: &[Replica], names: &BTreeSet<String>) -> io::Result<PathBuf> {
    let time = mast_base::timestamp::rfc3339(mast_base::clock::Clock::wall().0).replace(':', "");
    fs::create_dir_all(home.join(SET_ASIDE))?;
    let target =
        tempfile::Builder::new().prefix(&format!("{time}-")).tempdir_in(home.join(SET_ASIDE))?.keep();
    // The streams go first: after an interruption, a group without its stream is found again.
    let streams = names.iter().map(|name| home.join(STREAMS).join(name));
    let groups =
        replicas.iter().filter(|replica| names.contains(&replica.name)).map(|replica| replica.group.clone());
    for directory in streams.chain(groups).filter(|directory| directory.exists()) {
        fs::rename(&directory, target.join(name_of(&directory)))?;
        fs::File::open(&target)?.sync_all()?;
    }
    // Without it, the remaining streams would be taken for those of a sole core node.
    fs::create_dir_all(home.join(GROUPS).join(META))?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_an_unknown_version_claims_no_sequences() {
        let checksum = Checksum::new("group");
        let parse = |version: u8| {
            let content = [&[0; 20][..], &[STREAM_STATE, version, 5, 99, 3, 7]].concat();
            let bytes = [&content[..], &checksum.of(&[&content])].concat();
            Snapshot::parse(&bytes, &checksum).expect("a valid checksum")
        };
        assert_eq!(parse(2).sequences, Some(3..=7));
        assert_eq!(parse(3).sequences, None);
        assert!(parse(3).is_opaque && !parse(1).is_opaque);
    }
}
