//! The janitor's copy of the stored subscriptions. With it, a trim reads only the sessions that have changed since the last one.
//!
//! A write is never missed, because a key's latest revision stays in the bucket. A deletion can be, if its tombstone expires or
//! its tenant is purged. That would keep messages for too long, so the table is then read again.

use super::subscribers::{self, ClientKey, Cursors, FILTER_KEYS, StateBucket, Subscribers, SubscriptionKey};
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::slice::Slice;
use crate::log::read::cursor_pages;
use crate::log::streams::scan::Scan;
use crate::plan::SHORT_TOMBSTONE;
use bytes::Bytes;
use mast_base::sync::lock;
use mast_core::cluster::cursor_page;
use mast_core::cluster::records::Owed;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The most memory for the table on a core node, whose NATS server needs several times as much for the same sessions.
/// Beyond it, each trim reads all subscriptions.
const MAX_CORE_BYTES: usize = 1 << 30;
const MAX_EDGE_BYTES: usize = 8 << 20;
/// The approximate memory for a subscription, apart from its names.
const ENTRY_BYTES: usize = 400;
/// The table is read again at this age, because a step of a server's clock can expire tombstones early.
const MAX_AGE: Duration = Duration::from_secs(6 * 3600);
/// The subscriptions whose sessions are read at a time.
const PAGE: usize = 2048;
/// A scan that returns fewer changes than this has caught up with the writers.
const CAUGHT_UP: usize = 128;

struct Entry {
    record: Bytes,
    owed: Option<Owed>,
    /// The subscription, its session or its cursor has changed since `owed` was determined.
    has_changed: bool,
}

pub(in crate::log) struct SubscriberTable {
    entries: BTreeMap<SubscriptionKey, Entry>,
    bytes: usize,
    is_too_large: bool,
    /// The revision up to which the changes of subscriptions are known.
    filters_read: u64,
    /// The same for sessions and cursors.
    sessions_read: u64,
    /// The highest revision that has been seen.
    newest: u64,
    /// The token of each tenant when its first subscription was read.
    tokens: BTreeMap<Box<str>, String>,
    applications: Vec<Box<str>>,
    created: Instant,
    /// When the last read of the changed subscriptions began.
    refreshed: Instant,
}

const fn size_of_entry(key: &SubscriptionKey) -> usize {
    ENTRY_BYTES + key.client.len() + key.filter.len()
}

impl SubscriberTable {
    pub fn new(log: &Log) -> SubscriberTable {
        SubscriberTable {
            entries: BTreeMap::new(),
            bytes: 0,
            is_too_large: false,
            filters_read: 0,
            sessions_read: log.state.announced(),
            newest: 0,
            tokens: BTreeMap::new(),
            applications: log.settings.load().applications.clone(),
            created: Instant::now(),
            refreshed: Instant::now(),
        }
    }

    fn is_valid(&self, log: &Log) -> bool {
        self.created.elapsed() < MAX_AGE
            && self.refreshed.elapsed() < SHORT_TOMBSTONE * 3 / 4
            && self.applications == log.settings.load().applications
            && self.tokens.iter().all(|(name, token)| lock(&log.catalog.tenants).current(name) == *token)
    }

    /// Reads deleted subscriptions between trims, before their tombstones expire.
    pub async fn keep_current(&mut self, log: &Log) {
        if self.filters_read > 0
            && self.refreshed.elapsed() > SHORT_TOMBSTONE / 4
            && self.read_filters(log).await.is_err()
        {
            *self = SubscriberTable::new(log);
        }
    }

