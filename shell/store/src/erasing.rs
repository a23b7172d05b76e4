//! Removes the content of [erased messages](mast_core::erasure) from the store's files.
//!
//! A *pass* starts a new segment in a new file, and then copies each earlier segment that needs it, with blanks in place of
//! the erased messages. All records keep their offsets, so the index stays valid, and a rename replaces the file atomically.
//! Last, it copies the checkpoint, whose free pages hold former values.

use super::files::File;
use super::record::{self, Group, GroupWriter, Record, decode};
use super::segment::{HEADER, SegmentHeader, name, read_segment_header, walk_file};
use super::shared::Shared;
use mast_base::model::erasure::ErasureObject;
use mast_base::model::records::key_of;
use mast_base::sync::lock;
use mast_core::erased_will::blank_will;
use mast_core::erasure::{Erasure, blank, is_covered};
use mast_core::store::key::{Key, Space};
use mast_core::store::needs::LogNeeds;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// Startup deletes files with the prefix of a spare.
const COPY: &str = "spare-erasing";
const BUFFER_BYTES: usize = 256 << 10;

/// What a pass needs from the store's other threads.
#[derive(Default)]
pub(super) struct Requests {
    next: Mutex<Option<Pass>>,
    wants_segment: AtomicBool,
}

impl Requests {
    /// Replaces a pass that has not begun.
    pub fn add(&self, objects: &[ErasureObject]) -> oneshot::Receiver<Result<(), String>> {
        let (result, receiver) = oneshot::channel();
        let mut pass = Pass {
            erasures: BTreeMap::new(),
            sessions: BTreeSet::new(),
            alarms: BTreeMap::new(),
            segments: Vec::new(),
            head: 0,
            damaged: None,
            result,
        };
        for object in objects {
            pass.erasures.entry(object.tenant.clone()).or_default().push(object.erasure());
            let record = object
                .client
                .as_ref()
                .map(|client| Key::new(Space::Session, &object.tenant, &[client.as_bytes()]));
            pass.sessions.extend(record.map(|key| key.as_bytes().to_vec()));
            let key = key_of("alarms", std::slice::from_ref(&object.tenant));
            let empty = serde_json::json!({ "tenant": object.tenant, "alarms": [] });
            pass.alarms.insert(key.as_bytes().to_vec(), empty.to_string());
        }
        *lock(&self.next) = Some(pass);
        receiver
    }

    pub fn take_pass(&self) -> Option<Pass> {
        lock(&self.next).take()
    }

    /// Whether the writer has to start a new segment.
    pub fn take_segment_request(&self) -> bool {
        self.wants_segment.swap(false, Ordering::Relaxed)
    }
}

pub(super) struct Pass {
    /// By tenant.
    erasures: BTreeMap<String, Vec<Erasure>>,
    /// The keys of the erased clients' session records, which hold their wills.
    sessions: BTreeSet<Vec<u8>>,
    /// The keys of the tenants' alarm histories, which can quote messages, each with the JSON of an empty one. The checkpoint
    /// has the current history, but a salvage may load the journal's, so its blank has to be readable.
    alarms: BTreeMap<Vec<u8>, String>,
    /// Those that are left, in ascending order.
    segments: Vec<u64>,
    /// The end of the log when the pass began.
    head: u64,
    /// A segment that could not be read. The pass handles the others, and then fails.
    damaged: Option<u64>,
    result: oneshot::Sender<Result<(), String>>,
}

