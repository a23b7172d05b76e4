//! Verifies a backup file, and turns it into the writes of a restore.

use super::later::{LaterChanges, is_continued};
use super::restrictions::{self, Comparison, Findings};
use super::{lower_limits, merge};
use crate::objects::plans::PlanObject;
use crate::objects::restores::Restrictions;
use crate::objects::services::ServiceGroupObject;
use crate::objects::shared_connectors::MemberObject;
use crate::state::{Kind, State, Stored, StoredObject};
use bytes::Bytes;
use mast_base::model::declared::StreamObject;
use mast_base::model::records::{MarkObject, Object, TenantObject, TokenObject, decode, encode, key};
use mast_base::model::usage::RecordId;
use mast_config::Config;
use mast_core::erasure::{Boundary, Erasure, is_covered};
use mast_core::identity::is_connector_session;
use mast_core::ids::TenantId;
use mast_core::policy::gap::Mark;
use mast_core::store::key::{Key, Space};
use mast_core::store::position::{Position, Seq};
use mast_core::tenant::registry::{Registry, check_name};
use mast_core::transfer::{Records, Transfer};
use mast_jobs::membership::Phase;
use mast_runtime::backup::file::{FileError, Frame, Manifest, Reader, Totals};
use mast_runtime::backup::history_gaps::HistoryGaps;
use mast_runtime::backup::load::Loader;
use mast_runtime::backup::room::Demand;
use mast_runtime::backup::unreadable;
use mast_runtime::store_handle::StoreHandle;
use mast_store::AdminRecord;
use mast_store::export::Logged;
use std::collections::{BTreeMap, BTreeSet};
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
    pub demand: Demand,
    /// When the store of a whole backup first started, unless its audit log has lost that record.
    pub store_created: Option<u64>,
    /// Those of the source's configuration file are known only by their sessions.
    has_connectors: bool,
    objects: Vec<AdminRecord>,
    gaps: HistoryGaps,
}

/// Whether the source of a backup may still be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Original {
    /// It may, unless the target is that broker itself.
    MayRun,
    Gone,
    /// The target continues it, with the connectors as they were.
    Moved,
}

/// The admin objects to write to a target.
pub struct Plan {
    pub objects: Vec<StoredObject>,
    /// The target's audit records that make room for the restored ones.
    pub evicted: Vec<Key>,
    pub restrictions: Restrictions,
    /// How the result differs from the backup.
    pub notes: Vec<String>,
    streams: Vec<StreamObject>,
    service_groups: Vec<ServiceGroupObject>,
    members: Vec<MemberObject>,
    /// The erasures that follow the backup, by tenant.
    erasures: BTreeMap<String, Vec<Erasure>>,
}

impl Plan {
    /// Whether this admin token is among the restored objects.
    pub fn has_token(&self, token: &str) -> bool {
        let digest = crate::access::tokens::digest_of(token);
        let tokens = self.objects.iter().filter(|object| object.kind == TokenObject::KIND);
        tokens.filter_map(|object| decode::<TokenObject>(&object.value).ok()).any(|own| own.digest == digest)
    }

    /// The memberships that take no new messages, with their gaps moved to `end`, the end of the log after the load. Store
    /// them before the restored sessions read the log.
    pub fn leaving_readers(&self, end: Position) -> io::Result<BTreeMap<Key, Bytes>> {
        let mark = Mark { position: end, time: mast_base::clock::Clock::wall() };
        let mut objects = BTreeMap::new();
        for mut group in self.service_groups.iter().cloned() {
            if group.gaps.restart_at(&mark) {
                objects.insert(key(&group), encode(&group)?);
            }
        }
        for mut member in self.members.iter().cloned() {
            if member.gaps.restart_at(&mark) {
                objects.insert(key(&member), encode(&member)?);
            }
        }
        Ok(objects)
    }
}

fn is_of_connector(frame: &Frame) -> bool {
    let Frame::Record(key, _) = frame else { return false };
    let Some((Space::Session, _, client)) = key.split() else { return false };
    std::str::from_utf8(client).is_ok_and(is_connector_session)
}

fn is_erased(erasures: &[Erasure], frame: &Frame) -> bool {
    match frame {
        _ if erasures.is_empty() => false,
        Frame::Record(key, value) => Records::is_erased(erasures, key, value),
        Frame::History(message)
        | Frame::Retained(_, message)
        | Frame::Logged(Logged::Message(_, message, _)) => {
            is_covered(erasures, message.topic(), message.stored_props())
        }
        Frame::Manifest(_) | Frame::Object(..) | Frame::Tenant(_) | Frame::Logged(Logged::Lost(_)) => false,
    }
}

