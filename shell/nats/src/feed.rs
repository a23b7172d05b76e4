//! The state bucket's feed: follows the keys that all nodes share, and announces them to the shards in stream order.
//!
//! It also serves barriers. For each round of requests, the edge writes a numbered fence message to its own subject.
//! When the feed reads that back, everything that still precedes it has been announced, and the requests complete.
//! [`Shared::barrier`] requests a second fence for the keys that may have moved past the first.

use super::api::ApiError;
use super::log::{Log, name_in_generation_key};
use super::ordered::Ordered;
use super::plan::LONG_TOMBSTONE;
use super::shared::{Shared, empty_announcement};
use super::wire::Stored;
use crate::log::upkeep::state_moves::Repeats;
use bytes::Bytes;
use mast_base::model::records::{Object, TenantObject, decode, key_of, tenant_of};
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::store::port::{Committed, CommittedRecord, Restored};
use mast_core::store::position::Seq;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most stream messages in one announcement.
const MAX_ANNOUNCEMENT: usize = 500;
/// The pause before a fence that was certainly not stored is written again.
const FENCE_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the feed waits for administration to apply a tenant's creation or deletion.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Each tenant's creation time, by name. A different time means that the tenant was deleted and created again. So does
/// the end of a deletion, because an online restore keeps the time.
#[derive(Debug, Default)]
pub struct TenantCreationTimes(BTreeMap<String, KnownTenant>);

#[derive(Debug)]
struct KnownTenant {
    created: u64,
    is_ending: bool,
    /// No successor has written anything before this revision.
    existed_at: Seq,
}

impl TenantCreationTimes {
    /// Reads the creation times from the startup records.
    #[must_use]
    pub fn read(restored: &[Restored]) -> TenantCreationTimes {
        let mut creation_times = TenantCreationTimes::default();
        for record in restored {
            if let Restored::Key { key, value, revision } = record
                && let Some(tenant) = tenant_of(key)
            {
                creation_times.update(&tenant, value, *revision);
            }
        }
        creation_times
    }

    /// Records a tenant's creation time. If it replaces an earlier tenant of the same name, returns the last revision at
    /// which that one is known to have existed.
    fn update(&mut self, tenant: &str, record: &[u8], revision: Seq) -> Option<Seq> {
        // An unreadable record is reported by the admin code that applies it.
        let TenantObject { created, ending, .. } = decode(record).ok()?;
        let former = self
            .0
            .insert(tenant.to_owned(), KnownTenant { created, is_ending: ending, existed_at: revision })?;
        (former.created != created || former.is_ending && !ending).then_some(former.existed_at)
    }

    /// Notes that a tenant of this name was deleted at `revision`. Returns true if that ended the known tenant, and not a
    /// predecessor whose key is read again.
    fn end(&mut self, tenant: &str, revision: Seq) -> bool {
        let Some(known) = self.0.get_mut(tenant).filter(|known| known.existed_at < revision) else {
            return false;
        };
        known.existed_at = revision;
        true
    }
}

/// Announces the state bucket from revision `next` on, until the store closes.
pub(super) async fn follow_state(
    shared: Arc<Shared>,
    log: Arc<Log>,
    next: u64,
    creation_times: TenantCreationTimes,
) {
    let mut announcer = Announcer::new(&shared, creation_times);
    let kinds = log.followed_kinds().iter().map(|kind| shared.subjects.all_of(kind));
    let subjects = kinds.chain([announcer.fence.clone()]).collect();
    let mut consumer = Ordered::new(shared.feed.clone(), subjects, next).hosted_at(shared.home.subscribe());
    let mut repeats = Repeats::new(&log, next - 1);
    loop {
        for stored in announcer.receive(&mut consumer, LONG_TOMBSTONE).await {
            if repeats.check(&stored) {
                continue;
            }
            log.record_seen(&stored);
            if !announcer.is_own_fence(&stored)
                && let Some(key) = shared.subjects.read(&stored.subject)
            {
                announcer.add_record(key, &stored).await;
            }
        }
        announcer.finish();
    }
}

/// Collects a batch of stream messages into announcements.
pub(super) struct Announcer<'a> {
    shared: &'a Shared,
    creation_times: TenantCreationTimes,
    /// The subject of this edge's fences.
    fence: String,
    /// The number and sequence of the latest own fence in the batch.
    passed: Option<(u64, u64)>,
    /// What has not been announced yet. Its `upto` is the end of the batch.
    pub pending: Committed,
}

