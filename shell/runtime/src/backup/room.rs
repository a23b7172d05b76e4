//! Decides whether a backup fits into a store, before a restore deletes anything.

use super::file::Frame;
use crate::store_handle::StoreHandle;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_store::checkpoint_usage::{entry_bytes, retained_bytes};
use mast_store::export::{Logged, Volume};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For how many intervals a load waits for the store to free space. A single node does that every five seconds.
const MAX_POLLS: u32 = 300;
/// The memory that loading a session's record takes besides its bytes.
const MEMORY_PER_RECORD: u64 = 120;

/// What the contents of a backup take.
#[derive(Debug, Default)]
pub struct Demand {
    /// Queued messages and history.
    logged: Volume,
    retained: Volume,
    records: Volume,
    /// The bytes of the retained messages and the records in a single node's checkpoint.
    checkpointed: u64,
    largest: Option<Arc<Message>>,
    with_longest_topic: Option<Arc<Message>>,
}

/// In tenths, rounded up.
pub fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", (bytes as f64 * 10.0 / f64::from(1 << 20)).ceil() / 10.0)
}

/// Waits until `has_room` holds. Returns false if that takes too long.
pub(super) fn wait_until(mut has_room: impl FnMut() -> bool) -> bool {
    for _ in 0..MAX_POLLS {
        if has_room() {
            return true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    false
}

impl Demand {
    /// Takes each frame of the backup.
    pub fn follow(&mut self, frame: &Frame) {
        let (volume, message) = match frame {
            Frame::History(message) | Frame::Logged(Logged::Message(_, message, _)) => {
                (&mut self.logged, message)
            }
            Frame::Retained(_, message) => {
                self.checkpointed += retained_bytes(message);
                (&mut self.retained, message)
            }
            Frame::Record(key, value) => {
                let length = key.as_bytes().len() + value.len();
                self.checkpointed += entry_bytes(length);
                return self.records.add(length);
            }
            Frame::Manifest(_) | Frame::Object(..) | Frame::Tenant(_) | Frame::Logged(Logged::Lost(_)) => {
                return;
            }
        };
        volume.add(message.stored_size());
        if self.largest.as_ref().is_none_or(|largest| largest.stored_size() < message.stored_size()) {
            self.largest = Some(Arc::clone(message));
        }
        if self
            .with_longest_topic
            .as_ref()
            .is_none_or(|longest| longest.topic().len() < message.topic().len())
        {
            self.with_longest_topic = Some(Arc::clone(message));
        }
    }

    /// An estimate of the least memory that the load needs. Messages pass through, but it indexes the sessions.
    pub const fn memory(&self) -> u64 {
        self.records.with_overhead(MEMORY_PER_RECORD)
    }

    /// The bytes that the store lacks, once the data of the `replaced` tenants is gone. It blocks.
    fn shortfall(&self, store: &StoreHandle, replaced: &[TenantId]) -> io::Result<u64> {
        match store {
            StoreHandle::Own(store) => Ok(store.shortfall(replaced, self.logged, self.checkpointed)),
            StoreHandle::Shared(store) => {
                store.shortfall(replaced, self.logged, self.retained.plus(self.records))
            }
        }
    }

    fn check_messages(&self, store: &StoreHandle) -> io::Result<()> {
        let can_store = |message: &Arc<Message>| match store {
            StoreHandle::Own(store) => store.can_store(message),
            StoreHandle::Shared(store) => store.can_store(message),
        };
        match [&self.largest, &self.with_longest_topic]
            .into_iter()
            .flatten()
            .find(|message| !can_store(message))
        {
            Some(message) => Err(io::Error::other(format!(
                "a message of {} bytes on the topic {:.200} is too large for this store; raise mqtt.max_packet_size",
                message.stored_size(),
                message.topic().escape_debug().to_string()
            ))),
            None => Ok(()),
        }
    }

    /// Fails unless the backup fits into a store that frees the space of the `replaced` tenants first. It blocks.
    pub fn check(&self, store: &StoreHandle, replaced: &[TenantId]) -> io::Result<()> {
        self.check_messages(store)?;
        let advice = match store {
            StoreHandle::Own(_) => {
                "raise store.max_bytes, make room on the data disk, or restore while the broker is stopped"
            }
            StoreHandle::Shared(_) => "raise cluster.max_bytes",
        };
        match self.shortfall(store, replaced)? {
            0 => Ok(()),
            bytes => Err(io::Error::other(format!(
                "the store lacks {} for this backup; {advice}",
                mebibytes(bytes)
            ))),
        }
    }

    /// Like [`Demand::check`] for a stopped single node, which frees no space before its next start. Its store must be open without
    /// its limit, which is `max_bytes`.
    pub fn check_stopped(
        &self,
        store: &StoreHandle,
        replaced: &[TenantId],
        max_bytes: u64,
    ) -> io::Result<()> {
        let StoreHandle::Own(own) = store else { return self.check(store, replaced) };
        self.check_messages(store)?;
        let excess = own.size_after(replaced, self.logged, self.checkpointed).saturating_sub(max_bytes);
        if excess > 0 {
            let text =
                format!("the store lacks {} for this backup; raise store.max_bytes", mebibytes(excess));
            return Err(io::Error::other(text));
        }
        // These pass through the journal too.
        let keyed = self.retained.plus(self.records);
        match own.shortfall(&[], self.logged.plus(keyed), self.checkpointed) {
            0 => Ok(()),
            bytes => Err(io::Error::other(format!(
                "the data disk lacks {} for this backup, because the old data stays until the next start; make room on it",
                mebibytes(bytes)
            ))),
        }
    }

    /// Waits for a while until the store has freed the space of the data that was deleted. The load may still fit afterwards.
    pub fn await_room(&self, store: &StoreHandle) {
        wait_until(|| self.shortfall(store, &[]).is_ok_and(|bytes| bytes == 0));
    }
}
