//! Decides what a restore must not undo: the bans, erasures, revoked credentials and moved devices that follow its backup.

use super::later::LaterChanges;
use crate::objects::kinds::*;
use crate::objects::restores::Restrictions;
use crate::state::{Kind, State, Stored, audit};
use bytes::Bytes;
use mast_base::model::records::{Object, encode, key_of};
use mast_core::store::port::CommittedRecord;
use mast_core::store::position::Seq;
use serde_json::json;
use std::io;

/// The most objects that a message names.
const MAX_NAMED: usize = 10;

/// The kinds whose changes [`Comparison`] looks up in the audit log, besides bans and erasures.
const CREDENTIAL_KINDS: [&str; 6] = [
    TokenObject::KIND,
    OperatorObject::KIND,
    EnrollmentObject::KIND,
    ServiceObject::KIND,
    UserObject::KIND,
    SerialObject::KIND,
];

/// Lists the first few of `names`.
pub(super) fn list(names: &[String]) -> String {
    let listed = names[..names.len().min(MAX_NAMED)].join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

fn path(kind: &str, name: Vec<String>) -> Vec<String> {
    std::iter::once(kind.to_owned()).chain(name).collect()
}

impl Restrictions {
    /// Changes the objects of a backup.
    pub(super) fn apply_to(&self, state: &mut State) -> io::Result<()> {
        for (kind, name) in self.omitted.iter().filter_map(|path| path.split_first()) {
            state.remove(&key_of(kind, name));
        }
        for (path, value) in &self.kept {
            let Some((kind, name)) = path.split_first() else { continue };
            let value = Some(Bytes::from(value.clone()));
            let record = CommittedRecord { seq: Seq(0), key: key_of(kind, name), value };
            state.follow(&record).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Adds restrictions that are more recent.
    pub(super) fn extend(&mut self, newer: Restrictions) {
        let replaced = std::collections::BTreeSet::from_iter(newer.kept.iter().map(|(path, _)| path));
        self.kept.retain(|(path, _)| !replaced.contains(path) && !newer.omitted.contains(path));
        self.kept.extend(newer.kept);
        self.omitted.extend(newer.omitted);
    }

    /// Tells the operator how the result differs from the backup.
    pub(super) fn describe(&self) -> Vec<String> {
        let kept = Vec::from_iter(self.kept.iter().map(|(path, _)| path.join("/")));
        let omitted = Vec::from_iter(self.omitted.iter().map(|path| path.join("/")));
        let mut notes = Vec::new();
        if !kept.is_empty() {
            notes.push(format!("kept as they were set after the backup: {}", list(&kept)));
        }
        if !omitted.is_empty() {
            notes.push(format!(
                "not restored, because they were revoked or moved after the backup: {}",
                list(&omitted)
            ));
        }
        notes
    }
}

/// Compares the objects of a backup with those of its target.
pub(super) struct Comparison<'a> {
    pub saved: &'a State,
    pub target: &'a State,
    pub later: &'a LaterChanges<'a>,
    /// The tenants in the backup.
    pub tenants: &'a [String],
    pub is_whole: bool,
    /// When the backup was taken.
    pub taken: u64,
}

#[derive(Default)]
pub(super) struct Findings {
    pub restrictions: Restrictions,
    /// Each device that has moved, with its tenant.
    pub moved: Vec<String>,
    /// The owners of the rule lists that have changed since the backup.
    pub undone_rules: Vec<String>,
}

impl Findings {
    /// Restores `object` in place of the backup's, if they differ.
    fn keep<T: Kind>(&mut self, saved: &State, object: &T) -> io::Result<()> {
        let value = encode(object)?;
        let former = T::table(saved).get(&object.name()).map(|stored| encode(&stored.value)).transpose()?;
        if former.as_ref() != Some(&value) {
            let value = String::from_utf8(value.into()).map_err(io::Error::other)?;
            self.restrictions.kept.push((path(T::KIND, object.name()), value));
        }
        Ok(())
    }

    fn omit<T: Kind>(&mut self, saved: &State, name: Vec<String>) {
        if T::table(saved).contains_key(&name) {
            self.restrictions.omitted.insert(path(T::KIND, name));
        }
    }
}

fn all<'a, T: Kind + 'a>(state: &'a State) -> impl Iterator<Item = &'a T> {
    T::table(state).values().map(|stored| &stored.value)
}

/// The object of the same kind and name.
fn counterpart<'a, T: Kind>(state: &'a State, object: &T) -> Option<&'a T> {
    T::table(state).get(&object.name()).map(|stored| &stored.value)
}

const fn administers_for_good(token: &TokenObject) -> bool {
    token.tenant.is_none() && !token.read_only && token.expires.is_none()
}

impl Comparison<'_> {
    pub fn run(&self) -> io::Result<Findings> {
        let mut found = Findings::default();
        self.bans(&mut found)?;
        self.erasures(&mut found)?;
        self.credentials::<TokenObject>(&mut found, |_, _| true)?;
        self.credentials::<OperatorObject>(&mut found, |_, _| true)?;
        self.credentials::<EnrollmentObject>(&mut found, |saved, current| saved.digest != current.digest)?;
        self.service_secrets(&mut found)?;
        self.users(&mut found)?;
        self.disabled_connectors(&mut found)?;
        self.undone_rules(&mut found);
        self.moved_devices(&mut found)?;
        self.replacement_tokens(&mut found)?;
        Ok(found)
    }

    fn is_restored(&self, tenant: Option<&str>) -> bool {
        tenant.map_or(self.is_whole, |tenant| self.tenants.iter().any(|name| name == tenant))
    }

    /// The audit log still has the bans of a deleted tenant.
    fn bans(&self, found: &mut Findings) -> io::Result<()> {
        for ban in all::<BanObject>(self.target).filter(|ban| self.is_restored(ban.tenant())) {
            if self.later.concerns(ban) {
                found.keep(self.saved, ban)?;
            }
        }
        for (ban, is_lifted) in self.later.written::<BanObject>() {
            if !is_lifted && self.is_restored(ban.tenant()) && counterpart(self.target, &ban).is_none() {
                found.keep(self.saved, &ban)?;
            }
        }
        Ok(())
    }

    /// The audit log also has the erasures that have left their tenant's list.
    fn erasures(&self, found: &mut Findings) -> io::Result<()> {
        let listed = all::<ErasureObject>(self.target)
            .filter(|erasure| self.later.concerns(*erasure) || erasure.requested >= self.taken);
        let audited = self.later.written::<ErasureObject>().map(|(erasure, _)| erasure);
        let unlisted = audited.filter(|erasure| counterpart(self.target, erasure).is_none());
        for erasure in listed.cloned().chain(unlisted) {
            if self.is_restored(erasure.tenant()) && counterpart(self.saved, &erasure).is_none() {
                found.keep(self.saved, &erasure)?;
            }
        }
        Ok(())
    }

    /// A deleted credential stays deleted, and a changed one stays as it is if it `supersedes` the backup's.
    fn credentials<T: Kind>(&self, found: &mut Findings, supersedes: fn(&T, &T) -> bool) -> io::Result<()> {
        for saved in all::<T>(self.saved) {
            match counterpart(self.target, saved) {
                Some(current) if current.tenant() == saved.tenant() => {
                    if self.later.has_changed(saved) && supersedes(saved, current) {
                        found.keep(self.saved, current)?;
                    }
                }
                Some(_) | None if self.later.has_deleted(saved) => found.omit::<T>(self.saved, saved.name()),
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    fn service_secrets(&self, found: &mut Findings) -> io::Result<()> {
        for saved in all::<ServiceObject>(self.saved).filter(|saved| self.later.has_changed(*saved)) {
            if let Some(current) = counterpart(self.target, saved) {
                found.keep(self.saved, &ServiceObject { digest: current.digest.clone(), ..saved.clone() })?;
            }
        }
        Ok(())
    }

    /// A user keeps its current password, stays disabled and does not become a superuser again. A deleted one comes back, because
    /// that is what a restore is for.
    fn users(&self, found: &mut Findings) -> io::Result<()> {
        for saved in all::<UserObject>(self.saved) {
            let Some(current) = counterpart(self.target, saved) else {
                if self.had_withdrawn_login(saved) {
                    found.keep(self.saved, &UserObject { enabled: false, ..saved.clone() })?;
                }
                continue;
            };
            if self.later.has_changed(saved) {
                let user = UserObject {
                    hash: current.hash.clone(),
                    replaced_hashes: current.replaced_hashes.clone(),
                    password_history: current.password_history.clone(),
                    enabled: saved.enabled && current.enabled,
                    superuser: saved.superuser && current.superuser,
                    ..saved.clone()
                };
                found.keep(self.saved, &user)?;
            } else if current.hash != saved.hash || current.created != saved.created {
                continue;
            }
            match RotationObject::table(self.target).get(&saved.name()) {
                Some(Stored { value, .. }) if value.user_created == current.created => {
                    found
                        .keep(self.saved, &RotationObject { user_created: saved.created, ..value.clone() })?;
                }
                Some(_) | None => found.omit::<RotationObject>(self.saved, saved.name()),
            }
        }
        Ok(())
    }

    /// Whether a user that is gone was last disabled, or had got a new password. The audit log has no passwords, so such an update
    /// shows no difference.
    fn had_withdrawn_login(&self, user: &UserObject) -> bool {
        let updates = Vec::from_iter(self.later.updates_of(user));
        // A record of several users has only their changes.
        let is_enabled_after = |record: &AuditObject| {
            let change = record.changes.iter().find(|change| change.path == "enabled");
            change.map_or_else(
                || json!(record.after)["enabled"].as_bool(),
                |change| json!(change.after).as_bool(),
            )
        };
        updates.iter().any(|record| record.before.is_some() && record.before == record.after)
            || updates.iter().rev().copied().find_map(is_enabled_after) == Some(false)
    }

    /// A connector that the operator has since disabled reaches no target.
    fn disabled_connectors(&self, found: &mut Findings) -> io::Result<()> {
        for saved in all::<ConnectorObject>(self.saved).filter(|saved| self.later.has_changed(*saved)) {
            let enabled =
                counterpart(self.target, saved).and_then(|own| own.settings.expose().get("enabled"));
            if enabled == Some(&json!(false)) {
                let mut settings = saved.settings.expose().clone();
                settings.insert("enabled".to_owned(), json!(false));
                found.keep(self.saved, &ConnectorObject { settings: settings.into(), ..saved.clone() })?;
            }
        }
        Ok(())
    }

    /// Rules go back to the backup's, which can be the restore's purpose, so they are only named.
    fn undone_rules(&self, found: &mut Findings) {
        for current in all::<RulesObject>(self.target).filter(|rules| self.is_restored(rules.tenant())) {
            let saved = counterpart(self.saved, current).map(Object::shown);
            if self.later.concerns(current) && saved != Some(current.shown()) {
                found.undone_rules.push(current.tenant().unwrap_or("the node").to_owned());
            }
        }
    }

    /// A serial number stays with the tenant that has it now, and its user in the former tenant stays deleted.
    fn moved_devices(&self, found: &mut Findings) -> io::Result<()> {
        for saved in all::<SerialObject>(self.saved) {
            let Some(current) = counterpart(self.target, saved) else { continue };
            if current.tenant == saved.tenant || self.is_whole && !self.later.has_changed(saved) {
                continue;
            }
            found.moved.push(format!("{} in {}", saved.serial, current.tenant));
            let former_user = vec![saved.tenant.clone(), saved.serial.clone()];
            if !self.target.users.contains_key(&former_user) {
                found.omit::<UserObject>(self.saved, former_user.clone());
                found.omit::<EnrolledObject>(self.saved, former_user.clone());
                found.omit::<RotationObject>(self.saved, former_user);
            }
            if !self.is_restored(current.tenant()) {
                found.omit::<SerialObject>(self.saved, saved.name());
                continue;
            }
            found.keep(self.saved, current)?;
            let user = [current.tenant.as_str(), current.serial.as_str()];
            if let Some(stored) = self.target.get::<UserObject>(&user) {
                found.keep(self.saved, &stored.value)?;
            }
            if let Some(stored) = self.target.get::<EnrolledObject>(&user) {
                found.keep(self.saved, &stored.value)?;
            }
        }
        Ok(())
    }

    /// If the operator has revoked all of the backup's admin tokens, those that have replaced them stay.
    fn replacement_tokens(&self, found: &mut Findings) -> io::Result<()> {
        let saved =
            Vec::from_iter(all::<TokenObject>(self.saved).filter(|token| administers_for_good(token)));
        let is_revoked = |token: &&TokenObject| {
            found.restrictions.omitted.contains(&path(TokenObject::KIND, token.name()))
        };
        if saved.is_empty() || !saved.iter().all(is_revoked) {
            return Ok(());
        }
        let mut current = all::<TokenObject>(self.target).filter(|token| administers_for_good(token));
        current.try_for_each(|token| found.keep(self.saved, token))
    }
}

/// A whole restore replaces the audit log. It keeps the records of restrictions, which the next restore has to find.
pub(super) fn append_audit(restored: &mut State, later: &LaterChanges<'_>) {
    for record in &later.records {
        let kind = record.object.split('/').next().unwrap_or_default();
        let forbids = [BanObject::KIND, ErasureObject::KIND].contains(&kind);
        let may_revoke = CREDENTIAL_KINDS.contains(&kind) && record.action != "create";
        if forbids || may_revoke {
            let value = AuditObject { number: restored.next_change(), ..(*record).clone() };
            restored.audit.insert(value.name(), Stored { value, revision: 0 });
        }
    }
    for name in audit::surplus(&restored.audit, 0) {
        restored.audit.remove(&name);
    }
}
