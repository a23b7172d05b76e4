//! Verifies a backup file, and turns it into the writes of a restore.

use super::merge;
use crate::objects::plans::PlanObject;
use crate::state::{State, Stored, StoredObject};
use bytes::Bytes;
use mast_base::model::declared::StreamObject;
use mast_base::model::records::{Object, TenantObject, encode, key};
use mast_base::model::usage::RecordId;
use mast_config::Config;
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::store::position::{Position, Seq};
use mast_core::tenant::registry::{Registry, check_name};
use mast_runtime::backup::file::{FileError, Frame, Manifest, Reader, Totals};
use mast_runtime::backup::history_gaps::HistoryGaps;
use mast_runtime::backup::load::Loader;
use mast_runtime::backup::read_sessions;
use mast_runtime::store_handle::StoreHandle;
use mast_store::AdminRecord;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::os::unix::fs::FileExt;

pub type Progress<'a> = &'a mut dyn FnMut(&Totals);

/// A backup that has been checked.
pub struct CheckedBackup {
    file: File,
    pub manifest: Manifest,
    pub totals: Totals,
    pub tenants: Vec<String>,
    objects: Vec<AdminRecord>,
    gaps: HistoryGaps,
}

/// The admin objects to write to a target.
pub struct Plan {
    pub objects: Vec<StoredObject>,
    /// The target's audit records that make room for the restored ones.
    pub evicted: Vec<Key>,
    streams: Vec<StreamObject>,
}

/// Collects the records that follow a tenant's frame.
#[derive(Default)]
struct Records(Option<(String, Vec<(Key, Bytes)>)>);

impl Records {
    /// Returns the tenant's sessions at the first frame after its records. `None` is the end of the file.
    fn follow(&mut self, frame: Option<&Frame>) -> io::Result<Option<mast_core::transfer::Transfer>> {
        if let (Some(Frame::Record(key, value)), Some((_, records))) = (frame, &mut self.0) {
            records.push((key.clone(), value.clone()));
            return Ok(None);
        }
        let complete = self.0.take();
        if let Some(Frame::Tenant(name)) = frame {
            self.0 = Some((name.clone(), Vec::new()));
        }
        complete.map(|(name, records)| read_sessions(&name, &records)).transpose()
    }
}

/// Whether a tenant has sessions or retained messages.
pub fn has_stored_data(store: &StoreHandle, tenant: TenantId) -> io::Result<bool> {
    let mut found = !store.export().sessions(tenant)?.0.is_empty();
    let read = store.export().retained(tenant, &mut |(_, message)| {
        found |= !message.payload().is_empty();
        if found { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(()) }
    });
    if found { Ok(true) } else { read.map(|()| false) }
}

impl CheckedBackup {
    /// Reads the whole file, and checks that a tenant's backup holds nothing else.
    pub fn check(file: File, progress: Progress<'_>) -> Result<CheckedBackup, FileError> {
        let mut reader = Reader::new(BufReader::new(&file))?;
        let (mut manifest, mut tenants, mut objects) = (Manifest::default(), Vec::new(), Vec::new());
        // Unreadable records are reported only after the checksum is verified, because a checksum error explains most of
        // them better.
        let mut records = Records::default();
        let mut unreadable = None;
        let mut gaps = HistoryGaps::default();
        loop {
            let frame = reader.next(TenantId(0))?;
            unreadable = unreadable.or(records.follow(frame.as_ref()).err());
            if let Some(frame) = &frame {
                gaps.follow(frame);
            }
            match frame {
                None => break,
                Some(Frame::Manifest(found)) => manifest = found,
                Some(Frame::Object(key, _))
                    if manifest.tenant.is_none() && RecordId::parse(&key).is_some() => {}
                Some(Frame::Object(key, value)) => objects.push(AdminRecord { key, value, revision: Seq(0) }),
                Some(Frame::Tenant(name)) => tenants.push(name),
                Some(Frame::Record(..) | Frame::History(_) | Frame::Logged(_) | Frame::Retained(..)) => {
                    progress(reader.totals())
                }
            }
        }
        unreadable.map_or(Ok(()), |error| Err(FileError::Corrupt(error.to_string())))?;
        // Keys are derived from the objects, so a key in the file cannot name another object.
        let mut state = State::read(&objects).map_err(FileError::Corrupt)?;
        let only = manifest.tenant.as_deref();
        // No tenant owns an audit record, so those that concern it are not checked for their owner.
        state.audit.retain(|_, record| record.value.tenant.as_deref() != only);
        let stored = state.stored().map_err(io::Error::from)?;
        if only.is_some_and(|only| tenants != [only]) || tenants.iter().any(|name| check_name(name).is_err())
        {
            return Err(FileError::Corrupt("it contains an invalid or foreign tenant".to_owned()));
        }
        if let Some(foreign) = stored.iter().find(|object| !crate::jobs::backup::includes(object, only)) {
            return Err(FileError::Corrupt(format!(
                "it contains a {} that does not belong in it",
                foreign.kind
            )));
        }
        let totals = reader.totals().clone();
        Ok(CheckedBackup { file, manifest, totals, tenants, objects, gaps })
    }

