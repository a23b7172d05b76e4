//! Tells an unknown file layout from damage. The layout is private to nats-server, and any release series may change it.

use super::files::Replica;
use super::verdict::META;
use std::collections::BTreeSet;

const TESTED_SERIES: &str = "2.15.";

pub(super) fn warn_if_untested(version: &str) {
    if !version.starts_with(TESTED_SERIES) {
        mast_base::warn!(
            version,
            "mast has not been tested with this nats-server, and will not rebuild its damaged replicas"
        );
    }
}

/// Discards the findings in the files of an untested server. Returns the streams that mast cannot judge.
pub(super) fn unverified_streams(version: &str, replicas: &mut [Replica]) -> BTreeSet<String> {
    let is_tested = version.starts_with(TESTED_SERIES);
    let mut unknown = BTreeSet::new();
    if !is_tested && replicas.is_empty() {
        unknown.insert(META.to_owned());
    }
    for replica in replicas {
        if !is_tested && replica.damage().is_some() {
            replica.mark_unknown_layout();
        }
        if replica.has_unknown_layout() {
            unknown.insert(replica.name().to_owned());
        }
    }
    unknown
}

/// Describes the unverified streams, if there are any.
pub(super) fn describe(version: &str, streams: &BTreeSet<String>) -> Option<String> {
    if streams.is_empty() {
        return None;
    }
    Some(format!(
        "the files of {} are unverified: mast does not know their layout in nats-server {version}; upgrade mast",
        Vec::from_iter(streams.iter().cloned()).join(", ")
    ))
}
