//! Restores a backup. The whole file is verified before the store is opened, and a marker keeps brokers from starting on
//! the store until the last write.

use super::merge;
use super::offline::Offline;
use bytes::Bytes;
use mast_admin::objects::enrollments::{EnrolledObject, EnrollmentObject, SerialObject};
use mast_admin::objects::plans::{AssignmentObject, PlanObject, SetupObject};
use mast_admin::objects::rotations::RotationObject;
use mast_admin::objects::services::{ServiceGroupObject, ServiceObject};
use mast_admin::objects::shared_connectors::{MemberObject, SharedConnectorObject};
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_admin::state::{State, Stored, StoredObject, UNFINISHED_RESTORE};
use mast_base::model::declared::PresenceObject;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::declared::{ReceiptsObject, SparkplugObject};
use mast_base::model::erasure::ErasureObject;
use mast_base::model::kinds::is_statistics;
use mast_base::model::records::{
    AuditObject, LOCKED_FORMAT, MarkObject, Object, TenantObject, decode, encode, key, key_of,
};
use mast_base::model::usage::RecordId;
use mast_config::tenant_identity::Part;
use mast_config::{Config, Role};
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::store::position::Seq;
use mast_core::tenant::registry::check_name;
use mast_nats::cluster_record::{LOCKS, ORIGIN, ORIGIN_FIELDS, PLANS};
use mast_runtime::backup::file::{FileError, Frame, Manifest, Reader, Totals};
use mast_runtime::backup::history_gaps::HistoryGaps;
use mast_runtime::backup::load::{delete, put};
use mast_runtime::backup::read_sessions;
use mast_runtime::platform::Machine;
use mast_store::AdminRecord;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Seek};

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("{0}; nothing was written")]
    Refused(io::Error),
    #[error(
        "the target is damaged, so restore into an empty data directory instead ({0}); nothing was written"
    )]
    DamagedTarget(io::Error),
    #[error(
        "{0}; the restore is incomplete, and no broker starts on this store until it is repeated with --force"
    )]
    Incomplete(FileError),
}

pub(crate) type Progress<'a> = &'a mut dyn FnMut(&Totals);

/// A backup that has been checked.
pub(crate) struct Backup {
    file: File,
    pub manifest: Manifest,
    pub totals: Totals,
    tenants: Vec<String>,
    objects: Vec<AdminRecord>,
    /// The format level that the origins of its messages need, if any has one.
    origin_level: Option<u64>,
    gaps: HistoryGaps,
}

