//! Routes that configure authenticators, and the order in which each listener uses them.

use super::Routes;
use super::change::removed_by_put;
use super::listeners::{ListenerView, all, details};
use super::wire::{Body, Caller, Names, Page, json_response, json_with_etag};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::authenticators::{AuthenticatorObject, ChainObject};
use mast_admin::objects::listeners::ListenerObject;
use mast_admin::resources::listeners::chain_of;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::given::Settings;
use mast_config::tenant_identity::Part;
use mast_config::{Authenticator, Listener, audience, unfilled};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An authenticator, and the listeners that use it.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct AuthenticatorView {
    /// `certificate`, `jwt`, `password` or `http`.
    pub name: String,
    /// Whether it is configured and enabled. Otherwise chains skip it.
    pub on: bool,
    pub listeners: Vec<String>,
    /// Where it is configured: `file` (the configuration file), `store` (this API) or `none`.
    pub owner: &'static str,
    /// The keys of `[jwt]` or `[http_auth]` that were set through the API. Header values are redacted.
    pub settings: BTreeMap<String, Value>,
    /// Changes with every update. 0 if nothing was set through the API.
    pub revision: u64,
}

/// Settings of `jwt` or `http`.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAuthenticator {
    /// `false` disables it and keeps its settings. If absent, it is unchanged; a new authenticator is enabled.
    pub enabled: Option<bool>,
    /// As it was read. Without `enabled`, another value is refused, so that it is not mistaken for a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<bool>,
    /// The keys of `[jwt]` or `[http_auth]`. PUT replaces all of them. PATCH keeps the others, and null removes one. A
    /// header sent as `name: ...` keeps its value. If absent, the settings are unchanged.
    pub settings: Option<BTreeMap<String, Value>>,
}

/// An authenticator after an update.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct SetAuthenticator {
    /// Problems with the new settings, such as an unreachable server.
    pub warnings: Vec<String>,
    #[serde(flatten)]
    pub about: AuthenticatorView,
}

/// The authenticators of a listener.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewChain {
    /// In evaluation order. Empty means all, in the default order.
    pub authenticators: Vec<String>,
}

/// A listener's authenticator chain as it was set.
#[derive(Serialize, utoipa::ToSchema)]
struct ChainView {
    /// In evaluation order, including those that are disabled. Empty: all, in the default order.
    authenticators: Vec<String>,
    revision: u64,
}

/// The keys of `[jwt]` that each add trusted keys.
const KEY_SOURCES: [&str; 4] = ["secret_file", "key_file", "jwks_file", "jwks_url"];

fn view(
    admin: &Admin,
    authenticator: Authenticator,
    listeners: &BTreeMap<String, ListenerView>,
) -> AuthenticatorView {
    let (name, config) = (authenticator.as_str(), admin.control.config());
    let stored = admin.state().get::<AuthenticatorObject>(&[name]).cloned();
    let uses_authenticator = |l: &&ListenerView| l.authenticators.contains(&name);
    let (on, of_file) = match authenticator {
        Authenticator::Certificate => {
            let verifies_clients = |l: &Listener| l.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
            (
                listeners.values().any(|l| uses_authenticator(&l)),
                config.listeners.iter().any(verifies_clients),
            )
        }
        Authenticator::Jwt => (admin.control.auth.tokens().is_some(), config.jwt.is_configured()),
        Authenticator::Http => (admin.control.auth.http().is_some(), config.http_auth.url.is_some()),
        Authenticator::Password => {
            let of_tenants = config.tenant_sections.values().any(|tenant| tenant.password_file.is_some());
            let of_listeners = config.listeners.iter().any(|listener| listener.password_file.is_some());
            let of_file = of_tenants
                || of_listeners
                || config.auth.password_file.is_some()
                || config.postgres_auth.url.is_some();
            (admin.control.auth.has_passwords(), of_file)
        }
    };
    AuthenticatorView {
        name: name.to_owned(),
        on,
        listeners: listeners.values().filter(uses_authenticator).map(|l| l.name.clone()).collect(),
        owner: match (of_file, on || stored.is_some()) {
            (true, _) => "file",
            (false, true) => "store",
            (false, false) => "none",
        },
        settings: stored.as_ref().map(|stored| stored.value.open_settings()).unwrap_or_default(),
        revision: stored.map_or(0, |stored| stored.revision),
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(read_chain, chain)).routes(routes!(list)).routes(routes!(
        write,
        patch_authenticator,
        delete
    ))
}

