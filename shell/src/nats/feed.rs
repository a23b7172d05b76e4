//! The feed: what every node is told of, in the stream's order. One ordered consumer brings it.

use super::api::ApiError;
use super::ordered::Ordered;
use super::plan::LONG_TOMBSTONE;
use super::ring::Held;
use super::shared::{Shared, lock, nothing_upto};
use super::subjects::{Kind, Subjects};
use super::wire::{Entry, Stored, read};
use crate::model::records::{TenantObject, decode, tenant_of};
use bytes::Bytes;
use mast_core::ids::TenantId;
use mast_core::store::port::{CommittedEntry, CommittedRecord, Restored};
use mast_core::store::position::Seq;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Messages that are told at once, at most.
const AT_ONCE: usize = 500;
/// How long a message of an unknown tenant waits for that tenant: its record came just before, and whoever reads it
/// tells the store.
const ACQUAINTANCE: Duration = Duration::from_secs(2);

/// The subjects of all logged messages, shared keys and a node's fence.
#[must_use]
pub fn followed(subjects: &Subjects, node: &str) -> Vec<String> {
    let kinds = if subjects.is_bucket() { ["sessions", "meta", "cluster"] } else { ["log", "spill", "pub"] };
    let mut all: Vec<String> = kinds.iter().map(|kind| subjects.all_of(kind)).collect();
    all.push(subjects.fence(node));
    all
}

/// When tenants were made, by name: one that was made at another time is another one.
#[derive(Debug, Default)]
pub struct Births(BTreeMap<String, u64>);

impl Births {
    /// Of the tenants among what was kept.
    #[must_use]
    pub fn read(kept: &[Restored]) -> Births {
        let mut births = Births::default();
        for record in kept {
            if let Restored::Key { key, value, .. } = record
                && let Some(tenant) = tenant_of(key)
            {
                births.is_another(&tenant, value);
            }
        }
        births
    }

    /// Takes in a tenant's record. True if it is of another tenant than the last one under this name.
    fn is_another(&mut self, tenant: &str, record: &[u8]) -> bool {
        // Whoever cannot read it says so where it is put in force.
        let Ok(TenantObject { created, .. }) = decode(record) else { return false };
        self.0.insert(tenant.to_owned(), created).is_some_and(|former| former != created)
    }
}

/// Announces the stream to all shards until the store closes.
pub async fn run(shared: Arc<Shared>, next: u64, mut births: Births) {
    let fence = shared.subjects.fence(&shared.options.node);
    let mut subjects = followed(&shared.subjects, &shared.options.node);
    subjects.extend((!shared.subjects.is_bucket()).then(|| shared.subjects.usage_reports()));
    let (mut ordered, mut strangers) = (Ordered::new(shared.feed.clone(), subjects, next), BTreeSet::new());
    let kept =
        if shared.subjects.is_bucket() { LONG_TOMBSTONE } else { shared.options.max_age.min(LONG_TOMBSTONE) };
    loop {
        let some = ordered.next(AT_ONCE, &|what| shared.trouble("feed", what)).await;
        if ordered.longest_silence() > kept {
            let what = "was disconnected for longer than the message retention period: restart this node";
            shared.trouble("feed, former messages", Some(what.to_owned()));
        }
        // Flow control pauses the consumer meanwhile.
        shared.room().await;
        tell(&shared, &fence, some, (&mut strangers, &mut births)).await;
    }
}