/// The admin objects to write to a target.
struct Plan {
    objects: Vec<StoredObject>,
    /// The target's audit records that make room for the restored ones.
    evicted: Vec<Key>,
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

impl Backup {
    /// Reads the whole file, and checks that a tenant's backup holds nothing else.
    pub fn check(file: File, progress: Progress<'_>) -> Result<Backup, FileError> {
        let mut reader = Reader::new(BufReader::new(&file))?;
        let (mut manifest, mut tenants, mut objects) = (Manifest::default(), Vec::new(), Vec::new());
        // Unreadable records are reported only after the checksum is verified, because a checksum error explains most of
        // them better.
        let mut records = Records::default();
        let mut unreadable = None;
        let mut origin_level = None;
        let mut gaps = HistoryGaps::default();
        loop {
            let frame = reader.next(TenantId(0))?;
            unreadable = unreadable.or(records.follow(frame.as_ref()).err());
            if let Some(frame) = &frame {
                gaps.follow(frame);
            }
            if let Some(
                Frame::Retained(_, message)
                | Frame::History(message)
                | Frame::Logged(mast_store::export::Logged::Message(_, message, _)),
            ) = &frame
            {
                let level =
                    message.origin().map(|origin| if origin.has_fields() { ORIGIN_FIELDS } else { ORIGIN });
                origin_level = origin_level.max(level);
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
        if let Some(foreign) = stored.iter().find(|object| !mast_admin::jobs::backup::includes(object, only))
        {
            return Err(FileError::Corrupt(format!(
                "it contains a {} that does not belong in it",
                foreign.kind
            )));
        }
        let totals = reader.totals().clone();
        Ok(Backup { file, manifest, totals, tenants, objects, origin_level, gaps })
    }

    fn plan(&self, config: &Config, target: &State) -> io::Result<Plan> {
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

    /// Whether the restore replaces the data of the tenant `owner`, or with `None`, the broker's own data.
    fn replaces(&self, owner: Option<&str>) -> bool {
        self.manifest.tenant.as_deref().is_none_or(|only| owner == Some(only))
    }

    fn replaced_tenants<'a>(&self, target: &'a Offline) -> Vec<(TenantId, &'a str)> {
        let all = target.registry.ids().filter_map(|id| Some((id, target.registry.name(id)?)));
        all.filter(|(_, name)| self.replaces(Some(name))).collect()
    }

    /// Describes some data that the restore would replace. Objects that every first start creates do not count.
    fn existing_data(&self, target: &Offline, objects: &[StoredObject]) -> io::Result<Option<String>> {
        let bootstrap =
            Vec::from_iter(target.state.tokens.values().filter(|t| t.value.bootstrap).map(|t| key(&t.value)));
        let is_automatic =
            |kind| [MarkObject::KIND, AuditObject::KIND].contains(&kind) || is_statistics(kind);
        let mut replaced = objects.iter().filter(|object| self.replaces(object.tenant.as_deref()));
        if let Some(object) = replaced.find(|o| !is_automatic(o.kind) && !bootstrap.contains(&o.key)) {
            return Ok(Some(format!("the target already has a {}", object.kind)));
        }
        for (tenant, name) in self.replaced_tenants(target) {
            let mut found = !target.store.export().sessions(tenant)?.0.is_empty();
            let read = target.store.export().retained(tenant, &mut |(_, message)| {
                found |= !message.payload().is_empty();
                if found { Err(io::ErrorKind::AlreadyExists.into()) } else { Ok(()) }
            });
            if found {
                return Ok(Some(format!(
                    "the target's tenant {name} already has sessions or retained messages"
                )));
            }
            read?;
        }
        Ok(None)
    }

    fn check_target(
        &self,
        target: &Offline,
        objects: &[StoredObject],
        plan: &Plan,
        force: bool,
    ) -> io::Result<()> {
        let refuse = |text: String| Err(io::Error::other(text));
        target.check_cluster()?;
        if plan.objects.iter().any(|object| object.kind == IdentityObject::KIND) {
            target.check_level(mast_nats::cluster_record::TENANT_IDENTITY)?;
        }
        if plan.objects.iter().any(|object| {
            [GroupObject::KIND, StreamObject::KIND, PresenceObject::KIND].contains(&object.kind)
        }) {
            target.check_level(mast_nats::cluster_record::DECLARATIONS)?;
        }
        if plan.objects.iter().any(|object| {
            [RotationObject::KIND, SparkplugObject::KIND, ErasureObject::KIND].contains(&object.kind)
                || object.kind == IdentityObject::KIND
                    && object.key.as_bytes().ends_with(Part::Authorization.name().as_bytes())
        }) {
            target.check_level(mast_nats::cluster_record::LARGE_FLEETS)?;
        }
        let mut erasures = plan.objects.iter().filter(|object| object.kind == ErasureObject::KIND);
        if erasures.any(|object| {
            decode::<ErasureObject>(&object.value).is_ok_and(|erasure| erasure.number.is_some())
        }) {
            target.check_level(ORIGIN_FIELDS)?;
        }
        let of_enrollments = [EnrollmentObject::KIND, SerialObject::KIND, EnrolledObject::KIND];
        if plan.objects.iter().any(|object| of_enrollments.contains(&object.kind)) {
            target.check_level(mast_nats::cluster_record::ENROLLMENTS)?;
        }
        if plan.objects.iter().any(|object| object.value.first() == Some(&LOCKED_FORMAT)) {
            target.check_level(LOCKS)?;
        }
        if plan.objects.iter().any(|object| object.kind == ReceiptsObject::KIND) {
            target.check_level(mast_nats::cluster_record::RECEIPTS)?;
        }
        let of_plans = [PlanObject::KIND, AssignmentObject::KIND, SetupObject::KIND];
        if plan.objects.iter().any(|object| of_plans.contains(&object.kind)) {
            target.check_level(PLANS)?;
        }
        if plan
            .objects
            .iter()
            .any(|object| [SharedConnectorObject::KIND, MemberObject::KIND].contains(&object.kind))
        {
            target.check_level(mast_nats::cluster_record::SHARED_CONNECTORS)?;
        }
        if let Some(level) = self.origin_level {
            target.check_level(level)?;
        }
        if plan
            .objects
            .iter()
            .any(|object| [ServiceObject::KIND, ServiceGroupObject::KIND].contains(&object.kind))
        {
            target.check_level(mast_nats::cluster_record::SERVICES)?;
        }
        target.store.export().begin()?;
        if let Some(earlier) = &target.unfinished
            && !(force && self.replaces(Some(earlier.as_str()).filter(|name| !name.is_empty())))
        {
            return refuse(
                "an earlier restore is running or was interrupted; repeat that one with --force".to_owned(),
            );
        }
        if let Some(kept) =
            target.state.tenants.values().find(|t| t.value.ending && self.replaces(Some(&t.value.name)))
        {
            return refuse(format!(
                "tenant {} is being deleted; start the broker to let it finish",
                kept.value.name
            ));
        }
        let others = objects.iter().filter(|object| !self.replaces(object.tenant.as_deref()));
        let others = BTreeMap::from_iter(others.map(|object| (&object.key, object.kind)));
        if let Some(kind) = plan.objects.iter().find_map(|object| others.get(&object.key)) {
            return refuse(format!("a {kind} in the backup has the ID of one outside its tenant"));
        }
        match if force { None } else { self.existing_data(target, objects)? } {
            Some(data) => {
                let scope = self
                    .manifest
                    .tenant
                    .as_ref()
                    .map_or("every tenant".to_owned(), |name| format!("tenant {name}"));
                refuse(format!(
                    "{data}; --force deletes all data of {scope} in the target, and then restores"
                ))
            }
            None => Ok(()),
        }
    }

    /// Restores into the store of `config`. Without `force`, the store must have nothing that this would replace.
    pub fn restore(&self, config: &Config, force: bool, progress: Progress<'_>) -> Result<(), RestoreError> {
        let mut target =
            Offline::open(config, &Machine, &self.tenants).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData if config.cluster.role == Role::AllInOne => {
                    RestoreError::DamagedTarget(error)
                }
                _ => RestoreError::Refused(error),
            })?;
        let plan = self.plan(config, &target.state).map_err(RestoreError::Refused)?;
        let existing = target.state.stored().map_err(|error| RestoreError::Refused(error.into()))?;
        self.check_target(&target, &existing, &plan, force).map_err(RestoreError::Refused)?;
        let marker = key_of(UNFINISHED_RESTORE, &[]);
        let scope = Bytes::from(self.manifest.tenant.clone().unwrap_or_default());
        target.loader.write_durably(put((marker.clone(), scope))).map_err(RestoreError::Refused)?;
        let mut write = || {
            // An edge that started just before the marker has registered by now.
            target.check_cluster()?;
            self.write_objects(&plan, &mut target, &existing)?;
            self.write_tenants(&plan, &mut target, progress)?;
            target.loader.write_durably(delete(marker.clone()))?;
            // Waiting edges start now, so the marker has to be gone.
            if self.manifest.tenant.is_none() {
                target.mark_restored()?;
            }
            Ok(())
        };
        write().map_err(RestoreError::Incomplete)?;
        if self.manifest.tenant.is_none() {
            // The backup's tokens have replaced the bootstrap token.
            mast_admin::access::tokens::remove_bootstrap_file(&config.data_dir);
        }
        Ok(())
    }

