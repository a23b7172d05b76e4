//! Restores a backup. The whole file is verified before the store is opened, and a marker keeps brokers from starting on
//! the store until the last write.

use super::offline::Offline;
use bytes::Bytes;
use mast_admin::access::tokens;
use mast_admin::jobs::restore::checked::{CheckedBackup, Original, Plan, Progress, has_stored_data};
use mast_admin::objects::restores::RestoreObject;
use mast_admin::state::{StoredObject, UNFINISHED_RESTORE};
use mast_base::model::kinds::is_statistics;
use mast_base::model::records::{AuditObject, MarkObject, Object, TenantObject, decode, key, key_of};
use mast_config::{Config, Role};
use mast_core::ids::TenantId;
use mast_runtime::backup::file::FileError;
use mast_runtime::backup::load::{delete, put};
use mast_runtime::platform::Machine;
use std::fs::File;
use std::io;
use std::ops::Deref;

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

/// A backup that has been checked.
pub(crate) struct Backup(CheckedBackup);

impl Deref for Backup {
    type Target = CheckedBackup;

    fn deref(&self) -> &CheckedBackup {
        &self.0
    }
}

impl Backup {
    /// See [`CheckedBackup::check`].
    pub fn check(file: File, progress: Progress<'_>) -> Result<Backup, FileError> {
        CheckedBackup::check(file, progress).map(Backup)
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
    pub(super) fn existing_data(
        &self,
        target: &Offline,
        objects: &[StoredObject],
    ) -> io::Result<Option<String>> {
        let bootstrap =
            Vec::from_iter(target.state.tokens.values().filter(|t| t.value.bootstrap).map(|t| key(&t.value)));
        let is_automatic =
            |kind| [MarkObject::KIND, AuditObject::KIND].contains(&kind) || is_statistics(kind);
        let mut replaced = objects.iter().filter(|object| self.replaces(object.tenant.as_deref()));
        if let Some(object) = replaced.find(|o| !is_automatic(o.kind) && !bootstrap.contains(&o.key)) {
            return Ok(Some(format!("the target already has a {}", object.kind)));
        }
        for (tenant, name) in self.replaced_tenants(target) {
            if has_stored_data(&target.store, tenant)? {
                return Ok(Some(format!(
                    "the target's tenant {name} already has sessions or retained messages"
                )));
            }
        }
        Ok(None)
    }

    fn check_target(
        &self,
        config: &Config,
        target: &Offline,
        objects: &[StoredObject],
        force: bool,
    ) -> io::Result<()> {
        let refuse = |text: String| Err(io::Error::other(text));
        target.check_cluster()?;
        target.store.export().begin()?;
        if let Some(earlier) = &target.unfinished
            && !(force && self.replaces(Some(earlier.as_str()).filter(|name| !name.is_empty())))
        {
            return refuse(
                "an earlier restore is running or was interrupted; repeat that one with --force".to_owned(),
            );
        }
        if let Some(stored) =
            target.state.tenants.values().find(|t| t.value.ending && self.replaces(Some(&t.value.name)))
        {
            return refuse(format!(
                "tenant {} is being deleted; start the broker to let it finish",
                stored.value.name
            ));
        }
        let replaced = Vec::from_iter(self.replaced_tenants(target).into_iter().map(|(id, _)| id));
        let max_bytes = if config.store.max_bytes > 0 { config.store.max_bytes } else { u64::MAX };
        self.demand.check_stopped(&target.store, &replaced, max_bytes)?;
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
    pub fn restore(
        &self,
        config: &Config,
        force: bool,
        original: Original,
        progress: Progress<'_>,
    ) -> Result<(), RestoreError> {
        let mut target =
            Offline::open(config, &Machine, &self.tenants).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData if config.cluster.role == Role::AllInOne => {
                    RestoreError::DamagedTarget(error)
                }
                _ => RestoreError::Refused(error),
            })?;
        let plan = self.write(config, &mut target, force, original, progress)?;
        if self.manifest.tenant.is_none() {
            // Waiting edges start now, so the marker has to be gone.
            target.mark_restored().map_err(|error| RestoreError::Incomplete(error.into()))?;
            let file = std::fs::read_to_string(config.data_dir.join(tokens::BOOTSTRAP_FILE));
            if file.is_ok_and(|token| !plan.has_token(token.trim())) {
                tokens::remove_bootstrap_file(&config.data_dir);
            }
        }
        Ok(())
    }

    /// Moves a stopped node's data into an open store, which must have the backup's tenants registered.
    pub(super) fn restore_into(
        &self,
        config: &Config,
        target: &mut Offline,
        force: bool,
        progress: Progress<'_>,
    ) -> Result<(), RestoreError> {
        self.write(config, target, force, Original::Moved, progress).map(drop)
    }

    fn write(
        &self,
        config: &Config,
        target: &mut Offline,
        force: bool,
        original: Original,
        progress: Progress<'_>,
    ) -> Result<Plan, RestoreError> {
        let plan = self.plan(config, &target.state, original).map_err(RestoreError::Refused)?;
        let existing = target.state.stored().map_err(|error| RestoreError::Refused(error.into()))?;
        self.check_target(config, target, &existing, force).map_err(RestoreError::Refused)?;
        let marker = key_of(UNFINISHED_RESTORE, &[]);
        let scope = Bytes::from(self.manifest.tenant.clone().unwrap_or_default());
        target.loader.write_durably(put((marker.clone(), scope))).map_err(RestoreError::Refused)?;
        let mut write = || {
            // An edge that started just before the marker has registered by now.
            target.check_cluster()?;
            self.write_objects(&plan, target, &existing)?;
            self.load(&plan, &target.registry, &mut target.loader, progress)?;
            target.loader.finish()?;
            for object in plan.leaving_readers(target.loader.position()?)? {
                target.loader.write(put(object))?;
            }
            target.inherit_naming(&self.manifest)?;
            Ok(target.loader.write_durably(delete(marker.clone()))?)
        };
        write().map_err(RestoreError::Incomplete)?;
        for note in &plan.notes {
            mast_base::warn!("{note}");
        }
        Ok(plan)
    }

    fn write_objects(&self, plan: &Plan, target: &mut Offline, existing: &[StoredObject]) -> io::Result<()> {
        for tenant in Vec::from_iter(self.replaced_tenants(target).into_iter().map(|(id, _)| id)) {
            target.loader.clear(tenant)?;
        }
        let objects = self.objects_after(plan, &target.loader.position()?)?;
        let former = Vec::from_iter(target.state.tenants.values().map(|stored| stored.value.clone()));
        let ends = |tenant: &&TenantObject| {
            let saved = objects.get(&key(*tenant)).and_then(|value| decode::<TenantObject>(value).ok());
            self.replaces(Some(&tenant.name)) && saved.is_none_or(|saved| saved.created != tenant.created)
        };
        target
            .release_tenants(&Vec::from_iter(former.iter().filter(ends).map(|tenant| tenant.name.as_str())));
        // First, so that a repeated restore still finds the target's restrictions.
        objects.iter().try_for_each(|(key, value)| target.loader.write(put((key.clone(), value.clone()))))?;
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
        // This restore replaces an interrupted online restore.
        if let Some(tenant) =
            self.manifest.tenant.as_ref().filter(|name| target.state.is_being_restored(name))
        {
            target.loader.write(delete(key_of(RestoreObject::KIND, std::slice::from_ref(tenant))))?;
        }
        target.register_tenants(&self.tenants)
    }
}
