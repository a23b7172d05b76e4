//! Collects the writes of one change with their audit records, and commits them.

use super::consequences::review::Review;
use super::reconcile::Cause;
use crate::Admin;
use crate::objects::kinds::*;
use crate::state::catalog::Catalog;
use crate::state::{Kind, State, Stored, audit};
use bytes::Bytes;
use mast_base::model::difference::Difference;
use mast_base::model::excerpt::Excerpt;
use mast_base::model::kinds::is_statistics;
use mast_base::model::problem::Problem;
use mast_base::model::records;
use mast_base::model::records::{Object, encode, key, key_of};
use mast_config::declared::DeclarationSpec;
use mast_core::store::key::Key;
use mast_core::store::port::{CommitResult, CommittedRecord, Expect, Write};
use mast_core::store::position::Seq;
use mast_nats::plan::MAX_ATOMIC_WRITES;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// The most writes of a new tenant: its record, its assignment, its setup marker, and its plan's streams and groups.
const MAX_TENANT_WRITES: usize =
    2 * Batch::WRITES_PER_AUDITED + 1 + StreamObject::MAX_PER_TENANT + GroupObject::MAX_PER_TENANT;

/// The writes of one change, which are committed together.
pub struct Batch {
    pub(crate) who: String,
    pub(crate) at: u64,
    /// The number of the batch's next audit record.
    pub(crate) next: u64,
    /// Other nodes share the store, so the commit must fail if one of them has already used an audit number.
    pub(crate) shared: bool,
    pub(crate) entries: Vec<BatchEntry>,
    /// The revision that each of these keys must still have in a cluster.
    pub(super) conditions: BTreeMap<Key, Expect>,
    /// It makes the store match files, so its sender has not named what it removes.
    pub is_declarative: bool,
}

/// Applies a committed write to the in-memory state, with the revision that it was given.
type Install = Box<dyn FnOnce(&mut State, u64) + Send>;

pub(crate) struct BatchEntry {
    pub(crate) key: Key,
    pub(crate) write: Write,
    pub(crate) install: Install,
    /// The tenant that is charged for the object that is written.
    pub(crate) tenant: Option<String>,
    audit: Option<AuditObject>,
}

impl BatchEntry {
    fn put<T: Kind + Send + 'static>(value: T) -> Result<BatchEntry, Problem> {
        let encoded = encode(&value)
            .map_err(|e| Problem::invalid(format!("cannot store the record: {e}"), "send other values"))?;
        let key = key(&value);
        let tenant = value.tenant().map(str::to_owned);
        let write = Write::Put { key: key.clone(), value: encoded, expect: Expect::Any };
        let install = Box::new(move |state: &mut State, revision| {
            T::table_mut(state).insert(value.name(), Stored { value, revision });
        });
        Ok(BatchEntry { key, write, install, tenant, audit: None })
    }

    /// Writes another version of the entry's object instead. The audit record stays.
    pub(super) fn amend<T: Kind + Send + 'static>(&mut self, value: T) -> Result<(), Problem> {
        let BatchEntry { write, install, .. } = BatchEntry::put(value)?;
        self.write = write;
        self.install = install;
        Ok(())
    }
}

impl Batch {
    /// The most writes that a cluster is sure to store atomically. The margin is for a note, the evictions that earlier notes
    /// have left, and the user history. A node would apply parts of a split commit as if another node had written them.
    pub const MAX_WRITES: usize = MAX_ATOMIC_WRITES - 10;
    /// An audited write also stores its audit record, and may evict an old one.
    pub(crate) const WRITES_PER_AUDITED: usize = 3;

