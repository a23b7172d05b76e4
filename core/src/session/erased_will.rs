//! Removes an erased will from a stored session record.

use crate::erasure::{Erasure, is_covered};
use crate::session::holder;
use crate::session::record::SessionRecord;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A session record of the same size, without the content of its will. `None` unless a filter selects the will's topic.
/// A session that holds a delayed publish is selected as that message would be.
#[must_use]
pub fn blank_will(erasures: &[Erasure], client_id: &str, stored: &[u8]) -> Option<Vec<u8>> {
    let mut record = SessionRecord::decode(stored)?;
    let will = record.will.as_mut()?;
    let is_selected = match record.away_since {
        Some(since) if holder::is_holder(client_id) => {
            holder::is_erased(erasures, client_id, &will.topic, since)
        }
        Some(_) | None => is_covered(erasures, &will.topic, &[]),
    };
    if !is_selected {
        return None;
    }
    will.payload = alloc::vec![0; will.props.len() + will.payload.len()].into();
    will.props = Box::default();
    let blanked = record.encode();
    // The record of an earlier release may encode to another size.
    Some(if blanked.len() == stored.len() { blanked.to_vec() } else { alloc::vec![0; stored.len()] })
}
