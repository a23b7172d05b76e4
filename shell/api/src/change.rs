//! Steps shared by all routes that change objects: checking `If-Match`, committing and applying.

use super::wire::{Caller, done};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::state::Kind;
use mast_base::model::problem::Problem;
use mast_config::{ConfigError, ConfigErrors};
use std::sync::Arc;

/// The warning for a stored setting that a PUT omitted.
pub(super) fn removed_by_put(key: &str) -> String {
    format!("{key} was removed because PUT replaces all settings; use PATCH to change only some")
}

/// The key of the first error in a request's settings, and the text of all. `prefix` is the path of their section.
pub(super) fn describe_errors<'a>(errors: &'a ConfigErrors, prefix: &str) -> (&'a str, String) {
    let key = match errors.0.first() {
        Some(ConfigError::Invalid { key, .. } | ConfigError::WrongValue { key, .. }) => {
            key.trim_start_matches(prefix)
        }
        _ => "",
    };
    let lines = errors.0.iter().map(|error| error.to_string().replace(prefix, ""));
    let lines = lines.map(|line| line.split_once(": ").map_or(line.clone(), |(_, rest)| rest.to_owned()));
    (key, Vec::from_iter(lines).join("; "))
}

impl Caller {
    /// Writes an audit record for an action that changes no object.
    ///
    /// # Errors
    /// The commit failed.
    pub async fn note(&self, action: &'static str, object: String) -> Result<(), Problem> {
        let who = self.who.clone();
        let recorded = self.requester().change(|admin| async move {
            let mut batch = admin.batch(&who);
            batch.note(action, object, None)?;
            admin.commit(batch).await
        });
        recorded.await.map(|_| ())
    }

    /// Like [`Caller::note`], for something of `kind` that a tenant owns.
    pub(super) async fn note_in(
        &self,
        action: &'static str,
        kind: &str,
        (tenant, name): (&str, &str),
    ) -> Result<(), Problem> {
        let (who, object, tenant) = (self.who.clone(), format!("{kind}/{tenant}/{name}"), tenant.to_owned());
        let recorded = self.requester().change(|admin| async move {
            let mut batch = admin.batch(&who);
            batch.note(action, object, Some(&tenant))?;
            admin.commit(batch).await
        });
        recorded.await.map(|_| ())
    }

    /// Creates or replaces an object, subject to `If-Match`, and returns its new revision. Call it only within
    /// [`Admin::change`].
    ///
    /// # Errors
    /// `If-Match` does not match the object's revision, or the commit failed.
    pub async fn store<T: Kind + Send + 'static>(&self, admin: &Admin, object: T) -> Result<u64, Problem> {
        let revision = T::table(&admin.state()).get(&object.name()).map_or(0, |stored| stored.revision);
        self.check_match(revision)?;
        let mut batch = admin.batch(&self.who);
        batch.put(&admin.state(), object)?;
        admin.commit(batch).await
    }

    /// [`Caller::delete`] with no further step.
    pub(super) async fn remove<T: Kind + Send + 'static>(
        self,
        what: &'static str,
        name: &[&str],
        check: impl FnOnce(&Admin, Option<&T>) -> Result<(), Problem> + Send + 'static,
    ) -> Result<Response, Problem> {
        self.delete(what, name, check, |_| async { Ok(()) }).await
    }

    /// Deletes the object with this name, subject to `If-Match`, and then runs `apply`. `check` can refuse the
    /// deletion. `what` names the kind of object in a "not found" error.
    ///
    /// # Errors
    /// The object does not exist, `check` or `If-Match` refuses the deletion, or the commit failed.
    pub async fn delete<T, F>(
        self,
        what: &'static str,
        name: &[&str],
        check: impl FnOnce(&Admin, Option<&T>) -> Result<(), Problem> + Send + 'static,
        apply: impl FnOnce(Arc<Admin>) -> F + Send + 'static,
    ) -> Result<Response, Problem>
    where
        T: Kind + Send + 'static,
        F: Future<Output = Result<(), Problem>> + Send,
    {
        self.may_write()?;
        let name: Vec<String> = name.iter().map(|part| (*part).to_owned()).collect();
        self.requester()
            .change(|admin| async move {
                let stored = T::table(&admin.state()).get(&name).cloned();
                check(&admin, stored.as_ref().map(|stored| &stored.value))?;
                let stored = stored.ok_or_else(|| Problem::missing(what))?;
                if let Some(tenant) =
                    stored.value.tenant().filter(|tenant| admin.control.tenant(tenant).is_some())
                {
                    self.tenant(tenant)?;
                }
                self.check_match(stored.revision)?;
                let mut batch = admin.batch(&self.who);
                batch.delete(&stored.value);
                admin.commit(batch).await?;
                apply(admin).await
            })
            .await?;
        Ok(done())
    }
}