impl<'a> Announcer<'a> {
    pub fn new(shared: &'a Shared, creation_times: TenantCreationTimes) -> Announcer<'a> {
        let fence = shared.subjects.fence(&shared.options.node);
        Announcer { shared, creation_times, fence, passed: None, pending: empty_announcement(0) }
    }

    /// Waits for the next batch, and until the shards have room for it. An edge that was disconnected for longer than
    /// `retention` may have missed deletions.
    pub async fn receive(&mut self, consumer: &mut Ordered, retention: Duration) -> Vec<Stored> {
        let shared = self.shared;
        let batch = consumer.next(MAX_ANNOUNCEMENT, &|what| shared.set_fault("feed", what)).await;
        if consumer.longest_silence() > retention {
            let what = "was disconnected for longer than the message retention period: restart this node";
            shared.set_fault("feed, former messages", Some(what.to_owned()));
        }
        // Flow control pauses the consumer meanwhile.
        shared.wait_for_sinks().await;
        self.pending.upto = batch.last().map_or(self.pending.upto, |last| Seq(last.seq));
        batch
    }

    /// Whether a message is one of this edge's fences. Its barriers then pass with the batch.
    pub fn is_own_fence(&mut self, stored: &Stored) -> bool {
        if stored.subject != self.fence {
            return false;
        }
        let text = std::str::from_utf8(&stored.body).unwrap_or_default();
        let number = text.split_once(' ').filter(|(run_id, _)| *run_id == self.shared.life);
        let number = number.and_then(|(_, number)| number.parse().ok());
        self.passed = number.map(|number: u64| (number, stored.seq)).or(self.passed);
        true
    }

    /// Adds a key's new value. After a tenant's deletion, waits until this edge has released the name, so that later data
    /// under it belongs to the next tenant.
    pub async fn add_record(&mut self, key: Key, stored: &Stored) {
        let seq = Seq(stored.revision());
        let value = (!stored.is_removal()).then(|| stored.body.clone());
        // An edge that was cut off may have missed every write of the old tenant's record. The name's new generation
        // precedes all data of the next tenant.
        if let Some(tenant) = name_in_generation_key(&key)
            && value.is_some()
            && self.creation_times.end(tenant, seq)
        {
            let is_closed = lock(&self.shared.deletions).is_ending(tenant);
            if !is_closed {
                self.creation_times.0.remove(tenant);
                lock(&self.shared.deletions).deleted(tenant, self.shared.registry.load().id(tenant));
                self.announce_deletion(tenant, seq, Seq(stored.seq - 1)).await;
            }
        }
        let Some(tenant) = tenant_of(&key) else {
            return self.pending.records.push(CommittedRecord { seq, key, value });
        };
        // An edge that was disconnected may see only the next tenant's record, and has to delete the previous one first.
        let replaced = value.as_ref().and_then(|value| self.creation_times.update(&tenant, value, seq));
        note_deletion(self.shared, &tenant, stored, replaced.is_some() || value.is_none());
        if let Some(existed_at) = replaced {
            // The records of one announcement must be in order.
            self.announce(Seq(stored.seq - 1));
            self.announce_deletion(&tenant, existed_at, Seq(stored.seq - 1)).await;
        }
        if value.is_some() {
            self.pending.records.push(CommittedRecord { seq, key, value });
        } else {
            self.creation_times.0.remove(&tenant);
            self.announce_deletion(&tenant, seq, Seq(stored.seq)).await;
        }
    }

    /// Announces the deletion of a tenant, and thereby of its objects that are older than `seq`. Waits until its name is free.
    async fn announce_deletion(&mut self, tenant: &str, seq: Seq, upto: Seq) {
        let key = key_of(TenantObject::KIND, &[tenant.to_owned()]);
        self.pending.records.push(CommittedRecord { seq, key, value: None });
        let former = self.shared.registry.load().id(tenant);
        // Alone, or the deletion could be applied to the next tenant of this name.
        self.announce(upto);
        if former.is_some() && !wait_for_change(self.shared, tenant, former).await {
            mast_base::warn!(tenant, "store: a deleted tenant is still registered on this node");
        }
    }

    /// Announces what has been collected, as everything up to `upto`.
    pub fn announce(&mut self, upto: Seq) {
        let rest = empty_announcement(self.pending.upto.0);
        self.shared.announce(Committed { upto, ..std::mem::replace(&mut self.pending, rest) });
    }

    /// Announces the rest of the batch, and releases the barriers that waited for it.
    pub fn finish(&mut self) {
        self.announce(self.pending.upto);
        if let Some(passed) = self.passed.take() {
            self.shared.fence.send_replace(passed);
        }
    }
}

/// Notes a tenant whose deletion is in progress at startup.
pub(super) fn note_pending_deletion(shared: &Shared, key: &Key, value: &[u8]) {
    if let Some(tenant) = tenant_of(key)
        && decode(value).is_ok_and(|object: TenantObject| object.ending)
    {
        let mut deletions = lock(&shared.deletions);
        deletions.deleted(&tenant, shared.registry.load().id(&tenant));
        deletions.set_ending(&tenant, true);
    }
}

/// Follows a tenant's record. `removed` is also true if a new tenant has replaced the old one.
fn note_deletion(shared: &Shared, tenant: &str, record: &Stored, removed: bool) {
    let ending = decode(&record.body).ok().map(|object: TenantObject| object.ending);
    let mut deletions = lock(&shared.deletions);
    deletions.set_ending(tenant, ending == Some(true));
    if removed || ending == Some(true) {
        deletions.deleted(tenant, shared.registry.load().id(tenant));
    }
    if ending == Some(false) {
        deletions.exists(tenant, record.seq);
    }
}

/// Waits until `name` no longer maps to the tenant ID `former`. Returns false after [`REGISTRY_TIMEOUT`].
async fn wait_for_change(shared: &Shared, name: &str, former: Option<TenantId>) -> bool {
    let changed = async {
        loop {
            let changed = shared.registered.notified();
            if shared.registry.load().id(name) != former {
                return;
            }
            changed.await;
        }
    };
    tokio::time::timeout(REGISTRY_TIMEOUT, changed).await.is_ok()
}

/// Serves barrier requests: writes one fence for all waiting requests, and completes them once the feed has read it back.
pub async fn fences(shared: Arc<Shared>) {
    let mut passed = shared.fence.subscribe();
    let mut number = passed.borrow().0;
    loop {
        let waiting = shared.fences().await;
        number += 1;
        let seq = loop {
            let written = write_fence(&shared, number).await;
            if let Err(error) = &written {
                shared.set_fault("fence", Some(error.to_string()));
            }
            // The fence may have been stored even if the write timed out.
            let read_back = passed.wait_for(|(last, _)| *last >= number);
            let pause = async {
                if written.is_ok() {
                    shared.api.timeout().expiry(FENCE_RETRY_PAUSE).await
                } else {
                    tokio::time::sleep(FENCE_RETRY_PAUSE).await
                }
            };
            tokio::select! {
                biased;
                read_back = read_back => match read_back {
                    Ok(read_back) => break read_back.1,
                    Err(_) => return,
                },
                () = pause => {}
            }
        };
        shared.set_fault("fence", None);
        for waiter in waiting {
            // The requester may have stopped waiting.
            let _gone: Result<(), u64> = waiter.send(seq);
        }
    }
}

async fn write_fence(shared: &Shared, number: u64) -> Result<(), ApiError> {
    let subject = shared.subjects.fence(&shared.options.node);
    let headers = super::wire::replacing();
    let body = Bytes::from(format!("{} {number}", shared.life));
    shared.api.publish(subject, headers, body).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_base::model::records::encode;

    #[test]
    fn a_generation_ends_only_a_tenant_that_precedes_it() {
        let record = |created| {
            let tenant =
                TenantObject { name: "a".into(), description: String::new(), created, ending: false };
            encode(&tenant).expect("a record")
        };
        let mut tenants = TenantCreationTimes::default();
        assert_eq!(tenants.update("a", &record(1), Seq(10)), None);
        assert!(tenants.end("a", Seq(20)));
        assert_eq!(tenants.update("a", &record(2), Seq(30)), Some(Seq(20)));
        // An erasure has moved the key.
        assert!(!tenants.end("a", Seq(20)));
    }

    #[test]
    fn a_restored_tenant_replaces_the_deleted_one_with_its_creation_time() {
        let record = |ending| {
            let tenant = TenantObject { name: "a".into(), description: String::new(), created: 1, ending };
            encode(&tenant).expect("a record")
        };
        let mut tenants = TenantCreationTimes::default();
        assert_eq!(tenants.update("a", &record(false), Seq(10)), None);
        assert_eq!(tenants.update("a", &record(true), Seq(20)), None);
        assert_eq!(tenants.update("a", &record(false), Seq(30)), Some(Seq(20)));
    }
}