/// Whether a tenant has sessions or retained messages.
pub fn has_stored_data(store: &StoreHandle, tenant: TenantId) -> io::Result<bool> {
    const FOUND: io::ErrorKind = io::ErrorKind::AlreadyExists;
    let store = store.export();
    let read = store.each_session_record(tenant, &mut |_| Err(FOUND.into())).and_then(|_| {
        store.retained(tenant, &mut |(_, message)| {
            if message.payload().is_empty() { Ok(()) } else { Err(FOUND.into()) }
        })
    });
    match read {
        Err(error) if error.kind() == FOUND => Ok(true),
        read => read.map(|()| false),
    }
}

impl CheckedBackup {
    /// Reads the whole file, and checks that a tenant's backup holds nothing else.
    pub fn check(file: File, progress: Progress<'_>) -> Result<CheckedBackup, FileError> {
        let mut reader = Reader::new(BufReader::new(&file))?;
        let (mut manifest, mut tenants, mut objects) =
            (Manifest::default(), Vec::<String>::new(), Vec::new());
        // Unreadable records are reported only after the checksum is verified, because a checksum error explains most of
        // them better.
        let mut first_unreadable = None;
        let mut demand = Demand::default();
        let mut has_connectors = false;
        let mut gaps = HistoryGaps::default();
        loop {
            let frame = reader.next(TenantId(0))?;
            if let Some(frame) = &frame {
                gaps.follow(frame);
                demand.follow(frame);
                has_connectors |= is_of_connector(frame);
            }
            if let (Some(Frame::Record(key, value)), Some(tenant)) = (&frame, tenants.last())
                && let Err(error) = Records::check(tenant, key, value)
            {
                first_unreadable.get_or_insert_with(|| unreadable(tenant, error));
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
        first_unreadable.map_or(Ok(()), |error| Err(FileError::Corrupt(error.to_string())))?;
        // Keys are derived from the objects, so a key in the file cannot name another object.
        let mut state = State::read(&objects).map_err(FileError::Corrupt)?;
        let only = manifest.tenant.as_deref();
        let first = state.audit.values().find(|record| record.value.number == 1);
        let store_created = first.map(|record| record.value.at);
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
        Ok(CheckedBackup {
            file,
            manifest,
            totals,
            tenants,
            demand,
            store_created,
            has_connectors,
            objects,
            gaps,
        })
    }

    /// Fills `buffer` from the file.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    /// Changes the backup's objects so that they undo no later restriction of the target. Returns those, and notes about them.
    fn keep_restrictions(
        &self,
        state: &mut State,
        target: &State,
    ) -> io::Result<(Restrictions, Vec<String>)> {
        let mut all = Restrictions::default();
        for marker in
            target.restores.values().filter(|marker| self.tenants.contains(&marker.value.record.name))
        {
            all.extend(marker.value.restrictions.clone());
        }
        all.apply_to(state)?;
        let taken = self.manifest.created_ms;
        let is_whole = self.manifest.tenant.is_none();
        let later = LaterChanges::find(state, taken, target);
        let comparison =
            Comparison { saved: state, target, later: &later, tenants: &self.tenants, is_whole, taken };
        let Findings { restrictions, moved, undone_rules } = comparison.run()?;
        restrictions.apply_to(state)?;
        all.extend(restrictions);
        if is_whole {
            restrictions::append_audit(state, &later);
        }
        let mut notes = all.describe();
        if !moved.is_empty() {
            let moved = restrictions::list(&moved);
            notes
                .push(format!("these devices have moved to another tenant, and are not given back: {moved}"));
        }
        if !undone_rules.is_empty() {
            let owners = restrictions::list(&undone_rules);
            notes.push(format!(
                "the later changes to the rules of {owners} are undone; check what they had denied"
            ));
        }
        Ok((all, notes))
    }

    /// Decides which admin objects to write to a target with this state.
    pub fn plan(&self, config: &Config, target: &State, original: Original) -> io::Result<Plan> {
        let mut state = State::read(&self.objects).map_err(io::Error::other)?;
        let is_copy = target.holds_connectors() || !is_continued(&state, target, None);
        // A tenant's backup has no mark. The hold covers all tenants, so it gets one only in a store that has never run.
        let value = target.mark();
        if self.manifest.tenant.is_some() && self.has_connectors && !value.bootstrapped {
            state.marks.insert(value.name(), Stored { value, revision: 0 });
        }
        for mark in state.marks.values_mut() {
            mark.value.holds_connectors = match original {
                Original::MayRun => self.has_connectors && is_copy,
                Original::Gone => false,
                Original::Moved => mark.value.holds_connectors,
            };
        }
        let applied = BTreeSet::from_iter(state.erasures.keys().cloned());
        let (restrictions, mut notes) = self.keep_restrictions(&mut state, target)?;
        notes.extend(lower_limits::note(&self.manifest, &self.totals, &state, config, target));
        if state.holds_connectors() {
            notes.push(
                "connectors stay off in this copy; if it replaces the original, start the broker and run `mast connector start`"
                    .to_owned(),
            );
        }
        let mut erasures = BTreeMap::<String, Vec<Erasure>>::new();
        for (_, Stored { value, .. }) in state.erasures.iter().filter(|(name, _)| !applied.contains(*name)) {
            // Every message of the backup precedes it.
            let erasure =
                Erasure::new(value.client.as_deref(), value.filter.as_deref(), Boundary::Number(u64::MAX));
            erasures.entry(value.tenant.clone()).or_default().push(erasure);
        }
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
            // A connector may have gained routes since, and the tenant admits no client until it has subscribed to those.
            for member in MemberObject::table_mut(&mut state).values_mut() {
                if member.value.phase == Phase::Active {
                    member.value.phase = Phase::Joining;
                }
            }
            evicted = merge::append_audit(&mut state, target)?;
        }
        let streams = state.streams.values().map(|stored| stored.value.clone()).collect();
        let service_groups = state.service_groups().cloned().collect();
        let members = MemberObject::table(&state).values().map(|stored| stored.value.clone()).collect();
        let objects = state.stored()?;
        if let Some(tenant) = &self.manifest.tenant {
            let restored = objects.iter().filter(|object| object.kind != MarkObject::KIND);
            merge::check_owners(target, tenant, restored.map(|object| &object.key)).map_err(|conflict| {
                io::Error::other(format!("{conflict}; if that is intended, remove them there first"))
            })?;
        }
        Ok(Plan { objects, evicted, restrictions, notes, streams, service_groups, members, erasures })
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
        let mut tenant = TenantId(u32::MAX);
        // Set until the first frame after the tenant's records.
        let mut records = None;
        let mut erasures: &[Erasure] = &[];
        let offset = loader.store().timeline().current().offset;
        loop {
            let frame = reader.next(tenant)?.map(|frame| mast_runtime::backup::shifted(frame, -offset));
            let name = registry.name(tenant).unwrap_or_default();
            if !matches!(frame, Some(Frame::Record(..)))
                && let Some(records) = records.take()
            {
                let mut sessions = Transfer::of(records, mast_base::entropy::entropy()?);
                let own = plan.streams.iter().filter(|stream| stream.tenant == name);
                for stream in own {
                    sessions.add_stream(&stream.filter);
                    sessions.start_replays_after(&stream.filter, &stream.history_start());
                }
                loader.begin_tenant(tenant, name, sessions)?;
            }
            match frame {
                None => return Ok(()),
                Some(frame) if is_erased(erasures, &frame) => {}
                Some(Frame::Tenant(name)) => {
                    let id = registry.id(&name).filter(|_| self.tenants.contains(&name));
                    tenant =
                        id.ok_or_else(|| FileError::Corrupt("it changed during the restore".to_owned()))?;
                    records = Some(Records::new(&name));
                    erasures = plan.erasures.get(&name).map_or(&[], Vec::as_slice);
                }
                Some(Frame::Record(key, value)) => {
                    if let Some(records) = &mut records {
                        records.add(&key, &value).map_err(|error| unreadable(name, error))?;
                    }
                }
                Some(Frame::History(message)) => loader.history(message)?,
                Some(Frame::Logged(logged)) => loader.logged(logged)?,
                Some(Frame::Retained(seq, message)) => loader.retained(seq, message)?,
                Some(Frame::Object(key, value)) => {
                    if let Some(id) = RecordId::parse(&key) {
                        loader.usage(id, value)?;
                    }
                }
                Some(Frame::Manifest(_)) => {}
            }
            progress(reader.totals());
        }
    }
}
