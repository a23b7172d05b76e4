//! Reads one tenant's sessions and messages from a running store, for backups. The calls block.
//!
//! Keys and retained messages are read from the checkpoint file, so a backup first has the maintenance thread write a
//! fresh checkpoint. Queued messages are read from the log.

use super::client::StoreClient;
use super::{history, reader};
use bytes::Bytes;
use mast_base::model::usage;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::Message;
use mast_core::store::key::Key;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::Since;
use mast_core::time::Wall;
use mast_core::transfer::Transfer;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many poll intervals to wait for a checkpoint.
const CHECKPOINT_POLLS: u32 = 6000;
/// A request fails after this many failed checkpoints, or maintenance rounds that left the journal unwritable.
const CHECKPOINT_ATTEMPTS: u64 = 3;

/// An item read from a tenant's log.
#[derive(Clone, Debug)]
pub enum Logged {
    /// A message and, if it is stored only for specific sessions, those sessions.
    Message(Seq, Arc<Message>, Option<Arc<[SessionUid]>>),
    /// This many messages were deleted by a limit, or are damaged.
    Lost(u64),
}

/// A number of messages or records, and their size.
#[derive(Clone, Copy, Debug, Default)]
pub struct Volume {
    count: u64,
    bytes: u64,
}

impl Volume {
    pub const fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes as u64;
    }

    #[must_use]
    pub const fn plus(self, other: Volume) -> Volume {
        Volume { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }

    /// The size if each item takes `overhead` more bytes.
    pub const fn with_overhead(self, overhead: u64) -> u64 {
        self.bytes + self.count * overhead
    }
}

/// A callback that receives each exported item.
pub type Each<'a, T> = &'a mut dyn FnMut(T) -> io::Result<()>;

/// A store that can be backed up.
pub trait Export {
    /// Makes everything that has been acknowledged visible to the other methods. The error is `WriteZero` if the local disk
    /// refuses that.
    fn begin(&self) -> io::Result<()>;

    /// Makes the retained messages at least as new as the sessions that were read so far.
    fn update_retained(&self) -> io::Result<()> {
        Ok(())
    }