/// Lists the authenticators, whether each is configured, and which listeners use it.
#[utoipa::path(get, path = "/api/v1/authenticators", tag = "authenticators",
    responses((status = 200, body = Page<AuthenticatorView>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    let listeners = all(&caller.admin);
    let items = Authenticator::ALL.into_iter().map(|a| view(&caller.admin, a, &listeners)).collect();
    Ok(json_response(200, &Page::whole(items)))
}

/// The authenticator with this name, if it has settings and the configuration file does not set them.
pub(super) fn settable(admin: &Admin, name: &str) -> Result<Authenticator, Problem> {
    let config = admin.control.config();
    let found = Authenticator::ALL.into_iter().find(|a| a.as_str() == name);
    match found.ok_or_else(|| Problem::missing("authenticator"))? {
        Authenticator::Jwt if config.jwt.is_configured() => {
            Err(Problem::of_file("the authenticator jwt", "[jwt]", config.file.as_deref()))
        }
        Authenticator::Http if config.http_auth.url.is_some() => {
            Err(Problem::of_file("the authenticator http", "[http_auth]", config.file.as_deref()))
        }
        settable @ (Authenticator::Jwt | Authenticator::Http) => Ok(settable),
        Authenticator::Certificate => Err(Problem::invalid(
            "certificate has no settings of its own",
            "set client_ca on a listener, or remove certificate from the listener's authenticators",
        )),
        Authenticator::Password => Err(Problem::invalid(
            "password has no settings of its own",
            "create users, or remove password from the listener's authenticators",
        )),
    }
}

/// Configures `jwt` or `http`. All settings are validated before anything changes. Once the request returns,
/// they are active and cached logins are cleared. An unreachable server produces a warning.
#[utoipa::path(put, path = "/api/v1/authenticators/{name}", tag = "authenticators", request_body = NewAuthenticator,
    params(("name" = String, Path, description = "`jwt` or `http`")),
    responses((status = 200, body = SetAuthenticator), (status = "4XX", body = Problem)))]
pub async fn write(
    caller: Caller,
    Names(name): Names<String>,
    Body(new): Body<NewAuthenticator>,
) -> Result<Response, Problem> {
    update(caller, name, new, false).await
}

/// Changes some settings of `jwt` or `http` and keeps the others. It is otherwise the same as PUT.
#[utoipa::path(patch, path = "/api/v1/authenticators/{name}", tag = "authenticators", request_body = NewAuthenticator,
    params(("name" = String, Path, description = "`jwt` or `http`")),
    responses((status = 200, body = SetAuthenticator), (status = "4XX", body = Problem)))]
async fn patch_authenticator(
    caller: Caller,
    Names(name): Names<String>,
    Body(new): Body<NewAuthenticator>,
) -> Result<Response, Problem> {
    update(caller, name, new, true).await
}

/// The settings after a change, and warnings about the stored keys that it omits.
fn changed(stored: &Settings, sent: Option<Settings>, merge: bool) -> (Settings, Vec<String>) {
    let Some(mut sent) = sent else { return (stored.clone(), Vec::new()) };
    let omitted = Vec::from_iter(stored.iter().filter(|(key, _)| !sent.contains_key(*key)));
    if !merge {
        return (sent, omitted.into_iter().map(|(key, _)| removed_by_put(key)).collect());
    }
    sent.retain(|_, value| !value.is_null());
    let is_source = |key: &str, value: &Value| KEY_SOURCES.contains(&key) && value != "";
    let adds_source = sent.iter().any(|(key, value)| is_source(key, value) && !stored.contains_key(key));
    let still_trusted = omitted.iter().filter(|(key, value)| adds_source && is_source(key, value));
    let warnings =
        still_trusted.map(|(key, _)| format!("{key} is still set, so its keys remain trusted")).collect();
    sent.extend(omitted.into_iter().map(|(key, value)| (key.clone(), value.clone())));
    (sent, warnings)
}

pub(super) fn check_change(object: &AuthenticatorObject, previous: &Settings) -> Result<(), Problem> {
    if object.name == "http" {
        unfilled::check_change(Part::Http, &object.settings, previous)
    } else {
        audience::check_change(&object.settings, previous)
    }
}