async fn tell(
    shared: &Shared,
    fence: &str,
    some: Vec<Stored>,
    (strangers, births): (&mut BTreeSet<String>, &mut Births),
) {
    let Some(last) = some.last().map(|s| s.seq) else { return };
    let mut committed = nothing_upto(last);
    let mut held = Vec::new();
    let mut passed = None;
    let reports = shared.subjects.usage_reports();
    for stored in some {
        let seq = Seq(stored.seq);
        if let Some(log) = shared.log() {
            log.record_seen(&stored);
        }
        if stored.subject == reports {
            super::usage::reported(shared, &stored.body);
            continue;
        }
        if stored.subject == fence {
            let text = std::str::from_utf8(&stored.body).unwrap_or_default();
            let number = text.split_once(' ').filter(|(life, _)| *life == shared.life);
            let number = number.and_then(|(_, number)| number.parse().ok());
            passed = number.map(|number: u64| (number, stored.seq)).or(passed);
            continue;
        }
        let named = shared.subjects.read(&stored.subject);
        let mut entry = read(named.clone(), &stored, &shared.registry.load());
        if let Entry::Stranger(tenant) = &entry
            && strangers.insert(tenant.clone())
        {
            // The others first: the record of this tenant may be among them.
            let before = std::mem::replace(&mut committed, nothing_upto(last));
            hold(shared, std::mem::take(&mut held));
            shared.announce(mast_core::store::port::Committed { upto: Seq(stored.seq - 1), ..before });
            acquaint(shared, tenant).await;
            entry = read(named.clone(), &stored, &shared.registry.load());
        }

        match entry {
            Entry::Message(append, Kind::Log | Kind::Spill) => {
                held.extend(Held::new(stored.seq, &append));
                committed.entries.push(CommittedEntry { seq, append });
            }
            Entry::Key(key, value) => {
                let tenant = tenant_of(&key);
                // This node may not have been there when the former one ended. It has to end here as well.
                let replaces = matches!((&tenant, &value), (Some(t), Some(v)) if births.is_another(t, v));
                let new = replaces.then(|| CommittedRecord { seq, key: key.clone(), value: value.clone() });
                let value = value.filter(|_| !replaces);
                let removed = value.is_none();
                if let Some(tenant) = &tenant {
                    note_deletion(shared, tenant, &stored, removed);
                }
                committed.records.push(CommittedRecord { seq, key, value });
                let Some(tenant) = tenant else { continue };
                // The next one of this name is to be waited for, and is not to be taken for the one that has ended.
                strangers.remove(&tenant);
                let former = shared.registry.load().id(&tenant);
                if removed && former.is_some() {
                    let before = std::mem::replace(&mut committed, nothing_upto(last));
                    hold(shared, std::mem::take(&mut held));
                    let upto = if replaces { Seq(seq.0 - 1) } else { seq };
                    shared.announce(mast_core::store::port::Committed { upto, ..before });
                    if !renamed(shared, &tenant, former).await {
                        tracing::warn!(tenant, "store: a deleted tenant is still registered on this node");
                    }
                }
                if removed {
                    lock(&shared.usage).forget(&tenant);
                }
                if removed && !replaces {
                    births.0.remove(&tenant);
                }
                committed.records.extend(new);
            }
            Entry::Message(..) | Entry::Stranger(_) | Entry::Nothing => {}
        }
    }
    hold(shared, held);
    shared.announce(committed);
    if let Some(passed) = passed {
        shared.fence.send_replace(passed);
    }
}

/// Notes a tenant whose deletion is in progress at startup.
pub(super) fn note_ending(shared: &Shared, key: &mast_core::store::key::Key, value: &[u8]) {
    if let Some(tenant) =
        tenant_of(key).filter(|_| decode(value).is_ok_and(|object: TenantObject| object.ending))
    {
        lock(&shared.deletions).deleted(&tenant, shared.registry.load().id(&tenant));
    }
}

/// Follows a tenant's record. `removed` is also true if a new tenant has replaced the old one.
fn note_deletion(shared: &Shared, tenant: &str, record: &Stored, removed: bool) {
    let ending = decode(&record.body).ok().map(|object: TenantObject| object.ending);
    let mut deletions = lock(&shared.deletions);
    if removed || ending == Some(true) {
        deletions.deleted(tenant, shared.registry.load().id(tenant));
    }
    if ending == Some(false) {
        deletions.exists(tenant, record.seq);
    }
}

/// Keeps announced messages in memory for readers.
fn hold(shared: &Shared, held: Vec<Held>) {
    let mut ring = lock(&shared.ring);
    held.into_iter().for_each(|h| ring.push(h));
}

/// Waits for a tenant to become known, for a while.
async fn acquaint(shared: &Shared, tenant: &str) {
    if !renamed(shared, tenant, None).await {
        tracing::info!(tenant, "store: skipping messages of a tenant that this node does not serve");
    }
}

/// Waits until a name no longer stands for `former`. False if it still does after a while.
async fn renamed(shared: &Shared, name: &str, former: Option<TenantId>) -> bool {
    let changed = async {
        loop {
            let changed = shared.registered.notified();
            if shared.registry.load().id(name) != former {
                return;
            }
            changed.await;
        }
    };
    tokio::time::timeout(ACQUAINTANCE, changed).await.is_ok()
}

/// Writes a fence for all that wait, and lets them go once it has come back, for ever.
pub async fn fences(shared: Arc<Shared>) {
    let mut passed = shared.fence.subscribe();
    let mut number = passed.borrow().0;
    loop {
        let waiting = shared.fences().await;
        number += 1;
        let seq = loop {
            let written = write_fence(&shared, number).await;
            if let Err(error) = &written {
                shared.trouble("fence", Some(error.to_string()));
            }
            // Without an answer it may have been written all the same.
            let back = passed.wait_for(|(last, _)| *last >= number);
            match tokio::time::timeout(shared.api.patience().now(), back).await {
                Ok(Ok(back)) => break back.1,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        };
        shared.trouble("fence", None);
        for waiter in waiting {
            // Whoever has gone needs no answer.
            let _gone: Result<(), u64> = waiter.send(seq);
        }
    }
}

async fn write_fence(shared: &Shared, number: u64) -> Result<(), ApiError> {
    let subject = shared.subjects.fence(&shared.options.node);
    let headers = super::wire::replacing(&subject);
    let body = Bytes::from(format!("{} {number}", shared.life));
    shared.api.publish(subject, headers, body).await.map(|_| ())
}
