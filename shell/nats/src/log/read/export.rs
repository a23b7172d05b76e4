//! Reads a tenant's sessions and messages for a backup. A cluster has no snapshot: each session is read as of one moment,
//! and the log after all of them.

mod undelivered;

use self::undelivered::Undelivered;
use super::backlog::{self, Reader};
use super::history::Selection;
use super::sessions::key_of;
use crate::NatsClient;
use crate::api::ApiError;
use crate::log::streams::scan::Scan;
use crate::log::write::{outbox, space};
use crate::log::{Log, retained};
use crate::wire::Stored;
use bytes::Bytes;
use mast_base::model::usage;
use mast_core::history::is_since;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::store::key::Key;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::Append;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogFilter, LogRead};
use mast_core::tenant::registry::OWN;
use mast_core::time::Wall;
use mast_core::transfer::Transfer;
use mast_store::export::{Each, Export, Logged, Volume, deleted_tenant};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for one step.
const TIMEOUT: Duration = Duration::from_secs(45);
/// Sessions, filters or in-flight messages that are read together. Each filter may hold a chunk of its queue in memory.
const BATCH: usize = 64;

/// Runs one read of the export, for at most [`TIMEOUT`].
async fn step<T>(work: impl Future<Output = Result<T, ApiError>>) -> io::Result<T> {
    let result = tokio::time::timeout(TIMEOUT, work).await.unwrap_or(Err(ApiError::Silence));
    result.map_err(|error| io::Error::other(format!("the cores did not complete a read: {error}")))
}

fn read_of<'a>(tenant: TenantId, filters: impl Iterator<Item = (&'a str, Seq)>) -> LogRead {
    let filters = filters
        .map(|(filter, start)| LogFilter { filter: filter.into(), start: [start].into_iter().collect() });
    LogRead {
        tenant,
        filters: filters.collect(),
        spill_of: None,
        after: Position::start(),
        max_entries: u32::MAX,
        max_bytes: u32::MAX,
        now: LogRead::WITH_EXPIRED,
    }
}

impl Log {
    /// The subjects of the usage records whose group name matches `group`.
    fn usage_subject(&self, group: &str) -> String {
        self.names().in_state(&format!("clients.{OWN}.{group}.window.*"))
    }

    fn usage_record(&self, stored: Stored) -> Option<(Key, Bytes)> {
        let key = key_of(&self.names().state, &stored)?;
        (usage::is_key(key.as_bytes()) && !stored.is_removal()).then_some((key, stored.body))
    }

    async fn all_keys(&self, subject: String) -> io::Result<BTreeMap<Key, Bytes>> {
        let mut scan = Scan::keys(&self.reads.state, self.names().in_state(&subject));
        let mut keys = BTreeMap::new();
        while let Some(page) = step(scan.next()).await? {
            self.apply_keys(&mut keys, page);
        }
        Ok(keys)
    }

    fn apply_keys(&self, keys: &mut BTreeMap<Key, Bytes>, page: impl IntoIterator<Item = Stored>) {
        for stored in page {
            match key_of(&self.names().state, &stored) {
                Some(key) if stored.is_removal() => drop(keys.remove(&key)),
                Some(key) => drop(keys.insert(key, stored.body)),
                None => {}
            }
        }
    }

    /// The names of the tenants that have sessions or retained messages.
    async fn tenants_with_data(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::from_iter(self.quotas.retained_usage.tenant_names());
        let mut scan = Scan::keys(&self.reads.state, self.names().in_state("sessions.>"));
        while let Some(page) = step(scan.next()).await? {
            for stored in page.iter().filter(|stored| !stored.is_removal()) {
                if let Some(key) = key_of(&self.names().state, stored)
                    && let Some((_, tenant, _)) = key.split()
                {
                    names.insert(tenant.to_owned());
                }
            }
        }
        Ok(names)
    }

    async fn export_sessions(&self, tenant: &str) -> io::Result<(Vec<(Key, Bytes)>, Position)> {
        // Groups come first: a delivery leaves a group's cursor only after it has entered the member's.
        let mut records = self.all_keys(format!("meta.{tenant}.*.group.*")).await?;
        let sessions = Vec::from_iter(self.all_keys(format!("sessions.{tenant}.>")).await?.into_keys());
        if sessions.is_empty() {
            return Ok((records.into_iter().collect(), self.head()));
        }
        let revision = step(self.state_barrier()).await?;
        for sessions in sessions.chunks(BATCH) {
            let clients = sessions.iter().filter_map(|key| std::str::from_utf8(key.split()?.2).ok());
            let subjects = Vec::from_iter(
                clients.filter_map(|client| self.names().state.client(tenant, client)).flatten(),
            );
            let mut found = step(self.keys(&subjects, revision)).await?;
            let anchor = self.names().state.fence(self.node());
            step(super::cursor_pages::apply(&self.reads, &mut found, &anchor, revision)).await?;
            self.apply_keys(&mut records, found.into_values());
        }
        // A stored QoS 2 packet ID must not come without its message.
        step(async { outbox::sweep(self, 0, self.state_barrier().await?).await }).await?;
        step(self.barriers.wait()).await?;
        Ok((records.into_iter().collect(), self.head()))
    }