    /// Creates or replaces an object, and adds an audit record.
    pub fn put<T: Kind + Send + 'static>(&mut self, state: &State, value: T) -> Result<(), Problem> {
        let before = T::table(state).get(&value.name()).map(|stored| stored.value.shown());
        let action = if before.is_some() { "update" } else { "create" };
        let audit =
            self.audit_record::<T>(action, &value.name(), value.tenant(), before, Some(value.shown()));
        let name = value.name();
        self.put_unaudited(value)?;
        if let Some(entry) = self.entries.last_mut() {
            entry.audit = Some(audit);
        }
        if T::KIND == records::UserObject::KIND {
            self.delete_ended_rotation(state, name);
        }
        Ok(())
    }

    /// Creates or replaces an object without an audit record.
    pub fn put_unaudited<T: Kind + Send + 'static>(&mut self, value: T) -> Result<(), Problem> {
        self.entries.push(BatchEntry::put(value)?);
        Ok(())
    }

    /// Like [`Batch::put_unaudited`], even if the tenant has no room left. The batch must have an audit record, because the
    /// entry is not checked against the tenant's deletion either.
    pub(crate) fn put_assured<T: Kind + Send + 'static>(&mut self, value: T) -> Result<(), Problem> {
        self.put_unaudited(value)?;
        if let Some(entry) = self.entries.last_mut() {
            entry.tenant = None;
        }
        Ok(())
    }

    /// Writes the record of an object that has been decoded before, even if its tenant has no room left.
    pub(crate) fn put_encoded(&mut self, key: Key, value: Bytes) {
        let write = Write::Put { key: key.clone(), value: value.clone(), expect: Expect::Any };
        let installed = key.clone();
        let install = Box::new(move |state: &mut State, revision| {
            let record = CommittedRecord { seq: Seq(revision), key: installed, value: Some(value) };
            if let Err(error) = state.follow(&record) {
                mast_base::error!(error, "failed to apply a restored object");
            }
        });
        self.entries.push(BatchEntry { key, write, install, tenant: None, audit: None });
    }

    /// Whether the commit stays atomic with one more tenant, even if that has the largest plan.
    pub fn has_room_for_tenant(&self) -> bool {
        const { assert!(MAX_TENANT_WRITES <= Batch::MAX_WRITES, "an empty batch must have room") };
        let writes = |entry: &BatchEntry| if entry.audit.is_some() { Batch::WRITES_PER_AUDITED } else { 1 };
        self.entries.iter().map(writes).sum::<usize>() + MAX_TENANT_WRITES <= Batch::MAX_WRITES
    }

    /// The time of its audit records. A tenant sees none from before its creation, so a new tenant takes this time too.
    pub const fn time(&self) -> u64 {
        self.at
    }

    /// The object with this name that the batch writes.
    pub fn written<T: Kind>(&self, name: &str) -> Option<T> {
        let key = key_of(T::KIND, &[name.to_owned()]);
        match &self.entries.iter().rfind(|entry| entry.key == key)?.write {
            Write::Put { value, .. } => records::decode(value).ok(),
            _ => None,
        }
    }

    /// Deletes a key that is not an admin object.
    pub(crate) fn delete_key(&mut self, key: Key) {
        let write = Write::Delete { key: key.clone(), expect: Expect::Any };
        self.entries.push(BatchEntry { key, write, install: Box::new(|_, _| {}), tenant: None, audit: None });
    }

    /// Deletes an object, and adds an audit record.
    pub fn delete<T: Kind + Send + 'static>(&mut self, value: &T) {
        let audit =
            self.audit_record::<T>("delete", &value.name(), value.tenant(), Some(value.shown()), None);
        self.delete_unaudited::<T>(value.name());
        if let Some(entry) = self.entries.last_mut() {
            entry.audit = Some(audit);
        }
    }

    /// Marks a tenant for its deletion in the background. The audit log attributes that deletion to this batch's author.
    pub fn begin_tenant_deletion(&mut self, tenant: TenantObject) -> Result<(), Problem> {
        let audit = self.audit_record::<TenantObject>(
            "delete",
            &tenant.name(),
            tenant.tenant(),
            Some(tenant.shown()),
            None,
        );
        self.put_unaudited(TenantObject { ending: true, ..tenant })?;
        if let Some(entry) = self.entries.last_mut() {
            entry.audit = Some(audit);
        }
        Ok(())
    }

    /// Deletes an object without an audit record.
    pub(crate) fn delete_unaudited<T: Kind + Send + 'static>(&mut self, name: Vec<String>) {
        let key = key_of(T::KIND, &name);
        let write = Write::Delete { key: key.clone(), expect: Expect::Any };
        let install = Box::new(move |state: &mut State, _| {
            T::table_mut(state).remove(&name);
        });
        self.entries.push(BatchEntry { key, write, install, tenant: None, audit: None });
    }

    /// Deletes the record of each deleted user's enrollment, so that a later user with its name does not count as enrolled.
    fn delete_enrolled_with_users(&mut self, state: &State) {
        let mut names = Vec::new();
        for entry in self.entries.iter().filter(|entry| matches!(entry.write, Write::Delete { .. })) {
            if let Some((kind, name)) = records::parts_of(&entry.key)
                && kind == UserObject::KIND
                && EnrolledObject::table(state).contains_key(&name)
            {
                names.push(name);
            }
        }
        for name in names {
            let key = key_of(EnrolledObject::KIND, &name);
            if self.entries.iter().all(|entry| entry.key != key) {
                self.delete_unaudited::<EnrolledObject>(name);
            }
        }
    }

    /// Adds an audit record for an action that changes no object, such as disconnecting a client.
    pub fn note(&mut self, action: &str, object: String, tenant: Option<&str>) -> Result<(), Problem> {
        self.put_audit(AuditObject {
            number: 0,
            at: self.at,
            who: self.who.clone(),
            action: action.to_owned(),
            object: audit::short_name(object),
            tenant: tenant.map(str::to_owned),
            ..AuditObject::default()
        })
    }

    /// Gives an audit record the next number and adds it to the batch.
    fn put_audit(&mut self, audit: AuditObject) -> Result<(), Problem> {
        self.put_unaudited(AuditObject { number: self.next, ..audit })?;
        self.next += 1;
        if let (true, Some(BatchEntry { write: Write::Put { expect, .. }, .. })) =
            (self.shared, self.entries.last_mut())
        {
            *expect = Expect::Absent;
        }
        Ok(())
    }

    /// Builds the audit record of a write. It is numbered when the batch is committed.
    fn audit_record<T: Object>(
        &self,
        action: &str,
        name: &[String],
        tenant: Option<&str>,
        before: Option<Value>,
        after: Option<Value>,
    ) -> AuditObject {
        let object = std::iter::once(T::KIND).chain(name.iter().map(String::as_str));
        let versions = before.as_ref().zip(after.as_ref());
        let difference =
            versions.map(|(before, after)| Difference::between(before, after)).unwrap_or_default();
        AuditObject {
            number: 0,
            at: self.at,
            who: self.who.clone(),
            action: action.to_owned(),
            object: audit::short_name(object.collect::<Vec<_>>().join("/")),
            objects: Vec::new(),
            tenant: tenant.map(str::to_owned),
            before: before.as_ref().map(Excerpt::new),
            after: after.as_ref().map(Excerpt::new),
            changes: difference.changes,
            has_more_changes: difference.is_cut,
        }
    }

    /// Adds the audit records of the batch's writes, and deletes old records that exceed the limit.
    fn add_audit_records(&mut self, catalog: &Catalog) -> Result<(), Problem> {
        let drafts = audit::combine(self.entries.iter_mut().filter_map(|p| p.audit.take()).collect());
        let old = catalog.surplus_audit_records(drafts.len());
        for audit in drafts {
            self.put_audit(audit)?;
        }
        for name in old {
            self.delete_unaudited::<AuditObject>(name);
        }
        Ok(())
    }
}

