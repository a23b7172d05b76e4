//! Tracks what a salvage could not recover, and formats the report.

use super::SalvageReport;
use bytes::Bytes;
use mast_base::model::kinds::{RESOURCE_KINDS, ResourceKind};
use mast_base::model::records::{key_of, parts_of};
use mast_core::store::key::{Key, Space};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub(super) const RETAINED: &str = "retained message";
pub(super) const QUEUED: &str = "queued message";

/// The name that the report uses for the records of each key space.
const SPACES: [(Space, &str); 7] = [
    (Space::Session, "session"),
    (Space::Filter, "subscription"),
    (Space::Cursor, "session position"),
    (Space::Window, "QoS 2 state"),
    (Space::Inbound, "QoS 2 state"),
    (Space::Group, "shared group"),
    (Space::Watermark, "session position"),
];

/// The keys between two intact entries of a table. `None` is the table's start or end.
#[derive(Clone, Debug, Default)]
pub(super) struct Range {
    pub after: Option<Vec<u8>>,
    pub before: Option<Vec<u8>>,
}

impl Range {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.after.as_deref().is_none_or(|after| after < key)
            && self.before.as_deref().is_none_or(|before| key < before)
    }

    fn overlaps(&self, prefix: &[u8]) -> bool {
        self.after.as_deref().is_none_or(|after| after < prefix || after.starts_with(prefix))
            && self.before.as_deref().is_none_or(|before| prefix < before)
    }

    /// The kinds of record that a range of the key table can hold.
    pub fn kinds(&self) -> BTreeSet<&'static str> {
        let spaces = SPACES.iter().filter(|(space, _)| self.overlaps(&[*space as u8])).map(|(_, kind)| *kind);
        let admin = RESOURCE_KINDS.iter().map(|kind| kind.name);
        spaces.chain(admin.filter(|kind| self.overlaps(key_of(kind, &[]).as_bytes()))).collect()
    }

    pub fn describe(&self, name: impl Fn(&[u8]) -> String) -> String {
        match (self.after.as_deref().map(&name), self.before.as_deref().map(&name)) {
            (Some(after), Some(before)) => format!("any between {after} and {before}"),
            (Some(after), None) => format!("any after {after}"),
            (None, Some(before)) => format!("any before {before}"),
            (None, None) => "any that the journal no longer holds".to_owned(),
        }
    }
}

/// The keyed records that neither the checkpoint nor the journal has.
#[derive(Default)]
pub(super) struct LostKeys {
    /// The lost records whose keys are known, each with its value as found, which may be damaged.
    pub named: Vec<(Key, Vec<u8>)>,
    /// The key ranges whose lost records are unknown.
    pub ranges: Vec<Range>,
    /// Admin changes of unknown content may be missing before this sequence.
    pub unknown_before: Option<u64>,
}

/// The kind and name of a keyed record; `None` if the key is invalid.
pub(super) fn identify(key: &[u8]) -> Option<(&'static str, String)> {
    let key = Key::from_bytes(Bytes::copy_from_slice(key))?;
    let (space, tenant, rest) = key.split()?;
    if space == Space::Admin {
        let (kind, name) = parts_of(&key).filter(|(kind, name)| key_of(kind, name) == key)?;
        return Some((ResourceKind::named(kind)?.name, format!("{:?}", name.join("/"))));
    }
    let kind = SPACES.iter().find(|(known, _)| *known == space)?.1;
    // The number of zero-separated parts of the key that name the record.
    let parts = match space {
        Space::Watermark => 0,
        Space::Filter | Space::Group => 2,
        _ => 1,
    };
    let parts = rest.split(|byte| *byte == 0).take(parts);
    let name = String::from_iter(parts.map(|part| format!(" {:?}", String::from_utf8_lossy(part))));
    Some((kind, format!("tenant {}{name}", tenant.escape_debug())))
}

/// The tenant and topic in a key of the retained table.
pub(super) fn identify_retained(key: &[u8]) -> Option<String> {
    let (len, rest) = key.split_first()?;
    let (tenant, topic) = std::str::from_utf8(rest).ok()?.split_at_checked(usize::from(*len))?;
    Some(format!("tenant {} {topic:?}", tenant.escape_debug()))
}

/// The full report of a salvage.
#[derive(Debug, Default)]
pub struct Findings {
    pub(super) report: SalvageReport,
    pub(super) repaired: Vec<String>,
    /// Each access restriction that the salvage added, and how to lift it.
    pub(super) closed: Vec<String>,
    lost: BTreeMap<&'static str, Vec<String>>,
}

impl Findings {
    pub(super) fn lose(&mut self, kind: &'static str, name: String) {
        self.lost.entry(kind).or_default().push(name);
    }

    pub(super) fn into_report(self) -> SalvageReport {
        self.report
    }

    pub const fn commits(&self) -> u64 {
        self.report.commits
    }

    pub fn has_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    pub fn has_closed_access(&self) -> bool {
        !self.closed.is_empty()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.repaired.iter().try_for_each(|place| writeln!(f, "repaired: {place}"))?;
        self.report.damaged.iter().try_for_each(|place| writeln!(f, "damaged: {place}"))?;
        for (first, last) in &self.report.missing {
            writeln!(f, "missing: sequences {first} to {last}")?;
        }
        for (kind, names) in &self.lost {
            names.iter().try_for_each(|name| writeln!(f, "lost: {kind}: {name}"))?;
        }
        self.closed.iter().try_for_each(|text| writeln!(f, "closed: {text}"))?;
        if self.has_losses() { Ok(()) } else { writeln!(f, "nothing was lost") }
    }
}