    async fn read_filters(&mut self, log: &Log) -> Result<(), ApiError> {
        if !self.is_valid(log) {
            *self = SubscriberTable::new(log);
        }
        let started = Instant::now();
        let revision = log.state.announced();
        let max_bytes = if log.upkeep.duty.is_core() { MAX_CORE_BYTES } else { MAX_EDGE_BYTES };
        let mut scan =
            Scan::new(&log.reads.state, [(log.names().in_state(FILTER_KEYS), self.filters_read)], u64::MAX);
        while !self.is_too_large
            && let Some(page) = scan.next().await?
        {
            for stored in page {
                self.newest = self.newest.max(stored.seq);
                let Some(key) = SubscriptionKey::of(&log.reads, &stored) else { continue };
                if self.entries.remove(&key).is_some() {
                    self.bytes -= size_of_entry(&key);
                }
                if !stored.is_removal() {
                    self.tokens
                        .entry(key.tenant.clone())
                        .or_insert_with_key(|name| lock(&log.catalog.tenants).current(name));
                    self.bytes += size_of_entry(&key);
                    // The body would keep the connection's read buffer allocated.
                    let record = Bytes::copy_from_slice(&stored.body);
                    self.entries.insert(key, Entry { record, owed: None, has_changed: true });
                }
            }
            if self.bytes > max_bytes {
                *self = SubscriberTable { is_too_large: true, ..SubscriberTable::new(log) };
            }
        }
        self.filters_read = revision;
        self.refreshed = started;
        Ok(())
    }

    /// Marks the subscriptions whose session or cursor has changed.
    async fn read_sessions(&mut self, log: &Log) -> Result<(), ApiError> {
        let revision = log.state.announced();
        for keys in ["sessions.>", "clients.*.*.cursor", cursor_pages::KEYS] {
            let mut scan =
                Scan::new(&log.reads.state, [(log.names().in_state(keys), self.sessions_read)], u64::MAX);
            let mut count = 0;
            while let Some(page) = scan.next().await? {
                for stored in &page {
                    self.newest = self.newest.max(stored.seq);
                    let Some(key) = ClientKey::of(&log.reads, stored) else { continue };
                    if keys == cursor_pages::KEYS {
                        cursor_page::clients(&stored.body)
                            .for_each(|client| self.mark_changed(&key.tenant, client));
                    } else {
                        self.mark_changed(&key.tenant, &key.client);
                    }
                }
                count += page.len();
                // Sessions keep changing, so the scan may never reach its end.
                if count > self.entries.len() {
                    self.entries.values_mut().for_each(|entry| entry.has_changed = true);
                    break;
                }
                if page.len() < CAUGHT_UP && scan.covered() >= revision {
                    break;
                }
            }
        }
        self.sessions_read = revision;
        Ok(())
    }

    fn mark_changed(&mut self, tenant: &str, client: &str) {
        let first = SubscriptionKey { tenant: tenant.into(), client: client.into(), filter: "".into() };
        let own = self
            .entries
            .range_mut(&first..)
            .take_while(|(key, _)| key.tenant == first.tenant && key.client == first.client);
        own.for_each(|(_, entry)| entry.has_changed = true);
    }

    /// Like [`subscribers::load`].
    pub async fn load(&mut self, log: &Log, slice: &mut Slice) -> Result<Subscribers, ApiError> {
        let fence = log.names().state.fence(log.node());
        let bucket = StateBucket {
            streams: &log.reads,
            existing_subject: &fence,
            min_revision: log.state.announced(),
        };
        let settings = log.settings.load_full();
        let cursors = Cursors::open(bucket, &settings.applications, slice).await?;
        self.read_filters(log).await?;
        if self.is_too_large {
            return subscribers::load(bucket, &settings.applications, slice).await;
        }
        self.read_sessions(log).await?;
        // A shared subscription also depends on its group's record.
        let mut changed = Vec::from_iter(self.entries.iter_mut().filter(|(key, entry)| {
            (entry.has_changed || key.filter.starts_with("$share/")) && slice.contains(&key.tenant)
        }));
        for page in changed.chunks_mut(PAGE) {
            let subscriptions =
                Vec::from_iter(page.iter().map(|(key, entry)| ((*key).clone(), entry.record.clone())));
            let owed = cursors.owed(&subscriptions, self.newest).await?;
            for ((_, entry), owed) in page.iter_mut().zip(owed) {
                entry.owed = owed;
                entry.has_changed = false;
            }
        }
        let mut subscribers = Subscribers::new();
        for (index, (key, entry)) in self.entries.iter().enumerate() {
            if let Some(owed) = &entry.owed
                && slice.contains(&key.tenant)
            {
                subscribers::add(&mut subscribers, &key.tenant, key.topic_filter(), owed.clone());
            }
            if index % PAGE == 0 {
                slice.fit(&mut subscribers);
            }
        }
        slice.fit(&mut subscribers);
        Ok(subscribers)
    }
}