    fn write_objects(&self, plan: &Plan, target: &mut Offline, existing: &[StoredObject]) -> io::Result<()> {
        for tenant in Vec::from_iter(self.replaced_tenants(target).into_iter().map(|(id, _)| id)) {
            target.loader.clear(tenant)?;
        }
        let mut objects = BTreeMap::from_iter(plan.objects.iter().map(|o| (o.key.clone(), o.value.clone())));
        // Each stream starts anew, without any history that the target has.
        let starts_after = Vec::from_iter(target.loader.position()?.iter().map(|(_, seq)| seq.0));
        for stream in &plan.streams {
            let (id, starts_after) =
                (format!("{:016x}", mast_base::entropy::entropy()?), starts_after.clone());
            let mut restored = stream.clone();
            restored.id = id;
            restored.starts_after = starts_after;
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
        plan.evicted.iter().try_for_each(|key| target.loader.write(delete(key.clone())))?;
        for object in
            existing.iter().filter(|o| self.replaces(o.tenant.as_deref()) && !objects.contains_key(&o.key))
        {
            // A tenant's backup does not contain its listeners, so they stay.
            let only = self.manifest.tenant.as_deref();
            let stays = only.is_some() && object.kind == mast_admin::objects::listeners::ListenerObject::KIND;
            // In a cluster, deleting a tenant's object also discards the messages that are about to be restored.
            let restored = object.kind == TenantObject::KIND
                && self.tenants.iter().any(|t| object.tenant.as_ref() == Some(t));
            if !stays && !restored {
                target.loader.write(delete(object.key.clone()))?;
            }
        }
        objects.into_iter().try_for_each(|object| target.loader.write(put(object)))
    }

    fn write_tenants(
        &self,
        plan: &Plan,
        target: &mut Offline,
        progress: Progress<'_>,
    ) -> Result<(), FileError> {
        (&self.file).rewind()?;
        let mut reader = Reader::new(BufReader::new(&self.file))?;
        let (mut records, mut tenant) = (Records::default(), TenantId(u32::MAX));
        let offset = target.store.timeline().current().offset;
        loop {
            let frame = reader.next(tenant)?.map(|frame| mast_runtime::backup::shifted(frame, -offset));
            if let Some(mut sessions) = records.follow(frame.as_ref())? {
                let own =
                    plan.streams.iter().filter(|stream| target.registry.name(tenant) == Some(&stream.tenant));
                for stream in own {
                    sessions.add_stream(&stream.filter);
                    sessions.start_replays_after(&stream.filter, &stream.history_start());
                }
                target.loader.begin_tenant(
                    tenant,
                    target.registry.name(tenant).unwrap_or_default(),
                    sessions,
                )?;
            }
            match frame {
                None => return Ok(target.loader.finish()?),
                Some(Frame::Tenant(name)) => {
                    let id = target.registry.id(&name).filter(|_| self.replaces(Some(&name)));
                    tenant =
                        id.ok_or_else(|| FileError::Corrupt("it changed during the restore".to_owned()))?;
                }
                Some(Frame::History(message)) => target.loader.history(message)?,
                Some(Frame::Logged(logged)) => target.loader.logged(logged)?,
                Some(Frame::Retained(seq, message)) => target.loader.retained(seq, message)?,
                Some(Frame::Object(key, value)) => {
                    if let Some(id) = RecordId::parse(&key) {
                        target.loader.usage(id, value)?;
                    }
                }
                Some(Frame::Manifest(_) | Frame::Record(..)) => {}
            }
            progress(reader.totals());
        }
    }
}
