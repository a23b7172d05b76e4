//! Rebuilds the index at startup. Messages are added one by one, because a list of a whole segment's messages can be larger
//! than the index's share of memory.

use super::Index;
use super::blocks::Place;
use crate::record::Record;
use crate::sidecar::{IndexFile, Logged, SegmentIndex, indexed, is_history_only};
use mast_core::ids::SessionUid;
use mast_core::time::Wall;
use std::collections::BTreeMap;

/// A topic that a segment names.
struct NamedTopic<'a> {
    tenant: u32,
    name: &'a str,
    /// Its messages up to this sequence are deleted.
    mark: u64,
    /// Its number in the index, or `u32::MAX` until one of its messages is loaded.
    number: u32,
}

impl Index {
    /// Adds a sealed segment's messages at startup. Segments must be loaded in ascending order, so that a moved message
    /// replaces its older copy. Call [`Index::settle`] after the last one.
    pub fn load(&mut self, segment: u64, base: u64, sealed: &SegmentIndex) {
        self.blocks.begin(segment, base, 0);
        let mut topics =
            Vec::from_iter(sealed.topics.iter().map(|(tenant, name)| self.named_topic(tenant, name)));
        for entry in &sealed.entries {
            self.load_entry(segment, entry, &mut topics[entry.topic as usize], &sealed.owners);
        }
        self.finish_segment(sealed.next, sealed.wall);
    }

    /// Adds the messages of the segment that was begun last.
    pub(crate) fn load_file(&mut self, segment: u64, file: &IndexFile<'_>) {
        let mut topics = Vec::with_capacity(file.topic_count());
        topics.extend(file.topics().map(|(tenant, name)| self.named_topic(tenant, name)));
        for (entry, is_history_only) in file.entries() {
            self.load_entry(segment, &entry, &mut topics[entry.topic as usize], &file.owners);
            if is_history_only {
                self.blocks.mark_history_only(entry.seq);
            }
        }
    }

    /// Adds a record of the segment that was begun last, if it belongs in the index.
    pub(crate) fn load_record(&mut self, segment: u64, offset: u64, seq: u64, record: &Record<'_>) {
        let mut owners = BTreeMap::new();
        let Some(view) = indexed(seq, record, &mut owners) else { return };
        let mut topic = self.named_topic(view.tenant, view.message.topic);
        self.load_entry(segment, &Logged::of(view, offset, seq, 0), &mut topic, &owners);
        if is_history_only(view) {
            self.blocks.mark_history_only(seq);
        }
    }

    /// Ends the loading of a segment. `next` is the sequence after its last record, which was written at `wall`.
    pub(crate) fn finish_segment(&mut self, next: u64, wall: Wall) {
        self.blocks.seal();
        if next > 0 {
            self.note_age(wall, next - 1);
        }
    }

    /// Finishes loading.
    pub fn settle(&mut self) {
        self.tenants.settle();
    }

    fn named_topic<'a>(&mut self, tenant: &str, name: &'a str) -> NamedTopic<'a> {
        let slot = self.tenants.slot(tenant);
        let tenant = self.tenants.get(slot);
        let stream_mark = tenant.stream_of(name).map_or(u64::MAX, |at| tenant.streams[at].mark);
        // A message that is remembered as lost must not return, or it would count twice.
        let mark = stream_mark.min(tenant.trimmed).max(tenant.evicted.last_of(name));
        NamedTopic { tenant: slot, name, mark, number: u32::MAX }
    }

    fn load_entry(
        &mut self,
        segment: u64,
        entry: &Logged,
        topic: &mut NamedTopic<'_>,
        owners: &BTreeMap<u64, Vec<SessionUid>>,
    ) {
        let owners = owners.get(&entry.seq);
        let mark = if owners.is_some() { self.tenants.trimmed(topic.tenant) } else { topic.mark };
        if entry.seq <= mark {
            return;
        }
        let evicted = &self.tenants.get(topic.tenant).evicted;
        let mut readers = owners.cloned().unwrap_or_default();
        readers.retain(|reader| !evicted.has_lost(*reader, entry.seq));
        if readers.is_empty() && owners.is_some_and(|owners| !owners.is_empty()) {
            return;
        }
        if owners.is_none() && topic.number == u32::MAX {
            topic.number = self.tenants.topic(topic.tenant, topic.name);
        }
        let place = Place {
            segment,
            offset: entry.offset,
            size: entry.size,
            topic: if owners.is_some() { u32::MAX } else { topic.number },
            spilled: owners.is_some(),
            expires: entry.expires,
        };
        let replaced = if entry.moved {
            self.blocks.relocate(entry.seq, place)
        } else {
            self.blocks.push(entry.seq, &place);
            None
        };
        if let Some(old) = replaced {
            self.account(old.segment, -i64::from(old.size), -1);
        } else {
            match owners {
                Some(_) => self.tenants.spill(topic.tenant, entry.seq, &readers),
                None => self.tenants.load(topic.number, entry.seq),
            }
            self.tenants.account_topic(place.topic, entry.seq, i64::from(entry.size), 1);
            self.tenants.account(topic.tenant, i64::from(entry.size), 1);
        }
        self.account(segment, i64::from(entry.size), 1);
    }
}
