//! Checks the files of this node's replicas, and sets replicas aside. A replica is a Raft group's directory and its stream's.

use super::blocks::{Block, Checksum, entries, name_of};
use super::comparison::{Contents, Span};
use serde_json::Value;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) const STREAMS: &str = "jetstream/MAST/streams";
const GROUPS: &str = "jetstream/SYS/_js_";
/// The Raft group that assigns streams to nodes.
pub(super) const META: &str = "_meta_";
const SET_ASIDE: &str = "damaged";
/// The first byte of a stream's state in a snapshot.
const STREAM_STATE: u8 = 42;

#[derive(Clone, Debug)]
pub(super) struct Damage {
    pub cause: String,
    /// A power cut leaves the same traces, and nats-server recovers from those.
    pub may_be_harmless: bool,
}

impl Damage {
    pub const fn certain(cause: String) -> Damage {
        Damage { cause, may_be_harmless: false }
    }

    pub const fn possible(cause: String) -> Damage {
        Damage { cause, may_be_harmless: true }
    }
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
}

impl Snapshot {
    fn parse(bytes: &[u8], checksum: &Checksum) -> Option<Snapshot> {
        let (content, _) =
            bytes.split_last_chunk().filter(|(content, stored)| checksum.of(&[content]) == **stored)?;
        let (index, rest) = content.get(8..)?.split_first_chunk()?;
        let (members_len, rest) = rest.split_first_chunk()?;
        let mut snapshot = Snapshot { index: u64::from_le_bytes(*index), sequences: None };
        if let [STREAM_STATE, _version, state @ ..] = rest.get(u32::from_le_bytes(*members_len) as usize..)? {
            // Variable-length numbers: messages, bytes, and the first and last sequence.
            let decode = |digits: &[u8]| {
                digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7F))
            };
            let mut numbers = state.split_inclusive(|byte| *byte < 0x80).skip(2).map(decode);
            snapshot.sequences = numbers.next().zip(numbers.next()).map(|(first, last)| first..=last);
        }
        Some(snapshot)
    }

    fn latest(group: &Path) -> Result<Snapshot, String> {
        let numbered = |path: PathBuf| {
            let name = name_of(&path);
            let (term, index) = name.strip_prefix("snap.")?.split_once('.')?;
            Some((term.parse::<u64>().ok()?, index.parse::<u64>().ok()?, path))
        };
        let Some((_, index, path)) = entries(&group.join("snapshots")).filter_map(numbered).max() else {
            return Ok(Snapshot::default());
        };
        let snapshot = Snapshot::parse(&fs::read(&path).unwrap_or_default(), &Checksum::new(&name_of(group)));
        snapshot
            .filter(|snapshot| snapshot.index == index)
            .ok_or_else(|| format!("{} is damaged", path.display()))
    }
}

pub(super) struct Replica {
    /// The stream's name, or [`META`].
    name: String,
    group: PathBuf,
    damage: Option<Damage>,
    contents: Option<Contents>,
}

impl Replica {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub const fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    /// What remains to be compared with the other replicas.
    pub fn contents(&self) -> Option<&Contents> {
        if self.is_damaged() { None } else { self.contents.as_ref() }
    }

    pub fn is_damaged(&self) -> bool {
        self.damage.as_ref().is_some_and(|damage| !damage.may_be_harmless)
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
                self.report(Damage { cause, may_be_harmless: at + 1 == blocks.len() });
            }
        }
        // It is read last, because a running server shortens the log after it has written a snapshot.
        let snapshot = Snapshot::latest(&self.group)?;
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

    /// Checks the records of a stream that must have `sequences`, apart from deleted messages.
    fn check_stream(&mut self, directory: &Path, sequences: RangeInclusive<u64>) {
        let config = configuration(directory);
        if config.is_none() {
            let cause = format!("{} is damaged or missing", directory.join("meta.inf").display());
            self.report(Damage { cause, may_be_harmless: *sequences.end() == 0 });
        }
        let is_bucket = config.is_none_or(|config| config["allow_msg_ttl"] == true);
        let mut spans: Vec<Span> = Vec::new();
        let mut last = 0;
        for block in Block::all(directory) {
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
                    Some(span) if continues && (is_bucket || record.seq == span.last() + 1) => {
                        span.add(&record)
                    }
                    _ => spans.push(Span::of(&record)),
                }
            });
            if let Err(cause) = result {
                self.report(Damage { cause, may_be_harmless: last >= *sequences.end() });
            }
        }
        self.contents = Some(Contents::new(self.name.clone(), sequences, last, spans));
    }
}

/// Reads all replicas in `home`. `applied` gives a stream's sequences if the server is running.
pub(super) fn inspect(home: &Path, applied: &dyn Fn(&str) -> Option<RangeInclusive<u64>>) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for group in
        entries(&home.join(GROUPS)).filter(|group| name_of(group) == META || name_of(group).starts_with("S-"))
    {
        let config = configuration(&group);
        let stream = config.as_ref().and_then(|config| config["metadata"]["stream"].as_str());
        // A group whose stream is unknown counts as part of the assignments, so that everything is rebuilt with it.
        let mut replica =
            Replica { name: stream.unwrap_or(META).to_owned(), group, damage: None, contents: None };
        if config.is_none() {
            replica.report(Damage::possible(format!(
                "{} is damaged or missing",
                replica.group.join("meta.inf").display()
            )));
        }
        match (replica.check_group(), stream) {
            (Err(cause), _) => replica.report(Damage::certain(cause)),
            (Ok(snapshot), Some(stream)) => {
                let sequences = applied(stream).or(snapshot.sequences).unwrap_or(0..=0);
                replica.check_stream(&home.join(STREAMS).join(stream), sequences);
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
pub(super) fn set_aside(home: &Path, replicas: &[Replica], names: &[String]) -> io::Result<PathBuf> {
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

/// The directories that [`set_aside`] has created.
pub(super) fn set_aside_directories(home: &Path) -> Vec<String> {
    let mut all = Vec::from_iter(entries(&home.join(SET_ASIDE)).map(|path| path.display().to_string()));
    all.sort();
    all
}