    /// The tenants that have sessions or retained messages, but cannot be exported because this node does not know them. A
    /// single node registers all such tenants at startup.
    fn unknown_tenants(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The records of a tenant's sessions and groups, and a position that covers all that they refer to.
    fn sessions(&self, tenant: TenantId) -> io::Result<(Vec<(Key, Bytes)>, Position)>;

    /// Like [`Export::sessions`], without holding all records. They are consistent only if the tenant is closed.
    fn each_session_record(&self, tenant: TenantId, each: Each<'_, (Key, Bytes)>) -> io::Result<Position> {
        let (records, head) = self.sessions(tenant)?;
        records.into_iter().try_for_each(each).map(|()| head)
    }

    /// Passes each retained message to `each`. A topic can recur with a newer value, or with an empty payload if it was
    /// deleted meanwhile.
    fn retained(&self, tenant: TenantId, each: Each<'_, (Seq, Arc<Message>)>) -> io::Result<()>;

    /// Passes to `each` at least the messages up to `head` that `sessions` need, once each and in order within a topic.
    fn logged(
        &self,
        tenant: TenantId,
        sessions: &Transfer,
        head: &Position,
        each: Each<'_, Logged>,
    ) -> io::Result<()>;

    /// Passes to `each` the history of a stream's `filter` from `since` up to `head`, in order within a topic.
    /// Returns the number of damaged messages that it has skipped.
    fn history(
        &self,
        tenant: TenantId,
        filter: &str,
        since: Wall,
        head: &Position,
        each: Each<'_, Arc<Message>>,
    ) -> io::Result<u64>;

    /// The receive time of the newest message that a limit has deleted from the stream with this ID.
    fn evicted(&self, stream: &str) -> io::Result<Wall>;

    /// The usage records of the groups with these names (see [`usage::group_name`]), once each. In a cluster, they are
    /// at least as new as the state bucket's `revision`.
    fn usage(&self, groups: &[String], revision: Seq) -> io::Result<Vec<(Key, Bytes)>>;

    /// Passes all usage records to `each`, roughly the oldest first, until it returns false. A key can recur with a newer
    /// value.
    fn all_usage(&self, each: &mut dyn FnMut(Key, Bytes) -> io::Result<bool>) -> io::Result<()>;
}

pub fn deleted_tenant() -> io::Error {
    io::Error::other("a tenant was deleted meanwhile")
}

impl StoreClient {
    fn name_of(&self, tenant: TenantId) -> io::Result<String> {
        self.shared.registry.load().name(tenant).map(str::to_owned).ok_or_else(deleted_tenant)
    }

    /// Passes the records whose keys start with `prefix` to `each`, until it returns false.
    fn each_key(&self, prefix: &Key, each: &mut dyn FnMut(Key, Bytes) -> io::Result<bool>) -> io::Result<()> {
        let mut after = None;
        loop {
            let page = self.shared.checkpoint.keys_after(prefix, after.as_ref()).map_err(io::Error::other)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            for (key, value) in page {
                if !each(key, value)? {
                    return Ok(());
                }
            }
        }
    }
}

impl Export for StoreClient {
    fn evicted(&self, stream: &str) -> io::Result<Wall> {
        Ok(self.history_use().get(stream).map(|usage| usage.evicted).unwrap_or_default())
    }

    fn usage(&self, groups: &[String], _: Seq) -> io::Result<Vec<(Key, Bytes)>> {
        let mut records = Vec::new();
        for group in groups {
            self.each_key(&usage::key_prefix(Some(group)), &mut |key, value| {
                records.push((key, value));
                Ok(true)
            })?;
        }
        Ok(records)
    }

    fn all_usage(&self, each: &mut dyn FnMut(Key, Bytes) -> io::Result<bool>) -> io::Result<()> {
        self.each_key(&usage::key_prefix(None), each)
    }

    fn begin(&self) -> io::Result<()> {
        let request = self.shared.checkpoints_requested.fetch_add(1, Ordering::AcqRel) + 1;
        let counters = &self.shared.counters;
        let counts = || {
            [&counters.checkpoint_failures, &counters.maintenance_rounds].map(|n| n.load(Ordering::Relaxed))
        };
        let [failure_limit, round_limit] = counts().map(|count| count + CHECKPOINT_ATTEMPTS);
        let failed = |reason: &str| {
            let text = format!("the store cannot write a checkpoint: {reason}");
            Err(io::Error::new(io::ErrorKind::WriteZero, text))
        };
        for _ in 0..CHECKPOINT_POLLS {
            self.wake_maintenance();
            std::thread::sleep(POLL_INTERVAL);
            let [failures, rounds] = counts();
            if self.shared.checkpoints_served.load(Ordering::Acquire) >= request {
                return Ok(());
            } else if failures >= failure_limit {
                return failed(&self.shared.checkpoint_failure.load());
            } else if rounds >= round_limit && self.shared.broken.load(Ordering::Relaxed) {
                return failed(self.health().reason.as_deref().unwrap_or("the journal cannot be written"));
            }
        }
        let reason = self.health().reason.unwrap_or_else(|| "timed out".to_owned());
        Err(io::Error::other(format!("the store cannot write a checkpoint: {reason}")))
    }

    fn sessions(&self, tenant: TenantId) -> io::Result<(Vec<(Key, Bytes)>, Position)> {
        let read = self.shared.checkpoint.keys(&self.name_of(tenant)?, &Transfer::SPACES);
        read.map(|(records, covers)| (records, Position::from_iter([covers]))).map_err(io::Error::other)
    }

    fn each_session_record(&self, tenant: TenantId, each: Each<'_, (Key, Bytes)>) -> io::Result<Position> {
        let name = self.name_of(tenant)?;
        for space in Transfer::SPACES {
            self.each_key(&Key::new(space, &name, &[]), &mut |key, value| each((key, value)).map(|()| true))?;
        }
        Ok(self.log_end())
    }

    fn retained(&self, tenant: TenantId, each: Each<'_, (Seq, Arc<Message>)>) -> io::Result<()> {
        let name = self.name_of(tenant)?;
        let mut after = String::new();
        loop {
            let page =
                self.shared.checkpoint.retained_after(tenant, &name, &after).map_err(io::Error::other)?;
            let Some((_, last)) = page.last() else { return Ok(()) };
            after = last.topic().to_owned();
            page.into_iter().try_for_each(&mut *each)?;
        }
    }

    fn history(
        &self,
        tenant: TenantId,
        filter: &str,
        since: Wall,
        head: &Position,
        each: Each<'_, Arc<Message>>,
    ) -> io::Result<u64> {
        let since = Since::of(since);
        let mut after = history::begins_after(&self.shared.index(), tenant, filter).unwrap_or(0);
        let mut damaged = 0;
        let upto = head.get(Partition(0)).0;
        while after < upto {
            let page = history::page(&self.shared, &history::read_of(tenant, filter, after), since, upto);
            let page = page.map_err(|_| io::Error::other("the log cannot be read"))?;
            after = page.upto.get(Partition(0)).0;
            damaged += page.lost.len() as u64;
            page.entries.into_iter().try_for_each(|entry| each(entry.message))?;
        }
        // An index that has lost entries omits messages without a trace.
        if self.shared.index().has_failed() {
            return Err(io::Error::other("the log's index cannot be read"));
        }
        Ok(damaged)
    }

    fn logged(
        &self,
        tenant: TenantId,
        sessions: &Transfer,
        head: &Position,
        each: Each<'_, Logged>,
    ) -> io::Result<()> {
        let (Some(mut after), upto) = (sessions.oldest(), head.get(Partition(0))) else { return Ok(()) };
        while after < upto {
            let page;
            (page, after) = reader::everything(&self.shared, tenant, after, upto).map_err(|_| {
                io::Error::other(self.health().reason.unwrap_or("the log cannot be read".into()))
            })?;
            page.into_iter().try_for_each(&mut *each)?;
        }
        Ok(())
    }
}