macro_rules! delete_owned {
    ($($kind:ident $properties:tt)*) => {
        impl Batch {
            /// Deletes objects that a tenant owns, until the batch has `max` entries. The audit record of the tenant's
            /// deletion covers them.
            pub(crate) fn delete_owned(&mut self, state: &State, catalog: &Catalog, tenant: &str, max: usize) {
                $(if <$kind>::KIND != TenantObject::KIND {
                    for name in catalog.names::<$kind>(state, tenant, max.saturating_sub(self.entries.len())) {
                        self.delete_unaudited::<$kind>(name);
                    }
                })*
            }
        }
    };
}

mast_base::with_resource_kinds!(delete_owned);

impl Admin {
    /// Runs a change under the change lock, on behalf of the global operator. Once it has the lock it gets a task of its
    /// own, so that a cancelled request cannot leave it half done.
    pub async fn change<F, R>(self: &Arc<Admin>, what: impl FnOnce(Arc<Admin>) -> F) -> Result<R, Problem>
    where
        F: Future<Output = Result<R, Problem>> + Send + 'static,
        R: Send + 'static,
    {
        self.on_behalf_of(None).change(what).await
    }

    /// Starts an empty batch. Call it only within [`Admin::change`].
    pub fn batch(&self, who: &str) -> Batch {
        let (next, shared) = (self.next.load(Ordering::Relaxed), self.writer.is_shared());
        Batch {
            who: who.to_owned(),
            at: self.now(),
            next,
            shared,
            entries: Vec::new(),
            conditions: BTreeMap::new(),
            is_declarative: false,
        }
    }