    /// Fills `buffer` from the file.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    /// Decides which admin objects to write to a target with this state.
    pub fn plan(&self, config: &Config, target: &State) -> io::Result<Plan> {
        let mut state = State::read(&self.objects).map_err(io::Error::other)?;
        // A tenant from the source's configuration file has no object. It sees audit records from its creation onward.
        let created =
            state.audit.values().map(|record| record.value.at).fold(self.manifest.created_ms, u64::min);
        for name in self.tenants.iter().filter(|name| !config.tenants.contains(name)) {
            let value =
                TenantObject { name: name.clone(), description: String::new(), created, ending: false };
            // `Stored` wraps a stored object with the revision of its record.
            state.tenants.entry(value.name()).or_insert(Stored { value, revision: 0 });
        }
        let mut evicted = Vec::new();
        if let Some(tenant) = &self.manifest.tenant {
            if let Some(plan) = state.plan_name_of(tenant)
                && target.get::<PlanObject>(&[plan]).is_none()
            {
                return Err(io::Error::other(format!(
                    "tenant {tenant} has the plan {plan}, which the target lacks; create it there with `mast plan create`"
                )));
            }
            merge::keep_name_holders(&mut state, target, tenant);
            evicted = merge::append_audit(&mut state, target)?;
        }
        let streams = state.streams.values().map(|stored| stored.value.clone()).collect();
        Ok(Plan { objects: state.stored()?, evicted, streams })
    }

    /// The planned objects as they are stored in a target whose log ends at `head`.
    pub fn objects_after(&self, plan: &Plan, head: &Position) -> io::Result<BTreeMap<Key, Bytes>> {
        let mut objects = BTreeMap::from_iter(plan.objects.iter().map(|o| (o.key.clone(), o.value.clone())));
        // Each stream starts anew, without any history that the target has.
        let starts_after = Vec::from_iter(head.iter().map(|(_, seq)| seq.0));
        for stream in &plan.streams {
            let mut restored = stream.clone();
            restored.id = format!("{:016x}", mast_base::entropy::entropy()?);
            restored.starts_after.clone_from(&starts_after);
            restored.created_after = None;
            restored.restored = mast_base::clock::Clock::wall().0;
            if self.gaps.mark(&mut restored, mast_base::clock::Clock::wall()) {
                mast_base::warn!(
                    tenant = stream.tenant.as_str(),
                    stream = stream.name.as_str(),
                    "the restored history lacks messages that were received while the clock was wrong"
                );
            }
            objects.insert(key(stream), encode(&restored)?);
        }
        Ok(objects)
    }

    /// Passes the sessions, messages and usage to `loader`. The caller finishes it.
    pub fn load(
        &self,
        plan: &Plan,
        registry: &Registry,
        loader: &mut Loader,
        progress: Progress<'_>,
    ) -> Result<(), FileError> {
        (&self.file).rewind()?;
        let mut reader = Reader::new(BufReader::new(&self.file))?;
        let (mut records, mut tenant) = (Records::default(), TenantId(u32::MAX));
        let offset = loader.store().timeline().current().offset;
        loop {
            let frame = reader.next(tenant)?.map(|frame| mast_runtime::backup::shifted(frame, -offset));
            if let Some(mut sessions) = records.follow(frame.as_ref())? {
                let own = plan.streams.iter().filter(|stream| registry.name(tenant) == Some(&stream.tenant));
                for stream in own {
                    sessions.add_stream(&stream.filter);
                    sessions.start_replays_after(&stream.filter, &stream.history_start());
                }
                loader.begin_tenant(tenant, registry.name(tenant).unwrap_or_default(), sessions)?;
            }
            match frame {
                None => return Ok(()),
                Some(Frame::Tenant(name)) => {
                    let id = registry.id(&name).filter(|_| self.tenants.contains(&name));
                    tenant =
                        id.ok_or_else(|| FileError::Corrupt("it changed during the restore".to_owned()))?;
                }
                Some(Frame::History(message)) => loader.history(message)?,
                Some(Frame::Logged(logged)) => loader.logged(logged)?,
                Some(Frame::Retained(seq, message)) => loader.retained(seq, message)?,
                Some(Frame::Object(key, value)) => {
                    if let Some(id) = RecordId::parse(&key) {
                        loader.usage(id, value)?;
                    }
                }
                Some(Frame::Manifest(_) | Frame::Record(..)) => {}
            }
            progress(reader.totals());
        }
    }
}
