//! Reads individual tenants and topics from the checkpoint file while the store is running.

use super::record::{Record, decode};
use super::state::{KEYS, META, RETAINED, catch_redb_panic, decode_retained, decode_value, retained_key};
use bytes::Bytes;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::store::key::{Key, Space};
use mast_core::store::position::Seq;
use redb::{Database, ReadableDatabase, ReadableTable};
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock};

/// A page of retained messages ends at this size.
const PAGE_BYTES: usize = 256 << 10;

/// The open checkpoint file. It is `None` between a failed write and the next attempt.
#[derive(Clone, Default)]
pub(super) struct Checkpoint(Arc<RwLock<Option<Database>>>);

fn damaged(key: &[u8]) -> redb::Error {
    redb::Error::Corrupted(format!("the value of key \"{}\" is damaged", key.escape_ascii()))
}

/// Decodes an entry of the retained table into its sequence and message.
fn message(tenant: TenantId, key: &[u8], raw: &[u8]) -> Result<(Seq, Arc<Message>), redb::Error> {
    let stored = decode_retained(key, raw).ok_or_else(|| damaged(key))?;
    let Some(Record::Append(view)) = decode(&stored.body) else { return Err(damaged(key)) };
    Ok((Seq(stored.seq), view.to_message(tenant)))
}

impl Checkpoint {
    pub fn set(&self, db: Option<Database>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = db;
    }

    /// Runs `work` on the database. Fails if the file is not open, or if redb returns an error or panics.
    pub fn with<T>(&self, work: impl FnOnce(&Database) -> Result<T, redb::Error>) -> Result<T, String> {
        let db = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let db = db.as_ref().ok_or("not open")?;
        catch_redb_panic(|| work(db))?.map_err(|error| error.to_string())
    }

    /// Returns a tenant's keys in `spaces`, and the last sequence that the checkpoint covers.
    pub fn keys(&self, tenant: &str, spaces: &[Space]) -> Result<(Vec<(Key, Bytes)>, Seq), String> {
        self.with(|db| {
            let tx = db.begin_read()?;
            let mut records = Vec::new();
            let table = tx.open_table(KEYS)?;
            for prefix in spaces.iter().map(|space| Key::new(*space, tenant, &[])) {
                for item in table.range(&prefix.as_bytes()[..]..)? {
                    let (key, value) = item?;
                    let key = key.value();
                    if !key.starts_with(prefix.as_bytes()) {
                        break;
                    }
                    let record =
                        Key::from_bytes(Bytes::copy_from_slice(key)).zip(decode_value(key, value.value()));
                    records.push(record.map(|(key, (_, value))| (key, value)).ok_or_else(|| damaged(key))?);
                }
            }
            Ok((records, Seq(tx.open_table(META)?.get("covers")?.map_or(0, |covers| covers.value()))))
        })
    }

    /// A page of the records whose keys start with `prefix`, after the key `after`. Empty at the end.
    pub fn keys_after(&self, prefix: &Key, after: Option<&Key>) -> Result<Vec<(Key, Bytes)>, String> {
        self.with(|db| {
            let table = db.begin_read()?.open_table(KEYS)?;
            let mut page = Vec::new();
            let mut bytes = 0;
            let prefix = &prefix.as_bytes()[..];
            let start = after.map_or(Bound::Included(prefix), |key| Bound::Excluded(&key.as_bytes()[..]));
            for item in table.range((start, Bound::Unbounded))? {
                let (key, value) = item?;
                let key = key.value();
                if bytes > PAGE_BYTES || !key.starts_with(prefix) {
                    break;
                }
                bytes += value.value().len();
                let record =
                    Key::from_bytes(Bytes::copy_from_slice(key)).zip(decode_value(key, value.value()));
                page.push(record.map(|(key, (_, value))| (key, value)).ok_or_else(|| damaged(key))?);
            }
            Ok(page)
        })
    }

    /// Fills in the retained message of each topic that has one. Returns how many are damaged.
    pub fn retained<'a>(
        &self,
        tenant: TenantId,
        name: &str,
        topics: impl Iterator<Item = (&'a str, &'a mut Option<(Seq, Arc<Message>)>)>,
    ) -> Result<u64, String> {
        self.with(|db| {
            let table = db.begin_read()?.open_table(RETAINED)?;
            let mut damaged = 0;
            for (topic, found) in topics {
                let key = retained_key(name, topic);
                if let Some(value) = table.get(&key[..])? {
                    *found = message(tenant, &key, value.value()).inspect_err(|_| damaged += 1).ok();
                }
            }
            Ok(damaged)
        })
    }

    /// A tenant's next retained messages after a topic, in byte order. Empty at the end.
    pub fn retained_after(
        &self,
        tenant: TenantId,
        name: &str,
        topic: &str,
    ) -> Result<Vec<(Seq, Arc<Message>)>, String> {
        self.with(|db| {
            let prefix = retained_key(name, "");
            let after = retained_key(name, topic);
            let table = db.begin_read()?.open_table(RETAINED)?;
            let mut page = Vec::new();
            let mut bytes = 0;
            for item in table.range((Bound::Excluded(&after[..]), Bound::Unbounded))? {
                let (key, value) = item?;
                if bytes > PAGE_BYTES || !key.value().starts_with(&prefix) {
                    break;
                }
                bytes += value.value().len();
                page.push(message(tenant, key.value(), value.value())?);
            }
            Ok(page)
        })
    }
}
