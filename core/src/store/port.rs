//! Commits, their announcements and the restored records. The core emits requests as effects and receives responses as inputs;
//! it never accesses a file or a stream. [`super::read`] has the reads.

use super::key::Key;
use super::position::{Partition, Position, Seq};
use crate::ids::SessionUid;
use crate::message::Message;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// A deletion with more bytes of properties than this counts as an ordinary message.
const MAX_DELETION_PROPS: usize = 1024;

/// How durable a commit must be before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// In the memory of the store: lost when the process ends.
    Memory,
    /// Written but not synced: survives a process crash, but not a power failure.
    Stored,
    /// Written and synced to stable storage.
    #[default]
    Synced,
}

/// One part of a commit. A commit is atomic, and its parts apply in order.
#[derive(Clone, Debug)]
pub enum Write {
    /// Append a message.
    Append(Append),
    /// Set a key. Its new revision is the sequence of the commit's record.
    Put {
        /// The key.
        key: Key,
        /// New value.
        value: Bytes,
        /// Condition; a failed one refuses the whole commit.
        expect: Expect,
    },
    /// Delete a key. Deleting an absent key succeeds.
    Delete {
        /// The key.
        key: Key,
        /// Condition; a failed one refuses the whole commit.
        expect: Expect,
    },
    /// Change nothing, but refuse the whole commit unless the condition holds. This makes a session's writes conditional on
    /// its ownership.
    Check {
        /// The key.
        key: Key,
        /// Condition.
        expect: Expect,
    },
}

/// A message to append.
#[derive(Clone, Debug)]
pub struct Append {
    /// The message, including its tenant and topic.
    pub message: Arc<Message>,
    /// The partition that the topic belongs to.
    pub partition: Partition,
    /// Store it in the log, where sessions read it by cursor.
    pub log: bool,
    /// Make it the topic's retained message; an empty payload removes it [MQTT-3.3.1-6].
    pub retain: bool,
    /// If set, only these sessions can read it (a slow consumer's overflow). The embedded store keeps it across a restart
    /// only if `log` is off, which is how imported queues are written.
    pub spill: Option<Arc<[SessionUid]>>,
}

impl Append {
    /// Makes it only update the retained value, because subscribers already have the message.
    pub(crate) fn mark_delivered(&mut self) {
        self.log = false;
        self.spill = Some(Arc::from([]));
    }

    /// Whether it removes a retained message, and is small enough for the reserve of a full store.
    #[inline]
    #[must_use]
    pub fn is_retained_deletion(&self) -> bool {
        self.retain
            && self.message.payload().is_empty()
            && self.spill_readers().is_none()
            && self.message.props().len() <= MAX_DELETION_PROPS
    }

    /// The sessions that it is stored for, if it is a spill that any can read.
    #[must_use]
    pub fn spill_readers(&self) -> Option<&[SessionUid]> {
        self.spill.as_deref().filter(|readers| self.log || !readers.is_empty())
    }
}

/// A condition on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    Any,
    /// The key does not exist.
    Absent,
    /// The key exists and its last write has this revision.
    Revision(Seq),
}

/// The outcome of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitResult {
    /// Applied with the requested durability.
    Done {
        /// Sequence of the commit's last part; parts are numbered consecutively up to it (checks take no number).
        last: Seq,
    },
    /// Not applied, and never will be.
    Refused(Refusal),
    /// No response arrived before the deadline. The commit may have been applied.
    Unknown,
}

/// Why a commit or read was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A condition failed.
    Conflict {
        /// Index of the failed part in the commit.
        part: u32,
        /// The key's current revision; `None` if it is absent.
        current: Option<Seq>,
    },
    /// No space, or a quota of the store is used up: MQTT 0x97.
    Full,
    /// The store cannot write at present (read-only, failed sync, no leader): MQTT 0x80.
    Unavailable,
    /// The commit exceeds the store's maximum size.
    TooLarge,
}

/// Announces commits that contain appends or shared records to every shard of a node, in sequence order, once they are
/// durable. Delivery to subscribers starts from this event, not from the PUBLISH.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Partition of all entries.
    pub partition: Partition,
    /// The appended messages, in ascending order.
    pub entries: Vec<CommittedEntry>,
    /// Changes to shared keys ([`super::key::Space::is_shared`]). Always empty for the embedded store, which has one node.
    ///
    /// Their sequences ascend, except in a batch from the state bucket: a key that was moved there keeps its revision, so it
    /// can follow newer records and repeat an earlier announcement. Such a batch must have no entries.
    pub records: Vec<CommittedRecord>,
    /// Everything up to this sequence has been announced, so a reader at it has caught up.
    pub upto: Seq,
}

/// One appended message.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The log sequence.
    pub seq: Seq,
    /// The message and how it was stored.
    pub append: Append,
}

/// One key that was set or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedRecord {
    /// Sequence of the write: the key's revision.
    pub seq: Seq,
    /// The key.
    pub key: Key,
    /// Its value; `None` = removed.
    pub value: Option<Bytes>,
}

/// A record that the store held when it was opened. A cluster store restores only the shared keys
/// ([`super::key::Space::is_shared`]).
#[derive(Clone, Debug)]
pub enum Restored {
    /// A key.
    Key {
        /// The key.
        key: Key,
        /// Its value.
        value: Bytes,
        /// Sequence of its last write.
        revision: Seq,
    },
    /// A retained message.
    Retained {
        /// Partition.
        partition: Partition,
        /// Sequence.
        seq: Seq,
        /// The message. Its payload is never empty.
        message: Arc<Message>,
    },
    /// The last record: everything has been restored.
    End {
        /// The last committed sequence of each partition.
        head: Position,
    },
}