    /// Stores a change, applies it to this node and returns the revision of its first write. Call it only within
    /// [`Admin::change`]. It refuses a change whose [consequences](super::consequences) are not confirmed.
    pub async fn commit(&self, batch: Batch) -> Result<u64, Problem> {
        let warnings = self.check_consequences(&batch).await?;
        let keys: Vec<Key> = batch.entries.iter().map(|entry| entry.key.clone()).collect();
        let revision = self.store(batch).await?;
        if let Some(review) = Review::current() {
            review.add_warnings(warnings);
        }
        if let Some(admin) = self.this.get().and_then(Weak::upgrade) {
            admin.reconcile(Cause::Local(&keys)).await?;
        }
        Ok(revision)
    }

    /// Stores a change and updates the state. The caller must reconcile.
    pub(crate) async fn store(&self, mut batch: Batch) -> Result<u64, Problem> {
        self.check_growth(&batch)?;
        self.complete_users(&mut batch)?;
        batch.delete_enrolled_with_users(&self.state());
        self.record_user_history(&mut batch)?;
        batch.add_audit_records(&self.catalog())?;
        let mut writes = batch.guard_owners(&self.state());
        let next = batch.next;
        let count = batch.entries.len() as u64;
        let is_log = batch.entries.iter().all(|entry| {
            records::kind_of(&entry.key).is_some_and(|kind| kind == AuditObject::KIND || is_statistics(kind))
        });
        let mut installs = Vec::new();
        for entry in batch.entries {
            writes.push(entry.write);
            installs.push((entry.key, entry.install));
        }
        if writes.is_empty() {
            return Ok(0);
        }
        match self.writer.commit(writes).await {
            CommitResult::Done { last } => {
                // The writes have consecutive sequence numbers that end at `last`.
                let first = (last.0 + 1).saturating_sub(count);
                self.next.store(next, Ordering::Relaxed);
                if self.writer.is_shared() {
                    // The store has already announced these records, after any earlier ones from other nodes.
                    self.process_announced(Some(first..=last.0));
                    if !is_log {
                        self.progress.set_stored(first..=last.0);
                    }
                    return Ok(first);
                }
                let (mut state, mut catalog) = (self.state_mut(), self.catalog());
                for (revision, (key, install)) in (first..).zip(installs) {
                    catalog.track(&mut state, &key, |state| install(state, revision));
                }
                self.stored_size.follow(&mut catalog);
                Ok(first)
            }
            result @ (CommitResult::Refused(_) | CommitResult::Unknown) => Err(Problem::not_stored(&result)),
        }
    }

    /// Commits writes that are not admin objects, such as the removal of a deleted tenant's keys.
    pub(crate) async fn commit_raw(&self, writes: Vec<Write>) -> Result<(), Problem> {
        match self.writer.commit(writes).await {
            CommitResult::Done { .. } => Ok(()),
            result @ (CommitResult::Refused(_) | CommitResult::Unknown) => Err(Problem::not_stored(&result)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the same number of writes as a new tenant whose plan has `copies` streams and groups.
    fn add_tenant(batch: &mut Batch, copies: usize) -> Result<(), Problem> {
        let state = State::default();
        let name = format!("t{}", batch.entries.len());
        batch.put(&state, AssignmentObject { tenant: name.clone(), plan: "pro".into() })?;
        for _ in 0..=copies {
            batch.put_assured(SetupObject { tenant: name.clone(), holds_clients: true })?;
        }
        batch.put(&state, TenantObject { name, description: String::new(), created: 0, ending: false })
    }

    #[test]
    fn a_commit_of_new_tenants_is_not_split_even_if_the_audit_log_is_full() {
        for copies in [0, 10, StreamObject::MAX_PER_TENANT + GroupObject::MAX_PER_TENANT] {
            let mut batch = Batch {
                who: String::new(),
                at: 0,
                next: 0,
                shared: true,
                entries: Vec::new(),
                conditions: BTreeMap::new(),
                is_declarative: false,
            };
            while batch.has_room_for_tenant() {
                add_tenant(&mut batch, copies).expect("valid objects");
            }
            batch.add_audit_records(&Catalog::default()).expect("valid records");
            let evictions = batch.next as usize;
            let writes = batch.entries.len() + evictions;
            assert!((MAX_ATOMIC_WRITES / 2..=MAX_ATOMIC_WRITES).contains(&writes), "{copies}: {writes}");
        }
    }
}
