//! Listeners, authenticators, their chains and the branding as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted, spec_of, typed};
use super::format::{Resource, Spec};
use super::services::normal;
use crate::wire::{Body, Caller, Names};
use crate::{authenticators, branding, listeners};
use mast_admin::Admin;
use mast_admin::objects::authenticators::{AuthenticatorObject, ChainObject};
use mast_admin::objects::listeners::ListenerObject;
use mast_admin::resources::listeners::chain_of;
use mast_base::model::operators::BrandingObject;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::given;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use utoipa::ToSchema;

/// Runs work that reads files or binds sockets.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    task::spawn_blocking(work).await.map_err(|_| Problem::slow())?
}

/// Whether it can take the place of an open listener without closing its sockets.
fn fits_in_place(listener: &ListenerObject, open: &ListenerObject) -> bool {
    let fixed =
        |one: &ListenerObject| ListenerObject { tls: None, authenticators: Vec::new(), ..one.clone() };
    listener.tls.is_some() == open.tls.is_some() && fixed(listener) == fixed(open)
}

/// Loads its TLS files, and binds its addresses unless a stored listener has the port, which may change or be pruned.
fn try_listener(admin: &Admin, listener: &ListenerObject) -> Result<(), Problem> {
    if admin.state().listeners.values().all(|stored| stored.value.port != listener.port) {
        return admin.prepare_listener(listener).map(|_| ()).map_err(|problem| match problem.code {
            "cannot_listen" => problem.at("port"),
            _ => problem,
        });
    }
    let unopened = ListenerObject { name: "_unopened".to_owned(), ..listener.clone() };
    listener.tls.as_ref().map_or(Ok(()), |_| admin.prepare_update(&unopened).map(|_| ()))
}

async fn update_in_place(caller: Caller, listener: ListenerObject) -> Result<(), Problem> {
    let updated = caller.requester().change(|admin| async move {
        let (worker, wanted) = (Arc::clone(&admin), listener.clone());
        let prepared =
            blocking(move || wanted.tls.as_ref().map(|_| worker.prepare_update(&wanted)).transpose()).await?;
        caller.store(&admin, listener.clone()).await?;
        match prepared {
            Some(Some(certificates)) => certificates.apply(),
            Some(None) => admin.open_stored_listener(&listener),
            None => {}
        }
        Ok(())
    });
    updated.await
}

async fn replace(caller: &Caller, former: ListenerObject, listener: ListenerObject) -> Result<(), Problem> {
    listeners::delete(caller.duplicate(), Names(former.name.clone())).await?;
    let Err(problem) = listeners::create(caller.duplicate(), Body(listener)).await else { return Ok(()) };
    listeners::create(caller.duplicate(), Body(former)).await?;
    Err(problem)
}

/// Its TLS keys stand beside the others, as in the configuration file.
impl Declarable for ListenerObject {
    fn spec(&self) -> Spec {
        let mut spec = spec_of(self);
        spec.retain(|key, _| key != "name" && key != "tls");
        if let Some(tls) = &self.tls {
            spec.extend(normal(&spec_of(tls)));
            if tls.client_ca.is_some() {
                spec.insert("require_client_cert".to_owned(), json!(tls.require_client_cert));
            }
        }
        spec
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (admin, mut mistakes) = (&wanted.caller.admin, Mistakes::default());
        listeners::owned_by_file(admin, &wanted.resource.name)?;
        let (tls, mut spec): (Spec, Spec) =
            normal(&wanted.spec).into_iter().partition(|(key, _)| super::schema::is_tls_key(key));
        spec.insert("name".to_owned(), json!(wanted.name()));
        spec.entry("kind".to_owned()).or_insert(json!("mqtt"));
        let sample = json!({ "name": "", "kind": "mqtt", "bind": [], "port": 1 });
        let tls = (!tls.is_empty()).then(|| mistakes.check("", typed(&tls, &json!({})))).flatten();
        let Some(listener) = mistakes.check("", typed::<Self>(&spec, &sample)) else { return Err(mistakes) };
        let listener = mistakes.or(ListenerObject { tls, ..listener })?;
        listener.settings()?;
        if former.is_none_or(|former| former.spec() != listener.spec()) {
            let (admin, listener) = (Arc::clone(admin), listener.clone());
            blocking(move || try_listener(&admin, &listener)).await?;
        }
        Ok(listener)
    }