impl Pass {
    /// No file may be recycled from now on, until the pass ends.
    pub fn begin(&mut self, shared: &Shared) -> io::Result<()> {
        self.head = shared.head.load(Ordering::Acquire);
        let spare = shared.spare().take();
        spare.map_or(Ok(()), |spare| shared.files.remove(&spare.name))?;
        shared.erasing.wants_segment.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Call this once the writer has handled the request for a new segment. `active` was the last one before that.
    pub fn list_segments(&mut self, shared: &Shared, active: u64) -> io::Result<()> {
        self.segments =
            shared.index().segments.iter().filter(|(_, segment)| segment.sealed).map(|(id, _)| *id).collect();
        if self.segments.contains(&active) {
            Ok(())
        } else {
            Err(io::Error::other("cannot start a new journal segment"))
        }
    }

    /// Whether these reports have let go of the backlogs that were discarded before the pass began.
    pub fn is_released_by(&self, round: &[LogNeeds]) -> bool {
        !round.iter().any(|report| report.has_discarded_upto(self.head))
    }

    pub fn finish(self, result: Result<(), String>) {
        let damage = self.damaged.map_or(Ok(()), |id| Err(format!("{} is damaged", name(id))));
        self.result.send(result.and(damage)).unwrap_or_default();
    }

    /// A record's body without its erased content. `None` if it has none. Messages that the tenant's readers no longer need
    /// count too, because they include the erased client's queue.
    pub fn blanked(&self, body: &[u8], is_live: impl FnOnce() -> bool) -> Option<Vec<u8>> {
        match decode(body)? {
            Record::Append(view) => {
                let is_selected =
                    is_covered(self.erasures.get(view.tenant)?, view.message.topic, view.message.props);
                if !is_selected && (view.retain || is_live()) {
                    return None;
                }
                Some(record::with_content(body, &view, &*blank(&view.message)?))
            }
            Record::Put { key, value }
                if self.sessions.contains(key) && value.iter().any(|byte| *byte != 0) =>
            {
                Some([&body[..body.len() - value.len()], &vec![0; value.len()]].concat())
            }
            // A former session record holds a copy of a will that has been published. The checkpoint has the current one.
            Record::Put { key, value } if key.first() == Some(&(Space::Session as u8)) => {
                let key = Key::from_bytes(key.to_vec().into())?;
                let (_, tenant, client_id) = key.split()?;
                let client_id = std::str::from_utf8(client_id).ok()?;
                let blanked = blank_will(self.erasures.get(tenant)?, client_id, value)?;
                (blanked != value).then(|| [&body[..body.len() - value.len()], blanked.as_slice()].concat())
            }
            Record::Put { key, value } => {
                let empty = self.alarms.get(key)?.as_bytes();
                let (_format, json) = value.split_first()?;
                let padding = vec![b' '; json.len().checked_sub(empty.len())?];
                let blanked = [&body[..body.len() - json.len()], empty, padding.as_slice()].concat();
                (blanked != body).then_some(blanked)
            }
            Record::Delete { .. } => None,
        }
    }

    fn bodies<'a>(
        &self,
        shared: &Shared,
        group: &Group<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Vec<u8>>)> {
        group.bodies().zip(group.parts()).map(move |((_, body), (_, seq, _))| {
            (
                body,
                self.blanked(body, || {
                    let index = shared.index();
                    index.blocks.get(seq).is_some() || index.has_failed()
                }),
            )
        })
    }

    /// Handles one segment. Returns true if none is left.
    pub fn step(&mut self, shared: &Shared) -> io::Result<bool> {
        let Some(id) = self.segments.pop() else { return Ok(true) };
        let found =
            shared.index().segments.get(&id).map(|segment| (segment.file.clone(), segment.end, segment.next));
        let Some((file, end, next)) = found else { return Ok(false) };
        // A restart would otherwise load the blanked session records and retained messages.
        if next > shared.covers.load(Ordering::Acquire) + 1 {
            return Err(io::Error::other("the checkpoint is behind the journal"));
        }
        let Ok(header) = read_segment_header(&*file)? else {
            self.damaged = Some(id);
            return Ok(false);
        };
        let mut has_erased = false;
        let walked = walk_file(&*file, &header, Some(end), |group| {
            has_erased = has_erased || self.bodies(shared, group).any(|(_, blanked)| blanked.is_some());
        })?;
        if walked.end != end {
            self.damaged = Some(id);
            return Ok(false);
        }
        if has_erased || has_old_content(&*file, end)? {
            let copy = shared.files.create(COPY)?;
            self.copy(shared, &*file, &header, end, &*copy)
                .inspect_err(|_| shared.files.remove(COPY).unwrap_or_default())?;
            shared.files.rename(COPY, &name(id))?;
            if let Some(segment) = shared.index().segments.get_mut(&id) {
                segment.file = copy;
            }
            shared.files.sync_dir()?;
        }
        Ok(false)
    }

    fn copy(
        &self,
        shared: &Shared,
        file: &dyn File,
        header: &SegmentHeader,
        end: u64,
        copy: &dyn File,
    ) -> io::Result<()> {
        copy.preallocate(file.len()?)?;
        let mut buffer = vec![0; HEADER as usize];
        file.read_at(&mut buffer, 0)?;
        let mut offset = 0;
        let mut result = Ok(());
        walk_file(file, header, Some(end), |group| {
            if result.is_err() {
                return;
            }
            let mut writer = GroupWriter::begin(&mut buffer, header.salt, offset);
            self.bodies(shared, group)
                .for_each(|(body, blanked)| writer.copy(blanked.as_deref().unwrap_or(body)));
            writer.finish(group.header.first, group.header.synced, group.header.wall);
            if buffer.len() >= BUFFER_BYTES {
                result = copy.write_at(&buffer, offset);
                offset += buffer.len() as u64;
                buffer.clear();
            }
        })?;
        result?;
        if offset + buffer.len() as u64 != end {
            return Err(io::Error::other(format!("the copy of {} is incomplete", name(header.id))));
        }
        copy.write_at(&buffer, offset)?;
        copy.sync_data()
    }
}

/// Whether a file has anything after `end`, as a recycled one does.
fn has_old_content(file: &dyn File, end: u64) -> io::Result<bool> {
    let len = file.len()?;
    let zeros = vec![0; BUFFER_BYTES];
    let mut buffer = zeros.clone();
    for offset in (end..len).step_by(BUFFER_BYTES) {
        file.read_at(&mut buffer[..(len - offset).min(BUFFER_BYTES as u64) as usize], offset)?;
        if buffer != zeros {
            return Ok(true);
        }
    }
    Ok(false)
}