    async fn export_retained(&self, tenant: TenantId, each: Each<'_, (Seq, Arc<Message>)>) -> io::Result<()> {
        let token = self.token(tenant).map_err(|_| deleted_tenant())?;
        let subject = self.names().retained(&token, ALL_TOPICS).ok_or_else(deleted_tenant)?;
        let mut scan = Scan::keys(&self.reads.retained, subject);
        while let Some(page) = step(scan.next()).await? {
            let entries = page.iter().filter_map(|stored| retained::entry(tenant, stored));
            entries.map(|entry| (entry.seq, entry.message)).try_for_each(&mut *each)?;
        }
        Ok(())
    }
}

impl NatsClient {
    pub(in crate::log) fn run<T>(&self, work: impl AsyncFnOnce(&Log) -> io::Result<T>) -> io::Result<T> {
        self.runtime.block_on(work(self.log()))
    }

    /// Measures the store, and returns the bytes that it lacks for a backup's messages and keys. It blocks.
    pub fn shortfall(&self, replaced: &[TenantId], logged: Volume, keyed: Volume) -> io::Result<u64> {
        self.run(async |log| {
            step(space::measure(log)).await?;
            Ok(log.shortfall(replaced, logged, keyed))
        })
    }

    /// Whether a message of a backup is small enough for NATS.
    pub fn can_store(&self, message: &Arc<Message>) -> bool {
        let message = Arc::clone(message);
        self.log()
            .fits(OWN, &Append { message, partition: Partition(0), log: true, retain: false, spill: None })
    }
}

impl Export for NatsClient {
    fn evicted(&self, stream: &str) -> io::Result<Wall> {
        self.run(async |log| {
            Ok(step(log.history_use()).await?.get(stream).map(|usage| usage.evicted).unwrap_or_default())
        })
    }

    fn usage(&self, groups: &[String], revision: Seq) -> io::Result<Vec<(Key, Bytes)>> {
        self.run(async |log| {
            let subjects = Vec::from_iter(groups.iter().map(|group| log.usage_subject(group)));
            let found = step(log.keys(&subjects, revision.0)).await?;
            Ok(found.into_values().filter_map(|stored| log.usage_record(stored)).collect())
        })
    }

    fn all_usage(&self, each: &mut dyn FnMut(Key, Bytes) -> io::Result<bool>) -> io::Result<()> {
        self.run(async |log| {
            let mut scan = Scan::keys(&log.reads.state, log.usage_subject("*"));
            while let Some(page) = step(scan.next()).await? {
                for (key, value) in page.into_iter().filter_map(|stored| log.usage_record(stored)) {
                    if !each(key, value)? {
                        return Ok(());
                    }
                }
            }
            Ok(())
        })
    }

    fn begin(&self) -> io::Result<()> {
        self.run(async |log| {
            step(log.barriers.wait()).await?;
            step(crate::log::retained::copier::copy(log)).await
        })
    }

    fn update_retained(&self) -> io::Result<()> {
        self.run(async |log| step(async { outbox::sweep(log, 0, log.state_barrier().await?).await }).await)?;
        self.begin()
    }

    fn unknown_tenants(&self) -> io::Result<Vec<String>> {
        let names = self.run(async |log| log.tenants_with_data().await)?;
        let registry = self.shared.registry.load_full();
        Ok(names.into_iter().filter(|name| name != OWN && registry.id(name).is_none()).collect())
    }

    fn sessions(&self, tenant: TenantId) -> io::Result<(Vec<(Key, Bytes)>, Position)> {
        let registry = self.shared.registry.load_full();
        let name = registry.name(tenant).ok_or_else(deleted_tenant)?;
        self.run(async |log| log.export_sessions(name).await)
    }

    fn retained(&self, tenant: TenantId, each: Each<'_, (Seq, Arc<Message>)>) -> io::Result<()> {
        self.run(async |log| log.export_retained(tenant, each).await)
    }

    fn history(
        &self,
        tenant: TenantId,
        filter: &str,
        since: Wall,
        head: &Position,
        each: Each<'_, Arc<Message>>,
    ) -> io::Result<u64> {
        let read = read_of(tenant, [(filter, Seq(0))].into_iter());
        self.run(async |log| {
            let history = Selection::new(log, &read, since, true);
            for (after, upto) in backlog::ranges(&history.start(&Position::start()), head) {
                let reader = Reader::new(log, &read, after, true).map_err(|_| deleted_tenant())?;
                let mut reader = reader.with_history(history.clone());
                while let Some(found) = step(reader.next(log, upto)).await? {
                    if let Some(entry) = found.entry
                        && found.only.is_none()
                        && is_since(&entry.message, since)
                    {
                        each(entry.message)?;
                    }
                }
            }
            // nats-server does not report damage to a reader.
            Ok(0)
        })
    }

    fn logged(
        &self,
        tenant: TenantId,
        sessions: &Transfer,
        head: &Position,
        each: Each<'_, Logged>,
    ) -> io::Result<()> {
        let floors = sessions.floors();
        let in_flight = sessions.in_flight();
        self.run(async |log| {
            for (_, upto) in head.iter() {
                Undelivered::new(log, tenant, &floors, upto)?.export(&in_flight, each).await?;
            }
            Ok(())
        })
    }
}