    fn id(&self) -> (Option<String>, String) {
        (None, self.name.clone())
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        listeners::owned_by_file(admin, &self.name).is_ok()
    }

    fn claims(&self) -> Vec<String> {
        self.bind.iter().map(|address| format!("port {} of {address}", self.port)).collect()
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { former, object } in changes {
            match former {
                Some(former) if fits_in_place(&object, &former) => {
                    update_in_place(caller.duplicate(), object).await?
                }
                Some(former) => replace(caller, former, object).await?,
                None => drop(listeners::create(caller.duplicate(), Body(object)).await?),
            }
        }
        Ok(())
    }
}

impl Declarable for AuthenticatorObject {
    fn spec(&self) -> Spec {
        let mut spec = normal(&self.settings);
        spec.extend((!self.enabled).then(|| ("enabled".to_owned(), json!(false))));
        spec
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (name, mut settings) = (wanted.name(), normal(&wanted.spec));
        authenticators::settable(&wanted.caller.admin, &name)?;
        let enabled = settings.remove("enabled").map_or(Some(true), |value| value.as_bool());
        let enabled = enabled.ok_or_else(|| Mistakes::at("enabled", "enabled takes true or false"))?;
        match &*name {
            "jwt" => drop(given::jwt(&settings).map_err(|errors| Mistakes::of_settings(errors, "jwt."))?),
            _ => drop(given::http(&settings).map_err(|errors| Mistakes::of_settings(errors, "http_auth."))?),
        }
        let object = AuthenticatorObject { name, enabled, settings };
        let previous = former.map(|former| former.settings.clone()).unwrap_or_default();
        authenticators::check_change(&object, &previous)?;
        Ok(blocking(move || object.prepare().map(|_| object)).await?)
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        authenticators::settable(admin, &self.name).is_ok()
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { object, .. } in changes {
            let new = authenticators::NewAuthenticator {
                on: None,
                enabled: Some(object.enabled),
                settings: Some(object.settings),
            };
            authenticators::write(caller.duplicate(), Names(object.name), Body(new)).await?;
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct ChainKeys {
    /// The authenticators of a listener of the configuration file, in evaluation order.
    authenticators: Vec<String>,
}

fn takes_chain(admin: &Admin, name: &str) -> bool {
    admin.control.config().listeners.iter().any(|listener| listener.name == name && listener.automatic)
}

impl Declarable for ChainObject {
    fn spec(&self) -> Spec {
        spec_of(&ChainKeys { authenticators: self.authenticators.clone() })
    }

    async fn build(wanted: &Wanted<'_>, _: Option<&Self>) -> Result<Self, Mistakes> {
        let ChainKeys { authenticators } = wanted.typed()?;
        chain_of(&authenticators).map_err(|problem| problem.at("authenticators"))?;
        if !takes_chain(&wanted.caller.admin, &wanted.resource.name) {
            return Err(Mistakes::at(
                "",
                "the configuration file has no listener of this name that leaves its authenticators open",
            ));
        }
        Ok(ChainObject { listener: wanted.name(), authenticators })
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        takes_chain(admin, &self.listener)
    }
}

impl Declarable for BrandingObject {
    fn spec(&self) -> Spec {
        spec_of(self)
    }

    async fn build(wanted: &Wanted<'_>, _: Option<&Self>) -> Result<Self, Mistakes> {
        let object = wanted.typed()?;
        branding::check(&object)?;
        Ok(object)
    }

    fn find(admin: &Admin, _: &Resource) -> Option<Self> {
        Some(admin.state().get::<Self>(&[])?.value.clone())
    }
}