async fn update(
    caller: Caller,
    name: String,
    new: NewAuthenticator,
    merge: bool,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let (about, object, mut warnings) = admin
        .change(|admin| async move {
            let authenticator = settable(&admin, &name)?;
            if let (Some(on), None) = (new.on, new.enabled)
                && on != view(&admin, authenticator, &all(&admin)).on
            {
                return Err(Problem::invalid("on is read-only", format!("send `enabled`: {on}")).at("on"));
            }
            let stored =
                admin.state().get::<AuthenticatorObject>(&[&name]).cloned().map(|stored| stored.value);
            let enabled = new.enabled.or(stored.as_ref().map(|k| k.enabled)).unwrap_or(true);
            let previous = stored.map(|k| k.settings).unwrap_or_default();
            let (settings, warnings) = changed(&previous, new.settings, merge);
            let mut object = AuthenticatorObject { name, enabled, settings };
            object.restore_headers(&previous)?;
            check_change(&object, &previous)?;
            let wanted = object.clone();
            let prepared = task::spawn_blocking(move || wanted.prepare()).await;
            let prepared = prepared.map_err(|_| Problem::slow())??;
            caller.store(&admin, object.clone()).await?;
            admin.use_authenticator(prepared);
            Ok((view(&admin, authenticator, &all(&admin)), object, warnings))
        })
        .await?;
    if object.enabled {
        warnings.extend(object.unreachable().await.iter().map(|text| mast_base::masking::mask_text(text)));
        if object.name == "jwt" {
            warnings.extend(admin.control.auth.tokens().iter().flat_map(|verifier| verifier.key_warnings()));
            warnings.extend(
                admin
                    .control
                    .auth
                    .tokens()
                    .and_then(|verifier| verifier.binding_warning())
                    .map(str::to_owned),
            );
        }
    }
    Ok(json_with_etag(200, about.revision, &SetAuthenticator { warnings, about }))
}

/// Removes the settings of `jwt` or `http`, which disables that authenticator.
#[utoipa::path(delete, path = "/api/v1/authenticators/{name}", tag = "authenticators",
    params(("name" = String, Path, description = "`jwt` or `http`")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    settable(&caller.admin, &name)?;
    let of = name.clone();
    let check = move |admin: &Admin, _: Option<&AuthenticatorObject>| settable(admin, &of).map(|_| ());
    caller.remove("setting of this authenticator", &[&name], check).await
}

/// Returns a listener's authenticator chain in the form that PUT takes. The listener itself shows only the active ones.
#[utoipa::path(get, path = "/api/v1/listeners/{name}/authenticators", tag = "authenticators",
    params(("name" = String, Path, description = "Name of the listener")),
    responses((status = 200, body = ChainView), (status = "4XX", body = Problem)))]
async fn read_chain(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let (config, state) = (caller.admin.control.config(), caller.admin.state());
    let (authenticators, revision) = match config.listeners.iter().find(|listener| listener.name == name) {
        Some(listener) if !listener.automatic => {
            (listener.authenticators.iter().map(|one| one.as_str().to_owned()).collect(), 0)
        }
        Some(_) => {
            let stored = state.get::<ChainObject>(&[&name]);
            stored.map(|stored| (stored.value.authenticators.clone(), stored.revision)).unwrap_or_default()
        }
        None => {
            let stored = state.get::<ListenerObject>(&[&name]).ok_or_else(|| Problem::missing("listener"))?;
            (stored.value.authenticators.clone(), stored.revision)
        }
    };
    Ok(json_with_etag(200, revision, &ChainView { authenticators, revision }))
}

/// Sets a listener's authenticator chain, in evaluation order. It applies to new connections.
#[utoipa::path(put, path = "/api/v1/listeners/{name}/authenticators", tag = "authenticators", request_body = NewChain,
    params(("name" = String, Path, description = "Name of the listener")),
    responses((status = 200, body = ListenerView), (status = "4XX", body = Problem)))]
pub async fn chain(
    caller: Caller,
    Names(name): Names<String>,
    Body(new): Body<NewChain>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    chain_of(&new.authenticators)?;
    let admin = Arc::clone(&caller.admin);
    let view = admin
        .change(|admin| async move {
            let config = admin.control.config();
            let api_listener = admin.state().get::<ListenerObject>(&[&name]).cloned();
            match (config.listeners.iter().find(|l| l.name == name), api_listener) {
                (Some(listener), _) if !listener.automatic => {
                    let (what, key) = (
                        format!("the authenticator chain of {name}"),
                        format!("listener.{name}.authenticators"),
                    );
                    return Err(Problem::of_file(&what, &key, config.file.as_deref()));
                }
                (Some(_), _) => {
                    let object = ChainObject { listener: name.clone(), authenticators: new.authenticators };
                    caller.store(&admin, object).await?;
                }
                (None, Some(stored)) => {
                    let updated = ListenerObject { authenticators: new.authenticators, ..stored.value };
                    caller.store(&admin, updated).await?;
                }
                (None, None) => return Err(Problem::missing("listener")),
            }
            details(&admin, &name)
        })
        .await?;
    Ok(view.respond(200))
}
