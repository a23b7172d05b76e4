//! Services as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted, spec_of};
use super::format::Spec;
use crate::services;
use crate::wire::{Caller, Names};
use mast_admin::objects::services::ServiceObject;
use mast_admin::resources::services::{MAX_SERVICES, check_new, digest_in};
use mast_admin::{Admin, Batch};
use mast_base::model::problem::Problem;
use serde_json::json;

/// Repeats the checks that another change can invalidate.
async fn commit(caller: Caller, service: ServiceObject) -> Result<u64, Problem> {
    let admin = &caller.admin;
    let former = admin.state().service(&service.name).cloned();
    services::check_plans(admin, &service, former.as_ref())?;
    if former.is_none() {
        check_new(admin, &service.name)?;
    }
    caller.store(admin, service).await
}

impl Declarable for ServiceObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        let mut spec = spec_of(&self.settings());
        spec.extend(self.digest.as_ref().map(|digest| ("digest".to_owned(), json!(digest))));
        spec
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let admin = &wanted.caller.admin;
        let name = wanted.name();
        services::check_not_of_file(admin, &name)?;
        let parsed = mast_config::service::parse(&name, &wanted.spec)
            .map_err(|errors| Mistakes::of_settings(errors, &format!("service.{name}.")))?;
        let digest = digest_in(&parsed.keys).or_else(|| former.and_then(|former| former.digest.clone()));
        if digest.is_none() && former.is_none() {
            return Err(Mistakes::at("", "secret or digest is required"));
        }
        if digest.is_some()
            && admin.state().services().any(|other| other.name != name && other.digest == digest)
        {
            return Err(Mistakes::at("", "another service has this secret"));
        }
        let service = ServiceObject::new(&name, parsed, digest);
        // The sender of a dry run may be about to create the plan.
        if !wanted.dry_run {
            services::check_plans(admin, &service, former)?;
        }
        Ok(service)
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        !services::is_of_file(admin, &self.name)
    }

    fn claims(&self) -> Vec<String> {
        let fingerprint = self.digest.as_deref().map(mast_admin::access::tokens::digest_of);
        Vec::from_iter(
            fingerprint.map(|fingerprint| format!("the token with the fingerprint {fingerprint:.16}")),
        )
    }

    fn room(&self, caller: &Caller) -> Option<(String, usize)> {
        let count = caller.admin.state().services().count();
        Some((format!("the limit of {MAX_SERVICES} services"), MAX_SERVICES.saturating_sub(count)))
    }

    /// A transaction only updates services.
    fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        let former = admin.state().service(&self.name).cloned().ok_or_else(|| Problem::missing("service"))?;
        services::check_plans(admin, &self, Some(&former))?;
        batch.put(&admin.state(), self)
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { object, .. } in changes {
            let own = caller.duplicate();
            caller.requester().change(move |_| commit(own, object)).await?;
        }
        services::settle(&caller.admin).await
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for service in objects {
            services::delete_service(caller.duplicate(), Names(service.name)).await?;
        }
        Ok(())
    }
}
